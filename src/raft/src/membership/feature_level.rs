//! The feature level, which limits the features that commands may use. It is raised only once every
//! member supports the new level, and it never decreases.
//!
//! A cluster below [`FEATURE_LEVEL_MIN`] refuses writes, and raises itself to that level.

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::limits::{FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN};
use raftgate_model::{EPHEMERAL_IDS, NodeId};
use tokio::time::Instant;

use super::MEMBER_POLL_TIMEOUT;
use crate::error::MemberError;
use crate::health::report::Report;
use crate::health::{exchange, member_status};
use crate::node::Node;
use crate::node_core::Core;
use crate::peers::versions;
use crate::proposals;
use crate::shared::Shared;

/// The time limit for one attempt to raise an outdated cluster.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed attempt.
const RAISE_INTERVAL: Duration = Duration::from_millis(500);

/// Raises an outdated cluster to [`FEATURE_LEVEL_MIN`] as soon as all members support that.
///
/// Every numbered node tries, because the leader may still run the previous release.
pub(crate) async fn raise_outdated(node: Node) {
    let shared = node.shared();
    let mut states = shared.core.states.clone();
    let raise = async {
        // The state has no level until the log is replayed. A new cluster chooses its own.
        let _ = states.wait_for(|state| state.feature_level() > 0).await;
        while node.state().is_outdated() {
            // A stale state could lack the Discovery that forbids the raise.
            let latest = node.read(Instant::now() + RAISE_TIMEOUT).await;
            if latest.is_ok_and(|state| state.is_outdated() && !state.has_outdated_ingresses()) {
                let deadline = Instant::now() + RAISE_TIMEOUT;
                match raise_feature_level(&shared, FEATURE_LEVEL_MIN, deadline).await {
                    Ok(()) => return tracing::info!(FEATURE_LEVEL_MIN, "raised the feature level"),
                    Err(error) => tracing::debug!(%error, "could not raise the feature level"),
                }
            }
            tokio::time::sleep(RAISE_INTERVAL).await;
        }
    };
    shared.core.stopping.run_until_cancelled(raise).await;
}

/// Raises the feature level to `level` if all members support it.
pub(crate) async fn raise_feature_level(
    shared: &Arc<Shared>,
    level: u32,
    deadline: Instant,
) -> Result<(), MemberError> {
    if level > FEATURE_LEVEL_MAX {
        let reason = format!(
            "this node's version supports feature levels up to {FEATURE_LEVEL_MAX}, not {level}"
        );
        return Err(MemberError::Refused(reason));
    }
    check_reserved_ids(&shared.core)?;
    for (id, report) in poll_others(shared).await? {
        versions::check_supported(id, &report.version)
            .map_err(|error| MemberError::Conflict(error.to_string()))?;
        if report.feature_level_max < level {
            let version = &report.version;
            let known = report.feature_level_max;
            return Err(MemberError::Conflict(format!(
                "node {id} runs version {version}, which supports feature levels up to {known}: \
                 upgrade it first"
            )));
        }
    }
    proposals::propose_level(shared, level, deadline).await?;
    // The command is committed but may not have been applied on this node yet. The level never
    // decreases, so it is enough to wait until it is at least `level`.
    let mut states = shared.core.states.clone();
    let applied = tokio::time::timeout_at(
        deadline,
        states.wait_for(|state| state.feature_level() >= level),
    )
    .await;
    match applied {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(MemberError::Unknown("this node is stopping".to_owned())),
        Err(_) => Err(MemberError::Unknown(
            "the change was committed, but this node did not apply it before the deadline"
                .to_owned(),
        )),
    }
}

/// Raises the feature level to the highest level that all members support.
pub(crate) async fn raise_to_common_level(
    shared: &Arc<Shared>,
    deadline: Instant,
) -> Result<u32, MemberError> {
    check_reserved_ids(&shared.core)?;
    let others = poll_others(shared).await?;
    let level = others
        .iter()
        .map(|(_, report)| report.feature_level_max)
        .fold(FEATURE_LEVEL_MAX, u32::min);
    proposals::propose_level(shared, level, deadline).await?;
    Ok(level)
}

/// Fails if a raise would turn a numbered member into an ephemeral one, because of its ID.
fn check_reserved_ids(core: &Core) -> Result<(), MemberError> {
    let membership = core.tiers.membership();
    let mut ids = membership.nodes().map(|(id, _)| *id);
    if let Some(id) = ids.find(|id| EPHEMERAL_IDS.contains(id) && !core.tiers.is_active()) {
        return Err(MemberError::Conflict(format!(
            "the ID of node {id} is reserved for ephemeral nodes: replace that node with one whose \
             ID is below {}",
            EPHEMERAL_IDS.start
        )));
    }
    Ok(())
}

/// Returns the reports of all other members, except for silent ephemeral nodes.
async fn poll_others(shared: &Shared) -> Result<Vec<(NodeId, Arc<Report>)>, MemberError> {
    let core = &shared.core;
    exchange::refresh_reports(shared).await;
    let mut reports = Vec::new();
    for id in core.other_members() {
        if core.tiers.is_ephemeral(id) {
            let report = core.member_reports.report(id).filter(|it| it.is_fresh());
            reports.extend(report.map(|report| (id, report)));
            continue;
        }
        let report = member_status::poll(shared, id, MEMBER_POLL_TIMEOUT).await;
        let report = report.map_err(|error| {
            MemberError::Conflict(format!(
                "node {id} did not report its supported feature level: {error}"
            ))
        })?;
        reports.push((id, report));
    }
    Ok(reports)
}
