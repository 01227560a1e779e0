//! Tests a snapshot that is large enough to be loaded by two threads.

use raftgate_model::{Kind, Name, Operation, ResourceKey, Transaction};

use super::*;

/// Returns a state with several megabytes of resources and history.
fn state() -> State {
    let mut state = State::default();
    for number in 0..12 {
        let key = ResourceKey::new(Kind::Route, Name::new(&format!("r{}", number % 8)).unwrap());
        let spec = Bytes::from(format!("{{\"n\":\"{number}{}\"}}", "x".repeat(500_000)));
        let transaction = Transaction {
            operations: vec![Operation::Put { key, spec }],
            ..Transaction::default()
        };
        let body = CommandBody::Transaction(transaction);
        state.apply(&Command {
            proposed_at: Timestamp(number),
            actor: "test".to_owned(),
            body,
        });
    }
    state
}

#[test]
fn a_large_snapshot_loads_its_state_or_fails_if_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDirectory::open(dir.path())
        .unwrap()
        .ok()
        .unwrap()
        .directory;
    let state = state();
    let file = snapshots
        .write(
            &SnapshotMeta {
                last_log_id: Some(log_id(1, 10)),
                ..SnapshotMeta::default()
            },
            &state,
        )
        .unwrap();
    assert!(file.byte_count() > 4 << 20);
    let loaded = file.load().unwrap();
    assert_eq!(
        (loaded.state_digest(), loaded.len()),
        (state.state_digest(), state.len())
    );
    for tenth in 1..10 {
        let offset = file.byte_count() * tenth / 10;
        flip_bit(file.path(), offset);
        assert!(file.load().is_err(), "a bit at {offset}");
        flip_bit(file.path(), offset);
    }
    assert!(file.load().is_ok());
    fs::File::options()
        .write(true)
        .open(file.path())
        .unwrap()
        .set_len(file.byte_count() / 2)
        .unwrap();
    assert!(file.load().is_err(), "a truncated file must not load");
}
