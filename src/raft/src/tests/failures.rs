//! Tests for disk failures and unexpected exits of the Raft core.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_fails_leaves_raft_and_the_others_continue() {
    let mut cluster = Cluster::start(3).await;
    let revision = put_at(&cluster.node(1), "orders", "before").await;
    cluster.all_at(revision).await;
    // Wait for the cluster's own first command, so that this command does not hit the broken disk.
    until("the first feature level", || {
        cluster.node(1).state().feature_level() > 0
    })
    .await;
    let broken = cluster.leader().await;
    cluster.running[&broken].log.break_disk();
    let node = cluster.node(broken);
    // The leader appends the entry and the others may commit it, so the outcome is unknown. "Not
    // applied" is correct only if one of Raft's own entries hit the broken disk first, as after an
    // election. The end of the test verifies that claim.
    let lost = node
        .propose(put(&[("lost", spec("?"))], None), Instant::now() + SOON)
        .await;
    assert!(
        matches!(
            lost,
            Ok(_)
                | Err(ProposeError::Unknown { .. }
                    | ProposeError::NotApplied {
                        kind: NotAppliedKind::StorageFailed,
                        ..
                    })
        ),
        "{lost:?}"
    );
    until("the failure shows", || {
        node.status().storage_failed.is_some()
    })
    .await;
    let status = node.status();
    assert!(status.storage_failed.unwrap().contains("injected"));
    assert!(!status.quorum && status.leader.is_none());
    let refused = node
        .propose(
            put(&[("orders", spec("never"))], None),
            Instant::now() + SOON,
        )
        .await
        .unwrap_err();
    assert!(
        matches!(
            refused,
            ProposeError::NotApplied {
                kind: NotAppliedKind::StorageFailed,
                ..
            }
        ),
        "{refused:?}"
    );
    assert!(matches!(
        node.read(Instant::now() + SOON).await,
        Err(ReadError::StorageFailed(_))
    ));
    assert_eq!(
        text_of(&node.state(), "orders"),
        Some(spec("before")),
        "the last known state is still served"
    );

    let other = (1..=3).find(|&id| id != broken).unwrap();
    put_at(&cluster.node(other), "orders", "after").await;
    assert_eq!(
        text_of(&node.state(), "orders"),
        Some(spec("before")),
        "it never resumes"
    );
    cluster.stop_node(broken).await;
    cluster.start_node(broken).await;
    let state = cluster
        .node(broken)
        .read(Instant::now() + SOON)
        .await
        .unwrap();
    assert_eq!(text_of(&state, "orders"), Some(spec("after")));
    if matches!(lost, Err(ProposeError::NotApplied { .. })) {
        assert_eq!(text_of(&state, "lost"), None, "not applied");
    }
    let revision = state.revision();
    cluster.all_at(revision).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_unexpected_exit_of_the_core_is_reported() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    put_at(&node, "orders", "before").await;
    // Simulate a panic in the core: it exits although the node was not asked to stop.
    node.end_core().await;
    until("the end shows", || node.status().storage_failed.is_some()).await;
    assert!(!node.status().quorum);
    let refused = node
        .propose(
            put(&[("orders", spec("never"))], None),
            Instant::now() + SOON,
        )
        .await
        .unwrap_err();
    assert!(
        matches!(
            refused,
            ProposeError::NotApplied {
                kind: NotAppliedKind::StorageFailed,
                ..
            }
        ),
        "{refused:?}"
    );
    assert!(cluster.running[&1].failure.reason().is_some());
    cluster.stop().await;
}
