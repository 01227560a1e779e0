//! Tests with narrow links, a wrong MTU and closed ports.

use itertools::iproduct;

use super::network::{Link, byte_count, set_link};
use super::*;

fn set_links(senders: &[u64], receivers: &[u64], link: Link) {
    iproduct!(senders, receivers).for_each(|(from, to)| set_link(*from, *to, link));
}

fn wrong_mtu() -> Link {
    Link {
        stalls_above: Some(1_450),
        ..Link::default()
    }
}

/// Starts three nodes with the default timing, of which the first leads.
async fn start() -> Cluster {
    let cluster = Cluster::start_with_short_log(3).await;
    until("the level is raised", || {
        cluster.node(1).state().feature_level() > 0
    })
    .await;
    assert_eq!(cluster.leader().await, 1);
    cluster
}

async fn put_bytes(node: &Node, bytes: usize, seconds: u64) -> Result<Outcome, ProposeError> {
    let command = put(&[("large", spec(&"x".repeat(bytes)))], None);
    node.propose(command, Instant::now() + Duration::from_secs(seconds))
        .await
}

#[tokio::test(start_paused = true)]
async fn a_large_write_crosses_narrow_links_once_and_under_one_leader() {
    for (bytes_per_second, bytes) in [(500_000, 1_500_000), (32_000, 400_000)] {
        let cluster = start().await;
        set_links(
            &[1, 2, 3],
            &[1, 2, 3],
            Link {
                bytes_per_second,
                ..Link::default()
            },
        );
        let before = byte_count();
        put_bytes(&cluster.node(2), bytes, 60).await.unwrap();
        put_at(&cluster.node(3), "orders", "small").await;
        assert_eq!(cluster.node(1).leading_term(), Some(1));
        assert!(
            byte_count() - before < 3 * bytes + 700_000,
            "{}",
            byte_count() - before
        );
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_crosses_a_narrow_link_while_the_quorum_needs_it() {
    let mut cluster = start().await;
    cluster.stop_node(3).await;
    let node = cluster.node(1);
    let missing = node.status().last_log_index + 1;
    while node.status().purged_index <= missing {
        put_bytes(&node, 600_000, 5).await.unwrap();
    }
    set_links(
        &[1],
        &[3],
        Link {
            bytes_per_second: 40_000,
            ..Link::default()
        },
    );
    cluster.start_node(3).await;
    cluster.stop_node(2).await;
    put_bytes(&node, 1, 120).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_wrong_mtu_is_replaced_and_named_until_the_repair() {
    for bytes in [3_000, 900_000] {
        let cluster = start().await;
        set_links(&[1], &[2, 3], wrong_mtu());
        put_bytes(&cluster.node(1), bytes, 1).await.unwrap_err();
        put_once_at(&cluster.node(2), "orders", "small").await;
        let leader = cluster.leader().await;
        assert_ne!(leader, 1);
        put_bytes(&cluster.node(leader), bytes, 1).await.unwrap();
        cluster
            .trouble(leader, TroubleKind::LargePacketsLost, 1)
            .await;
        set_links(&[1], &[2, 3], Link::default());
        cluster.no_troubles().await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn failing_handshakes_are_not_reported_as_lost_packets() {
    let cluster = start().await;
    let node = cluster.node(1);
    let link = Link {
        refuses_new: true,
        ..Link::default()
    };
    set_link(1, 3, link);
    put_bytes(&node, 50_000, 1).await.unwrap();
    let is_probed = || {
        !node
            .shared()
            .core
            .tiers
            .progress
            .records()
            .blocked
            .is_empty()
    };
    until("the probe has failed", is_probed).await;
    let kinds = Vec::from_iter(node.troubles().into_iter().map(|trouble| trouble.kind));
    assert!(!kinds.contains(&TroubleKind::LargePacketsLost), "{kinds:?}");
    set_link(1, 3, wrong_mtu());
    cluster.trouble(1, TroubleKind::LargePacketsLost, 1).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_only_once_if_all_links_stall() {
    let cluster = start().await;
    set_links(
        &[1, 2, 3],
        &[1, 2, 3],
        Link {
            stalls_above: Some(9_000),
            ..Link::default()
        },
    );
    put_bytes(&cluster.node(1), 10_000, 1).await.unwrap_err();
    put_once_at(&cluster.node(2), "orders", "small").await;
    let term = cluster.node(2).status().term;
    sleep(SOON).await;
    assert_eq!(cluster.node(2).status().term, term);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_cannot_receive_is_not_promoted() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_learner(2).await;
    let node = cluster.node(1);
    let promote = || node.change_member(MemberChange::Promote(2), Instant::now() + SOON);
    for link in [
        Link {
            is_closed: true,
            ..Link::default()
        },
        wrong_mtu(),
    ] {
        set_link(1, 2, link);
        let error = promote().await.unwrap_err();
        assert!(
            matches!(&error, MemberError::Conflict(text) if text.contains("node 2")),
            "{error}"
        );
        put_bytes(&node, 1, 1).await.unwrap();
    }
    set_link(1, 2, Link::default());
    set_link(
        2,
        1,
        Link {
            is_closed: true,
            ..Link::default()
        },
    );
    promote().await.unwrap_err();
    set_link(2, 1, Link::default());
    promote().await.unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_voter_leaves_if_the_rest_responds_but_stores_nothing() {
    let cluster = start().await;
    let node = cluster.node(1);
    set_link(
        1,
        3,
        Link {
            stalls_above: Some(9_000),
            ..Link::default()
        },
    );
    put_bytes(&node, 10_000, 1).await.unwrap();
    for change in [MemberChange::Demote(2), MemberChange::Remove(2)] {
        let error = node
            .change_member(change, Instant::now() + SOON)
            .await
            .unwrap_err();
        assert!(
            matches!(&error, MemberError::Conflict(text) if text.contains("node 3")),
            "{error}"
        );
    }
    node.change_member(MemberChange::Remove(3), Instant::now() + SOON)
        .await
        .unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_to_a_distant_voter_and_stays() {
    for millis in [60, 150] {
        let cluster = start().await;
        let distant = Link {
            delay: Duration::from_millis(millis),
            ..Link::default()
        };
        set_links(&[3], &[1, 2], distant);
        set_links(&[1, 2], &[3], distant);
        sleep(Duration::from_secs(2)).await;
        cluster
            .node(2)
            .change_member(MemberChange::Lead(3), Instant::now() + SOON)
            .await
            .unwrap();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(cluster.leader().await, 3, "{millis}");
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_read_of_a_new_cluster_has_its_feature_level() {
    set_links(
        &[1, 2, 3],
        &[1, 2, 3],
        Link {
            delay: Duration::from_millis(100),
            ..Link::default()
        },
    );
    let mut cluster = Cluster::prepare(3);
    for id in 1..=3 {
        cluster.start_node(id).await;
    }
    let state = cluster.node(1).read(Instant::now() + SOON).await.unwrap();
    assert!(state.feature_level() > 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_sudden_delay_during_a_large_write_causes_no_election() {
    let cluster = start().await;
    let node = cluster.node(1);
    let term = node.status().term;
    let congestion = async {
        for milliseconds in [1, 700, 1] {
            let link = Link {
                delay: Duration::from_millis(milliseconds),
                bytes_per_second: 250_000,
                ..Link::default()
            };
            set_link(1, 2, link);
            set_link(1, 3, link);
            sleep(Duration::from_secs(1)).await;
        }
    };
    let command = put(&[("large", spec(&"x".repeat(1_000_000)))], None);
    tokio::join!(congestion, node.propose(command, Instant::now() + SOON))
        .1
        .unwrap();
    assert_eq!(node.status().term, term);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_its_leader_back_names_a_problem_until_its_reads_succeed() {
    let (cluster, [leader, behind, other]) = Cluster::start_calm().await;
    let connect = |is_closed| {
        let link = Link {
            is_closed,
            ..Link::default()
        };
        set_links(&[behind], &[leader, other], link);
        set_links(&[leader, other], &[behind], link);
    };
    let node = cluster.node(behind);
    let names_writes = || {
        node.troubles()
            .iter()
            .any(|trouble| trouble.kind == TroubleKind::WritesFailing)
    };
    connect(true);
    until("the leader is lost", || !node.status().quorum).await;
    put_at(&cluster.node(leader), "orders", "new").await;
    let long = Instant::now() + Duration::from_secs(20);
    assert!(node.read(long).await.is_err() && !names_writes());
    cluster.running[&behind].brake.send_replace(true);
    connect(false);
    until("the leader is back", || node.status().quorum).await;
    assert!(names_writes());
    // The problem ends without a further call of a client.
    cluster.running[&behind].brake.send_replace(false);
    cluster.no_troubles().await;
    cluster.stop().await;
}
