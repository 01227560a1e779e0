//! Starts and cancels a controller as the node's role changes.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use super::{Controller, Leadership, Replica, Role};

/// The interval at which the role is checked. The role is polled because a quorum is lost through
/// silence, which causes no event.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `controller` according to the role of `replica`, until the future is dropped.
pub(crate) async fn run<C: Controller>(replica: impl Replica, controller: &C) {
    let replica: Arc<dyn Replica> = Arc::new(replica);
    loop {
        let role = replica.role();
        tracing::debug!(controller = C::NAME, ?role, "a controller has a new role");
        let work = async {
            match role {
                Role::Leader { term } => {
                    let leader = Leadership::new(Arc::clone(&replica), C::NAME, term);
                    controller.run(leader).await;
                }
                Role::Leaderless => controller.run_without_leader().await,
                Role::Follower => {}
            }
            pending().await
        };
        let role_changed = async {
            while replica.role() == role {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = role_changed => {}
            () = work => {}
        }
        replica.reports().remove(C::NAME);
    }
}
