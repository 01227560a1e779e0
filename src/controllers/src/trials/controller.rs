//! Runs the trials while this node leads.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use raftgate_model::trial::{Cause, Running, TrialId, Verdict};
use raftgate_model::{NodeId, State, Stored as _, UploadId};
use raftgate_raft::controller::{self, Controller, Leadership};
use raftgate_table::trial::GRANT_TIME;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::conclusion::{Decision, conclude, conflict, discard};
use super::member::Report;
use super::run::Run;
use super::{Trial, Trials};

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The interval until the first node is ready.
const START_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a node without trials looks for abandoned uploads.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const CONCLUSION_TIMEOUT: Duration = Duration::from_secs(5);
/// The time in which a client that has ended a trial can store the verdict itself.
const CLIENT_TIME: Duration = Duration::from_secs(4);
/// The time after which an upload whose status document has not arrived is discarded.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

/// Returns the term if this node leads.
fn own_term(trials: &Trials) -> Option<u64> {
    let status = trials.members.cluster.status();
    (status.leader == Some(status.node_id)).then_some(status.term)
}

fn running_ids(state: &State) -> impl Iterator<Item = TrialId> {
    let documents = state.status().under(Running::PREFIX);
    documents.filter_map(|(id, _)| id.parse().ok())
}

/// The controller that starts a task for each trial.
struct Runner {
    trials: Weak<Trials>,
    /// The tasks, which end with their term, because a trial outlasts a short loss of the quorum.
    tasks: Mutex<HashMap<TrialId, AbortOnDropHandle<()>>>,
}

/// Runs the trials whenever this node leads.
pub async fn run(trials: Weak<Trials>) {
    let node = trials
        .upgrade()
        .and_then(|trials| trials.members.cluster.node().cloned());
    let runner = Runner {
        trials,
        tasks: Mutex::default(),
    };
    match node {
        Some(node) => controller::run(node, &runner).await,
        // Another implementation of `Cluster` has only its status.
        None => runner.lead(own_term).await,
    }
}

impl Controller for Runner {
    const NAME: &'static str = "trials";

    async fn run(&self, leader: Leadership) {
        self.lead(|_| Some(leader.term())).await;
    }
}

impl Runner {
    async fn lead(&self, term_of: impl Fn(&Trials) -> Option<u64>) {
        let mut abandoned = HashMap::new();
        while let Some(trials) = self.trials.upgrade() {
            let mut published = trials.live.published();
            published.mark_unchanged();
            let state = trials.members.cluster.state();
            let is_idle = running_ids(&state).count() + state.trial_uploads().count() == 0;
            if let Some(term) = term_of(&trials) {
                self.follow_all(&trials, &state, term);
                discard_abandoned(&trials, &state, &mut abandoned).await;
            }
            drop((trials, state));
            sleep(START_INTERVAL).await;
            if is_idle {
                let _ = tokio::time::timeout(IDLE_INTERVAL, published.changed()).await;
            }
        }
    }

    fn follow_all(&self, trials: &Arc<Trials>, state: &State, term: u64) {
        let mut tasks = self.tasks.lock();
        tasks.retain(|_, task| !task.is_finished());
        trials.figures.lock().retain(|id, _| tasks.contains_key(id));
        for id in running_ids(state) {
            if !tasks.contains_key(&id)
                && let Some(running) = Running::read(state.status(), &id.to_string())
            {
                let task = tokio::spawn(follow(Arc::clone(trials), running, term));
                tasks.insert(id, AbortOnDropHandle::new(task));
            }
        }
    }
}

/// Discards the uploads whose node has failed between the two writes of a start.
async fn discard_abandoned(trials: &Trials, state: &State, seen: &mut HashMap<UploadId, Instant>) {
    let uploads = state.trial_uploads();
    let abandoned = uploads.filter(|upload| running_ids(state).all(|id| id != upload.trial));
    let uploads = Vec::from_iter(abandoned.map(|upload| upload.id));
    seen.retain(|upload, _| uploads.contains(upload));
    for upload in uploads {
        if seen.entry(upload).or_insert_with(Instant::now).elapsed() >= ABANDONED_AFTER {
            // A failure is retried in the next pass.
            let _ = discard(trials, upload, deadline(CONCLUSION_TIMEOUT)).await;
        }
    }
}

fn deadline(timeout: Duration) -> tokio::time::Instant {
    tokio::time::Instant::now() + timeout
}

/// Runs one trial until it has a verdict, or this node no longer leads in `term`.
async fn follow(trials: Arc<Trials>, running: Running, term: u64) {
    let id = running.record.id;
    let decision = match running.term == term {
        true => decide(&trials, &running, term).await,
        // The trial may have crashed the previous leader.
        false => Some(Decision::Abort(Verdict::new(
            Cause::Leader,
            "the cluster has held a new election",
        ))),
    };
    let Some(decision) = decision else { return };
    while is_in_term(&trials, term) {
        let (progress, deadline) = (trials.own_progress(id), deadline(CONCLUSION_TIMEOUT));
        match conclude(&trials, &running, decision.clone(), progress, deadline).await {
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(trial = %id, %error, "cannot end the trial yet")
            }
        }
        sleep(ROUND_INTERVAL).await;
    }
}

/// Returns true until the term ends. The leader of a term may lack a quorum for a moment.
fn is_in_term(trials: &Trials, term: u64) -> bool {
    trials.members.cluster.status().term == term
}

/// Grants and judges in rounds. Returns `None` if the term ends, or a client has stored the verdict.
async fn decide(trials: &Trials, running: &Running, term: u64) -> Option<Decision> {
    let (cluster, record) = (&trials.members.cluster, &running.record);
    let own_id = cluster.status().node_id;
    let mut run = Run::new(record.id, record.settings.clone(), own_id, Instant::now());
    if cluster.status().members.len() > 1 {
        run.spare_leader();
    }
    let routes = record.changes.iter();
    let routes = routes.filter(|(key, change)| key.kind.is_route() && change != "deleted");
    let routes = Vec::from_iter(routes.map(|(key, _)| key.name.as_str()));
    let mut decision = None;
    let mut gone_since = None;
    let mut confirmed_at = Instant::now();
    while is_in_term(trials, term) {
        let began = Instant::now();
        // The read confirms the quorum, without which no grant may be renewed.
        if let Ok(state) = cluster.read(deadline(READ_TIMEOUT)).await
            && own_term(trials) == Some(term)
        {
            running_ids(&state).find(|id| *id == record.id)?;
            // The members have stopped, so the figures would not cover the trial's time.
            if std::mem::replace(&mut confirmed_at, Instant::now()).elapsed() >= GRANT_TIME {
                let reason = format!("the leader has had no quorum for {GRANT_TIME:?}");
                decision.get_or_insert(Decision::Abort(Verdict::new(Cause::Leader, reason)));
            }
            if state.trial_operations(record).is_none() {
                if gone_since.get_or_insert(began).elapsed() >= CLIENT_TIME {
                    let verdict = Verdict::new(Cause::Manual, "a client has ended the trial");
                    return Some(Decision::Abort(verdict));
                }
            } else if let Some(decision) = conflict(&state, running).or(decision) {
                return Some(decision);
            } else {
                let reports = query_all(trials, &run).await;
                let scope = record.team.as_ref().map(|it| state.access().scope_of(it));
                let may_name =
                    |route: &str| scope.is_none_or(|it| it.is_some_and(|it| it.owns(route)));
                let now = Instant::now();
                decision = run.advance(reports, may_name, now);
                trials
                    .figures
                    .lock()
                    .insert(record.id, run.progress(&routes, now));
                // A node also fails if it is the first to see a conflict, so the state is read again.
                if decision.is_some() {
                    continue;
                }
            }
        }
        let is_starting = run.step(began) == 0;
        let interval = if is_starting {
            START_INTERVAL
        } else {
            ROUND_INTERVAL
        };
        sleep(interval.saturating_sub(began.elapsed())).await;
    }
    None
}

/// Sends each member its order, and returns the reports that arrive.
async fn query_all(trials: &Trials, run: &Run) -> Vec<(NodeId, Report)> {
    let status = trials.members.cluster.status();
    // An unreachable member that takes no part must not delay the others' grants.
    let reachable = status.members.iter().filter(|member| member.reachable);
    let nodes = reachable.map(|member| member.id).chain(run.nodes());
    let now = Instant::now();
    let query = async |node| {
        let report = trials
            .members
            .one(status.node_id, node, Trial(run.order(node, now)));
        Some((node, report.await?))
    };
    let queries = Vec::from_iter(BTreeSet::from_iter(nodes).into_iter().map(query));
    join_all(queries).await.into_iter().flatten().collect()
}
