//! Starts and cancels a controller as the node's role changes.

use std::future::pending;
use std::sync::Arc;

use raftgate_base::task::Task;

use super::{Controller, Leadership, Replica, Role};

/// Returns the task that runs a controller on its own thread, on which `build` creates it.
pub fn task<C: Controller + 'static>(
    replica: impl Replica,
    build: impl FnOnce() -> C + Send + 'static,
) -> Task {
    Task::on_thread(C::NAME, || async { run(replica, &build()).await })
}

/// Runs `controller` according to the role of `replica`, until the future is dropped.
pub async fn run<C: Controller>(replica: impl Replica, controller: &C) {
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
        tokio::select! {
            biased;
            () = replica.role_changed(role) => {}
            () = work => {}
        }
        replica.reports().remove(C::NAME);
    }
}
