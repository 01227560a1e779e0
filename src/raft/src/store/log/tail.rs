//! The in-memory part of the log: its bounds and its most recent entries.
//!
//! Invariants: the cached entries are consecutive and end with the log's last entry. Every entry
//! that is not yet durable is cached. Entries that are read from disk precede the cached ones and
//! are durable.

use std::collections::VecDeque;
use std::ops::Range;

use crate::store::types::{Entry, LogId, Vote};

/// The maximum total size of the durable entries that are cached for readers.
const CACHED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The log's bounds and most recent entries.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    cached: VecDeque<(Entry, usize)>,
    cached_bytes: usize,
    /// The index of the log's first entry. Meaningless if the log is empty.
    first: u64,
    last: Option<LogId>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    vote: Option<Vote>,
    /// The durable content of the `floor` file.
    pub(crate) floor: Option<LogId>,
    /// The last log ID at the latest sync of this process.
    pub(crate) synced: Option<LogId>,
    /// A counter of truncations and purges. A reader retries a disk read if this counter changed
    /// during the read.
    generation: u64,
}

/// The locations of the entries in a range.
#[derive(Debug)]
pub(crate) struct ReadPlan {
    /// The indexes to read from disk, all of which exist.
    pub(crate) on_disk: Range<u64>,
    /// The cached entries that follow `on_disk`, with their sizes.
    pub(crate) in_memory: Vec<(Entry, usize)>,
    pub(crate) generation: u64,
}

impl Tail {
    /// Creates the tail of a newly opened log, without any entries.
    pub(crate) fn new(purged: Option<LogId>, committed: Option<LogId>, vote: Option<Vote>) -> Tail {
        Tail {
            last: purged,
            purged,
            committed,
            vote,
            ..Tail::default()
        }
    }

    /// Adds the next entry. The first entry of an empty log may have any index, but later gaps are
    /// rejected.
    pub(crate) fn push(&mut self, entry: Entry, byte_count: usize) -> Result<(), String> {
        let index = entry.log_id.index;
        if self.is_empty() {
            self.first = index;
        } else if index != self.next_index() {
            return Err(format!(
                "entry {index} does not follow entry {}",
                self.next_index().wrapping_sub(1)
            ));
        }
        self.last = Some(entry.log_id);
        self.cached.push_back((entry, byte_count));
        self.cached_bytes += byte_count;
        Ok(())
    }

    /// Evicts the oldest entries until the cache fits its limit. Only entries up to index `durable`
    /// are evicted.
    pub(crate) fn evict(&mut self, durable: u64) {
        while self.cached_bytes > CACHED_BYTES_MAX
            && self.cached.len() > 1
            && self
                .cached
                .front()
                .is_some_and(|(entry, _)| entry.log_id.index <= durable)
        {
            self.pop_front();
        }
    }

    /// Removes the entries after `after`. Returns false if there are none.
    pub(crate) fn truncate(&mut self, after: Option<LogId>) -> bool {
        let keep = after.max(self.purged);
        if self.is_empty() || keep.is_some_and(|keep| keep.index >= self.next_index() - 1) {
            return false;
        }
        let next = keep.map_or(0, |keep| keep.index + 1);
        while let Some((_, byte_count)) = self
            .cached
            .pop_back_if(|(entry, _)| entry.log_id.index >= next)
        {
            self.cached_bytes -= byte_count;
        }
        self.last = if next > self.first { keep } else { self.purged };
        self.generation += 1;
        true
    }

    /// Removes the entries up to and including `upto`. Returns false if they are already purged.
    pub(crate) fn purge(&mut self, upto: LogId) -> bool {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return false;
        }
        while self
            .cached
            .front()
            .is_some_and(|(entry, _)| entry.log_id.index <= upto.index)
        {
            self.pop_front();
        }
        self.first = self.first.max(upto.index + 1);
        self.purged = Some(upto);
        self.last = self
            .last
            .filter(|last| last.index > upto.index)
            .or(Some(upto));
        self.generation += 1;
        true
    }

    /// Determines which entries of `range` are on disk and which are in memory.
    pub(crate) fn plan(&self, range: Range<u64>) -> ReadPlan {
        if self.is_empty() {
            return ReadPlan {
                on_disk: 0..0,
                in_memory: Vec::new(),
                generation: self.generation,
            };
        }
        let start = range.start.max(self.first);
        let end = range.end.min(self.next_index());
        let cached_from = self
            .cached
            .front()
            .map_or(self.next_index(), |(entry, _)| entry.log_id.index);
        let on_disk = start..end.min(cached_from).max(start);
        let skip = usize::try_from(start.max(cached_from) - cached_from).unwrap_or(usize::MAX);
        let count =
            usize::try_from(end.saturating_sub(start.max(cached_from))).unwrap_or(usize::MAX);
        let in_memory = self.cached.iter().skip(skip).take(count).cloned().collect();
        ReadPlan {
            on_disk,
            in_memory,
            generation: self.generation,
        }
    }

    /// Returns the current generation, for comparison with [`ReadPlan::generation`].
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the ID of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.last
    }

    /// Returns the ID of the last purged entry.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// Returns the index of the first entry, or `None` if the log is empty.
    pub(crate) fn first_index(&self) -> Option<u64> {
        (!self.is_empty()).then_some(self.first)
    }

    /// Returns the committed log ID, capped at the last entry. The stored ID can be higher if a
    /// crash lost entries just after the ID was written.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.committed.min(self.last)
    }

    /// Sets the committed log ID.
    pub(crate) fn set_committed(&mut self, committed: Option<LogId>) {
        self.committed = committed;
    }

    /// Returns the last durable vote.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.vote
    }

    /// Sets the vote.
    pub(crate) fn set_vote(&mut self, vote: Vote) {
        self.vote = Some(vote);
    }

    fn is_empty(&self) -> bool {
        self.last == self.purged
    }

    fn next_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    fn pop_front(&mut self) {
        if let Some((_, byte_count)) = self.cached.pop_front() {
            self.cached_bytes -= byte_count;
        }
    }
}
