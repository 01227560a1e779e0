//! The keys for stateless resets (RFC 9000 §10.3), with which a restarted node ends the connections of its
//! former process.

use std::fs;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::LazyLock;

use quinn::crypto::{CryptoError, HmacKey};
use raftgate_base::key_exchange::KeyExchange;
use rustls::Tls13CipherSuite;
use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::tls13::OkmBlock;
use rustls::crypto::{CryptoProvider, hmac::Tag};

const KEY_BYTES: usize = 32;

/// Returns the cipher suite of QUIC's first packets.
pub(super) fn initial_suite() -> &'static Tls13CipherSuite {
    TLS13_AES_128_GCM_SHA256
        .tls13()
        .expect("the suite belongs to TLS 1.3")
}

/// Returns bytes that cannot be predicted.
pub(super) fn random<const N: usize>() -> io::Result<[u8; N]> {
    static PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(|| KeyExchange::Hybrid.provider());
    let mut bytes = [0; N];
    match PROVIDER.secure_random.fill(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(_) => Err(io::Error::other("the system has no random numbers")),
    }
}

/// A key for HMAC-SHA256.
pub(super) struct ResetKey(OkmBlock);

impl std::fmt::Debug for ResetKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ResetKey")
    }
}

impl ResetKey {
    /// Derives the key of one port from the node's, which is created if `file` lacks it. With a single key,
    /// each port would reveal the tokens that end the connections of the others.
    pub(super) fn of(address: SocketAddr, file: Option<&Path>) -> io::Result<ResetKey> {
        let stored = file.and_then(|it| fs::read(it).ok()?.try_into().ok());
        let key: [u8; KEY_BYTES] = stored.map_or_else(random, Ok)?;
        if let Some(file) = file.filter(|_| stored.is_none())
            && let Err(error) = store(file, &key)
        {
            tracing::warn!(%error, file = %file.display(),
                "cannot store the key for QUIC, so after a crash its clients wait for a timeout");
        }
        let own = ResetKey(OkmBlock::new(&key)).tag(address.to_string().as_bytes());
        Ok(ResetKey(OkmBlock::new(own.as_ref())))
    }

    fn tag(&self, data: &[u8]) -> Tag {
        initial_suite().hkdf_provider.hmac_sign(&self.0, data)
    }
}

fn store(file: &Path, key: &[u8]) -> io::Result<()> {
    let mut options = fs::File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(file)?.write_all(key)
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature: &mut [u8]) {
        signature.copy_from_slice(self.tag(data).as_ref());
    }

    fn signature_len(&self) -> usize {
        KEY_BYTES
    }

    /// Refuses everything, because only clients check the tokens.
    fn verify(&self, _: &[u8], _: &[u8]) -> Result<(), CryptoError> {
        Err(CryptoError)
    }
}
