//! Tests quotas on real nodes.

use std::fs;

use serde_json::json;

use crate::backup::restore;
use crate::harness::{Backend, Cluster, eventually, route};

pub(crate) const KEY: &str = "Zr8sLq2vXw9pKd4nTy7bQm3c";

pub(crate) async fn set_up(cluster: &Cluster, backend: &Backend) -> u64 {
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster
        .put(
            0,
            "/v1/consumers/acme",
            &json!({"apiKeys": [{"name": "a", "key": KEY}]}),
        )
        .await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    set_limit(cluster, "plans", 10).await
}

pub(crate) async fn set_limit(cluster: &Cluster, policy: &str, limit: u64) -> u64 {
    // In this zone, no month ends during the test.
    let zone = if raftgate_base::clock::now().0 / 3_600_000 % 24 < 12 {
        "UTC"
    } else {
        "Etc/GMT+6"
    };
    let spec = json!({"listeners": ["*"], "authentication": {"apiKey": {}},
        "quota": {"limit": limit, "timeZone": zone}});
    cluster
        .put(0, &format!("/v1/policies/{policy}?wait=live"), &spec)
        .await
}

async fn status(cluster: &Cluster, node: usize) -> u16 {
    cluster
        .client
        .get(cluster.nodes[node].proxy("/"))
        .header("x-api-key", KEY)
        .send()
        .await
        .unwrap()
        .status()
        .as_u16()
}

pub(crate) async fn wait_for_total(cluster: &Cluster, total: u64) {
    eventually(&format!("the total is {total}"), || async {
        (cluster.get(0, "/v1/usage").await?["items"][0]["used"] == total).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn totals_outlast_a_lost_quorum_restarts_a_rollback_and_a_restore() {
    let mut cluster = Cluster::start().await;
    let backend = Backend::start("in").await;
    let revision = set_up(&cluster, &backend).await;
    for count in 1..=10 {
        assert_eq!(status(&cluster, count % 3).await, 200);
    }
    wait_for_total(&cluster, 10).await;
    assert_eq!(set_limit(&cluster, "plans", 1000).await, revision + 1);
    for node in 0..3 {
        assert_eq!(status(&cluster, node).await, 200);
        assert_eq!(cluster.nodes[node].stop(), Some(0));
    }
    cluster.nodes.iter_mut().for_each(|node| node.start());
    for node in 0..3 {
        cluster.wait_ready(node).await;
    }
    wait_for_total(&cluster, 13).await;
    assert_eq!(
        cluster
            .command(0, &format!("rollback {revision} --wait"))
            .await
            .0,
        Some(0)
    );
    for node in 0..3 {
        assert_eq!(status(&cluster, node).await, 429);
    }
    assert!(
        cluster
            .command(1, "usage acme -o csv")
            .await
            .1
            .trim()
            .ends_with(",13,0,10")
    );

    let file = cluster.path().join("all.backup");
    cluster
        .command(0, &format!("backup {}", file.display()))
        .await;
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    fs::remove_dir_all(cluster.nodes[0].data_dir()).unwrap();
    cluster.prepare_single("restored", "");
    assert_eq!(restore(&cluster.nodes[0].config_file(), &file).0, Some(0));
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    assert_eq!(status(&cluster, 0).await, 429);
    assert_eq!(cluster.command(0, "usage reset other").await.0, Some(1));
    assert_eq!(cluster.command(0, "usage reset acme").await.0, Some(0));
    eventually("the quota is free", || async {
        (status(&cluster, 0).await == 200).then_some(())
    })
    .await;
    wait_for_total(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_sees_and_resets_only_its_own_usage() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::start("in").await;
    set_up(&cluster, &backend).await;
    set_limit(&cluster, "shop-calls", 5).await;
    status(&cluster, 0).await;
    eventually("both have counted", || async {
        cluster.get(0, "/v1/usage").await?["items"].get(1).cloned()
    })
    .await;
    let token_in = |text: String| {
        text.lines()
            .find(|line| !line.is_empty() && !line.contains(' '))
            .unwrap()
            .to_owned()
    };
    let admin = token_in(cluster.command(0, "access init").await.1);
    let run = async |token: &str, words: &str| {
        cluster
            .command(0, &format!("{words} --token {token}"))
            .await
    };
    run(
        &admin,
        "account set shop --role editor --prefix shop- --use Policy/plans",
    )
    .await;
    let shop = token_in(run(&admin, "token create shop").await.1);
    let shown = async |token| {
        let text = run(token, "usage").await.1;
        ["plans", "shop-calls"].map(|name| text.contains(name))
    };
    assert_eq!(shown(&shop).await, [false, true]);
    assert_eq!(run(&shop, "usage reset --policy plans").await.0, Some(1));
    assert_eq!(run(&shop, "usage reset acme").await.0, Some(0));
    assert_eq!(shown(&admin).await, [true, false]);
}
