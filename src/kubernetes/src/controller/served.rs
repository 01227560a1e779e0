//! Finds the newest revision that every proxy serves.
//!
//! In a cluster the ready pods count, not the members, because a removed ephemeral node stays
//! ready. Otherwise the members count that have responded recently.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raftgate_api::NodePorts;
use raftgate_checks::witness::Findings;
use raftgate_controllers::discovery::Options;
use raftgate_model::{Kind, Name, NodeId, Revision};
use raftgate_raft::MemberStatus;
use raftgate_table::IssuerProblem;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::blocks::{self, Block};
use super::openings::{Openings, Search, own_ports};
use crate::server::ObjectKind;

const TIMEOUT: Duration = Duration::from_secs(1);
/// The silence after which a member outside Kubernetes no longer counts.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The time after which the ports are queried again, because a bind can fail or recover.
const PORTS_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const TABLE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The names and addresses of the ready pods.
pub(super) type Pods = BTreeMap<String, Vec<IpAddr>>;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Served {
    /// The newest revision that all serve, and whose ports they have tried to bind.
    pub(super) revision: Option<Revision>,
    /// The reason why a newer revision does not count yet.
    pub(super) obstacle: Option<String>,
    /// The reason why a node does not serve a listener, by the listener's name.
    pub(super) failures: BTreeMap<String, String>,
    /// The reason why this node cannot use a policy's issuer.
    pub(super) issuers: BTreeMap<Name, IssuerProblem>,
    /// The requests that get around a guard, or have lost one.
    pub(super) findings: Arc<Findings>,
    pub(super) blocks: Arc<BTreeSet<Block>>,
    pub(super) openings: Openings,
}

impl Served {
    /// Returns the reason why an object's status cannot describe `revision` yet.
    pub(super) fn delay(&self, kind: ObjectKind, revision: Revision) -> Option<&str> {
        if revision > self.revision.unwrap_or_default() {
            return self
                .obstacle
                .as_deref()
                .or(Some("the change is not stored yet"));
        }
        // Only a policy's status claims that no request gets around it.
        (kind == ObjectKind::RequestPolicy
            && revision > self.findings.until.min(self.openings.until))
        .then_some("it is served, and is being checked for requests that get around it")
    }
}

/// A handle to the task that follows the proxies.
pub(super) struct Tracker {
    pods: watch::Sender<Option<Pods>>,
    served: watch::Receiver<Rc<Served>>,
    _task: JoinSet<()>,
}

impl Tracker {
    pub(super) fn start(options: Options, has_pods: bool) -> Tracker {
        let (pods, of_pods) = watch::channel(has_pods.then(Pods::new));
        let (sender, served) = watch::channel(Rc::default());
        let mut task = JoinSet::new();
        task.spawn_local(track(options, of_pods, sender));
        Tracker {
            pods,
            served,
            _task: task,
        }
    }

    pub(super) fn set_pods(&self, pods: Pods) {
        self.pods.send_replace(Some(pods));
    }

    pub(super) fn served(&self) -> Rc<Served> {
        Rc::clone(&self.served.borrow())
    }

    pub(super) async fn changed(&mut self) {
        if self.served.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

async fn track(
    options: Options,
    mut pods: watch::Receiver<Option<Pods>>,
    sender: watch::Sender<Rc<Served>>,
) {
    let mut states = options.node.states();
    let mut served = Served::default();
    // The listeners for which the ports were last queried, and the time of that.
    let mut queried = None;
    // An examination can take seconds, for which the routes of other namespaces must not wait.
    let mut examination = JoinSet::new();
    let mut search = Search::default();
    loop {
        let state = states.borrow().clone();
        let revision = state.revision();
        let listeners: Vec<Revision> = state
            .resources_after(Kind::Listener, None)
            .map(|it| it.revision)
            .collect();
        drop(state);
        let check = async {
            let nodes = serving(&options, &mut pods, revision).await?;
            if queried.as_ref().is_none_or(|(known, at): &(_, Instant)| {
                *known != listeners || at.elapsed() >= PORTS_INTERVAL
            }) {
                served.failures = failures(&options, &nodes, &listeners).await?;
                queried = Some((listeners, Instant::now()));
            }
            served.revision = Some(revision);
            Ok(())
        };
        served.obstacle = check.await.err();
        served.issuers = issuer_problems(&options, revision).await;
        let live = Arc::clone(&options.live);
        let table = live.load();
        let state = options.node.state();
        if let Some(result) = examination.try_join_next() {
            checked(result);
        }
        served.findings = options.guards.findings();
        if examination.is_empty() && served.findings.until != table.revision {
            let state = state.clone();
            let guards = Arc::clone(&options.guards);
            examination.spawn_blocking(move || guards.follow(&live, &state, None));
        }
        served.openings = search.advance(&table, &state, own_ports(&options));
        if let Some(found) =
            checked(tokio::task::spawn_blocking(move || blocks::find(&table, &state)).await)
        {
            served.blocks = found.into();
        }
        sender.send_if_modified(|it| *std::mem::replace(it, Rc::new(served.clone())) != served);
        let is_fetching = served
            .issuers
            .values()
            .any(|it| *it == IssuerProblem::Pending);
        if served.obstacle.is_some() || is_fetching {
            sleep(RETRY_DELAY).await;
            continue;
        }
        tokio::select! {
            Ok(_) = states.wait_for(|it| it.revision() != revision) => {}
            Some(_) = async { checked(examination.join_next().await?) } => {}
            Some(()) = search.finished() => {}
            () = sleep(PORTS_INTERVAL) => {}
        }
    }
}

/// Returns the result of a check of the guards, and logs its failure.
pub(super) fn checked<T>(result: Result<T, tokio::task::JoinError>) -> Option<T> {
    result
        .inspect_err(|error| tracing::warn!(%error, "the guards of a revision were not checked"))
        .ok()
}

/// Returns the problems of issuers as of `revision`, which the proxies may serve before this node does.
async fn issuer_problems(options: &Options, revision: Revision) -> BTreeMap<Name, IssuerProblem> {
    let (live, deadline) = (&options.live, Instant::now() + TIMEOUT);
    while live.load().revision < revision && Instant::now() < deadline {
        sleep(TABLE_POLL_INTERVAL).await;
    }
    live.issuer_results().by_policy(&live.load())
}

/// Returns the nodes that count, once all of them serve `revision`.
async fn serving(
    options: &Options,
    pods: &mut watch::Receiver<Option<Pods>>,
    revision: Revision,
) -> Result<Vec<NodeId>, String> {
    let node = &options.node;
    let results = node.wait_live(revision, Instant::now() + TIMEOUT).await;
    let is_live = |id: NodeId| results.iter().any(|it| it.id == id && it.live);
    let members = node.status().members;
    let Some(pods) = &*pods.borrow() else {
        let recent = members.iter().map(|it| it.id).filter(|id| {
            node.silence_of(*id).is_none_or(|it| it < SILENCE_MAX) || *id == node.node_id()
        });
        return recent
            .map(|id| {
                if is_live(id) {
                    Ok(id)
                } else {
                    Err(format!("node {id} does not serve it yet"))
                }
            })
            .collect();
    };
    if pods.is_empty() {
        return Err("the Service in the Discovery's `gateway.pods` has no ready pod".to_owned());
    }
    let member_of = |(name, addresses): (&String, &Vec<IpAddr>)| {
        let is_pod = |member: &&MemberStatus| match member.peer_address.parse::<SocketAddr>() {
            Ok(address) => addresses.contains(&address.ip()),
            Err(_) => member.peer_address.split(['.', ':']).next() == Some(name),
        };
        let live = members.iter().filter(is_pod).find(|it| is_live(it.id));
        live.map(|it| it.id)
            .ok_or_else(|| format!("the pod {name} does not serve it yet"))
    };
    pods.iter().map(member_of).collect()
}

/// Returns the failed listeners, once all `nodes` have tried to open those at these revisions.
async fn failures(
    options: &Options,
    nodes: &[NodeId],
    revisions: &[Revision],
) -> Result<BTreeMap<String, String>, String> {
    let Some(newest) = revisions.iter().max() else {
        return Ok(BTreeMap::new());
    };
    let reports = join_all(nodes.iter().map(|id| ports_of(options, *id))).await;
    let reports: Vec<NodePorts> = reports.into_iter().collect::<Result<_, _>>()?;
    // Voters that serve no clients need no ports.
    let opening: Vec<_> = reports.iter().filter(|it| it.opens_resources).collect();
    if opening.is_empty() {
        return Err("no node's file has `[listener_resources]`".to_owned());
    }
    if let Some(late) = opening.iter().find(|it| it.revision < Some(*newest)) {
        return Err(format!("node {} has not opened its ports yet", late.id));
    }
    let failures = opening.iter().flat_map(|node| {
        node.failures.iter().filter(|it| !it.is_of_udp()).map(|it| {
            (
                it.listener.clone(),
                format!("node {}: {}", node.id, it.reason),
            )
        })
    });
    Ok(failures.collect())
}

async fn ports_of(options: &Options, id: NodeId) -> Result<NodePorts, String> {
    if id == options.node.node_id() {
        let (revision, own) = options.live.listeners().borrow().clone();
        let failures = own
            .failures
            .iter()
            .map(|(name, it)| raftgate_api::PortFailure {
                listener: name.to_string(),
                state: it.state.clone(),
                reason: it.reason.clone(),
            });
        return Ok(NodePorts {
            file_listeners: Vec::new(),
            id,
            revision,
            opens_resources: own.opens_resources,
            failures: failures.collect(),
            truncated: false,
        });
    }
    let report = options
        .node
        .inspect(id, Bytes::from_static(br#""Ports""#), TIMEOUT)
        .await;
    let report = report.and_then(|it| serde_json::from_slice(&it).map_err(|it| it.to_string()));
    report.map_err(|reason| format!("node {id} does not report its ports: {reason}"))
}
