//! Tests of writes, reads and the wait for a live revision.

use super::*;

#[tokio::test(start_paused = true)]
async fn three_nodes_form_a_cluster_and_write_and_read_anywhere() {
    let cluster = Cluster::start(3).await;
    let ids: Vec<_> = cluster
        .running
        .values()
        .map(|running| running.node.cluster_id())
        .collect();
    assert!(
        ids[0].is_some() && ids.windows(2).all(|pair| pair[0] == pair[1]),
        "{ids:?}"
    );
    for writer in 1..=3 {
        let text = format!("from {writer}");
        let revision = put_at(&cluster.node(writer), "orders", &text).await;
        assert_eq!(revision, Revision(writer));
        for reader in 1..=3 {
            let state = cluster
                .node(reader)
                .read(Instant::now() + SOON)
                .await
                .unwrap();
            assert_eq!(
                text_of(&state, "orders"),
                Some(spec(&text)),
                "written at {writer}, read at {reader}"
            );
        }
    }
    cluster.all_at(Revision(3)).await;
    until("every node sees every member", || {
        cluster.running.values().all(|running| {
            let status = running.node.status();
            let member_fine = |member: &MemberStatus| {
                member.reachable
                    && member.revision == Some(Revision(3))
                    && member.version == env!("CARGO_PKG_VERSION")
            };
            status.quorum
                && status.members.len() == 3
                && status.members.iter().all(member_fine)
                && status.diverged.is_none()
        })
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_of_one_works_and_resumes() {
    let mut cluster = Cluster::start(1).await;
    put_at(&cluster.node(1), "orders", "kept").await;
    let id = cluster.node(1).cluster_id();
    cluster.stop_node(1).await;
    cluster.start_node(1).await;
    let state = cluster.node(1).read(Instant::now() + SOON).await.unwrap();
    assert_eq!(text_of(&state, "orders"), Some(spec("kept")));
    assert_eq!(cluster.node(1).cluster_id(), id);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_transaction_commits_from_a_follower() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|&id| id != leader).unwrap();
    let names: Vec<String> = (0..4).map(|n| format!("r{n}")).collect();
    let megabyte = spec(&"x".repeat(1024 * 1024 - 100));
    let operations: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), megabyte.clone()))
        .collect();
    let outcome = cluster
        .node(follower)
        .propose(put(&operations, None), Instant::now() + SOON)
        .await
        .unwrap();
    assert_eq!(outcome.revision(), Revision(1));
    assert!(matches!(outcome, Outcome::Applied { results, .. } if results.len() == 4));
    let operations: Vec<_> = names
        .iter()
        .cycle()
        .take(8)
        .map(|name| (name.as_str(), megabyte.clone()))
        .collect();
    let error = cluster
        .node(follower)
        .propose(put(&operations, None), Instant::now() + SOON)
        .await
        .unwrap_err();
    assert!(matches!(error, ProposeError::TooLarge { .. }), "{error:?}");
    cluster.all_at(Revision(1)).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lags_past_the_purge_gets_a_snapshot() {
    let mut cluster = Cluster::start_with_short_log(3).await;
    let leader = cluster.leader().await;
    let offline = (1..=3).find(|&id| id != leader).unwrap();
    let first = put_at(&cluster.node(leader), "orders", "first").await;
    cluster.all_at(first).await;
    cluster.stop_node(offline).await;
    let node = cluster.node(leader);
    let purged_before = node.status().purged_index;
    let large = "x".repeat(30_000);
    let deadline = Instant::now() + SOON * 3;
    let mut revision = first;
    while node.status().purged_index <= purged_before + 2 {
        assert!(
            Instant::now() < deadline,
            "the log is never purged: {:?}",
            node.status()
        );
        revision = put_at(&node, "large", &format!("{}{large}", revision.0)).await;
    }
    cluster.start_node(offline).await;
    cluster.all_at(revision).await;
    let installed = cluster.running[&offline]
        .metrics
        .raft_snapshots_installed
        .get();
    assert!(installed >= 1, "caught up by a snapshot");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn waiting_for_endpoints_reports_members_with_older_versions() {
    let cluster = Cluster::start(3).await;
    put_at(&cluster.node(1), "orders", "live").await;
    let publish = |id: NodeId, version| {
        cluster.running[&id]
            .published
            .send_modify(|published| published.endpoints_version = version)
    };
    for (id, version) in [(1, 7), (2, 8), (3, 6)] {
        publish(id, version);
    }
    let node = cluster.node(1);
    let members = node
        .wait_endpoints_live(7, Instant::now() + Duration::from_millis(700))
        .await;
    assert_eq!(
        members.iter().map(|member| member.live).collect::<Vec<_>>(),
        [true, true, false],
        "{members:?}"
    );
    let (members, ()) = tokio::join!(node.wait_endpoints_live(7, Instant::now() + SOON), async {
        publish(3, 7)
    });
    assert!(members.iter().all(|member| member.live), "{members:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn waiting_for_live_reports_late_and_unresponsive_members() {
    let mut cluster = Cluster::start(3).await;
    let revision = put_at(&cluster.node(1), "orders", "live").await;
    let publish = |cluster: &Cluster, id: NodeId| {
        let _ = cluster.running[&id].published.send(Published {
            revision,
            ..Published::default()
        });
    };
    publish(&cluster, 1);
    publish(&cluster, 2);
    let live = cluster
        .node(1)
        .wait_live(revision, Instant::now() + Duration::from_millis(1500))
        .await;
    let shown: Vec<_> = live.iter().map(|member| (member.id, member.live)).collect();
    assert_eq!(shown, [(1, true), (2, true), (3, false)]);
    assert_eq!(live[2].reason.as_deref(), Some("not published in time"));

    let waiting = tokio::spawn({
        let node = cluster.node(1);
        async move { node.wait_live(revision, Instant::now() + SOON).await }
    });
    publish(&cluster, 3);
    assert!(waiting.await.unwrap().iter().all(|member| member.live));

    cluster.stop_node(3).await;
    let live = cluster
        .node(1)
        .wait_live(revision, Instant::now() + SOON)
        .await;
    assert!(
        live[2]
            .reason
            .as_ref()
            .unwrap()
            .starts_with("no response for "),
        "{live:?}"
    );
    assert_eq!(
        live[2].revision,
        Some(revision),
        "the last revision that the member reported"
    );

    cluster.stop_node(2).await;
    let node = cluster.node(1);
    until("node 2 is known to be silent", || {
        node.silence_of(2) > Some(node.stretched(Duration::from_secs(2)))
    })
    .await;
    cluster.running[&1]
        .published
        .send_modify(|published| published.revision = revision.next());
    // This deadline would pass first if the wait for the silence began again.
    let live = node
        .wait_live(revision.next(), Instant::now() + Duration::from_millis(700))
        .await;
    for member in &live[1..] {
        assert!(
            member
                .reason
                .as_deref()
                .is_some_and(|reason| reason.starts_with("no response for ")),
            "{member:?}"
        );
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn many_writers_at_every_node_make_revisions_without_gaps() {
    const WRITERS: u64 = 64;
    const WRITES: u64 = 20;
    let cluster = Cluster::start(3).await;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let node = cluster.node(writer % 3 + 1);
        let reader = cluster.node((writer + 1) % 3 + 1);
        writers.spawn(async move {
            let mut revisions = Vec::new();
            for write in 0..WRITES {
                let revision = put_at(&node, &format!("r{writer}"), &write.to_string()).await;
                let seen = reader.read(Instant::now() + SOON).await.unwrap().revision();
                assert!(
                    seen >= revision,
                    "read {seen} after {revision} was acknowledged"
                );
                revisions.push(revision.0);
            }
            revisions
        });
    }
    let mut revisions: Vec<u64> = writers.join_all().await.into_iter().flatten().collect();
    revisions.sort_unstable();
    assert_eq!(revisions, (1..=WRITERS * WRITES).collect::<Vec<_>>());
    cluster.stop().await;
}
