//! Tests that commands accept what people type, or explain how to correct it.

use crate::harness::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn files_are_applied_and_deleted() {
    let cluster = Cluster::start_single("").await;
    cluster.write(
        "shop.yaml",
        "{kind: service, metadata: {name: shop}, spec: {}}\n---\n{kind: route, name: shop, spec: \
         {rules: [{backendRefs: [{name: shop}]}]}}",
    );
    let steps: [(&str, i32, &[&str]); _] = [
        (
            "raftgate apply -f shop.yaml --wait --dry-run",
            0,
            &["Service shop would be created"],
        ),
        (
            "raftgate apply -f shop.yaml",
            0,
            &["Service shop created", "revision 1"],
        ),
        (
            "raftgate endpoint set shop a --address 127.0.0.1:1 --ttl 1d",
            0,
            &["after 24h"],
        ),
        (
            "raftgate delete route shop -f shop.yaml",
            2,
            &["cannot be used with"],
        ),
        ("raftgate delete route", 2, &["NAME"]),
        (
            "raftgate delete -f shop.yaml",
            0,
            &["Service shop deleted", "Route shop deleted"],
        ),
        (
            "raftgate rollback 1 --wait --dry-run",
            0,
            &["Route shop would be created"],
        ),
        (
            "raftgate route set shop --to shop; raftgate delete -f shop.yaml",
            1,
            &["!deleted"],
        ),
        ("raftgate get route shop", 0, &["shop"]),
        (
            "raftgate route set a --to http://127.0.0.1:1/; raftgate get svc a -o yaml",
            0,
            &["address: 127.0.0.1:1"],
        ),
        (
            "raftgate route set a --to shop_web_1:80 --wait",
            0,
            &["127.0.0.1:1 -> shop_web_1:80"],
        ),
        (
            "raftgate describe; raftgate describe consumer shop",
            1,
            &["Service (services, svc", "get consumer NAME"],
        ),
        (
            "echo 'items: []' | raftgate delete -f -",
            1,
            &["no resources to delete"],
        ),
    ];
    for (script, code, parts) in steps {
        cluster.expect(script, code, parts).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn half_an_address_is_not_taken_for_a_service() {
    let cluster = Cluster::start_single("").await;
    for (typed, suggested) in [
        ("9002", "127.0.0.1:9002"),
        (":9002", "127.0.0.1:9002"),
        ("127.0.0.2", "127.0.0.2:80"),
        ("::1", "[::1]:80"),
        ("localhost", "localhost:80"),
    ] {
        let (code, text) = cluster
            .command(0, &format!("route set x --to {typed}"))
            .await;
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains(&format!("--to {suggested}")), "{text}");
    }
    assert_eq!(cluster.get(0, "/v1/routes/x").await, None);
    cluster
        .put(0, "/v1/services/9002", &serde_json::json!({}))
        .await;
    let (code, text) = cluster.command(0, "route set x --to 9002").await;
    assert_eq!(code, Some(0), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn an_unknown_log_level_fails_the_check_but_not_the_start() {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single("single", "body_bytes_max = 0");
    let check = |level: &str| format!("RAFTGATE_LOG={level} raftgate check node1/node.toml");
    let zero = "0 does not mean unlimited";
    let unknown = "`verbose` is neither a level nor a module";
    cluster.expect(&check("warning"), 0, &[zero]).await;
    cluster.expect(&check("verbose"), 1, &[unknown]).await;
    cluster.nodes[0].environment = vec![("RAFTGATE_LOG", "verbose".into())];
    cluster.nodes[0].start();
    eventually("the node logs at the default level", || async {
        let log = cluster.nodes[0].log();
        [unknown, zero, " INFO "]
            .iter()
            .all(|part| log.contains(part))
            .then_some(())
    })
    .await;
}
