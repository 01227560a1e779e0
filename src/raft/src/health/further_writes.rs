//! Protects committed entries that the leader's log lacks.
//!
//! An old disk and a lagging voter can elect a leader without those entries, which Raft cannot prevent.
//! A node that has applied them then holds their only copy. It refuses that leader's entries and
//! isolates itself, so that an operator can recover the changes.

use super::troubles::{Trouble, TroubleKind};
use crate::health::divergence::Divergence;
use crate::node_core::{Core, Raft};
use crate::store::{LogId, Vote};

/// Returns true if no log can contain both entries.
fn contradict(own: LogId, other: LogId) -> bool {
    let by_index = own.index.cmp(&other.index);
    let by_leader = own.leader_id.cmp(&other.leader_id);
    by_leader.is_ne() && by_leader != by_index
}

impl Divergence {
    /// Returns true if this node must refuse the leader with `vote`, whose log has the `entries`.
    pub(crate) async fn has_further_writes(
        &self,
        core: &Core,
        raft: &Raft,
        vote: Vote,
        entries: impl IntoIterator<Item = LogId>,
    ) -> bool {
        if self.further_writes.get().is_some() {
            return true;
        }
        let (applied, revision) = {
            let applied = core.applied.borrow();
            (applied.log_id, applied.state.revision())
        };
        let Some(applied) = applied else { return false };
        if !entries.into_iter().any(|other| contradict(applied, other)) {
            return false;
        }
        // A former leader's entries may differ.
        let own = raft.with_raft_state(|state| *state.vote_ref()).await;
        if !own.is_ok_and(|own| own.leader_id <= vote.leader_id) {
            return false;
        }
        let own = core.node_id();
        let detail = format!(
            "It has committed entries, up to revision {revision}, that the log of leader {} \
             lacks, because another voter started from an old disk. It may have their only copy. \
             Back it up first (`raftgate backup --local` at node {own}), and only then replace it.",
            vote.leader_id.node_id
        );
        let _ = self
            .further_writes
            .set(Trouble::new(TroubleKind::FurtherWrites, own, detail));
        self.isolate(
            "it has further writes, which the leader lacks; back it up before you replace it"
                .to_owned(),
        );
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::LeaderId;

    #[test]
    fn terms_never_decrease_along_one_log() {
        let id = |(term, index)| LogId {
            leader_id: LeaderId { term, node_id: 1 },
            index,
        };
        for other in [(1, 4), (2, 4), (2, 5), (2, 6), (3, 6)] {
            assert!(!contradict(id((2, 5)), id(other)), "{other:?}");
        }
        for other in [(3, 4), (1, 5), (3, 5), (1, 6)] {
            assert!(contradict(id((2, 5)), id(other)), "{other:?}");
        }
    }
}
