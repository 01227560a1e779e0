//! The host patterns that have candidates in the index.

use std::ops::ControlFlow;
use std::sync::Arc;

use smol_str::SmolStr;

use super::IndexPosition;
use super::depths::{DepthCounts, KindCounts, KindDepth, narrow};
use super::key::{HostPattern, label_count, suffixes};
use super::trie::HashTrie;

/// The ID of a host pattern. IDs are never reused, so a pattern that is removed and added again
/// gets a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HostId(u64);

/// A summary of the paths under one host pattern, which tells a lookup what to probe. The
/// candidates themselves are in table-wide maps.
///
/// The struct and its reference counts fit in 80 bytes, because a table may have a million hosts.
#[derive(Debug, Clone)]
pub(crate) struct Host {
    pub(crate) id: HostId,
    is_wildcard: bool,
    /// The hostname, without `*.` for a wildcard.
    text: SmolStr,
    pub(crate) depths: KindCounts,
}

impl Host {
    fn new(id: HostId, pattern: HostPattern<'_>) -> Host {
        let is_wildcard = matches!(pattern, HostPattern::Wildcard(_));
        Host {
            id,
            is_wildcard,
            text: SmolStr::new(pattern.text()),
            depths: KindCounts::default(),
        }
    }

    /// Returns true if this entry is for `pattern`, which must not be [`HostPattern::Any`].
    fn is(&self, pattern: HostPattern<'_>) -> bool {
        self.is_wildcard == matches!(pattern, HostPattern::Wildcard(_))
            && *self.text == *pattern.text()
    }

    fn is_empty(&self) -> bool {
        self.depths.is_empty()
    }

    fn count(&mut self, position: &IndexPosition<'_>) {
        self.depths
            .add(KindDepth::new(position.kind, position.depth));
    }

    fn discount(&mut self, position: &IndexPosition<'_>) {
        self.depths
            .remove(KindDepth::new(position.kind, position.depth));
    }
}

/// A host pattern that matches the request's host and has candidates.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Level<'t, 'r> {
    pub(crate) pattern: HostPattern<'r>,
    /// The hash of the pattern.
    pub(crate) hash: u64,
    pub(crate) host: &'t Host,
}

/// All host patterns in an index. Cloning takes O(1) time, and a change takes O(log n).
///
/// Invariant: `wildcard_labels` and the counts of every host agree with the candidates in the
/// index. Hosts without candidates are removed.
#[derive(Debug, Clone)]
pub(crate) struct Hosts {
    named: HashTrie<Arc<Host>>,
    /// The label counts of the wildcard suffixes.
    wildcard_labels: DepthCounts,
    any: Arc<Host>,
    last_id: HostId,
}

impl Default for Hosts {
    fn default() -> Hosts {
        let any = Arc::new(Host::new(HostId(0), HostPattern::Any));
        Hosts {
            named: HashTrie::default(),
            wildcard_labels: DepthCounts::default(),
            last_id: any.id,
            any,
        }
    }
}

impl Hosts {
    /// Returns true if a route has exactly this host or wildcard.
    pub(crate) fn contains(&self, hostname: &str) -> bool {
        self.level(HostPattern::parse(hostname)).is_some()
    }

    /// Returns the exact and wildcard patterns, in arbitrary order.
    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        self.named.values().map(|host| match host.is_wildcard {
            true => format!("*.{}", host.text),
            false => host.text.to_string(),
        })
    }

    /// Visits the patterns that match a request's host, most specific first.
    pub(crate) fn levels<'t, 'r, B>(
        &'t self,
        host: &'r str,
        visit: &mut impl FnMut(Level<'t, 'r>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if !self.named.is_empty()
            && let Some(level) = self.level(HostPattern::Exact(host))
        {
            visit(level)?;
        }
        if !self.wildcard_labels.is_empty() {
            for (labels, suffix) in suffixes(host) {
                if self.wildcard_labels.contains(labels)
                    && let Some(level) = self.level(HostPattern::Wildcard(suffix))
                {
                    visit(level)?;
                }
            }
        }
        if self.any.is_empty() {
            return ControlFlow::Continue(());
        }
        let pattern = HostPattern::Any;
        visit(Level {
            pattern,
            hash: pattern.hash(),
            host: &self.any,
        })
    }

    /// Looks up an exact or wildcard pattern.
    fn level<'r>(&self, pattern: HostPattern<'r>) -> Option<Level<'_, 'r>> {
        let hash = pattern.hash();
        let host = self.named.get(hash, |host| host.is(pattern))?;
        Some(Level {
            pattern,
            hash,
            host,
        })
    }

    /// Counts a new candidate under `pattern`, whose hash is `hash`, and returns the pattern's ID.
    pub(crate) fn count(
        &mut self,
        pattern: HostPattern<'_>,
        hash: u64,
        position: &IndexPosition<'_>,
    ) -> HostId {
        if let HostPattern::Any = pattern {
            Arc::make_mut(&mut self.any).count(position);
            return self.any.id;
        }
        if let Some(host) = self.named.get_mut(hash, |host| host.is(pattern)) {
            Arc::make_mut(host).count(position);
            return host.id;
        }
        self.last_id = HostId(self.last_id.0 + 1);
        let mut host = Host::new(self.last_id, pattern);
        host.count(position);
        self.named.insert(hash, Arc::new(host));
        if let HostPattern::Wildcard(suffix) = pattern {
            self.wildcard_labels.add(narrow(label_count(suffix)));
        }
        self.last_id
    }

    /// Reverses [`Hosts::count`] for a removed candidate.
    pub(crate) fn discount(
        &mut self,
        pattern: HostPattern<'_>,
        hash: u64,
        position: &IndexPosition<'_>,
    ) {
        if let HostPattern::Any = pattern {
            return Arc::make_mut(&mut self.any).discount(position);
        }
        let host = self.named.get_mut(hash, |host| host.is(pattern));
        let host = Arc::make_mut(host.expect("a candidate's host is counted before it is removed"));
        host.discount(position);
        if !host.is_empty() {
            return;
        }
        self.named.remove(hash, |host| host.is(pattern));
        if let HostPattern::Wildcard(suffix) = pattern {
            self.wildcard_labels.remove(narrow(label_count(suffix)));
        }
    }

    /// Returns true if no hosts or counts remain.
    pub(crate) fn is_empty(&self) -> bool {
        self.named.is_empty() && self.wildcard_labels.is_empty() && self.any.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_with_its_counts_takes_80_bytes() {
        let counts = 2 * size_of::<usize>();
        assert!(size_of::<Host>() + counts <= 80, "{}", size_of::<Host>());
    }
}
