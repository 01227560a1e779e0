//! The destination of discovered endpoints.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use crate::model::{Command, CommandBody, EndpointChange, EndpointChanges, State, Timestamp};
use crate::raft::Node;
use crate::table::Live;

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The place to which discovered endpoints are written.
#[derive(Clone)]
pub(super) enum Target {
    /// The replicated log, while this node is the leader.
    Cluster { node: Node, term: u64 },
    /// This node only, while the cluster has no leader.
    Local { node: Node, live: Arc<Live> },
}

impl Target {
    /// Returns the current state, including the endpoints written to this target.
    pub(super) fn state(&self) -> State {
        match self {
            Target::Cluster { node, .. } => node.state(),
            Target::Local { node, live } => live.with_local_endpoints(node.state()),
        }
    }

    /// Writes endpoint changes. The caller must check [`state`](Target::state) to see whether they
    /// were applied.
    pub(super) async fn write(&self, changes: Vec<EndpointChange>) {
        match self {
            Target::Cluster { node, term } => {
                let now = SystemTime::now()
                    .duration_since(UNIX_EPOCH)
                    .map_or(0, |now| now.as_millis() as u64);
                let body = CommandBody::ChangeEndpoints(EndpointChanges {
                    term: Some(*term),
                    changes,
                });
                let command = Command {
                    proposed_at: Timestamp(now),
                    actor: "raftgate".to_owned(),
                    body,
                };
                if let Err(error) = node.propose(command, Instant::now() + WRITE_TIMEOUT).await {
                    tracing::debug!(%error, "discovered endpoints could not be written yet");
                }
            }
            Target::Local { live, .. } => {
                let endpoints = self.state().endpoints().with(&EndpointChanges {
                    term: None,
                    changes,
                });
                live.set_local_endpoints(Some(endpoints));
            }
        }
    }
}
