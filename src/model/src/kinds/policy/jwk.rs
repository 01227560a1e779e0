//! Reads the public keys of token issuers (RFC 7517, RFC 7518 §6, RFC 8037).
//!
//! Issuers often deviate from the standard encoding, so the parser accepts base64 padding, both
//! base64 alphabets, and numbers with too many or too few leading zeros.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use thiserror::Error;

use crate::spec::SignatureAlgorithm::{
    self, ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512,
};

/// A key that can verify tokens.
#[derive(Debug)]
pub struct Jwk {
    /// The `kid`, if the key has one.
    pub id: Option<String>,
    /// The public key.
    pub material: KeyMaterial,
    /// The algorithms that the key may be used with. Never empty.
    pub algorithms: Vec<SignatureAlgorithm>,
}

/// A public key in the form that aws-lc-rs expects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyMaterial {
    /// Big-endian numbers without leading zeros.
    Rsa {
        /// The `n` of the key.
        modulus: Vec<u8>,
        /// The `e` of the key.
        exponent: Vec<u8>,
    },
    /// An uncompressed point (SEC 1 2.3.3).
    EllipticCurve(Vec<u8>),
    /// The 32 bytes of the key (RFC 8037).
    Ed25519(Vec<u8>),
}

/// The reason why a key cannot verify tokens.
#[derive(Debug, Error)]
pub enum JwkError {
    /// The key is not for signatures.
    #[error("`use` must be \"sig\"")]
    Use,
    /// An Ed25519 key is malformed.
    #[error("`x` must be 32 bytes in base64url")]
    Edwards,
    /// The type or curve is not supported.
    #[error("`kty` must be RSA, EC with `crv` P-256 or P-384, or OKP with `crv` Ed25519")]
    Type,
    /// The algorithm does not match the type.
    #[error("`alg` must be a signature algorithm for this type of key")]
    Algorithm,
    /// An RSA modulus is malformed, too short or too long.
    #[error("`n` must be a modulus of 2048 to 8192 bits in base64url")]
    Modulus,
    /// An RSA exponent is malformed.
    #[error("`e` must be an exponent in base64url")]
    Exponent,
    /// A point on a curve is malformed.
    #[error("`x` and `y` must be base64url-encoded coordinates on the curve")]
    Point,
}

impl Jwk {
    /// Reads one JWKS entry.
    pub fn read(key: &Value) -> Result<Jwk, JwkError> {
        let text = |name| key.get(name).and_then(Value::as_str);
        if text("use").is_some_and(|purpose| purpose != "sig") {
            return Err(JwkError::Use);
        }
        let (material, mut algorithms) = match (text("kty"), text("crv")) {
            (Some("RSA"), _) => (rsa(key)?, vec![RS256, RS384, RS512, PS256, PS384, PS512]),
            (Some("EC"), Some("P-256")) => (point(key, 32)?, vec![ES256]),
            (Some("EC"), Some("P-384")) => (point(key, 48)?, vec![ES384]),
            (Some("OKP"), Some("Ed25519")) => {
                let point = bytes(key, "x")
                    .filter(|point| point.len() == 32)
                    .ok_or(JwkError::Edwards)?;
                (KeyMaterial::Ed25519(point), vec![EdDSA])
            }
            _ => {
                return Err(JwkError::Type);
            }
        };
        if let Some(named) = text("alg") {
            let named = SignatureAlgorithm::NAMES
                .iter()
                .find(|(name, _)| *name == named);
            algorithms.retain(|algorithm| named.is_some_and(|(_, named)| named == algorithm));
        }
        if algorithms.is_empty() {
            return Err(JwkError::Algorithm);
        }
        Ok(Jwk {
            id: text("kid").map(str::to_owned),
            material,
            algorithms,
        })
    }
}

fn rsa(key: &Value) -> Result<KeyMaterial, JwkError> {
    let modulus = number(key, "n").filter(|modulus| (256..=1024).contains(&modulus.len()));
    let exponent = number(key, "e").filter(|exponent| !exponent.is_empty());
    Ok(KeyMaterial::Rsa {
        modulus: modulus.ok_or(JwkError::Modulus)?,
        exponent: exponent.ok_or(JwkError::Exponent)?,
    })
}

fn point(key: &Value, width: usize) -> Result<KeyMaterial, JwkError> {
    let mut point = vec![4];
    for name in ["x", "y"] {
        let coordinate =
            number(key, name).filter(|coordinate| (1..=width).contains(&coordinate.len()));
        let coordinate = coordinate.ok_or(JwkError::Point)?;
        point.resize(point.len() + width - coordinate.len(), 0);
        point.extend(coordinate);
    }
    Ok(KeyMaterial::EllipticCurve(point))
}

fn number(key: &Value, name: &str) -> Option<Vec<u8>> {
    Some(
        bytes(key, name)?
            .into_iter()
            .skip_while(|byte| *byte == 0)
            .collect(),
    )
}

fn bytes(key: &Value, name: &str) -> Option<Vec<u8>> {
    let text = key.get(name)?.as_str()?.trim_end_matches('=');
    URL_SAFE_NO_PAD
        .decode(text.replace('+', "-").replace('/', "_"))
        .ok()
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;

    use super::*;

    #[test]
    fn coordinates_are_padded_or_trimmed_to_the_curve_width() {
        let long = [&[0][..], &[0xfb; 32]].concat();
        let key = json!({"kty": "EC", "crv": "P-256", "x": STANDARD.encode(long), "y": STANDARD.encode([7; 31])});
        let point = [&[4][..], &[0xfb; 32], &[0], &[7; 31]].concat();
        assert_eq!(
            Jwk::read(&key).unwrap().material,
            KeyMaterial::EllipticCurve(point)
        );
    }
}
