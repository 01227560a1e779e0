//! Tests with members at other addresses, and with clones.

use super::*;

impl Cluster {
    /// Starts the data directory of `label` at a new address, and returns that.
    async fn start_elsewhere(&mut self, label: u64, id: NodeId) -> String {
        let address = self.new_address();

        self.start_as(label, Some(id), self.members.clone(), None, &address)
            .await;
        address
    }

    async fn move_at(&self, at: u64, id: NodeId, address: &str) -> Result<(), String> {
        let node = self.node(at);
        let moved = node.move_member(id, address.to_owned(), Instant::now() + SOON);
        moved.await.map_err(|error| error.to_string())
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_member_is_reported_on_both_sides_and_can_be_moved() {
    let (mut cluster, [leader, moved, other]) = Cluster::start_calm().await;
    cluster.stop_node(moved).await;
    let address = cluster.start_elsewhere(moved, moved).await;
    let trouble = cluster
        .trouble(moved, TroubleKind::NotReceiving, moved)
        .await;
    assert!(trouble.detail.contains("cluster move"), "{trouble:?}");
    assert!(cluster.node(moved).obstacles()[0].starts_with("not receiving: "));
    let trouble = cluster
        .trouble(leader, TroubleKind::SecondAddress, moved)
        .await;
    assert!(trouble.detail.contains(&address), "{trouble:?}");

    for (id, address, expected) in [
        (moved, cluster.new_address(), "does not respond at"),
        (
            moved,
            cluster.members[&other].clone(),
            "does not have the data directory",
        ),
        (9, address.clone(), "not a member"),
    ] {
        let error = cluster.move_at(other, id, &address).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    for _ in 0..2 {
        cluster.move_at(moved, moved, &address).await.unwrap();
    }
    cluster.no_troubles().await;
    cluster.stop_node(other).await;
    put_once_at(&cluster.node(moved), "orders", "moved").await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_clone_is_reported_and_replaces_its_original_only_as_a_learner() {
    const CLONE: u64 = 10;
    let (mut cluster, [leader, original, _]) = Cluster::start_calm().await;
    cluster.copy_disk(original, CLONE).await;
    let revision = put_at(&cluster.node(leader), "orders", "new").await;
    cluster.all_at(revision).await;
    // A follower may apply an entry before it has synced and acknowledged it.
    let tiers = cluster.node(leader).shared().core.tiers.clone();
    until("the original has acknowledged the write", || {
        tiers
            .matched(original)
            .is_some_and(|id| id.index >= tiers.last_log_index())
    })
    .await;
    drop(tiers);
    let address = cluster.start_elsewhere(CLONE, original).await;
    let trouble = cluster
        .trouble(CLONE, TroubleKind::NotReceiving, original)
        .await;
    assert!(trouble.detail.contains("is a copy"), "{trouble:?}");
    for at in [leader, original] {
        cluster
            .trouble(at, TroubleKind::SecondAddress, original)
            .await;
        assert_eq!(cluster.node(at).obstacles(), [""; 0]);
    }
    let error = cluster
        .move_at(leader, original, &address)
        .await
        .unwrap_err();
    assert!(error.contains("still responds at"), "{error}");

    cluster.stop_node(original).await;
    let index = |cluster: &Cluster| {
        cluster
            .node(leader)
            .shared()
            .core
            .tiers
            .membership()
            .log_id()
            .unwrap()
            .index
    };
    let before = cluster.node(leader).status().last_log_index;
    cluster.move_at(leader, original, &address).await.unwrap();
    // The metrics follow the response.
    until("a promotion has followed the entry of the move", || {
        index(&cluster) >= before + 2
    })
    .await;
    assert_eq!(cluster.voters_at(leader), [1, 2, 3]);
    cluster.all_at(revision).await;
    cluster.no_troubles().await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_clone_cannot_win_the_vote_of_a_lagging_member() {
    const CLONE: u64 = 10;
    let (mut cluster, [leader, original, lagging]) = Cluster::start_calm().await;
    cluster.stop_node(lagging).await;
    put_once_at(&cluster.node(leader), "orders", "copied").await;
    cluster.copy_disk(original, CLONE).await;
    put_once_at(&cluster.node(leader), "orders", "acknowledged").await;
    cluster.start_elsewhere(CLONE, original).await;
    cluster
        .trouble(CLONE, TroubleKind::NotReceiving, original)
        .await;
    cluster.stop_node(leader).await;
    cluster.stop_node(original).await;
    cluster.start_node(lagging).await;
    // This is two election timeouts.
    let end = Instant::now() + Duration::from_secs(3);
    while Instant::now() < end {
        assert_eq!(
            cluster
                .node(CLONE)
                .shared()
                .core
                .leader()
                .filter(|id| *id == original),
            None
        );
        sleep(Duration::from_millis(50)).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_moved_learner_is_reported_by_the_leader() {
    let (mut cluster, [leader, ..]) = Cluster::start_calm().await;
    cluster.add_learner(4).await;
    cluster.all_at(Revision(1)).await;
    cluster.stop_node(4).await;
    let address = cluster.start_elsewhere(4, 4).await;
    cluster.trouble(4, TroubleKind::NotReceiving, 4).await;
    cluster.trouble(leader, TroubleKind::SecondAddress, 4).await;
    cluster.move_at(leader, 4, &address).await.unwrap();
    cluster
        .all_at(put_at(&cluster.node(leader), "orders", "new").await)
        .await;
    cluster.no_troubles().await;
    assert_eq!(cluster.voters_at(leader), [1, 2, 3]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_applies_nothing_is_named_by_itself_and_by_the_leader() {
    let (cluster, [leader, stuck, _]) = Cluster::start_calm().await;
    cluster.running[&stuck].brake.send_replace(true);
    put_at(&cluster.node(leader), "orders", "new").await;
    for at in [stuck, leader] {
        cluster.trouble(at, TroubleKind::NotReceiving, stuck).await;
    }
    cluster.running[&stuck].brake.send_replace(false);
    cluster.no_troubles().await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn one_of_two_voters_is_moved_although_only_it_can_lead() {
    let mut cluster = Cluster::start(2).await;
    let moved = cluster.leader().await;
    let other = 3 - moved;
    cluster
        .all_at(put_at(&cluster.node(moved), "orders", "old").await)
        .await;
    cluster.stop_node(moved).await;
    let address = cluster.start_elsewhere(moved, moved).await;
    cluster
        .trouble(moved, TroubleKind::PeerPortUnreachable, moved)
        .await;
    cluster.move_at(other, moved, &address).await.unwrap();
    cluster.no_troubles().await;
    put_once_at(&cluster.node(other), "orders", "moved").await;
    assert_eq!(cluster.voters_at(other), [1, 2]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_knows_no_current_leader_still_forwards_renewals() {
    let mut cluster = Cluster::start(3).await;
    let moved = cluster.leader().await;
    // A node can elect another leader only once it has received the list of members.
    until("all nodes know the members", || {
        (1..=3).all(|id| cluster.node(id).status().members.len() == 3)
    })
    .await;
    cluster.stop_node(moved).await;
    put_once_at(&cluster.node(moved % 3 + 1), "orders", "new").await;
    cluster.start_elsewhere(moved, moved).await;
    let source = raftgate_model::EndpointSource::Registration {
        service: key("orders").name,
        created_revision: Revision(1),
    };
    let renew = || {
        cluster
            .node(moved)
            .renew_endpoint((source.clone(), "a".to_owned()))
    };
    renew();
    let queued = Instant::now();
    until("the leader acknowledges a renewal", || {
        queued.elapsed() > renew()
    })
    .await;
    assert!(!cluster.node(moved).has_leader());
    cluster.stop().await;
}
