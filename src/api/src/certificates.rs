//! The state of certificates.

use raftgate_model::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The certificates as one node sees them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateStates {
    /// The `Certificate` resources by name, followed by the certificates of routes' hosts.
    pub items: Vec<CertificateState>,
    /// The account of each `ACMEIssuer`. Empty for a client with a scope.
    pub accounts: Vec<AcmeAccount>,
}

/// An issuer's account at its CA.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AcmeAccount {
    /// The issuer's name.
    pub issuer: String,
    /// The account's URL, as CAA records need it. It is null until the first order.
    pub url: Option<String>,
    /// The end of a rate limit that pauses all orders of the issuer.
    #[schemars(extend("format" = "date-time"))]
    pub paused_until: Option<String>,
}

/// A request to replace an issuer's account with a new one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AccountReplacement {
    /// The issuer's name.
    pub issuer: String,
}

/// The response to a request to replace an account.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountReplacementResult {
    /// The number of certificates that are ordered now. The first order creates the account.
    pub orders: usize,
    /// The issuers that share the account.
    pub issuers: Vec<String>,
}

/// A `Certificate`, or the certificate that an `ACMEIssuer` obtains for the host of a route.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateState {
    /// The resource's name, or `ISSUER:HOST` for the host of a route.
    pub name: String,
    /// The resource's revision, or null for the host of a route.
    pub revision: Option<Revision>,
    /// The time of the resource's last change, or of the issuance for the host of a route.
    #[schemars(extend("format" = "date-time"))]
    pub updated_at: Option<String>,
    /// The hosts.
    pub hosts: Vec<String>,
    /// Whether the certificate is used for hosts that no other one covers.
    pub default: bool,
    /// The `ACMEIssuer`, or null if the certificate is not renewed automatically.
    pub issuer: Option<String>,
    /// `Valid`, `Expired` or `NotYetValid` if there is a certificate to serve. Otherwise `Pending`
    /// before the first result, `Failed` after a failure, `Skipped` if an order must fail or is not
    /// needed, or `Unusable` if this node cannot decrypt or read it.
    pub state: String,
    /// The expiry of the certificate that is served.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
    /// The earliest time of the next order. An order that is due may still
    /// wait for `maxOrdersPerHour`.
    #[schemars(extend("format" = "date-time"))]
    pub next_attempt_at: Option<String>,
    /// The reason why the last attempt failed, or why the certificate cannot be used.
    pub message: Option<String>,
    /// A remark that is not a failure, such as the hosts that a wildcard replaces in the order.
    pub note: Option<String>,
}

/// A request to order a certificate now.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Renewal {
    /// The name of a `Certificate` with `acme`, or the host of a route.
    pub name: String,
}

/// The response to a request to order a certificate.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RenewalResult {
    /// The certificate's name.
    pub name: String,
    /// The earliest time of the order. It is in the future if the CA has sent `Retry-After`.
    #[schemars(extend("format" = "date-time"))]
    pub next_attempt_at: String,
}
