//! The status documents that drains depend on: the marks that take endpoints out of use without an edit, and
//! the ephemeral nodes that may still proxy although they are no members.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{CommandBody, Status, StatusChanges, Stored, Timestamp};

/// The target of a mark that covers all endpoints of its service. Unlike an address, it has no colon.
pub const ALL: &str = "all";
/// The target of the mark that a running deploy holds on its service. It covers no endpoint.
pub const DEPLOY: &str = "deploy";
/// The time for which a request waits because of a mark that sets no other.
pub const DEFAULT_WAIT: Duration = Duration::from_secs(30);
/// The times that a mark can set instead.
pub const WAITS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(300);
/// The key under which a command carries a [`Claim`]. It is never stored.
const CLAIM_KEY: &str = "mark-claim";
/// The time for which an ended mark is kept, because a node with a slow clock may still honour it.
const RETENTION_MILLIS: u64 = 600_000;

/// A mark, whose ID is `SERVICE/TARGET`. The target is an address, [`ALL`] or [`DEPLOY`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The name of the only client that can renew the mark.
    pub owner: String,
    /// The account that has set the mark.
    pub actor: String,
    /// The time at which the mark ends.
    pub until: Timestamp,
    /// The mark's duration, which limits it on a node whose clock is behind.
    pub millis: u64,
    /// The time for which a request waits, instead of [`DEFAULT_WAIT`]. It needs feature level 53, because a member
    /// of 0.7.0 would store the mark without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_millis: Option<u64>,
}

impl Stored for Mark {
    const PREFIX: &'static str = "transient/mark/";
}

impl Mark {
    /// Returns all marks, each with its service and its target. Some may have ended.
    pub fn list(status: &Status) -> impl Iterator<Item = (&str, &str, Mark)> {
        Mark::all(status).filter_map(|(id, mark)| {
            let (service, target) = id.split_once('/')?;
            Some((service, target, mark))
        })
    }

    /// Returns the mark that has this target and has not ended by `now`.
    pub fn find(status: &Status, service: &str, target: &str, now: Timestamp) -> Option<Mark> {
        Mark::read(status, &format!("{service}/{target}")).filter(|mark| now < mark.until)
    }

    /// Returns the longest lasting mark that takes an endpoint out of use.
    pub fn covering(status: &Status, service: &str, address: &str, now: Timestamp) -> Option<Mark> {
        let marks = [address, ALL].map(|target| Mark::find(status, service, target, now));
        marks.into_iter().flatten().max_by_key(|mark| mark.until)
    }

    /// Returns the time for which a request waits because of this mark.
    pub fn wait(&self) -> Duration {
        self.wait_millis.map_or(DEFAULT_WAIT, Duration::from_millis)
    }

    /// Returns the time from `now` until the mark ends.
    pub fn remaining(&self, now: Timestamp) -> Duration {
        Duration::from_millis(self.until.0.saturating_sub(now.0).min(self.millis))
    }
}

/// A change of a mark that depends on the mark's owner when the command is applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The service's name.
    pub service: String,
    /// The mark's target.
    pub target: String,
    /// The change.
    pub action: Action,
    /// The proposer's time.
    pub now: Timestamp,
    /// Whether the voters confirm `now`, so that it can also remove the ended marks of other services.
    pub is_time_confirmed: bool,
}

/// The change that a [`Claim`] makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Sets the mark, unless another owner has one that has not ended.
    Acquire(Mark),
    /// Extends the mark, if its owner still has it.
    Renew(Mark),
    /// Removes the mark, if it has this owner.
    Release(String),
}

impl Claim {
    /// Returns the command that carries this claim.
    pub fn command(&self) -> CommandBody {
        let document = serde_json::to_vec(self).ok().map(Bytes::from);
        CommandBody::ChangeStatus(StatusChanges {
            term: None,
            documents: vec![(CLAIM_KEY.to_owned(), document)],
        })
    }

    /// Returns the claim that `changes` carry.
    pub(crate) fn read(changes: &StatusChanges) -> Option<Claim> {
        match &changes.documents[..] {
            [(key, Some(document))] if key == CLAIM_KEY => serde_json::from_slice(document).ok(),
            _ => None,
        }
    }

    /// Returns the changes that the claim makes to `status`.
    pub(crate) fn effect(&self, status: &Status) -> StatusChanges {
        let id = format!("{}/{}", self.service, self.target);
        let stored = Mark::read(status, &id);
        let running = stored.as_ref().filter(|mark| self.now < mark.until);
        let change = match (&self.action, running) {
            (Action::Acquire(mark), None) => Some(mark.put(&id)),
            // A delayed command must not shorten a mark on which a client already relies.
            (Action::Acquire(mark) | Action::Renew(mark), Some(old)) => {
                (old.owner == mark.owner && old.until < mark.until).then(|| mark.put(&id))
            }
            (Action::Renew(_), None) => None,
            (Action::Release(owner), _) => stored
                .filter(|old| old.owner == *owner)
                .map(|_| Mark::remove(&id)),
        };
        let ended = Mark::all(status).filter(|(_, mark)| {
            self.is_time_confirmed && mark.until.plus_millis(RETENTION_MILLIS) < self.now
        });
        let documents = ended
            .map(|(id, _)| Mark::remove(id))
            .chain(change)
            .collect();
        StatusChanges {
            term: None,
            documents,
        }
    }
}

/// An ephemeral node that the leader has removed for its silence, by its ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silenced {
    /// The node's peer address, under which it would join again.
    pub address: String,
    /// The time of the removal.
    pub at: Timestamp,
}

impl Stored for Silenced {
    const PREFIX: &'static str = "transient/silenced/";
}

impl Silenced {
    /// Returns true if the removal was less than ten minutes before `now`.
    pub fn is_recent(&self, now: Timestamp) -> bool {
        now < self.at.plus_millis(600_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, State};

    fn mark(owner: &str, until: u64) -> Mark {
        Mark {
            owner: owner.to_owned(),
            actor: "test".to_owned(),
            until: Timestamp(until),
            millis: 100,
            wait_millis: None,
        }
    }

    #[test]
    fn a_mark_has_one_owner_until_it_ends() {
        let mut state = State::default();
        for (now, action, expected) in [
            (0, Action::Renew(mark("a", 100)), None),
            (0, Action::Acquire(mark("a", 100)), Some(mark("a", 100))),
            (10, Action::Acquire(mark("b", 110)), Some(mark("a", 100))),
            (10, Action::Release("b".into()), Some(mark("a", 100))),
            (20, Action::Renew(mark("a", 120)), Some(mark("a", 120))),
            (5, Action::Renew(mark("a", 105)), Some(mark("a", 120))),
            (120, Action::Renew(mark("a", 220)), Some(mark("a", 120))),
            (120, Action::Acquire(mark("b", 220)), Some(mark("b", 220))),
            (130, Action::Release("b".into()), None),
        ] {
            let claim = Claim {
                service: "s".into(),
                target: ALL.into(),
                action,
                now: Timestamp(now),
                is_time_confirmed: true,
            };
            state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: "test".into(),
                body: claim.command(),
            });
            assert_eq!(Mark::read(state.status(), "s/all"), expected, "{claim:?}");
            assert_eq!(state.backup().status().under("").count(), 0);
        }
    }

    #[test]
    fn a_slow_clock_does_not_extend_a_mark() {
        assert_eq!(
            mark("a", 5000).remaining(Timestamp(0)),
            Duration::from_millis(100)
        );
    }
}
