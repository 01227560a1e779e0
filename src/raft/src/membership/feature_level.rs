//! The feature level, which limits the features that commands may use. It is raised only once every
//! member supports the new level, and it never decreases.

use std::sync::Arc;

use raftgate_model::limits::{FEATURE_LEVEL_MAX, SCALE_LEVEL};
use raftgate_model::{Command, CommandBody, EPHEMERAL_IDS, NodeId, Timestamp};
use tokio::time::Instant;

use super::MEMBER_POLL_TIMEOUT;
use crate::error::MemberError;
use crate::health::report::Report;
use crate::health::{exchange, member_status};
use crate::node_core::Core;
use crate::proposals;
use crate::shared::Shared;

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
    if let Some(id) = member_with_reserved_id(&shared.core).filter(|_| level >= SCALE_LEVEL) {
        return Err(MemberError::Conflict(format!(
            "from feature level {SCALE_LEVEL}, the ID of node {id} is reserved for ephemeral \
             nodes: replace that node with one whose ID is below {}",
            EPHEMERAL_IDS.start
        )));
    }
    for (id, report) in poll_others(shared).await? {
        if report.feature_level_max < level {
            let version = &report.version;
            let known = report.feature_level_max;
            return Err(MemberError::Conflict(format!(
                "node {id} runs version {version}, which supports feature levels up to {known}: \
                 upgrade it first"
            )));
        }
    }
    propose_feature_level(shared, level, deadline).await?;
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
    let others = poll_others(shared).await?;
    let level = others
        .iter()
        .map(|(_, report)| report.feature_level_max)
        .chain(member_with_reserved_id(&shared.core).map(|_| SCALE_LEVEL - 1))
        .fold(FEATURE_LEVEL_MAX, u32::min);
    propose_feature_level(shared, level, deadline).await?;
    Ok(level)
}

/// Returns a numbered member whose ID would make it ephemeral.
fn member_with_reserved_id(core: &Core) -> Option<NodeId> {
    let membership = core.tiers.membership();
    let mut ids = membership.nodes().map(|(id, _)| *id);
    ids.find(|id| EPHEMERAL_IDS.contains(id) && !core.tiers.is_active())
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

pub(crate) async fn propose_feature_level(
    shared: &Arc<Shared>,
    level: u32,
    deadline: Instant,
) -> Result<(), MemberError> {
    let command = Command {
        proposed_at: Timestamp::default(),
        actor: String::new(),
        body: CommandBody::RaiseFeatureLevel(level),
    };
    proposals::propose(shared, command, deadline).await?;
    Ok(())
}
