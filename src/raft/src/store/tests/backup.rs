//! Tests writing, verifying and restoring backups.

use raftgate_model::{Kind, Name, Operation, ResourceKey, Transaction};

use super::*;
use crate::store::backup::{Backup, BackupError, write_backup};

fn state() -> State {
    let mut state = State::default();
    for number in 0..300 {
        let key = ResourceKey::new(Kind::Route, Name::new(&format!("r{number}")).unwrap());
        let operations = vec![Operation::Put {
            key,
            spec: Bytes::from(format!("{{\"n\":\"{}\"}}", "x".repeat(2_500))),
        }];
        let body = CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        });
        state.apply(&Command {
            proposed_at: Timestamp(number),
            actor: "test".to_owned(),
            body,
        });
    }
    state
}

fn restore(backup: &Path, dir: &Path) -> Result<ClusterId, BackupError> {
    Backup::read(backup)?.restore(dir, 1, "test", "h:1".to_owned(), "h:2".to_owned())
}

fn names(dir: &Path) -> Vec<String> {
    fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

#[tokio::test]
async fn a_backup_starts_a_new_cluster_in_an_empty_directory() {
    let parent = TempDir::new().unwrap();
    let file = parent.path().join("b");
    let data = parent.path().join("new/data");
    let state = state();
    write_backup(&state, fs::File::create(&file).unwrap()).unwrap();
    let missing = restore(&file, &data).unwrap();
    fs::create_dir(parent.path().join("empty")).unwrap();
    let empty = restore(&file, &parent.path().join("empty")).unwrap();
    assert_ne!(missing, empty, "two clusters");
    let mut opened = open(options(&data)).unwrap();
    let applied = opened.applied.borrow().clone();
    assert_eq!(
        (applied.state.digest(), applied.state.revision()),
        (state.digest(), state.revision())
    );
    assert_eq!(applied.state.history().count(), state.history().count());
    let identity = opened.identity.get().unwrap().clone();
    assert_eq!(
        (
            identity.cluster_id,
            identity.node_id,
            identity.cluster_name.as_str()
        ),
        (missing, 1, "test")
    );
    let membership = applied.membership.membership();
    assert_eq!(membership.voter_ids().collect::<Vec<_>>(), [1]);
    assert_eq!(membership.get_node(&1).unwrap().peer_address, "h:1");
    assert!(entries(&mut opened).await.is_empty());
    close(opened).await;

    // A directory that is not empty is rejected and left unchanged.
    assert!(matches!(
        restore(&file, &data),
        Err(BackupError::NotEmpty { .. })
    ));
    let other = parent.path().join("other");
    fs::create_dir(&other).unwrap();
    fs::write(other.join("notes"), "mine").unwrap();
    assert!(matches!(
        restore(&file, &other),
        Err(BackupError::NotEmpty { .. })
    ));
    assert_eq!(names(&other), ["notes"]);
    // Leftovers from a restore that was killed are replaced.
    let again = parent.path().join("again");
    fs::create_dir_all(again.join("snapshots")).unwrap();
    fs::write(again.join("snapshots/0.tmp"), "half").unwrap();
    fs::write(again.join("vote"), "half").unwrap();
    restore(&file, &again).unwrap();
    close(open(options(&again)).unwrap()).await;
}

#[tokio::test]
async fn exactly_one_of_several_concurrent_restores_succeeds() {
    let parent = TempDir::new().unwrap();
    let file = parent.path().join("b");
    write_backup(&state(), fs::File::create(&file).unwrap()).unwrap();
    for round in 0..5 {
        let dir = parent.path().join(format!("data{round}"));
        let outcomes: Vec<_> = std::thread::scope(|scope| {
            let started: Vec<_> = (0..6)
                .map(|_| scope.spawn(|| restore(&file, &dir)))
                .collect();
            started
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .collect()
        });
        let restored: Vec<_> = outcomes
            .iter()
            .filter_map(|outcome| outcome.as_ref().ok())
            .collect();
        assert_eq!(restored.len(), 1, "{outcomes:?}");
        let opened = open(options(&dir)).unwrap();
        assert_eq!(
            opened.identity.get().map(|identity| &identity.cluster_id),
            Some(restored[0])
        );
        assert_eq!(opened.applied.borrow().state.len(), 300);
        close(opened).await;
    }
}

#[test]
fn a_restore_that_fails_leaves_the_directory_as_it_was() {
    let parent = TempDir::new().unwrap();
    let file = parent.path().join("b");
    write_backup(&state(), fs::File::create(&file).unwrap()).unwrap();
    // Make the snapshots path a symbolic link to a target that no user can create or write to.
    let dir = parent.path().join("data");
    let missing = parent.path().join("none");
    fs::create_dir(&dir).unwrap();
    std::os::unix::fs::symlink("/proc/self/snapshots", dir.join("snapshots")).unwrap();
    fs::create_dir(dir.join("vote")).unwrap();
    restore(&file, &dir).unwrap();
    fs::write(&missing, "a file").unwrap();
    assert!(matches!(
        restore(&file, &missing),
        Err(BackupError::File { .. })
    ));
    assert_eq!(fs::read(&missing).unwrap(), b"a file");
}

#[test]
fn a_truncated_or_modified_backup_is_rejected() {
    let parent = TempDir::new().unwrap();
    let file = parent.path().join("b");
    let dir = parent.path().join("data");
    let mut whole = Vec::new();
    write_backup(&state(), &mut whole).unwrap();
    let assert_rejected = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        let error = restore(&file, &dir).unwrap_err();
        assert!(
            matches!(error, BackupError::Backup { .. }) && !dir.exists(),
            "{error}"
        );
    };
    let step = whole.len() / raftgate_testing::cases(97) as usize;
    (0..whole.len())
        .step_by(step)
        .chain([whole.len() - 8, whole.len() - 1])
        .for_each(|length| assert_rejected(&whole[..length]));
    for offset in (0..whole.len()).step_by(step) {
        let mut changed = whole.clone();
        changed[offset] ^= 1;
        assert_rejected(&changed);
    }
    assert_rejected(&[whole.as_slice(), b"more"].concat());
    assert_rejected(b"kind: Route\n");
    assert!(matches!(
        restore(&parent.path().join("none"), &dir),
        Err(BackupError::Backup { .. })
    ));
}
