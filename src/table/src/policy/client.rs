//! The address and certificate of a client.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use raftgate_model::client_info::{X_FORWARDED_FOR, belongs_to};

/// The contents of a client certificate that was verified in the handshake.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientCertificate {
    /// The SHA-256 of the whole certificate in hexadecimal.
    pub sha256: String,
    /// The subject, in RFC 4514 format.
    pub subject: String,
    /// The URIs in `subjectAltName`.
    pub uris: Vec<String>,
    /// The DNS names in `subjectAltName`, in lowercase.
    pub hosts: Vec<String>,
}

/// Returns the client's address, which is the last entry in `X-Forwarded-For` that is not a trusted
/// proxy. Returns `None` if that entry is not a valid address. Call this only for requests from a
/// trusted proxy, or after the gateway has set the header.
pub fn client_address(headers: &HeaderMap, trusted_proxies: &[(IpAddr, u8)]) -> Option<IpAddr> {
    let lines = headers.get_all(X_FORWARDED_FOR).iter().rev();
    let mut last = None;
    for text in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
        let address = address(str::from_utf8(text).ok()?.trim())?;
        last = Some(address);
        if !belongs_to(trusted_proxies, address) {
            break;
        }
    }
    last
}

/// Parses an IP address with an optional port.
fn address(text: &str) -> Option<IpAddr> {
    let alone = text.parse::<IpAddr>().ok();
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    let in_brackets = || text.strip_prefix('[')?.strip_suffix(']')?.parse().ok();
    alone
        .or_else(with_port)
        .or_else(in_brackets)
        .map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_last_untrusted_address() {
        let trusted = [
            ("10.0.0.0".parse().unwrap(), 8),
            ("fd00::".parse().unwrap(), 8),
        ];
        for (forwarded_for, expected) in [
            ("192.0.2.1", Some("192.0.2.1")),
            ("9.9.9.9, 192.0.2.1, 10.0.0.1", Some("192.0.2.1")),
            (
                "9.9.9.9, 192.0.2.1:4711, 10.0.0.2, 10.0.0.1",
                Some("192.0.2.1"),
            ),
            ("[2001:db8::1]:80, fd00::1", Some("2001:db8::1")),
            ("[2001:db8::1], fd00::1", Some("2001:db8::1")),
            ("::ffff:192.0.2.1, 10.0.0.1", Some("192.0.2.1")),
            ("10.0.0.3, 10.0.0.1", Some("10.0.0.3")),
            // A client that the proxy cannot identify must not match any list of networks.
            ("192.0.2.1, unknown, 10.0.0.1", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(X_FORWARDED_FOR, forwarded_for.parse().unwrap())]);
            assert_eq!(
                client_address(&headers, &trusted),
                expected.map(|text| text.parse().unwrap()),
                "{forwarded_for}"
            );
        }
        assert_eq!(client_address(&HeaderMap::new(), &trusted), None);
    }
}
