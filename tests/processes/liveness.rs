//! Tests `wait=live` and minimum revisions, including with a paused follower.

use reqwest::{Method, StatusCode};
use rustix::process::Signal;

use crate::harness::{Backend, Cluster, route};

#[tokio::test(flavor = "multi_thread")]
async fn a_write_with_wait_live_is_served_by_all_nodes_when_it_returns() {
    let backend = Backend::start("backend").await;
    let cluster = Cluster::start().await;
    cluster
        .put(0, "/v1/services/backend", &backend.service())
        .await;
    for number in 0..30 {
        let path = format!("/live/{number}");
        let write = format!("/v1/routes/r{number}?wait=live");
        let (status, body) = cluster
            .call(number % 3, Method::PUT, &write, &route(&path, "backend"))
            .await
            .unwrap();
        assert_eq!(status, StatusCode::CREATED, "{body}");
        assert_eq!(body["live"], true, "{body}");
        assert_eq!(body["members"].as_array().map(Vec::len), Some(3), "{body}");
        for node in &cluster.nodes {
            let response = cluster.client.get(node.proxy(&path)).send().await.unwrap();
            assert_eq!(
                response.status(),
                StatusCode::OK,
                "node {} right after the write returned",
                node.id
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_served_by_the_node_that_acknowledged_it() {
    let backend = Backend::start("backend").await;
    let cluster = Cluster::start().await;
    cluster
        .put(0, "/v1/services/backend", &backend.service())
        .await;
    // Use each node in turn, to cover both the leader and followers that forward the write.
    for number in 0..raftgate_testing::cases(60) as usize {
        let path = format!("/own/{number}");
        let name = format!("/v1/routes/r{number}");
        let request = || {
            cluster
                .client
                .get(cluster.nodes[number % 3].proxy(&path))
                .send()
        };
        cluster
            .put(number % 3, &name, &route(&path, "backend"))
            .await;
        assert_eq!(
            request().await.unwrap().status(),
            StatusCode::OK,
            "route {number} right after its PUT"
        );
        let (status, body) = cluster
            .call(number % 3, Method::DELETE, &name, &serde_json::Value::Null)
            .await
            .unwrap();
        assert_eq!((status, body.get("live")), (StatusCode::OK, None), "{body}");
        assert_eq!(
            request().await.unwrap().status(),
            StatusCode::NOT_FOUND,
            "route {number} right after its DELETE"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_follower_is_listed_as_not_live_after_a_second() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader(0).await;
    let paused = (leader + 1) % 3;
    cluster.nodes[paused].signal(Signal::STOP);
    let response = cluster
        .call(
            leader,
            Method::PUT,
            "/v1/routes/r?wait=live",
            &route("/r", "none"),
        )
        .await;
    cluster.nodes[paused].signal(Signal::CONT);
    let (status, body) = response.unwrap();
    assert_eq!(status, StatusCode::CREATED, "{body}");
    assert_eq!(body["live"], false, "{body}");
    for member in body["members"].as_array().unwrap() {
        let is_paused = member["id"] == cluster.nodes[paused].id;
        assert_eq!(member["live"], !is_paused, "{body}");
        // The second counts from the follower's last response, which only the leader has seen.
        let silence = member["reason"].as_str().map(|reason| {
            let seconds = reason.strip_prefix("no response for ").expect(reason);
            seconds.trim_end_matches(" s").parse::<u64>().unwrap()
        });
        assert_eq!(silence.is_some(), is_paused, "{body}");
        assert_ne!(silence, Some(0), "{body}");
    }
    // The resumed follower catches up, and the next write is live everywhere.
    cluster
        .wait_agreement(&[0, 1, 2], body["revision"].as_u64().unwrap())
        .await;
    let (_, body) = cluster
        .call(
            paused,
            Method::PUT,
            "/v1/routes/r2?wait=live",
            &route("/r2", "none"),
        )
        .await
        .unwrap();
    assert_eq!(body["live"], true, "{body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_waits_for_a_minimum_revision() {
    let cluster = Cluster::start().await;
    for number in 0..20 {
        let revision = cluster
            .put(
                number % 3,
                &format!("/v1/routes/r{number}"),
                &route("/r", "none"),
            )
            .await;
        let reader = (number + 1) % 3;
        let url = cluster.nodes[reader].admin("/v1/table?consistency=local");
        let response = cluster
            .client
            .get(url)
            .header("raftgate-min-revision", revision.to_string())
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        let served: u64 = response.headers()["raftgate-revision"]
            .to_str()
            .unwrap()
            .parse()
            .unwrap();
        assert!(served >= revision, "{served} is older than {revision}");
    }
    let url = cluster.nodes[0].admin("/v1/table?consistency=local");
    let future = cluster
        .client
        .get(&url)
        .header("raftgate-min-revision", "1000000")
        .header("raftgate-timeout", "200ms");
    assert_eq!(
        future.send().await.unwrap().status(),
        StatusCode::SERVICE_UNAVAILABLE
    );
    let foreign = cluster
        .client
        .get(&url)
        .header("raftgate-min-revision", "1")
        .header("raftgate-cluster", "another");
    assert_eq!(foreign.send().await.unwrap().status(), StatusCode::CONFLICT);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graceful_stop_hands_over_and_exits_with_zero() {
    let mut cluster = Cluster::start_steady(crate::harness::Load::Cluster).await;
    let leader = cluster.leader(0).await;
    cluster
        .put(leader, "/v1/routes/r", &route("/r", "none"))
        .await;
    assert_eq!(
        cluster.nodes[leader].stop(),
        Some(0),
        "{}",
        cluster.nodes[leader].log()
    );
    let other = (leader + 1) % 3;
    cluster
        .put(other, "/v1/routes/r2", &route("/r2", "none"))
        .await;
    let log = cluster.nodes[leader].log();
    assert!(log.contains("handing leadership over"), "{log}");
}
