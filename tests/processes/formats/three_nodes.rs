//! Checks the data directory and the backup of each release on three voters that start together.

use std::fs;

use super::{TOKEN, append, authorize, compare, restore, secrets, unpack, wait_for_raise};
use crate::harness::{Load, Turn, eventually, route};

async fn check_on_three_nodes(fixture: &str, is_restored: bool) {
    let _turn = Turn::take(Load::Cluster);
    let (mut cluster, expected) = unpack(fixture);
    let secrets = secrets(&cluster);
    // The name must be the one in the data directory.
    cluster.prepare_single("fixture", &secrets);
    let voters = [0, cluster.prepare_joining(0), cluster.prepare_joining(0)];
    for index in &voters[1..] {
        let node = &cluster.nodes[*index];
        let config = fs::read_to_string(node.config_file()).unwrap();
        fs::write(
            node.config_file(),
            config.replace("\"test\"", "\"fixture\""),
        )
        .unwrap();
        append(node, &secrets);
    }
    authorize(&mut cluster);
    if is_restored {
        restore(&cluster);
    } else {
        // The data has the peer address of the machine that wrote it.
        cluster.nodes[0].start();
        cluster.wait_ready(0).await;
        let address = format!("{}:7081", cluster.nodes[0].host);
        let command = format!("cluster move 1 {address} --token {TOKEN}");
        let (status, output) = cluster.command(0, &command).await;
        assert_eq!(status, Some(0), "{fixture}: {output}");
        cluster.nodes[0].kill();
    }
    for index in voters {
        cluster.nodes[index].start();
    }
    for index in &voters[1..] {
        cluster.wait_ready(*index).await;
        let id = &cluster.get(*index, "/v1/cluster").await.unwrap()["nodeId"];
        let promote = format!("cluster promote {id} --token {TOKEN}");
        eventually("the promotion", || async {
            (cluster.command(0, &promote).await.0 == Some(0)).then_some(())
        })
        .await;
    }
    for index in voters {
        cluster.nodes[index].kill();
    }
    for index in voters {
        cluster.nodes[index].start();
    }
    for index in voters {
        compare(&cluster, index, &expected).await;
    }
    wait_for_raise(&cluster).await;
    let next = route("/next", "orders");
    let revision = cluster.put(voters[2], "/v1/routes/next", &next).await;
    cluster.wait_agreement(&voters, revision).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_and_the_backup_of_the_previous_release_open_on_three_nodes() {
    for is_restored in [false, true] {
        check_on_three_nodes("level-52.tar.gz", is_restored).await;
    }
}

async fn check_older_releases(is_restored: bool) {
    check_on_three_nodes("format-1.tar.gz", is_restored).await;
    // The data of level 45 is in the middle of a rotation, during which no node may join.
    for level in [11, 18, 27, 36, 42]
        .into_iter()
        .chain(is_restored.then_some(45))
    {
        check_on_three_nodes(&format!("level-{level}.tar.gz"), is_restored).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: six clusters"]
async fn the_data_directories_of_older_releases_open_on_three_nodes() {
    check_older_releases(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: seven clusters"]
async fn the_backups_of_all_older_releases_open_on_three_nodes() {
    check_older_releases(true).await;
}
