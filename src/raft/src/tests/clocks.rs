//! Tests with wrong wall clocks.

use raftgate_model::Stored as _;
use raftgate_model::drain::Silenced;

use super::*;
use crate::upkeep::write_documents;

const DAY: i64 = 86_400_000;

impl Cluster {
    fn skew(&self, id: NodeId, millis: i64) {
        let shared = self.node(id).shared();
        shared
            .wall_clock
            .error_millis
            .store(millis, Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn every_member_names_the_one_with_the_wrong_clock() {
    let mut cluster = Cluster::start(3).await;
    cluster.add_learner(4).await;
    let leader = cluster.leader().await;
    cluster.skew(leader, 40 * DAY);
    cluster.skew(4, -30_000);
    for at in 1..=4 {
        until("the majority is the reference", || {
            let troubles = cluster.node(at).troubles();
            let is_named = |it: &Trouble| {
                it.node == leader && it.detail.contains("40 days ahead of the majority")
            };
            troubles.iter().any(is_named)
                && troubles.iter().all(|it| [leader, 4].contains(&it.node))
        })
        .await;
    }
    let trouble = cluster.trouble(leader, TroubleKind::ClockSkew, 4).await;
    assert!(trouble.detail.contains("seconds behind"), "{trouble:?}");
    let gauge = &cluster.running[&leader].metrics.member_problems;
    until("the metric counts both", || {
        gauge.with_label_values(&["clock_skew"]).get() == 2
    })
    .await;
    cluster.skew(leader, 0);
    cluster.skew(4, 2_000);
    cluster.no_troubles().await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_key_outlasts_a_wrong_leader_and_expires_without_a_write() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    until("the level is raised", || node.state().is_current()).await;
    let first = put(&[("orders", spec("first"))], Some("first"));
    let outcome = node
        .propose(first.clone(), Instant::now() + SOON)
        .await
        .unwrap();
    cluster.skew(leader, 365 * DAY);
    for number in 1..=12 {
        let mut later = put(&[("orders", spec(&number.to_string()))], None);
        later.proposed_at = Timestamp(u64::MAX / 2);
        node.propose(later, Instant::now() + SOON).await.unwrap();
    }
    let digest = node.state().state_digest();
    until("the clock ticks", || node.state().state_digest() != digest).await;
    let is_remembered = || node.state().preview(&first).0 == outcome;
    assert!(is_remembered());

    // A jump before the next measurement has begun would go unnoticed.
    let mut days = 0;
    eventually("the key expires", || {
        days += 1;
        (1..=3).for_each(|id| cluster.skew(id, days * DAY));
        async {
            sleep(Duration::from_secs(2)).await;
            (!is_remembered()).then_some(())
        }
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_is_disputed_unless_a_majority_responds_and_agrees() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop_node(3).await;
    let shared = cluster.node(1).shared();
    cluster.skew(1, 365 * DAY);
    assert!(!shared.wall_clock.is_clock_undisputed(&shared.core));
    cluster.skew(1, 0);
    until("two voters agree", || {
        shared.wall_clock.is_clock_undisputed(&shared.core)
    })
    .await;
    cluster.stop_node(2).await;
    until("one voter confirms nothing", || {
        !shared.wall_clock.is_clock_undisputed(&shared.core)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_disputed_clock_forgets_no_silenced_node() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let shared = node.shared();
    cluster.skew(leader, DAY);
    until("the clock is disputed", || !node.is_clock_confirmed()).await;
    let old = Silenced {
        address: "gone:7000".to_owned(),
        at: Timestamp(0),
    };
    write_documents(&shared, None, vec![old.put("old")], Instant::now() + SOON)
        .await
        .unwrap();
    let read = || Silenced::read(node.state().status(), "old");
    sleep(Duration::from_secs(30)).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(read(), Some(old));

    cluster.skew(leader, 0);
    until("the node is forgotten", || read().is_none()).await;
    cluster.stop().await;
}
