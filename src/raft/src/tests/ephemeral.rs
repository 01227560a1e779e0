//! Tests of ephemeral nodes: their IDs, their removal and the rights of their certificate.

use raftgate_identity::tls::pki::Pki;
use raftgate_model::drain::Silenced;
use raftgate_model::{EPHEMERAL_IDS, Stored as _};

use super::secured::client_with;
use super::*;
use crate::start;
use crate::upkeep::write_documents;

const FIRST: NodeId = EPHEMERAL_IDS.start;

fn soon() -> Instant {
    Instant::now() + SOON
}

fn member_ids(node: &Node) -> Vec<NodeId> {
    node.status()
        .members
        .iter()
        .map(|member| member.id)
        .collect()
}

impl Cluster {
    async fn add_ephemeral(&mut self, label: u64) -> NodeId {
        self.ephemeral.insert(label);
        self.add_learner(label).await
    }

    /// Stops an ephemeral node without letting it leave.
    async fn kill(&mut self, label: u64) {
        self.running
            .remove(&label)
            .unwrap()
            .node
            .shared()
            .core
            .shutdown()
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn ephemeral_ids_come_from_a_counter_and_leave_no_record() {
    let mut cluster = Cluster::start(1).await;
    let voter = cluster.node(1);
    let mut sizes = BTreeSet::new();
    for round in 0..3 {
        assert_eq!(cluster.add_ephemeral(10 + round).await, FIRST + round);
        cluster.stop_node(10 + round).await;
        until("it has left", || member_ids(&voter) == [1]).await;
        sizes.insert(voter.state().records().count());
    }
    assert_eq!(
        (sizes.len(), voter.state().last_removed_member()),
        (1, None)
    );
    cluster.stop_node(1).await;
    cluster.start_node(1).await;
    assert_eq!(cluster.add_ephemeral(20).await, FIRST + 3);
    assert_eq!(cluster.add_learner(2).await, 2);

    let mut client = cluster.client();
    let request = pb::ReadIndexRequest {
        header: Some(cluster.strange_header(FIRST)),
        wait_ms: 1000,
    };
    let refusal = client.read_index(request).await.unwrap_err();
    assert!(peers::identity::says_removed(&refusal), "{refusal}");
    for change in [
        MemberChange::Promote(FIRST + 3),
        MemberChange::Lead(FIRST + 3),
    ] {
        let refusal = cluster
            .node(1)
            .change_member(change, soon())
            .await
            .unwrap_err();
        assert!(refusal.to_string().contains("is ephemeral"), "{refusal}");
    }
    cluster.stop_node(20).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_blocks_nothing_and_a_new_leader_restarts_its_timer() {
    const TIMEOUT: Duration = Duration::from_secs(4);
    let mut cluster = Cluster::start(3).await;
    cluster.add_ephemeral(10).await;
    cluster.kill(10).await;
    let old = cluster.leader().await;
    let node = cluster.node(old);
    until("it is silent", || node.shared().core.is_silent(FIRST)).await;
    let members = node.wait_live(Revision(0), soon()).await;
    assert!(
        !members[3].live && members.iter().all(MemberLive::is_settled),
        "{members:?}"
    );
    node.raise_feature_level(FEATURE_LEVEL_MAX, soon())
        .await
        .unwrap();

    let new = old % 3 + 1;
    cluster.node(new).set_ephemeral_timeout(TIMEOUT);
    let started = Instant::now();
    node.change_member(MemberChange::Lead(new), soon())
        .await
        .unwrap();
    // Another election must not leave the default in charge.
    (1..=3).for_each(|id| cluster.node(id).set_ephemeral_timeout(TIMEOUT));
    until("it is removed", || member_ids(&node) == [1, 2, 3]).await;
    assert!(started.elapsed() >= TIMEOUT);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_removal_for_silence_is_forgotten_after_ten_minutes_without_a_further_removal() {
    let mut cluster = Cluster::start(3).await;
    (1..=3).for_each(|id| {
        cluster
            .node(id)
            .set_ephemeral_timeout(Duration::from_secs(4))
    });
    cluster.add_ephemeral(10).await;
    cluster.kill(10).await;
    let node = cluster.node(cluster.leader().await);
    until("it is removed", || member_ids(&node) == [1, 2, 3]).await;
    let read = |id: &str| Silenced::read(node.state().status(), id);
    let recent = read(&FIRST.to_string()).unwrap();
    let old = Silenced {
        at: Timestamp(recent.at.0 - 601_000),
        ..recent.clone()
    };
    write_documents(&node.shared(), None, vec![old.put("old")], soon())
        .await
        .unwrap();
    until("the old removal is forgotten", || read("old").is_none()).await;
    assert_eq!(read(&FIRST.to_string()), Some(recent));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_never_received_a_membership_learns_of_its_removal() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_ephemeral(10).await;
    let voter = cluster.node(1);
    // The second node gets the ID of a former member, so the leader sends it nothing.
    cluster.stop_node(10).await;
    let held = Arc::clone(&voter.shared().turns.queue).lock_owned().await;
    cluster.ephemeral.insert(11);
    cluster.start_learner(11).await;
    let shared = cluster.node(11).shared();
    shared
        .core
        .identity
        .join(voter.shared().core.identity.cluster_id().unwrap(), FIRST);
    drop(held);
    until("it knows", || shared.core.removed.borrow().is_some()).await;
    assert!(shared.core.tiers.voters().is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_that_checks_its_membership_adds_no_member() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_ephemeral(10).await;
    let voter = cluster.node(1);
    let shared = cluster.node(10).shared();
    let address = voter.shared().core.identity.peer_address.clone();
    let check = async || {
        crate::membership::joining::request_join(&shared, &address, None)
            .await
            .unwrap()
            .1
    };
    assert_eq!(check().await, FIRST);
    voter
        .change_member(MemberChange::Remove(FIRST), soon())
        .await
        .unwrap();
    assert_ne!(check().await, FIRST);
    assert_eq!(voter.state().next_ephemeral_id(), FIRST + 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_passes_on_neither_nested_statuses_nor_those_of_strangers() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_ephemeral(10).await;
    let learner = cluster.node(10).shared();
    let status = pb::StatusResponse {
        learners: vec![pb::RelayedStatus::default()],
        ..crate::health::report::own_status(&learner, &learner.core.raft().unwrap())
    };
    let request = |header| pb::ExchangeStatusRequest {
        stray_address: String::new(),
        header: Some(header),
        status: Some(status.clone()),
        wants_learners: true,
    };
    let mut client = cluster.client();
    let refusal = client
        .exchange_status(request(cluster.strange_header(FIRST + 9)))
        .await
        .unwrap_err();
    assert!(refusal.message().contains("is not a member"), "{refusal}");
    let response = client
        .exchange_status(request(learner.core.identity.header(1)))
        .await
        .unwrap();
    let members = response.into_inner().members.into_iter();
    let nested: Vec<_> = members
        .map(|it| (it.node_id, it.status.unwrap().learners.len()))
        .collect();
    assert_eq!(nested, [(FIRST, 0), (1, 0)]);
    cluster.stop_node(10).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nodes_join_in_batches_while_an_operator_changes_members() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_learner(2).await;
    let labels = 10..18;
    cluster.ephemeral.extend(labels.clone());
    let voter = cluster.node(1);
    let shared = voter.shared();
    let held = shared.turns.queue.lock().await;
    for label in labels.clone() {
        cluster.start_learner(label).await;
    }
    let before = voter.status().last_log_index;
    let (promoted, ()) = tokio::join!(
        voter.change_member(MemberChange::Promote(2), soon()),
        async { drop(held) }
    );
    promoted.unwrap();
    for label in labels.clone() {
        cluster.joined(label).await;
    }
    // The promotion has two entries.
    assert!(voter.status().last_log_index - before < 2 + 8);
    for label in labels {
        cluster.stop_node(label).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_keeps_its_state_and_does_not_join_another_cluster() {
    let mut cluster = Cluster::start(1).await;
    let revision = put_at(&cluster.node(1), "orders", "kept").await;
    let mut other = Cluster::start(1).await;
    cluster.add_ephemeral(10).await;
    other.add_ephemeral(10).await;
    let removed = cluster.node(10);
    removed.read(soon()).await.unwrap();

    let metrics = Metrics::new();
    let store = StoreOptions {
        dir: cluster.data_dir(11),
        node_id: None,
        cluster_name: "test".to_owned(),
        limit: crate::store::LevelLimit::PROGRAM,
        metrics: metrics.clone(),
    };
    let address = cluster.new_address();
    let options = NodeOptions {
        node_id: None,
        cluster_name: "test".to_owned(),
        initial_members: BTreeMap::new(),
        join: Some(format!("{},{}", other.members[&1], cluster.members[&1])),
        peer_address: address.clone(),
        settings: RaftSettings::default(),
        opened: cluster.open(store),
        admin_address: String::new(),
        published: watch::channel(Published::default()).1,
        transport: network::transport(10, &address),
        scheduling_gap: SchedulingGap::default(),
        metrics,
    };
    let successor = start::start(options, start::Kind::Rejoining(&removed.shared()))
        .await
        .unwrap();
    until("it has joined", || successor.core.node_id() != 0).await;
    assert_eq!(successor.core.identity.cluster_text(), removed.cluster_id());
    assert_eq!(member_ids(&other.node(1)), [1, FIRST]);
    successor.core.shutdown().await;

    let served = Ephemeral::new(|| Box::pin(std::future::pending()));
    served.offer(store::ClusterId([1; 16]), &removed.applied().borrow());
    served.offer(store::ClusterId([1; 16]), &store::AppliedState::default());
    assert_eq!(served.states().borrow().revision(), revision);
    served.offer(store::ClusterId([2; 16]), &other.node(1).applied().borrow());
    assert_eq!(served.states().borrow().revision(), Revision(0));
    for mut cluster in [cluster, other] {
        cluster.stop_node(10).await;
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_certificate_allows_only_the_calls_of_an_ephemeral_node() {
    let mut cluster = Cluster::prepare_real(1);
    let pki = Pki::new();
    let proxy = Arc::new(PeerTls::load(pki.proxy(), "test").unwrap());
    cluster.identities.insert(1, Arc::new(pki.peer(1)));
    cluster.identities.insert(10, Arc::clone(&proxy));
    cluster.start_node(1).await;
    cluster.add_ephemeral(10).await;
    let revision = put_at(&cluster.node(1), "orders", "first").await;
    assert_eq!(
        cluster.node(10).read(soon()).await.unwrap().revision(),
        revision
    );

    let mut client = client_with(&cluster, Arc::clone(&proxy)).await;
    let mut called =
        BTreeSet::from(["Appends", "Hello", "JoinEphemeral", "Snapshot"].map(str::to_lowercase));
    macro_rules! refused {
        ($text:expr, $fields:tt: $($call:ident $message:ident),+) => {$(
            called.insert(stringify!($call).replace('_', ""));
            let refusal = client.$call(refused!(@message $message $fields)).await.unwrap_err();
            assert!(refusal.message().contains($text), "{}: {refusal}", stringify!($call));
        )+};
        (@message $message:ident { $($field:ident: $value:expr),* }) => {{
            #[allow(clippy::needless_update, reason = "only some messages have more fields")]
            let message = pb::$message { $($field: $value,)* ..Default::default() };
            message
        }};
    }
    let only = "an ephemeral node may only";
    for header in [
        cluster.node(10).shared().core.identity.header(1),
        cluster.strange_header(2),
    ] {
        refused!(only, { header: Some(header.clone()) }:
            append AppendRequest, vote VoteRequest, pre_vote VoteRequest, transfer_leader TransferLeaderRequest,
            propose ProposeRequest, change_member ChangeMemberRequest, status StatusRequest,
            await_published AwaitPublishedRequest, share_key ShareKeyRequest, share_authority ShareAuthorityRequest,
            renew_endpoints RenewEndpointsRequest, inspect InspectRequest);
        let append = pb::AppendRequest {
            header: Some(header.clone()),
            ..Default::default()
        };
        let refusal = client
            .appends(tokio_stream::iter([append]))
            .await
            .unwrap_err();
        assert!(refusal.message().contains(only), "{refusal}");
        let head = pb::SnapshotHead {
            header: Some(header),
            ..Default::default()
        };
        let part = pb::SnapshotRequest {
            part: Some(pb::snapshot_request::Part::Head(head)),
        };
        let refusal = client
            .snapshot(tokio_stream::iter([part]))
            .await
            .unwrap_err();
        assert!(refusal.message().contains(only), "{refusal}");
    }
    refused!(only, {}: join JoinRequest, invite InviteRequest);
    refused!(only, { forwarded: true }: join JoinRequest);
    refused!("the certificate is for ephemeral nodes", { header: Some(cluster.strange_header(2)) }:
        read_index ReadIndexRequest, share_counts ShareCountsRequest, leave LeaveRequest,
        exchange_status ExchangeStatusRequest, share_places SharePlacesRequest);
    let protocol = raftgate_testing::in_repository("proto/peer.proto");
    let protocol = std::fs::read_to_string(protocol).unwrap();
    let declared = protocol.lines();
    let declared = declared.filter_map(|line| {
        Some(
            line.strip_prefix("  rpc ")?
                .split_once('(')?
                .0
                .to_lowercase(),
        )
    });
    assert_eq!(called, declared.collect(), "every call is covered");

    // A node that expects a numbered node, or any node, rejects the proxy certificate.
    let address = cluster.node(10).shared().core.identity.peer_address.clone();
    for expected in [None, Some(2)] {
        let stream = tokio::net::TcpStream::connect(&address).await.unwrap();
        let error = pki
            .peer(1)
            .connect(stream, "127.0.0.1", expected, SOON)
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("is for ephemeral nodes"),
            "{error}"
        );
    }
    // The proxy certificate of another CA is rejected, although no host is checked.
    let stranger = Pki::new();
    let files = raftgate_identity::tls::PeerFiles {
        ca: stranger.path("ca.pem"),
        ..pki.node("test", 1, &["127.0.0.1"])
    };
    let stream = tokio::net::TcpStream::connect(&address).await.unwrap();
    let identity = PeerTls::load(files, "test").unwrap();
    assert!(
        identity
            .connect(stream, "127.0.0.1", Some(FIRST), SOON)
            .await
            .is_err()
    );
    cluster.stop_node(10).await;
    cluster.stop().await;
}
