//! Tracks the silence of the leader, and says when this node may vote or campaign.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::timing::Timing;
use crate::store::Vote;

/// The time since this node last saw a leader or an election at work.
#[derive(Debug)]
pub(crate) struct ElectionTimer {
    timing: Arc<Timing>,
    contact: Mutex<Contact>,
    /// The last leader that this node has agreed to replace, and the time of its last append.
    suspect: Mutex<Option<(Vote, Instant)>>,
}

#[derive(Debug, Clone, Copy)]
struct Contact {
    at: Instant,
    /// The time of the leader's last append, even if that renewed no lease.
    append_at: Instant,
    /// The leader's vote, or `None` during an election.
    leader: Option<Vote>,
    /// Whether a candidate with a shorter log is waiting for this node to campaign.
    is_awaited: bool,
}

impl Contact {
    fn now(leader: Option<Vote>) -> Contact {
        let at = Instant::now();
        Contact {
            at,
            append_at: at,
            leader,
            is_awaited: false,
        }
    }
}

impl ElectionTimer {
    pub(crate) fn new(timing: Arc<Timing>) -> ElectionTimer {
        ElectionTimer {
            timing,
            contact: Mutex::new(Contact::now(None)),
            suspect: Mutex::default(),
        }
    }

    /// Records that this node campaigns against its leader, or grants a pre-vote.
    pub(super) fn suspect_leader(&self) {
        let contact = *self.contact.lock();
        if let Some(leader) = contact.leader {
            *self.suspect.lock() = Some((leader, contact.append_at));
        }
    }

    /// Records an append of a current or deposed leader, which refutes a suspicion of that leader.
    pub(crate) fn note_alive(&self, leader: Vote) {
        let refuted = self
            .suspect
            .lock()
            .take_if(|(suspect, _)| *suspect == leader);
        if let Some((_, append_at)) = refuted {
            self.timing.note_false_alarm(append_at.elapsed());
        }
    }

    /// Records an append of a current leader.
    pub(crate) fn note_append(&self, leader: Vote, allowance: Duration, lacks_quorum: bool) {
        self.timing.note_leader(allowance);
        let mut contact = self.contact.lock();
        contact.append_at = Instant::now();
        // A new leader cannot have its acknowledgements yet.
        if !lacks_quorum || contact.leader != Some(leader) {
            *contact = Contact::now(Some(leader));
        }
    }

    /// Records that an election is in progress.
    pub(crate) fn note_election(&self) {
        *self.contact.lock() = Contact::now(None);
    }

    /// Records that a candidate with a shorter log is waiting for this node to campaign.
    pub(super) fn note_awaited(&self) {
        self.contact.lock().is_awaited = true;
    }

    /// Returns true while other nodes should not campaign.
    pub(super) fn is_leased(&self) -> bool {
        let contact = *self.contact.lock();
        let lease = match contact.leader {
            Some(_) => self.timing.lease_of_leader(),
            None => self.timing.election_time(),
        };
        contact.at.elapsed() < lease
    }

    /// Returns the time of this node's campaign, which is `share` of a lease after the lease's end.
    pub(super) fn due(&self, share: f64) -> Instant {
        let contact = *self.contact.lock();
        let lease = match contact.leader {
            _ if contact.is_awaited => Duration::ZERO,
            Some(_) => self.timing.silence_max(),
            None => self.timing.election_time(),
        };
        contact.at + lease.mul_f64(1.0 + share)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::options::RaftSettings;
    use crate::store::DiskWatch;

    #[derive(Clone, Copy)]
    enum Event {
        Millis(u64),
        Append(u64),
        AppendWithoutQuorum(u64),
        RefusedAppend(u64),
        PreVote,
        Election,
    }
    use Event::{Append, AppendWithoutQuorum, Election, Millis, PreVote, RefusedAppend};

    /// Returns the lease in milliseconds after an append of node 1 and the `events`.
    async fn lease_after(events: &[Event]) -> u128 {
        let timing = Arc::new(Timing::new(RaftSettings::default(), DiskWatch::default()));
        let timer = ElectionTimer::new(Arc::clone(&timing));
        for &event in [Append(1)].iter().chain(events) {
            match event {
                Millis(millis) => advance(Duration::from_millis(millis)).await,
                Append(id) | AppendWithoutQuorum(id) => {
                    let leader = Vote::new_committed(id, id);
                    let lacks_quorum = matches!(event, AppendWithoutQuorum(_));
                    timer.note_alive(leader);
                    timer.note_append(leader, Duration::ZERO, lacks_quorum);
                }
                RefusedAppend(id) => timer.note_alive(Vote::new_committed(id, id)),
                PreVote => timer.suspect_leader(),
                Election => timer.note_election(),
            }
        }
        assert_eq!(timing.lease(), timing.lease_of_leader());
        timing.lease().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspected_leader_that_was_only_late_doubles_the_lease() {
        let returns = [Millis(450), PreVote, Append(1)];
        assert_eq!(lease_after(&returns).await, 500);
        assert_eq!(
            lease_after(&[&returns[..], &[Append(1)]].concat()).await,
            500
        );
        assert_eq!(lease_after(&returns.repeat(2)).await, 989);
        assert_eq!(
            lease_after(&[&returns[..], &[Millis(30_000)]].concat()).await,
            250
        );
        let replaced = [Millis(450), PreVote, Election, Append(2), RefusedAppend(1)];
        assert_eq!(lease_after(&replaced).await, 500);
        let paused = [Millis(450), PreVote, AppendWithoutQuorum(1)];
        assert_eq!(lease_after(&paused).await, 500);
    }

    #[tokio::test(start_paused = true)]
    async fn other_silences_and_elections_leave_the_lease_alone() {
        let no_quorum = AppendWithoutQuorum(1);
        let cases: [(&str, &[Event]); 5] = [
            ("a stall of this node", &[Millis(450), Append(1)]),
            (
                "a dead leader",
                &[Millis(450), PreVote, Election, Append(2)],
            ),
            (
                "an outage",
                &[Millis(450), PreVote, Millis(2_100), RefusedAppend(1)],
            ),
            (
                "a handover",
                &[Election, Millis(450), Append(2), RefusedAppend(1)],
            ),
            (
                "no quorum",
                &[Millis(450), no_quorum, PreVote, Millis(50), no_quorum],
            ),
        ];
        for (case, events) in cases {
            assert_eq!(lease_after(events).await, 250, "{case}");
        }
    }
}
