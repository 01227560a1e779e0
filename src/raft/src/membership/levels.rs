//! The feature level, which limits the features that commands may use. It is raised only once every
//! member supports the new level, and it never decreases.
//!
//! A new cluster starts at the highest level that its members support. A cluster below
//! [`FEATURE_LEVEL_MIN`] refuses writes, and raises itself to that level. A command's [`Requirement`]
//! is checked before it is proposed, and a node's level before it joins.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raftgate_base::pb::peer::JoinRequest;
use raftgate_identity::tls::enrolment::EnrolmentRequest;
use raftgate_model::limits::{FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, UPGRADE_PATHS};
use raftgate_model::{Command, CommandBody, EPHEMERAL_IDS, NodeId, Outcome, State, Timestamp};
use tokio::time::Instant;

use super::MEMBER_POLL_TIMEOUT;
use crate::error::{MemberError, NotAppliedKind, ProposeError, not_applied};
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
/// How long a command waits for its required feature level once there is a leader.
const FEATURE_LEVEL_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for a new cluster to agree on its first feature level.
const FIRST_LEVEL_DEADLINE: Duration = Duration::from_secs(120);
const FIRST_LEVEL_PAUSE: Duration = Duration::from_millis(20);

/// Raises an outdated cluster to [`FEATURE_LEVEL_MIN`] as soon as all members support that.
///
/// Every numbered node tries, because the leader may still run the previous release.
pub(crate) async fn raise_outdated(node: Node) {
    let shared = node.shared();
    let mut states = shared.core.states.clone();
    let attempts = async {
        // The state has no level until the log is replayed. A new cluster chooses its own.
        let _ = states.wait_for(|state| state.feature_level() > 0).await;
        while node.state().is_outdated() {
            // A stale state could lack the Discovery that forbids the raise.
            let latest = node.read(Instant::now() + RAISE_TIMEOUT).await;
            if latest.is_ok_and(|state| state.is_outdated() && !state.has_outdated_ingresses()) {
                let deadline = Instant::now() + RAISE_TIMEOUT;
                match raise(&shared, FEATURE_LEVEL_MIN, deadline).await {
                    Ok(()) => {
                        return tracing::info!(
                            level = FEATURE_LEVEL_MIN,
                            "raised the feature level"
                        );
                    }
                    Err(error) => tracing::debug!(%error, "could not raise the feature level"),
                }
            }
            tokio::time::sleep(RAISE_INTERVAL).await;
        }
    };
    shared.core.stopping.run_until_cancelled(attempts).await;
}

impl Node {
    /// Raises the feature level to `level` if every member supports it.
    ///
    /// # Errors
    ///
    /// The [`MemberError`] says whether the level may have been raised.
    pub async fn raise_feature_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        raise(&self.shared(), level, deadline).await
    }
}

async fn raise(shared: &Arc<Shared>, level: u32, deadline: Instant) -> Result<(), MemberError> {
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
    propose_level(shared, level, deadline).await?;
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

/// The time by which a cluster that this process has helped to form should have its first feature level.
#[derive(Debug, Default)]
pub(crate) struct FirstLevel(OnceLock<Instant>);

impl FirstLevel {
    /// Makes requests wait for the first level.
    pub(super) fn expect(&self) {
        self.0.get_or_init(|| Instant::now() + FIRST_LEVEL_DEADLINE);
    }
}

/// Returns `state`, or the first one that has a level, against which dry runs and trials check their command.
pub(crate) async fn or_first(shared: &Shared, state: State, deadline: Instant) -> State {
    if state.feature_level() > 0 {
        return state;
    }
    wait_for_first(shared, deadline).await;
    let later = shared.core.states.borrow().clone();
    if later.feature_level() > 0 {
        later
    } else {
        state
    }
}

/// Waits until a new cluster has a feature level, which comes several round trips after its
/// first leader.
async fn wait_for_first(shared: &Shared, deadline: Instant) {
    let core = &shared.core;
    if let Some(&due) = shared.formation.first_level.0.get() {
        let mut states = core.states.clone();
        let is_set = states.wait_for(|state| state.feature_level() > 0);
        let is_set = core.stopping.run_until_cancelled(is_set);
        let _ = tokio::time::timeout_at(deadline.min(due), is_set).await;
    }
}

/// Raises a new cluster to the highest feature level that all members support. This is safe because
/// the cluster has no older version to roll back to.
pub(super) async fn raise_first(shared: &Arc<Shared>) {
    let deadline = Instant::now() + FIRST_LEVEL_DEADLINE;
    loop {
        match raise_to_common_level(shared, deadline).await {
            Ok(level) => return tracing::info!(level, "set the feature level of the new cluster"),
            Err(error) if Instant::now() >= deadline => {
                return tracing::warn!(%error, "could not raise the feature level; run `raftgate cluster \
                     raise-feature-level`");
            }
            Err(_) => tokio::time::sleep(FIRST_LEVEL_PAUSE).await,
        }
    }
}

/// Raises the feature level to the highest level that all members support.
async fn raise_to_common_level(
    shared: &Arc<Shared>,
    deadline: Instant,
) -> Result<u32, MemberError> {
    check_reserved_ids(&shared.core)?;
    let others = poll_others(shared).await?;
    let level = others
        .iter()
        .map(|(_, report)| report.feature_level_max)
        .fold(FEATURE_LEVEL_MAX, u32::min);
    propose_level(shared, level, deadline).await?;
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

/// Proposes a raise of the feature level, without asking whether the members support it.
async fn propose_level(
    shared: &Arc<Shared>,
    level: u32,
    deadline: Instant,
) -> Result<Outcome, ProposeError> {
    let command = Command {
        proposed_at: Timestamp::default(),
        actor: String::new(),
        body: CommandBody::RaiseFeatureLevel(level),
    };
    proposals::propose(shared, command, deadline).await
}

/// Proposes a command that changes nothing, and that even an outdated cluster accepts.
pub(crate) async fn probe(
    shared: &Arc<Shared>,
    deadline: Instant,
) -> Result<Outcome, ProposeError> {
    let level = shared.core.states.borrow().feature_level();
    propose_level(shared, level, deadline).await
}

/// The feature level that a command needs, or `None` for a raise, which is always allowed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Requirement(Option<u32>);

impl Requirement {
    pub(crate) fn of(body: &CommandBody) -> Requirement {
        let is_raise = matches!(body, CommandBody::RaiseFeatureLevel(_));
        Requirement((!is_raise).then(|| body.feature_level()))
    }

    /// Returns the reason why a cluster in `state` refuses the command.
    fn refusal(self, state: &State) -> Option<String> {
        let needed = self.0?;
        let present = state.feature_level();
        if state.is_outdated() {
            return Some(format!(
                "the cluster is at feature level {present}, and accepts no writes below \
                 {FEATURE_LEVEL_MIN}; `raftgate status` shows what prevents the raise"
            ));
        }
        CommandBody::refusal(needed, present)
    }

    /// Refuses a command that needs a higher feature level than the cluster has. It waits briefly
    /// first, because this node may not have applied a recent raise.
    pub(crate) async fn check(
        self,
        shared: &Shared,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        let core = &shared.core;
        if self.refusal(&core.states.borrow()).is_none() {
            return Ok(());
        }
        let mut states = core.states.clone();
        wait_for_first(shared, deadline).await;
        let is_reached = states.wait_for(|state| self.refusal(state).is_none());
        // The wait ends on a timeout or when the node stops. The level is checked below in either
        // case.
        let _ = tokio::time::timeout_at(
            deadline.min(Instant::now() + core.timing.for_commit(FEATURE_LEVEL_TIMEOUT)),
            is_reached,
        )
        .await;
        let reason = self.refusal(&states.borrow());
        match reason {
            Some(reason) => Err(not_applied(NotAppliedKind::Unsupported, reason)),
            None => Ok(()),
        }
    }
}

/// Refuses a joining node whose version is too old for a cluster in `state`.
pub(super) fn check_joining(request: &JoinRequest, state: &State) -> Result<(), MemberError> {
    let known = request.feature_level_max;
    let level = state.feature_level();
    if known < FEATURE_LEVEL_MIN {
        return Err(MemberError::Refused(format!(
            "the joining node's version is too old: {UPGRADE_PATHS}"
        )));
    }
    if known < level {
        return Err(MemberError::Refused(format!(
            "the joining node's version supports feature levels up to {known}, but the cluster \
             is at level {level}"
        )));
    }
    Ok(())
}

/// Refuses an invited machine whose program is too old for a cluster in `state`.
pub(crate) fn check_invited(request: &EnrolmentRequest, state: &State) -> Result<(), MemberError> {
    let level = state.feature_level();
    if request.feature_level_max < level.max(FEATURE_LEVEL_MIN) {
        return Err(MemberError::Refused(format!(
            "this program is too old for the cluster's feature level {level}; install the \
             version of the other nodes"
        )));
    }
    Ok(())
}
