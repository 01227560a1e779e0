//! The candidates that share one index key.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use equivalent::{Comparable, Equivalent};
use imbl::OrdSet;
use itertools::Either;

use super::hosts::HostId;
use super::rule::Candidate;
use super::sieve::Sieve;
use super::trie::Counted;

/// The maximum number of candidates in a plain list. Larger buckets use a persistent set, which
/// does not have to be copied on every change.
const FEW_MAX: usize = 16;

/// A candidate as stored in the index.
///
/// Entries are ordered by their candidates. No two distinct candidates compare equal.
#[derive(Debug, Clone)]
pub(crate) struct Placed {
    pub(crate) candidate: Candidate,
    /// The ID of the candidate's host pattern, so that a lookup does not have to read the pattern.
    pub(crate) host: HostId,
}

impl Ord for Placed {
    fn cmp(&self, other: &Placed) -> Ordering {
        self.candidate.cmp(&other.candidate)
    }
}

impl PartialOrd for Placed {
    fn partial_cmp(&self, other: &Placed) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Placed {
    fn eq(&self, other: &Placed) -> bool {
        self.candidate == other.candidate
    }
}

impl Eq for Placed {}

impl Equivalent<Placed> for Candidate {
    fn equivalent(&self, placed: &Placed) -> bool {
        *self == placed.candidate
    }
}

impl Comparable<Placed> for Candidate {
    fn compare(&self, placed: &Placed) -> Ordering {
        self.cmp(&placed.candidate)
    }
}

/// A non-empty list of candidates in order of precedence.
///
/// A single candidate, the usual case, is stored inline. Many candidates, such as rules for one
/// path that differ by header, are stored in a persistent set.
#[derive(Debug, Clone)]
pub(crate) enum Bucket {
    One(Placed),
    Few(Arc<Vec<Placed>>),
    /// A large set. It is boxed because storing it inline would make every bucket larger.
    Many(Box<Many>),
}

/// The candidates of a large bucket.
#[derive(Debug, Clone)]
pub(crate) struct Many {
    set: OrdSet<Placed>,
    /// The sieve, once it is built. All tables that have the same set share it.
    sieve: Arc<OnceLock<Option<Sieve>>>,
}

impl Many {
    fn set_mut(&mut self) -> &mut OrdSet<Placed> {
        self.sieve = Arc::default();
        &mut self.set
    }
}

impl Bucket {
    pub(crate) fn insert(&mut self, placed: Placed) {
        match self {
            Bucket::One(present) => {
                let mut list = vec![present.clone(), placed];
                list.sort();
                *self = Bucket::Few(Arc::new(list));
            }
            Bucket::Few(list) if list.len() < FEW_MAX => {
                let list = Arc::make_mut(list);
                let at = list.partition_point(|present| *present < placed);
                list.insert(at, placed);
            }
            Bucket::Few(list) => {
                let mut set: OrdSet<Placed> = list.iter().cloned().collect();
                set.insert(placed);
                *self = Bucket::Many(Box::new(Many {
                    set,
                    sieve: Arc::default(),
                }));
            }
            Bucket::Many(many) => {
                many.set_mut().insert(placed);
            }
        }
    }

    /// Removes a candidate. Returns true if it was the last one, in which case the caller must
    /// remove the bucket.
    pub(crate) fn remove(&mut self, candidate: &Candidate) -> bool {
        match self {
            Bucket::One(present) => return present.candidate == *candidate,
            Bucket::Few(list) => {
                Arc::make_mut(list).retain(|present| present.candidate != *candidate)
            }
            Bucket::Many(many) => {
                many.set_mut().remove(candidate);
            }
        }
        self.shrink();
        false
    }

    /// Replaces the stored candidate that compares equal to `candidate`, if there is one.
    pub(crate) fn replace(&mut self, candidate: &Candidate) {
        match self {
            Bucket::One(present) if present.candidate == *candidate => {
                present.candidate = candidate.clone()
            }
            Bucket::One(_) => {}
            Bucket::Few(list) => {
                if let Ok(at) = list.binary_search_by(|present| present.candidate.cmp(candidate)) {
                    Arc::make_mut(list)[at].candidate = candidate.clone();
                }
            }
            Bucket::Many(many) => {
                if let Some(host) = many.set.get(candidate).map(|present| present.host) {
                    many.set_mut().insert(Placed {
                        candidate: candidate.clone(),
                        host,
                    });
                }
            }
        }
    }

    /// Returns the stored candidate that compares equal to `candidate`.
    pub(crate) fn find(&self, candidate: &Candidate) -> Option<&Candidate> {
        let found = match self {
            Bucket::One(present) => Some(present).filter(|present| present.candidate == *candidate),
            Bucket::Few(list) => list
                .binary_search_by(|present| present.candidate.cmp(candidate))
                .ok()
                .map(|at| &list[at]),
            Bucket::Many(many) => many.set.get(candidate),
        };
        found.map(|placed| &placed.candidate)
    }

    /// Visits the candidates in order.
    pub(crate) fn walk<'t, B>(
        &'t self,
        visit: &mut impl FnMut(&'t Placed) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        match self {
            Bucket::One(placed) => visit(placed),
            Bucket::Few(list) => list.iter().try_for_each(visit),
            Bucket::Many(many) => many.set.iter().try_for_each(visit),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Placed> {
        let (list, set) = match self {
            Bucket::One(placed) => (std::slice::from_ref(placed), None),
            Bucket::Few(list) => (list.as_slice(), None),
            Bucket::Many(many) => ([].as_slice(), Some(&many.set)),
        };
        list.iter()
            .chain(set.into_iter().flat_map(|set| set.iter()))
    }

    /// Builds the sieve of a large bucket of expressions, unless it has one.
    pub(crate) fn prepare(&self) {
        if let Bucket::Many(many) = self {
            many.sieve
                .get_or_init(|| Sieve::of(many.set.iter().cloned().collect()));
        }
    }

    /// Returns the candidates in order, without some of those whose expression cannot match `path`.
    pub(crate) fn sift(&self, path: &str) -> impl Iterator<Item = &Placed> + use<'_> {
        match self {
            Bucket::Many(many) if let Some(Some(sieve)) = many.sieve.get() => {
                Either::Left(sieve.sift(path))
            }
            _ => Either::Right(self.iter()),
        }
    }

    fn shrink(&mut self) {
        match self {
            Bucket::Few(list) if list.len() == 1 => *self = Bucket::One(list[0].clone()),
            Bucket::Many(many) if many.set.len() <= FEW_MAX / 2 => {
                *self = Bucket::Few(Arc::new(many.set.iter().cloned().collect()))
            }
            Bucket::One(_) | Bucket::Few(_) | Bucket::Many(_) => {}
        }
    }
}

impl Counted for Bucket {
    fn count(&self) -> usize {
        match self {
            Bucket::One(placed) => placed.candidate.rule.count(),
            Bucket::Few(list) => list.count(),
            // The set's reference count is in its root, behind the box.
            Bucket::Many(many) => many.set.len(),
        }
    }
}

/// Adds a candidate to the bucket in `slot`, creating the bucket if necessary.
pub(crate) fn insert_into(slot: &mut Option<Bucket>, placed: Placed) {
    match slot {
        Some(bucket) => bucket.insert(placed),
        None => *slot = Some(Bucket::One(placed)),
    }
}

/// Removes a candidate from the bucket in `slot`, and removes the bucket if it becomes empty.
pub(crate) fn remove_from(slot: &mut Option<Bucket>, candidate: &Candidate) {
    if slot.as_mut().is_some_and(|bucket| bucket.remove(candidate)) {
        *slot = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Index leaves store buckets inline. Two buckets and their keys must fit in a cache line.
    #[test]
    fn a_bucket_is_no_larger_than_a_candidate() {
        assert_eq!(size_of::<Bucket>(), size_of::<Placed>());
        assert!(size_of::<Bucket>() <= 24, "{}", size_of::<Bucket>());
    }
}
