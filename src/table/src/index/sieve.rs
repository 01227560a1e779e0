//! Finds the few expressions of a large bucket that can match a path.
//!
//! Most expressions require some literal text. Each is listed under its rarest such fragment, and one pass over the
//! path finds all fragments. One automaton for the whole expressions would need megabytes on each worker.

use aho_corasick::AhoCorasick;
use itertools::Itertools as _;
use smallvec::SmallVec;

use super::bucket::Placed;

/// The candidates of one bucket, by a text that their expression requires.
#[derive(Debug)]
pub(crate) struct Sieve {
    /// The candidates in order of precedence.
    candidates: Vec<Placed>,
    finder: AhoCorasick,
    /// The indexes of the candidates, for each fragment of the finder.
    by_fragment: Vec<Vec<usize>>,
    /// The indexes of those without a fragment.
    others: Vec<usize>,
}

impl Sieve {
    /// Returns `None` if the fragments are too large for one finder.
    pub(super) fn of(candidates: Vec<Placed>) -> Option<Sieve> {
        let fragments = Vec::from_iter(candidates.iter().map(|placed| {
            let pattern = placed.candidate.route_match().path.pattern.as_ref();
            pattern
                .map(|pattern| pattern.fragments())
                .unwrap_or_default()
        }));
        let uses = fragments.iter().flatten().counts();
        let rarest = fragments.iter().map(|own| {
            own.iter()
                .min_by_key(|fragment| (uses.get(fragment), std::cmp::Reverse(fragment.len())))
        });
        let mut groups = rarest.zip(0..).into_group_map();
        let others = groups.remove(&None).unwrap_or_default();
        let (texts, by_fragment): (Vec<_>, Vec<_>) = groups.into_iter().unzip();
        let finder = AhoCorasick::builder()
            .ascii_case_insensitive(true)
            .build(texts.into_iter().flatten())
            .ok()?;
        Some(Sieve {
            candidates,
            finder,
            by_fragment,
            others,
        })
    }

    /// Returns the candidates that may match `path`, in order of precedence.
    pub(super) fn sift(&self, path: &str) -> impl Iterator<Item = &Placed> + use<'_> {
        let mut fragments = SmallVec::<[usize; 8]>::new();
        for found in self.finder.find_overlapping_iter(path) {
            let fragment = found.pattern().as_usize();
            if let Err(position) = fragments.binary_search(&fragment) {
                fragments.insert(position, fragment);
            }
        }
        let listed = fragments
            .iter()
            .flat_map(|fragment| &self.by_fragment[*fragment]);
        let mut indexes = SmallVec::<[usize; 8]>::from_iter(listed.copied());
        indexes.sort_unstable();
        let all = indexes.into_iter().merge(self.others.iter().copied());
        all.map(|index| &self.candidates[index])
    }
}
