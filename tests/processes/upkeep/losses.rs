//! Tests that `create` and `join` destroy nothing on a machine that has, or has had, a node.

use std::collections::BTreeMap;

use super::*;

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |file: PathBuf| Some((file.clone(), fs::read(file).ok()?));
    files_below(dir).into_iter().filter_map(read).collect()
}

/// Runs the commands that follow `heading` in a message.
fn follow(message: &str, heading: &str, dir: &Path) {
    let lines = message.split_once(heading).unwrap().1.lines().skip(1);
    for line in lines.take_while(|line| line.starts_with("  ")) {
        let script = format!("raftgate() {{ '{PROGRAM}' \"$@\"; }}; {line}");
        let output = bare("sh")
            .args(["-c", &script])
            .current_dir(dir)
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn create_refuses_a_node_that_has_lost_its_data_and_its_advice_works() {
    let mut machines = Machines::empty();
    let (dir, data_dir) = (
        machines.0.nodes[0].dir.clone(),
        machines.0.nodes[0].data_dir(),
    );
    for has_lost_all in [true, false] {
        machines.set_up(0, "create").await.unwrap();
        machines.start(0).await;
        machines.add_secret(0, "a").await;
        let (backup, keys) = (machines.back_up(0).await, machines.export(0).await);
        machines.0.nodes[0].kill();
        if has_lost_all {
            fs::remove_dir_all(&data_dir).unwrap();
        } else {
            fs::remove_file(data_dir.join("identity")).unwrap();
        }
        let before = contents(&dir);
        if !has_lost_all {
            assert_refused(machines.restore(0, &backup, &keys).await, "secrets export");
        }
        let message = machines.set_up(0, "create").await.unwrap_err();
        assert!(
            message.contains("cluster invite --replace") && message.contains("cluster join"),
            "{message}"
        );
        assert_eq!(contents(&dir), before);
        follow(&message, "To start afresh", &dir);
    }
    assert!(dir.join("KEYS").exists() && dir.join("data.old/tls/ca-key.pem").exists());
    machines.set_up(0, "create").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_create_can_be_repeated() {
    let mut machines = Machines::empty();
    // This stops the command after it has written the node's file and the CA.
    let obstacle = machines.0.nodes[0].data_dir().join("tls/node-key.pem");
    fs::create_dir_all(obstacle.join("in the way")).unwrap();
    machines.set_up(0, "create").await.unwrap_err();
    assert!(machines.tls(0, "ca-key.pem").exists());
    fs::remove_dir_all(obstacle).unwrap();
    machines.set_up(0, "create").await.unwrap();
    machines.start(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_before_a_restore_keeps_the_only_key() {
    let mut machines = Machines::with_learners(&[]).await;
    machines.add_secret(0, "a").await;
    let backup = machines.back_up(0).await;
    let message = machines
        .set_up(0, &format!("create --from {}", backup.display()))
        .await
        .unwrap_err();
    let dir = machines.0.nodes[0].dir.clone();
    follow(&message, "move it away", &dir);
    machines.0.nodes[0].kill();
    machines
        .restore(0, &backup, &dir.join("KEYS"))
        .await
        .unwrap();
    let keys = key_ids(&machines.0.nodes[0].data_dir());
    assert_eq!(
        unreadable(Backup::read(&backup).unwrap().state(), &keys),
        []
    );
}
