//! The status documents of ACME. The leader writes them, and every node serves from them.
//!
//! A certificate is identified by its CA and its hosts ([`certificate_id`]), not by a resource. A
//! resource that is deleted and recreated therefore finds its certificate again.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::spec::{ChallengeKind, SealedSecret};
use super::{Digest, Status, Timestamp};

/// The path below which a CA fetches the responses to HTTP-01 challenges (RFC 8555 §8.3).
pub(crate) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// A kind of status document, stored as JSON under its prefix and an ID.
pub(crate) trait Stored: Serialize + DeserializeOwned {
    const PREFIX: &'static str;

    fn key(id: &str) -> String {
        format!("{}{id}", Self::PREFIX)
    }

    /// Returns the document, or `None` if it is absent or this version cannot read it.
    fn read(status: &Status, id: &str) -> Option<Self> {
        serde_json::from_slice(status.get(&Self::key(id))?).ok()
    }

    /// Returns all readable documents with their IDs.
    fn all(status: &Status) -> impl Iterator<Item = (&str, Self)> {
        let documents = status.under(Self::PREFIX);
        documents.filter_map(|(id, document)| Some((id, serde_json::from_slice(document).ok()?)))
    }

    /// Returns the change that stores the document.
    fn put(&self, id: &str) -> (String, Option<Bytes>) {
        let document = serde_json::to_vec(self).unwrap_or_default();
        (Self::key(id), Some(document.into()))
    }

    /// Returns the change that removes the document.
    fn remove(id: &str) -> (String, Option<Bytes>) {
        (Self::key(id), None)
    }
}

/// Returns the ID of the documents about a certificate. `hosts` must be sorted.
pub(crate) fn certificate_id(server: &str, hosts: &[String]) -> String {
    let hosts = hosts.iter().map(String::as_bytes);
    Digest::of_parts([server.as_bytes()].into_iter().chain(hosts)).to_string()
}

/// One secret, sealed with several keys, newest first. The older copies keep it readable for nodes
/// that do not have the newest key yet.
pub(crate) type SealedCopies = Vec<SealedSecret>;

/// An account at a CA.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Account {
    /// The account's URL and private key.
    pub(crate) credentials: SealedCopies,
    /// The thumbprint of the public key, which tells an account from its replacement.
    pub(crate) thumbprint: String,
    /// The contact that the CA has.
    pub(crate) email: Option<String>,
}

impl Stored for Account {
    const PREFIX: &'static str = "acme/account/";
}

/// The last certificate that a CA issued for a set of hosts.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Issued {
    /// The CA's directory URL.
    pub(crate) server: String,
    pub(crate) hosts: Vec<String>,
    /// The chain in PEM format.
    pub(crate) chain: String,
    pub(crate) private_key: SealedCopies,
    pub(crate) issued_at: Timestamp,
}

impl Stored for Issued {
    const PREFIX: &'static str = "acme/certificate/";
}

/// An order that the CA has accepted, which any leader can finish.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Order {
    pub(crate) url: String,
    pub(crate) private_key: SealedCopies,
    pub(crate) challenges: Vec<Challenge>,
}

impl Stored for Order {
    const PREFIX: &'static str = "transient/acme/order/";
}

/// A proof of control over a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Challenge {
    pub(crate) kind: ChallengeKind,
    /// The host, without the `*.` of a wildcard.
    pub(crate) host: String,
    pub(crate) token: String,
    /// The token and the thumbprint of the account's public key (RFC 8555 §8.1).
    pub(crate) key_authorization: String,
}

/// A client's request to order a certificate now. The leader removes it when it starts the order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RenewalRequest {}

impl Stored for RenewalRequest {
    const PREFIX: &'static str = "transient/acme/renew/";
}

/// The times at which the leader acts on a certificate. They are wall-clock times, because the
/// state's clock stands still in an idle cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Schedule {
    /// The CA's directory URL.
    pub(crate) server: String,
    /// The start and end of the stored certificate's use, if there is one.
    pub(crate) validity: Option<(Timestamp, Timestamp)>,
    /// The time from which a new certificate is wanted.
    pub(crate) renew_at: Timestamp,
    /// The renewal window that the CA last suggested (RFC 9773).
    pub(crate) window: Option<(Timestamp, Timestamp)>,
    /// The time of the next query for that window, unless the CA has none.
    pub(crate) check_at: Option<Timestamp>,
    /// The end of the back-off.
    pub(crate) next_attempt: Timestamp,
    /// The revision of the issuer to which the back-off applies.
    pub(crate) issuer_revision: u64,
    /// The end of the CA's `Retry-After`.
    pub(crate) retry_after: Timestamp,
    /// The number of refusals since the last certificate.
    pub(crate) refusals: usize,
    /// The number of attempts without a result since the last result.
    pub(crate) interruptions: u32,
    /// The position in the issuer's `challenges`, which advances with each refusal.
    pub(crate) challenge: usize,
    /// The times of the orders in the last hour.
    pub(crate) orders: Vec<Timestamp>,
    /// The reason why the last attempt failed.
    pub(crate) message: Option<String>,
}

impl Stored for Schedule {
    const PREFIX: &'static str = "acme/schedule/";
}

/// The milliseconds for which an order counts toward `maxOrdersPerHour`.
pub(crate) const HOUR: u64 = 3_600_000;

/// Counts the orders of the last hour by CA.
pub(crate) fn recent_orders<'a>(
    schedules: impl Iterator<Item = &'a Schedule>,
    now: Timestamp,
) -> BTreeMap<String, usize> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for schedule in schedules {
        let recent = schedule
            .orders
            .iter()
            .filter(|at| at.plus_millis(HOUR) > now);
        *counts.entry(schedule.server.clone()).or_default() += recent.count();
    }
    counts
}

impl Schedule {
    /// Returns the time of the next attempt. A changed issuer or a client's request ends the
    /// back-off, but never a `Retry-After`.
    pub(crate) fn due(&self, issuer_revision: u64, is_requested: bool) -> Timestamp {
        let wanted = match is_requested {
            true => Timestamp::default(),
            false if issuer_revision != self.issuer_revision => self.renew_at,
            false => self.renew_at.max(self.next_attempt),
        };
        wanted.max(self.retry_after)
    }
}
