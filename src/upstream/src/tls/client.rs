//! The TLS client of one service.

use std::io;
use std::sync::Arc;

use raftgate_base::key_exchange::FirstShare;
use raftgate_model::spec::{Authorities, Protocol, ServiceTls, TlsVersion};
use raftgate_table::{Certificate, ServiceId};
use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::authorities::SystemAuthorities;
use super::problem::TlsProblem;
use super::verifier::Verifier;

/// The ALPN protocol IDs (RFC 7301 §6).
const HTTP1: &[u8] = b"http/1.1";
const HTTP2: &[u8] = b"h2";

/// The inputs of a TLS client. Changing any of them creates a new client.
#[derive(Debug, PartialEq)]
pub(super) struct Identity {
    pub(super) service: ServiceId,
    pub(super) protocol: Protocol,
    pub(super) tls: Arc<ServiceTls>,
    pub(super) alt_names: Vec<String>,
    pub(super) certificate: Option<Arc<Certificate>>,
}

/// A TLS client with one service's settings. Its connections resume each other's sessions.
#[derive(Debug)]
pub(crate) struct TlsClient {
    pub(super) identity: Identity,
    provider: Arc<CryptoProvider>,
    system: SystemAuthorities,
    /// The protocol offered via ALPN.
    pub(super) alpn: &'static [u8],
    config: OnceCell<Arc<ClientConfig>>,
}

/// The reason why a TLS connection could not be established.
#[derive(Debug)]
pub(crate) enum TlsError {
    /// TLS itself failed. The second field is the underlying error, if any.
    Tls(TlsProblem, Option<io::Error>),
    /// The connection failed.
    Io(io::Error),
}

impl From<io::Error> for TlsError {
    fn from(error: io::Error) -> TlsError {
        match TlsProblem::behind(&error) {
            Some(problem) => TlsError::Tls(problem, Some(error)),
            None => TlsError::Io(error),
        }
    }
}

impl TlsClient {
    pub(super) fn new(
        identity: Identity,
        provider: Arc<CryptoProvider>,
        system: SystemAuthorities,
    ) -> TlsClient {
        let alpn = if identity.protocol.carries_grpc() {
            HTTP2
        } else {
            HTTP1
        };
        TlsClient {
            identity,
            provider,
            system,
            alpn,
            config: OnceCell::new(),
        }
    }

    async fn config(&self) -> Result<&Arc<ClientConfig>, TlsError> {
        self.config
            .get_or_try_init(|| async {
                let config = match &self.identity.tls.authorities {
                    Authorities::Unverified => self.builder(Verifier::of_none(&self.provider)),
                    Authorities::Bundle(anchors) => self.verified(Arc::new(RootCertStore {
                        roots: anchors.to_vec(),
                    })),
                    Authorities::System => self.verified(
                        self.system
                            .get()
                            .await
                            .ok_or(TlsError::Tls(TlsProblem::NoAuthorities, None))?,
                    ),
                }?;
                let mut config = match &self.identity.certificate {
                    None => config.with_no_client_auth(),
                    Some(certificate) => config.with_client_cert_resolver(Arc::new(
                        SingleCertAndKey::from(Arc::clone(&certificate.key)),
                    )),
                };
                config.alpn_protocols = vec![self.alpn.to_vec()];
                config.kx_selector = &FirstShare;
                Ok(Arc::new(config))
            })
            .await
    }

    fn verified(
        &self,
        authorities: Arc<RootCertStore>,
    ) -> io::Result<ConfigBuilder<ClientConfig, WantsClientCert>> {
        let verifier = Verifier::of(authorities, &self.provider).map_err(io::Error::other)?;
        self.builder(verifier.requiring(self.identity.alt_names.clone()))
    }

    fn builder(
        &self,
        verifier: Verifier,
    ) -> io::Result<ConfigBuilder<ClientConfig, WantsClientCert>> {
        let versions: &[_] = match self.identity.tls.version_min {
            TlsVersion::V1_2 => &[&TLS13, &TLS12],
            TlsVersion::V1_3 => &[&TLS13],
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider));
        let builder = builder
            .with_protocol_versions(versions)
            .map_err(io::Error::other)?;
        Ok(builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier)))
    }
}

/// The TLS settings for one endpoint.
#[derive(Debug)]
pub(crate) struct Secured {
    client: Arc<TlsClient>,
    /// The name for which the endpoint's certificate must be valid.
    name: Option<ServerName<'static>>,
}

impl Secured {
    /// Creates the settings for the endpoint at `address`.
    pub(crate) fn new(client: &Arc<TlsClient>, address: &str) -> Secured {
        let host = match &client.identity.tls.hostname {
            Some(hostname) => hostname,
            None if raftgate_model::spec::socket_path(address).is_some() => "localhost",
            None => host_of(address),
        };
        Secured {
            client: Arc::clone(client),
            name: ServerName::try_from(host).ok().map(|name| name.to_owned()),
        }
    }

    /// Returns true if these settings use `client`.
    pub(crate) fn is_of(&self, client: &Arc<TlsClient>) -> bool {
        Arc::ptr_eq(&self.client, client)
    }

    /// Performs the TLS handshake on `stream`. If the service uses HTTP/2, the handshake fails
    /// unless HTTP/2 is negotiated via ALPN.
    pub(crate) async fn handshake(
        &self,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, TlsError> {
        let name = self
            .name
            .clone()
            .ok_or(TlsError::Tls(TlsProblem::NO_NAME, None))?;
        let config = Arc::clone(self.client.config().await?);
        let stream = TlsConnector::from(config).connect(name, stream).await?;
        let is_agreed = !self.client.identity.protocol.carries_grpc()
            || stream.get_ref().1.alpn_protocol() == Some(HTTP2);
        match is_agreed {
            true => Ok(stream),
            false => Err(TlsError::Tls(TlsProblem::NO_HTTP2, None)),
        }
    }
}

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::host_of;

    #[test]
    fn hosts_of_addresses() {
        for (address, host) in [
            ("a.internal:443", "a.internal"),
            ("10.0.0.1:8443", "10.0.0.1"),
            ("[fe80::1]:443", "fe80::1"),
        ] {
            assert_eq!(host_of(address), host);
        }
    }
}
