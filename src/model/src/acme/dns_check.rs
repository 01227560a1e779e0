//! The result of checking a new host's DNS records before its first order.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{HOUR, Stored};
use crate::Timestamp;

/// The milliseconds between checks, each with the age up to which it applies.
const INTERVALS: [(u64, u64); 2] = [(20_000, HOUR), (300_000, 24 * HOUR)];

/// One record in the DNS.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct DnsRecord {
    /// The whole name, without the final dot.
    pub name: String,
    /// `A`, `AAAA`, `CNAME` or `CAA`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The value, as in a zone's file.
    pub value: String,
}

impl fmt::Display for DnsRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.name, self.kind, self.value)
    }
}

/// The reason why a host is not ordered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DnsFault {
    /// The problem and its fix, for the domain's owner.
    pub message: String,
    /// The records that are in the DNS.
    pub found: Vec<DnsRecord>,
    /// The records that the owner should set.
    pub needed: Vec<DnsRecord>,
    /// The error of a lookup, which may name internal servers.
    pub error: Option<String>,
    /// Whether the issuer's `pointsTo` or its resolvers are at fault, and not the domain.
    pub is_own: bool,
}

/// The last result of a host's checks. It is written only when it changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DnsCheck {
    /// The time of the check that has passed, or else of the first one that has failed.
    pub since: Timestamp,
    /// The revision of the issuer to which the result applies.
    pub issuer_revision: u64,
    /// The fault, unless the check has passed.
    pub fault: Option<DnsFault>,
    /// The challenge with which the check probes foreign addresses. If the check has passed with one, the host is
    /// behind a proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<super::Challenge>,
}

impl Stored for DnsCheck {
    const PREFIX: &'static str = "transient/acme/dns/";
}

impl DnsCheck {
    /// Returns the time of the first check after `time`. It follows from `since`, so every node can state it.
    pub fn next_after(&self, time: Timestamp) -> Timestamp {
        let age = time.0.saturating_sub(self.since.0);
        let interval = INTERVALS
            .iter()
            .find(|(_, until)| age < *until)
            .map_or(HOUR, |(interval, _)| *interval);
        time.plus_millis(interval - age % interval)
    }
}
