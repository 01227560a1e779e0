//! Opens a connection that carries one client's bytes, and writes PROXY headers.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ppp::{v1, v2};
use raftgate_model::spec::ProxyVersion;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::Endpoint;
use crate::error::SendFailure;
use crate::http1::{Http1, Switched, Wire};

/// Returns the PROXY header for a connection between two addresses, or for one of the gateway's own.
pub fn proxy_header(version: ProxyVersion, ends: Option<(SocketAddr, SocketAddr)>) -> Vec<u8> {
    let ends = ends.map(|(client, server)| {
        let is_ipv4 = [client, server]
            .iter()
            .all(|it| it.ip().to_canonical().is_ipv4());
        let of_family = |address: SocketAddr| match address.ip().to_canonical() {
            IpAddr::V4(ip) if !is_ipv4 => (ip.to_ipv6_mapped(), address.port()).into(),
            ip => SocketAddr::new(ip, address.port()),
        };
        (of_family(client), of_family(server))
    });
    match version {
        ProxyVersion::V1 => ends
            .map_or(v1::Addresses::Unknown, Into::into)
            .to_string()
            .into_bytes(),
        ProxyVersion::V2 => {
            let command = if ends.is_some() {
                v2::Command::Proxy
            } else {
                v2::Command::Local
            };
            let protocol = if ends.is_some() {
                v2::Protocol::Stream
            } else {
                v2::Protocol::Unspecified
            };
            let addresses = ends.map_or(v2::Addresses::Unspecified, Into::into);
            let builder =
                v2::Builder::with_addresses(v2::Version::Two | command, protocol, addresses);
            // Only extensions can make a header too long.
            builder.build().unwrap_or_default()
        }
    }
}

impl Endpoint {
    /// Opens a connection for a TCP or TLS route, and sends `first`. The service's TLS is added only
    /// if `may_encrypt`, because otherwise the client runs its own handshake.
    ///
    /// # Errors
    ///
    /// Fails if there is no connection within `connect_timeout`.
    pub async fn open_for_client(
        &self,
        connect_timeout: Duration,
        may_encrypt: bool,
        first: &[u8],
    ) -> Result<Switched, SendFailure> {
        let open = async |counted| {
            let connection = match may_encrypt {
                true => self.open_http1(counted).await?,
                false => Http1::new(Wire::Clear(self.connect().await?), counted),
            };
            let mut stream = connection.into_switched();
            stream
                .write_all(first)
                .await
                .map_err(|it| self.not_connected(it))?;
            Ok(stream)
        };
        self.open_and_record(connect_timeout, open).await
    }

    /// Makes each connection of a health check start with a PROXY header.
    pub(crate) fn announce_checks(&self, version: Option<ProxyVersion>) {
        self.announces.set(version);
    }

    /// Opens a connection for a health check.
    pub(crate) async fn connect_for_check(&self) -> Result<TcpStream, SendFailure> {
        let mut stream = self.connect().await?;
        if let Some(version) = self.announces.get() {
            // Version 1 has no command for checks, and some servers refuse its unknown family.
            let ends = stream.local_addr().ok().zip(stream.peer_addr().ok());
            let header = proxy_header(version, ends.filter(|_| version == ProxyVersion::V1));
            stream
                .write_all(&header)
                .await
                .map_err(|it| self.not_connected(it))?;
        }
        Ok(stream)
    }
}
