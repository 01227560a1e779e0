//! A bit set of the headers that the gateway looks for. A single pass over the header names
//! replaces about twenty lookups for headers that are usually absent.

use http::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, FORWARDED, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION,
    TE, TRAILER, TRANSFER_ENCODING, UPGRADE, VIA,
};
use http::{HeaderMap, HeaderName};
use raftgate_model::client_info::{is_claim, is_consumer_claim};

/// The headers that were present when a message was read. Later changes are not reflected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HeaderSet(u16);

impl HeaderSet {
    /// Hop-by-hop headers (RFC 9110 §7.6.1) without their own flag, and headers reserved for the
    /// gateway.
    pub(crate) const OTHER_HOP_BY_HOP: HeaderSet = HeaderSet(1);
    /// Headers that describe the client or earlier proxies: `X-Forwarded-*`, `Forwarded`,
    /// `X-Real-IP` and `Via`.
    pub(crate) const FORWARDING: HeaderSet = HeaderSet(1 << 1);
    pub(crate) const CONNECTION: HeaderSet = HeaderSet(1 << 2);
    pub(crate) const COOKIE: HeaderSet = HeaderSet(1 << 3);
    pub(crate) const EXPECT: HeaderSet = HeaderSet(1 << 4);
    pub(crate) const REQUEST_ID: HeaderSet = HeaderSet(1 << 5);
    pub(crate) const TE: HeaderSet = HeaderSet(1 << 6);
    pub(crate) const TRAILER: HeaderSet = HeaderSet(1 << 7);
    pub(crate) const TRANSFER_ENCODING: HeaderSet = HeaderSet(1 << 8);
    pub(crate) const UPGRADE: HeaderSet = HeaderSet(1 << 9);
    pub(crate) const VIA: HeaderSet = HeaderSet(1 << 10);
    pub(crate) const CLIENT_CERTIFICATE: HeaderSet = HeaderSet(1 << 11);
    pub(crate) const GRPC_TIMEOUT: HeaderSet = HeaderSet(1 << 12);
    /// Headers that identify the consumer, such as `X-Consumer`.
    pub(crate) const CONSUMER: HeaderSet = HeaderSet(1 << 13);
    pub(crate) const CONTENT_LENGTH: HeaderSet = HeaderSet(1 << 14);

    /// Returns the set for the names in `headers`.
    #[inline(always)]
    pub(crate) fn of(headers: &HeaderMap) -> HeaderSet {
        headers
            .keys()
            .fold(HeaderSet(0), |seen, name| seen.and(HeaderSet::by(name)))
    }

    pub(crate) fn without(self, other: HeaderSet) -> HeaderSet {
        HeaderSet(self.0 & !other.0)
    }

    /// Returns true if any header in the set `field` is present.
    pub(crate) fn has(self, field: HeaderSet) -> bool {
        self.0 & field.0 != 0
    }

    /// Returns the flags for one header name.
    #[inline(always)]
    pub(crate) fn by(name: &HeaderName) -> HeaderSet {
        match *name {
            CONNECTION => HeaderSet::CONNECTION,
            TE => HeaderSet::TE,
            TRANSFER_ENCODING => HeaderSet::TRANSFER_ENCODING,
            UPGRADE => HeaderSet::UPGRADE,
            PROXY_AUTHENTICATE | PROXY_AUTHORIZATION => HeaderSet::OTHER_HOP_BY_HOP,
            CONTENT_LENGTH => HeaderSet::CONTENT_LENGTH,
            COOKIE => HeaderSet::COOKIE,
            EXPECT => HeaderSet::EXPECT,
            FORWARDED => HeaderSet::FORWARDING,
            TRAILER => HeaderSet::TRAILER,
            VIA => HeaderSet::VIA.and(HeaderSet::FORWARDING),
            _ => HeaderSet::by_text(name.as_str()),
        }
    }

    /// Returns the flags for a lower-case name that the `http` crate has no constant for.
    fn by_text(name: &str) -> HeaderSet {
        match name.as_bytes() {
            b"x-request-id" => HeaderSet::REQUEST_ID,
            b"keep-alive" | b"proxy-connection" | b"http2-settings" => HeaderSet::OTHER_HOP_BY_HOP,
            // Some backends treat this as the gateway's `X-Request-Id`.
            b"x_request_id" => HeaderSet::OTHER_HOP_BY_HOP,
            b"grpc-timeout" => HeaderSet::GRPC_TIMEOUT,
            b"x-forwarded-client-cert" => HeaderSet::CLIENT_CERTIFICATE,
            [b'x', _, b'f' | b'r', ..] if is_claim(name) => HeaderSet::FORWARDING,
            [b'x', ..] if is_consumer_claim(name) => HeaderSet::CONSUMER,
            [b'r', rest @ ..] if rest.starts_with(b"aftgate-") => HeaderSet::OTHER_HOP_BY_HOP,
            _ => HeaderSet(0),
        }
    }

    const fn and(self, other: HeaderSet) -> HeaderSet {
        HeaderSet(self.0 | other.0)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn known_names_set_their_flags_in_any_spelling() {
        let table: [(&str, &[HeaderSet]); 30] = [
            ("Connection", &[HeaderSet::CONNECTION]),
            ("TE", &[HeaderSet::TE]),
            ("Transfer-Encoding", &[HeaderSet::TRANSFER_ENCODING]),
            ("Upgrade", &[HeaderSet::UPGRADE]),
            ("Grpc-Timeout", &[HeaderSet::GRPC_TIMEOUT]),
            ("Proxy-Authenticate", &[HeaderSet::OTHER_HOP_BY_HOP]),
            ("Proxy-Authorization", &[HeaderSet::OTHER_HOP_BY_HOP]),
            ("Keep-Alive", &[HeaderSet::OTHER_HOP_BY_HOP]),
            ("Proxy-Connection", &[HeaderSet::OTHER_HOP_BY_HOP]),
            ("HTTP2-Settings", &[HeaderSet::OTHER_HOP_BY_HOP]),
            ("Raftgate-Revision", &[HeaderSet::OTHER_HOP_BY_HOP]),
            ("Cookie", &[HeaderSet::COOKIE]),
            ("Expect", &[HeaderSet::EXPECT]),
            ("X-Request-ID", &[HeaderSet::REQUEST_ID]),
            ("X_Request_ID", &[HeaderSet::OTHER_HOP_BY_HOP]),
            ("Trailer", &[HeaderSet::TRAILER]),
            ("Via", &[HeaderSet::VIA, HeaderSet::FORWARDING]),
            ("Forwarded", &[HeaderSet::FORWARDING]),
            ("X-Real-IP", &[HeaderSet::FORWARDING]),
            ("X-Forwarded-For", &[HeaderSet::FORWARDING]),
            ("X-Forwarded-Anything", &[HeaderSet::FORWARDING]),
            ("X-Forwarded-Client-Cert", &[HeaderSet::CLIENT_CERTIFICATE]),
            ("X-Forwarded", &[]),
            ("X-Consumer", &[HeaderSet::CONSUMER]),
            ("X_Consumer.Groups", &[HeaderSet::CONSUMER]),
            ("X-Consumers", &[]),
            ("X-Raftgate", &[]),
            ("Raftgate", &[]),
            ("Host", &[]),
            ("X", &[]),
        ];
        let all = (0..14).map(|bit| HeaderSet(1 << bit));
        for (name, expected) in table {
            let mut headers = HeaderMap::new();
            headers.append("accept", HeaderValue::from_static("a"));
            headers.append(
                HeaderName::try_from(name).unwrap(),
                HeaderValue::from_static("b"),
            );
            let present = HeaderSet::of(&headers);
            for field in all.clone() {
                assert_eq!(
                    present.has(field),
                    expected.contains(&field),
                    "{name} {field:?}"
                );
            }
        }
    }
}
