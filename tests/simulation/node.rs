//! A simulated node. It starts from its disk, serves its peers, publishes its table and runs two
//! clients.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream;
use raftgate_model::{NodeId, Revision};
use raftgate_observe::{Metrics, SchedulingGap};
use raftgate_proxy::Publisher;
use raftgate_raft::store::{self, Simulated, StoreOptions};
use raftgate_raft::{Connection, Node, NodeOptions, RaftSettings, Transport};
use raftgate_table::Live;
use tokio::io::{copy_bidirectional, duplex};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};
use turmoil::net::{TcpListener, TcpStream};

use crate::client;
use crate::disk::Disk;
use crate::lasting::{Lasting, VIEW_INTERVAL, View};
use crate::record::Record;

const PEER_PORT: u16 = 7081;
/// The log size that triggers a snapshot. It is small so that snapshots are frequent.
const SNAPSHOT_LOG_BYTES: u64 = 24 * 1024;
const CLIENTS: u64 = 2;
/// How long a starting node waits for confirmation that its state is up to date.
const COLD_START_WAIT: Duration = Duration::from_secs(1);

/// The data of a node that survives its crashes.
#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) id: NodeId,
    pub(crate) members: BTreeMap<NodeId, String>,
    pub(crate) directory: PathBuf,
    pub(crate) disk: Disk,
    pub(crate) record: Record,
    pub(crate) seed: u64,
    pub(crate) starts: AtomicU64,
    /// The running node, or `None` while it is down.
    pub(crate) running: std::sync::Mutex<Option<(Node, Arc<Live>)>>,
    /// The lasting fault of this run, if it has one.
    pub(crate) lasting: Option<Lasting>,
    pub(crate) view: watch::Sender<View>,
    /// Whether the node's peer port closes all connections.
    pub(crate) is_closed: watch::Sender<bool>,
    /// The end of the first write that has failed since the last successful one.
    pub(crate) failing_since: watch::Sender<Option<Duration>>,
    /// A flag that tells the clients to stop.
    pub(crate) quiet: Arc<std::sync::atomic::AtomicBool>,
}

pub(crate) fn host(id: NodeId) -> String {
    format!("n{id}")
}

pub(crate) fn address(id: NodeId) -> String {
    format!("{}:{PEER_PORT}", host(id))
}

/// Runs the node until its host crashes.
pub(crate) async fn run(context: Arc<NodeContext>) -> turmoil::Result {
    let start = context.starts.fetch_add(1, Ordering::Relaxed);
    context
        .record
        .note(context.id, format_args!("start {start}"));
    let listener = TcpListener::bind(("0.0.0.0", PEER_PORT)).await?;
    let incoming = stream::unfold(
        (listener, Arc::clone(&context)),
        |(listener, context)| async move {
            let accepted = listener
                .accept()
                .await
                .map(|(stream, _)| closable(stream, &context));
            Some((accepted, (listener, context)))
        },
    );
    let transport = Transport::custom(incoming, |host, port| async move {
        Ok(Connection::new(
            TcpStream::connect((host.as_str(), port)).await?,
        ))
    });
    let metrics = Metrics::new();
    let options = StoreOptions {
        dir: context.directory.clone(),
        node_id: Some(context.id),
        cluster_name: "simulation".to_owned(),
        limit: raftgate_raft::store::LevelLimit::PROGRAM,
        metrics: metrics.clone(),
    };
    let simulated = Simulated {
        file: Arc::new(context.disk.clone()),
        snapshot_log_bytes: SNAPSHOT_LOG_BYTES,
    };
    let opened = store::open_simulated(options, simulated)?;
    let live = Arc::new(Live::new());
    let node = Node::start(NodeOptions {
        node_id: Some(context.id),
        cluster_name: "simulation".to_owned(),
        initial_members: context.members.clone(),
        join: None,
        peer_address: address(context.id),
        settings: RaftSettings::default(),
        opened,
        admin_address: format!("{}:9081", host(context.id)),
        published: live.published(),
        transport,
        scheduling_gap: SchedulingGap::default(),
        metrics: metrics.clone(),
    })
    .await?;
    *context.running.lock().unwrap() = Some((node.clone(), Arc::clone(&live)));

    let (begin, may_begin) = oneshot::channel();
    tokio::spawn(Publisher::follow(
        node.states(),
        may_begin,
        Arc::clone(&live),
        metrics.clone(),
    ));
    tokio::spawn(follow_applied(Arc::clone(&context), node.clone(), metrics));
    tokio::spawn(follow_published(Arc::clone(&context), Arc::clone(&live)));
    context.failing_since.send_replace(None);
    tokio::spawn(follow_status(Arc::clone(&context), node.clone()));
    for number in 0..CLIENTS {
        tokio::spawn(client::run(
            Arc::clone(&context),
            node.clone(),
            start,
            number,
        ));
    }
    up_to_date(&node).await;
    // Sending cannot fail, because the publisher runs as long as this host.
    begin.send(()).ok();
    std::future::pending().await
}

fn closable(mut stream: TcpStream, context: &NodeContext) -> Connection {
    if context.lasting != Some(Lasting::ClosedLeader) {
        return Connection::new(stream);
    }
    let (inner, mut outer) = duplex(1 << 16);
    let mut is_closed = context.is_closed.subscribe();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = is_closed.wait_for(|is_closed| *is_closed) => {}
            _ = copy_bidirectional(&mut stream, &mut outer) => {}
        }
    });
    Connection::new(inner)
}

async fn follow_status(context: Arc<NodeContext>, node: Node) {
    while context.lasting.is_some() {
        context.view.send_replace(View::of(&node));
        sleep(VIEW_INTERVAL).await;
    }
}

/// Waits until a linearizable read succeeds, or for [`COLD_START_WAIT`] if there is no quorum.
async fn up_to_date(node: &Node) {
    let deadline = Instant::now() + COLD_START_WAIT;
    while Instant::now() < deadline && node.read(deadline).await.is_err() {
        sleep(Duration::from_millis(20)).await;
    }
}

/// Checks that the applied revision never decreases within a process, and that each revision has
/// the same digest on all nodes.
async fn follow_applied(context: Arc<NodeContext>, node: Node, metrics: Metrics) {
    let mut applied = node.applied();
    let mut last = Revision::ZERO;
    let mut snapshots = 0;
    loop {
        let (revision, log_id, digest) = {
            let applied = applied.borrow_and_update();
            (
                applied.state.revision(),
                applied.log_id,
                applied.state.digest(),
            )
        };
        context.record.note(
            context.id,
            format_args!("applied {log_id:?}: revision {revision}"),
        );
        context.record.digest(context.id, revision, digest);
        if revision < last {
            context.record.broken(format!(
                "I3: node {} went from revision {last} back to {revision}",
                context.id
            ));
        }
        last = revision;
        let installed = metrics.raft_snapshots_installed.get();
        if installed > snapshots {
            snapshots = installed;
            context.record.snapshot();
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Checks that the published revision never decreases, and that its digest matches on all nodes.
async fn follow_published(context: Arc<NodeContext>, live: Arc<Live>) {
    let mut published = live.published();
    let mut last = Revision::ZERO;
    while published.changed().await.is_ok() {
        let published = *published.borrow_and_update();
        context
            .record
            .note(context.id, format_args!("published {}", published.revision));
        context
            .record
            .digest(context.id, published.revision, published.digest);
        if published.revision < last {
            context.record.broken(format!(
                "I3: node {} published {last}, then {}",
                context.id, published.revision
            ));
        }
        last = published.revision;
    }
}
