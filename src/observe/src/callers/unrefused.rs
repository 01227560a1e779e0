//! The requests that a section with `reportOnly` would have refused.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use raftgate_model::{Name, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use super::heavy::Heavy;
use super::{CallerCounts, CallerId};

/// The number of policies above which the one with the oldest counts is forgotten.
const POLICIES_MAX: usize = 1_000;

#[derive(Debug)]
struct OfPolicy {
    revision: Revision,
    since: Timestamp,
    sections: BTreeMap<&'static str, u64>,
    callers: Heavy<CallerId, 64>,
}

/// The counts of one policy on one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UnrefusedReport {
    /// The time of the first request.
    pub since: Timestamp,
    /// The requests by the section's name.
    pub sections: BTreeMap<String, u64>,
    /// The largest callers, each with its requests.
    pub callers: Vec<(CallerId, u64)>,
    /// The number by which a caller's count may be too low.
    pub error: u64,
}

/// The counts of each policy's latest version.
#[derive(Debug, Default)]
pub struct Unrefused(Mutex<HashMap<Name, OfPolicy>>);

impl Unrefused {
    /// Counts a request against a section of the policy that `revision` has written.
    pub fn note(
        &self,
        (policy, revision): (&Name, Revision),
        section: &'static str,
        caller: Option<CallerId>,
        now: Timestamp,
    ) {
        let mut all = self.0.lock();
        if all
            .get(policy)
            .is_none_or(|counts| counts.revision < revision)
        {
            let oldest = all
                .iter()
                .filter(|_| all.len() >= POLICIES_MAX)
                .min_by_key(|(_, counts)| counts.since);
            if let Some(name) = oldest.map(|(name, _)| name.clone()) {
                all.remove(&name);
            }
            let counts = OfPolicy {
                revision,
                since: now,
                sections: BTreeMap::new(),
                callers: Heavy::default(),
            };
            all.insert(policy.clone(), counts);
        }
        if let Some(counts) = all
            .get_mut(policy)
            .filter(|counts| counts.revision == revision)
        {
            *counts.sections.entry(section).or_default() += 1;
            if let Some(caller) = caller {
                counts.callers.add(
                    caller,
                    CallerCounts {
                        requests: 1,
                        ..CallerCounts::default()
                    },
                );
            }
        }
    }

    /// Returns the counts of the policy that `revision` has written, if it has any.
    pub fn report(&self, policy: &Name, revision: Revision) -> Option<UnrefusedReport> {
        let all = self.0.lock();
        let counts = all
            .get(policy)
            .filter(|counts| counts.revision == revision)?;
        Some(UnrefusedReport {
            since: counts.since,
            sections: counts
                .sections
                .iter()
                .map(|(name, count)| ((*name).to_owned(), *count))
                .collect(),
            callers: counts
                .callers
                .iter()
                .map(|(caller, counts)| (caller.clone(), counts.requests))
                .collect(),
            error: counts.callers.error(),
        })
    }
}
