//! The leader's part: admits and removes ephemeral nodes, in batches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, Instant as _};
use raftgate_model::Stored as _;
use raftgate_model::drain::Silenced;
use raftgate_model::limits::{EPHEMERAL_NODES_MAX, EPHEMERAL_TIMEOUT};
use raftgate_model::{EPHEMERAL_IDS, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::error::{MemberError, NotAppliedKind};
use crate::membership::{Proposed, Turns};
use crate::node_core::Core;
use crate::shared::Shared;
use crate::store::Member;
use crate::upkeep::write_documents;
use crate::{membership, proposals};

/// The pause after each batch, in which the next one fills.
const BATCH_PAUSE: Duration = Duration::from_millis(100);
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks for silent nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The gap between two checks that shows that this node itself was not running.
const STALL: Duration = Duration::from_secs(3);

/// A change of one ephemeral member.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    /// A node joins. It has responded at its address, so any other node at that address is gone.
    Join(Member),
    Leave(NodeId),
}

type Reply = oneshot::Sender<Result<NodeId, MemberError>>;
/// The changes that wait for the next batch.
pub(crate) type Waiting = mpsc::Receiver<(Change, Reply)>;

/// The handle that submits changes to [`run`].
#[derive(Debug)]
pub(crate) struct Roster {
    changes: mpsc::Sender<(Change, Reply)>,
    /// The silence after which a node is removed.
    pub(crate) timeout: watch::Sender<Duration>,
}

impl Roster {
    pub(crate) fn new() -> (Roster, Waiting) {
        let (changes, waiting) = mpsc::channel(EPHEMERAL_NODES_MAX);
        let timeout = watch::Sender::new(EPHEMERAL_TIMEOUT);
        (Roster { changes, timeout }, waiting)
    }

    /// Waits until `change` is committed, and returns the ID of its node.
    pub(crate) async fn submit(
        &self,
        change: Change,
        deadline: Instant,
    ) -> Result<NodeId, MemberError> {
        let (reply, result) = oneshot::channel();
        let busy = |_| MemberError::not_applied(NotAppliedKind::Busy, "too many nodes are waiting");
        self.changes.try_send((change, reply)).map_err(busy)?;
        match timeout_at(deadline, result).await {
            Ok(Ok(result)) => result,
            _ => Err(MemberError::Unknown(
                "the change was not committed in time".to_owned(),
            )),
        }
    }
}

/// Commits batches of changes until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, mut waiting: Waiting) {
    let core = &shared.core;
    let work = async {
        // The term that this node leads, and the start of its timers.
        let mut leading: Option<(u64, Instant)> = None;
        let mut checked_at = Instant::now();
        loop {
            let mut batch = Vec::new();
            let _ = timeout(
                CHECK_INTERVAL,
                waiting.recv_many(&mut batch, EPHEMERAL_NODES_MAX),
            )
            .await;
            let now = Instant::now();
            let has_stalled = now - std::mem::replace(&mut checked_at, now) > STALL;
            leading = match (core.leading_term(), leading) {
                (Some(term), Some((known, _))) if term == known && !has_stalled => leading,
                (term, _) => term.map(|term| (term, now)),
            };
            if let Err(error) = forget_silenced(&shared).await {
                tracing::debug!(%error, "cannot forget the removed ephemeral nodes yet");
            }
            let (mut changes, replies): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let expired = leading.map(|(_, since)| shared.roster.expired(core, since));
            if let Some(expired) = expired.filter(|expired| !expired.is_empty()) {
                match note_silenced(&shared, &expired).await {
                    Ok(()) => changes.extend(expired.into_iter().map(Change::Leave)),
                    Err(error) => {
                        tracing::warn!(%error, "cannot remove the silent ephemeral nodes yet")
                    }
                }
            }
            if changes.is_empty() {
                continue;
            }
            let results = commit_batch(core, &shared.turns, &changes).await;
            let results = results.unwrap_or_else(|error| vec![Err(error); changes.len()]);
            for (reply, result) in replies.into_iter().zip(results) {
                // The node may have stopped waiting.
                let _ = reply.send(result);
            }
            sleep(BATCH_PAUSE).await;
        }
    };
    core.stopping.run_until_cancelled(work).await;
}

impl Roster {
    /// Returns the nodes that have been silent for too long while this node led.
    fn expired(&self, core: &Core, leads_since: Instant) -> Vec<NodeId> {
        let limit = *self.timeout.borrow();
        let has_expired = |id: &NodeId| {
            let since = core.member_reports.silent_since(*id);
            since.is_some_and(|since| since.max(leads_since).elapsed() > limit)
                && heartbeat_age(core, *id).is_none_or(|age| age > limit)
        };
        let ephemeral = core
            .other_members()
            .into_iter()
            .filter(|id| core.tiers.is_ephemeral(*id));
        ephemeral
            .filter(has_expired)
            .inspect(|id| tracing::info!(id, ?limit, "removing a silent ephemeral node"))
            .collect()
    }
}

/// Records the nodes before they are removed, because a drain must know that they may still proxy.
async fn note_silenced(shared: &Arc<Shared>, ids: &[NodeId]) -> Result<(), MemberError> {
    let core = &shared.core;
    let now = raftgate_base::clock::now();
    let membership = core.tiers.membership();
    let documents = ids.iter().filter_map(|id| {
        let address = membership.get_node(id)?.peer_address.clone();
        Some(Silenced { address, at: now }.put(&id.to_string()))
    });
    let deadline = Instant::now() + core.timing.for_commit(BATCH_TIMEOUT);
    write_documents(shared, None, documents.collect(), deadline).await
}

/// Deletes the records of [`note_silenced`] that no drain needs any more, if this node leads.
async fn forget_silenced(shared: &Arc<Shared>) -> Result<(), MemberError> {
    let core = &shared.core;
    let now = raftgate_base::clock::now();
    let state = core.state();
    let old = Silenced::all(state.status()).filter(|(_, node)| !node.is_recent(now));
    let documents = Vec::from_iter(old.map(|(id, _)| Silenced::remove(id)));
    if documents.is_empty() || !core.leads_with_quorum() || !shared.is_clock_confirmed() {
        return Ok(());
    }
    let deadline = Instant::now() + core.timing.for_commit(BATCH_TIMEOUT);
    write_documents(shared, None, documents, deadline).await
}

/// Returns the age of the last message that a member has acknowledged. A node that waits for a
/// snapshot knows no voter to report to, but is not silent.
fn heartbeat_age(core: &Core, id: NodeId) -> Option<Duration> {
    let metrics = core.raft()?.metrics();
    let sent_at = (*metrics.borrow_watched().heartbeat.as_ref()?.get(&id)?)?;
    Some(sent_at.elapsed())
}

async fn commit_batch(
    core: &Core,
    turns: &Turns,
    changes: &[Change],
) -> Result<Vec<Result<NodeId, MemberError>>, MemberError> {
    let deadline = Instant::now() + core.timing.for_commit(BATCH_TIMEOUT);
    let raft = proposals::raft_to_propose(core)?;
    let turn = timeout_at(deadline, Arc::clone(&turns.queue).lock_owned()).await;
    let turn =
        turn.map_err(|_| MemberError::Conflict("an operator is changing the members".to_owned()))?;
    let seen = membership::settled(core, &raft, deadline).await?;
    let state = core.applied.borrow().state.clone();
    let is_unused = |id: &NodeId| state.removed_member(*id).is_none();
    let mut free_ids = (state.next_ephemeral_id()..EPHEMERAL_IDS.end).filter(is_unused);
    let mut members: BTreeMap<_, _> = seen.nodes().map(|(id, it)| (*id, it.clone())).collect();
    let results = changes
        .iter()
        .map(|change| apply(change, &mut members, &mut free_ids));
    let results = results.collect();
    let before = seen.nodes().map(|(id, _)| *id);
    let left: BTreeSet<_> = before.filter(|id| !members.contains_key(id)).collect();
    members.retain(|id, _| seen.get_node(id).is_none());
    if !left.is_empty() || !members.is_empty() {
        let joined: Vec<_> = members.keys().copied().collect();
        let removal = ChangeMembers::RemoveNodes(left.clone());
        let proposed = Proposed {
            changes: ChangeMembers::Batch(vec![removal, ChangeMembers::AddNodes(members)]),
            retain: false,
            seen: *seen.log_id(),
        };
        membership::propose_members(core, &raft, vec![turn], proposed, deadline).await?;
        tracing::info!(?joined, ?left, "the ephemeral members have changed");
    }
    Ok(results)
}

/// Applies one change to `members`, and returns the ID of its node.
fn apply(
    change: &Change,
    members: &mut BTreeMap<NodeId, Member>,
    free_ids: &mut impl Iterator<Item = NodeId>,
) -> Result<NodeId, MemberError> {
    let new = match change {
        Change::Join(member) => member,
        Change::Leave(id) => {
            members.remove(id);
            return Ok(*id);
        }
    };
    let address = &new.peer_address;
    match members.iter().find(|(_, it)| it.peer_address == *address) {
        Some((id, _)) if !EPHEMERAL_IDS.contains(id) => {
            return Err(MemberError::Refused(format!(
                "{address} is the address of member {id}: remove that member first (raftgate \
                 cluster remove {id})"
            )));
        }
        Some((&id, known)) if known.incarnation == new.incarnation => return Ok(id),
        Some((&id, _)) => drop(members.remove(&id)),
        None => {}
    }
    let has_room = members.range(EPHEMERAL_IDS).count() < EPHEMERAL_NODES_MAX;
    let id = has_room.then(|| free_ids.next()).flatten().ok_or_else(|| {
        MemberError::Conflict(format!(
            "the cluster already has {EPHEMERAL_NODES_MAX} ephemeral nodes"
        ))
    })?;
    members.insert(id, new.clone());
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::member;

    #[test]
    fn a_join_is_repeatable_and_replaces_only_an_ephemeral_member() {
        let first = EPHEMERAL_IDS.start;
        let mut members = BTreeMap::from([(1, member(1, 1))]);
        let mut ids = EPHEMERAL_IDS;
        let mut join = |member| apply(&Change::Join(member), &mut members, &mut ids);
        assert_eq!(join(member(2, 2)), Ok(first));
        assert_eq!(join(member(2, 2)), Ok(first));
        assert_eq!(join(member(2, 3)), Ok(first + 1));
        assert!(matches!(join(member(1, 4)), Err(MemberError::Refused(_))));
        assert!((1..EPHEMERAL_NODES_MAX).all(|port| join(member(port + 2, 5)).is_ok()));
        assert!(matches!(join(member(0, 6)), Err(MemberError::Conflict(_))));
        assert!(join(member(2, 7)).is_ok(), "a replacement needs no room");
        assert!(!members.contains_key(&first) && members.contains_key(&1));
    }
}
