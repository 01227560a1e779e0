//! The spec of an `ACMEIssuer`.

use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use super::settings::{DnsSettings, KeyType, PointsTo};
use crate::Name;
use crate::spec::{DnsKey, Secret, ServiceTls};

/// The parsed spec of an issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeIssuerSpec {
    /// The URL of the CA's directory.
    pub server: String,
    /// The contact address of the account.
    pub email: Option<String>,
    /// The settings for connections to the CA.
    pub tls: Arc<ServiceTls>,
    /// The CA's profile for new certificates.
    pub profile: Option<String>,
    /// The credentials of an existing customer of the CA.
    pub binding: Option<AccountBinding>,
    /// The challenges, in the order in which they are tried. Never empty.
    pub challenges: Vec<ChallengeKind>,

    /// The hosts of routes that get a certificate.
    pub routes: Option<RouteCertificates>,
    /// The limit on new orders.
    pub orders_per_hour_max: usize,
    /// The type of new certificates' keys.
    pub key_type: KeyType,
    /// The issuer that orders a certificate if this one fails until shortly before its expiry.
    pub fallback: Option<Name>,
    /// The settings for DNS-01.
    pub dns: Option<DnsSettings>,
    /// The place to which the new hosts of routes must lead.
    pub points_to: Option<PointsTo>,
}

impl AcmeIssuerSpec {
    /// Returns true if the issuer can publish DNS records, which wildcards need.
    pub fn has_dns(&self) -> bool {
        self.challenges.contains(&ChallengeKind::Dns)
    }
}

/// An external account binding (RFC 8555 §7.3.4).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountBinding {
    /// The key's ID.
    pub key_id: String,
    /// The HMAC key, in base64.
    pub key: Secret,
}

impl AccountBinding {
    /// Decodes a key. CAs publish it in both base64 alphabets, with and without padding.
    pub fn decode(key: &str) -> Option<Vec<u8>> {
        let key = key.trim().trim_end_matches('=');
        let key = key.replace('+', "-").replace('/', "_");
        URL_SAFE_NO_PAD.decode(key).ok().filter(|it| !it.is_empty())
    }
}

/// A way to prove control over a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ChallengeKind {
    /// A handshake on port 443 (RFC 8737).
    #[serde(rename = "TLS-ALPN-01")]
    TlsAlpn,
    /// A request on port 80.
    #[serde(rename = "HTTP-01")]
    Http,
    /// A TXT record.
    #[serde(rename = "DNS-01")]
    Dns,
}

/// A server that adds and removes TXT records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DnsProvider {
    /// A name server that accepts signed updates (RFC 2136).
    Updates {
        /// The server's address.
        server: SocketAddr,
        /// The key that signs the updates.
        key: DnsKey,
    },
    /// An HTTP service.
    Webhook(Webhook),
}

/// An HTTP service with the interface of lego's `httpreq` provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Webhook {
    /// The URL to which `/present` and `/cleanup` are appended.
    pub url: String,
    /// The username. If set, `token` is its password.
    pub username: Option<String>,
    /// The bearer token or the password.
    pub token: Option<Secret>,
    /// The settings for connections to the service.
    pub tls: Arc<ServiceTls>,
}

/// The settings for the certificates of routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteCertificates {
    /// The host patterns. If empty, all hosts match.
    pub hostnames: Vec<String>,
    /// The maximum number of certificates.
    pub certificates_max: usize,
}
