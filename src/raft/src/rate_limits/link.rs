//! The counts and levels that wait to be sent to one other member.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use raftgate_base::limits::{Limits, Taken};
use raftgate_observe::KnownBug;

use super::KEYS_MAX;

/// The delay before an unresponsive member is probed again.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The minimum interval between messages to a learner.
const LEARNER_INTERVAL: Duration = Duration::from_millis(50);
/// The time that a learner waits before it sends its levels to a new voter. They may include counts
/// that are still on their way from the previous voter, and would then be added twice.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// The relation of the other member to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    /// Both are voters, or the cluster has no tiers yet. It gets counts.
    Equal,
    /// It is this learner's voter. It gets counts, and passes them on.
    Voter,
    /// It is a learner of this voter. It gets only levels.
    Learner,
}

/// The content of one message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Update {
    Counts(Vec<Taken>),
    Levels(Vec<Taken>),
}

/// The updates that are pending for one other member.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) relation: Relation,
    /// The member's process ID, or `None` while it is unreachable.
    pub(super) process: Option<u64>,
    unsent: HashMap<u64, u64>,
    /// The bucket levels that are waiting to be sent, with one list per message.
    levels: Vec<Vec<Taken>>,
    /// The time at which the member gets all levels, or `None` if it has them.
    levels_due: Option<Instant>,
    is_in_flight: bool,
    not_before: Option<Instant>,
}

impl Link {
    pub(super) fn new(relation: Relation) -> Link {
        Link {
            relation,
            process: None,
            unsent: HashMap::new(),
            levels: Vec::new(),
            levels_due: None,
            is_in_flight: false,
            not_before: None,
        }
    }

    /// Records the member's process ID. After a restart or a failed call, this node cannot tell
    /// which counts the member has, so it sends the levels again.
    pub(super) fn note_process(&mut self, process: Option<u64>, now: Instant) {
        if self.process != process {
            self.process = process;
            self.levels.clear();
            self.levels_due = Some(match self.relation {
                Relation::Voter => now + SETTLING_TIME,
                Relation::Equal | Relation::Learner => now,
            });
        }
    }

    /// Records the process ID in a response, or `None` if the call has failed.
    pub(super) fn note_response(&mut self, process: Option<u64>, now: Instant) {
        self.is_in_flight = false;
        self.not_before = match process {
            None => Some(now + RETRY_DELAY),
            Some(_) => (self.relation == Relation::Learner).then(|| now + LEARNER_INTERVAL),
        };
        if process.is_none() {
            self.unsent.clear();
        }
        self.note_process(process, now);
    }

    pub(super) fn queue(&mut self, counts: &[Taken]) {
        // An unreachable member can be skipped, because the levels will include these counts.
        if self.process.is_some() && !KnownBug::CountsNotSent.is_on() {
            for Taken { key, nanos } in counts {
                let unsent = self.unsent.entry(*key).or_default();
                *unsent = unsent.saturating_add(*nanos);
            }
        }
    }

    /// Returns the time at which a delayed message is due.
    pub(super) fn wakes_at(&self) -> Option<Instant> {
        let is_waiting =
            self.process.is_none() || !self.unsent.is_empty() || !self.levels.is_empty();
        self.not_before.filter(|_| is_waiting && !self.is_in_flight)
    }

    /// Returns the next message if one is due, and counts it as in flight.
    pub(super) fn next(&mut self, limits: &Limits, now: Instant) -> Option<Update> {
        if self.is_in_flight || self.not_before.is_some_and(|time| time > now) {
            return None;
        }
        let update = self.take_update(limits, now);
        self.is_in_flight = update.is_some();
        update
    }

    fn take_update(&mut self, limits: &Limits, now: Instant) -> Option<Update> {
        if self.process.is_none() {
            // Send an empty probe, which also tells the member this node's process ID.
            return Some(Update::Levels(Vec::new()));
        }
        if self.levels_due.take_if(|due| *due <= now).is_some() && !KnownBug::RestartForgets.is_on()
        {
            self.levels = limits
                .levels(now)
                .chunks(KEYS_MAX)
                .map(<[Taken]>::to_vec)
                .collect();
            // The levels include the queued counts, which must not be added after them.
            let counts = self.take_counts();
            self.unsent.clear();
            if self.relation == Relation::Voter && !counts.is_empty() {
                return Some(Update::Counts(counts));
            }
        }
        if let Some(levels) = self.levels.pop() {
            return Some(Update::Levels(levels));
        }
        let counts = Some(self.take_counts()).filter(|counts| !counts.is_empty())?;
        let level = |Taken { key, .. }| Taken {
            key,
            nanos: limits.level(key, now),
        };
        Some(match self.relation {
            Relation::Learner => Update::Levels(counts.into_iter().map(level).collect()),
            Relation::Equal | Relation::Voter => Update::Counts(counts),
        })
    }

    fn take_counts(&mut self) -> Vec<Taken> {
        let counts = self.unsent.extract_if(|_, _| true).take(KEYS_MAX);
        counts.map(|(key, nanos)| Taken { key, nanos }).collect()
    }
}
