//! Parses the filters of a rule and of its backends.

use http::{HeaderName, StatusCode};

use super::matches::header_name;
use super::{cors, edits, mirror, rewrite};
use crate::hostname;
use crate::kinds::policy::parse as policy;
use crate::kinds::route::edits::HeaderEdits;
use crate::kinds::route::variable::template_parts;
use crate::request_text::UrlTemplate;
use crate::schema::cursor::{Cursor, Object, Pointer};
use crate::schema::report::Report;
use crate::schema::{Type, host};
use crate::spec::{
    Filter, HeaderModifier, HeaderTemplate, HeaderValue, PathModifier, RedirectScheme,
    RequestRedirect, RouteMatch, TemplatePart, UrlRewrite, Variable,
};

pub(crate) const SCHEMES: [(&str, RedirectScheme); 2] = [
    ("http", RedirectScheme::Http),
    ("https", RedirectScheme::Https),
];

/// The types of a path modifier, each with its own field and the other type's field.
pub(crate) const PATH_MODIFIERS: [(&str, (&str, &str)); 2] = [
    ("ReplaceFullPath", ("replaceFullPath", "replacePrefixMatch")),
    (
        "ReplacePrefixMatch",
        ("replacePrefixMatch", "replaceFullPath"),
    ),
];

/// The allowed redirect statuses.
const REDIRECTS: [StatusCode; 5] = [
    StatusCode::MOVED_PERMANENTLY,
    StatusCode::FOUND,
    StatusCode::SEE_OTHER,
    StatusCode::TEMPORARY_REDIRECT,
    StatusCode::PERMANENT_REDIRECT,
];

/// Hop-by-hop and framing headers (RFC 9110 §7.6.1, RFC 9112 §6), which only the gateway may set.
pub(crate) const RESERVED_HEADERS: [&str; 8] = [
    "connection",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

const CONTROL_CHARACTERS: &str =
    "a header value must not contain control characters other than tabs (RFC 9110 5.5)";

/// The `type` of a filter, in the order of [`TYPES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the declarations of the filters describe them")]
pub enum FilterType {
    RequestHeaderModifier,
    ResponseHeaderModifier,
    RequestRedirect,
    UrlRewrite,
    Cors,
    RequestMirror,
    Policy,
    QueryModifier,
}

/// Each filter type with its name in documents and the field that contains its settings.
pub(crate) const TYPES: [(&str, FilterType, &str); 8] = [
    (
        "RequestHeaderModifier",
        FilterType::RequestHeaderModifier,
        "requestHeaderModifier",
    ),
    (
        "ResponseHeaderModifier",
        FilterType::ResponseHeaderModifier,
        "responseHeaderModifier",
    ),
    (
        "RequestRedirect",
        FilterType::RequestRedirect,
        "requestRedirect",
    ),
    ("URLRewrite", FilterType::UrlRewrite, "urlRewrite"),
    ("CORS", FilterType::Cors, "cors"),
    ("RequestMirror", FilterType::RequestMirror, "requestMirror"),
    ("Policy", FilterType::Policy, "policy"),
    ("QueryModifier", FilterType::QueryModifier, "queryModifier"),
];

/// The filter types allowed on a backend. These change the backend's request or response, or
/// respond in its place. The other types apply to the whole rule.
pub(crate) const BACKEND_FILTER_TYPES: [FilterType; 4] = [
    FilterType::RequestHeaderModifier,
    FilterType::ResponseHeaderModifier,
    FilterType::RequestRedirect,
    FilterType::UrlRewrite,
];

/// Parses a rule's filters in order. `matches` is `None` if one of the rule's matches is invalid.
pub(crate) fn of_rule(
    rule: &Object<'_>,
    matches: Option<&[RouteMatch]>,
    report: &mut Report,
) -> Vec<Filter> {
    filters(rule, matches, None, report)
}

/// Parses the filters of a `backendRef` (Gateway API `HTTPBackendRef.filters`) in order.
pub(crate) fn of_backend(
    backend: &Object<'_>,
    matches: Option<&[RouteMatch]>,
    report: &mut Report,
) -> Vec<Filter> {
    filters(backend, matches, Some(&BACKEND_FILTER_TYPES), report)
}

/// Parses the filters of `owner`. If `allowed` is given, other filter types are errors.
fn filters(
    owner: &Object<'_>,
    matches: Option<&[RouteMatch]>,
    allowed: Option<&[FilterType]>,
    report: &mut Report,
) -> Vec<Filter> {
    let mut seen: Vec<(FilterType, Pointer)> = Vec::new();
    let mut filters: Vec<Filter> = Vec::new();
    for cursor in owner.list("filters", report) {
        let Some((filter_type, settings)) = settings_of(&cursor, report) else {
            continue;
        };
        if allowed.is_some_and(|allowed| !allowed.contains(&filter_type)) {
            cursor.fail(
                report,
                "this filter type applies to the whole rule: move it to the rule's `filters`",
            );
            continue;
        }
        for (other, path) in &seen {
            if let Some(conflict) = conflict(*other, filter_type) {
                cursor.fail(report, format!("{conflict}; the other filter is {path}"));
            }
        }
        seen.push((filter_type, cursor.path()));
        let filter = match filter_type {
            FilterType::RequestHeaderModifier => {
                modifier(&settings, true, matches, report).map(Filter::RequestHeaderModifier)
            }
            FilterType::ResponseHeaderModifier => {
                let edits = Some(edits::edits(&settings, report))
                    .filter(|edits| *edits != HeaderEdits::default());
                if allowed.is_some() && edits.is_some() {
                    let problem = "`cookies` and `location` apply to the whole rule: move them to \
                                   the rule's `filters`";
                    settings.fail(report, problem);
                }
                let edits = edits.map(Box::new);
                modifier(&settings, false, matches, report)
                    .map(|own| Filter::ResponseHeaderModifier(HeaderModifier { edits, ..own }))
            }
            FilterType::RequestRedirect => {
                let url = redirect_url(&settings, allowed.is_some(), report).map(Box::new);
                redirect(&settings, matches, report)
                    .map(|own| Filter::RequestRedirect(RequestRedirect { url, ..own }))
            }
            FilterType::UrlRewrite => {
                url_rewrite(&settings, matches, report).map(Filter::UrlRewrite)
            }
            FilterType::Cors => cors::cors(&settings, report)
                .map(Box::new)
                .map(Filter::Cors),
            FilterType::RequestMirror => {
                mirror::request_mirror(&settings, report).map(Filter::RequestMirror)
            }
            FilterType::Policy => policy::reference(&settings, report).map(Filter::Policy),
            FilterType::QueryModifier => edits::query(&settings, matches, report)
                .map(Box::new)
                .map(Filter::QueryModifier),
        };
        filters.extend(filter);
    }
    filters
}

/// Returns an error message if the two filter types cannot be in the same list.
fn conflict(one: FilterType, other: FilterType) -> Option<&'static str> {
    use FilterType::{Policy, QueryModifier, RequestMirror, RequestRedirect, UrlRewrite};
    match (one, other) {
        (RequestMirror, RequestMirror) | (Policy, Policy) => None,
        (RequestRedirect, UrlRewrite) | (UrlRewrite, RequestRedirect) => {
            Some("RequestRedirect and URLRewrite cannot be combined")
        }
        (RequestRedirect, QueryModifier) | (QueryModifier, RequestRedirect) => Some(
            "RequestRedirect and QueryModifier cannot be combined, because a redirect keeps the \
             query",
        ),
        (RequestRedirect, RequestMirror) | (RequestMirror, RequestRedirect) => Some(
            "RequestRedirect and RequestMirror cannot be combined, because a redirected request \
             is not mirrored",
        ),
        (one, other) => (one == other).then_some("this filter type may occur only once in a list"),
    }
}

/// Returns the filter's type and its settings field. Any other field is an error.
fn settings_of<'a>(cursor: &Cursor<'a>, report: &mut Report) -> Option<(FilterType, Cursor<'a>)> {
    let object = cursor.object(report)?;
    let served = TYPES.map(|(name, filter_type, field)| (name, (name, filter_type, field)));
    let (name, filter_type, field) = object.choice("type", &served, report)?;
    for (_, _, other) in TYPES.iter().filter(|(_, _, other)| *other != field) {
        if let Some(stray) = object.get(other) {
            stray.fail(report, format!("does not belong to type {name}"));
        }
    }
    object
        .require(field, report)
        .map(|settings| (filter_type, settings))
}

pub(crate) fn modifier(
    cursor: &Cursor<'_>,
    is_request: bool,
    matches: Option<&[RouteMatch]>,
    report: &mut Report,
) -> Option<HeaderModifier> {
    let object = cursor.object(report)?;
    let mut seen: Vec<HeaderName> = Vec::new();
    let mut templates = Vec::new();
    let [set, add] = [("set", false), ("add", true)].map(|(list, is_added)| {
        let mut values = Vec::new();
        for entry in object.list(list, report) {
            if entry.peek("template").is_some() {
                templates.extend(header_template(
                    &entry, is_added, matches, &mut seen, report,
                ));
            } else {
                let value = entry
                    .peek("value")
                    .and_then(|it| it.string(&mut Report::default()));
                if value.is_some_and(|text| template_parts(text).is_ok()) {
                    report.warn(
                        entry.path(),
                        "`value` is literal; use `template` for variables",
                    );
                }
                values.extend(header_value(
                    &entry,
                    !(is_added && is_request),
                    &mut seen,
                    report,
                ));
            }
        }
        values
    });
    for entry in object.list("setIfAbsent", report) {
        let header = header_value(&entry, false, &mut seen, report);
        templates.extend(header.map(HeaderTemplate::of_default));
    }
    let remove = object.each(
        "remove",
        |entry, report| modified_name(entry, !is_request, &mut seen, report),
        report,
    );
    Some(HeaderModifier {
        edits: None,
        set,
        add,
        remove,
        templates: templates.into(),
    })
}

fn header_template(
    cursor: &Cursor<'_>,
    is_added: bool,
    matches: Option<&[RouteMatch]>,
    seen: &mut Vec<HeaderName>,
    report: &mut Report,
) -> Option<HeaderTemplate> {
    let object = cursor.object(report)?;
    let name = modified_name(&object.require("name", report)?, true, seen, report);
    let field = object.require("template", report)?;
    if object.get("value").is_some() {
        field.fail(
            report,
            "cannot be combined with `value`: remove one of them",
        );
    }
    if name == Some(http::header::HOST) {
        field.fail(report, "`host` cannot have a template: use `value`");
    }
    let read = |text: &str| {
        crate::header_value(text).map_err(|_| CONTROL_CHARACTERS)?;
        parts_of(text, matches)
    };
    Some(HeaderTemplate {
        parts: field.read(read, report)?,
        name: name?,
        is_added,
    })
}

/// Parses a template, whose captures must be in all of `matches`.
pub(super) fn parts_of(
    text: &str,
    matches: Option<&[RouteMatch]>,
) -> Result<Vec<TemplatePart>, String> {
    let parts = template_parts(text)?;
    for part in &parts {
        if let TemplatePart::Variable(Variable::Capture(name)) = part {
            rewrite::check_capture(name, matches)?;
        }
    }
    Ok(parts)
}

pub(crate) fn header_value(
    cursor: &Cursor<'_>,
    host: bool,
    seen: &mut Vec<HeaderName>,
    report: &mut Report,
) -> Option<HeaderValue> {
    let object = cursor.object(report)?;
    let name = object
        .require("name", report)
        .and_then(|field| modified_name(&field, host, seen, report));
    let field = object.require("value", report)?;
    let text = field.string(report)?;
    if text.trim_matches([' ', '\t']) != text {
        field.fail(
            report,
            "must not start or end with whitespace (RFC 9110 5.5)",
        );
        return None;
    }
    if name.as_ref() == Some(&http::header::HOST) && hostname::host_of(text).is_none() {
        field.fail(
            report,
            "a `host` must be a name or an address, with an optional port (RFC 9110 7.2)",
        );
        return None;
    }
    let value = crate::header_value(text).map_err(|_| CONTROL_CHARACTERS);
    Some(HeaderValue {
        value: field.check(report, value)?,
        name: name?,
    })
}

/// Parses the name of a header that a modifier may change. `Host` is allowed only if `host` is
/// true.
pub(crate) fn modified_name(
    cursor: &Cursor<'_>,
    host: bool,
    seen: &mut Vec<HeaderName>,
    report: &mut Report,
) -> Option<HeaderName> {
    let name = cursor.read(header_name, report)?;
    if RESERVED_HEADERS.contains(&name.as_str()) || name.as_str().starts_with("raftgate-") {
        cursor.fail(
            report,
            format!(
                "header {:?} is managed by the gateway and cannot be changed",
                name.as_str()
            ),
        );
        return None;
    }
    if name == http::header::HOST && !host {
        cursor.fail(
            report,
            "a request must have exactly one `host`: use set, or URLRewrite with a hostname",
        );
        return None;
    }
    if seen.contains(&name) {
        cursor.fail(
            report,
            format!(
                "header {:?} occurs twice in the modifier; each header may have only one action",
                name.as_str()
            ),
        );
        return None;
    }
    seen.push(name.clone());
    Some(name)
}

fn redirect(
    cursor: &Cursor<'_>,
    matches: Option<&[RouteMatch]>,
    report: &mut Report,
) -> Option<RequestRedirect> {
    let object = cursor.object(report)?;
    let scheme = object
        .get("scheme")
        .and_then(|field| field.choice(&SCHEMES, report));
    let hostname = hostname(&object, report);
    let path = object
        .get("path")
        .and_then(|field| path_modifier(&field, true, matches, report));
    let port = object.get("port").and_then(|field| field.short(report));
    let status_code = status_code(&object.require("statusCode", report)?, report)?;
    if ["scheme", "hostname", "path", "port", "url"]
        .iter()
        .all(|name| object.get(name).is_none())
    {
        report.warn(
            cursor.path(),
            "the redirect changes nothing, so clients are sent back to the same URL",
        );
    }
    Some(RequestRedirect {
        url: None,
        scheme,
        hostname,
        path,
        port,
        status_code,
    })
}

fn redirect_url(
    redirect: &Cursor<'_>,
    is_of_backend: bool,
    report: &mut Report,
) -> Option<UrlTemplate> {
    let field = redirect.peek("url")?;
    if is_of_backend {
        field.fail(
            report,
            "applies to the whole rule: move the filter to the rule's `filters`",
        );
    }
    let parts = ["scheme", "hostname", "path", "port"].into_iter();
    for part in parts.filter_map(|it| redirect.peek(it)) {
        part.fail(report, "cannot be combined with `url`: remove one of them");
    }
    field.read(UrlTemplate::new, report)
}

fn status_code(cursor: &Cursor<'_>, report: &mut Report) -> Option<StatusCode> {
    // Any other status gets the message below, which lists the valid ones.
    static ANY_STATUS: Type = Type::Status;
    let number = cursor.as_type(&ANY_STATUS).integer(report)?;
    let found = REDIRECTS
        .into_iter()
        .find(|status| u32::from(status.as_u16()) == number);
    if found.is_none() {
        cursor.fail(
            report,
            format!("must be 301, 302, 303, 307 or 308, found {number}"),
        );
    }
    found
}

fn url_rewrite(
    cursor: &Cursor<'_>,
    matches: Option<&[RouteMatch]>,
    report: &mut Report,
) -> Option<UrlRewrite> {
    let object = cursor.object(report)?;
    let hostname = hostname(&object, report);
    let path = object
        .get("path")
        .and_then(|field| path_modifier(&field, false, matches, report));
    let replaces_prefix = matches!(path, Some(PathModifier::ReplacePrefixMatch(_)));
    let problem = (!replaces_prefix).then_some("needs a `path` of type ReplacePrefixMatch");
    let [send_prefix, restore_prefix] = rewrite::prefix_options(&object, problem, report);
    Some(UrlRewrite {
        hostname,
        path,
        send_prefix,
        restore_prefix,
    })
}

fn hostname(object: &Object<'_>, report: &mut Report) -> Option<String> {
    object.get("hostname")?.read(host::hostname, report)
}

fn path_modifier(
    cursor: &Cursor<'_>,
    is_redirect: bool,
    matches: Option<&[RouteMatch]>,
    report: &mut Report,
) -> Option<PathModifier> {
    let object = cursor.object(report)?;
    let (own, other) = object.choice("type", &PATH_MODIFIERS, report)?;
    if let Some(stray) = object.get(other) {
        stray.fail(
            report,
            format!("does not belong to this type, which uses {own:?}"),
        );
    }
    let field = object.require(own, report)?;
    let text = field.string(report)?;
    if own == "replaceFullPath" {
        if is_redirect && text.contains('?') {
            let message = "cannot have a query; write the whole target in the redirect's `url`, instead of `path`";
            return field.check(report, Err(message));
        }
        let has_expression = matches
            .into_iter()
            .flatten()
            .any(|it| it.path.pattern.is_some());
        if has_expression && ["$1", "${", "\\1"].iter().any(|other| text.contains(other)) {
            report.warn(
                field.path(),
                "`$` and `\\` are literal; write `{1}` to insert a group",
            );
        }
        return field
            .check(report, rewrite::full_path(text, matches))
            .map(PathModifier::ReplaceFullPath);
    }
    if let Some(matches) = matches {
        cursor.check(report, rewrite::has_one_prefix(matches));
    }
    field
        .check(report, rewrite::prefix(text))
        .map(PathModifier::ReplacePrefixMatch)
}
