//! The requests that a section with `reportOnly` would have refused.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use raftgate_model::{Name, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use super::heavy::Heavy;
use super::{CallerCounts, CallerId};

/// The number of versions of policies above which the one that has been idle for longest is forgotten.
const VERSIONS_MAX: usize = 1_000;

#[derive(Debug)]
struct OfPolicy {
    since: Timestamp,
    latest: Timestamp,
    sections: BTreeMap<&'static str, u64>,
    callers: Heavy<CallerId, 64>,
    /// The requests that were counted while the node kept no callers.
    unnamed: u64,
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

/// The counts of each policy's versions. A trial's version is in use next to the stored one.
#[derive(Debug, Default)]
pub struct Unrefused(Mutex<HashMap<(Name, Revision), OfPolicy>>);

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
        let key = (policy.clone(), revision);
        if all.len() >= VERSIONS_MAX && !all.contains_key(&key) {
            let idlest = all.iter().min_by_key(|(_, counts)| counts.latest);
            idlest
                .map(|(key, _)| key.clone())
                .and_then(|key| all.remove(&key));
        }
        let counts = all.entry(key).or_insert_with(|| OfPolicy {
            since: now,
            latest: now,
            sections: BTreeMap::new(),
            callers: Heavy::default(),
            unnamed: 0,
        });
        counts.latest = now;
        *counts.sections.entry(section).or_default() += 1;
        let one = CallerCounts {
            requests: 1,
            ..CallerCounts::default()
        };
        match caller {
            Some(caller) => counts.callers.add(caller, one),
            None => counts.unnamed += 1,
        }
    }

    /// Returns the counts of the policy that `revision` has written, if it has any.
    pub fn report(&self, policy: &Name, revision: Revision) -> Option<UnrefusedReport> {
        let all = self.0.lock();
        let counts = all.get(&(policy.clone(), revision))?;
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
            error: counts.callers.error() + counts.unnamed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_count_separately_and_a_request_without_a_caller_is_an_error() {
        let unrefused = Unrefused::default();
        let policy = Name::new("p").unwrap();
        for (time, revision) in (0..).zip((10..3_000).flat_map(|other| [1, other])) {
            unrefused.note(
                (&policy, Revision(revision)),
                "quota",
                None,
                Timestamp(time),
            );
        }
        let report = unrefused.report(&policy, Revision(1)).unwrap();
        assert_eq!((report.sections["quota"], report.error), (2_990, 2_990));
        assert_eq!(unrefused.0.lock().len(), VERSIONS_MAX);
    }
}
