//! Tests the calls for voters, invitations and rotations.

use std::sync::Arc;

use raftgate_config::RenewalConfig;
use raftgate_identity::tls::{Authority, PeerFiles, PeerTls, Signer, Subject};
use raftgate_model::spec::SESSION_KEY;
use raftgate_raft::store::{self, StoreOptions};
use raftgate_raft::{Node, NodeOptions, Transport};
use raftgate_testing::wait::{eventually, until};

use super::*;

async fn start_signing_node(dir: &std::path::Path, live: &raftgate_table::Live) -> Node {
    let ca = Authority::create(1).unwrap();
    let own = Authority::load(&ca.certificate, &ca.key)
        .unwrap()
        .issue(
            Subject::Node {
                cluster: "c",
                id: 1,
                hosts: &[],
            },
            1,
        )
        .unwrap();
    let [ca, ca_key, cert, key] = [
        ("a", &ca.certificate),
        ("b", &ca.key),
        ("c", &own.certificate),
        ("d", &own.key),
    ]
    .map(|(name, text)| {
        std::fs::write(dir.join(name), text).unwrap();
        dir.join(name)
    });
    let files = PeerFiles { ca, cert, key };
    let signer = Signer::open(
        files.clone(),
        RenewalConfig {
            ca_key,
            lifetime: Duration::from_secs(3600),
        },
    )
    .unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer_address = listener.local_addr().unwrap().to_string();
    let metrics = raftgate_observe::Metrics::new();
    let store = StoreOptions {
        dir: dir.join("data"),
        node_id: Some(1),
        cluster_name: "c".into(),
        limit: raftgate_raft::store::LevelLimit::PROGRAM,
        metrics: metrics.clone(),
    };
    let node = Node::start(NodeOptions {
        node_id: Some(1),
        cluster_name: "c".into(),
        initial_members: [(1, peer_address.clone())].into(),
        join: None,
        peer_address,
        settings: Default::default(),
        opened: store::open(store).unwrap(),
        admin_address: String::new(),
        published: live.published(),
        scheduling_gap: Default::default(),
        transport: Transport::Tls {
            listener,
            identity: Arc::new(PeerTls::load(files, "c").unwrap().signed_by(Some(signer))),
        },
        metrics,
    })
    .await
    .unwrap();
    until("a feature level", || node.state().feature_level() > 0).await;
    node
}

/// Makes each call on a real node, because they need its CA.
pub(super) async fn make_each_call() -> Api {
    let dir = tempfile::tempdir().unwrap();
    let live = raftgate_table::Live::with_keyring(Arc::new(
        raftgate_identity::secrets::Keyring::of_bytes(&[1]),
    ));
    let node = start_signing_node(dir.path(), &live).await;
    let api = Api::on_node(Default::default(), live, Some(Arc::new(node.clone())));
    let send = async |call: &str, body: Value, status: u16| {
        let response = api
            .send(&call.replace(' ', " /v1/cluster/"), &[], body.to_string())
            .await;
        assert_eq!(response.status, status, "{call}: {response:?}");
        response.body
    };
    let reach = async |step: &str| {
        eventually(step, || async {
            (api.get("/v1/cluster/rotation").await.body["step"] == step).then_some(())
        })
        .await
    };
    send("PUT voters", json!({"count": 5}), 200).await;
    send("DELETE key-notice", json!({}), 200).await;
    send("POST invitations", json!({"replaces": 9}), 422).await;
    let created = send("POST invitations", json!({}), 201).await;
    assert_eq!(
        api.get("/v1/cluster/invitations").await.body["items"][0]["text"],
        Value::Null
    );
    send(
        &format!("DELETE invitations/{}", created["id"].as_str().unwrap()),
        json!({}),
        200,
    )
    .await;
    send("PUT rotation", json!({"members": ["1=elsewhere:1"]}), 409).await;
    send(
        "PUT rotation",
        json!({"members": [format!("1={}", node.status().members[0].peer_address)]}),
        202,
    )
    .await;
    reach("ready").await;
    send("POST invitations", json!({}), 409).await;
    let before = node.state();
    send("DELETE rotation/old-authority", json!({}), 202).await;
    reach("none").await;
    assert_ne!(
        node.state().status().get(SESSION_KEY),
        before.status().get(SESSION_KEY)
    );
    node.shutdown().await;
    api
}

#[tokio::test]
async fn refusals_name_their_fix() {
    let api = Api::open();
    for (call, body, words) in [
        ("PUT /v1/cluster/voters", json!({"count": 4}), "3 and 5"),
        (
            "PUT /v1/cluster/voters",
            json!({"count": 3, "exchangeAfter": "1s"}),
            "from 10s",
        ),
        (
            "POST /v1/cluster/invitations",
            json!({}),
            "cluster.tls.ca_key",
        ),
    ] {
        let response = api.send(call, &[], body.to_string()).await;
        assert!(
            response.body["detail"].as_str().unwrap().contains(words),
            "{response:?}"
        );
    }
}
