//! TLS to servers that are not endpoints, with the same settings and checks as for endpoints.

use std::io;
use std::sync::Arc;

use raftgate_base::key_exchange::KeyExchange;
use raftgate_model::spec::{Protocol, ServiceTls};
use raftgate_table::{Certificate, ServiceId};
use rustls_native_certs::load_native_certs;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::SystemAuthorities;
use super::client::{Identity, Secured, TlsClient, TlsError};

/// The application protocol used with a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerProtocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
    /// DNS over TLS.
    Dns,
}

/// A TLS client for a server.
#[derive(Debug)]
pub(crate) struct ServerTls(Arc<TlsClient>);

impl ServerTls {
    /// Creates a client for `protocol` with the settings `tls`. It presents `certificate` if the
    /// server requests one. `id` identifies the resource that owns the settings.
    pub(crate) fn new(
        id: ServiceId,
        protocol: ServerProtocol,
        tls: Arc<ServiceTls>,
        certificate: Option<Arc<Certificate>>,
    ) -> ServerTls {
        let provider = Arc::new(KeyExchange::Client.provider());
        let http = if protocol == ServerProtocol::Http2 {
            Protocol::H2
        } else {
            Protocol::Https
        };
        let identity = Identity {
            alt_names: Vec::new(),
            service: id,
            protocol: http,
            tls,
            certificate,
        };
        let mut client = TlsClient::new(
            identity,
            provider,
            SystemAuthorities::new(load_native_certs),
        );
        if protocol == ServerProtocol::Dns {
            client.alpn = b"dot";
        }
        ServerTls(Arc::new(client))
    }

    /// Performs the TLS handshake with the server at `address`, which is `host:port`.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails or the server's certificate cannot be verified.
    pub(crate) async fn handshake(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        Secured::new(&self.0, address)
            .handshake(stream)
            .await
            .map_err(|error| match error {
                TlsError::Io(error) => error,
                TlsError::Tls(problem, _) => io::Error::other(problem.to_string()),
            })
    }
}
