//! Probes and drains endpoints, so that a backend is replaced without losing a request.
//!
//! | module | purpose |
//! |---|---|
//! | [`probe`] | probes endpoints from every node |
//! | [`hosts`] | finds the `Host` that a probe needs to look like a real request |
//! | [`drain`] | finds out whether any node can still send something to endpoints, and ends their streams |
//! | [`running`] | stores the unfinished drains, and repeats their rounds until they end |
//!
//! A probe and a drain are each one query to all members, which must be repeated. The
//! admin API decides which endpoints a client may name.

pub mod drain;
pub mod hosts;
pub mod probe;
pub mod running;

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::{Name, Published, Revision, State};
use raftgate_raft::{Awaited, Node};
use raftgate_table::{Live, Snapshot};
use raftgate_upstream::EndpointRegistry;
use raftgate_upstream::census::{Place, UseReport};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The time for which a member waits until it serves the state of a query.
const CATCH_UP_TIME: Duration = Duration::from_millis(500);
/// The pause between two rounds of a call that waits.
const ROUND_PAUSE: Duration = Duration::from_millis(200);

crate::queries! {
    /// Has the member drain endpoints, and requests what it still has open there.
    pub Drain(drain::Order) -> UseReport;
    /// Has the member probe endpoints, and requests the result for each.
    pub Probe(probe::Order) -> Vec<probe::Probed>;
    /// Requests the hosts for which these routes have recently served requests.
    pub Hosts(Vec<String>) -> Vec<hosts::Seen>;
}

/// The parts of this node that probe and drain.
pub struct Member<'a> {
    /// The table that this process serves.
    pub live: &'a Live,
    /// The table that every new request gets. During a restart, this includes those to the old process.
    pub served: watch::Receiver<Published>,
    /// The node's endpoints, with their connections.
    pub endpoints: &'a EndpointRegistry,
    /// The Raft node, which stores the versions.
    pub node: Option<&'a Node>,
}

/// The versions that a member must serve before it reports.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Versions {
    revision: Revision,
    endpoints: u64,
    status: u64,
}

impl Versions {
    /// Returns the versions of `state`.
    pub fn of(state: &State) -> Versions {
        Versions {
            revision: state.revision(),
            endpoints: state.endpoints().version(),
            status: state.status().version(),
        }
    }

    fn awaited(self) -> Awaited {
        Awaited {
            revision: self.revision,
            endpoints_version: self.endpoints,
            status_version: self.status,
        }
    }

    /// Returns true once the member would also serve these versions after a crash.
    async fn are_stored(self, member: &Member<'_>) -> bool {
        let Some(node) = member.node else { return true };
        node.confirms(self.awaited(), Instant::now() + CATCH_UP_TIME)
            .await
    }

    /// Returns the live table, once every new request gets at least these versions.
    pub async fn table(self, member: &Member<'_>) -> Result<Arc<Snapshot>, String> {
        let mut served = member.served.clone();
        let caught_up = served.wait_for(|served| self.awaited().is_in(served));
        let is_served = timeout(CATCH_UP_TIME, caught_up)
            .await
            .is_ok_and(|served| served.is_ok());
        is_served
            .then(|| member.live.load())
            .ok_or_else(|| "it does not serve the latest changes".to_owned())
    }
}

/// Returns the place of a service's endpoint.
pub fn place(service: &Name, address: &str) -> Place {
    Place {
        service: service.to_string(),
        address: address.to_owned(),
    }
}
