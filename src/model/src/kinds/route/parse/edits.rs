//! Declares and parses the filter `QueryModifier`, and the edits of a response modifier.

use std::collections::BTreeSet;

use super::filters::parts_of;
use crate::kinds::route::edits::{CookieEdit, HeaderEdits, Parameter, QueryModifier};
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::{Field, Type, host};
use crate::spec::{RouteMatch, TemplatePart};

const ENTRIES_MAX: usize = 16;
const NAME: Type = Type::Text(1..=256);
const SAME_SITE: [(&str, &str); 3] = [("Strict", "Strict"), ("Lax", "Lax"), ("None", "None")];

pub(crate) fn query_fields() -> Type {
    let text = |name, doc| {
        Field::new(name, Type::Text(0..=4096), doc)
            .harmless()
            .confidential()
    };
    let parameter = Type::object([
        Field::required("name", NAME, "The parameter's name.").harmless(),
        text("value", "The parameter's value, without percent-encoding."),
        text(
            "template",
            "A value with variables such as `{capture:room}`, instead of `value`.",
        ),
    ]);
    let list = |name, ty: Type, doc| Field::new(name, ty.list(ENTRIES_MAX), doc).harmless();
    Type::object([
        list(
            "set",
            parameter.clone(),
            "The parameters to set, replacing their values.",
        ),
        list("add", parameter, "The parameters to append."),
        list("remove", NAME, "The names of the parameters to remove."),
    ])
}

/// Returns the fields that only a modifier of responses has.
pub(crate) fn edit_fields() -> [Field; 2] {
    let field = |name, ty, doc| Field::new(name, ty, doc).harmless();
    let cookies = Type::object([
        field(
            "names",
            NAME.list(ENTRIES_MAX),
            "The cookies to change. Defaults to all.",
        ),
        field("secure", Type::Bool, "Adds or removes `Secure`."),
        field("httpOnly", Type::Bool, "Adds or removes `HttpOnly`."),
        field("sameSite", Type::choice(&SAME_SITE), "The new `SameSite`."),
        field(
            "domain",
            Type::Text(0..=256),
            "The new `Domain`. An empty string removes it.",
        ),
    ]);
    let location = Type::object([
        Field::required(
            "from",
            Type::text(1024),
            "The start of the backend's value.",
        )
        .harmless(),
        Field::required(
            "to",
            Type::Text(0..=1024),
            "The replacement for that start.",
        )
        .harmless(),
    ]);
    [
        field(
            "cookies",
            cookies,
            "Changes the attributes in `Set-Cookie`.",
        ),
        field(
            "location",
            location.list(ENTRIES_MAX),
            "Replaces the start of `Location`. The first entry that matches applies.",
        ),
    ]
}

pub(super) fn query(
    cursor: &Cursor<'_>,
    matches: Option<&[RouteMatch]>,
    report: &mut Report,
) -> Option<QueryModifier> {
    let object = cursor.object(report)?;
    let mut seen = BTreeSet::new();
    let mut name = |field: &Cursor<'_>, report: &mut Report| {
        let name = field.string(report)?.to_owned();
        if !seen.insert(name.clone()) {
            let problem = "occurs twice in the modifier; each parameter may have only one action";
            field.fail(report, problem);
        }
        Some(name)
    };
    let mut parameter = |entry: &Cursor<'_>, report: &mut Report| {
        let object = entry.object(report)?;
        let name = name(&object.require("name", report)?, report);
        let parts = match (object.get("value"), object.get("template")) {
            (Some(value), None) => vec![TemplatePart::Text(value.string(report)?.to_owned())],
            (None, Some(template)) => template.read(|text| parts_of(text, matches), report)?,
            _ => {
                entry.fail(report, "must have either `value` or `template`");
                return None;
            }
        };
        Some(Parameter { name: name?, parts })
    };
    Some(QueryModifier {
        set: object.each("set", &mut parameter, report),
        add: object.each("add", &mut parameter, report),
        remove: object.each("remove", name, report),
    })
}

/// Parses the edits of a response modifier. The modifier's own parser reports a wrong type.
pub(crate) fn edits(cursor: &Cursor<'_>, report: &mut Report) -> HeaderEdits {
    let Some(object) = cursor.object(&mut Report::default()) else {
        return HeaderEdits::default();
    };
    let start = |text: &str| match text.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(text.to_owned()),
        false => Err("must be the start of a URL, with spaces and other letters percent-encoded"),
    };
    let replacement = |entry: &Cursor<'_>, report: &mut Report| {
        let object = entry.object(report)?;
        object
            .read("from", start, report)
            .zip(object.read("to", start, report))
    };
    HeaderEdits {
        cookies: object
            .get("cookies")
            .and_then(|it| cookies(&it.object(report)?, report)),
        location: object.each("location", replacement, report),
    }
}

fn cookies(object: &Object<'_>, report: &mut Report) -> Option<CookieEdit> {
    let mut attributes = Vec::new();
    for (field, attribute) in [("secure", "Secure"), ("httpOnly", "HttpOnly")] {
        let is_set = object.get(field).and_then(|it| it.boolean(report));
        attributes.extend(is_set.map(|it| (attribute, it.then(|| attribute.to_owned()))));
    }
    if let Some(field) = object.get("sameSite") {
        let value = field.choice(&SAME_SITE, report)?;
        if value == "None" && !attributes.contains(&("Secure", Some("Secure".to_owned()))) {
            report.warn(
                field.path(),
                "browsers drop such a cookie without `Secure`; set `secure`",
            );
        }
        attributes.push(("SameSite", Some(format!("SameSite={value}"))));
    }
    if let Some(field) = object.get("domain") {
        let domain = |text: &str| {
            let name = text.trim_start_matches('.').to_ascii_lowercase();
            (!text.is_empty())
                .then(|| host::hostname(&name))
                .transpose()
        };
        attributes.push((
            "Domain",
            field.read(domain, report)?.map(|it| format!("Domain={it}")),
        ));
    }
    if attributes.is_empty() {
        report.error(
            object.path(),
            "must have `secure`, `httpOnly`, `sameSite` or `domain`",
        );
    }
    let name = |field: &Cursor<'_>, report: &mut Report| field.string(report).map(str::to_owned);
    Some(CookieEdit {
        names: object.each("names", name, report),
        attributes,
    })
}
