//! The PROXY protocol, versions 1 and 2, which a load balancer uses to report the client's address.
//!
//! A listener with `proxy_protocol = true` requires the header on every connection. A client that
//! connects directly could forge it, so the listener closes the connections of all other peers than its senders.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use ppp::{v1, v2};
use raftgate_model::Name;
use raftgate_table::troubles::Event;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::ListenerOptions;
use crate::worker::Worker;

/// The maximum size of a version 1 header, including the line ending.
const V1_BYTES_MAX: usize = 107;
/// The size of a version 2 header before its addresses.
const V2_BYTES_MIN: usize = 16;
/// The maximum size of the addresses and extensions in a version 2 header.
const V2_REST_BYTES_MAX: usize = 4096;
/// The size of the type and length fields of a version 2 extension.
const EXTENSION_BYTES_MIN: usize = 3;
/// The version 2 signature. Every version 1 header is longer than the signature, so it is always
/// safe to read that many bytes.
const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";

/// An error reading the PROXY header. Any such error closes the connection.
#[derive(Debug, Error)]
pub(crate) enum HeaderError {
    /// The connection ended or failed.
    #[error("no PROXY header")]
    Read(#[from] io::Error),
    /// The data is not a valid PROXY header.
    #[error("not a PROXY header")]
    Invalid,
    /// The header exceeds the size limit.
    #[error("the PROXY header is too long")]
    TooLong,
}

/// The addresses of a client's connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ends {
    pub(crate) client: SocketAddr,
    /// The address to which the client connected, if that is not the gateway's socket.
    pub(crate) server: Option<SocketAddr>,
}

impl Ends {
    pub(crate) fn client_ip(&self) -> IpAddr {
        self.client.ip().to_canonical()
    }

    fn of<T: Into<IpAddr>>(client: (T, u16), server: (T, u16)) -> Ends {
        Ends {
            client: client.into(),
            server: Some(server.into()),
        }
    }
}

impl From<v1::IPv4> for Ends {
    fn from(it: v1::IPv4) -> Ends {
        Ends::of(
            (it.source_address, it.source_port),
            (it.destination_address, it.destination_port),
        )
    }
}

impl From<v1::IPv6> for Ends {
    fn from(it: v1::IPv6) -> Ends {
        Ends::of(
            (it.source_address, it.source_port),
            (it.destination_address, it.destination_port),
        )
    }
}

/// Reports a connection that is closed because its peer may not send PROXY headers.
#[cold]
pub(super) fn refuse_sender(worker: &Worker, listener: &ListenerOptions, peer: IpAddr) {
    let refused = &worker.metrics.connections_refused;
    refused.with_label_values(&["proxy_protocol"]).inc();
    if let Ok(name) = Name::new(&listener.name.to_ascii_lowercase()) {
        worker
            .live
            .troubles()
            .note(Event::RefusedSender, &name, peer.to_string());
    }
}

/// Reads the PROXY header without reading past it. Returns its addresses, or `peer` if it has none.
pub(crate) async fn read_ends<I: AsyncRead + Unpin>(
    io: &mut I,
    peer: Ends,
) -> Result<Ends, HeaderError> {
    let mut header = vec![0; V2_SIGNATURE.len()];
    io.read_exact(&mut header).await?;
    match header.as_slice() == V2_SIGNATURE {
        true => read_v2(io, header, peer).await,
        false => read_v1(io, header, peer).await,
    }
}

async fn read_v1<I: AsyncRead + Unpin>(
    io: &mut I,
    mut header: Vec<u8>,
    peer: Ends,
) -> Result<Ends, HeaderError> {
    if !header.starts_with(b"PROXY ") {
        return Err(HeaderError::Invalid);
    }
    while !header.ends_with(b"\r\n") {
        if header.len() == V1_BYTES_MAX {
            return Err(HeaderError::TooLong);
        }
        header.push(io.read_u8().await?);
    }
    let text = str::from_utf8(&header).map_err(|_| HeaderError::Invalid)?;
    let header = v1::Header::try_from(text).map_err(|_| HeaderError::Invalid)?;
    Ok(match header.addresses {
        v1::Addresses::Unknown => peer,
        // The library parses ports with Rust's integer parser, which wrongly accepts a sign.
        _ if text.contains('+') => return Err(HeaderError::Invalid),
        v1::Addresses::Tcp4(addresses) => addresses.into(),
        v1::Addresses::Tcp6(addresses) => addresses.into(),
    })
}

async fn read_v2<I: AsyncRead + Unpin>(
    io: &mut I,
    mut header: Vec<u8>,
    peer: Ends,
) -> Result<Ends, HeaderError> {
    header.resize(V2_BYTES_MIN, 0);
    io.read_exact(&mut header[V2_SIGNATURE.len()..]).await?;
    let rest = usize::from(u16::from_be_bytes([
        header[V2_BYTES_MIN - 2],
        header[V2_BYTES_MIN - 1],
    ]));
    if rest > V2_REST_BYTES_MAX {
        return Err(HeaderError::TooLong);
    }
    header.resize(V2_BYTES_MIN + rest, 0);
    io.read_exact(&mut header[V2_BYTES_MIN..]).await?;
    let bytes = header.as_slice();
    let header = v2::Header::try_from(bytes).map_err(|_| HeaderError::Invalid)?;
    if header.command == v2::Command::Local {
        return Ok(peer);
    }
    Ok(match header.addresses {
        v2::Addresses::IPv4(_) | v2::Addresses::IPv6(_)
            if !are_extensions_valid(bytes, &header) =>
        {
            return Err(HeaderError::Invalid);
        }
        v2::Addresses::IPv4(addresses) => addresses.into(),
        v2::Addresses::IPv6(addresses) => addresses.into(),
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => peer,
    })
}

/// Returns true if all extensions are complete and the checksum, if present, is correct (section
/// 2.2.3 of the specification).
fn are_extensions_valid(bytes: &[u8], header: &v2::Header<'_>) -> bool {
    let mut at = V2_BYTES_MIN + header.address_bytes().len();
    header.tlvs().all(|extension| {
        let Ok(extension) = extension else {
            return false;
        };
        let value = at + EXTENSION_BYTES_MIN;
        at = value + extension.value.len();
        extension.kind != u8::from(v2::Type::CRC32C) || is_checksum(bytes, value..at)
    })
}

/// Returns true if the bytes at `place` hold the CRC32C of `bytes`, computed with the checksum
/// field set to zero.
fn is_checksum(bytes: &[u8], place: Range<usize>) -> bool {
    let (Some(before), Some(after)) = (bytes.get(..place.start), bytes.get(place.end..)) else {
        return false;
    };
    let sum = [&[0; 4][..], after]
        .into_iter()
        .fold(crc32c::crc32c(before), crc32c::crc32c_append);
    bytes.get(place) == Some(&sum.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        [
            V2_SIGNATURE.as_slice(),
            &[0x20 | command, family],
            &length,
            rest,
        ]
        .concat()
    }

    /// Returns the client address and the number of unread bytes, or `None` if the header is
    /// rejected.
    async fn read(bytes: &[u8]) -> Option<(String, usize)> {
        let mut rest = bytes;
        let client = read_ends(
            &mut rest,
            Ends {
                client: "192.0.2.9:1".parse().unwrap(),
                server: None,
            },
        )
        .await
        .ok()?;
        Some((client.client_ip().to_string(), rest.len()))
    }

    #[tokio::test]
    async fn the_client_address_is_read_from_the_header() {
        let ipv4 = [10, 0, 0, 1, 10, 0, 0, 2, 0, 80, 1, 187];
        let ipv6 = [[0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]; 2].concat();
        let summed = |sum: [u8; 4]| {
            v2(
                1,
                0x11,
                &[&ipv4[..], &[4, 0, 1, 7, 3, 0, 4], &sum, &[5, 0, 1, 8]].concat(),
            )
        };
        let sum = crc32c::crc32c(&summed([0; 4])).to_be_bytes();
        let table: &[(Vec<u8>, Option<&str>)] = &[
            (summed(sum), Some("10.0.0.1")),
            (summed([0; 4]), None),
            (summed([sum[0], sum[1], sum[2], !sum[3]]), None),
            (
                v2(1, 0x11, &[&ipv4[..], &[3, 0, 3, 1, 2, 3]].concat()),
                None,
            ),
            (
                b"PROXY TCP4 10.0.0.1 10.0.0.2 80 443\r\n".to_vec(),
                Some("10.0.0.1"),
            ),
            (
                b"PROXY TCP6 2001:db8::1 2001:db8::2 80 443\r\n".to_vec(),
                Some("2001:db8::1"),
            ),
            (b"PROXY UNKNOWN\r\n".to_vec(), Some("192.0.2.9")),
            (b"PROXY UNKNOWN a + b\r\n".to_vec(), Some("192.0.2.9")),
            (v2(1, 0x11, &ipv4), Some("10.0.0.1")),
            (
                v2(1, 0x11, &[&ipv4[..], &[4, 0, 1, 7]].concat()),
                Some("10.0.0.1"),
            ),
            (
                v2(1, 0x11, &[&ipv4[..], &[4, 0, 0, 0x20, 0, 1, 7]].concat()),
                Some("10.0.0.1"),
            ),
            (v2(1, 0x11, &[&ipv4[..], &[4, 0, 2, 7]].concat()), None),
            (v2(1, 0x11, &[&ipv4[..], &[4, 0]].concat()), None),
            (
                v2(1, 0x21, &[&ipv6[..], &[0, 80, 1, 187]].concat()),
                Some("2001:db8::1"),
            ),
            (v2(0, 0x00, &[]), Some("192.0.2.9")),
            (v2(0, 0x11, &ipv4), Some("192.0.2.9")),
            (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(), None),
            (b"PROXY TCP4 10.0.0.1 10.0.0.2 80\r\n".to_vec(), None),
            (b"PROXY TCP4 10.0.0.1 10.0.0.2 80 99999\r\n".to_vec(), None),
            (b"PROXY TCP4 10.0.0.1 10.0.0.2 +80 443\r\n".to_vec(), None),
            (b"PROXY TCP4 x 10.0.0.2 80 443\r\n".to_vec(), None),
            (
                [b"PROXY UNKNOWN ".as_slice(), &[b'x'; 200], b"\r\n"].concat(),
                None,
            ),
            (v2(1, 0x11, &ipv4[..8]), None),
            (v2(7, 0x11, &ipv4), None),
            (v2(1, 0x11, &[0; V2_REST_BYTES_MAX + 1]), None),
            (b"PROXY TCP4 10.".to_vec(), None),
            (vec![], None),
        ];
        for (header, expected) in table {
            let shown = header.escape_ascii();
            let followed = [header.as_slice(), b"GET /"].concat();
            let found = read(if expected.is_some() {
                &followed
            } else {
                header
            })
            .await;
            assert_eq!(
                found,
                expected.map(|client| (client.to_owned(), 5)),
                "{shown}"
            );
        }
    }
}
