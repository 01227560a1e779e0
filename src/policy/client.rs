//! Where a request comes from, and what its client showed of itself.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;

use crate::model::client_info::{X_FORWARDED_FOR, belongs_to};

/// What the certificate of a client says, which was verified in the handshake.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientCertificate {
    /// The SHA-256 of the whole certificate in hexadecimal.
    pub sha256: String,
    /// Its subject, as RFC 4514 writes it.
    pub subject: String,
    /// URIs of its `subjectAltName`.
    pub uris: Vec<String>,
    /// Hosts of its `subjectAltName`, in lower case.
    pub hosts: Vec<String>,
}

/// The client's address: of those in `X-Forwarded-For` the last that is no trusted proxy's. To be asked for a trusted proxy's request, or once the
/// gateway has set that header. `None`: a trusted proxy wrote something else there.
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

/// An address, with a port or without.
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
    fn the_client_is_the_last_that_no_trusted_proxy_is() {
        let trusted = [
            ("10.0.0.0".parse().unwrap(), 8),
            ("fd00::".parse().unwrap(), 8),
        ];
        for (told, expected) in [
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
            // What a proxy cannot name is nobody whom a list of networks could know.
            ("192.0.2.1, unknown, 10.0.0.1", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(X_FORWARDED_FOR, told.parse().unwrap())]);
            assert_eq!(
                client_address(&headers, &trusted),
                expected.map(|text| text.parse().unwrap()),
                "{told}"
            );
        }
        assert_eq!(client_address(&HeaderMap::new(), &trusted), None);
    }
}
