//! Removes, checks and adds the headers of forwarded messages.

use http::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, EXPECT, MAX_FORWARDS, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version, request};
use raftgate_model::client_info;
use raftgate_model::overrides::remove_listed;
use raftgate_model::spec::Filter;

use super::error::ProxyError;
use super::filter;
use super::header_set::HeaderSet;
use crate::message::protocol::Protocol;

/// The header that identifies a request across services.
pub(crate) const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The header that reports which revision served a request, on listeners with `debug_headers`.
pub(crate) const RAFTGATE_REVISION: HeaderName = HeaderName::from_static("raftgate-revision");
/// The maximum size of a client's request ID. Longer IDs are replaced.
const REQUEST_ID_BYTES_MAX: usize = 256;

/// Keeps every cache from storing a response, including the CDNs that prefer a header of their own.
pub(crate) fn forbid_storing(headers: &mut HeaderMap) {
    let is_of_cdn = |name: &&HeaderName| {
        // RFC 9213 names such headers after `CDN-Cache-Control`.
        name.as_str().ends_with("-cache-control")
            || matches!(
                name.as_str(),
                "surrogate-control" | "edge-control" | "x-accel-expires"
            )
    };
    for name in Vec::from_iter(headers.keys().filter(is_of_cdn).cloned()) {
        headers.remove(name);
    }
    let lines = headers.get_all(CACHE_CONTROL).iter();
    let mut directives = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let value = if directives.any(|text| text.trim_ascii().eq_ignore_ascii_case(b"no-transform")) {
        "no-store, no-transform"
    } else {
        "no-store"
    };
    headers.insert(CACHE_CONTROL, HeaderValue::from_static(value));
}

/// Removes hop-by-hop headers (RFC 9110 §7.6.1) and the gateway's reserved headers from a request
/// or response.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap, present: HeaderSet) {
    if present.has(HeaderSet::CONNECTION) {
        // The most common value lists nothing that is not removed anyway.
        if headers
            .get_all(CONNECTION)
            .iter()
            .any(|value| value != "keep-alive")
        {
            remove_listed(headers);
        }
        headers.remove(CONNECTION);
    }
    if present.has(HeaderSet::TE) {
        headers.remove(TE);
    }
    if present.has(HeaderSet::TRANSFER_ENCODING) {
        headers.remove(TRANSFER_ENCODING);
    }
    if present.has(HeaderSet::UPGRADE) {
        headers.remove(UPGRADE);
    }
    if present.has(HeaderSet::OTHER_HOP_BY_HOP) {
        let names: Vec<HeaderName> = headers
            .keys()
            .filter(|name| HeaderSet::by(name).has(HeaderSet::OTHER_HOP_BY_HOP))
            .cloned()
            .collect();
        for name in names {
            headers.remove(name);
        }
    }
}

/// Returns the `Upgrade` value of a backend's 426 response. A 426 response is meaningless without
/// this header (RFC 9110 §15.5.22).
pub(crate) fn demanded_upgrade(status: StatusCode, headers: &HeaderMap) -> Option<HeaderValue> {
    if status != StatusCode::UPGRADE_REQUIRED || !headers.contains_key(UPGRADE) {
        return None;
    }
    let lines: Vec<&[u8]> = headers
        .get_all(UPGRADE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    HeaderValue::from_bytes(&lines.join(&b", "[..])).ok()
}

/// Prepares a backend's response headers for the client. `version` is the backend's HTTP version.
pub(crate) fn prepare_response(
    headers: &mut HeaderMap,
    present: HeaderSet,
    version: Version,
    filters: [&[Filter]; 2],
) {
    remove_hop_by_hop(headers, present);
    if present.has(HeaderSet::VIA) {
        client_info::extend_via(headers, version);
    }
    filters
        .into_iter()
        .for_each(|filters| filter::modify_response(filters, headers));
}

/// Rejects any transfer coding other than a single `chunked` (RFC 9112 §6.1, 6.3), because hyper is
/// more lenient.
pub(crate) fn check_framing(headers: &HeaderMap, present: HeaderSet) -> Result<(), ProxyError> {
    if !present.has(HeaderSet::TRANSFER_ENCODING) {
        return Ok(());
    }
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    let Some(coding) = codings.next() else {
        return Ok(());
    };
    if codings.next().is_some() || headers.contains_key(CONTENT_LENGTH) {
        return Err(ProxyError::bad_request(
            "the framing of the body is ambiguous",
        ));
    }
    match coding.as_bytes().eq_ignore_ascii_case(b"chunked") {
        true => Ok(()),
        false => Err(ProxyError::not_implemented(
            "Transfer-Encoding other than chunked is not supported",
        )),
    }
}

/// Rejects expectations other than `100-continue` (RFC 9110 §10.1.1).
pub(crate) fn check_expectation(headers: &HeaderMap, present: HeaderSet) -> Result<(), ProxyError> {
    match !present.has(HeaderSet::EXPECT)
        || headers
            .get_all(EXPECT)
            .iter()
            .all(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
    {
        true => Ok(()),
        false => Err(ProxyError::expectation_failed()),
    }
}

/// Decrements `Max-Forwards` for OPTIONS and TRACE (RFC 9110 §7.6.2). Returns false if it is
/// already zero, in which case the gateway must handle the request itself.
pub(crate) fn count_down(method: &Method, headers: &mut HeaderMap) -> bool {
    if !matches!(*method, Method::OPTIONS | Method::TRACE) {
        return true;
    }
    let left = headers
        .get(MAX_FORWARDS)
        .and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    match left {
        None => true,
        Some(0) => false,
        Some(left) => {
            headers.insert(MAX_FORWARDS, HeaderValue::from(left - 1));
            true
        }
    }
}

/// Returns true if the client accepts trailers (RFC 9110 §6.5.1). For HTTP/1.1 this is the same
/// test that hyper uses to decide whether to send them.
pub(crate) fn takes_trailers(head: &request::Parts, present: HeaderSet) -> bool {
    let is_asked = || head.headers.get(TE).is_some_and(|te| te == "trailers");
    Protocol::of(head.version).has_streams()
        || head.version == Version::HTTP_11 && present.has(HeaderSet::TE) && is_asked()
}

/// Removes leading zeros from `Content-Length`, because a backend could parse the number as octal
/// and misread the body.
pub(crate) fn write_length_plainly(headers: &mut HeaderMap) {
    let Some(length) = headers.get(CONTENT_LENGTH) else {
        return;
    };
    if let [b'0', _, ..] = length.as_bytes()
        && let Some(plain) = length
            .to_str()
            .ok()
            .and_then(|length| length.parse::<u64>().ok())
    {
        headers.insert(CONTENT_LENGTH, HeaderValue::from(plain));
    }
}

/// The ID that identifies a request across services.
#[derive(Debug, Clone)]
pub(crate) enum RequestId {
    /// An ID that the client sent.
    Sent(HeaderValue),
    /// An ID that the gateway generated. It is formatted only when it is needed.
    Made(u128),
}

impl RequestId {
    /// Returns the client's ID if it is usable, and otherwise generates one with `random`.
    pub(crate) fn of(
        headers: &HeaderMap,
        present: HeaderSet,
        random: impl FnOnce() -> u128,
    ) -> RequestId {
        if !present.has(HeaderSet::REQUEST_ID) {
            return RequestId::Made(random());
        }
        let is_usable = |value: &&HeaderValue| {
            !value.is_empty() && value.len() <= REQUEST_ID_BYTES_MAX && value.to_str().is_ok()
        };
        match headers.get(X_REQUEST_ID).filter(is_usable) {
            Some(value) => RequestId::Sent(value.clone()),
            None => RequestId::Made(random()),
        }
    }

    /// Returns the ID as an `X-Request-Id` value.
    pub(crate) fn value(&self) -> HeaderValue {
        match self {
            RequestId::Sent(value) => value.clone(),
            RequestId::Made(number) => HeaderValue::from_bytes(&hexadecimal(*number))
                .expect("hexadecimal digits are a valid value"),
        }
    }

    /// Returns the ID without allocating.
    pub(crate) fn text<'a>(&'a self, buffer: &'a mut [u8; 32]) -> &'a str {
        let bytes = match self {
            RequestId::Sent(value) => value.as_bytes(),
            RequestId::Made(number) => {
                *buffer = hexadecimal(*number);
                buffer
            }
        };
        str::from_utf8(bytes).unwrap_or_default()
    }
}

// If this is inlined, the check of the header value handles each byte separately.
#[inline(never)]
fn hexadecimal(number: u128) -> [u8; 32] {
    let mut digits = [0_u8; 32];
    let words = number.to_be_bytes();
    for (eight, word) in digits
        .as_chunks_mut::<8>()
        .0
        .iter_mut()
        .zip(words.as_chunks::<4>().0)
    {
        // Move each nibble into its own byte, and convert all eight together.
        let mut spread = u64::from(u32::from_be_bytes(*word));
        spread = (spread | spread << 16) & 0x0000_ffff_0000_ffff;
        spread = (spread | spread << 8) & 0x00ff_00ff_00ff_00ff;
        spread = (spread | spread << 4) & 0x0f0f_0f0f_0f0f_0f0f;
        let letters = ((spread + 0x0606_0606_0606_0606) >> 4) & 0x0101_0101_0101_0101;
        *eight =
            (spread + 0x3030_3030_3030_3030 + letters * u64::from(b'a' - b'9' - 1)).to_be_bytes();
    }
    digits
}

#[cfg(test)]
mod tests {
    use raftgate_testing::headers::{map, text};

    use super::*;

    #[test]
    fn an_id_is_its_number_in_hexadecimal() {
        for number in [0, u128::MAX, 0x0123_4567_89ab_cdef_9a0f_f0a9_fedc_ba98] {
            assert_eq!(hexadecimal(number), format!("{number:032x}").as_bytes());
        }
    }

    #[test]
    fn removes_hop_by_hop_headers() {
        let table = [
            ("Connection: close\nAccept: a", "accept: a"),
            (
                "Connection: x-a, X-B\nConnection: keep-alive\nX-A: 1\nX-B: 2\nX-C: \
                 3\nKeep-Alive: timeout=5",
                "x-c: 3",
            ),
            (
                "Connection: authorization, cookie, x-forwarded-for, host, \
                 content-length\nAuthorization: b\nCookie: c",
                "authorization: b\ncookie: c",
            ),
            (
                "TE: trailers\nTransfer-Encoding: chunked\nUpgrade: h2c\nHTTP2-Settings: \
                 x\nProxy-Connection: y\nTrailer: t",
                "trailer: t",
            ),
            (
                "Proxy-Authorization: p\nRaftgate-Revision: 1\nRaftgate-Anything: 2\nX-Raftgate: 3",
                "x-raftgate: 3",
            ),
            ("Connection: ,, (bad) ,x-a\nX-A: 1", ""),
            ("Connection: x-a, \u{e9}, x-b\nX-A: 1\nX-B: 2", ""),
        ];
        for (before, after) in table {
            let mut headers = map(before);
            let present = HeaderSet::of(&headers);
            remove_hop_by_hop(&mut headers, present);
            assert_eq!(text(&headers), after, "{before}");
        }
    }

    #[test]
    fn rejects_unknown_codings_and_expectations() {
        let table = [
            ("Transfer-Encoding: chunked", 0),
            ("Transfer-Encoding: Chunked", 0),
            ("Transfer-Encoding: gzip, chunked", 501),
            ("Transfer-Encoding: identity", 501),
            (
                "Transfer-Encoding: chunked\nTransfer-Encoding: chunked",
                400,
            ),
            ("Transfer-Encoding: chunked\nContent-Length: 3", 400),
            ("Content-Length: 3", 0),
            ("Expect: 100-Continue", 0),
            ("Expect: y", 417),
            ("Expect: 100-continue\nExpect: y", 417),
        ];
        for (fields, expected) in table {
            let headers = map(fields);
            let present = HeaderSet::of(&headers);
            let checked = check_framing(&headers, present)
                .and_then(|()| check_expectation(&headers, present));
            assert_eq!(
                checked.err().map_or(0, |error| error.status().as_u16()),
                expected,
                "{fields}"
            );
        }
    }

    #[test]
    fn generates_a_request_id_if_none_is_usable() {
        let long = format!("X-Request-Id: {}", "x".repeat(REQUEST_ID_BYTES_MAX + 1));
        let made = "0000000000000000000000000000002a";
        for (before, after) in [
            ("X-Request-Id: mine", "mine"),
            ("A: b", made),
            (&long, made),
            ("X-Request-Id: \u{e9}", made),
        ] {
            let headers = map(before);
            assert_eq!(
                RequestId::of(&headers, HeaderSet::of(&headers), || 42).value(),
                after,
                "{before}"
            );
        }
    }
}
