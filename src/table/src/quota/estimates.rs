//! Finds the paths whose tokens this node often has to estimate.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::Name;

/// The number of paths that are followed for each policy, and their length.
const PATHS_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 128;
/// The number of estimates from which a path is reported, if they are over a quarter of its calls.
const ESTIMATES_MIN: u32 = 5;
/// The number of calls at which a path's counts are halved, so that recent calls decide.
const CALLS_MAX: u32 = 200;
/// The time without an estimate after which a path is forgotten.
const LIFETIME: Duration = Duration::from_secs(3600);

#[derive(Debug)]
struct Calls {
    path: String,
    all: u32,
    estimated: u32,
    estimated_at: Instant,
}

/// The calls to each path since its first estimate.
#[derive(Debug, Default)]
pub struct Estimates(Mutex<BTreeMap<Name, Vec<Calls>>>);

impl Estimates {
    /// Counts a call with a successful response.
    pub fn note(&self, policy: &Name, path: &str, is_estimated: bool) {
        let path = &path[..path.floor_char_boundary(PATH_BYTES_MAX)];
        let mut policies = self.0.lock();
        let paths = policies.entry(policy.clone()).or_default();
        if let Some(calls) = paths.iter_mut().find(|calls| calls.path == path) {
            if calls.all == CALLS_MAX {
                calls.all /= 2;
                calls.estimated /= 2;
            }
            calls.all += 1;
            if is_estimated {
                calls.estimated += 1;
                calls.estimated_at = time::now();
            }
        } else if is_estimated {
            // Paths with IDs replace each other.
            if paths.len() == PATHS_MAX {
                paths.sort_by_key(|calls| (calls.estimated, calls.estimated_at));
                paths.remove(0);
            }
            paths.push(Calls {
                path: path.to_owned(),
                all: 1,
                estimated: 1,
                estimated_at: time::now(),
            });
        }
    }

    /// Returns the paths that are often estimated, each with its policy.
    pub fn frequent(&self) -> Vec<(Name, String)> {
        let mut policies = self.0.lock();
        policies.retain(|_, paths| {
            paths.retain(|calls| time::since(calls.estimated_at) < LIFETIME);
            !paths.is_empty()
        });
        let all = policies
            .iter()
            .flat_map(|(policy, paths)| paths.iter().map(move |calls| (policy, calls)));
        all.filter(|(_, calls)| calls.estimated >= ESTIMATES_MIN && calls.estimated > calls.all / 4)
            .map(|(policy, calls)| (policy.clone(), calls.path.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_named_while_over_a_quarter_of_its_calls_are_estimated() {
        let policy = Name::new("p").unwrap();
        let estimates = Estimates::default();
        for call in 0..1000 {
            estimates.note(&policy, &format!("/files/{call}"), true);
            estimates.note(&policy, "/rare", call % 5 == 0);
            estimates.note(&policy, "/often", call % 3 == 0);
            estimates.note(&policy, "/fixed", call < 500);
        }
        assert_eq!(estimates.frequent(), [(policy, "/often".to_owned())]);
    }
}
