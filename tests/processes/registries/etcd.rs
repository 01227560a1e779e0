//! Tests etcd value formats, compaction, backups, logins, TLS and thousands of keys.

use std::fs;
use std::ops::Range;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::errors::error_count;
use super::scenario::{Scenario, pause};
use super::server::Kind;
use crate::harness::Backend;

/// Runs a script with `etcdctl` configured for the registry.
async fn run(scenario: &Scenario, script: &str) {
    scenario
        .cluster
        .expect(
            &format!(
                "export ETCDCTL_ENDPOINTS={}; {script}",
                scenario.registry.url(0)
            ),
            0,
            &[],
        )
        .await;
}

/// Registers the instances in `numbers` with `port`, in one transaction.
async fn put_many(scenario: &Scenario, numbers: Range<usize>, port: u16, lease: u64) {
    let put = |number: usize| {
        let value = json!({"address": format!("127.1.{}.{}:{port}", number / 250, number % 250),
            "unused": "x".repeat(1000)});
        let key = STANDARD.encode(format!("services/orders/{number}"));
        let value = STANDARD.encode(value.to_string());
        json!({"request_put": {"key": key, "value": value, "lease": lease}})
    };
    scenario
        .registry
        .call(
            Method::POST,
            "/v3/kv/txn",
            &json!({"success": numbers.map(put).collect::<Value>()}),
        )
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn logins_follow_changes_of_authentication_silently() {
    let mut scenario = Scenario::prepare(Kind::Etcd, 1).await;
    scenario.registry.start().await;
    scenario
        .registry
        .set("orders", "127.0.0.1:1", Some(1))
        .await;
    scenario
        .follow(json!({"username": "root", "password": "secret"}))
        .await;
    scenario.wait_until(|weights| weights.len() == 1).await;
    let changes = [
        "etcdctl user add root:secret && etcdctl auth enable",
        // Setting a password invalidates the user's tokens.
        "echo secret | etcdctl --user root:secret user passwd root --interactive=false",
        "etcdctl --user root:secret auth disable",
    ];
    for (number, change) in changes.into_iter().enumerate() {
        run(
            &scenario,
            &format!("etcdctl --user root:secret put services/s{number}/1 127.0.0.1:1 && {change}"),
        )
        .await;
        // A new service initially uses the login from before the change.
        scenario
            .cluster
            .put(
                0,
                &format!("/v1/services/s{number}"),
                &json!({"discovery": {"source": "registry"}}),
            )
            .await;
        run(
            &scenario,
            &format!(
                "listed() {{ raftgate endpoint list s{number} | grep 127.0.0.1:1; }}; soon listed"
            ),
        )
        .await;
        assert_eq!(error_count(&scenario).await, 0, "{change}");
    }
    scenario
        .registry
        .set("orders", "127.0.0.1:2", Some(1))
        .await;
    scenario.wait_until(|weights| weights.len() == 2).await;
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn the_formats_of_frameworks_are_read() {
    let mut scenario = Scenario::prepare(Kind::Etcd, 1).await;
    scenario.registry.start().await;
    let formats = [
        (
            "",
            "Auto",
            "a",
            r#"{"Op":0,"Addr":"ADDRESS","Metadata":null}"#,
        ),
        ("zero/", "Auto", "7587", "ADDRESS"),
        (
            "/microservices/",
            "Auto",
            "a",
            r#"{"id":"a","name":"orders","endpoints":["http://ADDRESS","grpc://127.0.0.1:1"]}"#,
        ),
        (
            "kitex/registry-etcd/",
            "Auto",
            "ADDRESS",
            r#"{"network":"tcp","address":"ADDRESS","weight":0,"tags":null}"#,
        ),
        ("slash/", "Auto", "a", "http://ADDRESS/"),
        (
            "/micro/registry/",
            "Auto",
            "a",
            r#"{"name":"orders","endpoints":[{"name":"Orders.List"}],"nodes":[{"id":"a","address":"ADDRESS"}]}"#,
        ),
        (
            "/service/default/default/",
            "GoFrame",
            "latest/ADDRESS",
            r#"{"insecure":true}"#,
        ),
    ];
    for (prefix, format, key, value) in formats {
        let backend = Backend::start("found").await;
        let script = format!(
            "etcdctl put {prefix}orders/{key} '{value}' && etcdctl put {prefix}orders/broken x"
        );
        run(&scenario, &script.replace("ADDRESS", &backend.address)).await;
        scenario
            .follow(json!({"prefix": prefix, "format": format, "guard": {"hold": "0s"}}))
            .await;
        scenario
            .wait_until(|weights| weights.len() == 1 && weights.get(&backend.address) > Some(&0))
            .await;
        scenario.wait_for_report("\"broken\"").await;
    }
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs etcd"]
async fn compaction_and_a_restored_backup_are_followed() {
    let (mut scenario, first) =
        Scenario::start(Kind::Etcd, 1, json!({"guard": {"hold": "0s"}})).await;
    let second = Backend::start("second").await;
    run(
        &scenario,
        "etcdctl snapshot save saved && cp -r registry/0/data copy",
    )
    .await;
    for node in 0..3 {
        scenario.leave_out(node).await;
    }
    scenario
        .cluster
        .nodes
        .iter()
        .for_each(|node| node.signal(Signal::STOP));
    // The restart ends the watch, whose revision is then compacted.
    scenario.registry.kill();
    scenario.registry.start().await;
    scenario.registry.add(&second).await;
    scenario.registry.remove(&first).await;
    run(
        &scenario,
        r#"etcdctl compact --physical $(etcdctl put a b -w fields | sed -n 's/"Revision" : //p')"#,
    )
    .await;
    scenario
        .cluster
        .nodes
        .iter()
        .for_each(|node| node.signal(Signal::CONT));
    for node in 0..3 {
        scenario.take_back(node).await;
    }
    scenario.wait_for([&second]).await;

    scenario.registry.kill_and_erase();
    run(
        &scenario,
        // Debian's etcdctl can restore only its own version.
        "if etcd --version | grep -qF ': 3.4.'; then etcdctl snapshot restore saved --data-dir \
         registry/0/data; else mkdir -p registry/0 && mv -T copy registry/0/data; fi",
    )
    .await;
    scenario.registry.start().await;
    scenario.wait_for([&first]).await;
    scenario.registry.add(&second).await;
    scenario.wait_for([&first, &second]).await;
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs etcd"]
async fn logins_that_expire_and_tls() {
    let mut scenario = Scenario::prepare(Kind::Etcd, 1).await;
    let first = Backend::start("first").await;
    let tls = scenario.certify();
    let secure = format!("https://{}:2381", scenario.registry.hosts[0]);
    let arguments = format!(
        "--listen-client-urls {},{secure} --cert-file ../../tls/node.pem --key-file \
         ../../tls/node-key.pem --auth-token-ttl 2",
        scenario.registry.url(0)
    );
    scenario.registry.arguments = arguments.split(' ').map(str::to_owned).collect();
    scenario.registry.start().await;
    scenario.registry.add(&first).await;
    run(
        &scenario,
        "etcdctl user add root:secret && etcdctl auth enable",
    )
    .await;
    let login = |password| json!({"addresses": [secure], "tls": tls, "username": "root", "password": password});
    scenario.follow(login("wrong")).await;
    scenario
        .wait_for_report("invalid user ID or password")
        .await;
    scenario.follow(login("secret")).await;
    scenario.wait_for([&first]).await;
    scenario.start_traffic().await;
    let errors = error_count(&scenario).await;
    pause(5).await;
    // A new service initially uses the expired token.
    scenario
        .cluster
        .put(
            0,
            "/v1/services/probe",
            &json!({"discovery": {"source": "registry"}}),
        )
        .await;
    run(
        &scenario,
        "listed() { raftgate endpoint list probe | grep 127.0.0.1:1; }; soon listed",
    )
    .await;
    assert_eq!(error_count(&scenario).await, errors);
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs etcd"]
async fn five_thousand_keys_expire_with_one_lease() {
    let mut scenario = Scenario::prepare(Kind::Etcd, 1).await;
    scenario.registry.start().await;
    scenario.follow(json!({"guard": {"hold": "0s"}})).await;
    scenario
        .registry
        .call(
            Method::POST,
            "/v3/lease/grant",
            &json!({"ID": 7, "TTL": 600}),
        )
        .await
        .unwrap();
    for first in (0..5_000).step_by(1_000) {
        put_many(&scenario, first..first + 1_000, 1, 7).await;
    }
    scenario.wait_until(|weights| weights.len() == 5_000).await;
    run(&scenario, "etcdctl lease revoke 7").await;
    scenario.wait_for([]).await;
    scenario.finish().await;
}

/// Simulates the first minute of a ten-minute rolling restart.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs etcd"]
async fn a_restart_of_ten_thousand_instances_keeps_the_log_small() {
    let mut scenario = Scenario::prepare(Kind::Etcd, 1).await;
    scenario.registry.start().await;
    for first in (0..10_000).step_by(1_000) {
        put_many(&scenario, first..first + 1_000, 1, 0).await;
    }
    scenario.follow(json!({})).await;
    scenario.wait_until(|weights| weights.len() == 10_000).await;
    let measure = async || {
        let status =
            fs::read_to_string(format!("/proc/{}/status", scenario.cluster.nodes[0].pid()))
                .unwrap();
        let kib: f64 = status
            .split_once("VmRSS:")
            .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok())
            .unwrap();
        let entries = scenario.metric("raftgate_raft_applied_index").await;
        (
            entries,
            scenario.metric("raftgate_log_since_snapshot_bytes").await,
            kib / 1024.0,
            scenario.cluster.table(0).await,
        )
    };
    let before = measure().await;
    let start = Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_millis(60));
    for number in 0..1_000 {
        ticks.tick().await;
        put_many(&scenario, number..number + 1, 2, 0).await;
    }
    let restarted = |address: &&String| address.ends_with(":2");
    let lag = scenario
        .wait_until(|weights| {
            (weights.len(), weights.keys().filter(restarted).count()) == (10_000, 1_000)
        })
        .await;
    let after = measure().await;
    let entries = after.0 - before.0;
    let bytes = after.1 - before.1;
    eprintln!(
        "{entries} log entries, {bytes} bytes, from {:.0} to {:.0} MiB, complete after {lag:.1?}",
        before.2, after.2
    );
    assert!(
        (10.0..=start.elapsed().as_secs_f64() * 5.0).contains(&entries)
            && (1.0..=400_000.0).contains(&bytes)
    );
    assert!(after.2 < before.2 * 2.0);
    assert_eq!(after.3, before.3, "no revision is created");
    scenario.finish().await;
}
