//! Tests with several nodes in one process, using loopback connections and real disks.

mod addresses;
mod bootstrap;
mod clocks;
mod divergence;
mod ephemeral;
mod failures;
mod leadership;
mod learners;
mod links;
mod members;
mod old_disks;
mod secured;
mod snapshots;
mod strangers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raftgate_testing::ports::reserve_port;
use raftgate_testing::wait::eventually;
pub(crate) use raftgate_testing::wait::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::model::limits::FEATURE_LEVEL_MAX;
use crate::model::{
    Command, CommandBody, IdempotencyKey, Kind, Name, NodeId, Operation, Outcome, Published,
    ResourceKey, Revision, State, Timestamp, Transaction,
};
use crate::observe::{Metrics, SchedulingGap};
use crate::pb::peer as pb;
use crate::pb::peer::peer_client::PeerClient;
use crate::store::{self, StoreOptions};
use crate::tls::PeerTls;

pub(crate) const SOON: Duration = Duration::from_secs(20);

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
    /// The addresses that nodes advertise instead of their own.
    advertised: BTreeMap<u64, String>,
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

    /// Starts three nodes whose leader survives a busy machine. Returns the leader and its followers.
    async fn start_calm() -> (Cluster, [NodeId; 3]) {
        let settings = RaftSettings {
            heartbeat: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(1000),
            election_timeout_max: Duration::from_millis(1500),
        };
        let cluster = Cluster::start_with(3, settings).await;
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
        self.node(label).shared().tiers.voters()
    }

    async fn start_with(size: u64, settings: RaftSettings) -> Cluster {
        let mut cluster = Cluster {
            settings,
            ..Cluster::prepare(size).await
        };
        for id in 1..=size {
            cluster.start_node(id).await;
        }
        cluster.leader().await;
        cluster
    }

    async fn prepare(size: u64) -> Cluster {
        let members = (1..=size).map(|id| (id, reserve_port().to_string()));
        Cluster {
            directory: tempfile::tempdir().unwrap(),
            name: "test",
            members: members.collect(),
            running: BTreeMap::new(),
            identities: BTreeMap::new(),
            settings: RaftSettings::default(),
            ephemeral: BTreeSet::new(),
            advertised: BTreeMap::new(),
            resolution: None,
        }
    }

    fn data_dir(&self, id: NodeId) -> PathBuf {
        self.directory.path().join(format!("node{id}"))
    }

    pub(crate) async fn start_node(&mut self, id: NodeId) {
        let listener = bind(&self.members[&id]).await;
        self.start_as(id, Some(id), self.members.clone(), None, listener)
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
        peer_listener: TcpListener,
    ) {
        let metrics = Metrics::new();
        let options = StoreOptions {
            dir: self.data_dir(label),
            node_id,
            cluster_name: self.name.to_owned(),
            feature_level_max: FEATURE_LEVEL_MAX,
            metrics: metrics.clone(),
        };
        let opened = tokio::task::spawn_blocking(move || store::open(options))
            .await
            .unwrap()
            .unwrap();
        let log = opened.closer.clone();
        let failure = opened.failure.clone();
        let tamper = opened.tamper.clone();
        let brake = opened.brake.clone();
        let peer_address = peer_listener.local_addr().unwrap().to_string();
        let peer_address = self.advertised.get(&label).cloned().unwrap_or(peer_address);
        let transport = match self.identities.get(&label) {
            None => Transport::Tcp(peer_listener),
            Some(identity) => Transport::Tls {
                listener: peer_listener,
                identity: Arc::clone(identity),
            },
        };
        let transport = match self.resolution {
            Some(delay) => Transport::Custom {
                dialer: transport.dialer(&metrics).delayed(delay),
                incoming: transport.incoming(&metrics),
            },
            None => transport,
        };
        let (published, published_receiver) = watch::channel(Published::default());
        let options = NodeOptions {
            node_id,
            join,
            peer_address,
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

fn text_of(state: &crate::model::State, name: &str) -> Option<Bytes> {
    state.get(&key(name)).map(|resource| resource.spec.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_form_a_cluster_and_write_and_read_anywhere() {
    let cluster = Cluster::start(3).await;
    let ids: Vec<_> = cluster
        .running
        .values()
        .map(|running| running.node.cluster_id())
        .collect();
    assert!(
        ids[0].is_some() && ids.windows(2).all(|pair| pair[0] == pair[1]),
        "{ids:?}"
    );
    for writer in 1..=3 {
        let text = format!("from {writer}");
        let revision = put_at(&cluster.node(writer), "orders", &text).await;
        assert_eq!(revision, Revision(writer));
        for reader in 1..=3 {
            let state = cluster
                .node(reader)
                .read(Instant::now() + SOON)
                .await
                .unwrap();
            assert_eq!(
                text_of(&state, "orders"),
                Some(spec(&text)),
                "written at {writer}, read at {reader}"
            );
        }
    }
    cluster.all_at(Revision(3)).await;
    until("every node sees every member", || {
        cluster.running.values().all(|running| {
            let status = running.node.status();
            let member_fine = |member: &MemberStatus| {
                member.reachable
                    && member.revision == Some(Revision(3))
                    && member.version == env!("CARGO_PKG_VERSION")
            };
            status.quorum
                && status.members.len() == 3
                && status.members.iter().all(member_fine)
                && status.diverged.is_none()
        })
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_works_and_resumes() {
    let mut cluster = Cluster::start(1).await;
    put_at(&cluster.node(1), "orders", "kept").await;
    let id = cluster.node(1).cluster_id();
    cluster.stop_node(1).await;
    cluster.start_node(1).await;
    let state = cluster.node(1).read(Instant::now() + SOON).await.unwrap();
    assert_eq!(text_of(&state, "orders"), Some(spec("kept")));
    assert_eq!(cluster.node(1).cluster_id(), id);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_transaction_commits_from_a_follower() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|&id| id != leader).unwrap();
    let names: Vec<String> = (0..4).map(|n| format!("r{n}")).collect();
    let megabyte = spec(&"x".repeat(1024 * 1024 - 100));
    let operations: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), megabyte.clone()))
        .collect();
    let outcome = cluster
        .node(follower)
        .propose(put(&operations, None), Instant::now() + SOON)
        .await
        .unwrap();
    assert_eq!(outcome.revision(), Revision(1));
    assert!(matches!(outcome, Outcome::Applied { results, .. } if results.len() == 4));
    let operations: Vec<_> = names
        .iter()
        .cycle()
        .take(8)
        .map(|name| (name.as_str(), megabyte.clone()))
        .collect();
    let error = cluster
        .node(follower)
        .propose(put(&operations, None), Instant::now() + SOON)
        .await
        .unwrap_err();
    assert!(matches!(error, ProposeError::TooLarge { .. }), "{error:?}");
    cluster.all_at(Revision(1)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lags_past_the_purge_gets_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let offline = (1..=3).find(|&id| id != leader).unwrap();
    let first = put_at(&cluster.node(leader), "orders", "first").await;
    cluster.all_at(first).await;
    cluster.stop_node(offline).await;
    let node = cluster.node(leader);
    let purged_before = node.status().purged_index;
    let large = "x".repeat(900_000);
    let deadline = Instant::now() + SOON * 3;
    let mut revision = first;
    while node.status().purged_index <= purged_before + 2 {
        assert!(
            Instant::now() < deadline,
            "the log is never purged: {:?}",
            node.status()
        );
        revision = put_at(&node, "large", &format!("{}{large}", revision.0)).await;
    }
    cluster.start_node(offline).await;
    cluster.all_at(revision).await;
    let installed = cluster.running[&offline]
        .metrics
        .raft_snapshots_installed
        .get();
    assert!(installed >= 1, "caught up by a snapshot");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_endpoints_reports_members_with_older_versions() {
    let cluster = Cluster::start(3).await;
    put_at(&cluster.node(1), "orders", "live").await;
    let publish = |id: NodeId, version| {
        cluster.running[&id]
            .published
            .send_modify(|published| published.endpoints_version = version)
    };
    for (id, version) in [(1, 7), (2, 8), (3, 6)] {
        publish(id, version);
    }
    let node = cluster.node(1);
    let members = node
        .wait_endpoints_live(7, Instant::now() + Duration::from_millis(700))
        .await;
    assert_eq!(
        members.iter().map(|member| member.live).collect::<Vec<_>>(),
        [true, true, false],
        "{members:?}"
    );
    let (members, ()) = tokio::join!(node.wait_endpoints_live(7, Instant::now() + SOON), async {
        publish(3, 7)
    });
    assert!(members.iter().all(|member| member.live), "{members:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_live_reports_late_and_unresponsive_members() {
    let mut cluster = Cluster::start(3).await;
    let revision = put_at(&cluster.node(1), "orders", "live").await;
    let publish = |cluster: &Cluster, id: NodeId| {
        let _ = cluster.running[&id].published.send(Published {
            revision,
            ..Published::default()
        });
    };
    publish(&cluster, 1);
    publish(&cluster, 2);
    let live = cluster
        .node(1)
        .wait_live(revision, Instant::now() + Duration::from_millis(1500))
        .await;
    let shown: Vec<_> = live.iter().map(|member| (member.id, member.live)).collect();
    assert_eq!(shown, [(1, true), (2, true), (3, false)]);
    assert_eq!(live[2].reason.as_deref(), Some("not published in time"));

    let waiting = tokio::spawn({
        let node = cluster.node(1);
        async move { node.wait_live(revision, Instant::now() + SOON).await }
    });
    publish(&cluster, 3);
    assert!(waiting.await.unwrap().iter().all(|member| member.live));

    cluster.stop_node(3).await;
    let live = cluster
        .node(1)
        .wait_live(revision, Instant::now() + SOON)
        .await;
    assert!(
        live[2]
            .reason
            .as_ref()
            .unwrap()
            .starts_with("no response for "),
        "{live:?}"
    );
    assert_eq!(
        live[2].revision,
        Some(revision),
        "the last revision that the member reported"
    );

    cluster.stop_node(2).await;
    let node = cluster.node(1);
    until("node 2 is known to be silent", || {
        node.silence_of(2) > Some(node.stretched(Duration::from_secs(2)))
    })
    .await;
    cluster.running[&1]
        .published
        .send_modify(|published| published.revision = revision.next());
    // This deadline would pass first if the wait for the silence began again.
    let live = node
        .wait_live(revision.next(), Instant::now() + Duration::from_millis(700))
        .await;
    for member in &live[1..] {
        assert!(
            member
                .reason
                .as_deref()
                .is_some_and(|reason| reason.starts_with("no response for ")),
            "{member:?}"
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_writers_at_every_node_make_revisions_without_gaps() {
    const WRITERS: u64 = 64;
    const WRITES: u64 = 20;
    let cluster = Cluster::start(3).await;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let node = cluster.node(writer % 3 + 1);
        let reader = cluster.node((writer + 1) % 3 + 1);
        writers.spawn(async move {
            let mut revisions = Vec::new();
            for write in 0..WRITES {
                let revision = put_at(&node, &format!("r{writer}"), &write.to_string()).await;
                let seen = reader.read(Instant::now() + SOON).await.unwrap().revision();
                assert!(
                    seen >= revision,
                    "read {seen} after {revision} was acknowledged"
                );
                revisions.push(revision.0);
            }
            revisions
        });
    }
    let mut revisions: Vec<u64> = writers.join_all().await.into_iter().flatten().collect();
    revisions.sort_unstable();
    assert_eq!(revisions, (1..=WRITERS * WRITES).collect::<Vec<_>>());
    cluster.stop().await;
}
