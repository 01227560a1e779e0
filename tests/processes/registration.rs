//! Tests services that register their own endpoints.

use std::time::Duration;

use raftgate_model::limits::FEATURE_LEVEL_MAX;
use reqwest::{Method, StatusCode};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{Backend, Cluster, Load, Traffic, eventually, route, wait_for_responses};

const PATH: &str = "/v1/services/orders/endpoints";

/// Returns the service's endpoint addresses, as one node reports them.
async fn addresses(cluster: &Cluster, index: usize) -> Option<Vec<String>> {
    let response = cluster.get(index, PATH).await?;
    Some(
        response["endpoints"]
            .as_array()?
            .iter()
            .map(|endpoint| endpoint["address"].as_str().unwrap().to_owned())
            .collect(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn registered_endpoints_are_served_everywhere_until_they_stop_renewing() {
    let mut cluster = Cluster::start().await;
    let one = Backend::start("one").await;
    let two = Backend::start("two").await;
    cluster
        .put(0, "/v1/services/orders", &json!({"endpoints": []}))
        .await;
    let revision = cluster
        .put(0, "/v1/routes/orders", &route("/", "orders"))
        .await;
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    let level = || async {
        (cluster.get(1, "/v1/cluster").await?["featureLevel"] == json!(FEATURE_LEVEL_MAX))
            .then_some(())
    };
    eventually("the highest feature level", level).await;
    let register = async |index: usize, id: &str, body: Value| {
        cluster
            .call(index, Method::PUT, &format!("{PATH}/{id}"), &body)
            .await
            .unwrap()
    };
    let (status, response) = register(1, "a", json!({"address": one.address, "ttl": "5s"})).await;
    assert_eq!(
        (status, &response["changed"], &response["confirmed"]),
        (StatusCode::CREATED, &json!(true), &json!(true)),
        "{response}"
    );
    // The node that acknowledged the registration uses the endpoint immediately, and the other
    // nodes follow soon after.
    let body = async |index: usize| {
        cluster
            .client
            .get(cluster.nodes[index].proxy("/"))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap()
    };
    assert_eq!(body(1).await, "one");
    for index in 0..3 {
        eventually("the endpoint is served", || async {
            (body(index).await == "one").then_some(())
        })
        .await;
    }
    // A registration does not create a configuration revision.
    assert_eq!(
        cluster.get(2, "/v1/cluster").await.unwrap()["revision"],
        revision
    );
    let (status, response) =
        register(2, "a", json!({"address": one.address, "ttl": "5000ms"})).await;
    assert_eq!(
        (status, &response["changed"]),
        (StatusCode::OK, &json!(false)),
        "{response}"
    );

    // Under traffic, register a second endpoint and drain the first.
    let url = cluster.nodes[1].proxy("/");
    let traffic = Traffic::start(url, |status, _, body| match (status, body) {
        (StatusCode::OK, "one" | "two") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    wait_for_responses(std::slice::from_ref(&traffic), 20).await;
    register(1, "b", json!({"address": two.address, "ttl": "1h"})).await;
    register(
        1,
        "a",
        json!({"address": one.address, "ttl": "5s", "status": "Draining"}),
    )
    .await;
    assert!(
        [body(1).await, body(1).await, body(1).await]
            .iter()
            .all(|body| body == "two")
    );
    let digests = async || {
        let mut digests = Vec::new();
        for index in 0..3 {
            digests.push(cluster.get(index, "/v1/cluster").await?["stateDigest"].clone());
        }
        digests
            .windows(2)
            .all(|pair| pair[0] == pair[1])
            .then_some(())
    };
    eventually("all nodes have the same state digest", digests).await;
    let leader = cluster.leader(1).await;
    // The endpoint that stops renewing its lease expires, while the other endpoint remains.
    eventually("the lease ends", || async {
        (addresses(&cluster, 1).await? == [two.address.clone()]).then_some(())
    })
    .await;
    assert_eq!(traffic.finish().await.1, [""; 0]);
    if leader != 1 {
        cluster.nodes[leader].kill();
        cluster.nodes[leader].start();
        cluster.wait_ready(leader).await;
        eventually("the endpoint is present after a restart", || async {
            (addresses(&cluster, leader).await? == [two.address.clone()]).then_some(())
        })
        .await;
    }

    let (code, text) = cluster.command(1, "endpoint list orders").await;
    assert!(code == Some(0) && text.contains(&two.address), "{text}");
    let (code, text) = cluster.command(1, "endpoint delete orders b").await;
    assert!(code == Some(0) && text.contains("removed"), "{text}");
    assert_eq!(addresses(&cluster, 1).await.unwrap(), [""; 0]);
    let (code, text) = cluster
        .command(
            1,
            &format!("endpoint set orders c --address {} --ttl 10s", one.address),
        )
        .await;
    assert!(code == Some(0) && text.contains("registered"), "{text}");
    assert_eq!(
        cluster
            .client
            .get(cluster.nodes[1].proxy("/"))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap(),
        "one"
    );
    // A recreated service starts without registered endpoints.
    let (code, text) = cluster.command(1, "delete service orders --yes").await;
    assert_eq!(code, Some(0), "{text}");
    cluster
        .put(1, "/v1/services/orders", &json!({"endpoints": []}))
        .await;
    assert_eq!(addresses(&cluster, 1).await.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn a_registration_that_waits_is_served_by_all_nodes() {
    let cluster = Cluster::start().await;
    let backend = Backend::start("one").await;
    cluster
        .put(0, "/v1/services/orders", &json!({"endpoints": []}))
        .await;
    cluster
        .put(0, "/v1/routes/orders?wait=live", &route("/", "orders"))
        .await;
    let path = format!("{PATH}/a?wait=live");
    let body = json!({"address": backend.address});
    let is_accepted = || async {
        cluster
            .call(0, Method::PUT, &path, &body)
            .await?
            .0
            .is_success()
            .then_some(())
    };
    eventually("the feature level allows registrations", is_accepted).await;
    for (turn, (method, expected)) in [(Method::DELETE, 503), (Method::PUT, 200)]
        .into_iter()
        .cycle()
        .take(12)
        .enumerate()
    {
        let (_, response) = cluster.call(turn % 3, method, &path, &body).await.unwrap();
        assert_eq!(
            (&response["changed"], &response["live"]),
            (&json!(true), &json!(true)),
            "{response}"
        );
        for node in &cluster.nodes {
            let status = cluster
                .client
                .get(node.proxy("/"))
                .send()
                .await
                .unwrap()
                .status();
            assert_eq!(status, expected, "turn {turn}, node {}", node.id);
        }
    }
    cluster
        .expect(
            "raftgate endpoint delete orders a --wait",
            0,
            &["removed", "live on 3 of 3 members"],
        )
        .await;

    // An unresponsive node is reported, but does not delay the others.
    let leader = cluster.leader(0).await;
    let paused = &cluster.nodes[(leader + 1) % 3];
    paused.signal(Signal::STOP);
    let (code, text) = cluster
        .command(
            leader,
            &format!(
                "endpoint set orders a --address {} --wait --without-node {}",
                backend.address, paused.id
            ),
        )
        .await;
    assert!(
        code == Some(0)
            && text.contains(&format!("node {}: ", paused.id))
            && text.contains("live on 2 of 3"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs node and python3"]
async fn the_examples_of_the_manual_register_and_deregister() {
    let mut cluster = Cluster::prepare_light();
    let token = "\n[[admin.tokens]]\nname = \"ops\"\ntoken = \"o\"\n[[admin.tokens]]\nname = \
                 \"orders\"\ntoken = \"s\"\nrole = \"endpoints\"\nservices = [\"orders\"]\n";
    cluster.prepare_single("registration", token);
    cluster.nodes[0].start();
    let url = |path: &str| cluster.nodes[0].admin(path);
    let ready = || async {
        cluster
            .client
            .get(url("/readyz"))
            .send()
            .await
            .ok()?
            .error_for_status()
            .ok()
    };
    eventually("the node is ready", ready).await;
    let call = async |method: Method, path: &str, token: &str, body: &Value| {
        cluster
            .client
            .request(method, url(path))
            .bearer_auth(token)
            .json(body)
            .send()
            .await
            .unwrap()
            .status()
    };
    let service = json!({"endpoints": []});
    assert_eq!(
        call(Method::PUT, "/v1/services/orders", "s", &service).await,
        StatusCode::FORBIDDEN
    );
    assert_eq!(
        call(Method::PUT, "/v1/services/orders", "o", &service).await,
        StatusCode::CREATED
    );
    let other = json!({"address": "a:1"});
    assert_eq!(
        call(Method::PUT, "/v1/services/other/endpoints/a", "s", &other).await,
        StatusCode::FORBIDDEN
    );

    let count = || async {
        let response = cluster
            .client
            .get(url(PATH))
            .bearer_auth("s")
            .send()
            .await
            .ok()?;
        Some(
            response.json::<Value>().await.ok()?["endpoints"]
                .as_array()?
                .len(),
        )
    };
    for (example, interpreter) in [("register.py", "python3"), ("register.cjs", "node")] {
        let file = format!("{}/docs/examples/{example}", env!("CARGO_MANIFEST_DIR"));
        let mut command = std::process::Command::new(interpreter);
        // The first address refuses connections, so the example must try the next one.
        command
            .arg(&file)
            .env("GATEWAY", format!("http://127.0.0.1:1,{}", url("")))
            .env("TOKEN", "s")
            .env("PORT", "0")
            .stderr(std::process::Stdio::piped());
        let process = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {interpreter}: {error}"));
        eventually("the service is registered", || async {
            (count().await? == 1).then_some(())
        })
        .await;
        rustix::process::kill_process(rustix::process::Pid::from_child(&process), Signal::TERM)
            .unwrap();
        let output = process.wait_with_output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && log.contains("drain: drained"),
            "{example}: {log}"
        );
        assert_eq!(
            count().await,
            Some(0),
            "{example}: the endpoint must be removed before the process exits"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn renewals_need_no_quorum_and_leases_survive_its_loss() {
    let mut cluster = Cluster::start_with(Load::Light).await;
    cluster
        .put(0, "/v1/services/orders", &json!({"endpoints": []}))
        .await;
    let body = json!({"address": "127.0.0.1:1", "ttl": "5s"});
    let register = async |cluster: &Cluster, id: &str| {
        let request = cluster
            .client
            .put(cluster.nodes[0].admin(&format!("{PATH}/{id}")))
            .header("raftgate-timeout", "1s");
        request.json(&body).send().await.unwrap().status()
    };
    let is_registered = async |cluster: &Cluster| register(cluster, "a").await.is_success();
    eventually("the feature level allows registrations", || async {
        is_registered(&cluster).await.then_some(())
    })
    .await;
    let log_index = async |cluster: &Cluster| {
        cluster.get(0, "/v1/cluster").await.unwrap()["lastLogIndex"]
            .as_u64()
            .unwrap()
    };
    let before = log_index(&cluster).await;
    for _ in 0..50 {
        assert_eq!(register(&cluster, "a").await, StatusCode::OK);
    }
    assert!(
        log_index(&cluster).await <= before + 2,
        "renewals are not logged"
    );

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    eventually("the quorum is gone", || async {
        (cluster.get(0, "/v1/cluster").await?["quorum"] == json!(false)).then_some(())
    })
    .await;
    // Keep renewing for longer than the endpoint's TTL.
    for _ in 0..6 {
        assert_eq!(register(&cluster, "a").await, StatusCode::OK);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(
        register(&cluster, "b").await,
        StatusCode::SERVICE_UNAVAILABLE
    );
    cluster.nodes[1].start();
    cluster.nodes[2].start();
    cluster.wait_ready(1).await;
    let index = log_index(&cluster).await;
    assert_eq!(register(&cluster, "a").await, StatusCode::OK);
    eventually("there is a leader again", || async {
        is_registered(&cluster).await.then_some(())
    })
    .await;
    let present = addresses(&cluster, 1).await.unwrap();
    assert_eq!(present, ["127.0.0.1:1"], "log index {index}");
    // Without further renewals, the lease expires.
    eventually("the lease ends", || async {
        addresses(&cluster, 1).await?.is_empty().then_some(())
    })
    .await;
}
