//! Tests of invalid peers and cancelled calls.

use super::*;

#[tokio::test(start_paused = true)]
async fn invalid_peers_are_refused_and_counted() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.running[&1];
    // The membership is enforced only once it is applied.
    node.node.read(Instant::now() + SOON).await.unwrap();
    let mut client = cluster.client();
    let hello = client
        .hello(pb::HelloRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert!(hello.formed);
    let good = cluster.strange_header(9);
    let cases = [
        (None, "no_header"),
        (
            Some(pb::Header {
                cluster_id: Bytes::from_static(&[0; 16]),
                ..good.clone()
            }),
            "cluster",
        ),
        (
            Some(pb::Header {
                receiver: 2,
                ..good.clone()
            }),
            "receiver",
        ),
        (
            Some(pb::Header {
                sender: 1,
                ..good.clone()
            }),
            "incarnation",
        ),
        (
            Some(pb::Header {
                receiver_incarnation: Bytes::from_static(&[7; 16]),
                ..good.clone()
            }),
            "incarnation",
        ),
        (
            Some(pb::Header {
                protocol: 99,
                ..good.clone()
            }),
            "protocol",
        ),
        (
            Some(pb::Header {
                incarnation: Bytes::new(),
                ..good.clone()
            }),
            "malformed",
        ),
    ];
    for (header, reason) in cases {
        let count = || {
            node.metrics
                .raft_peer_refusals
                .with_label_values(&[reason])
                .get()
        };
        let before = count();
        let refused = client
            .status(pb::StatusRequest {
                polls_voters: false,
                stray_address: String::new(),
                header,
            })
            .await
            .unwrap_err();
        assert_eq!(
            (refused.code(), count()),
            (tonic::Code::FailedPrecondition, before + 1),
            "{reason}"
        );
    }
    client
        .status(pb::StatusRequest {
            polls_voters: false,
            stray_address: String::new(),
            header: Some(good.clone()),
        })
        .await
        .unwrap();

    // A peer cannot lead, vote or transfer leadership in the name of another node, including the
    // receiver.
    let term = node.node.status().term;
    for voter in [1, 2] {
        let header = || Some(good.clone());
        let vote = || {
            Some(pb::VoteState {
                leader: Some(pb::LeaderId {
                    term: term + 50,
                    node_id: voter,
                }),
                committed: true,
            })
        };
        let append = pb::AppendRequest {
            header: header(),
            vote: vote(),
            ..pb::AppendRequest::default()
        };
        let election = pb::VoteRequest {
            header: header(),
            vote: vote(),
            ..pb::VoteRequest::default()
        };
        let transfer = pb::TransferLeaderRequest {
            header: header(),
            from: vote(),
            to: 1,
            ..pb::TransferLeaderRequest::default()
        };
        let head = pb::SnapshotHead {
            header: header(),
            vote: vote(),
            ..pb::SnapshotHead::default()
        };
        let snapshot = pb::SnapshotRequest {
            part: Some(pb::snapshot_request::Part::Head(head)),
        };
        let refusals = [
            client
                .appends(tokio_stream::iter([append.clone()]))
                .await
                .unwrap_err(),
            client.append(append).await.unwrap_err(),
            client.vote(election.clone()).await.unwrap_err(),
            client.pre_vote(election).await.unwrap_err(),
            client.transfer_leader(transfer).await.unwrap_err(),
            client
                .snapshot(tokio_stream::iter([snapshot]))
                .await
                .unwrap_err(),
        ];
        for refused in refusals {
            assert!(
                refused.message().contains(&format!(
                    "the message is from node 9, but its vote belongs to node {voter}"
                )),
                "{refused}"
            );
        }
    }
    assert_eq!(
        node.metrics
            .raft_peer_refusals
            .with_label_values(&["vote"])
            .get(),
        12
    );
    assert_eq!(node.node.status().term, term);
    cluster.stop().await;
}

/// Builds an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test(start_paused = true)]
async fn many_cancelled_calls_do_not_close_a_connection() {
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    let cluster = Cluster::start(1).await;
    let mut stream = network::connect(network::TESTER, &cluster.members[&1])
        .await
        .unwrap();
    let mut bytes = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(),
        &frame(SETTINGS, 0, 0, &[]),
    ]
    .concat();
    for call in 0..100 {
        let id = call * 2 + 1;
        // A HEADERS frame for `POST http /` with END_HEADERS, then RST_STREAM with CANCEL.
        bytes.extend(frame(1, 4, id, &[0x83, 0x86, 0x84]));
        bytes.extend(frame(3, 0, id, &8u32.to_be_bytes()));
    }
    bytes.extend(frame(PING, 0, 0, &[7; 8]));
    stream.write_all(&bytes).await.unwrap();
    let ping_acknowledged = async {
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await.unwrap();
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            stream.read_exact(&mut payload).await.unwrap();
            assert_ne!(head[3], GOAWAY, "{}", String::from_utf8_lossy(&payload));
            if head[3] == PING && payload == [7; 8] {
                return;
            }
        }
    };
    tokio::time::timeout(SOON, ping_acknowledged).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_checks_each_of_its_appends() {
    let cluster = Cluster::start(1).await;
    cluster.running[&1]
        .node
        .read(Instant::now() + SOON)
        .await
        .unwrap();
    let mut client = cluster.client();
    let append = |node_id| pb::AppendRequest {
        header: Some(cluster.strange_header(9)),
        vote: Some(pb::VoteState {
            leader: Some(pb::LeaderId { term: 0, node_id }),
            committed: true,
        }),
        ..pb::AppendRequest::default()
    };
    let requests = tokio_stream::iter([9, 9, 1].map(append));
    let mut responses = client.appends(requests).await.unwrap().into_inner();
    for _ in 0..2 {
        assert!(responses.message().await.unwrap().unwrap().accepts_streams);
    }
    let refusal = responses.message().await.unwrap_err();
    assert!(
        refusal.message().contains("its vote belongs to node 1"),
        "{refusal}"
    );
}
