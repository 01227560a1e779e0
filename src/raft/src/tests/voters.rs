//! Tests the controller that keeps the number of voters.

use raftgate_model::Stored as _;
use raftgate_model::upkeep::VoterGoal;

use super::network::{Link, set_link};
use super::*;
use crate::health::troubles;
use crate::upkeep;

const WAIT: Duration = Duration::from_secs(20);

impl Cluster {
    async fn set_goal(&self, count: usize) {
        let goal = VoterGoal {
            count,
            exchange_after: WAIT,
        };
        upkeep::write_documents(
            &self.node(1).shared(),
            None,
            vec![goal.put("")],
            Instant::now() + SOON,
        )
        .await
        .unwrap();
    }

    async fn with_spare() -> Cluster {
        let mut cluster = Cluster::start(3).await;
        cluster.add_learner(4).await;
        cluster.set_goal(3).await;
        cluster
    }

    async fn wait_voters(&self, expected: &[NodeId]) {
        until(&format!("the voters {expected:?}"), || {
            expected.iter().all(|&id| {
                self.voters_at(id) == expected
                    && self.node(id).shared().turns.lock.try_lock().is_ok()
            })
        })
        .await;
    }

    async fn change_at_first(&self, change: MemberChange) {
        self.node(1)
            .change_member(change, Instant::now() + SOON)
            .await
            .unwrap();
    }
}

fn cut_off(id: NodeId, is_closed: bool) {
    set_links(
        id,
        Link {
            is_closed,
            ..Link::default()
        },
    );
}

fn set_links(id: NodeId, link: Link) {
    for other in 1..=4 {
        set_link(id, other, link);
        set_link(other, id, link);
    }
}

#[tokio::test(start_paused = true)]
async fn one_voter_waits_for_a_third_node_and_a_demotion_stands() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_learner(2).await;
    cluster.set_goal(3).await;
    sleep(WAIT).await;
    assert_eq!(cluster.voters_at(1), [1]);
    cluster.add_learner(3).await;
    cluster.wait_voters(&[1, 2, 3]).await;
    cluster.change_at_first(MemberChange::Demote(3)).await;
    cluster.change_at_first(MemberChange::Lead(2)).await;
    sleep(WAIT).await;
    assert_eq!(cluster.voters_at(1), [1, 2]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_distant_voter_stays_and_a_distant_spare_is_promoted() {
    let mut cluster = Cluster::with_spare().await;
    let slow = Link {
        delay: Duration::from_millis(150),
        bytes_per_second: 125_000,
        ..Link::default()
    };
    set_links(3, slow);
    set_links(4, slow);
    sleep(WAIT * 3 / 2).await;
    assert_eq!(cluster.voters_at(1), [1, 2, 3]);
    cluster.stop_node(3).await;
    sleep(WAIT).await;
    cluster.wait_voters(&[1, 2, 4]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_is_exchanged_and_returns_as_the_spare() {
    let mut cluster = Cluster::with_spare().await;
    cluster.change_at_first(MemberChange::Lead(1)).await;
    cluster.stop_node(3).await;
    sleep(WAIT * 3 / 4).await;
    cluster.change_at_first(MemberChange::Lead(2)).await;
    sleep(WAIT * 3 / 4).await;
    assert_eq!(cluster.voters_at(1), [1, 2, 3], "the count has restarted");
    cluster.wait_voters(&[1, 2, 4]).await;
    cluster.stop_node(2).await;
    put_once_at(&cluster.node(1), "after", "a second failure").await;
    cluster.start_node(3).await;
    cluster.wait_voters(&[1, 3, 4]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_spare_that_cannot_vote_is_reported_and_not_promoted() {
    let mut cluster = Cluster::with_spare().await;
    cluster.change_at_first(MemberChange::Lead(1)).await;
    set_link(
        1,
        4,
        Link {
            stalls_above: Some(1_450),
            ..Link::default()
        },
    );
    cluster.stop_node(3).await;
    sleep(WAIT).await;
    let is_reported = || {
        troubles::troubles(&cluster.node(1).shared())
            .iter()
            .any(|trouble| trouble.kind == crate::TroubleKind::PromotionFailing)
    };
    until("the report", is_reported).await;
    assert_eq!(cluster.voters_at(1), [1, 2, 3]);
    set_link(1, 4, Link::default());
    cluster.wait_voters(&[1, 2, 4]).await;
    until("the end of the report", || !is_reported()).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn flapping_restarts_and_a_short_partition_exchange_nothing() {
    let mut cluster = Cluster::with_spare().await;
    for _ in 0..2 {
        cut_off(3, true);
        sleep(WAIT * 3 / 4).await;
        cut_off(3, false);
        sleep(WAIT / 5).await;
    }
    for id in 1..=3 {
        cluster.stop_node(id).await;
        sleep(WAIT / 5).await;
        cluster.start_node(id).await;
        assert_eq!(cluster.voters_at(4), [1, 2, 3]);
    }
    cluster.stop().await;
}

#[test]
fn random_partitions_lose_no_write_and_no_tolerance() {
    for seed in raftgate_testing::seeds("RAFTGATE_VOTER_SEEDS", 8) {
        let thread =
            std::thread::Builder::new().name(format!("RAFTGATE_VOTER_SEEDS={seed}..{}", seed + 1));
        thread.spawn(move || run(seed)).unwrap().join().unwrap();
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(seed: u64) {
    fastrand::seed(seed);
    let mut random = fastrand::Rng::with_seed(seed);
    let cluster = Cluster::with_spare().await;
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let victim = random.u64(1..=4);
        let witness = victim % 4 + 1;
        let working = || {
            cluster
                .voters_at(witness)
                .into_iter()
                .filter(|&id| id != victim)
                .count()
        };
        cut_off(victim, true);
        let end = Instant::now() + WAIT.mul_f64(0.8 + random.f64() / 2.0);
        let mut before = 0;
        while Instant::now() < end {
            let name = format!("r{round}-{}", acknowledged.len());
            put_once_at(&cluster.node(witness), &name, &name).await;
            acknowledged.push(name);
            sleep(Duration::from_millis(500)).await;
            assert!(working() >= before.max(2));
            before = working();
        }
        cut_off(victim, false);
        cluster
            .all_at(cluster.node(witness).state().revision())
            .await;
        until("three voters", || {
            (1..=4).all(|id| cluster.voters_at(id).len() == 3)
        })
        .await;
    }
    let state = cluster.node(1).state();
    assert!(
        acknowledged
            .iter()
            .all(|name| text_of(&state, name).is_some())
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_reports_a_broken_link_between_its_followers() {
    let (cluster, [leader, second, third]) = Cluster::start_calm().await;
    let set_both = |link| {
        set_link(second, third, link);
        set_link(third, second, link);
    };
    set_both(Link {
        is_closed: true,
        ..Link::default()
    });
    let trouble = cluster
        .trouble(leader, TroubleKind::PeerPortUnreachable, third)
        .await;
    assert!(
        trouble
            .detail
            .contains(&format!("node {second} gets no response"))
    );
    assert!(
        cluster
            .node(leader)
            .broken_links()
            .contains(&(second, third))
    );
    set_both(Link::default());
    cluster.no_troubles().await;
    assert_eq!(cluster.node(leader).broken_links(), []);
    cluster.stop().await;
}
