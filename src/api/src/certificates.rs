//! The state of certificates.

use raftgate_model::Revision;
use raftgate_model::acme::DnsRecord;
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
    /// before the first result, `WaitingForDns` until the host's records are right, `Failed` after a failure,
    /// `Skipped` if an order must fail or is not
    /// needed, or `Unusable` if this node cannot decrypt or read it.
    pub state: String,
    /// The expiry of the certificate that is served.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
    /// The time of the next order, or of the next check of the DNS records.
    #[schemars(extend("format" = "date-time"))]
    pub next_attempt_at: Option<String>,
    /// The event for which that attempt waits, as a phrase.
    pub waits_for: Option<String>,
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
    /// The time of the order, or of the check of the DNS records that precedes it.
    #[schemars(extend("format" = "date-time"))]
    pub next_attempt_at: String,
    /// The event for which that attempt waits, as a phrase.
    pub waits_for: String,
}

/// The state of a route's host, which an application can show to the domain's owner.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Domain {
    /// The host, in ASCII.
    pub host: String,
    /// `Served` with a valid certificate. Otherwise `WaitingForDns`, `Ordering`, `Failed`, or `Unmanaged` if no
    /// issuer selects the host.
    pub state: String,
    /// The state and the next step, in sentences for the domain's owner.
    pub message: String,
    /// With `WaitingForDns`, the records that are in the DNS.
    pub found: Vec<DnsRecord>,
    /// With `WaitingForDns`, the records to set.
    pub needed: Vec<DnsRecord>,
    /// The expiry of the certificate that is served.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
    /// The time of the next check or order.
    #[schemars(extend("format" = "date-time"))]
    pub next_attempt_at: Option<String>,
    /// The event for which that attempt waits, as a phrase for the operator.
    pub waits_for: Option<String>,
    /// The last error, for the operator. It may name internal servers.
    pub cause: Option<String>,
    /// With `wait=live`, whether every member serves the certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<bool>,
}
