//! Tests the states in which a crash can leave the store.

use super::*;

#[tokio::test]
async fn a_shorter_log_of_a_higher_term_does_not_survive_a_snapshot() {
    let source = TempDir::new().unwrap();
    closed_store(source.path(), 30, &[20]).await;
    let sender = open(options(source.path())).unwrap();
    let snapshot = sender.snapshots.newest().unwrap();
    for crashes_before_the_purge in [false, true] {
        let directory = TempDir::new().unwrap();
        let mut opened = open(options(directory.path())).unwrap();
        opened.log.save_vote(&vote(3)).await.unwrap();
        let own = [command(0, 10), blank(2, 1), blank(2, 2)];
        opened.log.blocking_append(own).await.unwrap();
        let mut incoming = opened.snapshots.receive().unwrap();
        incoming
            .write(&snapshot.read_chunk(0, 1 << 20).unwrap())
            .unwrap();
        let received = incoming.finish(snapshot.byte_count(), snapshot.crc32c().unwrap());
        let installed = opened
            .state_machine
            .install_snapshot(snapshot.meta(), received.unwrap());
        installed.await.unwrap();
        if !crashes_before_the_purge {
            opened.log.purge(log_id(1, 20)).await.unwrap();
        }
        close(opened).await;

        let mut opened = open(options(directory.path())).unwrap();
        let bounds = opened.log.get_log_state().await.unwrap();
        assert_eq!(bounds.last_log_id, Some(log_id(1, 20)));
        assert!(entries(&mut opened).await.is_empty());
        opened.log.blocking_append([blank(3, 21)]).await.unwrap();
        close(opened).await;

        let mut opened = open(options(directory.path())).unwrap();
        let stored = entries(&mut opened)
            .await
            .into_iter()
            .map(|entry| entry.log_id);
        assert_eq!(Vec::from_iter(stored), [log_id(3, 21)]);
        close(opened).await;
    }
    close(sender).await;
}
