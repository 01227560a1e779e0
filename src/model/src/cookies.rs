//! Splits and joins the `Cookie` headers of a request.
//!
//! Guards, caches, scripts and the proxy all split here, so that they agree on where a cookie ends.

use std::borrow::Borrow;

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};

use crate::header_value;

#[inline]
fn pieces(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b';')
}

/// Returns each cookie as `NAME=VALUE`, without the spaces around it. Empty ones are included.
#[inline]
pub fn all(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).into_iter();
    let cookies = lines.flat_map(|line| pieces(line.as_bytes()));
    cookies.map(<[u8]>::trim_ascii)
}

/// Returns a cookie's name and value, without the spaces around them. Without `=`, the value is
/// empty.
#[inline]
pub fn name_and_value(cookie: &[u8]) -> (&[u8], &[u8]) {
    let mut halves = cookie.splitn(2, |byte| *byte == b'=');
    let name = halves.next().unwrap_or_default();
    let value = halves.next().unwrap_or_default();
    (name.trim_ascii(), value.trim_ascii())
}

/// Returns the name and value of each cookie in one header.
#[inline]
pub fn pairs(line: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let cookies = pieces(line).filter(|cookie| !cookie.is_empty());
    cookies.map(name_and_value)
}

/// Returns the value of one header with all `cookies`, or `None` if one has an invalid byte.
pub fn line<C: Borrow<[u8]>>(cookies: impl Iterator<Item = C>) -> Option<HeaderValue> {
    header_value(Vec::from_iter(cookies).join(&b"; "[..])).ok()
}

/// Joins the `Cookie` headers that HTTP/2 clients may send separately (RFC 9113 §8.2.3).
#[inline]
pub fn join(headers: &mut HeaderMap) {
    let lines = headers.get_all(COOKIE);
    if lines.iter().nth(1).is_some()
        && let Some(whole) = line(lines.iter().map(HeaderValue::as_bytes))
    {
        headers.insert(COOKIE, whole);
    }
}

/// Keeps only the cookies that `is_kept` accepts, in one header. Removes the header if it is empty.
#[inline]
pub fn retain(headers: &mut HeaderMap, is_kept: impl Fn(&[u8]) -> bool) {
    let kept = line(all(headers).filter(|cookie| is_kept(cookie)));
    headers.remove(COOKIE);
    if let Some(kept) = kept.filter(|kept| !kept.is_empty()) {
        headers.insert(COOKIE, kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_lines() -> HeaderMap {
        let lines = ["a = 1=2 ;;b", "c=3"];
        HeaderMap::from_iter(lines.map(|line| (COOKIE, HeaderValue::from_static(line))))
    }

    #[test]
    fn cookies_are_split_at_semicolons_and_at_their_first_equals_sign() {
        let headers = two_lines();
        let cookies = Vec::from_iter(all(&headers).flat_map(str::from_utf8));
        assert_eq!(cookies, ["a = 1=2", "", "b", "c=3"]);

        let halves = pairs(headers[COOKIE].as_bytes()).flat_map(<[_; 2]>::from);
        let halves = Vec::from_iter(halves.flat_map(str::from_utf8));
        assert_eq!(halves, ["a", "1=2", "b", ""]);
    }

    #[test]
    fn joined_and_retained_cookies_share_one_header() {
        let mut joined = two_lines();
        join(&mut joined);
        assert_eq!(joined.len(), 1);
        assert_eq!(joined[COOKIE], "a = 1=2 ;;b; c=3");

        let mut retained = two_lines();
        retain(&mut retained, |cookie| cookie.contains(&b'='));
        assert_eq!(retained.len(), 1);
        assert_eq!(retained[COOKIE], "a = 1=2; c=3");
        retain(&mut retained, |_| false);
        assert!(retained.is_empty());
    }
}
