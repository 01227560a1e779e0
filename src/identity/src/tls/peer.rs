//! Mutual TLS between peers.
//!
//! Only TLS 1.3 is enabled, because both ends run this program. In TLS 1.3, the client finishes its
//! handshake before the server has checked the client's certificate. [`PeerTls::connect`] therefore
//! also waits for the peer's first bytes, which are its HTTP/2 settings. A rejection then appears
//! as a failed connection on which nothing was sent, rather than as a call with an unknown outcome.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raftgate_base::key_exchange::{FirstShare, KeyExchange};
use raftgate_model::{EPHEMERAL_IDS, NodeId};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, CommonState, ServerConfig};
use tokio::io::AsyncBufReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::failure::HandshakeError;
use super::files::{FileError, Problem, Reader, identity};
use super::names::{ANY_EPHEMERAL, Validity, node_of};
use super::peer_verifier::PeerVerifier;
use super::provider;
use super::renewal::Renewing;
use super::{Signer, enrolment};

/// The application protocol that peers negotiate.
const ALPN: &[u8] = b"h2";

/// The paths of a node's peer TLS files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerFiles {
    /// The CAs of the cluster's nodes.
    pub ca: PathBuf,
    /// This node's certificate, followed by its chain.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// The settings built from the current files.
struct Current {
    server: Arc<ServerConfig>,
    enrolment: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    trust: Arc<dyn ClientCertVerifier>,
    node_id: NodeId,
    validity: Validity,
}

/// A node's identity among its peers.
pub struct PeerTls {
    renewing: Renewing<Current>,
    cluster: Arc<str>,
    signer: Option<Signer>,
}

/// An incoming connection after its handshake.
#[derive(Debug)]
pub struct Accepted {
    /// The connection.
    pub stream: server::TlsStream<TcpStream>,
    /// The node in the client's certificate, or `None` for an [`enrolment`].
    pub node: Option<NodeId>,
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls")
            .field("cluster", &self.cluster)
            .field("node_id", &self.node_id())
            .finish_non_exhaustive()
    }
}

impl PeerTls {
    /// Loads the files. The certificate must name a node of `cluster`.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be used. The error names the file's configuration key.
    pub fn load(files: PeerFiles, cluster: &str) -> Result<PeerTls, FileError> {
        let cluster: Arc<str> = Arc::from(cluster);
        let first = Current::read(&files, &cluster)?.node_id;
        let paths = vec![files.ca.clone(), files.cert.clone(), files.key.clone()];
        let name = Arc::clone(&cluster);
        let build = move || {
            let current = Current::read(&files, &name)?;
            if current.node_id != first {
                let problem = format!(
                    "its certificate is for node {}, but this is node {first}",
                    current.node_id
                );
                return Err(Reader::new("cert", &files.cert).error(Problem::Unsuitable(problem)));
            }
            Ok(current)
        };
        Ok(PeerTls {
            renewing: Renewing::load(paths, build)?,
            cluster,
            signer: None,
        })
    }

    /// Lets [`PeerTls::renew`] sign the certificate too, and enables enrolment.
    #[must_use]
    pub fn signed_by(self, signer: Option<Signer>) -> PeerTls {
        PeerTls { signer, ..self }
    }

    /// Completes once other files than the present ones are in use.
    pub fn renewed(&self) -> impl Future<Output = ()> + use<> {
        let present = self.renewing.current();
        self.renewing
            .until(move |current| !std::ptr::eq(current, &*present))
    }

    /// Returns the signer, if the node has `cluster.tls.ca_key`.
    pub fn signer(&self) -> Option<&Signer> {
        self.signer.as_ref()
    }

    /// Accepts a peer, or a machine that wants to enrol.
    pub async fn accept_any(
        &self,
        stream: TcpStream,
        limit: Duration,
    ) -> Result<Accepted, HandshakeError> {
        if self.signer.is_none() {
            let (stream, node) = self.accept(stream, limit).await?;
            return Ok(Accepted {
                stream,
                node: Some(node),
            });
        }
        let handshake = async {
            let start = tokio_rustls::LazyConfigAcceptor::new(Default::default(), stream).await?;
            let enrols = start
                .client_hello()
                .alpn()
                .is_some_and(|names| names.eq([enrolment::ALPN]));
            let current = self.renewing.current();
            let config = if enrols {
                &current.enrolment
            } else {
                &current.server
            };
            Ok((start.into_stream(Arc::clone(config)).await?, enrols))
        };
        let finished = timeout(limit, handshake)
            .await
            .map_err(|_| HandshakeError::Deadline(limit))?;
        let (stream, enrols) = finished.map_err(HandshakeError::of)?;
        let node = (!enrols)
            .then(|| self.node_of(stream.get_ref().1.peer_certificates()))
            .transpose()?;
        let leaf = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first)
            .filter(|_| node != Some(ANY_EPHEMERAL));
        if leaf
            .zip(self.signer().and_then(Signer::key))
            .is_some_and(|(leaf, key)| key.retires(leaf))
        {
            return Err(HandshakeError::Certificate(
                "is from the CA that is being replaced".to_owned(),
            ));
        }
        Ok(Accepted { stream, node })
    }

    /// Completes once the client `node` is distrusted. That happens at the start of a rotation, because
    /// the old CA's key can forge any member. Ephemeral nodes have time until its end.
    pub fn client_distrusted(
        &self,
        session: &CommonState,
        node: NodeId,
    ) -> impl Future<Output = ()> + use<> {
        let distrusted = self.distrusted(session);
        let leaf = session
            .peer_certificates()
            .and_then(<[_]>::first)
            .filter(|_| node != ANY_EPHEMERAL);
        let retired = self
            .signer()
            .zip(leaf)
            .map(|(signer, leaf)| signer.retired(leaf.clone()));
        // A task that has used up its budget must not read on.
        tokio::task::coop::unconstrained(async move {
            match retired {
                Some(retired) => tokio::select! { () = distrusted => {}, () = retired => {} },
                None => distrusted.await,
            }
        })
    }

    /// Returns the node id in the certificate, or 0 for the proxy certificate. A renewal cannot
    /// change it.
    pub fn node_id(&self) -> NodeId {
        self.renewing.current().node_id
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
        if let Some(signer) = &self.signer {
            signer.refresh(SystemTime::now(), false);
        }
        self.renewing.renew()
    }

    /// Performs the handshake with a peer that has connected. Also returns the node id in its
    /// certificate.
    ///
    /// # Errors
    ///
    /// Fails if the client is not a node of this cluster or does not finish within `limit`.
    pub async fn accept(
        &self,
        stream: TcpStream,
        limit: Duration,
    ) -> Result<(server::TlsStream<TcpStream>, NodeId), HandshakeError> {
        let handshake =
            TlsAcceptor::from(Arc::clone(&self.renewing.current().server)).accept(stream);
        let stream = timeout(limit, handshake)
            .await
            .map_err(|_| HandshakeError::Deadline(limit))?
            .map_err(HandshakeError::of)?;
        let node = self.node_of(stream.get_ref().1.peer_certificates())?;
        Ok((stream, node))
    }

    /// Performs the handshake with the peer at `host` and waits for its first bytes. `node` is the
    /// expected node id, if known.
    ///
    /// # Errors
    ///
    /// Fails if the peer's certificate does not match this cluster, `host` or `node`, if the peer
    /// rejects this node, or if `limit` is exceeded.
    pub async fn connect(
        &self,
        stream: TcpStream,
        host: &str,
        node: Option<NodeId>,
        limit: Duration,
    ) -> Result<client::TlsStream<TcpStream>, HandshakeError> {
        // Remove the brackets around an IPv6 address.
        let name = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
            .unwrap_or(host);
        let name = ServerName::try_from(name.to_owned());
        let name = name.map_err(|_| {
            HandshakeError::Certificate(format!(
                "cannot be checked against \"{host}\", which is not a valid hostname or address"
            ))
        })?;
        let connector = TlsConnector::from(Arc::clone(&self.renewing.current().client));
        let handshake = async {
            let mut stream = connector.connect(name, stream).await?;
            if stream.fill_buf().await?.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(stream)
        };
        let stream = timeout(limit, handshake)
            .await
            .map_err(|_| HandshakeError::Deadline(limit))?
            .map_err(HandshakeError::of)?;
        let found = self.node_of(stream.get_ref().1.peer_certificates())?;
        match node {
            Some(node) if found == ANY_EPHEMERAL && EPHEMERAL_IDS.contains(&node) => Ok(stream),
            _ if found == ANY_EPHEMERAL => Err(HandshakeError::Certificate(
                "is for ephemeral nodes, but a numbered node, such as a voter, was expected"
                    .to_owned(),
            )),
            Some(node) if node != found => Err(HandshakeError::Certificate(format!(
                "is for node {found}, but node {node} was expected"
            ))),
            _ => Ok(stream),
        }
    }

    /// Waits until the CAs no longer trust the peer of a new connection, in either direction.
    pub fn distrusted(&self, session: &CommonState) -> impl Future<Output = ()> + use<> {
        let refuses = super::distrust(session);
        self.renewing.until(move |current| refuses(&*current.trust))
    }

    fn node_of(&self, chain: Option<&[CertificateDer<'_>]>) -> Result<NodeId, HandshakeError> {
        let leaf = chain.and_then(|chain| chain.first());
        let leaf = leaf.ok_or_else(|| {
            HandshakeError::Certificate("is missing: none was presented".to_owned())
        })?;
        node_of(leaf, &self.cluster).map_err(HandshakeError::Certificate)
    }
}

impl Current {
    fn read(files: &PeerFiles, cluster: &str) -> Result<Current, FileError> {
        let provider = provider();
        let ca = Reader::new("ca", &files.ca);
        let cert = Reader::new("cert", &files.cert);
        let roots = ca.roots()?;
        let identity = identity(&files.cert, &files.key, &provider)?;
        let leaf = identity
            .cert
            .first()
            .ok_or_else(|| cert.error(Problem::NoCertificate))?;
        let unsuitable =
            |problem| cert.error(Problem::Unsuitable(format!("its certificate {problem}")));
        let node_id = node_of(leaf, cluster).map_err(unsuitable)?;
        let mut with_authority = rustls::sign::CertifiedKey::clone(&identity);
        with_authority.cert.extend(ca.certificates()?);
        let validity = Validity::of_chain(&with_authority.cert).map_err(unsuitable)?;
        let resolver = Arc::new(SingleCertAndKey::from(identity));
        let failed = |error: rustls::Error| cert.error(Problem::Unsuitable(error.to_string()));

        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build();
        let trust = verifier.map_err(|error| ca.error(Problem::Unsuitable(error.to_string())))?;
        let server = ServerConfig::builder_with_provider(KeyExchange::Classic.provider().into())
            .with_protocol_versions(&[&TLS13])
            .map_err(failed)?;
        let mut enrolment = server
            .clone()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(with_authority)));
        enrolment.alpn_protocols = vec![enrolment::ALPN.to_vec()];
        enrolment.send_tls13_tickets = 0;
        let mut server = server
            .with_client_cert_verifier(Arc::clone(&trust))
            .with_cert_resolver(resolver.clone());
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let standard = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let standard = standard.build();
        let verifier = PeerVerifier {
            standard: standard.map_err(|error| ca.error(Problem::Unsuitable(error.to_string())))?,
            cluster: cluster.to_owned(),
        };
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(failed)?;
        let mut client = client
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(resolver);
        client.alpn_protocols = vec![ALPN.to_vec()];
        client.kx_selector = &FirstShare;
        client.resumption = Resumption::disabled();
        Ok(Current {
            server: Arc::new(server),
            enrolment: Arc::new(enrolment),
            client: Arc::new(client),
            trust,
            node_id,
            validity,
        })
    }
}
