//! Converts the URLs in annotations, which may contain nginx's variables. Only known variables
//! become placeholders, and all other text stays literal.

use http::Uri;
use raftgate_model::managed::FilterType;
use raftgate_model::query;
use serde_json::json;

use super::valid_rule;

/// A redirect.
#[derive(Clone)]
pub(crate) struct Redirect {
    /// The target, with placeholders.
    pub(crate) url: String,
    pub(crate) status: u32,
}

/// Returns the placeholder for a variable that describes the request.
pub(super) fn placeholder(variable: &str) -> Option<String> {
    let name = match variable {
        "scheme" | "pass_access_scheme" => "scheme",
        "http_host" | "best_http_host" => "host",
        "host" | "server_name" => "hostname",
        "request_method" => "method",
        "request_uri" => "uri",
        "escaped_request_uri" => "escapedUri",
        "uri" | "document_uri" => "path",
        "args" | "query_string" => "query",
        "?query" => variable,
        _ if matches!(variable.as_bytes(), [b'1'..=b'9']) => variable,
        _ => return None,
    };
    Some(format!("{{{name}}}"))
}

/// Converts a text whose variables describe the request. `own` has precedence over [`placeholder`].
pub(super) fn with_placeholders(
    text: &str,
    own: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let text = text
        .replace("$is_args$args", "${?query}")
        .replace("$is_args$query_string", "${?query}");
    substitute(&text, |name| own(name).or_else(|| placeholder(name)))
}

/// Replaces each `$name` and `${name}`, and percent-encodes all other braces.
pub(crate) fn substitute(
    text: &str,
    replacement: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    expand(
        text,
        |it| it.replace('{', "%7B").replace('}', "%7D"),
        replacement,
    )
}

/// Replaces each `$name` and `${name}`, and converts the text between them with `literal`.
pub(crate) fn expand(
    text: &str,
    literal: impl Fn(&str) -> String,
    replacement: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let mut parts = text.split('$');
    let mut result = literal(parts.next().unwrap_or_default());
    for part in parts {
        let is_in_name = |it: char| it.is_ascii_alphanumeric() || it == '_';
        let (name, rest) = match part.strip_prefix('{').and_then(|it| it.split_once('}')) {
            Some(enclosed) => enclosed,
            // A group has one digit.
            None if part.starts_with(|it: char| it.is_ascii_digit()) => part.split_at(1),
            None => part.split_at(part.find(|it| !is_in_name(it)).unwrap_or(part.len())),
        };
        result += &replacement(name)
            .ok_or_else(|| format!("has the variable ${name}, which is not supported"))?;
        result += &literal(rest);
    }
    Ok(result)
}

/// Returns `signInUrl`. The requested URL is added as `parameter`, unless the URL has that.
pub(super) fn sign_in(text: &str, parameter: &str) -> Result<String, String> {
    // The login returns to this URL, so it keeps the port.
    let mut url = with_placeholders(text, |name| (name == "host").then(|| "{host}".to_owned()))?;
    let end = url.find('?').unwrap_or(url.len());
    if url[..end]
        .split_once("://")
        .is_some_and(|(_, rest)| !rest.contains('/'))
    {
        url.insert(end, '/');
    }
    let parameter = substitute(parameter, |_| None)?;
    let query = url.split_once('?').map(|(_, query)| query);
    let has_parameter = query.is_some_and(|query| {
        query::parameters(query).any(|it| it.starts_with(&format!("{parameter}=")))
    });
    let separator = if query.is_some() { '&' } else { '?' };
    Ok(if has_parameter {
        url
    } else {
        format!("{url}{separator}{parameter}={{scheme}}://{{host}}{{escapedUri}}")
    })
}

/// Parses an absolute URL without variables.
pub(super) fn absolute(text: &str) -> Result<Uri, String> {
    let url = substitute(text, |_| None)?.parse::<Uri>().ok();
    let is_usable = |it: &Uri| {
        matches!(it.scheme_str(), Some("http" | "https"))
            && it.authority().is_some_and(|it| !it.as_str().contains('@'))
    };
    url.filter(is_usable)
        .ok_or_else(|| "must be an HTTP or HTTPS URL without a username".to_owned())
}

/// Returns true if nginx treats the target of a rewrite as a redirect.
pub(crate) fn is_url(target: &str) -> bool {
    ["http://", "https://", "$scheme"]
        .iter()
        .any(|it| target.starts_with(it))
}

/// Returns the redirect for a URL in `rewrite-target`. nginx appends the query, unless the URL ends with `?`.
pub(crate) fn rewrite_redirect(target: &str) -> Result<Redirect, String> {
    let (target, query) = match target.strip_suffix('?') {
        Some(target) => (target, ""),
        None if target.contains('?') => (target, "{&query}"),
        None => (target, "{?query}"),
    };
    checked(with_placeholders(target, |_| None)? + query, 302)
}

/// Returns the redirect to a path or a URL.
pub(super) fn redirect(target: &str, status: u32) -> Result<Redirect, String> {
    checked(with_placeholders(target, |_| None)?, status)
}

fn checked(url: String, status: u32) -> Result<Redirect, String> {
    valid_rule(
        json!({"filters": [FilterType::RequestRedirect.with(json!({"url": url, "statusCode": status}))]}),
    )?;
    Ok(Redirect { url, status })
}
