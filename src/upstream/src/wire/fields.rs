//! Rules for headers and trailers that apply on both sides of the gateway.

use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, COOKIE, EXPECT, HOST, MAX_FORWARDS, PRAGMA, PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION, RANGE, SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
    WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderName};
use raftgate_model::client_info::is_told_of_senders;

/// The prefix of gRPC media types.
const GRPC_TYPE: &[u8] = b"application/grpc";
/// The prefix of gRPC's own header and trailer names.
const GRPC_NAME: &str = "grpc-";
/// The suffix of gRPC header names whose values are Base64-encoded bytes.
const BINARY_NAME: &str = "-bin";

/// Returns true if HTTP/2 headers are malformed in a way that h2 does not check.
///
/// A value must not start or end with white space (RFC 9113 §8.2.1).
pub fn is_malformed(fields: &HeaderMap) -> bool {
    let is_space = |byte: Option<&u8>| matches!(byte, Some(b' ' | b'\t'));
    let has_outer_space = |value: &[u8]| is_space(value.first()) || is_space(value.last());
    fields
        .values()
        .any(|value| has_outer_space(value.as_bytes()))
}

/// Prevents headers that gRPC parses from being added to the HPACK tables of shared HTTP/2
/// connections.
///
/// If a table entry has a malformed value, gRPC's C core marks the entry and rejects every later
/// header that refers to it. One client could then break every other client's calls on the same
/// backend connection, and one backend could break a client's calls to other backends.
pub fn keep_out_of_tables(fields: &mut HeaderMap) {
    let is_read = |name: &str| name.starts_with(GRPC_NAME) || name.ends_with(BINARY_NAME);
    let read = fields.iter_mut().filter(|(name, _)| is_read(name.as_str()));
    // A sensitive value is sent as a never-indexed literal (RFC 7541 §6.2.3).
    read.for_each(|(_, value)| value.set_sensitive(true));
}

/// Removes the connection-specific headers that HTTP/2 forbids (RFC 9113 §8.2.2), even if a filter
/// set them. `TE: trailers` is kept, because it is allowed in requests.
pub fn remove_of_connections(fields: &mut HeaderMap) {
    // Few messages have any of these, and one pass costs less than their lookups.
    let is_forbidden = |name: &&HeaderName| match name.as_str() {
        "connection" | "keep-alive" | "proxy-connection" | "transfer-encoding" | "upgrade" => true,
        "te" => fields[TE] != "trailers",
        _ => false,
    };
    for name in Vec::from_iter(fields.keys().filter(is_forbidden).cloned()) {
        fields.remove(name);
    }
}

/// The trailers that may be forwarded after a message.
#[derive(Debug, Clone)]
pub enum Trailers {
    /// All trailers. The HTTP library filters them by the `Trailer` header when it sends them.
    OfHead,
    /// All names that are valid as trailers, because gRPC sends its status in unannounced trailers.
    OfGrpc,
    /// The names that the `Trailer` header announces.
    Announced(Vec<HeaderName>),
}

impl Trailers {
    /// Returns the trailers allowed for a response with these headers.
    pub fn of(headers: &HeaderMap) -> Trailers {
        // Exclude gRPC-Web, whose trailers are part of the body.
        let rest = headers
            .get(CONTENT_TYPE)
            .and_then(|value| value.as_bytes().strip_prefix(GRPC_TYPE));
        let is_grpc =
            rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';' | b' ')));
        if is_grpc {
            Trailers::OfGrpc
        } else {
            Trailers::Announced(announced(headers))
        }
    }

    /// Returns the trailers allowed for a request, given the headers that the backend gets. These
    /// are the announced names, except for those already in the headers and those for which
    /// `is_ours` returns true.
    pub fn of_request(headers: &HeaderMap, is_ours: impl Fn(&HeaderName) -> bool) -> Trailers {
        let mut names = announced(headers);
        names.retain(|name| !headers.contains_key(name) && !is_ours(name));
        Trailers::Announced(names)
    }

    /// Removes the trailers that are not allowed.
    pub fn retain(&self, trailers: &mut HeaderMap) {
        let passes = |name: &HeaderName| match self {
            Trailers::OfHead => true,
            Trailers::OfGrpc => may_be_trailer(name),
            Trailers::Announced(names) => {
                names.contains(name)
                    || (name.as_str().starts_with(GRPC_NAME) && may_be_trailer(name))
            }
        };
        let rejected: Vec<HeaderName> = trailers
            .keys()
            .filter(|name| !passes(name))
            .cloned()
            .collect();
        for name in rejected {
            trailers.remove(name);
        }
    }
}

/// Returns the names in `Trailer` that are valid as trailers (RFC 9110 §6.5.1).
pub(crate) fn announced(headers: &HeaderMap) -> Vec<HeaderName> {
    let values = headers
        .get_all(TRAILER)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let names = values
        .flat_map(|value| value.split(','))
        .filter_map(|name| HeaderName::try_from(name.trim()).ok());
    names.filter(may_be_trailer).collect()
}

/// Returns true if `name` is valid as a trailer.
///
/// This excludes headers for framing, routing, authentication and content format (RFC 9110 §6.5.1),
/// hop-by-hop headers (RFC 9110 §7.6.1), and headers that the gateway sets.
fn may_be_trailer(name: &HeaderName) -> bool {
    let text = name.as_str();
    let is_of_connection = matches!(text, "keep-alive" | "proxy-connection" | "http2-settings");
    let is_ours = is_told_of_senders(text)
        || text.starts_with("raftgate-")
        || matches!(text, "x-request-id" | "traceparent" | "tracestate");
    let is_of_head = matches!(
        *name,
        AUTHORIZATION
            | CACHE_CONTROL
            | CONNECTION
            | CONTENT_ENCODING
            | CONTENT_LENGTH
            | CONTENT_RANGE
            | CONTENT_TYPE
            | COOKIE
            | EXPECT
            | HOST
            | MAX_FORWARDS
            | PRAGMA
            | PROXY_AUTHENTICATE
            | PROXY_AUTHORIZATION
            | RANGE
            | SET_COOKIE
            | TE
            | TRAILER
            | TRANSFER_ENCODING
            | UPGRADE
            | WWW_AUTHENTICATE
    );
    !(is_of_connection || is_ours || is_of_head)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn map(fields: &[(&'static str, &'static str)]) -> HeaderMap {
        let fields = fields.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        fields.collect()
    }

    #[test]
    fn white_space_is_malformed_only_at_the_ends_of_a_value() {
        for (value, expected) in [
            ("", false),
            ("a", false),
            ("a b\tc", false),
            (" a", true),
            ("a\t", true),
            (" ", true),
        ] {
            assert_eq!(
                is_malformed(&map(&[("x", "y"), ("z", value)])),
                expected,
                "{value:?}"
            );
        }
    }

    #[test]
    fn gateway_headers_are_not_allowed_as_trailers() {
        let ours = "x-forwarded-client-cert, x_forwarded_client_cert, X-Forwarded-For, \
                    x_forwarded_for, X-Real-IP, Forwarded, Via, Raftgate-Revision, Keep-Alive, \
                    Proxy-Connection, X-Request-Id, Traceparent, tracestate, Connection, Upgrade, \
                    Host, X-Set, X-Stands";
        let head = map(&[("x-stands", "1")]);
        let announced = |names: &'static str| {
            let mut head = head.clone();
            head.insert(TRAILER, HeaderValue::from_static(names));
            match Trailers::of_request(&head, |name| name == "x-set") {
                Trailers::Announced(names) => names,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(announced(ours), [""; 0]);
        assert_eq!(
            announced("X-T, viable, x-forwarded, proxy-status"),
            ["x-t", "viable", "x-forwarded", "proxy-status"]
        );
    }

    #[test]
    fn announced_and_grpc_trailers_are_kept() {
        type Head = &'static [(&'static str, &'static str)];
        let all = map(&[
            ("x-t", "1"),
            ("x-un", "2"),
            ("content-length", "3"),
            ("set-cookie", "c"),
            ("grpc-status", "0"),
        ]);
        let table: [(Head, &[&str]); 4] = [
            (&[], &["grpc-status"]),
            (
                &[("trailer", "X-T, Content-Length")],
                &["grpc-status", "x-t"],
            ),
            (
                &[("content-type", "application/grpc+proto")],
                &["grpc-status", "x-t", "x-un"],
            ),
            (
                &[
                    ("content-type", "application/json"),
                    ("trailer", "x-un,(bad)"),
                ],
                &["grpc-status", "x-un"],
            ),
        ];
        for (head, expected) in table {
            let mut trailers = all.clone();
            Trailers::of(&map(head)).retain(&mut trailers);
            let mut names: Vec<&str> = trailers.keys().map(HeaderName::as_str).collect();
            names.sort_unstable();
            assert_eq!(names, expected, "{head:?}");
        }
    }

    #[test]
    fn connection_specific_headers_are_removed() {
        let names = [
            "connection",
            "keep-alive",
            "proxy-connection",
            "te",
            "transfer-encoding",
            "upgrade",
            "x",
        ];
        let fields = |te: &'static str| {
            let mut fields = map(&names.map(|name| (name, if name == "te" { te } else { "1" })));
            remove_of_connections(&mut fields);
            let mut left: Vec<String> = fields.keys().map(ToString::to_string).collect();
            left.sort_unstable();
            left
        };
        assert_eq!(fields("trailers"), ["te", "x"]);
        assert_eq!(fields("trailers, deflate"), ["x"]);
    }

    #[test]
    fn grpc_headers_stay_out_of_hpack_tables() {
        let names = [
            "grpc-timeout",
            "x-trace-bin",
            "grpc",
            "x-bin-x",
            "content-type",
        ];
        let mut fields: HeaderMap = names
            .iter()
            .map(|name| (HeaderName::from_static(name), HeaderValue::from_static("1")))
            .collect();
        fields.append("grpc-timeout", HeaderValue::from_static("1x"));
        keep_out_of_tables(&mut fields);
        let sensitive = |name: &&str| fields.get_all(*name).iter().all(HeaderValue::is_sensitive);
        assert_eq!(
            names
                .iter()
                .filter(|name| sensitive(name))
                .collect::<Vec<_>>(),
            [&"grpc-timeout", &"x-trace-bin"]
        );
    }
}
