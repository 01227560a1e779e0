//! Parses the `CORS` filter of a rule.

use std::net::Ipv4Addr;

use http::Method;

use super::matches::header_name;
use crate::header_value;
use crate::method::MethodRefusal;
use crate::schema::cursor::{Cursor, Object, Pointer};
use crate::schema::host;
use crate::schema::report::{Report, shown};
use crate::spec::{Cors, Listed, Origin, OriginHost, OriginPattern, Origins};
use crate::spec::{Filter, RouteMatch, Rule};

/// The maximum length of an origin or a header name.
pub(crate) const ENTRY_BYTES_MAX: usize = 253;

/// Either the wildcard `*` or an explicit list.
enum Entries<T> {
    All,
    Of(Vec<T>),
}

/// Parses the settings of a `CORS` filter.
pub(crate) fn cors(cursor: &Cursor<'_>, report: &mut Report) -> Option<Cors> {
    let object = cursor.object(report)?;
    let allow_origins = match entries(&object, "allowOrigins", origin, report) {
        Some(Entries::All) => Some(Origins::All),
        Some(Entries::Of(patterns)) => Some(Origins::Of(patterns)),
        None => None,
    };
    if matches!(&allow_origins, Some(Origins::Of(patterns)) if patterns.is_empty()) {
        report.warn(
            cursor.path(),
            "no origin is allowed: add origins or \"*\" to `allowOrigins`",
        );
    }
    let allow_credentials = object.boolean("allowCredentials", report);
    let allow_methods = entries(&object, "allowMethods", method, report).map(listed);
    let allow_headers = entries(&object, "allowHeaders", header_name, report).map(listed);
    let expose_headers = entries(&object, "exposeHeaders", header_name, report).map(listed);
    let max_age = object.integer("maxAge", report);
    Some(Cors {
        allow_origins: allow_origins?,
        allow_credentials: allow_credentials?,
        allow_methods: allow_methods?,
        allow_headers: allow_headers?,
        expose_headers: expose_headers?,
        max_age: max_age?,
    })
}

/// Checks a rule's matches and other filters for conflicts with its `CORS` filter.
pub(crate) fn check_rule(rule: &Rule, path: Pointer, report: &mut Report) {
    if rule
        .filters
        .iter()
        .any(|filter| matches!(filter, Filter::Cors(_)))
    {
        warn_without_options(&rule.matches, path, report);
        let backend_filters = rule
            .backend_refs
            .iter()
            .flat_map(|backend| &backend.filters);
        rule.filters
            .iter()
            .chain(backend_filters)
            .for_each(|filter| refuse_cors_header_changes(filter, path, report));
    }
}

/// Warns about matches that no preflight can reach, because they require a method other than
/// OPTIONS and no other match for the same path accepts OPTIONS.
fn warn_without_options(matches: &[RouteMatch], rule: Pointer, report: &mut Report) {
    let accepts_options = |found: &RouteMatch| {
        found
            .method
            .as_ref()
            .is_none_or(|method| *method == Method::OPTIONS)
    };
    for (index, found) in matches
        .iter()
        .enumerate()
        .filter(|(_, found)| !accepts_options(found))
    {
        if !matches
            .iter()
            .any(|other| accepts_options(other) && other.path == found.path)
        {
            let message = "the CORS filter gets no preflight requests for this match: add an \
                           OPTIONS match for the same path";
            report.warn(format!("{rule}/matches/{index}/method"), message);
        }
    }
}

/// Rejects a response header modifier that changes CORS headers, which the `CORS` filter would
/// overwrite.
fn refuse_cors_header_changes(filter: &Filter, rule: Pointer, report: &mut Report) {
    let Filter::ResponseHeaderModifier(modifier) = filter else {
        return;
    };
    let written = modifier
        .set
        .iter()
        .chain(&modifier.add)
        .map(|field| &field.name);
    if let Some(name) = written
        .chain(&modifier.remove)
        .chain(modifier.templates.iter().map(|template| &template.name))
        .find(|name| name.as_str().starts_with("access-control-"))
    {
        let message = format!(
            "{:?} is set by the CORS filter: remove it from the ResponseHeaderModifier",
            name.as_str()
        );
        report.error(rule, message);
    }
}

/// Parses a list or `*`. Returns `None` if any entry is invalid.
fn entries<T: PartialEq>(
    object: &Object<'_>,
    name: &'static str,
    read: impl Fn(&str) -> Result<T, String>,
    report: &mut Report,
) -> Option<Entries<T>> {
    let fields = object.list(name, report);
    let mut known = Vec::with_capacity(fields.len());
    let mut has_all = false;
    let mut all_read = true;
    for field in &fields {
        match field.string_within(1..=ENTRY_BYTES_MAX, report) {
            Some("*") if fields.len() > 1 => field.fail(
                report,
                "\"*\" must be the only entry, because it includes all others",
            ),
            Some("*") => has_all = true,
            Some(text) => match field.check(report, read(text)) {
                Some(entry) if known.contains(&entry) => {
                    field.fail(report, format!("{} occurs twice in the list", shown(text)))
                }
                Some(entry) => known.push(entry),
                None => all_read = false,
            },
            None => all_read = false,
        }
    }
    all_read.then_some(if has_all {
        Entries::All
    } else {
        Entries::Of(known)
    })
}

fn listed<T: AsRef<str>>(entries: Entries<T>) -> Listed {
    let names: Vec<&str> = match &entries {
        Entries::All => return Listed::All,
        Entries::Of(names) => names.iter().map(AsRef::as_ref).collect(),
    };
    match header_value(names.join(", ")) {
        Ok(value) if !value.is_empty() => Listed::Names(value),
        _ => Listed::Nothing,
    }
}

pub(crate) fn method(text: &str) -> Result<Method, String> {
    let method = text.parse().ok().filter(|method| {
        matches!(
            MethodRefusal::of(method),
            None | Some(MethodRefusal::Connect)
        )
    });
    method.ok_or_else(|| {
        format!(
            "unknown method {}; write one name in capital letters, such as GET or PROPFIND",
            shown(text)
        )
    })
}

/// Returns true for the origin of an application, such as `capacitor://localhost`.
fn has_own_scheme(origin: &str) -> bool {
    let is_name = |text: &str| {
        text.starts_with(|it: char| it.is_ascii_alphanumeric())
            && text
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"+-.:".contains(&it))
    };
    origin.split_once("://").is_some_and(|(scheme, host)| {
        let is_web = ["http", "https", "ws", "wss", "ftp", "file"]
            .iter()
            .any(|it| scheme.eq_ignore_ascii_case(it));
        !is_web && is_name(scheme) && is_name(host)
    })
}

/// Parses an origin pattern (Gateway API's `CORSOrigin`, except a bare `*`). The host is
/// lower-cased, because browsers send it in lower case.
fn origin(text: &str) -> Result<OriginPattern, String> {
    let expected_format = "an origin must be http:// or https:// followed by a host, `*.` plus a \
                           host, or `*`, with an optional port and no path, or be like \
                           capacitor://localhost";
    let lower = text.to_ascii_lowercase();
    if has_own_scheme(&lower) {
        return Ok(OriginPattern {
            is_https: false,
            host: OriginHost::Exact(lower),
            port: 0,
        });
    }
    let Origin {
        is_https,
        host,
        port,
    } = Origin::parse(&lower).ok_or(expected_format)?;
    let host = match host.strip_prefix("*.") {
        _ if host == "*" => OriginHost::Any,
        Some(suffix) => OriginHost::Under(format!(
            ".{}",
            host::hostname(suffix).map_err(|error| format!("{expected_format}: {error}"))?
        )),
        None if host.parse::<Ipv4Addr>().is_ok() => OriginHost::Exact(host.to_owned()),
        None => OriginHost::Exact(
            host::hostname(host).map_err(|error| format!("{expected_format}: {error}"))?,
        ),
    };
    Ok(OriginPattern {
        is_https,
        host,
        port,
    })
}
