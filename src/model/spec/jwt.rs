//! Tokens of callers: JSON Web Tokens (RFC 7519), and where the keys of their issuers come from.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use http::HeaderName;
use serde_json::Value;

use super::tls::ServiceTls;

/// Tokens of one issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtMethod {
    /// What `iss` has to be.
    pub issuer: Box<str>,
    /// `aud` has to have one of these; empty: any is good.
    pub audiences: Box<[Box<str>]>,
    /// Where its keys are.
    pub keys: KeySource,
    /// The signatures that are taken; empty: all that suit the keys.
    pub algorithms: Box<[SignatureAlgorithm]>,
    /// How far the clocks of issuer and gateway may differ.
    pub leeway: Duration,
    /// The token stands here; in `Authorization` behind `Bearer`.
    pub header: HeaderName,
    /// Or in this cookie.
    pub cookie: Option<Box<str>>,
    /// The query parameter for clients that cannot set headers, such as WebSockets in browsers.
    pub query_param: Option<Box<str>>,
    /// Headers that tell the backend of claims.
    pub claim_headers: Box<[(HeaderName, ClaimPath)]>,
    /// The claim that has the caller's groups.
    pub groups_claim: ClaimPath,
    /// Whether the backend sees the token.
    pub forward: bool,
}

/// Where the keys of an issuer come from. A text, so that it names them in files and metrics too.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeySource {
    /// The issuer says where (OpenID Connect Discovery).
    Issuer(Arc<str>),
    /// A JWKS at this URL.
    Url(Arc<str>),
    /// This JWKS.
    Inline(Arc<str>),
    /// An issuer or URL with its own TLS settings. It shares no keys with other settings.
    WithTls(Arc<KeySource>, IssuerTls),
}

/// The TLS settings for fetching keys. They are compared by their digest.
#[derive(Debug, Clone)]
pub struct IssuerTls {
    /// The same settings as those of a service.
    pub settings: Arc<ServiceTls>,
    /// The SHA-256 of their JSON text, in base64url.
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

/// How a token is signed (RFC 7518 3.1). `none` is not among them, and neither are shared secrets.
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
}

impl SignatureAlgorithm {
    /// All algorithms, by their names in the standard.
    pub(crate) const NAMES: [(&'static str, SignatureAlgorithm); 9] = [
        ("RS256", SignatureAlgorithm::RS256),
        ("RS384", SignatureAlgorithm::RS384),
        ("RS512", SignatureAlgorithm::RS512),
        ("PS256", SignatureAlgorithm::PS256),
        ("PS384", SignatureAlgorithm::PS384),
        ("PS512", SignatureAlgorithm::PS512),
        ("ES256", SignatureAlgorithm::ES256),
        ("ES384", SignatureAlgorithm::ES384),
        ("EdDSA", SignatureAlgorithm::EdDSA),
    ];
}

/// A claim by its name, or by a JSON pointer if it lies deeper: `/realm_access/roles`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimPath(pub Box<str>);

impl ClaimPath {
    /// The claim's value.
    pub fn of<'c>(&self, claims: &'c Value) -> Option<&'c Value> {
        let value = if self.0.starts_with('/') {
            claims.pointer(&self.0)
        } else {
            claims.get(&*self.0)
        };
        value.filter(|value| !value.is_null())
    }

    /// Whether the claim is `wanted`, or lists it.
    pub fn has(&self, claims: &Value, wanted: &str) -> bool {
        match self.of(claims) {
            Some(Value::String(text)) if text == wanted => true,
            Some(value @ (Value::Bool(_) | Value::Number(_))) => *value.to_string() == *wanted,
            _ => self.entries(claims).contains(&wanted),
        }
    }

    /// What the claim lists: the texts of a list, or the words of a scope (RFC 8693 4.2). Other texts are one entry: "Former Admins" are no "Admins".
    pub fn entries<'c>(&self, claims: &'c Value) -> Vec<&'c str> {
        match self.of(claims) {
            Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
            Some(Value::String(text))
                if matches!(self.0.rsplit('/').next(), Some("scope" | "scp")) =>
            {
                text.split_whitespace().collect()
            }
            Some(Value::String(text)) => vec![text],
            _ => Vec::new(),
        }
    }
}

impl KeySource {
    /// The URL that is asked first; `None`: nobody has to be.
    pub fn url(&self) -> Option<String> {
        match self {
            KeySource::Issuer(issuer) => Some(format!(
                "{}/.well-known/openid-configuration",
                issuer.trim_end_matches('/')
            )),
            KeySource::Url(url) => Some(url.to_string()),
            KeySource::Inline(_) => None,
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
