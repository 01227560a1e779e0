//! Tests of leader failure, election and transfer.

use super::*;
use crate::membership::leader_transfer;

#[tokio::test(start_paused = true)]
async fn the_cluster_survives_losing_its_leader_and_lets_it_rejoin() {
    let mut cluster = Cluster::start(3).await;
    put_at(&cluster.node(1), "orders", "before").await;
    let old = cluster.leader().await;
    cluster.stop_node(old).await;
    let follower = *cluster.running.keys().next().unwrap();
    let command = put(&[("orders", spec("after"))], Some("once"));
    let outcome = cluster
        .node(follower)
        .propose(command.clone(), Instant::now() + SOON)
        .await
        .unwrap();
    assert_eq!(outcome.revision(), Revision(2));
    let again = cluster
        .node(follower)
        .propose(command, Instant::now() + SOON)
        .await
        .unwrap();
    assert_eq!(again, outcome, "the idempotency key is remembered");
    cluster.start_node(old).await;
    let state = cluster.node(old).read(Instant::now() + SOON).await.unwrap();
    assert_eq!(text_of(&state, "orders"), Some(spec("after")));
    cluster.all_at(Revision(2)).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_handed_over_without_a_gap() {
    let (cluster, [old, ..]) = Cluster::start_calm().await;
    // Only the handover can then cause an election.
    for id in 1..=3 {
        cluster.node(id).core().runtime_config().elect(false);
    }
    assert!(
        cluster
            .node(old)
            .hand_over(Instant::now() + Duration::from_secs(5))
            .await
    );
    assert_ne!(cluster.leader().await, old);
    put_at(&cluster.node(old), "orders", "after").await;
    cluster.stop().await;
}

/// The next leader receives the entire log despite continuous writes. Each transfer causes exactly
/// one election, which the target wins.
#[tokio::test(start_paused = true)]
async fn leadership_is_handed_over_under_writes() {
    let cluster = Cluster::start(3).await;
    put_at(&cluster.node(1), "orders", "before").await;
    let stop = CancellationToken::new();
    let written = Arc::new(AtomicU64::new(0));
    let mut writers = JoinSet::new();
    for writer in 0..16_u64 {
        let node = cluster.node(writer % 3 + 1);
        let stop = stop.clone();
        let written = Arc::clone(&written);
        writers.spawn(async move {
            let mut count = 0_u64;
            while !stop.is_cancelled() {
                count += 1;
                let name = format!("w{writer}");
                let key = format!("{writer}-{count}");
                let command = put(&[(name.as_str(), spec(&key))], Some(&key));
                node.propose(command, Instant::now() + SOON).await.unwrap();
                written.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    for _ in 0..5 {
        let before = written.load(Ordering::Relaxed);
        until("writes go on", || {
            written.load(Ordering::Relaxed) >= before + 16
        })
        .await;
        let old = cluster.leader().await;
        // The target always lags, unless the writes pause.
        let target = old % 3 + 1;
        let distant = network::Link {
            delay: Duration::from_millis(30),
            ..Default::default()
        };
        network::set_link(old, target, distant);
        sleep(distant.delay).await;
        let node = cluster.node(old);
        let term = node.status().term;
        assert!(
            leader_transfer::transfer_leadership(
                &node.shared(),
                Some(target),
                Instant::now() + SOON
            )
            .await,
            "by node {old}"
        );
        assert_eq!(cluster.node(target).status().term, term + 1);
        network::set_link(old, target, Default::default());
    }
    stop.cancel();
    writers.join_all().await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_nothing_is_applied_and_nothing_is_read() {
    let mut cluster = Cluster::start(3).await;
    put_at(&cluster.node(1), "orders", "before").await;
    let leader = cluster.leader().await;
    let hasty = cluster.node(leader).read(Instant::now() - SOON).await;
    assert!(hasty.unwrap_err().to_string().contains("raise the timeout"));
    for id in (1..=3).filter(|&id| id != leader) {
        // A follower that has received nothing would not know the members after its restart.
        let has_write = || text_of(&cluster.node(id).state(), "orders").is_some();
        until("the follower has the write", has_write).await;
        cluster.stop_node(id).await;
    }
    let node = cluster.node(leader);
    until("the quorum is missed", || !node.status().quorum).await;
    assert_eq!(
        node.status().leader,
        None,
        "a leader without a quorum is not shown as the leader"
    );
    let deadline = Duration::from_millis(500);
    let started = Instant::now();
    let error = node
        .propose(put(&[("orders", spec("never"))], None), started + deadline)
        .await
        .unwrap_err();
    assert!(
        matches!(error, ProposeError::NotApplied { .. }),
        "{error:?}"
    );

    let error = node.read(Instant::now() + deadline).await.unwrap_err();
    assert!(
        matches!(&error, ReadError::Unavailable(reason) if !reason.contains(['{', '['])),
        "{error:?}"
    );
    assert_eq!(
        text_of(&node.state(), "orders"),
        Some(spec("before")),
        "the local State stays"
    );

    let follower = (1..=3).find(|&id| id != leader).unwrap();
    cluster.stop_node(leader).await;
    cluster.start_node(follower).await;
    let node = cluster.node(follower);
    until("the members are known", || node.status().members.len() == 3).await;
    let status = node.status();
    assert!(status.leader.is_none() && !status.quorum, "{status:?}");
    for member in status.members.iter().filter(|member| member.id != follower) {
        assert!(
            !member.reachable && member.revision.is_none() && member.digest.is_none(),
            "{member:?}"
        );
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_no_leader_reaches_knows_that_it_is_behind() {
    let mut cluster = Cluster::start(3).await;
    let revision = put_at(&cluster.node(1), "orders", "before").await;
    cluster.all_at(revision).await;
    let moved = cluster.leader().await % 3 + 1;
    cluster.stop_node(moved).await;
    let other = *cluster.running.keys().next().unwrap();
    for number in 0..20 {
        put_at(&cluster.node(other), "orders", &number.to_string()).await;
    }
    // The node can poll the others, but they cannot reach it at its new address.
    let address = cluster.new_address();
    cluster
        .start_as(moved, Some(moved), BTreeMap::new(), None, &address)
        .await;
    let node = cluster.node(moved);
    until("it knows", || {
        let status = node.status();
        let own = status.members.iter().find(|member| member.id == moved);
        status.committed_index >= status.applied_index + 20
            && own.is_some_and(|own| own.lag_entries >= 20)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_follower_learns_of_a_commit_before_the_next_heartbeat() {
    let settings = RaftSettings {
        heartbeat: SOON * 2,
        election_timeout_min: SOON * 3,
        election_timeout_max: SOON * 4,
    };
    let cluster = Cluster::start_with(3, settings).await;
    let leader = cluster.leader().await;
    put_at(&cluster.node(leader), "orders", "first").await;

    for write in 0..9 {
        let revision = put_at(&cluster.node(leader), "orders", &write.to_string()).await;
        for follower in (1..=3).filter(|&id| id != leader) {
            let mut states = cluster.node(follower).states();
            let applied = states.wait_for(|state| state.revision() >= revision);
            tokio::time::timeout(SOON, applied).await.unwrap().unwrap();
        }
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_waiting_for_a_dead_leader_is_not_applied_and_never_unknown() {
    let mut cluster = Cluster::start(3).await;
    let revision = put_at(&cluster.node(1), "orders", "before").await;
    cluster.all_at(revision).await;
    let leader = cluster.leader().await;
    for id in 1..=3 {
        cluster.stop_node(id).await;
    }
    // A listener at the leader's address accepts connections but never responds.
    let _silent = network::transport(leader, &cluster.members[&leader]);
    let follower = (1..=3).find(|&id| id != leader).unwrap();
    cluster.start_node(follower).await;
    for millis in [1, 5, 50, 300, 1200] {
        let deadline = Instant::now() + Duration::from_millis(millis);
        let error = cluster
            .node(follower)
            .propose(put(&[("orders", spec("never"))], None), deadline)
            .await
            .unwrap_err();
        assert!(
            matches!(
                &error,
                ProposeError::NotApplied {
                    kind: NotAppliedKind::NoLeader,
                    ..
                }
            ),
            "{millis} ms: {error:?}"
        );
    }
    let node = cluster.node(follower);
    let deadline = Instant::now() + Duration::from_millis(300);
    let error = node
        .change_member(MemberChange::Remove(leader), deadline)
        .await
        .unwrap_err();
    assert!(
        matches!(
            &error,
            MemberError::NotApplied {
                kind: NotAppliedKind::NoLeader,
                ..
            }
        ),
        "{error:?}"
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_campaigns_again_if_its_successor_never_does() {
    // The core's own timeout is 40 times as long, and so exceeds the test's limit.
    let settings = RaftSettings {
        election_timeout_min: Duration::from_millis(1_600),
        election_timeout_max: Duration::from_millis(1_700),
        ..RaftSettings::default()
    };
    let cluster = Cluster::start_with(2, settings).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    cluster.all_at(put_at(&node, "orders", "old").await).await;
    cluster
        .node(3 - leader)
        .core()
        .runtime_config()
        .elect(false);
    let term = node.status().term;
    let vote = store::Vote::new_committed(term, leader);
    node.shared().transfer.last_vote.send_replace(Some(vote));
    node.core().trigger().transfer_leader(9).await.unwrap();
    until("it leads again", || node.leading_term() > Some(term)).await;
    put_once_at(&node, "orders", "new").await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_change_of_members_makes_the_quorum_depend_on_a_hung_disk() {
    let (cluster, [leader, hung, other]) = Cluster::start_calm().await;
    cluster
        .node(hung)
        .shared()
        .core
        .closer
        .disk()
        .feign_stall(Duration::from_secs(60));
    let node = cluster.node(leader);
    let change = |change| node.change_member(change, Instant::now() + SOON);
    for refused in [MemberChange::Demote(other), MemberChange::Remove(other)] {
        let error = change(refused).await.unwrap_err();
        assert!(error.to_string().contains("have a working disk"), "{error}");
    }
    change(MemberChange::Demote(hung)).await.unwrap();
    cluster.stop().await;
}
