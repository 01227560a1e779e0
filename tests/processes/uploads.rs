//! Checks that a configuration larger than one transaction goes live atomically, even if a node
//! dies during the upload.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::{Backend, Cluster, Load, Traffic, route, wait_for_responses};

/// Too many routes to fit in one transaction.
const ROUTES: usize = 12_000;

/// Builds a configuration in which all routes go to `service`.
fn configuration(services: &[Value], service: &str) -> Value {
    let routes = (0..ROUTES).map(|n| {
        json!({"kind": "Route", "name": format!("r{n}"),
            "spec": route(&format!("/r{n}"), service)})
    });
    json!({"items": services.iter().cloned().chain(routes).collect::<Vec<_>>()})
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "large input: .ci/run runs it"]
async fn a_large_configuration_goes_live_atomically_although_the_leader_dies() {
    let a = Backend::start("a").await;
    let b = Backend::start("b").await;
    let mut cluster = Cluster::start_with(Load::Alone).await;
    let services = [("a", &a), ("b", &b)]
        .map(|(name, backend)| json!({"kind": "Service", "name": name, "spec": backend.service()}));
    let configurations = ["a", "b"].map(|service| (service, configuration(&services, service)));
    let (status, created) = cluster
        .call(0, Method::PUT, "/v1/config?wait=live", &configurations[0].1)
        .await
        .unwrap();
    assert_eq!(
        (status, &created["operations"]["put"]),
        (StatusCode::OK, &json!(ROUTES + 2)),
        "{created}"
    );
    assert_eq!(created["revision"], json!(1));

    // The response bodies of the first and the last route, by revision.
    let seen: Arc<Mutex<BTreeMap<u64, Vec<String>>>> = Arc::default();
    let leader = cluster.leader(0).await;
    let first = (leader + 1) % 3;
    let second = (leader + 2) % 3;
    let traffic: Vec<Traffic> = [
        (first, 0),
        (first, ROUTES - 1),
        (second, 0),
        (second, ROUTES - 1),
    ]
    .into_iter()
    .map(|(node, route)| {
        let seen = Arc::clone(&seen);
        Traffic::start(
            cluster.nodes[node].proxy(&format!("/r{route}")),
            move |status, revision, body| {
                let revision = revision
                    .filter(|_| status == StatusCode::OK)
                    .ok_or(format!("{status} {body:?}"))?;
                seen.lock()
                    .unwrap()
                    .entry(revision)
                    .or_default()
                    .push(body.to_owned());
                Ok(())
            },
        )
    })
    .collect();
    wait_for_responses(&traffic, 1).await;

    // Kill the leader during the next upload. Retrying the upload makes the configuration live.
    let url = cluster.nodes[first].admin("/v1/config?prune=true");
    let request = cluster
        .client
        .put(url)
        .header("raftgate-timeout", "15s")
        .json(&configurations[1].1);
    let sent = tokio::spawn(request.send());
    tokio::time::sleep(Duration::from_millis(400)).await;
    cluster.nodes[leader].kill();
    let response = sent.await.unwrap().unwrap();
    let status = response.status();
    let first_result: Value = response.json().await.unwrap();
    let is_known = status == StatusCode::OK
        || ["notApplied", "unknown"]
            .iter()
            .any(|outcome| first_result["outcome"] == *outcome);
    assert!(is_known, "{status} {first_result}");
    let (status, again) = cluster
        .call(
            second,
            Method::PUT,
            "/v1/config?prune=true",
            &configurations[1].1,
        )
        .await
        .unwrap();
    assert_eq!(
        (status, &again["revision"]),
        (StatusCode::OK, &json!(2)),
        "{first_result} and then {again}"
    );
    cluster.wait_agreement(&[first, second], 2).await;
    wait_for_responses(&traffic, 3).await;
    cluster.nodes[leader].start();
    cluster.wait_agreement(&[0, 1, 2], 2).await;
    for traffic in traffic {
        let (good, failures) = traffic.finish().await;
        assert!(
            failures.is_empty(),
            "{} failures and {good} successes: {failures:?}",
            failures.len()
        );
    }
    let seen = seen.lock().unwrap();
    assert_eq!(seen.keys().collect::<Vec<_>>(), [&1, &2]);
    for (revision, service) in [(1, "a"), (2, "b")] {
        assert!(
            seen[&revision].iter().all(|response| response == service),
            "{revision}: {:?}",
            seen[&revision]
        );
    }
}
