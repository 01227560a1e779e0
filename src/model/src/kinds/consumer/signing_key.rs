//! The keys with which a consumer signs its own tokens.

use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::PublicKey;

use crate::kinds::policy::parse::jwt::{ENCODINGS, shared_secret};
use crate::pem;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Protection, Type};
use crate::spec::SignatureAlgorithm::{self, ES256, ES384, EdDSA, HS256, HS384, HS512};
use crate::spec::SignatureAlgorithm::{PS256, PS384, PS512, RS256, RS384, RS512};
use crate::spec::{KeyMaterial, SharedSecret, TokenSubject};

/// The issuer under which a signing key is among its consumer's subjects, and so in the index of all credentials.
const OWN_ISSUER: &str = "\0signing key";

/// A key that proves a consumer's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SigningKey {
    /// The value by which a token names the key.
    pub issuer: Box<str>,
    /// The only accepted algorithm.
    pub algorithm: SignatureAlgorithm,
    /// The key.
    pub key: VerifyingKey,
}

/// The part of a signing key that the gateway has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VerifyingKey {
    /// A secret for HMAC.
    Secret(SharedSecret),
    /// A public key.
    Public(KeyMaterial),
}

impl SigningKey {
    /// The start of a key's description in logs, which continues with a space and the key's `issuer`.
    pub const NOUN: &'static str = "signing key";

    /// Returns the subject under which the owner of the key with this `issuer` is found.
    pub fn subject(issuer: &str) -> TokenSubject {
        TokenSubject {
            issuer: OWN_ISSUER.into(),
            subject: issuer.into(),
        }
    }

    /// Returns true for the results of [`SigningKey::subject`].
    pub fn is_subject(subject: &TokenSubject) -> bool {
        &*subject.issuer == OWN_ISSUER
    }
}

pub(super) fn field(entries_max: usize) -> Field {
    let key = Type::object([
        Field::required(
            "issuer",
            Type::text(256),
            "The value of `iss` in the consumer's tokens, which selects this key. Kong calls it `key`.",
        ),
        Field::new(
            "secret",
            Type::Secret(Protection::Sealed),
            "The shared secret, with at least 32 bytes.",
        ),
        Field::new(
            "secretEncoding",
            Type::choice(&ENCODINGS),
            "`Base64` if the consumer decodes the secret before it signs.",
        )
        .or("Text"),
        Field::new(
            "publicKey",
            Type::text(16 * 1024),
            "A public key or a certificate in PEM, instead of `secret`.",
        ),
        Field::new(
            "algorithm",
            Type::choice(&SignatureAlgorithm::NAMES),
            "The only accepted algorithm. Defaults to `HS256` for a secret, to `RS256` for an RSA key, and else to \
             that of the key's curve.",
        ),
        super::fields::expires_at(),
    ]);
    let doc = "The keys with which the consumer signs tokens for `consumerJwt`. If the list is omitted, the stored \
               keys are kept.";
    Field::new(
        "signingKeys",
        key.respelled_by(super::expiry::respell).list(entries_max),
        doc,
    )
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<SigningKey> {
    let object = cursor.object(report)?;
    let issuer = object.string("issuer", report);
    object.optional("expiresAt", |field| {
        field.read(super::expiry::parse, report)
    });
    let public = object.optional("publicKey", |field| field.read(public_key, report));
    let key = match (shared_secret(&object, report)?, public?) {
        (Some(secret), None) => VerifyingKey::Secret(secret),
        (None, Some(material)) => VerifyingKey::Public(material),
        _ => return cursor.check(report, Err("must have either `secret` or `publicKey`")),
    };
    let suitable: &[_] = match &key {
        VerifyingKey::Secret(_) => &[HS256, HS384, HS512],
        VerifyingKey::Public(KeyMaterial::Rsa { .. }) => {
            &[RS256, RS384, RS512, PS256, PS384, PS512]
        }
        VerifyingKey::Public(KeyMaterial::EllipticCurve(point)) if point.len() == 65 => &[ES256],
        VerifyingKey::Public(KeyMaterial::EllipticCurve(_)) => &[ES384],
        VerifyingKey::Public(KeyMaterial::Ed25519(_)) => &[EdDSA],
    };
    let algorithm = object.optional("algorithm", |field| {
        let named = Some(field.choice(&SignatureAlgorithm::NAMES, report)?)
            .filter(|named| suitable.contains(named));
        field.check(
            report,
            named.ok_or_else(|| format!("does not match the key; valid values are {suitable:?}")),
        )
    });
    Some(SigningKey {
        issuer: issuer?.into(),
        algorithm: algorithm?.unwrap_or(suitable[0]),
        key,
    })
}

/// Reads the key in a `PUBLIC KEY` or `CERTIFICATE` block.
fn public_key(text: &str) -> Result<KeyMaterial, String> {
    if text.contains("PRIVATE KEY") {
        return Err("is a private key, which only the consumer may have; use `openssl pkey -pubout -in FILE`".into());
    }
    let blocks = |label| pem::blocks(text.as_bytes(), label).map_err(|error| error.to_string());
    let [keys, certificates] = [blocks("PUBLIC KEY")?, blocks("CERTIFICATE")?];
    let info = match (&keys[..], certificates.first()) {
        ([key], None) => SubjectPublicKeyInfo::from_der(key)
            .ok()
            .map(|(_, info)| info),
        ([], Some(der)) => X509Certificate::from_der(der)
            .ok()
            .map(|(_, parsed)| parsed.tbs_certificate.subject_pki),
        _ => None,
    };
    let info = info.ok_or(
        "must have one block `BEGIN PUBLIC KEY`, as `openssl pkey -pubout -in FILE` prints it",
    )?;
    let unpadded =
        |number: &[u8]| Vec::from_iter(number.iter().copied().skip_while(|byte| *byte == 0));
    let curve = info
        .algorithm
        .parameters
        .as_ref()
        .and_then(|parameters| parameters.as_oid().ok());
    let bytes = info.subject_public_key.data.to_vec();
    match (
        info.parsed(),
        curve.map(|curve| curve.to_id_string()).as_deref(),
        bytes.len(),
    ) {
        (Ok(PublicKey::RSA(key)), ..) if (256..=1024).contains(&unpadded(key.modulus).len()) => {
            Ok(KeyMaterial::Rsa {
                modulus: unpadded(key.modulus),
                exponent: unpadded(key.exponent),
            })
        }
        // These are P-256 and P-384.
        (_, Some("1.2.840.10045.3.1.7"), 65) | (_, Some("1.3.132.0.34"), 97) => {
            Ok(KeyMaterial::EllipticCurve(bytes))
        }
        (.., 32) if info.algorithm.algorithm == OID_SIG_ED25519 => Ok(KeyMaterial::Ed25519(bytes)),
        _ => Err(
            "must be an RSA key of 2048 to 8192 bits, or a key on P-256, P-384 or Ed25519"
                .to_owned(),
        ),
    }
}
