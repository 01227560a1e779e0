//! Makes a leader step down if its replication makes no progress, and looks for the cause.
//!
//! Heartbeats are small, so they may pass while entries do not. A stalled leader therefore acts as
//! if it had lost its quorum, which lets the others elect one of themselves ([`crate::election`]).
//! Slow progress is progress, so leadership stays in place on narrow links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use openraft::async_runtime::WatchReceiver;
use raftgate_base::pb::peer::HelloRequest;
use raftgate_model::NodeId;
use tokio::time::{Instant, sleep};

use super::troubles::{Trouble, TroubleKind};
use crate::health::member_status;
use crate::membership::MEMBER_POLL_TIMEOUT;
use crate::node_core::{Core, Raft};
use crate::peers::CallError;
use crate::peers::large::SMALL_BYTES_MAX;
use crate::peers::progress::Blockage;
use crate::shared::Shared;
use crate::store::LogId;

/// The time without progress after which a voter no longer counts.
const STALL_MAX: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after a stall during which a node lets the others campaign first.
const RESTRAINT: Duration = Duration::from_secs(60);

/// Each voter's last acknowledged entry, and the time since which it has owed the next one.
type Acknowledgements = BTreeMap<NodeId, (Option<LogId>, Instant)>;

/// Watches this node's replication until it stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let core = &shared.core;
    if let Some(raft) = core.started().await {
        let watches = join(watch_progress(core, &raft), probe_suspects(&shared));
        core.stopping.run_until_cancelled(watches).await;
    }
}

async fn watch_progress(core: &Core, raft: &Raft) {
    let mut seen = Acknowledgements::new();
    let mut seen_in = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let term = raft.metrics().borrow_watched().current_term;
        // A lost quorum is no stall, and a leader that regains it starts afresh.
        let term = core.tiers.has_lease(&core.timing).then_some(term);
        if std::mem::replace(&mut seen_in, term) != term {
            seen.clear();
        }
        let is_stalled = term.is_some() && !advances(core, &mut seen);
        let mut records = core.tiers.progress.records();
        if is_stalled && !records.is_stalled {
            tracing::warn!(
                "no majority stores this leader's entries, so the other voters may replace it"
            );
        }
        records.is_stalled = is_stalled;
        records.last_stall = is_stalled.then(Instant::now).or(records.last_stall);
    }
}

/// Returns true if a majority of each set of voters has all entries, or is receiving them.
fn advances(core: &Core, seen: &mut Acknowledgements) -> bool {
    let mut advancing = vec![core.node_id()];
    for id in core.other_voters() {
        let matched = core.tiers.matched(id);
        let has_all = matched.is_some_and(|matched| matched.index >= core.tiers.last_log_index());
        let unchanged = seen
            .get(&id)
            .filter(|(before, _)| *before == matched && !has_all);
        let since = unchanged.map_or_else(Instant::now, |(_, since)| *since);
        seen.insert(id, (matched, since));
        let limit = core.timing.for_commit_at(id, STALL_MAX);
        if since.elapsed() < limit || core.tiers.progress.is_flowing(id) {
            advancing.push(id);
        }
    }
    core.tiers.is_quorum(|id| advancing.contains(&id))
}

/// Returns true if this node would probably stall as the leader.
pub(crate) fn is_prone_to_stall(core: &Core) -> bool {
    let records = core.tiers.progress.records();
    !records.blocked.is_empty()
        || records
            .last_stall
            .is_some_and(|time| time.elapsed() < RESTRAINT)
}

/// Tests each link on which a transfer has failed, until it works.
async fn probe_suspects(shared: &Shared) {
    let progress = &shared.core.tiers.progress;
    loop {
        sleep(PROBE_INTERVAL).await;
        let mut members = shared.core.other_members();
        members.retain(|&id| !shared.core.tiers.is_ephemeral(id));
        progress.retain(&members);
        let suspects = progress.records().suspects.clone();
        let probe = |id| async move {
            let responds = || async {
                member_status::poll(shared, id, MEMBER_POLL_TIMEOUT)
                    .await
                    .is_ok()
            };
            if !shared.core.is_reachable(id) || !responds().await {
                return None;
            }
            let hangs_from = Instant::now() + shared.core.timing.for_call_to(id, PROBE_TIMEOUT);
            let blockage = match send_large_packets(&shared.core, id).await {
                Ok(()) => {
                    progress.records().suspects.remove(&id);
                    return None;
                }
                Err(CallError::Timeout(_) | CallError::Broken(_)) => Blockage::Size,
                // A TLS handshake has large packets too. A refused one does not hang.
                Err(_) if shared.ca.tls.is_some() && Instant::now() >= hangs_from => Blockage::Size,
                Err(_) => Blockage::Connection,
            };
            responds().await.then_some((id, blockage))
        };
        let blocked = join_all(suspects.into_iter().map(probe)).await;
        progress.records().blocked = blocked.into_iter().flatten().collect();
    }
}

/// Returns true if member `id` receives a message that is larger than a jumbo frame.
pub(crate) async fn passes_large_packets(core: &Core, id: NodeId) -> bool {
    send_large_packets(core, id).await.is_ok()
}

/// Sends such a message, unless a small one fails on its connection first.
async fn send_large_packets(core: &Core, id: NodeId) -> Result<(), CallError> {
    let peer = core.member(id)?;
    let request = HelloRequest {
        padding: vec![0; SMALL_BYTES_MAX].into(),
        ..HelloRequest::default()
    };
    let limit = core.timing.for_commit_at(id, PROBE_TIMEOUT);
    peer.call_large(
        limit,
        |mut client| async move { client.hello(request).await },
    )
    .await
    .map(drop)
}

pub(super) fn packet_trouble(core: &Core) -> Option<Trouble> {
    let mut blocked = core.tiers.progress.records().blocked.clone();
    blocked.retain(|_, blockage| *blockage == Blockage::Size);
    let nodes = Vec::from_iter(blocked.keys().map(|id| format!("node {id}")));
    (!nodes.is_empty()).then(|| {
        let detail = format!(
            "Its heartbeats reach {}, but larger messages do not. Check the MTU of its network \
             interface, and of any tunnel or firewall on the way.",
            nodes.join(" and ")
        );
        Trouble::new(TroubleKind::LargePacketsLost, core.node_id(), detail)
    })
}
