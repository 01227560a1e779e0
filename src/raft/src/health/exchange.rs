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
use crate::peers::transport::FIRST_CALL_TIMEOUT;
use crate::peers::{CallError, call};
use crate::shared::{Raft, Shared};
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
        let voters = shared.tiers.voters();
        let turn = shared.node_id().wrapping_add(self.switch_count);
        let Some(index) = turn.checked_rem(voters.len() as u64) else {
            return RETRY_INTERVAL;
        };
        let voter = voters[index as usize];
        let sent = Instant::now();
        let exchanged = shared.exchange_status(raft, voter, false).await;
        self.measurement.try_join_next();
        if sent.elapsed() > SLOW_EXCHANGE && self.measurement.is_empty() {
            self.measurement
                .spawn(Arc::clone(shared).measure_link(voter));
        }
        log(voter, exchanged.as_ref().err());
        shared.choose_sealing_key();
        shared
            .member_reports
            .set_voter(exchanged.is_ok().then_some(voter));
        if exchanged.is_ok() && shared.leader_with_quorum().is_some() {
            self.leaderless_since = None;
            if shared.tiers.is_ephemeral(shared.node_id()) {
                // The leader learns of this exchange through the voter, and so a little later.
                // A stretch lets both the leader's lease and the report of it be older.
                let stretch = shared.timing.lease() - shared.settings.election_timeout_max;
                let timeout = shared
                    .roster
                    .timeout
                    .borrow()
                    .saturating_sub(INTERVAL + stretch * 2);
                shared
                    .membership_lease
                    .renew(shared.process, sent.into_std(), timeout);
            }
            // Report the first table soon, so that a new node does not look outdated.
            if shared.published.borrow().revision.0 == 0 && shared.states.borrow().revision().0 > 0
            {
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

impl Shared {
    /// Calls `voter` until the round trip counts: once to connect, and twice to see it repeat.
    async fn measure_link(self: Arc<Self>, voter: NodeId) {
        let Ok(peer) = self.member(voter) else { return };
        for limit in [FIRST_CALL_TIMEOUT, ROUND_TRIP_MAX, ROUND_TRIP_MAX] {
            let hello = self.say_hello(peer.control(), voter, limit);
            if self.timing.measure(voter, hello).await.is_err() {
                return;
            }
        }
    }

    /// Fetches the status of all members, if this node is a learner. After a failure, the status
    /// shows the earlier reports.
    pub(crate) async fn refresh_reports(&self) {
        if let Some((raft, voter)) = self.raft().zip(self.member_reports.voter()) {
            let _ = self.exchange_status(&raft, voter, true).await;
        }
    }

    async fn exchange_status(
        &self,
        raft: &Raft,
        voter: NodeId,
        wants_learners: bool,
    ) -> Result<(), CallError> {
        let status = pb::StatusResponse {
            // Only the leader's view of the registries is shown.
            registries: Vec::new(),
            ..self.own_status(raft)
        };
        let request = pb::ExchangeStatusRequest {
            header: Some(self.identity.header(voter)),
            status: self.storage_failure().is_none().then_some(status),
            wants_learners,
            stray_address: self.stray_address(),
        };
        let mut client = self.member(voter)?.control();
        let timeout = self.timing.for_call(INTERVAL);
        let response = call(timeout, client.exchange_status(request)).await;
        let response = response.inspect_err(|error| self.note_refusal(error))?;
        let stored = self.store_relayed(response.members);
        stored.map_err(|error| CallError::Broken(error.to_string()))?;
        let now = Instant::now();
        for id in self.other_members() {
            let silence = response.silent.get(&id).copied().map(Duration::from_millis);
            self.member_reports.note_heard(id, silence.map_or(now, ago));
        }
        Ok(())
    }

    /// Stores the status of `learner`, sends it the keys that it lacks, and returns this voter's view
    /// or the reason for a refusal.
    pub(crate) async fn respond_to_learner(
        &self,
        raft: &Raft,
        learner: NodeId,
        request: pb::ExchangeStatusRequest,
    ) -> Result<pb::ExchangeStatusResponse, String> {
        if self.tiers.membership().get_node(&learner).is_none() {
            return Err(format!("node {learner} is not a member"));
        }
        self.member_reports.note_exchange(learner);
        self.note_stray(learner, &request.stray_address);
        // A clone's status is not the member's.
        if let Some(mut status) = request.status.filter(|_| request.stray_address.is_empty()) {
            // Nested messages could exceed the receiver's depth limit when they are passed on.
            status.learners.clear();
            let report = self.store_status(learner, status, Duration::ZERO);
            let report = report.map_err(|error| error.to_string())?;
            let has_keys = self.send_missing_keys(learner, &report).await;
            // A new ephemeral node starts to serve after its first successful exchange.
            if !has_keys && self.tiers.is_ephemeral(learner) && report.published.0 == 0 {
                return Err("the keys for secrets could not be sent".to_owned());
            }
        }
        let others = self.other_members();
        let mut members = match request.wants_learners {
            true => self.relay(&others),
            false => self.relay(&self.tiers.voters()),
        };
        members.push(pb::RelayedStatus {
            node_id: self.node_id(),
            age_ms: 0,
            status: Some(self.own_status(raft)),
        });
        let silence = |id| Some((id, millis_since(self.member_reports.silent_since(id)?)));
        let silent = others.into_iter().filter(|id| self.is_silent(*id));
        Ok(pb::ExchangeStatusResponse {
            members,
            silent: silent.filter_map(silence).collect(),
        })
    }
}
