//! Converts the URLs in annotations, which may contain nginx's variables. Only known variables
//! become placeholders, and all other text stays literal.

use http::Uri;
use serde_json::{Value, json};

use super::valid_rule;

/// The variables of `auth-signin`, with the placeholders of `signInUrl`.
const VARIABLES: [(&str, &str); 7] = [
    ("scheme", "{scheme}"),
    ("pass_access_scheme", "{scheme}"),
    ("host", "{host}"),
    ("http_host", "{host}"),
    ("best_http_host", "{host}"),
    ("request_uri", "{uri}"),
    ("escaped_request_uri", "{escapedUri}"),
];

/// Replaces each `$name` and `${name}`, and percent-encodes all other braces.
pub(crate) fn substitute(
    text: &str,
    replacement: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let literal = |text: &str| text.replace('{', "%7B").replace('}', "%7D");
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
    let known = |name: &str| {
        VARIABLES
            .iter()
            .find(|(it, _)| *it == name)
            .map(|(_, placeholder)| (*placeholder).to_owned())
    };
    let mut url = substitute(text, known)?;
    let end = url.find('?').unwrap_or(url.len());
    if url[..end]
        .split_once("://")
        .is_some_and(|(_, rest)| !rest.contains('/'))
    {
        url.insert(end, '/');
    }
    let parameter = substitute(parameter, |_| None)?;
    let query = url.split_once('?').map(|(_, query)| query);
    let has_parameter = query.is_some_and(|it| {
        it.split('&')
            .any(|it| it.starts_with(&format!("{parameter}=")))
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

/// Returns a `requestRedirect`. The target is a path or a URL, whose path may be `$request_uri`.
pub(super) fn redirect(target: &str, status: u32) -> Result<Value, String> {
    if target.contains(['?', '#']) {
        return Err("has a query or a fragment, which is not supported".to_owned());
    }
    let mut redirect = json!({"statusCode": status});
    let origin = target.strip_suffix("$request_uri");
    let path = if target.starts_with('/') {
        substitute(target, |_| None)?
    } else {
        let url = absolute(origin.unwrap_or(target))?;
        redirect["scheme"] = url.scheme_str().into();
        redirect["hostname"] = url.host().into();
        if let Some(port) = url.port_u16() {
            redirect["port"] = port.into();
        }
        url.path().to_owned()
    };
    match origin {
        None => redirect["path"] = json!({"type": "ReplaceFullPath", "replaceFullPath": path}),
        Some(_) if path == "/" => {}
        Some(_) => {
            return Err("has both a path and $request_uri, which is not supported".to_owned());
        }
    }
    let mut rule =
        valid_rule(json!({"filters": [{"type": "RequestRedirect", "requestRedirect": redirect}]}))?;
    Ok(rule["filters"][0]["requestRedirect"].take())
}
