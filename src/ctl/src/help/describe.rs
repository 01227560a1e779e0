//! The `describe` and `schema` commands, which print the declarations of the kinds without
//! connecting to a node.

use anyhow::{anyhow, bail};
use itertools::Itertools as _;
use raftgate_api::findings::{Class, Code, codes};
use raftgate_model::Kind;
use raftgate_model::schema::json::file_schema;
use raftgate_model::schema::{Field, Type};
use raftgate_model::spelling::suggestion;

use crate::arguments::{DescribeArguments, kind};
use crate::output::print::{STRONG, out, styled};

/// The column at which descriptions are wrapped.
const WIDTH: usize = 80;

/// Prints the JSON Schema of resource files.
pub fn print_schema() {
    out(format!("{:#}", file_schema()));
}

/// Prints the documentation of a kind or a field, or the list of kinds.
///
/// # Errors
///
/// Returns an error if the kind or the field does not exist.
pub fn describe(arguments: &DescribeArguments) -> anyhow::Result<()> {
    let lines = match (&arguments.path, &arguments.name) {
        (None, _) => kind_lines(),
        (Some(name), None) if let Some(code) = Code::named(name) => code_lines(code),
        (Some(path), None) => path_lines(path, arguments.recursive)?,
        (Some(kind), Some(name)) => bail!(
            "`describe` documents fields, as in `raftgate describe {kind}.FIELD`; to show a \
             resource, run `raftgate get {kind} {name} -o yaml`"
        ),
    };
    lines.iter().for_each(out);
    Ok(())
}

fn code_lines(code: &Code) -> Vec<String> {
    let class = code.class;
    let mut lines = vec![format!(
        "{} ({}; {})",
        styled(STRONG, code.name()),
        class.level(),
        class.consequences()
    )];
    lines.extend(wrapped(&code.outline(), 4));
    let source = match (class.alert(), class) {
        (Some(name), _) => format!(
            "`status` reports it. docs/operate/monitoring.md links the remedy for Raftgate{name}."
        ),
        (_, Class::Advice | Class::Hint) => format!(
            "`lint` reports it. If it is intended, run `raftgate dismiss {} KIND/NAME`.",
            code.name()
        ),
        (_, Class::Opening) => {
            "Fix the resource, or state the intent in it; see docs/reference/openings.md."
                .to_owned()
        }
        (_, Class::Loss | Class::Unchecked) => {
            "A guarded page may be open; see docs/guides/guards.md.".to_owned()
        }
        _ => "The settings are valid, but may not have the intended effect.".to_owned(),
    };
    lines.extend(wrapped(&source, 4));
    lines
}

fn kind_lines() -> Vec<String> {
    let mut lines = Vec::new();
    for info in Kind::ALL.map(Kind::info) {
        let other_names = [&info.plural].into_iter().chain(info.aliases).join(", ");
        lines.push(format!("{} ({other_names})", styled(STRONG, info.name)));
        lines.extend(wrapped(info.doc, 4));
    }
    lines
}

/// Returns the documentation of `KIND[.FIELD]...`.
fn path_lines(path: &str, is_recursive: bool) -> anyhow::Result<Vec<String>> {
    let (kind, fields) = look_up(path)?;
    let info = kind.info();
    let heading = |name: &str| styled(STRONG, format!("{name}:"));
    let mut lines = vec![format!("{}  {kind}", heading("KIND"))];
    let (ty, description) = match fields.last() {
        None => (info.spec(), info.doc.to_owned()),
        Some(field) => {
            let parents = fields[..fields.len() - 1].iter();
            let parents: String = parents.map(|parent| format!("{}.", parent.name)).collect();
            lines.push(format!(
                "{} spec.{parents}{}",
                heading("FIELD"),
                summary(field)
            ));
            (&field.ty, field.description())
        }
    };
    lines.extend([String::new(), heading("DESCRIPTION")]);
    lines.extend(wrapped(&description, 4));
    if ty.fields().next().is_some() {
        lines.extend([String::new(), heading("FIELDS")]);
        if is_recursive {
            push_tree(ty, 2, &mut lines);
        } else {
            for field in ty.fields() {
                lines.push(format!("  {}", summary(field)));
                lines.extend(wrapped(&field.description(), 4));
                lines.push(String::new());
            }
            lines.pop();
        }
    }
    Ok(lines)
}

/// Returns the kind and the chain of fields that `path` names. The path may contain `spec` and list
/// indexes, and may use slashes, so that it can be copied from an error message.
fn look_up(path: &str) -> anyhow::Result<(Kind, Vec<&'static Field>)> {
    let mut names = path.split(['.', '/', '[', ']']);
    let typed = names.next().unwrap_or_default();
    let kind = kind(typed).map_err(|error| {
        if typed.contains('-') {
            let names = codes::ALL.iter().map(Code::name).collect_vec();
            anyhow!(
                "unknown code {typed:?}{}",
                suggestion(typed, names.iter().map(String::as_str))
            )
        } else {
            anyhow!("unknown kind {typed:?}: {error}")
        }
    })?;
    let mut names = names
        .filter(|name| !name.bytes().all(|byte| byte.is_ascii_digit()))
        .peekable();
    names.next_if_eq(&"spec");
    let mut ty = kind.info().spec();
    let mut owner = kind.to_string();
    let mut fields = Vec::new();
    for name in names {
        let Some(field) = ty
            .fields()
            .find(|field| field.name.eq_ignore_ascii_case(name))
        else {
            bail!("{owner} has no field {name:?}{}", alternatives(ty, name));
        };
        owner = format!("{owner}.{}", field.name);
        ty = &field.ty;
        fields.push(field);
    }
    Ok((kind, fields))
}

/// Returns the end of the error message for a field that `ty` does not have.
fn alternatives(ty: &Type, name: &str) -> String {
    let names = || ty.fields().map(|field| field.name);
    match suggestion(name, names()) {
        close if !close.is_empty() => close,
        _ if names().next().is_none() => format!("; its type is {ty}"),
        _ => format!("; valid fields are {}", names().join(", ")),
    }
}

/// Formats a field's name, type, default and feature level on one line.
fn summary(field: &Field) -> String {
    let mut line = format!("{} <{}>", styled(STRONG, field.name), field.ty);
    if field.is_required {
        line.push_str(" required");
    }
    if let Some(default) = &field.default {
        line.push_str(&format!(" default: {}", default.to_json()));
    }
    if field.since > 0 {
        line.push_str(&format!(" (feature level {})", field.since));
    }
    line
}

/// Appends one line for each field of `ty`, at any depth.
fn push_tree(ty: &Type, indent: usize, lines: &mut Vec<String>) {
    for field in ty.fields() {
        lines.push(format!("{:indent$}{}", "", summary(field)));
        push_tree(&field.ty, indent + 2, lines);
    }
}

/// Breaks `text` into indented lines of at most [`WIDTH`] columns.
fn wrapped(text: &str, indent: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < WIDTH => line.extend([" ", word]),
            _ => lines.push(format!("{:indent$}{word}", "")),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(path: &str, is_recursive: bool) -> String {
        match path_lines(path, is_recursive) {
            Ok(lines) => anstream::adapter::strip_str(&lines.join("\n")).to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_code_is_explained_or_corrected() {
        assert!(
            code_lines(Code::named("guard-lost").unwrap())
                .join(" ")
                .contains("stops `--undo-on-harm`")
        );
        assert!(
            look_up("guard-lots")
                .unwrap_err()
                .to_string()
                .contains("did you mean \"guard-lost\"")
        );
    }

    #[test]
    fn a_field_is_shown_with_its_type_default_and_description() {
        let text = described("Service.endpoints.weight", false);
        let start = "KIND:  Service\nFIELD: spec.endpoints.weight <integer, 0 to ";
        assert!(text.starts_with(start), "{text}");
        assert!(text.contains("default: 1\n\nDESCRIPTION:\n    "), "{text}");
        for path in [
            "svc.spec.endpoints[0].Weight",
            "services/spec/endpoints/0/weight",
        ] {
            assert_eq!(described(path, false), text);
        }
        assert!(described("svc.endpoints", false).contains("\n  address <host:port> required\n"));
    }

    #[test]
    fn only_a_recursive_description_has_nested_fields() {
        for kind in Kind::ALL {
            let spec = kind.info().spec();
            let count = |is_recursive| {
                let text = described(kind.as_str(), is_recursive);
                let is_field = |line: &&str| {
                    line.split_whitespace()
                        .nth(1)
                        .is_some_and(|word| word.starts_with('<'))
                };
                text.lines().filter(is_field).count()
            };
            assert_eq!(count(false), spec.fields().count(), "{kind}");
            assert_eq!(count(true), spec.all_fields().len(), "{kind}");
        }
    }

    #[test]
    fn misspellings_get_a_suggestion() {
        for (path, expected) in [
            ("servce", "did you mean \"Service\"?"),
            ("pod", "expected Route, Service, "),
            (
                "route.rules.matchs",
                "Route.rules has no field \"matchs\"; did you mean \"matches\"?",
            ),
            ("route.colour", "valid fields are "),
            ("svc.connectTimeout.x", "its type is duration"),
        ] {
            let text = described(path, false);
            assert!(text.contains(expected), "{path}: {text}");
        }
    }
}
