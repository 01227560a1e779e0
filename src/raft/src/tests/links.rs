//! Tests with distant nodes and slow name servers.

use super::network::{Link, set_link};
use super::*;

/// Starts three nodes, without waiting for a leader.
async fn distant_cluster(round_trip: Duration) -> Cluster {
    let mut cluster = Cluster::prepare(3);
    cluster.settings = RaftSettings {
        heartbeat: Duration::from_millis(100),
        election_timeout_min: Duration::from_secs(1),
        election_timeout_max: Duration::from_secs(2),
    };
    let link = Link {
        delay: round_trip / 2,
        ..Link::default()
    };
    for id in 1..=3 {
        (1..=3).for_each(|other| set_link(id, other, link));
        cluster.start_node(id).await;
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_command_waits_for_the_first_level_of_a_distant_cluster() {
    let cluster = distant_cluster(Duration::from_millis(350)).await;
    let command = Command {
        proposed_at: Timestamp::default(),
        actor: "test".to_owned(),
        body: CommandBody::Discard(raftgate_model::UploadId([7; 16])),
    };
    let outcome = cluster
        .node(1)
        .propose(command, Instant::now() + 3 * SOON)
        .await;
    assert!(
        matches!(outcome, Ok(Outcome::Applied { .. })),
        "{outcome:?}"
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_round_trip_above_the_heartbeat_keeps_the_leader() {
    let cluster = distant_cluster(Duration::from_millis(130)).await;
    let leader = cluster.leader().await;
    put_at(&cluster.node(leader), "orders", "far").await;
    let term = cluster.node(leader).status().term;
    // Only heartbeats extend the lease of an idle leader. This is three leases.
    let end = Instant::now() + Duration::from_secs(6);
    while Instant::now() < end {
        assert_eq!(cluster.node(leader).leading_term(), Some(term));
        sleep(Duration::from_millis(50)).await;
    }
    let next = MemberChange::Lead(leader % 3 + 1);
    let node = cluster.node(leader);
    node.change_member(next, Instant::now() + SOON)
        .await
        .unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_names_do_not_prevent_forming_or_joining() {
    let mut cluster = Cluster::prepare_real(3);
    cluster.resolution = Some(Duration::from_millis(1200));
    let named = |address: &String| address.replace("127.0.0.1", "localhost");
    let members: BTreeMap<_, _> = (cluster.members.iter())
        .map(|(id, address)| (*id, named(address)))
        .collect();
    for (id, address) in cluster.members.clone() {
        cluster
            .start_as(id, Some(id), members.clone(), None, &address)
            .await;
    }
    cluster.leader().await;
    let address = cluster.new_address();

    let join = Some(members[&1].clone());
    cluster
        .start_as(4, None, BTreeMap::new(), join, &named(&address))
        .await;
    cluster.joined(4).await;
    put_once_at(&cluster.node(4), "orders", "named").await;
    cluster.all_at(Revision(1)).await;
    cluster.stop().await;
}
