//! Tests for cluster formation, including nodes that must not be allowed to join.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_node_without_a_cluster_says_that_it_is_starting() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_node(1).await;
    let mut client = cluster.client();
    let header = Some(pb::Header {
        protocol: 1,
        receiver: 1,
        ..pb::Header::default()
    });
    let refused = client
        .status(pb::StatusRequest {
            polls_voters: false,
            stray_address: String::new(),
            header,
        })
        .await
        .unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (tonic::Code::FailedPrecondition, "node 1 is starting")
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_node_cannot_rejoin_under_its_id() {
    let mut cluster = Cluster::start(3).await;
    put_at(&cluster.node(1), "orders", "kept").await;
    cluster.stop_node(3).await;
    std::fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    cluster.start_node(3).await;
    let node = cluster.node(3);
    until("the wiped node refuses", || {
        node.status().bootstrap_failed.is_some()
    })
    .await;
    let reason = node.status().bootstrap_failed.unwrap();
    assert!(reason.contains("already belongs to cluster"), "{reason}");
    put_at(&cluster.node(1), "orders", "goes on").await;
    // An outdated member list does not help either. Here node 1 responds at the address listed for
    // node 2.
    cluster.stop_node(3).await;
    std::fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    let [one, two] = [1, 2].map(|id| cluster.members[&id].clone());
    cluster.members.extend([(1, two), (2, one)]);
    cluster.start_node(3).await;
    let node = cluster.node(3);
    until("the wiped node refuses", || {
        node.status().bootstrap_failed.is_some()
    })
    .await;
    let reason = node.status().bootstrap_failed.unwrap();
    assert!(
        reason.contains("node 2, at the address of member 1, already belongs to cluster"),
        "{reason}"
    );
    cluster.stop().await;
}

/// A majority is down, one of its nodes is wiped, and the node with the committed data starts last.
/// The wiped node and the remaining one must not form a majority that lacks that data.
#[tokio::test(start_paused = true)]
async fn a_wiped_node_cannot_rejoin_while_the_others_start() {
    let mut cluster = Cluster::start(3).await;
    for round in 1..=3 {
        let revision = put_at(&cluster.node(1), "orders", &format!("kept {round}")).await;
        cluster.all_at(revision).await;
        for id in 1..=3 {
            cluster.stop_node(id).await;
        }
        let wiped = cluster.data_dir(2);
        let backup = cluster.directory.path().join("aside");
        std::fs::rename(&wiped, &backup).unwrap();
        // The wiped node polls continuously, so it reaches the others as soon as they start.
        cluster.start_node(2).await;
        cluster.start_node(1).await;
        let node = cluster.node(2);
        until("the wiped node refuses", || {
            node.status().bootstrap_failed.is_some()
        })
        .await;
        let reason = node.status().bootstrap_failed.unwrap();
        assert!(
            reason.contains("member 1 already belongs to cluster"),
            "{reason}"
        );
        cluster.stop_node(2).await;
        std::fs::remove_dir_all(&wiped).unwrap();
        std::fs::rename(&backup, &wiped).unwrap();
        cluster.start_node(2).await;
        cluster.start_node(3).await;
        cluster.all_at(revision).await;
    }
    cluster.stop().await;
}

/// Even if a wiped node obtains the cluster ID, it cannot count towards a majority, because
/// messages are addressed to the incarnation of its old data directory.
#[tokio::test(start_paused = true)]
async fn a_different_data_directory_under_a_members_id_does_not_count() {
    let mut cluster = Cluster::start(3).await;
    let revision = put_at(&cluster.node(1), "orders", "kept").await;
    cluster.all_at(revision).await;
    for id in 1..=3 {
        cluster.stop_node(id).await;
    }
    let wiped = cluster.data_dir(2);
    let known = store::IdentityFile::open(&wiped)
        .unwrap()
        .get()
        .unwrap()
        .clone();
    std::fs::remove_dir_all(&wiped).unwrap();
    cluster.start_node(2).await;
    cluster.stop_node(2).await;
    let other = store::Identity {
        incarnation: store::Incarnation([7; 16]),
        ..known
    };
    store::IdentityFile::open(&wiped)
        .unwrap()
        .write(other)
        .unwrap();

    cluster.start_node(2).await;
    cluster.start_node(1).await;
    let alone = cluster
        .node(1)
        .propose(
            put(&[("orders", spec("lost"))], None),
            Instant::now() + Duration::from_secs(3),
        )
        .await;
    assert!(alone.is_err(), "{alone:?}");
    let refusals = &cluster.running[&2].metrics.raft_peer_refusals;
    assert!(refusals.with_label_values(&["incarnation"]).get() > 0);
    cluster.start_node(3).await;
    cluster.leader().await;
    let node = cluster.node(3);
    assert_eq!(
        text_of(&node.read(Instant::now() + SOON).await.unwrap(), "orders"),
        Some(spec("kept"))
    );
    assert_eq!(
        put_at(&cluster.node(1), "orders", "goes on").await,
        revision.next()
    );
    assert_eq!(
        cluster.node(2).state().revision(),
        Revision::ZERO,
        "nothing is given to it"
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_bootstrap_resumes() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_node(1).await;
    cluster.start_node(2).await;
    cluster.start_node(3).await;
    let first = cluster.node(1);
    until("node 1 has its identity", || first.cluster_id().is_some()).await;
    cluster.stop_node(1).await;
    cluster.stop_node(3).await;
    cluster.start_node(3).await;
    cluster.start_node(1).await;
    cluster.leader().await;
    put_at(&cluster.node(3), "orders", "formed").await;
    cluster.all_at(Revision(1)).await;
    cluster.stop().await;
}
