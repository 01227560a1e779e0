//! Finds credentials in headers, cookies and query parameters.
//!
//! Multiple different values under the same name are rejected as ambiguous, because the gateway
//! could verify one value while the backend reads another.

use std::borrow::Cow;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName};
use percent_encoding::percent_decode_str;
use raftgate_model::{cookies, query};

/// A credential, `None` if there is none, or the reason why it cannot be read.
pub(super) type Lookup<'a> = Result<Option<Cow<'a, str>>, &'static str>;

/// Returns the value of a header. In `Authorization`, the value must be preceded by `scheme` (RFC
/// 9110 11.6.2).
pub(super) fn in_header<'a>(headers: &'a HeaderMap, name: &HeaderName, scheme: &str) -> Lookup<'a> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err("the credential header occurs more than once");
    }
    let mut credential = value.as_bytes();
    if name == AUTHORIZATION {
        let Some(end) = credential.iter().position(u8::is_ascii_whitespace) else {
            return Ok(None);
        };
        if !credential[..end].eq_ignore_ascii_case(scheme.as_bytes()) {
            return Ok(None);
        }
        credential = &credential[end..];
    }
    let credential = credential.trim_ascii();
    // The lossy conversion alone is ten times slower.
    Ok(Some(str::from_utf8(credential).map_or_else(
        |_| String::from_utf8_lossy(credential),
        Cow::Borrowed,
    )))
}

/// Returns the values of the cookies with this name, without their quotes (RFC 6265 §4.1.1).
pub fn cookie_values<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a [u8]> {
    let values = cookies::all(headers).filter_map(move |cookie| cookie_value(cookie, name));
    values.map(|value| {
        let unquoted = value.strip_prefix(b"\"");
        unquoted
            .and_then(|rest| rest.strip_suffix(b"\""))
            .unwrap_or(value)
    })
}

/// Returns the only value of a cookie.
pub(super) fn in_cookie<'a>(headers: &'a HeaderMap, name: &str) -> Lookup<'a> {
    let values = cookie_values(headers, name).map(String::from_utf8_lossy);
    single(values, "the credential cookie has more than one value")
}

/// Returns the decoded value of a query parameter.
pub(super) fn in_query<'a>(query: Option<&'a str>, name: &str) -> Lookup<'a> {
    let parameters = query.into_iter().flat_map(query::parameters);
    let values = parameters.filter_map(|parameter| parameter_value(parameter, name));
    let decoded = values.map(|value| percent_decode_str(value).decode_utf8_lossy());
    single(
        decoded,
        "the credential query parameter has more than one value",
    )
}

/// Returns the value of one cookie if it has this name. Spaces around `=` are ignored, because
/// backends also ignore them.
pub fn cookie_value<'a>(cookie: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let rest = cookie.trim_ascii().strip_prefix(name.as_bytes())?;
    rest.trim_ascii_start()
        .strip_prefix(b"=")
        .map(<[u8]>::trim_ascii_start)
}

/// Returns the encoded value of one query parameter if it has this name.
pub fn parameter_value<'a>(parameter: &'a str, name: &str) -> Option<&'a str> {
    let (found, value) = query::name_and_value(parameter);
    percent_decode_str(found).eq(name.bytes()).then_some(value)
}

fn single<'a>(
    mut values: impl Iterator<Item = Cow<'a, str>>,
    ambiguous: &'static str,
) -> Lookup<'a> {
    let Some(first) = values.next() else {
        return Ok(None);
    };
    if values.all(|other| other == first) {
        Ok(Some(first))
    } else {
        Err(ambiguous)
    }
}
