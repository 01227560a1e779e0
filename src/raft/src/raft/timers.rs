//! Runs openraft's timer only while it has work to do.
//!
//! That timer wakes the core about five times per heartbeat, which would be most of the work of a
//! node at rest. It only starts elections and heartbeats. This task therefore triggers a leader's
//! heartbeats itself, and enables the timer on a voter that has not heard from a leader.

use std::future::pending;
use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep_until};

use super::shared::{Raft, Shared};

/// Controls the timer until the core stops.
pub(super) async fn run(shared: Arc<Shared>, raft: Raft) {
    let settings = shared.settings;
    let mut metrics = raft.server_metrics();
    loop {
        let server = metrics.borrow_and_update().clone();
        let is_voter = (server.membership_config.voter_ids())
            .chain(server.committed_membership_config.voter_ids())
            .any(|id| id == server.id);
        let now = Instant::now();
        let heard_at = *shared.leader_heard_at.borrow();
        let election_due = heard_at.map_or(now, |at| at + settings.election_timeout_min);
        let (needs_timer, next) = match server.state {
            ServerState::Leader if server.membership_config.nodes().count() == 1 => (false, None),
            ServerState::Leader => {
                if raft.trigger().heartbeat().await.is_err() {
                    return;
                }
                (false, Some(now + settings.heartbeat))
            }
            _ if !is_voter => (false, None),
            _ if now < election_due => (false, Some(election_due)),
            _ => (true, Some(now + settings.heartbeat)),
        };
        raft.runtime_config().tick(needs_timer);
        let pause = async {
            match next {
                Some(next) => sleep_until(next).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = shared.stopping.cancelled() => return,
            changed = metrics.changed() => if changed.is_err() { return },
            () = pause => {}
        }
    }
}
