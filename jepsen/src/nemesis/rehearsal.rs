//! Fixtures for testing faults. The cluster's only member is never started, so a test can run its
//! own server on the member's admin address.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::context::FaultContext;
use super::kind::Fault;
use super::plan::Planned;
use crate::cluster::isolation::Isolation;
use crate::cluster::{Cluster, Disk, Node, NodeLocation, Settings};
use crate::record::Recorder;
use crate::test::Workload;
use crate::workload::TestContext;

/// Builds a one-member cluster with its files in `directory`. The member's disk is `/proc`, which
/// rejects power cuts.
pub(super) async fn cluster(directory: &Path, admin: SocketAddr) -> Cluster {
    let settings = Settings {
        binary: "/bin/true".into(),
        other_binary: None,
        isolation: Isolation::Loopback,
        nodes: 0,
        spares: 0,
        ephemeral: false,
        scratch: directory.to_path_buf(),
        logs: directory.to_path_buf(),
        environment: Vec::new(),
        faketime: None,
    };
    let mut cluster = Cluster::create(settings).await.unwrap();
    let node = Node::new(NodeLocation {
        id: 1,
        host: "127.0.0.1".to_owned(),
        disk: Disk::plain(PathBuf::from("/proc")).unwrap(),
        directory: directory.to_path_buf(),
        log: directory.join("log"),
        wrapper: Vec::new(),
        environment: Vec::new(),
    });
    let mut node = node.unwrap();
    node.admin = admin;
    cluster.nodes.push(node);
    cluster.set_member(1, true);
    cluster
}

/// Builds a fault context for this cluster. If `is_over` is set, the fault phase has already ended.
pub(super) fn context(cluster: Cluster, is_over: bool) -> FaultContext {
    // A receiver keeps the last value after its sender is dropped.
    let (_, stop) = watch::channel(is_over);
    FaultContext::new(TestContext {
        cluster: Arc::new(cluster),
        recorder: Arc::new(Recorder::new()),
        workload: Workload::Register,
        seed: 1,
        nodes: 1,
        spares: 0,
        backends: Arc::default(),
        added: Arc::default(),
        endpoints: Arc::default(),
        limits: Arc::default(),
        tokens: Arc::default(),
        listeners: Arc::default(),
        cache: Arc::default(),
        deploys: Arc::default(),
        quotas: Arc::default(),
        capacity: Arc::default(),
        trials: Arc::default(),
        stop,
    })
}

/// Returns a planned fault that is due immediately.
pub(super) fn planned(fault: Fault, seed: u64) -> Planned {
    Planned {
        fault,
        at: Duration::ZERO,
        length: Duration::ZERO,
        seed,
    }
}
