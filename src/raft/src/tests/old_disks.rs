//! Tests with members that start from an older copy of their disk.

use raftgate_testing::files::copy_directory;

use super::*;
use crate::peers::{call, wire};

/// The offset of the labels under which the copies are stored.
const COPY: u64 = 10;

impl Cluster {
    async fn revert(&mut self, id: NodeId) {
        // A follower can apply an entry before it acknowledges it, and losing that entry is no fault.
        let awaits_it = |running: &Running| {
            let tiers = &running.node.shared().core.tiers;
            tiers
                .matched(id)
                .is_some_and(|it| it.index < tiers.last_log_index())
        };
        until("the leader has all acknowledgements", || {
            !self.running.values().any(awaits_it)
        })
        .await;
        self.stop_node(id).await;
        copy_directory(&self.data_dir(id + COPY), &self.data_dir(id));
    }

    async fn healed(&self, id: NodeId) {
        let is_over = |running: &Running| {
            let troubles = running.node.troubles();
            troubles
                .iter()
                .any(|it| (it.kind, it.node) == (TroubleKind::OldDisk, id))
                && troubles.iter().all(|it| it.is_over)
                && running.node.obstacles().is_empty()
        };
        until("all nodes know that it has caught up", || {
            self.running.values().all(is_over)
        })
        .await;
    }

    /// Sends node `to` a pre-vote of node `from` with an empty log, which only a floor refuses to consider.
    async fn is_asked_for_votes(&self, from: NodeId, to: NodeId) -> bool {
        let shared = self.node(from).shared();
        let leader_id = store::LeaderId {
            term: 1_000,
            node_id: from,
        };
        let request = pb::VoteRequest {
            header: Some(shared.core.identity.header(to)),
            vote: Some(wire::vote(&store::Vote {
                leader_id,
                committed: false,
            })),
            last_log_id: None,
            leadership_transfer: false,
        };
        call(
            SOON,
            shared.core.member(to).unwrap().control().pre_vote(request),
        )
        .await
        .is_ok()
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_with_an_old_disk_is_demoted_catches_up_and_is_promoted() {
    let (mut cluster, [leader, old, other]) = Cluster::start_calm().await;
    cluster.copy_disk(old, old + COPY).await;
    let revision = put_at(&cluster.node(leader), "orders", "new").await;
    cluster.all_at(revision).await;
    let before = *cluster
        .node(leader)
        .shared()
        .core
        .tiers
        .membership()
        .log_id();
    cluster.revert(old).await;
    cluster.start_node(old).await;
    cluster.healed(old).await;
    assert_eq!(cluster.voters_at(leader), [1, 2, 3]);
    assert!(
        *cluster
            .node(leader)
            .shared()
            .core
            .tiers
            .membership()
            .log_id()
            > before
    );
    assert!(cluster.is_asked_for_votes(leader, old).await);
    cluster.stop_node(other).await;
    put_once_at(&cluster.node(old), "orders", "counted").await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_old_disk_neither_counts_nor_votes_until_a_majority_has_demoted_it() {
    let (mut cluster, [leader, old, other]) = Cluster::start_calm().await;
    cluster.copy_disk(old, old + COPY).await;
    cluster.stop_node(other).await;
    let revision = put_at(&cluster.node(leader), "orders", "new").await;
    cluster.revert(old).await;
    cluster.start_node(old).await;
    for at in [leader, old] {
        assert!(!cluster.trouble(at, TroubleKind::OldDisk, old).await.is_over);
    }
    assert!(cluster.node(old).obstacles()[0].starts_with("old disk: "));
    assert!(!cluster.is_asked_for_votes(leader, old).await);
    let deadline = Instant::now() + Duration::from_secs(2);
    let write = put(&[("users", spec("uncounted"))], None);
    assert!(cluster.node(leader).propose(write, deadline).await.is_err());

    // The lagging voter must not win with the old disk's vote. The wait exceeds a lease and an
    // election timeout.
    cluster.stop_node(leader).await;
    cluster.stop_node(old).await;
    let survivor = store::Survivor::examine(&cluster.data_dir(old), None, cluster.name);
    assert_eq!(survivor.unwrap().better_survivor(), Some(leader));
    cluster.start_node(old).await;
    cluster.start_node(other).await;
    let end = Instant::now() + Duration::from_secs(4);
    while Instant::now() < end {
        assert_eq!(
            [old, other].map(|id| cluster.node(id).leading_term()),
            [None; 2]
        );
        sleep(Duration::from_millis(50)).await;
    }
    let advice = cluster
        .trouble(other, TroubleKind::OldDisk, old)
        .await
        .detail;
    assert!(
        advice.contains(&format!("Start the former leader, node {leader}")),
        "{advice}"
    );
    assert!(advice.contains("loses acknowledged writes"), "{advice}");
    cluster.start_node(leader).await;
    cluster.healed(old).await;
    assert!(!cluster.data_dir(old).join("floor").exists());
    cluster.all_at(revision).await;
    assert_eq!(
        text_of(&cluster.node(old).state(), "orders"),
        Some(spec("new"))
    );
    assert_eq!(cluster.voters_at(leader), [1, 2, 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_majority_of_old_disks_follows_the_leader_and_a_learner_stays_one() {
    let (mut cluster, [leader, first, second]) = Cluster::start_calm().await;
    cluster.copy_disk(first, first + COPY).await;
    cluster.copy_disk(second, second + COPY).await;
    let revision = put_at(&cluster.node(leader), "orders", "new").await;
    cluster.all_at(revision).await;
    cluster.revert(first).await;
    cluster.revert(second).await;
    for id in [first, second] {
        cluster.start_node(id).await;
        cluster.trouble(leader, TroubleKind::OldDisk, id).await;
    }
    cluster.healed(first).await;
    cluster.healed(second).await;
    cluster.all_at(revision).await;

    let node = cluster.node(leader);
    node.change_member(MemberChange::Demote(first), Instant::now() + SOON)
        .await
        .unwrap();
    cluster.all_at(put_at(&node, "orders", "newer").await).await;
    cluster.revert(first).await;
    cluster.start_node(first).await;
    cluster.all_at(revision.next()).await;
    cluster.healed(first).await;
    assert!(!cluster.voters_at(leader).contains(&first));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_only_node_with_lost_writes_keeps_them_and_says_so() {
    let (mut cluster, [keeper, old, lagging]) = Cluster::start_calm().await;
    cluster.copy_disk(old, old + COPY).await;
    cluster.stop_node(lagging).await;
    for text in ["first", "second", "acknowledged"] {
        put_at(&cluster.node(keeper), "orders", text).await;
    }
    cluster.stop_node(keeper).await;
    cluster.revert(old).await;
    cluster.start_node(old).await;
    cluster.start_node(lagging).await;
    let leader = cluster.leader().await;
    for number in 0..10 {
        put_once_at(&cluster.node(leader), "orders", &number.to_string()).await;
    }
    for _ in 0..2 {
        cluster.start_node(keeper).await;
        for at in 1..=3 {
            let trouble = cluster
                .trouble(at, TroubleKind::FurtherWrites, keeper)
                .await;
            assert!(trouble.detail.contains("revision 4"), "{trouble:?}");
        }
        let node = cluster.node(keeper);
        assert_eq!(text_of(&node.state(), "orders"), Some(spec("acknowledged")));
        assert!(node.read(Instant::now() + SOON).await.is_err());
        cluster.stop_node(keeper).await;
    }
    cluster.stop().await;
}
