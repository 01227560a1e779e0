//! Settings for authenticating callers with JSON Web Tokens (RFC 7519), and the sources of issuers'
//! keys.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use http::HeaderName;
use serde_json::Value;

use crate::spec::{ServiceTls, SharedSecret};

/// The settings for accepting tokens from one issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtMethod {
    /// The required value of the `iss` claim.
    pub issuer: Box<str>,
    /// The accepted values of the `aud` claim. An empty list accepts any audience.
    pub audiences: Box<[Box<str>]>,
    /// The source of the issuer's public keys.
    pub keys: KeySource,
    /// The secret that the issuer signs with, instead of a private key.
    pub secret: Option<SharedSecret>,
    /// The accepted signature algorithms. An empty list accepts any algorithm that is compatible
    /// with the keys.
    pub algorithms: Box<[SignatureAlgorithm]>,
    /// The tolerated clock skew between the issuer and the gateway.
    pub leeway: Duration,
    /// The header that carries the token. In `Authorization`, the token follows `Bearer`.
    pub header: HeaderName,
    /// A cookie that may carry the token instead of the header.
    pub cookie: Option<Box<str>>,
    /// The query parameter for clients that cannot set headers, such as WebSockets in browsers.
    pub query_param: Option<Box<str>>,
    /// The headers that pass claims to the backend.
    pub claim_headers: Box<[(HeaderName, ClaimPath)]>,
    /// The claim that lists the caller's groups.
    pub groups_claim: ClaimPath,
    /// Whether the token is forwarded to the backend.
    pub forward: bool,
}

/// The source of an issuer's keys. The source is kept as text, so that it can also identify the
/// keys in files and metrics.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeySource {
    /// The issuer's URL, which is used to locate the JWKS via OpenID Connect Discovery.
    Issuer(Arc<str>),
    /// A JWKS at this URL.
    Url(Arc<str>),
    /// A JWKS that is given inline.
    Inline(Arc<str>),
    /// No public keys, because the issuer has a [`JwtMethod::secret`].
    Secret,
    /// An issuer or URL with custom TLS settings. Its keys are not shared with sources that have
    /// other settings.
    WithTls(Arc<KeySource>, IssuerTls),
}

/// The TLS settings for fetching keys. They are compared by their digest.
#[derive(Debug, Clone)]
pub struct IssuerTls {
    /// The TLS settings, in the same form as for a service.
    pub settings: Arc<ServiceTls>,
    /// The SHA-256 of the settings' JSON text, in base64url.
    pub digest: Arc<str>,
}

impl PartialEq for IssuerTls {
    fn eq(&self, other: &IssuerTls) -> bool {
        self.digest == other.digest
    }
}

impl Eq for IssuerTls {}

impl PartialOrd for IssuerTls {
    fn partial_cmp(&self, other: &IssuerTls) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for IssuerTls {
    fn cmp(&self, other: &IssuerTls) -> Ordering {
        self.digest.cmp(&other.digest)
    }
}

impl Hash for IssuerTls {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest.hash(state);
    }
}

/// A token signature algorithm (RFC 7518 §3.1). `none` is not supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of the standard")]
pub enum SignatureAlgorithm {
    RS256,
    RS384,
    RS512,
    PS256,
    PS384,
    PS512,
    ES256,
    ES384,
    EdDSA,
    HS256,
    HS384,
    HS512,
}

impl SignatureAlgorithm {
    /// All algorithms, by their names in the standard.
    pub(crate) const NAMES: [(&'static str, SignatureAlgorithm); 12] = [
        ("RS256", SignatureAlgorithm::RS256),
        ("RS384", SignatureAlgorithm::RS384),
        ("RS512", SignatureAlgorithm::RS512),
        ("PS256", SignatureAlgorithm::PS256),
        ("PS384", SignatureAlgorithm::PS384),
        ("PS512", SignatureAlgorithm::PS512),
        ("ES256", SignatureAlgorithm::ES256),
        ("ES384", SignatureAlgorithm::ES384),
        ("EdDSA", SignatureAlgorithm::EdDSA),
        ("HS256", SignatureAlgorithm::HS256),
        ("HS384", SignatureAlgorithm::HS384),
        ("HS512", SignatureAlgorithm::HS512),
    ];

    /// Returns true if the algorithm uses a shared secret instead of a public key.
    pub(crate) fn is_hmac(self) -> bool {
        use SignatureAlgorithm::{HS256, HS384, HS512};
        matches!(self, HS256 | HS384 | HS512)
    }
}

/// The name of a claim, or a JSON pointer to a nested claim such as `/realm_access/roles`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimPath(pub Box<str>);

impl ClaimPath {
    /// Returns the claim's value, unless it is absent or null.
    pub fn of<'c>(&self, claims: &'c Value) -> Option<&'c Value> {
        let value = if self.0.starts_with('/') {
            claims.pointer(&self.0)
        } else {
            claims.get(&*self.0)
        };
        value.filter(|value| !value.is_null())
    }

    /// Returns true if the claim lists a token's scopes.
    pub fn is_scope(&self) -> bool {
        matches!(self.0.rsplit('/').next(), Some("scope" | "scp"))
    }

    /// Returns true if the claim equals `wanted` or is a list that contains it.
    pub fn has(&self, claims: &Value, wanted: &str) -> bool {
        match self.of(claims) {
            Some(Value::String(text)) if text == wanted => true,
            Some(value @ (Value::Bool(_) | Value::Number(_))) => *value.to_string() == *wanted,
            _ => self.entries(claims).contains(&wanted),
        }
    }

    /// Returns the strings of an array claim, or the words of a scope claim (RFC 8693 §4.2). Any
    /// other string is a single entry, so "Former Admins" does not match "Admins".
    pub fn entries<'c>(&self, claims: &'c Value) -> Vec<&'c str> {
        match self.of(claims) {
            Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
            Some(Value::String(text)) if self.is_scope() => text.split_whitespace().collect(),
            Some(Value::String(text)) => vec![text],
            _ => Vec::new(),
        }
    }
}

impl KeySource {
    /// Returns the first URL to fetch, or `None` if nothing is fetched.
    pub fn url(&self) -> Option<String> {
        match self {
            KeySource::Issuer(issuer) => Some(format!(
                "{}/.well-known/openid-configuration",
                issuer.trim_end_matches('/')
            )),
            KeySource::Url(url) => Some(url.to_string()),
            KeySource::Inline(_) | KeySource::Secret => None,
            KeySource::WithTls(source, _) => source.url(),
        }
    }

    /// Returns the TLS settings, or `None` if the defaults apply.
    pub fn tls(&self) -> Option<&IssuerTls> {
        match self {
            KeySource::WithTls(_, tls) => Some(tls),
            _ => None,
        }
    }
}
