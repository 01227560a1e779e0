//! The requests of each consumer since the node started, by credential.

use std::collections::HashMap;

use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_model::{Name, Timestamp};

use super::RequestRecords;

/// The number of consumers above which the half that has been idle longest is forgotten.
const CONSUMERS_MAX: usize = 100_000;
/// The maximum number of credentials of one consumer.
const CREDENTIALS_MAX: usize = 64;

/// The description, the number of requests and the last use of each credential.
pub type CredentialUses = Vec<(Box<str>, u64, Timestamp)>;

pub(super) type ConsumerUses = Mutex<HashMap<Name, CredentialUses>>;

/// One worker's requests that it has not passed on yet, so that a request needs no lock.
#[derive(Debug, Default)]
pub struct PendingUses(HashMap<Name, CredentialUses, foldhash::fast::RandomState>);

fn add(uses: &mut CredentialUses, credential: &str, count: u64, at: Timestamp) {
    match uses.iter_mut().find(|(own, ..)| **own == *credential) {
        Some((_, total, last)) => (*total, *last) = (*total + count, at),
        None => {
            let oldest = uses.iter().position_min_by_key(|(.., last)| *last);
            if let Some(oldest) = oldest.filter(|_| uses.len() == CREDENTIALS_MAX) {
                uses.swap_remove(oldest);
            }
            uses.push((credential.into(), count, at));
        }
    }
}

impl PendingUses {
    /// Counts a request.
    pub fn note(&mut self, consumer: &Name, credential: &str) {
        add(
            self.0.entry(consumer.clone()).or_default(),
            credential,
            1,
            Timestamp(0),
        );
    }

    /// Passes the counts on to the node's totals.
    pub fn flush(&mut self, records: &RequestRecords, now: Timestamp) {
        if self.0.is_empty() {
            return;
        }
        let mut all = records.consumer_uses.lock();
        if all.len() >= CONSUMERS_MAX {
            let last_use = |uses: &CredentialUses| uses.iter().map(|(.., last)| *last).max();
            let median = all
                .values()
                .map(last_use)
                .sorted_unstable()
                .nth(CONSUMERS_MAX / 2)
                .flatten();
            all.retain(|_, uses| last_use(uses) > median);
        }
        for (consumer, uses) in self.0.drain() {
            let totals = all.entry(consumer).or_default();
            for (credential, count, _) in uses {
                add(totals, &credential, count, now);
            }
        }
    }
}

impl RequestRecords {
    /// Returns the use of a consumer's credentials.
    pub fn uses_of(&self, consumer: &Name) -> CredentialUses {
        let all = self.consumer_uses.lock();
        all.get(consumer).cloned().unwrap_or_default()
    }
}
