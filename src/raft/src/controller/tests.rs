//! Tests the runner on real Raft nodes, with a controller that `raft` does not know.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::{EndpointChange, EndpointSource, Name, NodeId, Revision};
use tokio::task::JoinSet;

use super::leadership::WriteError;
use super::*;
use crate::Node;
use crate::tests::{Cluster, SOON, until};

/// The method of a [`Probe`] that is running.
#[derive(Clone, Default)]
enum Activity {
    #[default]
    Idle,
    Leading(Leadership),
    Leaderless,
}

/// A controller that records its activity and reports its term.
#[derive(Default)]
struct Probe(Mutex<Activity>);

impl Probe {
    /// Records `activity` until the future is dropped.
    async fn record(&self, activity: Activity) {
        struct Reset<'a>(&'a Probe);
        impl Drop for Reset<'_> {
            fn drop(&mut self) {
                *self.0.0.lock().unwrap() = Activity::Idle;
            }
        }
        *self.0.lock().unwrap() = activity;
        let _reset = Reset(self);
        pending().await
    }
}

impl Controller for Probe {
    const NAME: &'static str = "probe";

    async fn run(&self, leader: Leadership) {
        leader.report(leader.term());
        self.record(Activity::Leading(leader)).await;
    }

    async fn run_without_leader(&self) {
        self.record(Activity::Leaderless).await;
    }
}

/// Three nodes that each run a [`Probe`].
struct Probed {
    cluster: Cluster,
    probes: BTreeMap<NodeId, Arc<Probe>>,
    runners: JoinSet<()>,
}

impl Probed {
    async fn start() -> Probed {
        let mut probed = Probed {
            cluster: Cluster::start(3).await,
            probes: BTreeMap::new(),
            runners: JoinSet::new(),
        };
        for id in 1..=3 {
            probed.start_probe(id);
        }
        probed
    }

    fn start_probe(&mut self, id: NodeId) {
        let node = self.cluster.node(id);
        let probe = Arc::new(Probe::default());
        self.probes.insert(id, Arc::clone(&probe));
        self.runners.spawn(async move { run(node, &*probe).await });
    }

    fn activity(&self, id: NodeId) -> Activity {
        self.probes[&id].0.lock().unwrap().clone()
    }

    fn report(&self, id: NodeId) -> Option<u64> {
        self.cluster.node(id).reports().get(Probe::NAME)
    }

    /// Waits until the leader's probe runs in the leader's term, and all other probes are idle and
    /// have no report.
    async fn leader(&self) -> (NodeId, Leadership) {
        let mut found = None;
        until("only the leader runs the controller", || {
            let is_idle = |id: &NodeId| {
                matches!(self.activity(*id), Activity::Idle) && self.report(*id).is_none()
            };
            let busy: Vec<_> = self.probes.keys().filter(|id| !is_idle(id)).collect();
            if let [&id] = busy[..]
                && let Activity::Leading(leader) = self.activity(id)
                && self.cluster.node(id).leading_term() == Some(leader.term())
                && self.report(id) == Some(leader.term())
            {
                found = Some((id, leader));
            }
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    /// Transfers leadership away from node `id`, and waits until that node has seen a later term.
    async fn depose(&self, id: NodeId, leader: &Leadership) {
        let node = self.cluster.node(id);
        node.hand_over(Instant::now() + SOON).await;
        until("a later term", || node.term() > Some(leader.term())).await;
    }
}

/// A former leader that has not heard of a later term, but whose proposals still reach the log.
struct Unaware {
    node: Node,
    term: u64,
}

impl Replica for Unaware {
    fn role(&self) -> Role {
        Role::Leader { term: self.term }
    }

    fn role_changed(&self, _: Role) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn term(&self) -> Option<u64> {
        Some(self.term)
    }

    fn states(&self) -> watch::Receiver<State> {
        self.node.states()
    }

    fn commit(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ProposalFailure>> {
        self.node.commit(command, deadline)
    }

    fn wait_status_live(&self, version: u64, deadline: Instant) -> BoxFuture<'_, ()> {
        self.node.wait_status_live(version, deadline)
    }

    fn reports(&self) -> &Reports {
        self.node.reports()
    }
}

fn source() -> EndpointSource {
    EndpointSource::names(Name::new("registry").unwrap(), Revision(1))
}

async fn add_endpoint(leader: &Leadership, id: &str) -> Result<(), WriteError> {
    let change = EndpointChange {
        source: source(),
        base: None,
        put: vec![(id.to_owned(), Bytes::from_static(b"{}"))],
        remove: Vec::new(),
    };
    leader.write_endpoints(vec![change], SOON).await
}

#[tokio::test(start_paused = true)]
async fn a_controller_starts_on_election_and_is_cancelled_when_the_term_ends() {
    let probed = Probed::start().await;
    let (id, first) = probed.leader().await;
    probed.depose(id, &first).await;
    let (_, second) = probed.leader().await;
    assert!(second.term() > first.term());
    probed.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_controller_is_cancelled_without_a_quorum_and_restarts_with_one() {
    let mut probed = Probed::start().await;
    let (id, _) = probed.leader().await;
    let followers: Vec<NodeId> = (1..=3).filter(|other| *other != id).collect();
    for follower in &followers {
        probed.cluster.stop_node(*follower).await;
        probed.probes.remove(follower);
    }
    until("the controller runs without a leader", || {
        matches!(probed.activity(id), Activity::Leaderless)
    })
    .await;
    assert_eq!(probed.report(id), None);

    probed.cluster.start_node(followers[0]).await;
    probed.start_probe(followers[0]);
    probed.leader().await;
    probed.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_write_with_an_old_term_is_refused() {
    let probed = Probed::start().await;
    let (id, old) = probed.leader().await;
    let node = probed.cluster.node(id);
    until("the feature level allows endpoints", || {
        old.states().borrow().feature_level() == FEATURE_LEVEL_MAX
    })
    .await;
    probed.depose(id, &old).await;
    let refused = add_endpoint(&old, "refused").await;
    assert!(
        matches!(refused, Err(WriteError::TermEnded(term)) if term == old.term()),
        "{refused:?}"
    );

    // A busy machine may cause another election before the write.
    while let Err(error) = add_endpoint(&probed.leader().await.1, "current").await {
        assert!(matches!(error, WriteError::TermEnded(_)), "{error}");
    }
    let unaware = Unaware {
        node: node.clone(),
        term: old.term(),
    };
    let unaware = Leadership::new(Arc::new(unaware), Probe::NAME, old.term());
    add_endpoint(&unaware, "ignored").await.unwrap();

    let state = node.read(Instant::now() + SOON).await.unwrap();
    let source = source();
    let ids: Vec<_> = state.endpoints().of(&source).map(|(id, _)| id).collect();
    assert_eq!(ids, ["current"]);
    probed.cluster.stop().await;
}
