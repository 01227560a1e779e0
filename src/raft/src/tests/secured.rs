//! Tests of peer connections over TLS.

use raftgate_identity::tls::PeerTls;
use raftgate_identity::tls::pki::Pki;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::*;
use crate::peers::transport::Transport;

fn identity(pki: &Pki, id: NodeId) -> Arc<PeerTls> {
    Arc::new(pki.peer(id))
}

fn tls_failures(running: &Running, place: &str, reason: &str) -> u64 {
    running
        .metrics
        .node_tls_failures
        .with_label_values(&[place, reason])
        .get()
}

/// Returns a client for node 1 that authenticates as node `id` of `pki`.
async fn client(cluster: &Cluster, pki: &Pki, id: NodeId) -> PeerClient<tonic::transport::Channel> {
    client_with(cluster, identity(pki, id)).await
}

pub(super) async fn client_with(
    cluster: &Cluster,
    identity: Arc<PeerTls>,
) -> PeerClient<tonic::transport::Channel> {
    let dialer = Transport::Tls {
        listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
        identity,
    };
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.members[&1])).unwrap();
    PeerClient::new(dialer.dialer(&Metrics::new()).channel(endpoint, Some(1)).0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_commit_failover_and_join_work_over_tls() {
    let mut cluster = Cluster::prepare_real(3);
    let pki = Pki::new();
    for id in 1..=3 {
        cluster.identities.insert(id, identity(&pki, id));
        cluster.start_node(id).await;
    }
    let old = cluster.leader().await;
    for id in 1..=3 {
        assert_eq!(
            put_at(&cluster.node(id), "orders", &format!("from {id}")).await,
            Revision(id)
        );
    }
    cluster.stop_node(old).await;
    let other = (1..=3).find(|id| *id != old).unwrap();
    put_once_at(&cluster.node(other), "orders", "after").await;
    cluster.start_node(old).await;
    cluster.all_at(Revision(4)).await;

    cluster.identities.insert(4, identity(&pki, 4));
    let address = cluster.new_address();
    let join = Some(cluster.members[&1].clone());
    cluster
        .start_as(4, Some(4), BTreeMap::new(), join, &address)
        .await;
    until("the new node has everything", || {
        cluster.node(4).state().revision() == Revision(4)
    })
    .await;
    put_at(&cluster.node(4), "orders", "through the learner").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sender_that_differs_from_its_certificate_is_refused_and_counted() {
    let mut cluster = Cluster::prepare_real(1);
    let pki = Pki::new();
    cluster.identities.insert(1, identity(&pki, 1));
    cluster.start_node(1).await;
    cluster.leader().await;
    let refusals = || {
        cluster.running[&1]
            .metrics
            .raft_peer_refusals
            .with_label_values(&["certificate"])
            .get()
    };
    let header = |sender| cluster.strange_header(sender);
    let mut client = client(&cluster, &pki, 3).await;
    let refused = client
        .status(pb::StatusRequest {
            polls_voters: false,
            stray_address: String::new(),
            header: Some(header(2)),
        })
        .await
        .unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    assert!(
        refused
            .message()
            .contains("the message is from node 2, but the certificate belongs to node 3"),
        "{refused}"
    );
    assert_eq!(refusals(), 1);
    client
        .status(pb::StatusRequest {
            polls_voters: false,
            stray_address: String::new(),
            header: Some(header(3)),
        })
        .await
        .unwrap();
    let hello = |sender| pb::HelloRequest {
        sender,
        receiver: 1,
        protocol: 1,
        ..Default::default()
    };
    assert!(client.hello(hello(2)).await.is_err());
    client.hello(hello(3)).await.unwrap();
    client.hello(hello(0)).await.unwrap();
    let join = pb::JoinRequest {
        node_id: 5,
        protocol: 1,
        ..pb::JoinRequest::default()
    };
    assert!(client.join(join).await.is_err());
    assert_eq!(refusals(), 3);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_and_ca_mismatches_are_detected_and_counted() {
    let mut cluster = Cluster::prepare_real(3);
    let pki = Pki::new();
    let other = Pki::new();
    cluster.identities.insert(1, identity(&pki, 1));
    cluster.identities.insert(3, identity(&other, 3));
    for id in 1..=3 {
        cluster.start_node(id).await;
    }
    let expected = [
        (1, "peer_in", "clear_text"),
        (1, "peer_out", "clear_text"),
        (1, "peer_in", "alert"),
        (1, "peer_out", "certificate"),
        (2, "peer_in", "tls"),
        (2, "peer_out", "tls"),
    ];
    for (id, place, reason) in expected {
        let counted = || tls_failures(&cluster.running[&id], place, reason) > 0;
        until(&format!("node {id} counts {place} {reason}"), counted).await;
    }
    assert!(
        cluster
            .running
            .values()
            .all(|running| running.node.cluster_id().is_none())
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_lock_a_peer_out() {
    let mut cluster = Cluster::prepare_real(1);
    let pki = Pki::new();
    cluster.identities.insert(1, identity(&pki, 1));
    cluster.start_node(1).await;
    cluster.leader().await;
    let mut silent = Vec::new();
    for _ in 0..600 {
        silent.push(TcpStream::connect(&cluster.members[&1]).await.unwrap());
    }
    let mut client = client(&cluster, &pki, 2).await;
    client
        .hello(pb::HelloRequest {
            sender: 2,
            receiver: 1,
            protocol: 1,
            ..Default::default()
        })
        .await
        .unwrap();
    assert!(tls_failures(&cluster.running[&1], "peer_in", "crowded") > 0);
    drop(silent);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handshake_survives_a_round_trip_of_three_seconds() {
    async fn delay(mut source: OwnedReadHalf, mut sink: OwnedWriteHalf) {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = source.read(&mut buffer).await {
            sleep(Duration::from_millis(1_500)).await;
            // Bytes that have followed immediately must not wait for a second delay.
            let count = count + source.try_read(&mut buffer[count..]).unwrap_or(0);
            let _ = sink.write_all(&buffer[..count]).await;
        }
    }

    let mut cluster = Cluster::prepare_real(1);
    let pki = Pki::new();
    cluster.identities.insert(1, identity(&pki, 1));
    cluster.start_node(1).await;
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = relay.local_addr().unwrap().to_string();
    let node_address = cluster.members.insert(1, address).unwrap();
    tokio::spawn(async move {
        let near = relay.accept().await.unwrap().0.into_split();
        let far = TcpStream::connect(node_address).await.unwrap().into_split();
        tokio::join!(delay(near.0, far.1), delay(far.0, near.1));
    });
    let mut client = client(&cluster, &pki, 2).await;
    client.hello(pb::HelloRequest::default()).await.unwrap();
    cluster.stop().await;
}
