//! Tests with round trips of up to three seconds, and the default timing.

use itertools::iproduct;
use raftgate_testing::wait::within;

use super::network::{Link, set_link};
use super::*;

/// The time for anything that needs new connections, measurements and an election.
const LIMIT: Duration = Duration::from_secs(90);
const ROUND_TRIPS: [u64; 2] = [1_200, 3_000];

fn set_round_trip(these: &[NodeId], those: &[NodeId], millis: u64) {
    let link = Link {
        delay: Duration::from_millis(millis / 2),
        ..Link::default()
    };
    for (&one, &other) in iproduct!(these, those).filter(|(one, other)| one != other) {
        set_link(one, other, link);
        set_link(other, one, link);
    }
}

async fn write(node: &Node, bytes: usize) {
    let key = format!("{} at {:?}", node.node_id(), Instant::now());
    let command = put(&[("orders", spec(&"x".repeat(bytes)))], Some(&key));
    node.propose(command, Instant::now() + LIMIT).await.unwrap();
}

impl Cluster {
    async fn fails_over_quickly(&mut self) {
        self.stop_node(self.leader().await).await;
        let start = Instant::now();
        self.leader().await;
        // This allows for a few failed campaigns. A stretched lease alone would be longer.
        let elapsed = start.elapsed();
        assert!(elapsed < Duration::from_secs(2), "{elapsed:?}");
    }

    /// Checks that all nodes write and read, and then that nothing changes or is reported.
    async fn works_steadily(&self) {
        for running in self.running.values() {
            write(&running.node, 1).await;
            write(&running.node, 50_000).await;
        }
        let read = async |running: &Running| {
            for _ in 0..3 {
                running.node.read(Instant::now() + SOON).await.unwrap();
            }
        };
        futures_util::future::join_all(self.running.values().map(read)).await;
        let term = self.node(self.leader().await).status().term;
        let end = Instant::now() + LIMIT;
        while Instant::now() < end {
            for (id, Running { node, .. }) in &self.running {
                assert_eq!(node.status().term, term, "node {id}");
                assert!(node.has_leader(), "node {id}");
                let troubles = node.troubles();
                assert!(
                    troubles.iter().all(|trouble| trouble.is_over),
                    "{troubles:?}"
                );
                for &other in self.running.keys().filter(|&other| other != id) {
                    assert!(node.shared().core.is_reachable(other), "{id} to {other}");
                }
            }
            sleep(Duration::from_millis(250)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_forms_on_slow_links_and_replaces_its_leader() {
    for millis in ROUND_TRIPS {
        set_round_trip(&[1, 2, 3], &[1, 2, 3], millis);
        let mut cluster = Cluster::prepare(3);
        for id in 1..=3 {
            cluster.start_node(id).await;
        }
        cluster.works_steadily().await;
        assert!(cluster.node(1).state().feature_level() > 0);
        let leader = cluster.leader().await;
        cluster.stop_node(leader).await;
        write(&cluster.node(leader % 3 + 1), 1).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_adapts_to_links_that_become_slow_and_fast_again() {
    for millis in ROUND_TRIPS {
        let mut cluster = Cluster::start(3).await;
        write(&cluster.node(1), 1).await;
        set_round_trip(&[1, 2, 3], &[1, 2, 3], millis);
        cluster.works_steadily().await;
        set_round_trip(&[1, 2, 3], &[1, 2, 3], 2);
        let is_stretched = |running: &Running| running.node.stretch().is_some();
        let is_fast = || async { (!cluster.running.values().any(is_stretched)).then_some(()) };
        within(2 * LIMIT, is_fast).await.unwrap();
        cluster.fails_over_quickly().await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_distant_voter_works_and_slows_no_failover() {
    let mut cluster = Cluster::start(5).await;
    write(&cluster.node(1), 1).await;
    set_round_trip(&[5], &[1, 2, 3, 4], 3_000);
    cluster.works_steadily().await;
    cluster.fails_over_quickly().await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn distant_nodes_join_and_become_voters() {
    set_round_trip(&[1, 2, 3], &[1, 2, 3], 3_000);
    let mut cluster = Cluster::start(1).await;
    for id in [2, 3] {
        // The second node joins through a follower.
        let member = cluster
            .node(id - 1)
            .shared()
            .core
            .identity
            .peer_address
            .clone();
        let address = cluster.new_address();
        (cluster.start_as(id, None, BTreeMap::new(), Some(member), &address)).await;
        let node = cluster.node(id);
        let has_joined = || async { node.has_leader().then_some(()) };
        within(LIMIT, has_joined).await.unwrap();
        cluster.works_steadily().await;
        let promotion = MemberChange::Promote(id);
        (node.change_member(promotion, Instant::now() + LIMIT).await).unwrap();
    }
    let transfer = MemberChange::Lead(3);
    let node = cluster.node(2);
    (node.change_member(transfer, Instant::now() + LIMIT).await).unwrap();
    cluster.works_steadily().await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_connection_on_a_fast_link_ends_after_one_ping() {
    let cluster = Cluster::start(3).await;
    write(&cluster.node(2), 1).await;
    let peer = cluster.node(2).shared().core.member(1).unwrap();
    let timing = Arc::clone(&cluster.node(2).shared().core.timing);
    let timeout = Duration::from_secs(1);
    let is_fast = || timing.for_ping(1, timeout) == timeout;
    until("the link is measured", is_fast).await;
    assert!(peer.is_connected());
    set_round_trip(&[1], &[2], 3_600_000);
    let is_closed = || async { (!peer.is_connected()).then_some(()) };
    within(Duration::from_millis(1_600), is_closed)
        .await
        .unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn connections_on_slow_links_survive_a_wait_for_the_congestion_window() {
    let mut cluster = Cluster::start(2).await;
    cluster.add_learner(3).await;
    set_round_trip(&[1, 2, 3], &[1, 2, 3], 3_000);
    cluster.works_steadily().await;
    let leader = cluster.leader().await;
    let peers = [3 - leader, 3].map(|id| cluster.node(id).shared().core.member(leader).unwrap());
    let calls = peers.map(|peer| async move {
        for _ in 0..3 {
            peer.bulk()
                .hello(pb::HelloRequest::default())
                .await
                .unwrap();
        }
    });
    set_round_trip(&[1, 2, 3], &[1, 2, 3], 6_000);
    futures_util::future::join_all(calls).await;
    cluster.stop().await;
}
