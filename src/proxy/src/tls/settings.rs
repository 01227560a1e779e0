//! Loads and validates a listener's TLS settings.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use std::{fmt, fs, io};

use raftgate_base::key_exchange::KeyExchange;
use raftgate_base::time;
use raftgate_config::{ClientAuth, ListenerTlsConfig, TlsVersion};
use raftgate_identity::tls::acme::placeholder;
use raftgate_model::pem::{self, PemError};
use raftgate_model::spec::{CrlSource, ListenerRole, RevocationLists};
use raftgate_table::Live;
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ResolvesServerCert, ResolvesServerCertUsingSni,
    VerifierBuilderError, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};
use thiserror::Error;

use super::verifier::ClientVerifier;

/// The ALPN identifier (RFC 7301) of HTTP/2.
pub(super) const ALPN_HTTP2: &[u8] = b"h2";
/// The ALPN identifier of HTTP/1.1.
const ALPN_HTTP1: &[u8] = b"http/1.1";

/// An error in a listener's TLS settings.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A cipher suite name is unknown.
    #[error("`{name}` is not a supported cipher suite; valid values are {known}")]
    Suite {
        /// The configured name.
        name: String,
        /// The supported names, separated by commas.
        known: String,
    },
    /// No configured cipher suite works with the enabled TLS versions.
    #[error("none of these cipher suites supports TLS {0} or later")]
    NoSuite(&'static str),
    /// The client CA file, or the file with the revocation lists, cannot be read.
    #[error("cannot read the PEM file {path}: {source}")]
    ClientCa {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A PEM block in the client CA file is truncated or damaged.
    #[error("{path} is not PEM: {source}")]
    ClientCaPem {
        /// The path of the file.
        path: PathBuf,
        /// The location and cause of the error.
        #[source]
        source: PemError,
    },
    /// The client CA file contains no certificate.
    #[error("{0} contains no PEM-encoded certificate")]
    NoClientCa(PathBuf),
    /// The client CA file contains an invalid certificate.
    #[error("{path} contains a certificate that cannot be used as a CA: {source}")]
    ClientCaContent {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: rustls::Error,
    },
    /// No verifier can be built from the client CAs.
    #[error("cannot use {path} to verify clients: {source}")]
    Verifier {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: VerifierBuilderError,
    },
    /// The system's random number generator could not provide a session ticket key.
    #[error("cannot generate a session ticket key: {0}")]
    Tickets(#[source] rustls::Error),
}

impl TlsError {
    /// Returns the key in the listener's `tls` section that caused the error.
    pub fn key(&self) -> &'static str {
        match self {
            TlsError::Suite { .. } | TlsError::NoSuite(_) => "cipher_suites",
            TlsError::ClientCa { .. }
            | TlsError::ClientCaPem { .. }
            | TlsError::NoClientCa(_)
            | TlsError::ClientCaContent { .. }
            | TlsError::Verifier { .. } => "client_ca",
            TlsError::Tickets(_) => "session_tickets",
        }
    }
}

/// The TLS settings of one listener.
///
/// Clones share a session ticket key that no other listener has. A session therefore cannot be
/// resumed on another listener, which may have stricter client requirements.
#[derive(Debug, Clone)]
pub struct Tls {
    /// One for each of [`KeyExchange::OF_SERVERS`].
    configs: Vec<Arc<ServerConfig>>,
    clients: Option<Clients>,
    origin: Arc<Origin>,
}

/// The inputs from which a [`Tls`] was built.
#[derive(Debug, PartialEq, Eq)]
struct Origin {
    config: ListenerTlsConfig,
    http2: bool,
    /// The certificates that were read from the client CA file.
    authorities: Vec<CertificateDer<'static>>,
    revoked: Option<Arc<RevocationLists>>,
    role: ListenerRole,
}

/// Compares the settings and the loaded CAs. Session ticket keys are ignored.
impl PartialEq for Tls {
    fn eq(&self, other: &Tls) -> bool {
        self.origin == other.origin
    }
}

impl Eq for Tls {}

/// The settings for verifying client certificates.
#[derive(Debug, Clone)]
struct Clients {
    verifier: ClientVerifier,
    is_required: bool,
}

impl Tls {
    /// Builds the settings from `config` and the files that it refers to. If `http2` is true,
    /// HTTP/2 is offered via ALPN.
    ///
    /// # Errors
    ///
    /// Returns an error if the cipher suites are unknown or unusable, or the client CA file is
    /// unreadable or invalid.
    pub fn new(config: &ListenerTlsConfig, http2: bool) -> Result<Tls, TlsError> {
        Tls::with_role(config, http2, &ListenerRole::default())
    }

    /// Works like [`Tls::new`], with the certificates and clients of `role`.
    pub fn with_role(
        config: &ListenerTlsConfig,
        http2: bool,
        role: &ListenerRole,
    ) -> Result<Tls, TlsError> {
        let mut provider = KeyExchange::Hybrid.provider();
        if !config.cipher_suites.is_empty() {
            provider.cipher_suites = config
                .cipher_suites
                .iter()
                .map(|name| suite(&provider, name))
                .collect::<Result<_, _>>()?;
        }
        let provider = Arc::new(provider);
        let (versions, min_version): (&[&SupportedProtocolVersion], _) = match config.min_version {
            TlsVersion::Tls12 => (&[&TLS12, &TLS13], "1.2"),
            TlsVersion::Tls13 => (&[&TLS13], "1.3"),
        };
        let builders = KeyExchange::OF_SERVERS.into_iter().map(|groups| {
            let provider = CryptoProvider {
                cipher_suites: provider.cipher_suites.clone(),
                ..groups.provider()
            };
            ServerConfig::builder_with_provider(provider.into()).with_protocol_versions(versions)
        });
        // With these providers, the only possible error is that no suite matches the versions.
        let builders: Vec<_> = builders
            .collect::<Result<_, _>>()
            .map_err(|_| TlsError::NoSuite(min_version))?;
        let mut authorities = Vec::new();
        let of_resource = role.client_ca.as_ref().map(|_| Path::new("`tls.clientCA`"));
        let clients = match config.client_ca.as_deref().or(of_resource) {
            None => None,
            Some(path) => {
                authorities = read(path, role.client_ca.as_deref())?;
                let revoked = role
                    .client_crl
                    .as_ref()
                    .map(|source| read_lists(source, &authorities));
                Some(Clients {
                    verifier: ClientVerifier {
                        chains: verifier(&provider, path, &authorities, config.client_auth)?,
                        revoked: revoked.transpose()?.map(Arc::new),
                        admits_any: false,
                    },
                    is_required: config.client_auth == ClientAuth::Require,
                })
            }
        };
        let client_verifier = match &clients {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(clients) => Arc::new(ClientVerifier {
                admits_any: role.admits_unverified,
                ..clients.verifier.clone()
            }),
        };
        let ticketer = config
            .session_tickets
            .then(crypto::aws_lc_rs::Ticketer::new);
        let ticketer = ticketer.transpose().map_err(TlsError::Tickets)?;
        let configs = builders.into_iter().map(|builder| {
            let mut server_config = builder
                .with_client_cert_verifier(Arc::clone(&client_verifier))
                .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
            server_config.alpn_protocols = match http2 {
                _ if role.stream.is_some() => Vec::new(),
                true => vec![ALPN_HTTP2.to_vec(), ALPN_HTTP1.to_vec()],
                false => vec![ALPN_HTTP1.to_vec()],
            };
            // Encrypted tickets contain the whole session, so the server stores nothing per client.
            server_config.session_storage = Arc::new(NoServerSessionStorage {});
            match &ticketer {
                Some(ticketer) => server_config.ticketer = Arc::clone(ticketer),
                None => server_config.send_tls13_tickets = 0,
            }
            Arc::new(server_config)
        });
        let origin = Arc::new(Origin {
            config: config.clone(),
            http2,
            authorities,
            revoked: clients
                .as_ref()
                .and_then(|clients| clients.verifier.revoked.clone()),
            role: role.clone(),
        });
        Ok(Tls {
            configs: configs.collect(),
            clients,
            origin,
        })
    }

    /// Makes the settings use the certificates in the live table. Until this is called, they have
    /// no certificate.
    pub(crate) fn with_certificates_of(mut self, live: &Arc<Live>) -> Tls {
        let resolver = Arc::new(LiveCertificates(Arc::clone(live), Arc::clone(&self.origin)));
        for config in &mut self.configs {
            Arc::make_mut(config).cert_resolver = resolver.clone();
        }
        self
    }

    /// Returns the rustls configuration for handshakes with one of a server's sets of groups.
    pub(crate) fn config(&self, groups: KeyExchange) -> Arc<ServerConfig> {
        Arc::clone(&self.configs[groups as usize])
    }

    /// Returns the lists of revoked client certificates.
    pub fn revocation_lists(&self) -> Option<&RevocationLists> {
        self.origin.revoked.as_deref()
    }

    /// Returns the listener's certificates and clients.
    pub(crate) fn role(&self) -> &ListenerRole {
        &self.origin.role
    }

    /// Verifies a client certificate after the handshake. That of a resumed session may have
    /// expired, and with `InsecureFallback` none has been verified.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate is no longer valid, or is required but absent.
    pub(crate) fn verify_again(
        &self,
        chain: Option<&[CertificateDer<'_>]>,
    ) -> Result<(), rustls::Error> {
        match (&self.clients, chain) {
            (Some(clients), Some([first, rest @ ..])) => clients
                .verifier
                .verify_client_cert(
                    first,
                    rest,
                    UnixTime::since_unix_epoch(
                        time::wall().duration_since(UNIX_EPOCH).unwrap_or_default(),
                    ),
                )
                .map(|_| ()),
            (Some(clients), _) if clients.is_required => {
                Err(rustls::Error::NoCertificatesPresented)
            }
            _ => Ok(()),
        }
    }
}

/// Returns the cipher suite with this IANA name.
fn suite(provider: &CryptoProvider, name: &str) -> Result<SupportedCipherSuite, TlsError> {
    let found = provider
        .cipher_suites
        .iter()
        .find(|suite| iana_name(suite) == name);
    found.copied().ok_or_else(|| {
        let known: Vec<String> = provider.cipher_suites.iter().map(iana_name).collect();
        TlsError::Suite {
            name: name.to_owned(),
            known: known.join(", "),
        }
    })
}

/// Returns the IANA name of a suite. rustls uses the prefix `TLS13_` where IANA uses `TLS_`.
fn iana_name(suite: &SupportedCipherSuite) -> String {
    let name = suite.suite().as_str().unwrap_or_default();
    name.strip_prefix("TLS13_")
        .map_or_else(|| name.to_owned(), |rest| format!("TLS_{rest}"))
}

/// Reads the CAs from `text`, or else from the file.
fn read(path: &Path, text: Option<&str>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = text.map_or_else(|| fs::read(path), |text| Ok(text.into()));
    let text = text.map_err(|source| TlsError::ClientCa {
        path: path.to_owned(),
        source,
    })?;
    pem::certificates(&text).map_err(|source| TlsError::ClientCaPem {
        path: path.to_owned(),
        source,
    })
}

fn read_lists(
    source: &CrlSource,
    authorities: &[CertificateDer<'static>],
) -> Result<RevocationLists, TlsError> {
    let (path, bytes) = match source {
        CrlSource::Text(text) => (Path::new("`tls.clientCRL`"), Ok(text.as_bytes().to_vec())),
        CrlSource::File(path) => (path.as_path(), fs::read(path)),
    };
    let lists = bytes
        .and_then(|bytes| RevocationLists::read(&bytes, authorities).map_err(io::Error::other));
    let lists = lists.map_err(|source| TlsError::ClientCa {
        path: path.to_owned(),
        source,
    })?;
    for gap in lists.gaps() {
        tracing::error!(path = %path.display(), gap, "a CA has no usable revocation list");
    }
    Ok(lists)
}

/// Builds a client certificate verifier for `authorities`. `path` is the file they were read from,
/// and is used in error messages.
fn verifier(
    provider: &Arc<CryptoProvider>,
    path: &Path,
    authorities: &[CertificateDer<'static>],
    auth: ClientAuth,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let path_of = || path.to_owned();
    let mut roots = RootCertStore::empty();
    for certificate in authorities {
        roots
            .add(certificate.clone())
            .map_err(|source| TlsError::ClientCaContent {
                path: path_of(),
                source,
            })?;
    }
    if roots.is_empty() {
        return Err(TlsError::NoClientCa(path_of()));
    }
    let builder =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    let builder = if auth == ClientAuth::Request {
        builder.allow_unauthenticated()
    } else {
        builder
    };
    builder.build().map_err(|source| TlsError::Verifier {
        path: path_of(),
        source,
    })
}

/// A certificate resolver that uses the live table.
struct LiveCertificates(Arc<Live>, Arc<Origin>);

impl fmt::Debug for LiveCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the table, which may be large.
        f.write_str("LiveCertificates")
    }
}

impl ResolvesServerCert for LiveCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let snapshot = self.0.load();
        let host = hello.server_name();
        match snapshot.certificate_among(&self.1.role.certificates, host) {
            Some(certificate) => Some(Arc::clone(&certificate.key)),
            // A CDN may forward the CA's request over TLS.
            None => placeholder(host.filter(|host| snapshot.awaits_http_challenge(host))?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_client_ca_is_read_from_concatenated_files() {
        let authority = || {
            let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params
                .self_signed(&rcgen::KeyPair::generate().unwrap())
                .unwrap()
                .pem()
                .trim_end()
                .to_owned()
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("\u{feff}{}{}", authority(), authority())).unwrap();
        let config = ListenerTlsConfig {
            client_ca: Some(file.path().to_owned()),
            ..ListenerTlsConfig::default()
        };
        assert_eq!(Tls::new(&config, true).unwrap().origin.authorities.len(), 2);
    }

    #[test]
    fn the_kind_lists_all_cipher_suites() {
        let provider = crypto::aws_lc_rs::default_provider();
        let names: Vec<String> = provider.cipher_suites.iter().map(iana_name).collect();
        assert_eq!(names, raftgate_model::spec::CIPHER_SUITES);
    }
}
