//! Removes credentials from requests, so that backends do not see them.

use http::header::COOKIE;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Uri};

use crate::policy::{Hidden, cookie_value, parameter_value};

/// Removes the headers, cookies and query parameters listed in `hidden`.
pub(crate) fn hide(hidden: &[Hidden], headers: &mut HeaderMap, uri: &mut Uri) {
    for hidden in hidden {
        match hidden {
            Hidden::Header(name) => drop(headers.remove(name)),
            Hidden::Cookie(name) => remove_cookie(headers, name),
            Hidden::QueryParam(name) => {
                if let Some(rest) = without_parameter(uri, name) {
                    *uri = rest;
                }
            }
        }
    }
}

fn remove_cookie(headers: &mut HeaderMap, name: &str) {
    let has_name = |cookie: &[u8]| cookie_value(cookie, name).is_some();
    let cookies = headers
        .get_all(COOKIE)
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let rest = cookies
        .map(<[u8]>::trim_ascii)
        .filter(|cookie| !has_name(cookie))
        .collect::<Vec<_>>()
        .join(&b"; "[..]);
    headers.remove(COOKIE);
    if let Some(value) = HeaderValue::try_from(rest)
        .ok()
        .filter(|value| !value.is_empty())
    {
        headers.insert(COOKIE, value);
    }
}

/// Returns `uri` without the query parameter `name`, or `None` if it has no such parameter.
fn without_parameter(uri: &Uri, name: &str) -> Option<Uri> {
    let query = uri.query()?;
    let has_name = |parameter: &str| parameter_value(parameter, name).is_some();
    if !query.split('&').any(has_name) {
        return None;
    }
    let rest: Vec<&str> = query
        .split('&')
        .filter(|parameter| !has_name(parameter))
        .collect();
    let target = match rest.is_empty() {
        true => uri.path().to_owned(),
        false => format!("{}?{}", uri.path(), rest.join("&")),
    };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(target).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_parameter_is_removed() {
        for (target, rest) in [
            ("/a?key=1", Some("/a")),
            ("/a?b=%20&key=1&c", Some("/a?b=%20&c")),
            ("/a?key=1&b=1&key=2", Some("/a?b=1")),
            ("/a?%6bey=1&b", Some("/a?b")),
            ("/a?keys=1", None),
            ("/a", None),
        ] {
            let found =
                without_parameter(&target.parse().unwrap(), "key").map(|uri| uri.to_string());
            assert_eq!(found.as_deref(), rest, "{target}");
        }
    }

    #[test]
    fn only_the_named_cookie_is_removed() {
        for (sent, rest) in [
            ("a=1; session=x; b=2", Some("a=1; b=2")),
            ("session=x; session =y", None),
            ("sessions=x", Some("sessions=x")),
        ] {
            let mut headers = HeaderMap::from_iter([(COOKIE, HeaderValue::from_static(sent))]);
            hide(
                &[Hidden::Cookie("session".into())],
                &mut headers,
                &mut Uri::from_static("/"),
            );
            assert_eq!(
                headers.get(COOKIE).map(|value| value.to_str().unwrap()),
                rest,
                "{sent}"
            );
        }
    }
}
