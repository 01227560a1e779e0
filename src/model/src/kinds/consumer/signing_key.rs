//! The keys with which a consumer signs its own tokens.

use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::{PublicKey, RSAPublicKey};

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
        )
        .with_new_values(|key| {
            key.as_str()
                .is_some_and(|text| text.contains(pem::RSA_PUBLIC_KEY))
        }),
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

/// Reads the key in a `PUBLIC KEY`, `RSA PUBLIC KEY` or `CERTIFICATE` block.
fn public_key(text: &str) -> Result<KeyMaterial, String> {
    if text.contains("PRIVATE KEY") {
        return Err("is a private key, which only the consumer may have; use `openssl pkey -pubout -in FILE`".into());
    }
    let blocks = |label| pem::blocks(text.as_bytes(), label).map_err(|error| error.to_string());
    let keys = blocks("PUBLIC KEY")?;
    let rsa_keys = blocks(pem::RSA_PUBLIC_KEY)?;
    let certificates = blocks("CERTIFICATE")?;
    let material = match (&keys[..], &rsa_keys[..], certificates.first()) {
        ([der], [], None) => SubjectPublicKeyInfo::from_der(der).map(|(_, info)| of_info(&info)),
        ([], [der], None) => RSAPublicKey::from_der(der).map(|(_, key)| of_rsa(&key)),
        ([], [], Some(der)) => {
            X509Certificate::from_der(der).map(|(_, parsed)| of_info(parsed.public_key()))
        }
        _ => {
            let blocks = "`BEGIN PUBLIC KEY`, `BEGIN RSA PUBLIC KEY` or `BEGIN CERTIFICATE`";
            return Err(format!("must have one block {blocks}"));
        }
    };
    let material = material.map_err(|_| "has a damaged block; copy the key again")?;
    material.ok_or_else(|| {
        "must be an RSA key of 2048 to 8192 bits, or a key on P-256, P-384 or Ed25519".to_owned()
    })
}

fn of_info(info: &SubjectPublicKeyInfo<'_>) -> Option<KeyMaterial> {
    let parameters = info.algorithm.parameters.as_ref();
    let curve = parameters.and_then(|parameters| Some(parameters.as_oid().ok()?.to_id_string()));
    let bytes = info.subject_public_key.data.to_vec();
    match (info.parsed(), curve.as_deref(), bytes.len()) {
        (Ok(PublicKey::RSA(key)), ..) => of_rsa(&key),
        // These are P-256 and P-384.
        (_, Some("1.2.840.10045.3.1.7"), 65) | (_, Some("1.3.132.0.34"), 97) => {
            Some(KeyMaterial::EllipticCurve(bytes))
        }
        (.., 32) if info.algorithm.algorithm == OID_SIG_ED25519 => {
            Some(KeyMaterial::Ed25519(bytes))
        }
        _ => None,
    }
}

fn of_rsa(key: &RSAPublicKey<'_>) -> Option<KeyMaterial> {
    let unpadded =
        |number: &[u8]| Vec::from_iter(number.iter().copied().skip_while(|byte| *byte == 0));
    let modulus = unpadded(key.modulus);
    let exponent = unpadded(key.exponent);
    let has_usable_size = (256..=1024).contains(&modulus.len());
    has_usable_size.then_some(KeyMaterial::Rsa { modulus, exponent })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Kind;
    use crate::limits::LEVEL_OF_0_8;
    use crate::schema::walk::feature_level;

    /// One key, as `openssl rsa` prints it with `-pubout` and with `-RSAPublicKey_out`.
    const FORMS: [&str; 2] = [
        "\
-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEArDIlePMvFeAEqtORzfWI
FETD3jdfjCyahO9kvKvF6tPAy/Jk86/WlMKDfdB9kN6N2Of3Q4oyvNrL/g4mhfkE
tm2ougqhPb340x9TbYdYEgsavDPINlqANtLhiNxQG9pj5wF+Ke8Bmraxmw94ZFuK
8b1XN2Wj7b+5W3WULZpJ1R4Rua69ulozpjFrpGVL/hUwgsbdZqgyCrDXbhLRGiuN
QDrj2QAM4Bsde+cZmu6cybRW2S/RmOdWb9/34q39u+Ub26Gph2SRM9DVBSQzGb21
8PyPEibmAFwHpW2LOpKgxNGxmb+k2q2dZhHwmHmq+hBiVax3XNebFghBA42s7+qU
kQIDAQAB
-----END PUBLIC KEY-----
",
        "\
-----BEGIN RSA PUBLIC KEY-----
MIIBCgKCAQEArDIlePMvFeAEqtORzfWIFETD3jdfjCyahO9kvKvF6tPAy/Jk86/W
lMKDfdB9kN6N2Of3Q4oyvNrL/g4mhfkEtm2ougqhPb340x9TbYdYEgsavDPINlqA
NtLhiNxQG9pj5wF+Ke8Bmraxmw94ZFuK8b1XN2Wj7b+5W3WULZpJ1R4Rua69uloz
pjFrpGVL/hUwgsbdZqgyCrDXbhLRGiuNQDrj2QAM4Bsde+cZmu6cybRW2S/RmOdW
b9/34q39u+Ub26Gph2SRM9DVBSQzGb218PyPEibmAFwHpW2LOpKgxNGxmb+k2q2d
ZhHwmHmq+hBiVax3XNebFghBA42s7+qUkQIDAQAB
-----END RSA PUBLIC KEY-----
",
    ];

    #[test]
    fn a_key_in_pkcs1_is_accepted_once_all_members_can_read_it() {
        let [usual, pkcs1] = FORMS.map(|text| public_key(text).unwrap());
        assert_eq!(usual, pkcs1);
        let needs_raise = FORMS.map(|text| {
            let spec = json!({"signingKeys": [{"issuer": "a", "publicKey": text}]});
            feature_level(Kind::Consumer, spec.to_string().as_bytes()) == LEVEL_OF_0_8
        });
        assert_eq!(needs_raise, [false, true]);
    }
}
