//! The index of all candidates by host pattern and path.

pub(super) mod bucket;
pub mod by_key;
pub mod conditions;
pub(super) mod depths;
pub(super) mod hosts;
pub(super) mod key;
pub mod rule;
pub(super) mod shard;
mod sieve;
pub(super) mod trie;
pub(super) mod walk;

use std::ops::ControlFlow;

use raftgate_model::spec::{PathMatch, PathMatchType, Pattern, is_below};

use self::bucket::{Bucket, Placed};
use self::depths::{DepthCounts, narrow};
use self::hosts::{HostId, Hosts};
pub use self::key::ANY_HOST;
use self::key::{HostPattern, depth, key, prefix_hash, text_hash};
use self::rule::Candidate;
use self::shard::{Shard, fits, literal_prefix, template_tail};
use self::trie::{Counted, HashTrie};

/// The position of a candidate in the index.
pub(super) struct IndexPosition<'c> {
    pub(super) kind: PathMatchType,
    pub(super) depth: usize,
    pub(super) host: HostPattern<'c>,
    pub(super) host_hash: u64,
    key: u64,
    precedes_all: bool,
    is_computed: bool,
}

impl IndexPosition<'_> {
    pub(super) fn of(candidate: &Candidate) -> IndexPosition<'_> {
        let (kind, path) = candidate.pattern();
        let (hash, depth) = match kind {
            PathMatchType::Exact => (text_hash(path), 0),
            PathMatchType::PathPrefix => (prefix_hash(path), depth(path)),
            PathMatchType::PathTemplate => {
                let prefix = literal_prefix(path);
                (prefix_hash(prefix), depth(prefix))
            }
            PathMatchType::RegularExpression => {
                let prefix = candidate
                    .route_match()
                    .path
                    .pattern
                    .as_deref()
                    .map_or("", leading_elements);
                (prefix_hash(prefix), depth(prefix))
            }
        };
        let host = HostPattern::parse(candidate.host());
        let host_hash = host.hash();
        IndexPosition {
            kind,
            depth,
            host,
            host_hash,
            key: key(host_hash, hash),
            precedes_all: candidate.precedes_all(),
            is_computed: candidate.route_match().computed_count() > 0,
        }
    }
}

/// Returns true if a normalised path meets a condition. Lookups use the index instead.
pub fn accepts(condition: &PathMatch, path: &str) -> bool {
    match (&condition.pattern, condition.match_type) {
        (Some(pattern), _) => pattern.matches(path.as_bytes()),
        (None, PathMatchType::PathTemplate) => fits(&condition.value, path),
        (None, PathMatchType::PathPrefix) => is_below(path, condition.value.trim_end_matches('/')),
        (None, _) => condition.value == path,
    }
}

/// Returns the complete path elements that every match of `pattern` starts with.
fn leading_elements(pattern: &Pattern) -> &str {
    let literal = std::str::from_utf8(pattern.literal()).unwrap_or_default();
    match literal.rfind('/') {
        Some(end) if literal.starts_with('/') => &literal[..end],
        _ => "",
    }
}

/// Candidates by host pattern and path. Cloning takes O(1) time, and a change takes O(log n).
///
/// Invariants: the counts in `hosts` and `depths` agree with the candidates in the tries, and zero
/// counts are removed. Each key occurs once per trie. Patterns with colliding hashes share an
/// entry, and lookups tell them apart.
#[derive(Debug, Clone, Default)]
pub struct Index {
    pub(super) hosts: Hosts,
    pub(super) exact: HashTrie<Bucket>,
    pub(super) prefixes: HashTrie<Bucket>,
    /// Templates, by their literal prefix.
    pub(super) templates: HashTrie<Shard>,
    /// Regular expressions, by their leading literal elements.
    pub(super) expressions: HashTrie<Bucket>,
    /// The depths of all path prefixes and of the literal prefixes of templates and expressions,
    /// across all hosts.
    pub(super) depths: DepthCounts,
    /// The number of expressions that [precede all](Candidate::precedes_all) other candidates.
    preceding: usize,
    /// The number of candidates that test the client's address or the body.
    pub(super) computed: usize,
}

/// Accepts any value that has the requested hash.
fn any<V>(_: &V) -> bool {
    true
}

impl Index {
    /// Returns the `hostnames` of the indexed routes.
    pub(crate) fn hosts(&self) -> &Hosts {
        &self.hosts
    }

    /// Builds an index from `candidates`. This is faster than inserting them one by one.
    pub(super) fn of(candidates: impl Iterator<Item = Candidate>) -> Index {
        let mut index = Index::default();
        let mut exact = Vec::new();
        let mut prefixes = Vec::new();
        let mut templates = Vec::new();
        let mut expressions = Vec::new();
        for candidate in candidates {
            let position = IndexPosition::of(&candidate);
            let list = match position.kind {
                PathMatchType::Exact => &mut exact,
                PathMatchType::PathPrefix => &mut prefixes,
                PathMatchType::PathTemplate => &mut templates,
                PathMatchType::RegularExpression => &mut expressions,
            };
            let key = position.key;
            let host = index.count(&position);
            list.push((key, Placed { candidate, host }));
        }
        index.exact = group_by_key(exact, Bucket::One, Bucket::insert);
        index.prefixes = group_by_key(prefixes, Bucket::One, Bucket::insert);
        index.templates = group_by_key(templates, Shard::new, Shard::insert);
        index.expressions = group_by_key(expressions, Bucket::One, Bucket::insert);
        index
    }

    /// Speeds up the lookups among many expressions with the same start. Their results do not depend on this call,
    /// which can take long, so it is made after the table is in use.
    pub fn prepare(&self) {
        self.expressions.values().for_each(Bucket::prepare);
    }

    /// Adds a candidate, which must not be in the index yet.
    pub(super) fn insert(&mut self, candidate: Candidate) {
        let position = IndexPosition::of(&candidate);
        let host = self.count(&position);
        let kind = position.kind;
        let key = position.key;
        let placed = Placed { candidate, host };
        match self.buckets_mut(kind) {
            Some(buckets) => add(buckets, key, placed, Bucket::One, Bucket::insert),
            None => add(&mut self.templates, key, placed, Shard::new, Shard::insert),
        }
    }

    /// Removes a candidate, which must be in the index.
    pub(super) fn remove(&mut self, candidate: &Candidate) {
        let position = IndexPosition::of(candidate);
        self.depths.remove(narrow(position.depth));
        self.preceding -= usize::from(position.precedes_all);
        self.computed -= usize::from(position.is_computed);
        self.hosts
            .discount(position.host, position.host_hash, &position);
        match self.buckets_mut(position.kind) {
            Some(buckets) => take(buckets, position.key, |bucket| bucket.remove(candidate)),
            None => take(&mut self.templates, position.key, |shard| {
                shard.remove(candidate)
            }),
        }
    }

    /// Replaces the stored candidate that has the same pattern and compares equal to `candidate`.
    pub(super) fn replace(&mut self, candidate: &Candidate) {
        let IndexPosition { kind, key, .. } = IndexPosition::of(candidate);
        let bucket = match self.buckets_mut(kind) {
            Some(buckets) => buckets.get_mut(key, any),
            None => self
                .templates
                .get_mut(key, any)
                .and_then(|shard| shard.bucket_mut(template_tail(candidate))),
        };
        bucket
            .into_iter()
            .for_each(|bucket| bucket.replace(candidate));
    }

    /// Returns the stored candidate that compares equal to `candidate`.
    pub(super) fn find(&self, candidate: &Candidate) -> Option<&Candidate> {
        self.bucket(candidate)?.find(candidate)
    }

    /// Returns the candidates that share a position with `candidate`, in order of precedence.
    pub(super) fn neighbours(
        &self,
        candidate: &Candidate,
    ) -> impl Iterator<Item = &Candidate> + use<'_> {
        self.bucket(candidate)
            .into_iter()
            .flat_map(Bucket::iter)
            .map(|placed| &placed.candidate)
    }

    /// Returns true if any exact path, template or expression applies to `host`.
    pub(super) fn has_more_than_prefixes(&self, host: &str) -> bool {
        let kinds = [
            PathMatchType::Exact,
            PathMatchType::PathTemplate,
            PathMatchType::RegularExpression,
        ];
        let found = self.hosts.levels(host, &mut |level| {
            if kinds.iter().any(|kind| level.host.depths.has(*kind)) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        found.is_break()
    }

    fn bucket(&self, candidate: &Candidate) -> Option<&Bucket> {
        let position = IndexPosition::of(candidate);
        match position.kind {
            PathMatchType::Exact => self.exact.get(position.key, any),
            PathMatchType::PathPrefix => self.prefixes.get(position.key, any),
            PathMatchType::RegularExpression => self.expressions.get(position.key, any),
            PathMatchType::PathTemplate => self
                .templates
                .get(position.key, any)?
                .bucket(template_tail(candidate)),
        }
    }

    /// Returns true if no candidates or counts remain.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.hosts.is_empty()
            && self.exact.is_empty()
            && self.prefixes.is_empty()
            && self.templates.is_empty()
            && self.expressions.is_empty()
            && self.depths.is_empty()
            && self.computed == 0
    }

    fn count(&mut self, position: &IndexPosition<'_>) -> HostId {
        self.depths.add(narrow(position.depth));
        self.preceding += usize::from(position.precedes_all);
        self.computed += usize::from(position.is_computed);
        self.hosts
            .count(position.host, position.host_hash, position)
    }

    /// Returns the buckets for a match type, or `None` for templates, which use shards.
    fn buckets_mut(&mut self, kind: PathMatchType) -> Option<&mut HashTrie<Bucket>> {
        match kind {
            PathMatchType::Exact => Some(&mut self.exact),
            PathMatchType::PathPrefix => Some(&mut self.prefixes),
            PathMatchType::RegularExpression => Some(&mut self.expressions),
            PathMatchType::PathTemplate => None,
        }
    }
}

fn add<V: Counted>(
    trie: &mut HashTrie<V>,
    key: u64,
    placed: Placed,
    make: fn(Placed) -> V,
    add: fn(&mut V, Placed),
) {
    match trie.get_mut(key, any) {
        Some(value) => add(value, placed),
        None => trie.insert(key, make(placed)),
    }
}

/// Calls `remove` on the value under `key`, and deletes the value if `remove` reports that it is
/// now empty.
fn take<V: Counted>(trie: &mut HashTrie<V>, key: u64, remove: impl Fn(&mut V) -> bool) {
    if trie.get_mut(key, any).is_some_and(remove) {
        trie.remove(key, any);
    }
}

/// Builds a trie by grouping candidates by key. `make` creates a value from the first candidate of
/// each group, and `add` adds the rest.
fn group_by_key<V>(
    mut placed: Vec<(u64, Placed)>,
    make: fn(Placed) -> V,
    add: fn(&mut V, Placed),
) -> HashTrie<V> {
    placed.sort_unstable_by_key(|(key, _)| *key);
    let mut values: Vec<(u64, V)> = Vec::with_capacity(placed.len());
    for (key, placed) in placed {
        match values.last_mut() {
            Some((last, value)) if *last == key => add(value, placed),
            _ => values.push((key, make(placed))),
        }
    }
    HashTrie::from_sorted(values)
}
