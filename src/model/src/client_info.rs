//! Headers that describe the client of a request (`X-Forwarded-*`, `Forwarded`), in the form that
//! rules match against and backends receive.
//!
//! A client's claims about itself or about earlier hops are ignored unless the client is a trusted
//! proxy. The gateway sets these headers before it looks up the rule, and `/v1/explain` uses the
//! same functions.

use std::net::IpAddr;

use http::header::{FORWARDED, HOST, VIA};
use http::{HeaderMap, HeaderName, HeaderValue, Version};

use super::hostname::host_of;
use crate::header_value;

const X_FORWARDED_CLIENT_CERT: HeaderName = HeaderName::from_static("x-forwarded-client-cert");
/// The header that lists the client's address and the proxies that forwarded the request.
pub const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// The header with the host and port that the client requested.
pub const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
/// The header with the port that the client connected to. Only a trusted proxy sets it; the gateway
/// does not.
pub const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
/// The header with the scheme of the URL that the client requested.
pub const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The information that [`set_forwarded`] needs about the sender of a request.
#[derive(Debug, Clone, Copy)]
pub struct ClientInfo<'a> {
    /// The sender's IP address.
    pub address: &'a HeaderValue,
    /// Whether the sender is a trusted proxy, whose forwarding headers are accepted.
    pub is_trusted: bool,
    /// Whether the request arrived over TLS.
    pub is_secured: bool,
    /// Whether [`is_claim`] is true for any header of the request.
    pub makes_claims: bool,
    /// The HTTP version of the request.
    pub version: Version,
}

/// Returns true for the addresses that are not routed on the Internet, including the shared range of RFC 6598, which
/// clouds use for pods and load balancers.
pub fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let is_shared = matches!(address.octets(), [100, 64..=127, ..]);
            address.is_loopback() || address.is_private() || address.is_link_local() || is_shared
        }
        IpAddr::V6(address) => {
            address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local()
        }
    }
}

/// Returns true if `peer` is in one of `networks`, each given as an address and a prefix length.
pub fn belongs_to(networks: &[(IpAddr, u8)], peer: IpAddr) -> bool {
    let peer = peer.to_canonical();
    networks
        .iter()
        .any(|&(network, prefix)| match (network.to_canonical(), peer) {
            (IpAddr::V4(network), IpAddr::V4(peer)) => {
                has_prefix(network.to_bits().into(), peer.to_bits().into(), 32, prefix)
            }
            (IpAddr::V6(network), IpAddr::V6(peer)) => {
                has_prefix(network.to_bits(), peer.to_bits(), 128, prefix)
            }
            _ => false,
        })
}

fn has_prefix(network: u128, peer: u128, bits: u32, prefix: u8) -> bool {
    let rest = bits.saturating_sub(u32::from(prefix));
    network.checked_shr(rest).unwrap_or(0) == peer.checked_shr(rest).unwrap_or(0)
}

/// Returns true if a lower-case header name is a sender's claim about itself or about earlier hops.
///
/// `X-Forwarded-Client-Cert` is excluded because [`set_client_certificate`] handles it.
/// Underscores, dots and similar characters count as hyphens, because CGI-style backends map all
/// these spellings to the same variable (RFC 3875 §4.1.18).
pub fn is_claim(name: &str) -> bool {
    let is_unusual = |character: char| !character.is_ascii_alphanumeric() && character != '-';
    if name.contains(is_unusual) {
        // Proxies never use these spellings, so the header must have come from a client.
        return name.starts_with('x') && is_plain_claim(&name.replace(is_unusual, "-"));
    }
    is_plain_claim(name) && name != X_FORWARDED_CLIENT_CERT
}

/// Returns true if a backend might confuse the two header names. CGI-style backends treat all
/// non-alphanumeric characters as equivalent (RFC 3875 §4.1.18).
pub fn is_spelled_like(name: &HeaderName, other: &HeaderName) -> bool {
    let [name, other] = [name, other].map(|it| it.as_str().as_bytes());
    let is_alike = |(one, other): (&u8, &u8)| {
        one == other || !(one.is_ascii_alphanumeric() || other.is_ascii_alphanumeric())
    };
    name.len() == other.len() && name.iter().zip(other).all(is_alike)
}

/// Returns true if a lower-case header name identifies the consumer (`X-Consumer*`), in any
/// spelling that a backend may accept.
pub fn is_consumer_claim(name: &str) -> bool {
    let mut rest = name.bytes().map(|byte| {
        if byte.is_ascii_alphanumeric() {
            byte
        } else {
            b'-'
        }
    });
    let begins = b"x-consumer"
        .iter()
        .all(|expected| rest.next() == Some(*expected));
    begins && matches!(rest.next(), None | Some(b'-'))
}

/// Returns true if a lower-case header name is a claim (see [`is_claim`]) or any spelling of
/// `X-Forwarded-Client-Cert`.
pub fn is_told_of_senders(name: &str) -> bool {
    is_claim(name) || name == X_FORWARDED_CLIENT_CERT
}

fn is_plain_claim(name: &str) -> bool {
    matches!(name, "via" | "forwarded" | "x-real-ip") || name.starts_with("x-forwarded-")
}

/// Returns `https` for a TLS connection and `http` otherwise.
pub fn scheme(is_secured: bool) -> &'static str {
    if is_secured { "https" } else { "http" }
}

/// Sets `X-Forwarded-Client-Cert` to the client's identity from the TLS handshake. A value sent by
/// a trusted proxy is kept and comes first, but a value sent by any other client is removed.
pub fn set_client_certificate(
    headers: &mut HeaderMap,
    client: Option<&HeaderValue>,
    is_trusted: bool,
) {
    if !is_trusted {
        headers.remove(X_FORWARDED_CLIENT_CERT);
    }
    if let Some(client) = client {
        append_to_list(headers, X_FORWARDED_CLIENT_CERT, client);
    }
}

/// Sets `Host`, `X-Forwarded-*` and `Via` from the connection, keeping the values sent by a trusted
/// proxy. `authority` is the requested host and port. Call [`set_client_certificate`] first.
#[inline]
pub fn set_forwarded(
    headers: &mut HeaderMap,
    authority: &HeaderValue,
    is_host: bool,
    sender: ClientInfo<'_>,
) {
    if !sender.is_trusted && sender.makes_claims {
        let names: Vec<HeaderName> = headers
            .keys()
            .filter(|name| is_claim(name.as_str()))
            .cloned()
            .collect();
        for name in names {
            headers.remove(name);
        }
    }
    let scheme = HeaderValue::from_static(scheme(sender.is_secured));
    if sender.is_trusted && sender.makes_claims {
        append_to_list(headers, X_FORWARDED_FOR, sender.address);
        if !headers.contains_key(X_FORWARDED_PROTO) {
            set_from_forwarded(headers);
        }
        headers.entry(X_FORWARDED_PROTO).or_insert(scheme);
        headers
            .entry(X_FORWARDED_HOST)
            .or_insert_with(|| authority.clone());
        extend_via(headers, sender.version);
    } else {
        headers.insert(X_FORWARDED_FOR, sender.address.clone());
        headers.insert(X_FORWARDED_PROTO, scheme);
        headers.insert(X_FORWARDED_HOST, authority.clone());
        headers.insert(VIA, via(sender.version));
    }
    if !is_host {
        headers.insert(HOST, authority.clone());
    }
}

/// Sets `X-Forwarded-Proto` and `X-Forwarded-Host` from `Forwarded`.
///
/// This is only called if the trusted proxy did not set `X-Forwarded-Proto`, because a proxy that
/// uses that header may pass on its client's `Forwarded` header unchecked.
fn set_from_forwarded(headers: &mut HeaderMap) {
    if let Some(scheme) =
        forwarded_parameter(headers, "proto").filter(|value| *value == "http" || *value == "https")
    {
        headers.insert(X_FORWARDED_PROTO, scheme);
    }
    let is_host = |value: &HeaderValue| value.to_str().is_ok_and(|value| host_of(value).is_some());
    if let Some(host) = forwarded_parameter(headers, "host").filter(is_host) {
        headers.entry(X_FORWARDED_HOST).or_insert(host);
    }
}

/// Returns a parameter from the first `Forwarded` element, which is the one that describes the
/// client (RFC 7239 §4).
fn forwarded_parameter(headers: &HeaderMap, name: &str) -> Option<HeaderValue> {
    let mut rest = headers.get(FORWARDED)?.to_str().ok()?;
    loop {
        let (found, after) = rest.split_once('=')?;
        let (value, after) = match after.strip_prefix('"') {
            // The values of `proto` and `host` never need backslash escapes.
            Some(quoted) => quoted.split_once('"')?,
            None => after.split_at(after.find([';', ',']).unwrap_or(after.len())),
        };
        if found.trim().eq_ignore_ascii_case(name) {
            return header_value(value.trim()).ok();
        }
        rest = after.trim_start().strip_prefix(';')?;
    }
}

/// Appends the gateway to `Via`. `version` is the HTTP version of the received message (RFC 9110
/// 7.6.3).
pub fn extend_via(headers: &mut HeaderMap, version: Version) {
    append_to_list(headers, VIA, &via(version));
}

fn via(version: Version) -> HeaderValue {
    match version {
        Version::HTTP_3 => const { HeaderValue::from_static("3 raftgate") },
        Version::HTTP_2 => const { HeaderValue::from_static("2 raftgate") },
        Version::HTTP_10 => const { HeaderValue::from_static("1.0 raftgate") },
        _ => const { HeaderValue::from_static("1.1 raftgate") },
    }
}

/// Appends `value` to a list header and merges its lines into one, because some recipients read
/// only one line.
fn append_to_list(headers: &mut HeaderMap, name: HeaderName, value: &HeaderValue) {
    let mut lines: Vec<&[u8]> = headers
        .get_all(&name)
        .iter()
        .map(HeaderValue::as_bytes)
        .filter(|line| !line.is_empty())
        .collect();
    if lines.is_empty() {
        headers.insert(name, value.clone());
        return;
    }
    lines.push(value.as_bytes());
    let list = HeaderValue::from_bytes(&lines.join(&b", "[..]))
        .expect("valid values joined by a comma are a valid value");
    headers.insert(name, list);
}

#[cfg(test)]
mod tests {
    use raftgate_testing::headers::{map, text};

    use super::*;

    #[test]
    fn networks_match_by_prefix() {
        let networks = [("10.0.0.0", 8), ("2001:db8::", 32), ("192.0.2.7", 32)];
        let networks = networks.map(|(address, bits)| (address.parse().unwrap(), bits));
        for (peer, expected) in [
            ("10.255.0.1", true),
            ("::ffff:10.0.0.1", true),
            ("11.0.0.1", false),
            ("2001:db8:ffff::1", true),
            ("2001:db9::1", false),
            ("192.0.2.7", true),
            ("192.0.2.6", false),
        ] {
            assert_eq!(
                belongs_to(&networks, peer.parse().unwrap()),
                expected,
                "{peer}"
            );
        }
        assert!(belongs_to(
            &[("0.0.0.0".parse().unwrap(), 0)],
            "203.0.113.1".parse().unwrap()
        ));
    }

    #[test]
    fn only_trusted_senders_keep_their_forwarding_headers() {
        let claims = "Forwarded: for=9.9.9.9\nX-Forwarded-For: 8.8.8.8\nX-Forwarded-For: \
                      9.9.9.9\nX-Forwarded-Proto: https\nX-Forwarded-Port: 1\nVia: 1.0 \
                      a\nX-Real-IP: 9.9.9.9";
        let authority = HeaderValue::from_static("a.example:81");
        let address = HeaderValue::from_static("192.0.2.1");
        let sender = ClientInfo {
            address: &address,
            is_trusted: false,
            is_secured: false,
            makes_claims: true,
            version: Version::HTTP_2,
        };
        let mut headers = map(claims);
        set_forwarded(&mut headers, &authority, false, sender);
        let expected = "host: a.example:81\nvia: 2 raftgate\nx-forwarded-for: \
                        192.0.2.1\nx-forwarded-host: a.example:81\nx-forwarded-proto: http";
        assert_eq!(text(&headers), expected);

        let mut headers = map(claims);
        set_forwarded(
            &mut headers,
            &authority,
            false,
            ClientInfo {
                is_trusted: true,
                ..sender
            },
        );
        let text = text(&headers);
        assert!(
            text.contains("x-forwarded-for: 8.8.8.8, 9.9.9.9, 192.0.2.1"),
            "{text}"
        );
        assert!(
            text.contains("x-forwarded-proto: https") && text.contains("forwarded: for=9.9.9.9"),
            "{text}"
        );
        assert!(text.contains("via: 1.0 a, 2 raftgate"), "{text}");
    }

    #[test]
    fn forwarded_fills_in_missing_x_forwarded_headers() {
        let table = [
            (
                "Forwarded: for=9.9.9.9;Proto=https;host=b.example",
                "https",
                "b.example",
            ),
            (
                "Forwarded: for=\"[2001:db8::1]:4711\";host=\"[::1]:8443\" ; proto=https, \
                 for=8.8.8.8;proto=http",
                "https",
                "[::1]:8443",
            ),
            (
                "Forwarded: for=9.9.9.9, proto=https",
                "http",
                "a.example:81",
            ),
            ("Forwarded: proto=gopher;host=a/b", "http", "a.example:81"),
            ("Forwarded: proto", "http", "a.example:81"),
            (
                "Forwarded: proto=https;host=b.example\nX-Forwarded-Host: c.example",
                "https",
                "c.example",
            ),
            // The trusted proxy uses `X-Forwarded-*`, so `Forwarded` comes from its client.
            (
                "Forwarded: proto=https;host=b.example\nX-Forwarded-Proto: http",
                "http",
                "a.example:81",
            ),
        ];
        let address = HeaderValue::from_static("192.0.2.1");
        let sender = ClientInfo {
            address: &address,
            is_trusted: true,
            is_secured: false,
            makes_claims: true,
            version: Version::HTTP_11,
        };
        for (claims, scheme, host) in table {
            let mut headers = map(claims);
            set_forwarded(
                &mut headers,
                &HeaderValue::from_static("a.example:81"),
                true,
                sender,
            );
            assert_eq!(
                (&headers[X_FORWARDED_PROTO], &headers[X_FORWARDED_HOST]),
                (&scheme.parse().unwrap(), &host.parse().unwrap()),
                "{claims}"
            );
        }
    }

    #[test]
    fn claims_are_recognised_in_every_spelling() {
        let claims = [
            "via",
            "forwarded",
            "x-real-ip",
            "x-forwarded-for",
            "x-forwarded-anything",
            "x_forwarded_for",
            "x-forwarded_for",
        ];
        let certificates = [
            "x_forwarded_client_cert",
            "x-forwarded-client_cert",
            "x_real_ip",
            "x.forwarded.for",
            "x-forwarded~for",
        ];
        assert_eq!(
            claims
                .iter()
                .chain(&certificates)
                .find(|name| !is_claim(name)),
            None
        );
        let others = [
            "x-forwarded-client-cert",
            "x-forwarded",
            "x_request_id",
            "a_b",
            "viable",
            "host",
        ];
        assert_eq!(others.iter().find(|name| is_claim(name)), None);
    }

    #[test]
    fn client_certificate_header_comes_from_the_handshake_or_a_trusted_proxy() {
        let ours = "Hash=1";
        let sent = "Hash=2;Subject=\"CN=admin\"";
        let claims = format!("X-Forwarded-Client-Cert: {sent}");
        let kept = format!("x-forwarded-client-cert: {sent}");
        let both = format!("{kept}, {ours}");
        let table = [
            ("", Some(ours), false, "x-forwarded-client-cert: Hash=1"),
            (
                &claims,
                Some(ours),
                false,
                "x-forwarded-client-cert: Hash=1",
            ),
            (&claims, None, false, ""),
            (&claims, None, true, &kept),
            (&claims, Some(ours), true, &both),
        ];
        for (before, client, is_trusted, after) in table {
            let mut headers = map(before);
            set_client_certificate(
                &mut headers,
                client.map(HeaderValue::from_static).as_ref(),
                is_trusted,
            );
            assert_eq!(text(&headers), after, "{before} {client:?} {is_trusted}");
        }
    }
}
