//! Decides when to hold an election, with timeouts that adapt to the machine ([`timing`]).
//!
//! openraft's timeouts are fixed at its start, so it gets the longest ones, and this module acts
//! earlier. It keeps the followers' lease and runs the pre-vote (Raft dissertation, 9.6). After a
//! successful pre-vote, openraft holds the real election with its own lease waived. Votes, terms and
//! logs remain openraft's decisions, and no read relies on a lease, so timing affects only progress.
//!
//! A leader without a quorum says so in its appends, which then renew no lease. The voters that it
//! still reaches can therefore elect another node.

mod timer;
pub(super) mod timing;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use raftgate_model::NodeId;
use tokio::time::{Instant, sleep_until};

pub(super) use self::timer::ElectionTimer;

use super::node_core::Raft;
use super::peers::{call, wire};
use super::shared::Shared;
use crate::health::stalls;
use crate::node_core::Core;
use crate::store::{TypeConfig, Vote};

/// The longest sleep of the timer, whose lateness measures the scheduler.
const TICK: Duration = Duration::from_millis(100);
/// The number of elections for which a node waits if it would stall, although it may have the longest log.
const RESTRAINT_ELECTIONS: u32 = 4;

pub(super) type Candidacy = VoteRequest<TypeConfig>;
type Ballot = VoteResponse<TypeConfig>;
type CoreError = RaftError<TypeConfig>;

/// Campaigns whenever the timer expires, until the node stops.
pub(super) async fn run(shared: Arc<Shared>) {
    if let Some(raft) = shared.core.started().await {
        // `supervision` reports a core that has stopped.
        let _ = shared
            .core
            .stopping
            .run_until_cancelled(campaign_when_due(&shared, &raft))
            .await;
    }
}

async fn vote_of(raft: &Raft) -> Result<Vote, CoreError> {
    Ok(raft.with_raft_state(|state| *state.vote_ref()).await?)
}

/// Passes a vote request to the core, which ignores its lease for a transfer of leadership.
async fn vote_without_lease(raft: &Raft, mut candidacy: Candidacy) -> Result<Ballot, CoreError> {
    candidacy.leadership_transfer_from = Some(vote_of(raft).await?);
    raft.vote(candidacy).await
}

async fn campaign_when_due(shared: &Shared, raft: &Raft) -> Result<(), CoreError> {
    let core = &shared.core;
    let settings = core.settings;
    let share_min = settings
        .election_timeout_min
        .div_duration_f64(settings.election_timeout_max);
    let mut earliest = Instant::now();
    // The term of this node's last campaign.
    let mut campaigned_in = None;
    loop {
        let share = share_min + fastrand::f64() * (1.0 - share_min);
        wait_until_due(core, &shared.election_timer, share, earliest).await;
        let timeout = core.timing.lease().mul_f64(share);
        earliest = Instant::now() + core.timing.silence_max().mul_f64(share);
        if core.leads_with_quorum() {
            continue;
        }
        let vote = vote_of(raft).await?;
        let is_leader = vote.committed && vote.leader_id.node_id == core.node_id();
        // A leader waits for its quorum, but a handover has ended its heartbeats for good.
        if is_leader && *shared.transfer.last_vote.borrow() != Some(vote) {
            continue;
        }
        let term = vote.leader_id.term.saturating_add(1);
        let candidacy = Candidacy::new(Vote::new(term, core.node_id()), core.closer.last_log_id());
        if may_campaign(shared, raft, &candidacy)
            && wins_pre_vote(core, raft, &candidacy, timeout).await?
            && vote_of(raft).await? == vote
            && shared.election_timer.due(share) <= Instant::now()
        {
            if campaigned_in.replace(term) == Some(vote.leader_id.term) && !vote.committed {
                core.timing.note_failed_election();
            }
            shared.election_timer.suspect_leader();
            shared.election_timer.note_election();
            if is_leader && let Some(&other) = core.other_voters().first() {
                // The core ignores the trigger until a vote for another node has deposed it. Nobody
                // receives this ballot, and a real request of that node has its log checked again.
                let vote = Vote::new(term, other);
                vote_without_lease(raft, Candidacy { vote, ..candidacy }).await?;
            }
            raft.trigger().elect(false).await?;
        }
    }
}

async fn wait_until_due(
    core: &Core,
    election_timer: &ElectionTimer,
    share: f64,
    mut earliest: Instant,
) {
    loop {
        let now = Instant::now();
        let restraint = core.timing.election_time()
            * RESTRAINT_ELECTIONS
            * u32::from(stalls::is_prone_to_stall(core));
        let due = (election_timer.due(share) + restraint).max(earliest);
        if due <= now {
            return;
        }
        let wake_at = due.min(now + TICK);
        sleep_until(wake_at).await;
        core.timing.note_wake_up(wake_at);
        let lease = core.timing.silence_max();
        if wake_at.elapsed() > lease {
            // The silence was this node's own pause, and heartbeats may be waiting to be read.
            earliest = Instant::now() + lease;
        }
    }
}

fn may_campaign(shared: &Shared, raft: &Raft, candidacy: &Candidacy) -> bool {
    let core = &shared.core;
    // Until its demotion is committed, a node may have the only log that can win.
    let mut voters = core.tiers.voters();
    voters.extend(core.applied.borrow().membership.voter_ids());
    raft.runtime_config().is_elect_enabled()
        && voters.contains(&core.node_id())
        && !shared.reception.is_clone()
        && may_vote_for(shared, candidacy)
}

pub(super) fn may_vote_for(shared: &Shared, candidacy: &Candidacy) -> bool {
    shared.exclusions.allows(candidacy)
        && shared.divergence.further_writes.get().is_none()
        && !shared.core.has_hung_disk(shared.core.node_id())
}

/// Returns true if a majority of each set of voters would vote for this node.
async fn wins_pre_vote(
    core: &Core,
    raft: &Raft,
    candidacy: &Candidacy,
    timeout: Duration,
) -> Result<bool, CoreError> {
    let others = core.other_voters().into_iter();
    let requests = others.map(|id| request_pre_vote(core, id, candidacy, timeout));
    let mut ballots = FuturesUnordered::from_iter(requests);
    let mut granted = BTreeSet::from([core.node_id()]);
    while !core.tiers.is_quorum(|id| granted.contains(&id)) {
        match ballots.next().await {
            None => return Ok(false),
            Some(Some((id, ballot))) if ballot.vote_granted => {
                granted.insert(id);
            }
            // A node with the longest log could never win if it kept an older term.
            Some(Some((_, ballot)))
                if ballot.vote.leader_id.term >= candidacy.vote.leader_id.term =>
            {
                let later = Vote {
                    committed: false,
                    ..ballot.vote
                };
                vote_without_lease(raft, Candidacy::new(later, candidacy.last_log_id)).await?;
                return Ok(false);
            }
            Some(_) => {}
        }
    }
    Ok(true)
}

async fn request_pre_vote(
    core: &Core,
    id: NodeId,
    candidacy: &Candidacy,
    timeout: Duration,
) -> Option<(NodeId, Ballot)> {
    let incarnation = core.tiers.membership().get_node(&id)?.incarnation;
    let request = wire::vote_request(core.identity.header_to(id, incarnation), candidacy);
    let mut client = core.member(id).ok()?.control();
    let response = call(timeout, client.pre_vote(request)).await.ok()?;
    Some((id, wire::read_vote_response(&response).ok()?))
}

/// Returns the response to another node's pre-vote.
pub(super) async fn pre_vote(
    core: &Core,
    election_timer: &ElectionTimer,
    raft: &Raft,
    candidacy: Candidacy,
) -> Result<Ballot, CoreError> {
    // The core reports its vote and log, but its verdict assumes the longest lease.
    let mut ballot = raft.pre_vote(candidacy.clone()).await?;
    let is_vacant = !election_timer.is_leased() && !core.leads_with_quorum();
    let has_log = candidacy.last_log_id >= ballot.last_log_id;
    if is_vacant && !has_log {
        election_timer.note_awaited();
    }
    ballot.vote_granted = is_vacant && has_log && candidacy.vote >= ballot.vote;
    if ballot.vote_granted {
        election_timer.suspect_leader();
    }
    Ok(ballot)
}

/// Returns the response to a candidate. No lease applies, because the candidate has won its
/// pre-vote or was chosen by the leader.
pub(super) async fn vote(
    shared: &Shared,
    raft: &Raft,
    candidacy: Candidacy,
) -> Result<Ballot, CoreError> {
    let mut ballot = vote_without_lease(raft, candidacy.clone()).await?;
    // A floor may have been stored in the meantime.
    ballot.vote_granted &= shared.exclusions.allows(&candidacy);
    if ballot.vote_granted {
        shared.election_timer.note_election();
    }
    Ok(ballot)
}
