//! TLS for the CLI's connections to the admin API.

use std::path::PathBuf;
use std::sync::Arc;

use raftgate_base::key_exchange::FirstShare;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};

use super::files::{FileError, Problem, Reader, identity};
use super::provider;

/// The TLS files of an admin API client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// The CAs that sign the nodes' admin API certificates.
    pub ca: Option<PathBuf>,
    /// Whether to trust the system's CAs if `ca` is not set. This is optional because loading them
    /// is slow.
    pub system: bool,
    /// The client's certificate and private key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Builds a client configuration. Unreadable system CAs are skipped, so server certificates issued
/// by those CAs are rejected.
///
/// # Errors
///
/// Fails if a file cannot be used. The error names the file's command-line option.
pub fn client_config(files: &ClientFiles) -> Result<ClientConfig, FileError> {
    let provider = provider();
    let roots = match &files.ca {
        // `token create --env` puts the certificates themselves into the variable.
        Some(text) if text.to_string_lossy().starts_with("-----BEGIN") => {
            let reader = Reader::new("ca", "RAFTGATE_CA".as_ref());
            let certificates =
                raftgate_model::pem::certificates(text.as_os_str().as_encoded_bytes());
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(
                certificates.map_err(|error| reader.error(Problem::Pem(error)))?,
            );
            Arc::new(roots)
        }
        Some(path) => Reader::new("ca", path).roots()?,
        None if !files.system => Arc::new(RootCertStore::empty()),
        None => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            Arc::new(roots)
        }
    };
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions();
    // The provider supports both TLS 1.2 and TLS 1.3.
    let config = config
        .expect("the provider serves the default versions of TLS")
        .with_root_certificates(roots);
    let mut config = match &files.identity {
        None => config.with_no_client_auth(),
        Some((cert, key)) => {
            let identity = identity(cert, key, &provider)?;
            if identity.cert.is_empty() {
                return Err(Reader::new("cert", cert).error(Problem::NoCertificate));
            }
            config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
    };
    config.kx_selector = &FirstShare;
    Ok(config)
}
