//! Checks the backup of each release on three voters that start together.

use super::{TOKEN, append, authorize, compare, restore, secrets, unpack, wait_for_raise};
use crate::harness::{Load, Turn, eventually, route};

async fn check_on_three_nodes(fixture: &str) {
    let _turn = Turn::take(Load::Cluster);
    let (mut cluster, expected) = unpack(fixture);
    let secrets = secrets(&cluster);
    cluster.prepare_single("test", &secrets);
    let voters = [0, cluster.prepare_joining(0), cluster.prepare_joining(0)];
    for index in &voters[1..] {
        append(&cluster.nodes[*index], &secrets);
    }
    authorize(&mut cluster);
    restore(&cluster);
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
async fn the_backup_of_the_previous_release_opens_on_three_nodes() {
    check_on_three_nodes("level-52.tar.gz").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: seven clusters"]
async fn the_backups_of_all_older_releases_open_on_three_nodes() {
    check_on_three_nodes("format-1.tar.gz").await;
    for level in [11, 18, 27, 36, 42, 45] {
        check_on_three_nodes(&format!("level-{level}.tar.gz")).await;
    }
}
