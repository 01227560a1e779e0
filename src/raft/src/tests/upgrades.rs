//! Tests clusters and members from before the previous release.

use raftgate_model::limits::FEATURE_LEVEL_MIN;

use super::*;
use crate::health::troubles::with_version;
use crate::peers::versions::{VersionError, Versions};
use crate::peers::wire;

impl Cluster {
    /// Starts a single node from a backup at `level`, which has a `Discovery` with this spec.
    async fn restored_at(level: u32, discovery: &'static str) -> Cluster {
        let operations = vec![Operation::Put {
            key: ResourceKey::new(Kind::Discovery, Name::new("k8s").unwrap()),
            spec: Bytes::from_static(discovery.as_bytes()),
        }];
        let transaction = CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        });
        let mut backup = store::Backup::empty();
        for body in [CommandBody::RaiseFeatureLevel(level), transaction] {
            backup.apply(&Command {
                body,
                ..put(&[], None)
            });
        }
        let cluster = Cluster::prepare(1);
        let address = cluster.members[&1].clone();
        let dir = cluster.data_dir(1);
        let restored = backup.restore(&dir, 1, cluster.name, address, String::new());
        restored.unwrap();
        cluster.start_all().await
    }
}

#[tokio::test(start_paused = true)]
async fn an_outdated_cluster_raises_itself_to_the_level_of_the_previous_release() {
    let cluster = Cluster::restored_at(36, r#"{"ingress":{}}"#).await;
    let node = cluster.node(1);
    until("the level is raised", || node.state().is_current()).await;
    put_at(&node, "orders", "new").await;
    assert_eq!(node.state().feature_level(), FEATURE_LEVEL_MIN);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_with_outdated_ingresses_refuses_writes_until_an_admin_raises_it() {
    let cluster = Cluster::restored_at(27, r#"{"ingress":{}}"#).await;
    let node = cluster.node(1);
    let write = put(&[("orders", spec("new"))], None);
    let refused = node.propose(write, Instant::now() + SOON).await;
    let refusal = refused.unwrap_err().to_string();
    assert!(refusal.contains("accepts no writes below 52"), "{refusal}");
    let state = node.read(Instant::now() + SOON).await.unwrap();
    assert_eq!((state.feature_level(), state.len()), (27, 1));

    let raised = node.raise_feature_level(FEATURE_LEVEL_MAX, Instant::now() + SOON);
    raised.await.unwrap();
    put_at(&node, "orders", "new").await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_vote_of_a_node_before_the_previous_release_changes_nothing() {
    let cluster = Cluster::restored_at(27, r#"{"ingress":{}}"#).await;
    let node = cluster.node(1);
    let term = node.leading_term();
    node.shared().core.identity.note_version(2, "0.6.0");
    let leader_id = store::LeaderId {
        term: 1_000,
        node_id: 2,
    };
    let request = pb::VoteRequest {
        header: Some(cluster.strange_header(2)),
        vote: Some(wire::vote(&store::Vote {
            leader_id,
            committed: false,
        })),
        ..pb::VoteRequest::default()
    };
    let refusal = cluster.client().vote(request).await.unwrap_err();
    assert_eq!(
        refusal.message(),
        "node 2 runs version 0.6.0, which is too old: upgrade all nodes to 0.7.0 first, or stop all \
         nodes and start them with the new version"
    );
    assert!(term.is_some() && node.leading_term() == term);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_outdated_member_waits_for_the_version_of_each_voter() {
    let cluster = Cluster::restored_at(27, r#"{"ingress":{}}"#).await;
    let applied = cluster.node(1).applied().borrow().clone();
    assert_eq!(Versions::new(false).check(1, &applied), Ok(()));
    let versions = Versions::new(true);
    let unreported = Err(VersionError::Unreported(1));
    assert_eq!(versions.check(1, &applied), unreported);
    for (version, is_accepted) in [("0.6.0", false), ("0.7.0", true)] {
        versions.note(1, version, &applied);
        assert_eq!(versions.check(1, &applied).is_ok(), is_accepted);
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_member_is_reported_with_its_version() {
    let cluster = Cluster::restored_at(27, r#"{"ingress":{}}"#).await;
    let shared = cluster.node(1).shared();
    let detail = |kind, id| with_version(&shared.core, Trouble::new(kind, id, "other")).detail;
    shared.core.identity.note_version(2, "0.6.0");
    let named = detail(TroubleKind::NotReceiving, 2);
    assert!(
        named.contains("node 2 runs version 0.6.0") && named.contains("to 0.7.0 first"),
        "{named}"
    );
    assert_eq!(detail(TroubleKind::DiskHung, 2), "other");
    // Node 2 is no voter, so it cannot fail the writes of node 1.
    assert_eq!(detail(TroubleKind::WritesFailing, 1), "other");
    cluster.stop().await;
}
