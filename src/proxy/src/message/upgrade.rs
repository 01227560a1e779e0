//! Protocol upgrades: `Upgrade` in HTTP/1.1 (RFC 9110 §7.8) and extended CONNECT in HTTP/2 (RFC
//! 8441).
//!
//! Both forms are matched and filtered as an HTTP/1.1 upgrade request, and are sent to the backend
//! with `Upgrade`. The connection switches only after the backend has responded with 101 for the
//! requested protocol (CVE-2026-2833) and the whole request body has been sent. Some upgrade
//! requests, such as those from `docker exec`, have a body.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use h2::ext::Protocol;
use http::header::{
    CONNECTION, CONTENT_LENGTH, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION,
    TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Version, request};
use raftgate_model::header_value;
use sha1::{Digest, Sha1};

use super::error::ProxyError;
use super::header_set::HeaderSet;

const WEBSOCKET: &str = "websocket";
const UPGRADE_TOKEN: HeaderValue = HeaderValue::from_static("upgrade");
const VERSION_13: HeaderValue = HeaderValue::from_static("13");
/// The GUID that is appended to a WebSocket key (RFC 6455 §4.2.2).
const ACCEPT_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A client's request to switch protocols.
#[derive(Debug, Clone)]
pub(crate) struct Upgrade {
    protocol: HeaderValue,
    /// The `Sec-WebSocket-Accept` value that the backend must return, for a WebSocket.
    accept: Option<String>,
    /// Whether the client used extended CONNECT.
    is_connect: bool,
}

impl Upgrade {
    /// Returns the upgrade that the request asks for, if any. An extended CONNECT is rewritten to
    /// the equivalent GET.
    pub(crate) fn of(
        head: &mut request::Parts,
        present: HeaderSet,
        random: impl FnOnce() -> u128,
    ) -> Result<Option<Upgrade>, ProxyError> {
        match head.extensions.get::<Protocol>() {
            Some(protocol) if head.method == Method::CONNECT => {
                let protocol = header_value(protocol.as_str())
                    .map_err(|_| ProxyError::bad_request(":protocol is not valid"))?;
                Upgrade::by_connect(head, protocol, random()).map(Some)
            }
            _ if head.version == Version::HTTP_11 && present.has(HeaderSet::UPGRADE) => {
                Upgrade::by_field(head)
            }
            _ => Ok(None),
        }
    }

    fn by_connect(
        head: &mut request::Parts,
        protocol: HeaderValue,
        random: u128,
    ) -> Result<Upgrade, ProxyError> {
        if !is_websocket(&protocol) {
            return Err(ProxyError::not_implemented(
                "extended CONNECT is supported only for the websocket protocol",
            ));
        }
        if head
            .headers
            .get(SEC_WEBSOCKET_VERSION)
            .is_some_and(|version| version != VERSION_13)
        {
            return Err(ProxyError::websocket_version());
        }
        if head.headers.contains_key(CONTENT_LENGTH) {
            // All following data belongs to the tunnel (RFC 9110 §9.3.6).
            return Err(ProxyError::bad_request(
                "CONNECT must not have a body or Content-Length",
            ));
        }
        head.method = Method::GET;
        let key = BASE64_STANDARD.encode(random.to_be_bytes());
        let accept = Some(accept_of(key.as_bytes()));
        head.headers.insert(SEC_WEBSOCKET_VERSION, VERSION_13);
        head.headers.insert(
            SEC_WEBSOCKET_KEY,
            header_value(key).expect("base64 is a valid value"),
        );
        Ok(Upgrade {
            protocol,
            accept,
            is_connect: true,
        })
    }

    fn by_field(head: &request::Parts) -> Result<Option<Upgrade>, ProxyError> {
        let headers = &head.headers;
        let mut requested = headers.get_all(UPGRADE).iter();
        let Some(protocol) = requested.next().filter(|_| lists_upgrade(headers)) else {
            return Ok(None);
        };
        let is_websocket = is_websocket(protocol);
        let has_content = || {
            headers.contains_key(TRANSFER_ENCODING)
                || headers
                    .get(CONTENT_LENGTH)
                    .is_some_and(|length| length != "0")
        };
        if requested.next().is_some()
            || !is_one_protocol(protocol)
            || is_http2(protocol)
            || is_websocket && has_content()
        {
            // A server may ignore an upgrade (RFC 9110 §7.8). Among the cases ignored here is a
            // WebSocket handshake with a body, which is invalid.
            return Ok(None);
        }
        let accept = match is_websocket {
            true => Some(accept_of(websocket_key(head)?)),
            false => None,
        };
        Ok(Some(Upgrade {
            protocol: protocol.clone(),
            accept,
            is_connect: false,
        }))
    }

    /// Returns true if the request is useless without the upgrade, which is the case for
    /// WebSockets.
    pub(crate) fn is_needed(&self) -> bool {
        self.accept.is_some()
    }

    /// Adds the upgrade headers for the backend. Call this after removing the hop-by-hop headers.
    pub(crate) fn write_request_headers(&self, headers: &mut HeaderMap) {
        headers.insert(CONNECTION, UPGRADE_TOKEN);
        headers.insert(UPGRADE, self.protocol.clone());
    }

    /// Returns true if the backend accepted the upgrade: status 101, the same protocol, and for a
    /// WebSocket the correct `Sec-WebSocket-Accept`.
    pub(crate) fn is_accepted_by<B>(&self, response: &Response<B>) -> bool {
        let headers = response.headers();
        let is_same = headers.get(UPGRADE).is_some_and(|value| {
            value
                .as_bytes()
                .eq_ignore_ascii_case(self.protocol.as_bytes())
        });
        let is_accepted = match &self.accept {
            None => true,
            Some(accept) => headers
                .get(SEC_WEBSOCKET_ACCEPT)
                .is_some_and(|value| value.as_bytes() == accept.as_bytes()),
        };
        response.status() == StatusCode::SWITCHING_PROTOCOLS && is_same && is_accepted
    }

    /// Returns true if the client would mistake `status` for an accepted upgrade. Any 2xx status
    /// means that a CONNECT was accepted (RFC 8441 §5), but the backend was responding to an
    /// ordinary GET.
    pub(crate) fn is_mistaken_for(&self, status: StatusCode) -> bool {
        self.is_connect && status.is_success()
    }

    /// Converts the backend's 101 into the client's response. Call this after removing the
    /// hop-by-hop headers.
    pub(crate) fn write_response_headers(&self, head: &mut Response<()>) {
        // The following data is not a body, so drop any length from the backend (RFC 9110 §8.6).
        head.headers_mut().remove(CONTENT_LENGTH);
        if self.is_connect {
            *head.status_mut() = StatusCode::OK;
            head.headers_mut().remove(SEC_WEBSOCKET_ACCEPT);
        } else {
            self.write_request_headers(head.headers_mut());
        }
    }
}

fn lists_upgrade(headers: &HeaderMap) -> bool {
    let values = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|token| token.trim().eq_ignore_ascii_case("upgrade"))
}

/// Returns true if `value` names a single protocol. Lists are not supported, because the backend's
/// choice would have to be checked against them.
fn is_one_protocol(value: &HeaderValue) -> bool {
    value
        .to_str()
        .is_ok_and(|text| !text.is_empty() && !text.contains([',', ' ', '\t']))
}

fn is_websocket(protocol: &HeaderValue) -> bool {
    protocol
        .as_bytes()
        .eq_ignore_ascii_case(WEBSOCKET.as_bytes())
}

/// Returns true for HTTP/2, which clients negotiate with the gateway and never with a backend.
fn is_http2(protocol: &HeaderValue) -> bool {
    protocol
        .as_bytes()
        .get(..2)
        .is_some_and(|start| start.eq_ignore_ascii_case(b"h2"))
        || protocol.as_bytes().starts_with(b"HTTP/")
}

/// Validates a WebSocket handshake and returns its key (RFC 6455 §4.2.1).
fn websocket_key(head: &request::Parts) -> Result<&[u8], ProxyError> {
    if head.method != Method::GET {
        return Err(ProxyError::bad_request(
            "a WebSocket handshake must use GET",
        ));
    }
    if head
        .headers
        .get(SEC_WEBSOCKET_VERSION)
        .is_none_or(|version| version != VERSION_13)
    {
        return Err(ProxyError::websocket_version());
    }
    let mut keys = head.headers.get_all(SEC_WEBSOCKET_KEY).iter();
    let key = keys.next().filter(|key| {
        BASE64_STANDARD
            .decode(key)
            .is_ok_and(|bytes| bytes.len() == 16)
    });
    match (key, keys.next()) {
        (Some(key), None) => Ok(key.as_bytes()),
        _ => Err(ProxyError::bad_request(
            "Sec-WebSocket-Key must be a single 16-byte key",
        )),
    }
}

fn accept_of(key: &[u8]) -> String {
    let mut hash = Sha1::new();
    hash.update(key);
    hash.update(ACCEPT_SUFFIX);
    BASE64_STANDARD.encode(hash.finalize())
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    const KEY: &str = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";

    fn head(method: &str, fields: &str) -> request::Parts {
        let mut request = Request::builder().method(method);
        for line in fields.lines() {
            let (name, value) = line.trim().split_once(": ").unwrap();
            request = request.header(name, value);
        }
        request.body(()).unwrap().into_parts().0
    }

    /// Returns the requested protocol, an empty string for no upgrade, or `None` if the request is
    /// rejected.
    fn requested(method: &str, fields: &str) -> Option<String> {
        let mut head = head(method, fields);
        let present = HeaderSet::of(&head.headers);
        let requested = Upgrade::of(&mut head, present, || 0).ok()?;
        Some(requested.map_or(String::new(), |upgrade| {
            upgrade.protocol.to_str().unwrap().to_owned()
        }))
    }

    #[test]
    fn an_upgrade_response_has_no_content_length() {
        for (is_connect, expected) in [
            (true, StatusCode::OK),
            (false, StatusCode::SWITCHING_PROTOCOLS),
        ] {
            let upgrade = Upgrade {
                protocol: HeaderValue::from_static(WEBSOCKET),
                accept: None,
                is_connect,
            };
            let mut head = Response::builder()
                .status(101)
                .header(CONTENT_LENGTH, 0)
                .body(())
                .unwrap();
            upgrade.write_response_headers(&mut head);
            assert_eq!(
                (head.status(), head.headers().get(CONTENT_LENGTH)),
                (expected, None)
            );
        }
    }

    #[test]
    fn only_an_unambiguous_upgrade_is_forwarded() {
        let websocket =
            format!("Connection: Upgrade\nUpgrade: websocket\nSec-WebSocket-Version: 13\n{KEY}");
        let table = [
            ("GET", websocket.clone(), Some("websocket")),
            (
                "GET",
                websocket.replace("Upgrade\n", "keep-alive, uPGRADE\n"),
                Some("websocket"),
            ),
            ("POST", websocket.clone(), None),
            ("GET", websocket.replace("13", "8"), None),
            ("GET", websocket.replace("==", ""), None),
            ("GET", format!("{websocket}\n{KEY}"), None),
            (
                "GET",
                "Connection: upgrade\nUpgrade: websocket".into(),
                None,
            ),
            (
                "GET",
                websocket.replace("Connection: Upgrade\n", ""),
                Some(""),
            ),
            ("GET", format!("{websocket}\nContent-Length: 5"), Some("")),
            (
                "GET",
                format!("{websocket}\nContent-Length: 0"),
                Some("websocket"),
            ),
            (
                "GET",
                format!("{websocket}\nTransfer-Encoding: chunked"),
                Some(""),
            ),
            ("GET", "Connection: upgrade\nUpgrade: h2c".into(), Some("")),
            (
                "GET",
                "Connection: upgrade\nUpgrade: HTTP/2.0".into(),
                Some(""),
            ),
            (
                "GET",
                "Connection: upgrade\nUpgrade: websocket, h2c".into(),
                Some(""),
            ),
            (
                "GET",
                "Connection: upgrade\nUpgrade: a\nUpgrade: b".into(),
                Some(""),
            ),
            (
                "POST",
                "Connection: upgrade\nUpgrade: custom/1".into(),
                Some("custom/1"),
            ),
            (
                "POST",
                "Connection: upgrade\nUpgrade: tcp\nContent-Length: 5".into(),
                Some("tcp"),
            ),
            (
                "POST",
                "Connection: upgrade\nUpgrade: tcp\nTransfer-Encoding: chunked".into(),
                Some("tcp"),
            ),
            ("GET", "Accept: a".into(), Some("")),
        ];
        for (method, fields, expected) in table {
            assert_eq!(
                requested(method, &fields).as_deref(),
                expected,
                "{method} {fields}"
            );
        }
    }

    #[test]
    fn only_a_matching_response_opens_the_tunnel() {
        let fields =
            format!("Connection: Upgrade\nUpgrade: websocket\nSec-WebSocket-Version: 13\n{KEY}");
        let upgrade = Upgrade::of(&mut head("GET", &fields), HeaderSet::UPGRADE, || 0)
            .unwrap()
            .unwrap();
        let right = "Upgrade: WebSocket\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
        let table = [
            (101, right.to_owned(), true),
            (200, right.to_owned(), false),
            (101, right.replace("s3p", "S3P"), false),
            (101, "Upgrade: websocket".into(), false),
            (101, right.replace("WebSocket\n", "other\n"), false),
        ];
        for (status, fields, expected) in table {
            let mut response = Response::builder().status(status).body(()).unwrap();
            *response.headers_mut() = head("GET", &fields).headers;
            assert_eq!(
                upgrade.is_accepted_by(&response),
                expected,
                "{status} {fields}"
            );
        }
    }
}
