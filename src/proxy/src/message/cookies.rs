//! Splits and joins the `Cookie` headers of a request. To find a cookie by its name, use
//! [`cookie_values`](raftgate_table::policy::cookie_values), as the guards do.

use std::borrow::Borrow;

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};
use raftgate_model::header_value;

use super::header_set::HeaderSet;

/// Returns each cookie as `NAME=VALUE`, without the spaces around it.
pub(crate) fn all(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).into_iter();
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.map(<[u8]>::trim_ascii)
}

/// Returns the value of one header with all `cookies`, or `None` if one has an invalid byte.
pub(crate) fn line<C: Borrow<[u8]>>(cookies: impl Iterator<Item = C>) -> Option<HeaderValue> {
    header_value(Vec::from_iter(cookies).join(&b"; "[..])).ok()
}

/// Joins the `Cookie` headers that HTTP/2 clients may send separately (RFC 9113 §8.2.3).
pub(crate) fn join(headers: &mut HeaderMap, present: HeaderSet) {
    if !present.has(HeaderSet::COOKIE) {
        return;
    }
    let pieces = headers.get_all(COOKIE);
    if pieces.iter().nth(1).is_some()
        && let Some(whole) = line(pieces.iter().map(HeaderValue::as_bytes))
    {
        headers.insert(COOKIE, whole);
    }
}
