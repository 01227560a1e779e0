//! The whole spec of an `ACMEIssuer`. [`AcmeIssuerSpec`] is a released type, so its later
//! fields are here.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::spec::{AcmeIssuerSpec, DnsProvider};
use crate::Name;
use crate::spec::Secret;

/// The parsed spec of an issuer, with all fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuerSettings {
    /// The older fields. Its `dns` is empty for a provider that it cannot describe.
    pub spec: AcmeIssuerSpec,
    /// The type of new certificates' keys.
    pub key_type: KeyType,
    /// The issuer that orders a certificate if this one fails until shortly before its expiry.
    pub fallback: Option<Name>,
    /// The settings for DNS-01.
    pub dns: Option<DnsSettings>,
    /// The place to which the new hosts of routes must lead.
    pub points_to: Option<PointsTo>,
}

/// The cluster's public names and addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PointsTo {
    /// The names. Customers are advised to use the first.
    pub names: Vec<String>,
    /// The addresses, in addition to those of the names.
    pub addresses: Vec<IpAddr>,
    /// The servers that are queried. If empty, the system's are used.
    pub resolvers: Vec<SocketAddr>,
}

/// The algorithm and size of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    /// ECDSA on P-256.
    P256,
    /// ECDSA on P-384.
    P384,
    /// RSA with 2048 bits.
    Rsa2048,
    /// RSA with 3072 bits.
    Rsa3072,
    /// RSA with 4096 bits.
    Rsa4096,
}

/// The settings for DNS-01 challenges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsSettings {
    /// The server that changes the records.
    pub writer: RecordWriter,
    /// The servers that find aliases and name servers. If empty, the system's are used.
    pub resolvers: Vec<SocketAddr>,
    /// The time within which all name servers must have a record. Zero skips the check.
    pub propagation_timeout: Duration,
    /// Whether a record is written at the target of a CNAME.
    pub follows_aliases: bool,
}

/// A server that adds and removes TXT records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordWriter {
    /// A name server or a webhook.
    Own(DnsProvider),
    /// Cloudflare's API. The credentials are a token.
    Cloudflare(Hosted<Secret>),
    /// The API of Amazon Route 53.
    Route53(Hosted<AccessKey>),
}

/// An account at a DNS provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hosted<T> {
    /// The source of the credentials.
    pub credentials: Credentials<T>,
    /// The provider's ID of the zone. By default, the zone is found by its name.
    pub zone_id: Option<String>,
}

/// The source of the credentials for a DNS provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credentials<T> {
    /// The issuer has them.
    Stored {
        /// The credentials.
        secret: T,
        /// The URL of the API, if it is not the usual one.
        url: Option<String>,
    },
    /// The node's configuration has them under this name. Only it can set the URL, so that a
    /// client of the admin API cannot send them elsewhere.
    Named(String),
}

/// An access key of AWS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessKey {
    /// The key's ID.
    pub id: String,
    /// The key's secret.
    pub secret: Secret,
}
