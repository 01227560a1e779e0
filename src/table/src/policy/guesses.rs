//! Limits how many different wrong passwords a client address may try.
//!
//! Only completed checks count as failures, and a repeated password counts only once. Each check in
//! flight reserves a slot. If the checks in flight could reach a limit by failing, further checks
//! wait for their results.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use raftgate_model::spec::client_network;
use tokio::sync::watch;

/// The number of wrong passwords that an address may try for one user within [`WINDOW`].
pub(super) const USER_FAILURES_MAX: usize = 10;
/// The number of wrong passwords that an address may try across all users within [`WINDOW`].
const ADDRESS_FAILURES_MAX: usize = 100;
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of addresses that are counted separately.
const ADDRESSES_MAX: usize = 16_384;
/// The number of records shared by all addresses beyond that maximum.
const SHARED_RECORDS: u64 = 4096;
/// The minimum time between two searches for expired records.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A keyed digest.
pub(super) type Digest = [u8; 16];
/// A channel that delivers the result of a password check.
pub(super) type PendingCheck = watch::Receiver<Option<bool>>;

/// A password that is tried for a user.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Guess {
    pub(super) user: Digest,
    pub(super) password: Digest,
}

/// The record that a client's guesses are counted in.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum GuessRecord {
    /// An address or IPv6 /64. Clients without a valid address share `None`.
    Network(Option<IpAddr>),
    /// One of the shared records, used for addresses that are first seen while the table is full.
    Shared(u64),
}

/// The decision on whether a guess may be checked.
pub(super) enum GuessDecision {
    Allowed,
    /// The same guess has failed recently.
    KnownWrong,
    /// The same guess is being checked.
    InFlight(PendingCheck),
    /// The decision depends on the result of another check.
    Behind(PendingCheck),
    /// A limit has been reached, and the client is locked out for this duration.
    Locked(Duration),
}

#[derive(Default)]
struct Record {
    /// Failed guesses and when they expire, oldest first.
    failures: Vec<(Guess, Instant)>,
    in_flight: Vec<(Guess, PendingCheck)>,
}

impl Record {
    fn expire(&mut self, now: Instant) {
        self.failures.retain(|(_, until)| *until > now);
    }

    fn is_empty(&self) -> bool {
        self.failures.is_empty() && self.in_flight.is_empty()
    }
}

/// The recent guesses of all clients. A failure is never forgotten before it expires.
#[derive(Default)]
pub(super) struct Guesses {
    records: HashMap<GuessRecord, Record>,
    swept_at: Option<Instant>,
}

impl Guesses {
    /// Returns the record that counts the guesses of `client`.
    pub(super) fn source(&mut self, client: Option<IpAddr>, now: Instant) -> GuessRecord {
        let own = GuessRecord::Network(client.map(client_network));
        if self.records.len() >= ADDRESSES_MAX
            && self.swept_at.is_none_or(|at| now >= at + SWEEP_INTERVAL)
        {
            self.swept_at = Some(now);
            self.records.retain(|_, record| {
                record.expire(now);
                !record.is_empty()
            });
        }
        if self.records.len() < ADDRESSES_MAX || self.records.contains_key(&own) {
            return own;
        }
        GuessRecord::Shared(self.records.hasher().hash_one(own) % SHARED_RECORDS)
    }

    /// Decides whether `guess` may be checked now.
    pub(super) fn admit(
        &mut self,
        source: GuessRecord,
        guess: Guess,
        now: Instant,
    ) -> GuessDecision {
        let Some(record) = self.records.get_mut(&source) else {
            return GuessDecision::Allowed;
        };
        record.expire(now);
        let mut behind = None;
        for (user, limit) in [
            (Some(guess.user), USER_FAILURES_MAX),
            (None, ADDRESS_FAILURES_MAX),
        ] {
            let counts = |other: &Guess| user.is_none_or(|user| user == other.user);
            let failures = || record.failures.iter().filter(|(other, _)| counts(other));
            let in_flight = || record.in_flight.iter().filter(|(other, _)| counts(other));
            if let Some((_, until)) = failures().nth_back(limit - 1) {
                return GuessDecision::Locked(until.saturating_duration_since(now));
            }
            if failures().count() + in_flight().count() >= limit {
                behind = behind.or(in_flight().next());
            }
        }
        if record.failures.iter().any(|(other, _)| *other == guess) {
            return GuessDecision::KnownWrong;
        }
        if let Some((_, outcome)) = record.in_flight.iter().find(|(other, _)| *other == guess) {
            return GuessDecision::InFlight(outcome.clone());
        }
        behind.map_or(GuessDecision::Allowed, |(_, outcome)| {
            GuessDecision::Behind(outcome.clone())
        })
    }

    /// Reserves a slot for a guess that is being checked.
    pub(super) fn begin(&mut self, source: GuessRecord, guess: Guess, outcome: PendingCheck) {
        self.records
            .entry(source)
            .or_default()
            .in_flight
            .push((guess, outcome));
    }

    /// Records the result of a guess and releases its slot.
    pub(super) fn finish(
        &mut self,
        source: GuessRecord,
        guess: Guess,
        is_correct: bool,
        now: Instant,
    ) {
        let record = self.records.entry(source).or_default();
        record.in_flight.retain(|(other, _)| *other != guess);
        if !is_correct {
            record.failures.push((guess, now + WINDOW));
        }
        if record.is_empty() {
            self.records.remove(&source);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// Tries a wrong password, and returns true if it was checked.
    fn fail(
        guesses: &mut Guesses,
        address: usize,
        user: usize,
        password: usize,
        now: Instant,
    ) -> bool {
        let guess = Guess {
            user: (user as u128).to_le_bytes(),
            password: (password as u128).to_le_bytes(),
        };
        let source = guesses.source(Some(Ipv4Addr::from_bits(address as u32).into()), now);
        let is_allowed = matches!(guesses.admit(source, guess, now), GuessDecision::Allowed);
        if is_allowed {
            guesses.finish(source, guess, false, now);
        }
        is_allowed
    }

    #[test]
    fn guesses_across_user_names_are_bounded_until_they_expire() {
        let mut guesses = Guesses::default();
        let now = Instant::now();
        for now in [now, now + WINDOW] {
            assert_eq!(
                (0..1000)
                    .filter(|user| fail(&mut guesses, 1, *user, 0, now))
                    .count(),
                ADDRESS_FAILURES_MAX
            );
        }
    }

    #[test]
    fn a_flood_of_addresses_clears_no_count() {
        let mut guesses = Guesses::default();
        let now = Instant::now();
        let allowed = |guesses: &mut Guesses, address, passwords: std::ops::Range<usize>| {
            passwords
                .filter(|password| fail(guesses, address, 0, *password, now))
                .count()
        };
        assert_eq!(allowed(&mut guesses, 0, 0..20), USER_FAILURES_MAX);
        for address in 2..3 * ADDRESSES_MAX {
            fail(&mut guesses, address, address, 0, now);
        }
        assert!(guesses.records.len() <= ADDRESSES_MAX + SHARED_RECORDS as usize);
        assert_eq!(allowed(&mut guesses, 0, 20..40), 0);
        assert_eq!(
            allowed(&mut guesses, 1, 0..20),
            USER_FAILURES_MAX,
            "a new address is counted too"
        );
        assert!(fail(&mut guesses, 0, 0, 0, now + WINDOW));
        assert_eq!(guesses.records.len(), 1);
    }
}
