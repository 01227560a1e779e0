//! The status documents of ACME. The leader writes them, and every node serves from them.
//!
//! A certificate is identified by its CA and its hosts ([`certificate_id`]), not by a resource. A
//! resource that is deleted and recreated therefore finds its certificate again.

mod budget;
mod dns_check;
mod names;

use serde::{Deserialize, Serialize};

pub use self::budget::{Budget, Pause};
pub use self::dns_check::{DnsCheck, DnsFault, DnsRecord};
pub use self::names::{ordered_hosts, unissuable};
pub use super::kinds::acme_issuer::providers::api_url;
pub use super::kinds::acme_issuer::settings::*;
use super::spec::{ChallengeKind, SealedSecret};
use super::{Digest, Stored, Timestamp};

/// The path below which a CA fetches the responses to HTTP-01 challenges (RFC 8555 §8.3).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Returns true if a status document with this key belongs to ACME.
pub fn is_of_acme(key: &str) -> bool {
    key.strip_prefix(crate::TRANSIENT)
        .unwrap_or(key)
        .starts_with("acme/")
}

/// Returns the ID of the documents about a certificate. `hosts` must be sorted.
pub fn certificate_id(server: &str, hosts: &[String]) -> String {
    let hosts = hosts.iter().map(String::as_bytes);
    Digest::of_parts([server.as_bytes()].into_iter().chain(hosts)).to_string()
}

/// Returns the ID under which a certificate stays in use until its successor `id` becomes valid.
pub fn predecessor_id(id: &str) -> String {
    format!("{id}-predecessor")
}

/// One secret, sealed with several keys, newest first. The older copies keep it readable for nodes
/// that do not have the newest key yet.
pub type SealedCopies = Vec<SealedSecret>;

/// An account at a CA.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AcmeAccount {
    /// The account's URL and private key.
    pub credentials: SealedCopies,
    /// The thumbprint of the public key, which tells an account from its replacement.
    pub thumbprint: String,
    /// The contact that the CA has.
    pub email: Option<String>,
}

impl Stored for AcmeAccount {
    const PREFIX: &'static str = "acme/account/";
}

/// The last certificate that a CA issued for a set of hosts.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Issued {
    /// The CA's directory URL.
    pub server: String,
    /// The hosts that were ordered.
    pub hosts: Vec<String>,
    /// The chain in PEM format.
    pub chain: String,
    /// The certificate's private key.
    pub private_key: SealedCopies,
    /// The time at which the leader received the certificate.
    pub issued_at: Timestamp,
}

impl Stored for Issued {
    const PREFIX: &'static str = "acme/certificate/";
}

/// An order that the CA has accepted, which any leader can finish.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    /// The order's URL at the CA.
    pub url: String,
    /// The private key of the future certificate.
    pub private_key: SealedCopies,
    /// The challenges that the nodes must respond to.
    pub challenges: Vec<Challenge>,
    /// The steps that are done.
    #[serde(default)]
    pub progress: Progress,
}

/// The steps of an order that are done.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Progress {
    /// The time at which the CA was asked to validate all challenges.
    pub answered_at: Option<Timestamp>,
    /// The time at which the CA was asked to issue the certificate.
    pub finalized_at: Option<Timestamp>,
    /// The time at which the CA forgets the order, if it has named one.
    pub expires_at: Option<Timestamp>,
}

impl Stored for Order {
    const PREFIX: &'static str = "transient/acme/order/";
}

/// A proof of control over a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Challenge {
    /// The way in which the CA validates the host.
    pub kind: ChallengeKind,
    /// The host, without the `*.` of a wildcard.
    pub host: String,
    /// The token that the CA chose.
    pub token: String,
    /// The token and the thumbprint of the account's public key (RFC 8555 §8.1).
    pub key_authorization: String,
}

/// The challenge that worked last for an issuer, stored under the issuer's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastChallenge {
    /// The kind of challenge.
    pub kind: ChallengeKind,
}

impl Stored for LastChallenge {
    const PREFIX: &'static str = "acme/challenge/";
}

/// A client's request to order a certificate now. The leader removes it when it starts the order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RenewalRequest {}

impl Stored for RenewalRequest {
    const PREFIX: &'static str = "transient/acme/renew/";
}

/// The times at which the leader acts on a certificate. They are wall-clock times, because the
/// state's clock stands still while nothing expires.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Schedule {
    /// The CA's directory URL.
    pub server: String,
    /// The start and end of the stored certificate's use, if there is one.
    pub validity: Option<(Timestamp, Timestamp)>,
    /// The time from which a new certificate is wanted.
    pub renew_at: Timestamp,
    /// The renewal window that the CA last suggested (RFC 9773).
    pub window: Option<(Timestamp, Timestamp)>,
    /// The time of the next query for that window, unless the CA has none.
    pub check_at: Option<Timestamp>,
    /// The end of the back-off.
    pub next_attempt: Timestamp,
    /// The revision of the issuer to which the back-off applies.
    pub issuer_revision: u64,
    /// The end of the CA's `Retry-After`.
    pub retry_after: Timestamp,
    /// The number of refusals since the last certificate.
    pub refusals: usize,
    /// The number of attempts without a result since the last result.
    pub interruptions: u32,
    /// The position in the issuer's `challenges`, which advances with each refusal.
    pub challenge: usize,
    /// The times of the orders in the last hour.
    pub orders: Vec<Timestamp>,
    /// The reason why the last attempt failed.
    pub message: Option<String>,
}

impl Stored for Schedule {
    const PREFIX: &'static str = "acme/schedule/";
}

/// The milliseconds for which an order counts toward `maxOrdersPerHour`.
pub const HOUR: u64 = 3_600_000;
/// The milliseconds of the longest `Retry-After`. Let's Encrypt's longest limit lasts a week.
pub const RETRY_AFTER_MAX: u64 = 7 * 24 * HOUR;
/// The milliseconds of the longest back-off.
pub const BACKOFF_MAX: u64 = 6 * HOUR;

/// Returns true if `time` lies more than `delay` and a few minutes in the future.
fn is_beyond(time: Timestamp, delay: u64, now: Timestamp) -> bool {
    time > now.plus_millis(delay + HOUR / 6)
}

impl Schedule {
    /// Returns true if an order at that time is a due renewal, which `maxOrdersPerHour` does not count. An order
    /// that repeats a refused one does count.
    pub fn is_exempt_at(&self, time: Timestamp) -> bool {
        let is_valid = self.validity.is_some_and(|(_, end)| time < end);
        is_valid && self.renew_at <= time && self.refusals == 0
    }

    /// Returns the schedule without the times that only a wrong clock can have written.
    #[must_use]
    pub fn plausible_at(mut self, now: Timestamp) -> Schedule {
        let reset = |time: &mut Timestamp, delay| {
            if is_beyond(*time, delay, now) {
                *time = Timestamp::default();
            }
        };
        reset(&mut self.next_attempt, BACKOFF_MAX);
        reset(&mut self.retry_after, RETRY_AFTER_MAX);
        self.check_at
            .iter_mut()
            .for_each(|time| reset(time, 24 * HOUR));
        self.orders.retain(|time| !is_beyond(*time, 0, now));
        if self
            .validity
            .is_some_and(|(start, _)| is_beyond(start, 24 * HOUR, now))
        {
            self.renew_at = Timestamp::default();
        }
        self
    }

    /// The number of interrupted attempts after which a failure no longer counts as brief.
    pub const INTERRUPTIONS_MAX: u32 = 5;

    /// Returns true if the CA has refused the certificate, or several attempts had no result.
    pub fn is_failing(&self) -> bool {
        self.refusals > 0 || self.interruptions >= Schedule::INTERRUPTIONS_MAX
    }

    /// Returns the time of the next attempt. A changed issuer or a client's request ends the
    /// back-off, but never a `Retry-After`.
    pub fn due(&self, issuer_revision: u64, is_requested: bool) -> Timestamp {
        let wanted = match is_requested {
            true => Timestamp::default(),
            false if issuer_revision != self.issuer_revision => self.renew_at,
            false => self.renew_at.max(self.next_attempt),
        };
        wanted.max(self.retry_after)
    }
}
