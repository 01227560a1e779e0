//! Parses the structure of certificates and secrets. The chain and the key are validated elsewhere.

use zeroize::Zeroizing;

use super::cursor::Cursor;
use super::report::Report;
use crate::model::spec::certificate::CertificateSpec;
use crate::model::spec::secret::{SealedSecret, Secret};

/// The maximum size of a PEM chain. This is enough for ten typical certificates, or for more names
/// than a public CA allows in one certificate.
const CHAIN_BYTES_MAX: usize = 64 * 1024;

/// The maximum size of a plain-text secret. An 8,192-bit RSA key uses 6.5 KiB.
const SECRET_BYTES_MAX: usize = 16 * 1024;

/// The maximum size of a sealed secret, with room for the nonce, the tag and base64 encoding.
const SEALED_BYTES_MAX: usize = 2 * SECRET_BYTES_MAX;

/// The maximum length of a digest or a key id.
const LABEL_BYTES_MAX: usize = 128;

/// Parses a `Certificate` spec.
pub(super) fn certificate(cursor: &Cursor<'_>, report: &mut Report) -> Option<CertificateSpec> {
    let object = cursor.object(&["certificate", "privateKey", "default"], &[], report)?;
    let chain = object.require("certificate", report);
    let chain = chain.and_then(|field| field.string(1..=CHAIN_BYTES_MAX, report));
    let private_key = object
        .require("privateKey", report)
        .and_then(|field| secret(&field, report));
    let is_default = object
        .get("default")
        .map_or(Some(false), |field| field.boolean(report));
    Some(CertificateSpec {
        certificate: chain?.to_owned(),
        private_key: private_key?,
        is_default: is_default?,
    })
}

/// Parses a secret in any of its three forms. Error messages never quote the secret.
pub(super) fn secret(cursor: &Cursor<'_>, report: &mut Report) -> Option<Secret> {
    if cursor.is_string() {
        let text = cursor.string(1..=SECRET_BYTES_MAX, report)?;
        return Some(Secret::Plain(Zeroizing::new(text.to_owned())));
    }
    let object = cursor.object(&["secretDigest", "sealed", "keyId"], &[], report)?;
    let digest = object.require("secretDigest", report);
    let digest = digest
        .and_then(|field| field.string(1..=LABEL_BYTES_MAX, report))
        .map(str::to_owned);
    if object.get("sealed").is_none() && object.get("keyId").is_none() {
        return digest.map(|digest| Secret::Kept { digest });
    }
    let sealed = object
        .require("sealed", report)
        .and_then(|field| field.string(1..=SEALED_BYTES_MAX, report));
    let key_id = object
        .require("keyId", report)
        .and_then(|field| field.string(1..=LABEL_BYTES_MAX, report));
    Some(Secret::Sealed(SealedSecret {
        sealed: sealed?.to_owned(),
        key_id: key_id?.to_owned(),
        digest: digest?,
    }))
}
