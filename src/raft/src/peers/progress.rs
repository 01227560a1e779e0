//! Records how the leader's transfers of entries and snapshots fare, for [`crate::health::stalls`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftgate_model::NodeId;
use tokio::time::Instant;

/// The age at which a transfer must be flowing, because the receiver would have closed it otherwise.
const PROVEN_AFTER: Duration = Duration::from_secs(15);

/// The state of this node's replication to the others.
#[derive(Debug, Default)]
pub(crate) struct Progress(Mutex<Records>);

#[derive(Debug, Default)]
pub(crate) struct Records {
    transfers: BTreeMap<NodeId, Transfer>,
    /// The members whose link has not been tested since a transfer failed.
    pub(crate) suspects: BTreeSet<NodeId>,
    /// The members that receive only small messages from this node.
    pub(crate) blocked: BTreeMap<NodeId, Blockage>,
    /// Whether this node leads without making progress.
    pub(crate) is_stalled: bool,
    pub(crate) last_stall: Option<Instant>,
}

/// The step at which a large message fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blockage {
    /// Its new connection carries nothing, for example because a certificate is refused.
    Connection,
    /// Its connection has carried a small message.
    Size,
}

#[derive(Debug, Default)]
struct Transfer {
    in_flight_since: Option<Instant>,
    follows_failure: bool,
}

/// Ends a transfer's record, also if the transfer is cancelled.
struct InFlight<'a> {
    progress: &'a Progress,
    target: NodeId,
    has_failed: bool,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut records = self.progress.records();
        let ended = Transfer {
            in_flight_since: None,
            follows_failure: self.has_failed,
        };
        records.transfers.insert(self.target, ended);
        records
            .suspects
            .extend(self.has_failed.then_some(self.target));
    }
}

impl Progress {
    pub(crate) fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock()
    }

    /// Awaits a transfer to `target`, and records it.
    pub(super) async fn track<T, E>(
        &self,
        target: NodeId,
        transfer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.records()
            .transfers
            .entry(target)
            .or_default()
            .in_flight_since = Some(Instant::now());
        let mut in_flight = InFlight {
            progress: self,
            target,
            has_failed: false,
        };
        let result = transfer.await;
        in_flight.has_failed = result.is_err();
        drop(in_flight);
        result
    }

    /// Returns true if a transfer to `target` is in flight, and there is no reason to doubt it.
    pub(crate) fn is_flowing(&self, target: NodeId) -> bool {
        self.records()
            .transfers
            .get(&target)
            .is_some_and(|transfer| {
                transfer.in_flight_since.is_some_and(|since| {
                    !transfer.follows_failure || since.elapsed() >= PROVEN_AFTER
                })
            })
    }

    /// Forgets the nodes that are not in `members`.
    pub(crate) fn retain(&self, members: &[NodeId]) {
        let mut records = self.records();
        records.transfers.retain(|id, _| members.contains(id));
        records.suspects.retain(|id| members.contains(id));
        records.blocked.retain(|id, _| members.contains(id));
    }
}
