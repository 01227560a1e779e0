//! Tests with several nodes on a simulated clock and network, with real data directories.
//!
//! Time passes only while all tasks wait, so the machine's speed has no effect. The tests of TLS
//! use real sockets and the real clock.

mod addresses;
mod bad_links;
mod bootstrap;
mod clocks;
mod confirmations;
mod divergence;
mod ephemeral;
mod failures;
mod leadership;
mod learners;
mod links;
mod long_round_trips;
mod members;
mod network;
mod old_disks;
mod random_links;
mod replication;
mod secured;
mod snapshots;
mod strangers;
mod upgrades;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raftgate_base::pb::peer as pb;
use raftgate_base::pb::peer::peer_client::PeerClient;
use raftgate_identity::tls::PeerTls;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::{
    Command, CommandBody, IdempotencyKey, Kind, Name, NodeId, Operation, Outcome, Published,
    ResourceKey, Revision, State, Timestamp, Transaction,
};
use raftgate_observe::{Metrics, SchedulingGap};
use raftgate_testing::ports::reserve_port;
use raftgate_testing::wait::eventually;
pub(crate) use raftgate_testing::wait::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use super::*;
use crate::store::{self, StoreOptions};

pub(crate) const SOON: Duration = Duration::from_secs(20);
const CALM: RaftSettings = RaftSettings {
    heartbeat: Duration::from_millis(50),
    election_timeout_min: Duration::from_millis(1000),
    election_timeout_max: Duration::from_millis(1500),
};

pub(super) fn member(port: usize, incarnation: u8) -> store::Member {
    store::Member {
        peer_address: format!("h:{port}"),
        admin_address: String::new(),
        incarnation: store::Incarnation([incarnation; 16]),
    }
}

/// A running node, with the handles that tests use to inspect and disturb it.
struct Running {
    node: Node,
    metrics: Metrics,
    published: watch::Sender<Published>,
    log: store::LogCloser,
    failure: store::Failure,
    tamper: store::Tamper,
    brake: watch::Sender<bool>,
}

pub(crate) struct Cluster {
    directory: tempfile::TempDir,
    name: &'static str,
    members: BTreeMap<NodeId, String>,
    running: BTreeMap<NodeId, Running>,
    /// The TLS identities by node. Nodes without an identity use plaintext.
    identities: BTreeMap<NodeId, Arc<PeerTls>>,
    settings: RaftSettings,
    /// The nodes that start as ephemeral nodes.
    ephemeral: BTreeSet<u64>,
    /// Whether the nodes use real sockets.
    is_real: bool,
    snapshot_log_bytes: u64,
    /// The time that the resolution of a peer's name takes.
    resolution: Option<Duration>,
}

impl Cluster {
    /// Builds a header for node 1 that claims to come from `sender` but has an unknown incarnation.
    fn strange_header(&self, sender: u64) -> pb::Header {
        let cluster_id = uuid::Uuid::parse_str(&self.node(1).cluster_id().unwrap()).unwrap();
        pb::Header {
            cluster_id: Bytes::copy_from_slice(cluster_id.as_bytes()),
            sender,
            incarnation: Bytes::from_static(&[7; 16]),
            receiver: 1,
            protocol: 1,
            receiver_incarnation: Bytes::new(),
        }
    }

    /// Starts `size` nodes, each on its own port, and waits for a leader.
    pub(crate) async fn start(size: u64) -> Cluster {
        Cluster::start_with(size, RaftSettings::default()).await
    }

    /// Starts three nodes whose leader survives the restart of a follower. Returns the leader and its followers.
    async fn start_calm() -> (Cluster, [NodeId; 3]) {
        let cluster = Cluster::start_with(3, CALM).await;
        let leader = cluster.leader().await;
        let node = cluster.node(leader);
        until("the level is raised", || node.state().feature_level() > 0).await;
        cluster.all_at(put_at(&node, "orders", "old").await).await;
        (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
    }

    /// Restarts a node, and copies its data directory to that of `label` in the meantime.
    async fn copy_disk(&mut self, id: NodeId, label: u64) {
        self.stop_node(id).await;
        raftgate_testing::files::copy_directory(&self.data_dir(id), &self.data_dir(label));
        self.start_node(id).await;
    }

    fn voters_at(&self, label: u64) -> Vec<NodeId> {
        self.node(label).shared().core.tiers.voters()
    }

    async fn start_with(size: u64, settings: RaftSettings) -> Cluster {
        Cluster {
            settings,
            ..Cluster::prepare(size)
        }
        .start_all()
        .await
    }

    /// Starts nodes that take a snapshot after few writes.
    async fn start_with_short_log(size: u64) -> Cluster {
        Cluster {
            snapshot_log_bytes: 128 << 10,
            ..Cluster::prepare(size)
        }
        .start_all()
        .await
    }

    async fn start_all(mut self) -> Cluster {
        for id in self.members.clone().into_keys() {
            self.start_node(id).await;
        }
        self.leader().await;
        self
    }

    /// Prepares nodes with real sockets, whose leader survives a busy machine.
    fn prepare_real(size: u64) -> Cluster {
        let members = (1..=size).map(|id| (id, reserve_port().to_string()));
        Cluster {
            members: members.collect(),
            is_real: true,
            settings: CALM,
            ..Cluster::prepare(0)
        }
    }

    fn new_address(&self) -> String {
        if self.is_real {
            reserve_port().to_string()
        } else {
            network::new_address()
        }
    }

    /// Returns a client for the peer port of node 1.
    fn client(&self) -> PeerClient<Channel> {
        let dialer =
            network::transport(network::TESTER, &self.new_address()).dialer(&Metrics::new());
        let endpoint = Endpoint::from_shared(format!("http://{}", self.members[&1])).unwrap();
        PeerClient::new(dialer.channel(endpoint, None).0)
    }

    /// Opens a data directory. In simulated time, no thread may work while the clock runs on.
    fn open(&self, options: StoreOptions) -> store::Opened {
        if self.is_real {
            return store::open(options).unwrap();
        }
        let simulated = store::Simulated {
            file: Arc::new(store::SledFile::open(&options.dir.join("log")).unwrap()),
            snapshot_log_bytes: self.snapshot_log_bytes,
        };
        store::open_simulated(options, simulated).unwrap()
    }

    fn prepare(size: u64) -> Cluster {
        let members = (1..=size).map(|id| (id, network::new_address()));
        Cluster {
            directory: tempfile::tempdir().unwrap(),
            name: "test",
            members: members.collect(),
            running: BTreeMap::new(),
            identities: BTreeMap::new(),
            settings: RaftSettings::default(),
            ephemeral: BTreeSet::new(),
            is_real: false,
            snapshot_log_bytes: 4 << 20,
            resolution: None,
        }
    }

    fn data_dir(&self, id: NodeId) -> PathBuf {
        self.directory.path().join(format!("node{id}"))
    }

    pub(crate) async fn start_node(&mut self, id: NodeId) {
        let address = self.members[&id].clone();
        self.start_as(id, Some(id), self.members.clone(), None, &address)
            .await;
    }

    /// Starts a node that the test refers to as `label`. The node ID may differ from the label or
    /// be assigned later.
    async fn start_as(
        &mut self,
        label: u64,
        node_id: Option<NodeId>,
        initial_members: BTreeMap<NodeId, String>,
        join: Option<String>,
        peer_address: &str,
    ) {
        let metrics = Metrics::new();
        let options = StoreOptions {
            dir: self.data_dir(label),
            node_id,
            cluster_name: self.name.to_owned(),
            limit: crate::store::LevelLimit::PROGRAM,
            metrics: metrics.clone(),
        };
        let opened = self.open(options);
        let log = opened.closer.clone();
        let failure = opened.failure.clone();
        let tamper = opened.tamper.clone();
        let brake = opened.brake.clone();

        let transport = match self.identities.get(&label) {
            None if !self.is_real => network::transport(label, peer_address),
            None => Transport::Tcp(bind(peer_address).await),
            Some(identity) => Transport::Tls {
                listener: bind(peer_address).await,
                identity: Arc::clone(identity),
            },
        };
        let transport = match self.resolution {
            Some(delay) => Transport::Custom {
                dialer: transport.dialer(&metrics).delayed(delay),
                incoming: transport.incoming(&metrics, None),
            },
            None => transport,
        };
        let (published, published_receiver) = watch::channel(Published::default());
        let options = NodeOptions {
            node_id,
            join,
            peer_address: peer_address.to_owned(),
            cluster_name: self.name.to_owned(),
            initial_members,
            settings: self.settings,
            opened,
            admin_address: format!("127.0.0.1:{label}"),
            published: published_receiver,
            scheduling_gap: SchedulingGap::default(),
            transport,
            metrics: metrics.clone(),
        };
        // `tests/processes` covers joining again, which needs the server.
        let no_store = || Box::pin(std::future::pending()) as _;
        let node = match self.ephemeral.contains(&label) {
            true => Box::pin(Node::start_ephemeral(options, Ephemeral::new(no_store))).await,
            false => Box::pin(Node::start(options)).await,
        };
        let node = node.unwrap();
        self.running.insert(
            label,
            Running {
                node,
                metrics,
                published,
                log,
                failure,
                tamper,
                brake,
            },
        );
    }

    pub(crate) async fn stop_node(&mut self, id: NodeId) {
        let running = self.running.remove(&id).unwrap();
        running.node.shutdown().await;
    }

    pub(crate) fn node(&self, id: NodeId) -> Node {
        self.running[&id].node.clone()
    }

    /// Waits until the node `at` reports this problem of `node`, and returns it.
    async fn trouble(&self, at: u64, kind: TroubleKind, node: NodeId) -> Trouble {
        let find = || async {
            let mut troubles = self.node(at).troubles().into_iter();
            troubles.find(|trouble| (trouble.kind, trouble.node) == (kind, node))
        };
        eventually(&format!("node {at} reports {kind:?} of node {node}"), find).await
    }

    async fn no_troubles(&self) {
        let is_fine = |running: &Running| running.node.troubles().iter().all(|it| it.is_over);
        until("no node reports a problem", || {
            self.running.values().all(is_fine)
        })
        .await;
    }

    /// Waits until a running node is the leader with a quorum, and returns its ID.
    async fn leader(&self) -> NodeId {
        let found = || {
            let leads = |running: &&Running| {
                let status = running.node.status();
                status.leader == Some(status.node_id) && status.quorum
            };
            self.running
                .values()
                .find(leads)
                .map(|running| running.node.node_id())
        };
        until("a leader", || found().is_some()).await;
        found().unwrap()
    }

    async fn all_at(&self, revision: Revision) {
        let indexes = || {
            self.running
                .values()
                .map(|running| running.node.status().applied_index)
                .collect::<BTreeSet<_>>()
        };
        // Some entries, such as a feature-level change, modify the state without creating a revision.
        // A node publishes such a state shortly before its index, so both have to settle.
        until("all nodes have one digest at one index", || {
            let states: Vec<_> = self
                .running
                .values()
                .map(|running| running.node.state())
                .collect();
            let digests: BTreeSet<_> = states.iter().map(State::state_digest).collect();
            indexes().len() == 1
                && digests.len() == 1
                && states.iter().all(|state| state.revision() >= revision)
        })
        .await;
    }

    pub(crate) async fn stop(mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            self.stop_node(id).await;
        }
    }
}

/// Listens on a reserved port, once the node that used it before has closed its socket.
async fn bind(address: &str) -> TcpListener {
    eventually(address, || async { TcpListener::bind(address).await.ok() }).await
}

fn key(name: &str) -> ResourceKey {
    ResourceKey::new(Kind::Route, Name::new(name).unwrap())
}

fn put(operations: &[(&str, Bytes)], idempotency: Option<&str>) -> Command {
    let operations = operations
        .iter()
        .map(|(name, spec)| Operation::Put {
            key: key(name),
            spec: spec.clone(),
        })
        .collect();
    let idempotency = idempotency.map(|text| IdempotencyKey {
        scoped_key: format!("test\0{text}"),
        request_sha256: [1; 32],
    });
    Command {
        proposed_at: Timestamp(1_000),
        actor: "test".to_owned(),
        body: CommandBody::Transaction(Transaction {
            preconditions: Vec::new(),
            operations,
            idempotency,
        }),
    }
}

fn spec(text: &str) -> Bytes {
    Bytes::from(format!("{{\"text\":\"{text}\"}}"))
}

async fn put_at(node: &Node, name: &str, text: &str) -> Revision {
    let outcome = node
        .propose(put(&[(name, spec(text))], None), Instant::now() + SOON)
        .await
        .unwrap();
    assert!(
        matches!(outcome, Outcome::Applied { changed: true, .. }),
        "{outcome:?}"
    );
    outcome.revision()
}

/// Writes like [`put_at`], but with an idempotency key, so that the write is retried across a
/// leader change.
async fn put_once_at(node: &Node, name: &str, text: &str) {
    node.propose(
        put(&[(name, spec(text))], Some(text)),
        Instant::now() + SOON,
    )
    .await
    .unwrap();
}

fn text_of(state: &raftgate_model::State, name: &str) -> Option<Bytes> {
    state.get(&key(name)).map(|resource| resource.spec.clone())
}
