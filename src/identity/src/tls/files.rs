//! Loads certificates and keys from the configured files.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgate_model::pem::{self, PemError};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use thiserror::Error;
use zeroize::Zeroizing;

/// The maximum file size, which is enough for a bundle of several hundred CAs.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A file that cannot be used.
#[derive(Debug, Error)]
#[error("file {}: {problem}", .path.display())]
pub struct FileError {
    /// The configuration key or option that names the file: `ca`, `cert`, `key` or `client_ca`.
    pub key: &'static str,
    /// The path of the file.
    pub path: PathBuf,
    /// The problem with the file.
    pub problem: Problem,
}

/// The reason why a file cannot be used.
#[derive(Debug, Error)]
pub enum Problem {
    /// The file is missing or unreadable.
    #[error("cannot be read: {0}")]
    Read(#[source] io::Error),
    /// The file is too large to be a certificate bundle or key.
    #[error("is over {FILE_BYTES_MAX} bytes long, which is too large for a certificate or key")]
    TooLong,
    /// A PEM block is truncated or damaged.
    #[error("is not PEM: {0}")]
    Pem(#[source] PemError),
    /// The file contains no PEM certificate.
    #[error("contains no certificate in PEM format (-----BEGIN CERTIFICATE-----)")]
    NoCertificate,
    /// The file contains no unencrypted PEM private key.
    #[error("contains no unencrypted private key in PEM format (-----BEGIN PRIVATE KEY-----)")]
    NoKey,
    /// The key does not match the certificate at this path.
    #[error("does not match the certificate in {}; both files must come from the same renewal", .0.display())]
    OtherKey(PathBuf),
    /// The contents are unsuitable for this purpose.
    #[error("{0}")]
    Unsuitable(String),
}

/// Reads one file, up to a size limit. Errors name the file's configuration key.
pub(super) struct Reader {
    pub(super) key: &'static str,
    pub(super) path: PathBuf,
}

impl Reader {
    pub(super) fn new(key: &'static str, path: &Path) -> Reader {
        Reader {
            key,
            path: path.to_owned(),
        }
    }

    pub(super) fn error(&self, problem: Problem) -> FileError {
        FileError {
            key: self.key,
            path: self.path.clone(),
            problem,
        }
    }

    pub(super) fn bytes(&self) -> Result<Zeroizing<Vec<u8>>, FileError> {
        let mut bytes = Zeroizing::new(Vec::new());
        let file = File::open(&self.path).map_err(|error| self.error(Problem::Read(error)))?;
        file.take(FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .map_err(|error| self.error(Problem::Read(error)))?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            Err(self.error(Problem::TooLong))
        } else {
            Ok(bytes)
        }
    }

    /// Returns all certificates in the file, in order. Fails if there are none.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let certificates =
            pem::certificates(&self.bytes()?).map_err(|error| self.error(Problem::Pem(error)))?;
        if certificates.is_empty() {
            Err(self.error(Problem::NoCertificate))
        } else {
            Ok(certificates)
        }
    }

    /// Returns the file's certificates as trust anchors.
    pub(super) fn roots(&self) -> Result<Arc<RootCertStore>, FileError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|error| {
                self.error(Problem::Unsuitable(format!(
                    "contains a CA certificate that is not usable: {error}"
                )))
            })?;
        }
        Ok(Arc::new(roots))
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        let key =
            pem::private_key(&self.bytes()?).map_err(|error| self.error(Problem::Pem(error)))?;
        key.ok_or_else(|| self.error(Problem::NoKey))
    }
}

/// Returns the path at which a renewal keeps the new key until the certificate has been replaced.
pub(super) fn next_key(key: &Path) -> PathBuf {
    key.with_added_extension("next")
}

/// Loads a certificate chain and its private key, even if a renewal is in progress or was interrupted.
pub(super) fn identity(
    cert: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, FileError> {
    let cert = Reader::new("cert", cert);
    let chain = cert.certificates()?;
    let pair_with = |key: &Path| pair(&cert, chain.clone(), &Reader::new("key", key), provider);
    // In this order, the key cannot be missed while it is renamed.
    match pair_with(&next_key(key)).or_else(|_| pair_with(key)) {
        Err(_) if cert.path.is_file() && cert.certificates()? != chain => {
            identity(&cert.path, key, provider)
        }
        loaded => loaded,
    }
}

/// Combines the `chain` from the file `cert` with the private key in the file `key`.
pub(super) fn pair(
    cert: &Reader,
    chain: Vec<CertificateDer<'static>>,
    key: &Reader,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, FileError> {
    let private = key.private_key()?;
    let identity =
        CertifiedKey::from_der(chain, private, provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => key.error(Problem::OtherKey(cert.path.clone())),
            rustls::Error::InvalidCertificate(_) => cert.error(Problem::Unsuitable(format!(
                "its first certificate is not usable: {error}"
            ))),
            error => key.error(Problem::Unsuitable(format!(
                "its private key is not usable: {error}"
            ))),
        })?;
    Ok(Arc::new(identity))
}
