//! The exchange of status between a learner and one voter.
//!
//! Once a second, the learner sends its own status and receives that of the voters, together with a
//! list of silent members. Voters pass their learners' status on to each other. The status of all
//! learners goes to a learner only on demand, because that would be quadratic work.

use std::sync::Arc;
use std::time::Duration;

use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::report::{ago, millis_since};
use crate::health::{member_reports, report};
use crate::membership;
use crate::node_core::Raft;
use crate::peers::transport::FIRST_CALL_TIMEOUT;
use crate::peers::{CallError, call};
use crate::shared::Shared;
use crate::store::delay::ROUND_TRIP_MAX;

/// The interval between exchanges, and the timeout of one.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while this node knows of no leader with a quorum.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The duration of an exchange above which the link is measured.
const SLOW_EXCHANGE: Duration = Duration::from_millis(300);

/// A learner's choice of its voter.
#[derive(Debug, Default)]
pub(super) struct Uplink {
    switch_count: u64,
    /// The time since which the current voter has not shown a leader with a quorum.
    leaderless_since: Option<Instant>,
    /// The measurement of a slow link. It runs in the background, because it must wait longer than
    /// a dead voter may delay the switch to the next one.
    measurement: JoinSet<()>,
}

impl Uplink {
    /// Runs one exchange, and returns the pause until the next. Switches to the next voter if this
    /// one fails, or has shown no leader for a second.
    pub(super) async fn exchange(
        &mut self,
        shared: &Arc<Shared>,
        raft: &Raft,
        log: impl FnOnce(NodeId, Option<&CallError>),
    ) -> Duration {
        let core = &shared.core;
        let voters = core.tiers.voters();
        let turn = core.node_id().wrapping_add(self.switch_count);
        let Some(index) = turn.checked_rem(voters.len() as u64) else {
            return RETRY_INTERVAL;
        };
        let voter = voters[index as usize];
        let sent = Instant::now();
        let exchanged = exchange_status(shared, raft, voter, false).await;
        self.measurement.try_join_next();
        if sent.elapsed() > SLOW_EXCHANGE && self.measurement.is_empty() {
            self.measurement
                .spawn(measure_link(Arc::clone(shared), voter));
        }
        log(voter, exchanged.as_ref().err());
        shared.attached.keys.choose_sealing_key(core);
        core.member_reports
            .set_voter(exchanged.is_ok().then_some(voter));
        if exchanged.is_ok() && core.leader_with_quorum().is_some() {
            self.leaderless_since = None;
            if core.tiers.is_ephemeral(core.node_id()) {
                // The leader learns of this exchange through the voter, and so a little later.
                // A stretch lets both the leader's lease and the report of it be older.
                let stretch = core.timing.lease() - core.settings.election_timeout_max;
                let timeout = shared
                    .roster
                    .timeout
                    .borrow()
                    .saturating_sub(INTERVAL + stretch * 2);
                shared.attached.membership_lease.renew(
                    core.identity.process,
                    sent.into_std(),
                    timeout,
                );
            }
            // Report the first table soon, so that a new node does not look outdated.
            if core.published.borrow().revision.0 == 0 && core.states.borrow().revision().0 > 0 {
                return RETRY_INTERVAL;
            }
            // The jitter keeps the learners from waking up together.
            return INTERVAL.mul_f64(1.0 - fastrand::f64() / 10.0);
        }
        let since = *self.leaderless_since.get_or_insert_with(Instant::now);
        if exchanged.is_err() || since.elapsed() >= INTERVAL {
            self.switch_count += 1;
            self.leaderless_since = None;
        }
        RETRY_INTERVAL
    }
}

/// Calls `voter` until the round trip counts: once to connect, and twice to see it repeat.
async fn measure_link(shared: Arc<Shared>, voter: NodeId) {
    let core = &shared.core;
    let Ok(peer) = core.member(voter) else {
        return;
    };
    for limit in [FIRST_CALL_TIMEOUT, ROUND_TRIP_MAX, ROUND_TRIP_MAX] {
        let hello = core.say_hello(peer.control(), voter, limit);
        if core.timing.measure(voter, hello).await.is_err() {
            return;
        }
    }
}

/// Fetches the status of all members, if this node is a learner. After a failure, the status
/// shows the earlier reports.
pub(crate) async fn refresh_reports(shared: &Shared) {
    if let Some((raft, voter)) = shared.core.raft().zip(shared.core.member_reports.voter()) {
        let _ = exchange_status(shared, &raft, voter, true).await;
    }
}

async fn exchange_status(
    shared: &Shared,
    raft: &Raft,
    voter: NodeId,
    wants_learners: bool,
) -> Result<(), CallError> {
    let core = &shared.core;
    let status = pb::StatusResponse {
        // Only the leader's view of the registries is shown.
        registries: Vec::new(),
        ..report::own_status(shared, raft)
    };
    let request = pb::ExchangeStatusRequest {
        header: Some(core.identity.header(voter)),
        status: core.storage_failure().is_none().then_some(status),
        wants_learners,
        stray_address: shared.reception.stray_address(core),
    };
    let mut client = core.member(voter)?.control();
    let timeout = core.timing.for_call(INTERVAL);
    let response = call(timeout, client.exchange_status(request)).await;
    let response = response.inspect_err(|error| membership::note_refusal(core, error))?;
    let stored = member_reports::store_relayed(core, &shared.divergence, response.members);
    stored.map_err(|error| CallError::Broken(error.to_string()))?;
    let now = Instant::now();
    for id in core.other_members() {
        let silence = response.silent.get(&id).copied().map(Duration::from_millis);
        core.member_reports.note_heard(id, silence.map_or(now, ago));
    }
    Ok(())
}

/// Stores the status of `learner`, sends it the keys that it lacks, and returns this voter's view
/// or the reason for a refusal.
pub(crate) async fn respond_to_learner(
    shared: &Shared,
    raft: &Raft,
    learner: NodeId,
    request: pb::ExchangeStatusRequest,
) -> Result<pb::ExchangeStatusResponse, String> {
    let core = &shared.core;
    if core.tiers.membership().get_node(&learner).is_none() {
        return Err(format!("node {learner} is not a member"));
    }
    core.member_reports.note_exchange(learner);
    shared
        .reception
        .note_stray(core, learner, &request.stray_address);
    // A clone's status is not the member's.
    if let Some(mut status) = request.status.filter(|_| request.stray_address.is_empty()) {
        // Nested messages could exceed the receiver's depth limit when they are passed on.
        status.learners.clear();
        let report =
            member_reports::store_status(core, &shared.divergence, learner, status, Duration::ZERO);
        let report = report.map_err(|error| error.to_string())?;
        let has_keys = shared
            .attached
            .keys
            .send_missing_keys(core, learner, &report)
            .await;
        // A new ephemeral node starts to serve after its first successful exchange.
        if !has_keys && core.tiers.is_ephemeral(learner) && report.published.0 == 0 {
            return Err("the keys for secrets could not be sent".to_owned());
        }
    }
    let others = core.other_members();
    let mut members = match request.wants_learners {
        true => core.relay(&others),
        false => core.relay(&core.tiers.voters()),
    };
    members.push(pb::RelayedStatus {
        node_id: core.node_id(),
        age_ms: 0,
        status: Some(report::own_status(shared, raft)),
    });
    let silence = |id| Some((id, millis_since(core.member_reports.silent_since(id)?)));
    let silent = others.into_iter().filter(|id| core.is_silent(*id));
    Ok(pb::ExchangeStatusResponse {
        members,
        silent: silent.filter_map(silence).collect(),
    })
}
