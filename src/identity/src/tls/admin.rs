//! TLS for the admin API.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::key_exchange::KeyExchange;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{CommonState, ServerConfig};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::failure::HandshakeError;
use super::files::{FileError, Problem, Reader, identity};
use super::names::{CallerName, Validity, caller_of};
use super::provider;
use super::renewal::Renewing;

/// The paths of the admin API's TLS files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminFiles {
    /// The certificate, followed by its chain.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// The CAs that verify client certificates. If `None`, client certificates are not requested.
    pub client_ca: Option<PathBuf>,
}

struct Current {
    /// One for each of [`KeyExchange::OF_SERVERS`].
    servers: Vec<Arc<ServerConfig>>,
    trust: Arc<dyn ClientCertVerifier>,
    validity: Validity,
}

/// The admin API's certificate and the CAs that it trusts for clients.
pub struct AdminTls {
    renewing: Renewing<Current>,
}

impl fmt::Debug for AdminTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdminTls")
            .field("validity", &self.validity())
            .finish_non_exhaustive()
    }
}

impl AdminTls {
    /// Loads the files.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be used. The error names the file's configuration key.
    pub fn load(files: AdminFiles) -> Result<AdminTls, FileError> {
        let paths = [&files.cert, &files.key]
            .into_iter()
            .chain(&files.client_ca)
            .cloned()
            .collect();
        Ok(AdminTls {
            renewing: Renewing::load(paths, move || Current::read(&files))?,
        })
    }

    /// Returns the certificate's validity period.
    pub fn validity(&self) -> Validity {
        self.renewing.current().validity
    }

    /// Reloads changed files for use by new connections. Returns true if any file changed. Blocks
    /// on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the changed files cannot be used. The previous settings then stay in effect.
    pub fn renew(&self) -> Result<bool, FileError> {
        self.renewing.renew()
    }

    /// Waits until the client certificate of a new connection expires, or `client_ca` no longer trusts it.
    pub fn distrusted(&self, session: &CommonState) -> impl Future<Output = ()> + use<> {
        let refuses = super::distrust(session);
        let replaced = self.renewing.until(move |current| refuses(&*current.trust));
        let validity = session
            .peer_certificates()
            .and_then(|chain| Validity::of(chain.first()?).ok());
        let seconds = validity.map_or(u64::MAX, |validity| {
            validity
                .ends_at
                .abs_diff(raftgate_base::clock::now().seconds())
        });
        async move { drop(timeout(Duration::from_secs(seconds), replaced).await) }
    }

    /// Performs the handshake with a client. Also returns the client's name if the client presented
    /// a certificate that is signed by `client_ca` and contains a usable name.
    ///
    /// # Errors
    ///
    /// Fails if the client does not use TLS, presents a certificate from another CA, or does not
    /// finish within `limit`.
    pub async fn accept(
        &self,
        stream: TcpStream,
        limit: Duration,
    ) -> Result<(TlsStream<TcpStream>, Option<CallerName>), HandshakeError> {
        let handshake = async {
            let start = LazyConfigAcceptor::new(Default::default(), stream).await?;
            let groups = KeyExchange::for_client(&start.client_hello());
            let config = Arc::clone(&self.renewing.current().servers[groups as usize]);
            start.into_stream(config).await
        };
        let stream = timeout(limit, handshake)
            .await
            .map_err(|_| HandshakeError::Deadline(limit))?
            .map_err(HandshakeError::of)?;
        let caller = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(|chain| caller_of(chain.first()?));
        Ok((stream, caller))
    }
}

impl Current {
    fn read(files: &AdminFiles) -> Result<Current, FileError> {
        let provider = provider();
        let cert = Reader::new("cert", &files.cert);
        let identity = identity(&files.cert, &files.key, &provider)?;
        let validity = Validity::of_chain(&identity.cert).map_err(|problem| {
            cert.error(Problem::Unsuitable(format!("its certificate {problem}")))
        })?;
        let trust = match &files.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(path) => {
                let ca = Reader::new("client_ca", path);
                let verifier = WebPkiClientVerifier::builder_with_provider(ca.roots()?, provider)
                    .allow_unauthenticated()
                    .build();
                verifier.map_err(|error| ca.error(Problem::Unsuitable(error.to_string())))?
            }
        };
        let resolver = Arc::new(SingleCertAndKey::from(identity));
        let servers = KeyExchange::OF_SERVERS.into_iter().map(|groups| {
            let mut server = ServerConfig::builder_with_provider(groups.provider().into())
                .with_safe_default_protocol_versions()
                .map_err(|error| cert.error(Problem::Unsuitable(error.to_string())))?
                .with_client_cert_verifier(Arc::clone(&trust))
                .with_cert_resolver(resolver.clone());
            server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            Ok(Arc::new(server))
        });
        Ok(Current {
            servers: servers.collect::<Result<_, FileError>>()?,
            trust,
            validity,
        })
    }
}
