//! Verifies callers' JSON Web Tokens (RFC 7519, 8725).
//!
//! `jsonwebtoken` checks the header, signature and registered claims. Like the rest of the program,
//! it uses aws-lc-rs for cryptography. A valid token is cached until it expires, or until the
//! method or keys used to verify it change.

use std::sync::{Arc, Once};
use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::{hmac, signature as crypto};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, new_error};
use jsonwebtoken::signature::{self, Verifier};
use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind, Header, TokenData, Validation, decode, decode_header,
};
use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::spec::{AccessRule, ClaimRule, JwtMethod, SharedSecret, SignatureAlgorithm};
use serde_json::{Map, Value};

use super::Checks;
use super::issuer_keys::{FETCH_TIMEOUT, IssuerKeys, KeySet, LOGIN_FETCH_TIMEOUT, Provider};
use super::token_cache::{TokenCache, Verified};

/// The maximum token size. Longer tokens are rejected without being parsed.
pub(super) const TOKEN_BYTES_MAX: usize = 32 * 1024;

/// The age up to which a logout token needs no `exp`. Hydra's have none.
const LOGOUT_SECONDS_MAX: f64 = 300.0;
/// The event of a logout token.
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";
/// The reason for refusing a token whose key may only be too new for this node.
pub const UNKNOWN_KEY: &str = "the token is signed with an unknown key";

/// The use of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The token authenticates one request.
    Request,
    /// The token is an ID token from the provider's own response.
    Login,
    /// The token reports a logout.
    Logout,
}

/// The reason that a token is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenError {
    /// The token is invalid.
    Refused(&'static str),
    /// The token cannot be verified, because the issuer's keys are unavailable.
    NoKeys,
}

/// The claims of a verified token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claims(pub Arc<Value>);

impl Claims {
    /// Returns true if `wanted` tests a token's unverified address, and `rule` does not accept that by
    /// naming `email_verified`. A session has no `exp`, and its login has already made this choice.
    pub(super) fn is_unverified_for(&self, wanted: &ClaimRule, rule: &AccessRule) -> bool {
        let tests = |it: &ClaimRule, name: &str| it.claim.0.trim_start_matches('/') == name;
        tests(wanted, "email")
            && self.0.get("exp").is_some()
            && self.0.as_object().is_some_and(denies_email)
            && !rule.claims.iter().any(|it| tests(it, "email_verified"))
    }
}

/// Returns true if the provider states that it has not verified the address in `email`.
pub fn denies_email(claims: &Map<String, Value>) -> bool {
    (claims.get("email_verified")).is_some_and(|it| *it != true && *it != "true")
}

/// Verifies tokens for all workers of a node.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    known: Mutex<TokenCache>,
}

impl Checks {
    /// Verifies a token that is not part of a proxied request, and returns its claims.
    pub async fn verify_token(
        &self,
        token: &str,
        method: &Arc<JwtMethod>,
        purpose: Purpose,
    ) -> Result<Claims, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::Refused("the token is too long"));
        }
        self.tokens
            .verify(token, method, &self.issuers, purpose)
            .await
    }

    /// Returns the endpoints of the issuer of `method`, if it has any and they could be fetched.
    pub async fn provider(&self, method: &JwtMethod) -> Option<Arc<Provider>> {
        self.issuers.provider(&method.keys).await
    }
}

impl Tokens {
    /// Verifies `token` with `method` and returns its claims.
    pub(super) async fn verify(
        &self,
        token: &str,
        method: &Arc<JwtMethod>,
        issuers: &IssuerKeys,
        purpose: Purpose,
    ) -> Result<Claims, TokenError> {
        let timeout = match purpose {
            Purpose::Login => LOGIN_FETCH_TIMEOUT,
            Purpose::Request | Purpose::Logout => FETCH_TIMEOUT,
        };
        if let Some(secret) = &method.secret {
            return verify_with_secret(token, secret, method);
        }
        let mut keys = issuers.get(&method.keys);
        if let Some(keys) = &keys
            && purpose == Purpose::Request
            && let Some(claims) = self.recall(token, method, keys)
        {
            return Ok(claims);
        }
        if keys.is_none() {
            keys = issuers.newer(&method.keys, None, timeout).await;
        }
        let present = keys.ok_or(TokenError::NoKeys)?;
        let header = allowed_header(token, method)?;
        let algorithm = header.alg;
        let id = header.kid.as_deref();
        let has_key = |set: &KeySet| set.find(id, algorithm).next().is_some();
        // An unknown key id may belong to a newly rotated key.
        let keys = match has_key(&present) {
            true => present,
            false => issuers
                .newer(&method.keys, Some(&present), timeout)
                .await
                .filter(|newer| has_key(newer))
                .unwrap_or(present),
        };
        let mut outcome = Err(TokenError::Refused(UNKNOWN_KEY));
        for key in keys.find(id, algorithm) {
            outcome = verify_with(token, algorithm, &key.key, method, purpose);
            if outcome.is_ok() {
                break;
            }
        }
        let claims = outcome?;
        if purpose == Purpose::Request {
            self.remember(token, method, &keys, &claims);
        }
        Ok(claims)
    }

    fn recall(&self, token: &str, method: &Arc<JwtMethod>, keys: &KeySet) -> Option<Claims> {
        let known = self.known.lock();
        let found = known.get(token)?;
        let is_same =
            Arc::ptr_eq(&found.method, method) && found.keys == keys.digest && found.until > now();
        is_same.then(|| found.claims.clone())
    }

    fn remember(&self, token: &str, method: &Arc<JwtMethod>, keys: &KeySet, claims: &Claims) {
        let Some(expires) = claims.0.get("exp").and_then(Value::as_f64) else {
            return;
        };
        let until = (expires as u64).saturating_add(method.leeway.as_secs());
        let known = Verified {
            method: Arc::clone(method),
            keys: keys.digest,
            until,
            claims: claims.clone(),
        };
        self.known.lock().insert(token, known, now());
    }
}

pub(super) fn now() -> u64 {
    time::wall()
        .duration_since(UNIX_EPOCH)
        .unwrap_or(Duration::ZERO)
        .as_secs()
}

/// Returns the claims of a token without any check, to select a method or to explain a refusal.
pub fn unverified_claims(token: &str) -> Option<Map<String, Value>> {
    jsonwebtoken::dangerous::insecure_decode_claims(token).ok()
}

/// Returns the unverified issuer of a token, for selecting the method that verifies it.
pub(super) fn claimed_issuer(token: &str) -> Option<String> {
    let claims = unverified_claims(token)?;
    claims.get("iss")?.as_str().map(str::to_owned)
}

/// Returns the reason why the library cannot read a token's header.
fn header_error(token: &str) -> TokenError {
    let header = token
        .split('.')
        .next()
        .and_then(|it| URL_SAFE_NO_PAD.decode(it).ok());
    let header: Option<Value> = header.and_then(|it| serde_json::from_slice(&it).ok());
    TokenError::Refused(match header.as_ref().and_then(|it| it["alg"].as_str()) {
        Some("ES512") => {
            "the token's algorithm ES512 is not supported; let the issuer sign with ES256, ES384 \
             or RS256"
        }
        _ if header.as_ref().is_some_and(|it| it["enc"].is_string()) => {
            "the token is encrypted, which is not supported; let the issuer only sign it"
        }
        _ => "malformed token",
    })
}

/// Returns the token's header if `method` allows its algorithm. The kind of key decides between
/// HMAC and signatures, so a token cannot make a public key serve as a secret (RFC 8725 §2.1).
fn allowed_header(token: &str, method: &JwtMethod) -> Result<Header, TokenError> {
    let header = decode_header(token).map_err(|_| header_error(token))?;
    let mut listed = method.algorithms.iter().copied().map(library_algorithm);
    let is_listed = method.algorithms.is_empty() || listed.any(|allowed| allowed == header.alg);
    if is_listed && hmac_of(header.alg).is_some() == method.secret.is_some() {
        Ok(header)
    } else {
        Err(TokenError::Refused("the token's algorithm is not allowed"))
    }
}

fn hmac_of(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    match algorithm {
        Algorithm::HS256 => Some(hmac::HMAC_SHA256),
        Algorithm::HS384 => Some(hmac::HMAC_SHA384),
        Algorithm::HS512 => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

/// Verifies a token with a shared secret. This is fast, so the result is not cached.
fn verify_with_secret(
    token: &str,
    secret: &SharedSecret,
    method: &JwtMethod,
) -> Result<Claims, TokenError> {
    let header = allowed_header(token, method)?;
    let key = secret
        .key()
        .and_then(|key| DecodingKey::from_secret(&key).ok());
    verify_with(
        token,
        header.alg,
        &key.ok_or(TokenError::NoKeys)?,
        method,
        Purpose::Request,
    )
}

fn verify_with(
    token: &str,
    algorithm: Algorithm,
    key: &DecodingKey,
    method: &JwtMethod,
    purpose: Purpose,
) -> Result<Claims, TokenError> {
    let mut validation = Validation::new(algorithm);
    validation.leeway = method.leeway.as_secs();
    validation.validate_nbf = true;
    validation.set_issuer(&[&method.issuer]);
    // The library only validates claims that are present, so mark these as required.
    match method.audiences.is_empty() {
        true => {
            validation.validate_aud = false;
            validation.set_required_spec_claims(&["exp", "iss"]);
        }
        false => {
            validation.set_audience(&method.audiences);
            validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        }
    }
    if purpose == Purpose::Logout {
        validation.required_spec_claims.remove("exp");
    }
    if method.issuer.is_empty() {
        validation.required_spec_claims.remove("iss");
    }
    let claims = decoded(token, key, &validation)?;
    if purpose == Purpose::Logout {
        check_logout(&claims.claims).map_err(TokenError::Refused)?;
    } else if reports_event(claims.header.typ.as_deref(), &claims.claims) {
        return Err(TokenError::Refused(
            "the token reports a logout or another event, and grants no access",
        ));
    }
    Ok(Claims(Arc::new(claims.claims)))
}

/// Checks a token's signature, and the claims that `validation` names.
pub(super) fn decoded(
    token: &str,
    key: &DecodingKey,
    validation: &Validation,
) -> Result<TokenData<Value>, TokenError> {
    static PROVIDER: Once = Once::new();
    PROVIDER.call_once(|| {
        // This cannot fail, because no other code installs a provider.
        let _ = VERIFIERS.install_default();
    });
    let decoded = decode::<Value>(token, key, validation);
    decoded.map_err(|error| {
        TokenError::Refused(match error.kind() {
            ErrorKind::ExpiredSignature => "the token has expired",
            ErrorKind::ImmatureSignature => "the token is not valid yet",
            ErrorKind::InvalidSignature => "the token's signature is invalid",
            ErrorKind::InvalidAlgorithm => "the token's algorithm is not allowed",
            ErrorKind::InvalidAudience => "the token is for another audience",
            ErrorKind::InvalidIssuer => "the token is from another issuer",
            ErrorKind::MissingRequiredClaim(claim) => match claim.as_str() {
                "exp" => "the token has no valid exp claim",
                "iss" => "the token has no valid iss claim",
                _ => "the token has no valid aud claim",
            },
            _ => "malformed token",
        })
    })
}

/// Returns true for logout tokens and other security events (RFC 8417), which have the issuer, audience
/// and signature of an ID token. Some providers mark a logout only in the claims.
fn reports_event(media_type: Option<&str>, claims: &Value) -> bool {
    let subtype = media_type
        .and_then(|it| it.rsplit('/').next())
        .unwrap_or_default();
    ["logout+jwt", "secevent+jwt"]
        .iter()
        .any(|it| subtype.eq_ignore_ascii_case(it))
        || claims["events"].get(LOGOUT_EVENT).is_some()
}

/// Checks the claims that only a logout token has (OpenID Connect Back-Channel Logout §2.6).
fn check_logout(claims: &Value) -> Result<(), &'static str> {
    let has = |name| claims[name].as_str().is_some_and(|it: &str| !it.is_empty());
    if !claims["events"][LOGOUT_EVENT].is_object() {
        Err("the token reports no logout")
    } else if claims.get("nonce").is_some() {
        Err("a logout token must not have a nonce")
    } else if !has("sid") && !has("sub") {
        Err("the token has neither sid nor sub")
    } else if !claims["iat"]
        .as_f64()
        .is_some_and(|it| it <= now() as f64 + 60.0)
    {
        Err("the token has no iat, or one in the future")
    } else if !claims["exp"].is_number()
        && claims["iat"].as_f64() < Some(now() as f64 - LOGOUT_SECONDS_MAX)
    {
        Err("the token has no exp, and is older than five minutes")
    } else {
        Ok(())
    }
}

pub(super) fn library_algorithm(algorithm: SignatureAlgorithm) -> Algorithm {
    use SignatureAlgorithm::{
        ES256, ES384, EdDSA, HS256, HS384, HS512, PS256, PS384, PS512, RS256, RS384, RS512,
    };
    match algorithm {
        RS256 => Algorithm::RS256,
        RS384 => Algorithm::RS384,
        RS512 => Algorithm::RS512,
        PS256 => Algorithm::PS256,
        PS384 => Algorithm::PS384,
        PS512 => Algorithm::PS512,
        ES256 => Algorithm::ES256,
        ES384 => Algorithm::ES384,
        EdDSA => Algorithm::EdDSA,
        HS256 => Algorithm::HS256,
        HS384 => Algorithm::HS384,
        HS512 => Algorithm::HS512,
    }
}

/// A crypto provider that verifies signatures with aws-lc-rs and cannot sign.
static VERIFIERS: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(new_error(ErrorKind::UnsupportedAlgorithm)),
    verifier_factory: |algorithm, key| {
        if algorithm.family() != key.family() {
            return Err(new_error(ErrorKind::InvalidAlgorithm));
        }
        Ok(Box::new(SignatureVerifier {
            algorithm: *algorithm,
            key: key.clone(),
        }))
    },
    key_utils: KeyUtils::new_unimplemented(),
};

struct SignatureVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl Verifier<Vec<u8>> for SignatureVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        if let (Some(hash), DecodingKeyKind::SecretOrDer(key)) =
            (hmac_of(self.algorithm), self.key.kind())
        {
            let verified = hmac::verify(&hmac::Key::new(hash, key), message, signature);
            return verified.map_err(|_| signature::Error::new());
        }
        let rsa: Option<&crypto::RsaParameters> = match self.algorithm {
            // Some issuers have keys of 2047 bits. `Jwk` refuses keys that have fewer bytes.
            Algorithm::RS256 => Some(&crypto::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY),
            Algorithm::RS384 => Some(&crypto::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => Some(&crypto::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY),
            Algorithm::PS256 => Some(&crypto::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => Some(&crypto::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => Some(&crypto::RSA_PSS_2048_8192_SHA512),
            _ => None,
        };
        let verified = match (self.key.kind(), rsa) {
            (DecodingKeyKind::RsaModulusExponent { n, e }, Some(algorithm)) => {
                crypto::RsaPublicKeyComponents { n, e }.verify(algorithm, message, signature)
            }
            (DecodingKeyKind::SecretOrDer(key), None) => {
                let algorithm: &dyn crypto::VerificationAlgorithm = match self.algorithm {
                    Algorithm::ES256 => &crypto::ECDSA_P256_SHA256_FIXED,
                    Algorithm::ES384 => &crypto::ECDSA_P384_SHA384_FIXED,
                    Algorithm::EdDSA => &crypto::ED25519,
                    _ => return Err(signature::Error::new()),
                };
                crypto::UnparsedPublicKey::new(algorithm, key).verify(message, signature)
            }
            _ => return Err(signature::Error::new()),
        };
        verified.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for SignatureVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}
