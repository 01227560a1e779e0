//! Tests that corrupt one node's state, and check which nodes detect the corruption and which keep
//! serving.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use tokio::task::JoinHandle;

use super::*;

/// A task that writes through each node in turn until it is stopped.
struct WriteStream {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl WriteStream {
    fn start(cluster: &Cluster) -> WriteStream {
        let nodes: Vec<Node> = cluster
            .running
            .values()
            .map(|running| running.node.clone())
            .collect();
        let stop = Arc::new(AtomicBool::new(false));
        let written = Arc::new(AtomicU64::new(0));
        let stopped = Arc::clone(&stop);
        let counted = Arc::clone(&written);
        let task = tokio::spawn(async move {
            for (write, node) in nodes.iter().cycle().enumerate() {
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
                // Leadership moves during the test. The node itself retries writes that were not
                // applied.
                let key = format!("write {write}");
                let command = put(&[(&format!("r{}", write % 50), spec(&key))], Some(&key));
                node.propose(command, Instant::now() + SOON).await.unwrap();
                counted.fetch_add(1, Ordering::Relaxed);
                sleep(Duration::from_millis(20)).await;
            }
        });
        WriteStream {
            stop,
            written,
            task,
        }
    }

    /// Waits for `count` more writes.
    async fn more(&self, count: u64) {
        let before = self.written.load(Ordering::Relaxed);
        until("writes go on", || {
            self.written.load(Ordering::Relaxed) >= before + count
        })
        .await;
    }

    async fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
    }
}

/// Waits for every running node to learn that `victim` has diverged.
async fn found_everywhere(cluster: &Cluster, victim: NodeId) {
    until("every node has found it", || {
        cluster.running.values().all(|running| {
            let status = running.node.status();
            let of_victim = status
                .members
                .iter()
                .any(|member| member.id == victim && member.diverged.is_some());
            of_victim && status.diverged.is_some() && running.metrics.raft_diverged.get() == 1
        })
    })
    .await;
}

/// Checks that the victim has isolated itself and that the other nodes still serve.
async fn check_sides(cluster: &Cluster, victim: NodeId) {
    let own = cluster.node(victim);
    until("another node leads", || {
        let status = own.status();
        status.leader.is_some_and(|leader| leader != victim) && status.quorum
    })
    .await;
    // One peer is enough to detect a difference, but two are needed to know which node is wrong.
    until("the metric shows", || {
        cluster.running[&victim].metrics.raft_stands_aside.get() == 1
    })
    .await;
    assert!(matches!(
        own.read(Instant::now() + SOON).await,
        Err(ReadError::Diverged(_))
    ));
    for (&id, running) in cluster.running.iter().filter(|(id, _)| **id != victim) {
        running.node.read(Instant::now() + SOON).await.unwrap();
        // Until the third node reports its digest, it is unknown which of the two differing nodes
        // is wrong.
        until(&format!("node {id} knows which node diverged"), || {
            let status = running.node.status();
            let diverged = status
                .members
                .iter()
                .filter(|member| member.diverged.is_some())
                .map(|member| member.id);
            diverged.eq([victim])
                && status
                    .diverged
                    .is_some_and(|text| text.contains("continues normally"))
        })
        .await;
        assert_eq!(running.metrics.raft_stands_aside.get(), 0);
        for kind in ["state", "revision"] {
            assert!(
                running.metrics.divergences.with_label_values(&[kind]).get() <= 1,
                "one alarm per peer and kind"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_diverged_learner_is_found_through_its_voter() {
    let mut cluster = Cluster::start(3).await;
    let victim = cluster.add_learner(4).await;
    let stream = WriteStream::start(&cluster);
    stream.more(30).await;
    cluster.running[&victim]
        .tamper
        .store(true, Ordering::Relaxed);
    until("every node knows", || {
        let is_known = |running: &Running| running.node.status().members[3].diverged.is_some();
        cluster.running.values().all(is_known)
            && cluster.running[&victim].metrics.raft_stands_aside.get() == 1
    })
    .await;
    stream.finish().await;
    for id in 1..=3 {
        cluster.node(id).read(Instant::now() + SOON).await.unwrap();
    }
    cluster.stop().await;
}

/// Makes one node diverge under a stream of writes.
async fn diverge(pick: impl Fn(NodeId) -> NodeId) -> (Cluster, NodeId) {
    let cluster = Cluster::start(3).await;
    let stream = WriteStream::start(&cluster);
    stream.more(30).await;
    let victim = pick(cluster.leader().await);
    cluster.running[&victim]
        .tamper
        .store(true, Ordering::Relaxed);
    found_everywhere(&cluster, victim).await;
    check_sides(&cluster, victim).await;
    stream.more(30).await;
    stream.finish().await;
    (cluster, victim)
}

#[tokio::test(start_paused = true)]
async fn a_diverged_follower_is_detected_and_starts_no_election() {
    let (mut cluster, victim) = diverge(|leader| leader % 3 + 1).await;
    // Without the leader, only the victim and the third node remain. The victim never starts an
    // election.
    for _ in 0..3 {
        let leader = cluster.leader().await;
        // The third node must have all committed entries, or it could not be elected.
        let last = || {
            cluster
                .running
                .values()
                .map(|running| running.node.status().last_log_index)
        };
        until("all hold the same log", || last().min() == last().max()).await;
        cluster.stop_node(leader).await;
        let next = cluster.leader().await;
        assert_ne!(next, victim);
        put_at(&cluster.node(victim), "orders", &format!("at {next}")).await;
        assert!(matches!(
            cluster.node(victim).read(Instant::now() + SOON).await,
            Err(ReadError::Diverged(_))
        ));
        cluster.start_node(leader).await;
        let healthy = cluster.node(leader);
        healthy.read(Instant::now() + SOON).await.unwrap();
    }
    // Only the victim's log is long enough to win an election, so there is no leader until the old
    // leader returns.
    let leader = cluster.leader().await;
    let third = (1..=3).find(|&id| id != leader && id != victim).unwrap();
    cluster.stop_node(third).await;
    put_at(&cluster.node(leader), "orders", "without the third").await;
    let last = || {
        cluster
            .running
            .values()
            .map(|running| running.node.status().last_log_index)
    };
    until("the victim has the entry", || last().min() == last().max()).await;
    cluster.stop_node(leader).await;
    cluster.start_node(third).await;
    sleep(RaftSettings::default().election_timeout_max * 6).await;
    for running in cluster.running.values() {
        assert_eq!(
            running.node.status().leader,
            None,
            "as node {} sees it",
            running.node.node_id()
        );
    }
    cluster.start_node(leader).await;
    assert_eq!(cluster.leader().await, leader);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_diverges_hands_leadership_over() {
    let (cluster, victim) = diverge(|leader| leader).await;
    // The victim never regains leadership, because other leaders skip it and it would refuse a
    // transfer anyway.
    for _ in 0..4 {
        let leader = cluster.leader().await;
        assert_ne!(leader, victim);
        assert!(cluster.node(leader).hand_over(Instant::now() + SOON).await);
    }
    assert_ne!(cluster.leader().await, victim);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_all_nodes_raise_the_alarm_and_keep_serving() {
    let cluster = Cluster::start(2).await;
    put_at(&cluster.node(1), "orders", "before").await;
    cluster.running[&2].tamper.store(true, Ordering::Relaxed);
    put_at(&cluster.node(1), "orders", "after").await;
    found_everywhere(&cluster, 2).await;
    for running in cluster.running.values() {
        let status = running.node.status();
        assert!(
            status
                .members
                .iter()
                .all(|member| member.diverged.is_some()),
            "{status:?}"
        );
        assert!(
            status
                .diverged
                .is_some_and(|text| text.contains("no side has a majority"))
        );
        assert_eq!(running.metrics.raft_stands_aside.get(), 0);
        running.node.read(Instant::now() + SOON).await.unwrap();
    }
    put_at(&cluster.node(2), "orders", "goes on").await;
    cluster.stop().await;
}

/// Writes a snapshot of the stopped node's state, including a change that no command made.
async fn tamper_on_disk(cluster: &Cluster, id: NodeId) {
    let options = StoreOptions {
        dir: cluster.data_dir(id),
        node_id: Some(id),
        cluster_name: cluster.name.to_owned(),
        limit: crate::store::LevelLimit::PROGRAM,
        metrics: Metrics::new(),
    };
    let mut opened = cluster.open(options);
    let committed = openraft::storage::RaftLogStorage::read_committed(&mut opened.log)
        .await
        .unwrap()
        .unwrap();
    let mut reader = openraft::storage::RaftLogStorage::get_log_reader(&mut opened.log).await;
    let entries =
        openraft::storage::RaftLogReader::try_get_log_entries(&mut reader, 0..committed.index + 1)
            .await
            .unwrap();
    opened.tamper.store(true, Ordering::Relaxed);
    let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
    opened
        .state_machine
        .apply(futures_util::stream::iter(entries))
        .await
        .unwrap();
    opened
        .state_machine
        .get_snapshot_builder()
        .await
        .build_snapshot()
        .await
        .unwrap();
    let closer = opened.closer.clone();
    drop((opened, reader));
    closer.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_divergence_that_is_on_disk_is_found_again_after_every_restart() {
    let mut cluster = Cluster::start(3).await;
    put_at(&cluster.node(1), "orders", "kept").await;
    cluster.all_at(Revision(1)).await;
    cluster.stop_node(3).await;
    tamper_on_disk(&cluster, 3).await;
    for _ in 0..2 {
        cluster.start_node(3).await;
        cluster.leader().await;
        // Without any writes, the nodes compare their newest log IDs.
        found_everywhere(&cluster, 3).await;
        check_sides(&cluster, 3).await;
        cluster.stop_node(3).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/long runs it"]
async fn thousands_of_writes_a_restart_and_a_snapshot_raise_no_alarm() {
    const WRITERS: u64 = 48;
    const WRITES: u64 = 20;
    let mut cluster = Cluster::start(3).await;
    let round = |cluster: &Cluster, round: u64| {
        let mut writers = tokio::task::JoinSet::new();
        let nodes: Vec<Node> = cluster
            .running
            .values()
            .map(|running| running.node.clone())
            .collect();
        for writer in 0..WRITERS {
            let node = nodes[usize::try_from(writer).unwrap() % nodes.len()].clone();
            writers.spawn(async move {
                for write in 0..WRITES {
                    put_at(&node, &format!("r{writer}"), &format!("{round} {write}")).await;
                }
            });
        }
        writers
    };
    round(&cluster, 1).join_all().await;
    // A follower is down while the others write past the purge point. It restarts during further
    // writes and receives a snapshot.
    let leader = cluster.leader().await;
    let offline = leader % 3 + 1;
    cluster.stop_node(offline).await;
    let purged_before = cluster.node(leader).status().purged_index;
    let large = "x".repeat(900_000);
    let mut number = 0;
    while cluster.node(leader).status().purged_index <= purged_before + 2 {
        number += 1;
        put_at(&cluster.node(leader), "large", &format!("{number}{large}")).await;
    }
    let writers = round(&cluster, 2);
    cluster.start_node(offline).await;
    writers.join_all().await;
    round(&cluster, 3).join_all().await;
    // The leader may have changed, and would then lag behind.
    let state = cluster.node(leader).read(Instant::now() + SOON).await;
    let revision = state.unwrap().revision();
    assert!(revision.0 > 3 * WRITERS * WRITES);
    cluster.all_at(revision).await;
    assert!(
        cluster.running[&offline]
            .metrics
            .raft_snapshots_installed
            .get()
            >= 1,
        "caught up by a snapshot"
    );
    // Wait until every node has compared its state at the newest log ID with all other nodes, then
    // check that they all agree.
    let compared = |running: &Running| {
        let status = running.node.status();
        status.members.iter().all(|member| {
            member.reachable && member.revision == Some(revision) && member.lag_entries == 0
        })
    };
    until("all have heard of all", || {
        cluster.running.values().all(compared)
    })
    .await;
    for (id, running) in &cluster.running {
        let status = running.node.status();
        assert!(
            status.diverged.is_none()
                && status
                    .members
                    .iter()
                    .all(|member| member.diverged.is_none()),
            "node {id}: {status:?}"
        );
        for kind in ["state", "revision"] {
            assert_eq!(
                running.metrics.divergences.with_label_values(&[kind]).get(),
                0,
                "node {id}: {kind}"
            );
        }
        assert_eq!(
            (
                running.metrics.raft_diverged.get(),
                running.metrics.raft_stands_aside.get()
            ),
            (0, 0)
        );
    }
    cluster.stop().await;
}
