//! Tests for receiving complete, truncated, corrupt and stale snapshots.

use openraft::raft::AppendEntriesRequest;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use raftgate_base::pb::peer::snapshot_request::Part;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::*;
use crate::peers::wire;

/// A receiving node, and another node's snapshot with the header that a peer would send.
struct Receiving {
    cluster: Cluster,
    client: PeerClient<Channel>,
    head: pb::SnapshotHead,
    bytes: Vec<u8>,
}

impl Receiving {
    async fn start() -> Receiving {
        let cluster = Cluster::start(1).await;
        put_at(&cluster.node(1), "orders", "kept").await;
        let mut client = cluster.client();
        let hello = client
            .hello(pb::HelloRequest::default())
            .await
            .unwrap()
            .into_inner();
        let options = StoreOptions {
            dir: cluster.directory.path().join("sender"),
            node_id: Some(9),
            cluster_name: cluster.name.to_owned(),
            limit: crate::store::LevelLimit::PROGRAM,
            metrics: Metrics::new(),
        };
        let mut opened = cluster.open(options);
        let commands =
            (0..200).map(|number| put(&[(&format!("r{number}"), spec(&"x".repeat(10_000)))], None));
        let entries = commands.enumerate().map(|(index, command)| {
            let log_id = store::LogId::new(
                store::LeaderId {
                    term: 1,
                    node_id: 9,
                },
                index as u64,
            );
            let proposal = store::Proposal(store::encode_command(&command).unwrap());
            Ok((
                store::Entry {
                    log_id,
                    payload: store::Payload::Normal(proposal),
                },
                None,
            ))
        });
        opened
            .state_machine
            .apply(futures_util::stream::iter(entries.collect::<Vec<_>>()))
            .await
            .unwrap();
        let snapshot = opened
            .state_machine
            .get_snapshot_builder()
            .await
            .build_snapshot()
            .await
            .unwrap();
        let bytes = snapshot
            .snapshot
            .read_chunk(0, usize::MAX)
            .unwrap()
            .to_vec();
        let last = snapshot.meta.last_log_id.unwrap();
        let head = pb::SnapshotHead {
            header: Some(pb::Header {
                cluster_id: hello.cluster_id,
                sender: 9,
                incarnation: Bytes::from_static(&[3; 16]),
                receiver: 1,
                protocol: 1,
                receiver_incarnation: Bytes::new(),
            }),
            // The vote of a deposed leader.
            vote: Some(pb::VoteState {
                leader: Some(pb::LeaderId {
                    term: 0,
                    node_id: 9,
                }),
                committed: true,
            }),
            last_log_id: Some(wire::log_id(last)),
            membership: Some(wire::stored_membership(&snapshot.meta.last_membership)),
            byte_count: bytes.len() as u64,
            crc32c: crc32c::crc32c(&bytes),
        };
        assert!(bytes.len() > 1_000_000, "several parts: {}", bytes.len());
        Receiving {
            cluster,
            client,
            head,
            bytes,
        }
    }

    /// Sends a snapshot that consists of the header `head` and `bytes`.
    async fn send(
        &self,
        head: pb::SnapshotHead,
        bytes: &[u8],
    ) -> Result<pb::SnapshotResponse, tonic::Status> {
        let parts = std::iter::once(Part::Head(head))
            .chain(
                bytes
                    .chunks(300_000)
                    .map(|chunk| Part::Data(Bytes::copy_from_slice(chunk))),
            )
            .map(|part| pb::SnapshotRequest { part: Some(part) });
        let stream = futures_util::stream::iter(parts.collect::<Vec<_>>());
        self.client
            .clone()
            .snapshot(stream)
            .await
            .map(tonic::Response::into_inner)
    }

    fn temporary_files(&self) -> usize {
        let files = std::fs::read_dir(self.cluster.data_dir(1).join("snapshots")).unwrap();
        files
            .filter(|file| {
                file.as_ref()
                    .unwrap()
                    .path()
                    .extension()
                    .is_some_and(|suffix| suffix == "tmp")
            })
            .count()
    }

    /// Checks that the node still works with its previous state and has no temporary files.
    async fn check(&self) {
        until("no temporary file is left", || self.temporary_files() == 0).await;
        let node = self.cluster.node(1);
        let state = node.read(Instant::now() + SOON).await.unwrap();
        assert_eq!(
            (state.revision(), node.status().storage_failed),
            (Revision(1), None)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_is_damaged_mislabelled_or_unwanted_leaves_nothing_behind() {
    let receiving = Receiving::start().await;
    // The sender's disk flipped a bit before the checksum was computed.
    let mut damaged = receiving.bytes.clone();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    let head = pb::SnapshotHead {
        crc32c: crc32c::crc32c(&damaged),
        ..receiving.head.clone()
    };
    let error = receiving.send(head, &damaged).await.unwrap_err();
    assert!(error.message().contains("wrong checksum"), "{error}");
    receiving.check().await;

    // The same bit is flipped in transit.
    let error = receiving
        .send(receiving.head.clone(), &damaged)
        .await
        .unwrap_err();
    assert!(error.message().contains("the sender reported"), "{error}");
    let error = receiving
        .send(receiving.head.clone(), &receiving.bytes[..middle])
        .await
        .unwrap_err();
    assert!(error.message().contains("the sender reported"), "{error}");
    let longer = [receiving.bytes.as_slice(), b"x"].concat();
    let error = receiving
        .send(receiving.head.clone(), &longer)
        .await
        .unwrap_err();
    assert!(
        error.message().contains("more bytes than announced"),
        "{error}"
    );
    let elsewhere = Some(pb::LogId {
        leader: Some(pb::LeaderId {
            term: 9,
            node_id: 9,
        }),
        index: 1_000,
    });
    let head = pb::SnapshotHead {
        last_log_id: elsewhere,
        ..receiving.head.clone()
    };
    let error = receiving.send(head, &receiving.bytes).await.unwrap_err();
    assert!(
        error
            .message()
            .contains("metadata does not match its header"),
        "{error}"
    );
    receiving.check().await;

    // An intact snapshot from a deposed leader.
    let response = receiving
        .send(receiving.head.clone(), &receiving.bytes)
        .await
        .unwrap();
    let term = response
        .vote
        .and_then(|vote| vote.leader)
        .map(|leader| leader.term);
    assert!(
        term.is_some_and(|term| term > 0),
        "it names the later vote: {term:?}"
    );
    receiving.check().await;
    receiving.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_whose_sender_dies_gives_way_to_the_next_one() {
    let receiving = Receiving::start().await;
    for _ in 0..3 {
        let client = receiving.cluster.client();
        let (parts, stream) = mpsc::channel(4);
        let call = tokio::spawn({
            let mut client = client;
            async move { client.snapshot(ReceiverStream::new(stream)).await }
        });
        let data = Bytes::copy_from_slice(&receiving.bytes[..300_000]);
        for part in [Part::Head(receiving.head.clone()), Part::Data(data)] {
            parts
                .send(pb::SnapshotRequest { part: Some(part) })
                .await
                .unwrap();
        }
        until("it arrives", || receiving.temporary_files() == 1).await;
        // Only one snapshot is received at a time, which bounds the disk space in use.
        let error = receiving
            .send(receiving.head.clone(), &receiving.bytes)
            .await
            .unwrap_err();
        assert!(
            error
                .message()
                .contains("another snapshot is already being received"),
            "{error}"
        );
        call.abort();
        drop(parts);
        receiving.check().await;
    }
    receiving
        .send(receiving.head.clone(), &receiving.bytes)
        .await
        .unwrap();
    receiving.check().await;
    receiving.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_committed_entries_is_acknowledged_only_once_they_are_durable() {
    let receiving = Receiving::start().await;
    let running = &receiving.cluster.running[&1];
    until("the last entry of the bootstrap", || {
        running.node.applied().borrow().state.feature_level() == FEATURE_LEVEL_MAX
    })
    .await;
    // The test acts as the leader from here on.
    let core = running.node.core();
    core.runtime_config().elect(false);
    let last = wire::read_log_id(receiving.head.last_log_id.as_ref().unwrap()).unwrap();
    let vote = store::Vote {
        leader_id: last.leader_id,
        committed: true,
    };
    let previous = running.node.applied().borrow().log_id.unwrap();
    let append = |entries, leader_commit| AppendEntriesRequest {
        vote,
        prev_log_id: Some(previous),
        entries,
        leader_commit,
    };
    assert!(
        core.append_entries(append(Vec::new(), None))
            .await
            .unwrap()
            .is_ok()
    );

    running.log.hold_syncs(true);
    let entry = |index| store::Entry {
        log_id: store::LogId::new(last.leader_id, index),
        payload: store::Payload::Blank,
    };
    let request = append(
        (previous.index + 1..=last.index).map(entry).collect(),
        Some(last),
    );
    let appended = tokio::spawn(async move { core.append_entries(request).await });
    until("the entries are applied", || {
        running.node.status().applied_index == last.index
    })
    .await;
    let head = pb::SnapshotHead {
        vote: Some(wire::vote(&vote)),
        ..receiving.head.clone()
    };
    let mut sent = Box::pin(receiving.send(head, &receiving.bytes));
    let early = tokio::time::timeout(Duration::from_secs(2), &mut sent).await;
    running.log.hold_syncs(false);
    assert!(early.is_err(), "acknowledged before the sync: {early:?}");

    assert_eq!(sent.await.unwrap().vote, Some(wire::vote(&vote)));
    assert!(appended.await.unwrap().unwrap().is_ok());
    receiving.cluster.stop().await;
}
