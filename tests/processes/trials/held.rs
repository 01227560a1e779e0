//! Tests `serve --hold-revision`, and the changes that crash a node.

use super::Shop;
use crate::harness::Cluster;

/// Restarts a node with further arguments of `serve`.
fn start_with(cluster: &mut Cluster, index: usize, arguments: &str) {
    let node = &mut cluster.nodes[index];
    node.wrapper = ["sh", "-c", &format!("exec \"$0\" \"$@\" {arguments}")]
        .map(str::to_owned)
        .into();
    node.start();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_holds_a_revision_serves_it_and_says_so() {
    let mut shop = Shop::start(Cluster::start_single("").await).await;
    shop.load(&[0], 300, ("x-none", String::new()));
    shop.run(0, "apply -f new.json", 0).await;
    assert_eq!(shop.cluster.nodes[0].stop(), Some(0));
    start_with(&mut shop.cluster, 0, "--hold-revision 9");
    assert_eq!(shop.cluster.nodes[0].exit_code(), Some(1));
    assert!(shop.cluster.nodes[0].log().contains("its latest one is 4"));

    start_with(&mut shop.cluster, 0, "--hold-revision 3");
    shop.expect_only(|_, body| body == "old").await;
    assert!(shop.run(0, "lint", 0).await.contains("serves revision 3"));
    assert!(
        shop.run(0, "status --check", 1)
            .await
            .contains("Node 1 holds revision 3")
    );
    assert!(
        shop.cluster.get(0, "/readyz").await.unwrap()["warnings"]
            .to_string()
            .contains("holds revision 3")
    );
    assert!(
        shop.run(0, "undo 4", 0)
            .await
            .contains("does not serve this revision yet")
    );
    assert!(
        shop.run(0, "rollback 5 --wait --timeout 2s", 1)
            .await
            .contains("it holds revision 3")
    );
    shop.cluster.nodes[0].kill();
    start_with(&mut shop.cluster, 0, "");
    shop.cluster.wait_agreement(&[0], 5).await;
    assert!(!shop.run(0, "status", 0).await.contains("holds"));
}

#[cfg(feature = "known-bugs")]
#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_crashes_stops_one_node_in_a_trial_and_can_be_undone_without_one() {
    use reqwest::Method;
    use serde_json::json;

    use crate::harness::eventually;

    for bug in [
        "abort-compiling",
        "abort-serving",
        "panic-compiling",
        "panic-serving",
    ] {
        let mut cluster = Cluster::prepare();
        for node in &mut cluster.nodes {
            node.environment.push(("RAFTGATE_KNOWN_BUG", bug.into()));
            node.start();
        }
        for index in 0..3 {
            cluster.wait_ready(index).await;
        }
        let mut shop = Shop::start(cluster).await;
        shop.load_all(200);
        let leader = shop.cluster.leader(0).await;
        let poison = json!({"rules": [{"matches": [{"path": {"type": "Exact", "value": "/"}}]}]});
        let id = shop
            .try_put(leader, "/v1/routes/poison?trial=1h", &poison)
            .await;
        let first = shop.until(leader, &id, |it| it["nodes"][0].is_u64()).await["nodes"][0]
            .as_u64()
            .unwrap() as usize
            - 1;
        if bug.starts_with("abort") {
            assert_eq!(shop.cluster.nodes[first].exit_code(), None);
            shop.cluster.nodes[first].start();
        }
        let trial = shop.verdict(leader, &id).await;
        assert_eq!(
            trial["cause"],
            if bug == "panic-serving" {
                "worse"
            } else {
                "node"
            },
            "{trial}"
        );
        shop.cluster.wait_agreement(&[0, 1, 2], 3).await;
        shop.expect_only(|_, body| body == "old").await;
        if bug == "panic-serving" {
            continue;
        }

        shop.cluster
            .call(leader, Method::PUT, "/v1/routes/poison", &poison)
            .await;
        for index in 0..3 {
            if bug == "panic-compiling" {
                eventually("the warning", || async {
                    shop.cluster
                        .get(index, "/readyz")
                        .await?
                        .to_string()
                        .find("publisher panicked")
                })
                .await;
                assert!(
                    shop.run(index, "status --check", 1)
                        .await
                        .contains("has panicked")
                );
            }
        }
        for index in 0..3 {
            shop.cluster.nodes[index].kill();
            start_with(&mut shop.cluster, index, "--hold-revision 3");
        }
        shop.expect_only(|_, body| body == "old").await;
        shop.cluster.wait_ready(0).await;
        shop.run(0, "undo 4", 0).await;
        for index in 0..3 {
            shop.cluster.wait_ready(index).await;
            assert_eq!(shop.cluster.nodes[index].stop(), Some(0));
            start_with(&mut shop.cluster, index, "");
            shop.cluster.wait_agreement(&[index], 5).await;
        }
        shop.expect_only(|_, body| body == "old").await;
    }
}
