//! Tracks the table that this node would also serve after a crash.
//!
//! A node applies an entry as soon as it is committed, and stores that fact with its next append or
//! up to 50 ms later. A node that restarts without a quorum serves only the entries that it has
//! stored as committed. A confirmation therefore needs one more sync, which all waiting calls share.

use std::sync::Arc;

use raftgate_model::Published;
use raftgate_observe::KnownBug;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use super::wait_live::Awaited;
use crate::shared::Shared;

/// The newest table that is known to be durable.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    table: watch::Sender<Published>,
    requested: Notify,
}

impl Durable {
    /// Waits until the durable table reaches `awaited`, which must be published, or until `deadline`.
    /// Returns the durable table at that point.
    pub(super) async fn wait_for(&self, awaited: Awaited, deadline: Instant) -> Published {
        let mut table = self.table.subscribe();
        if !awaited.is_in(&table.borrow()) {
            self.requested.notify_one();
            let _ = timeout_at(deadline, table.wait_for(|table| awaited.is_in(table))).await;
        }
        *self.table.borrow()
    }
}

/// Syncs the log whenever a confirmation needs it. The sync outlasts the call that has requested it, so that
/// repeated calls also succeed on a disk that is slower than their time limit.
pub(crate) async fn run(shared: Arc<Shared>) {
    let core = &shared.core;
    let syncs = async {
        loop {
            shared.durable.requested.notified().await;
            let published = *core.published.borrow();
            if KnownBug::ConfirmsEarly.is_on() || core.closer.sync().await.is_ok() {
                shared.durable.table.send_replace(published);
            }
        }
    };
    core.stopping.run_until_cancelled(syncs).await;
}
