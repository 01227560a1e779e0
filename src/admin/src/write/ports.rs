//! Makes a write of listeners wait until the nodes have tried to open them.

use std::time::Duration;

use raftgate_api::NodePorts;
use raftgate_checks::{Fact, Finding, codes};
use raftgate_model::{Kind, Revision};
use raftgate_raft::MemberLive;
use tokio::time::{Instant, sleep, timeout_at};

use super::write_result::WriteResult;
use crate::Shared;
use crate::handlers::overview::ports;
use crate::protocol::call::Call;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WARNINGS_MAX: usize = 20;

/// Waits for this node's attempt, and returns a warning for each written listener that failed.
pub(super) async fn await_here(shared: &Shared, call: &Call, result: &WriteResult) -> Vec<Finding> {
    if !result.may_change(Kind::Listener) {
        return Vec::new();
    }
    let mut reports = shared.admin.live.listeners().subscribe();
    let attempted = reports.wait_for(|(at, _)| at.is_none_or(|at| at >= result.revision));
    drop(timeout_at(call.deadline, attempted).await);
    warnings(shared, &[ports::of_this_node(shared)], result.revision)
}

/// Works like [`await_here`] for all live `members`. One that makes no attempt in time is no longer live.
pub(super) async fn await_all(
    shared: &Shared,
    call: &Call,
    result: &WriteResult,
    members: &mut [MemberLive],
) -> Vec<Finding> {
    if !result.may_change(Kind::Listener) {
        return Vec::new();
    }
    loop {
        let nodes = ports::of_members(shared, false).await.nodes;
        let is_late = |member: &MemberLive| {
            let mut reports = nodes.iter().filter(|it| it.id == member.id);
            member.live
                && reports.any(|it| it.opens_resources && it.revision < Some(result.revision))
        };
        if !members.iter().any(is_late) || Instant::now() >= call.deadline {
            for member in members.iter_mut().filter(|it| is_late(it)) {
                member.live = false;
                member.reason = Some("it has not opened its listeners yet".to_owned());
            }
            return warnings(shared, &nodes, result.revision);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes the failures of the listeners that `revision` wrote. A node without
/// `listener_resources` counts only if all are like that.
fn warnings(shared: &Shared, nodes: &[NodePorts], revision: Revision) -> Vec<Finding> {
    let state = shared.admin.cluster.state();
    let written = state
        .resources_after(Kind::Listener, None)
        .filter(|it| it.revision == revision);
    let is_any_open = nodes.iter().any(|it| it.opens_resources);
    let nodes = nodes.iter().filter(|it| it.opens_resources == is_any_open);
    let warnings = written.flat_map(|listener| {
        nodes.clone().filter_map(
            |node| match node.state_of(listener.key.name.as_str(), revision) {
                ("Programmed" | "Pending", _) => None,
                (state, reason) => Some(codes::listener_not_open(
                    &listener.key,
                    state,
                    node.id,
                    Fact::unscoped(reason),
                )),
            },
        )
    });
    warnings.take(WARNINGS_MAX).collect()
}
