//! Tests that the cluster completes drains, and the drains of harmful versions and of large services.

use reqwest::Method;
use rustix::process::Signal;

use super::*;
use crate::harness::{Traffic, expect_body, wait_for_responses};
use crate::requests::shows;

const MARK: &str = "/v1/services/shop/marks/all";

impl Cluster {
    /// Routes all requests to a backend whose event streams never end.
    async fn events(&self) -> Backend {
        let respond = async || {
            let events = futures_util::stream::pending::<std::io::Result<String>>();
            (
                [("content-type", "text/event-stream")],
                axum::body::Body::from_stream(events),
            )
        };
        let backend = Backend::serve("127.0.0.1:0", Router::new().fallback(respond)).await;
        self.put(0, "/v1/services/shop", &backend.service()).await;
        self.put(0, "/v1/routes/shop?wait=live", &route("/", "shop"))
            .await;
        backend
    }

    async fn open_stream(&self, index: usize) -> reqwest::Response {
        let request = self.client.get(self.nodes[index].proxy("/events"));
        let response = request
            .timeout(raftgate_testing::wait::TIMEOUT)
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 200);
        response
    }

    /// Sends a call that must succeed, and returns its response.
    async fn ok(&self, index: usize, method: Method, path: &str, body: Value) -> Value {
        let (status, response) = self.call(index, method, path, &body).await.unwrap();
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Starts a drain with one call, and returns its state.
    async fn start_drain(&self, index: usize, address: &str, query: &str) -> Value {
        let body = json!({"endpoints": [{"service": "shop", "address": address}]});
        self.ok(index, Method::POST, &format!("/v1/drains?{query}"), body)
            .await["state"]
            .take()
    }

    /// Waits until a node shows drains in these states.
    async fn await_drains(&self, index: usize, states: &[&str]) {
        eventually(&format!("the drains are {states:?}"), || async {
            let drains = self.get(index, "/v1/services/shop/drains").await?;
            let found = drains["endpoints"]
                .as_array()?
                .iter()
                .map(|endpoint| &endpoint["state"]);
            found.eq(states).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mark_with_a_drain_needs_no_further_call_and_every_client_sees_its_state() {
    let cluster = Cluster::start_single("").await;
    let backend = cluster.events().await;
    let stream = cluster.open_stream(0).await;
    cluster.await_drains(0, &[]).await;
    cluster.ok(0, Method::PUT, MARK, json!({})).await;
    cluster.await_drains(0, &["draining"]).await;
    cluster
        .says(
            "endpoint list shop",
            0,
            &["is not drained, and has 1 stream open"],
        )
        .await;
    cluster
        .ok(0, Method::PUT, &format!("{MARK}?drain=true"), json!({}))
        .await;
    stream.bytes().await.unwrap();
    cluster.await_drains(0, &["drained"]).await;
    let drained = format!("{} is drained", backend.address);
    cluster.says("endpoint list shop", 0, &[&drained]).await;
    cluster.says("endpoint resume shop", 0, &[]).await;
    cluster.await_drains(0, &[]).await;
    assert_eq!(cluster.get(0, "/v1/services/typo/drains").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_call_replaces_a_drain_which_ends_if_the_endpoint_is_used_again() {
    let cluster = Cluster::start_single("").await;
    let [old, new] = [App::start().await, App::start().await];
    cluster.shop(&[&old], json!({})).await;
    let held = old.hold(&cluster, 0).await;
    cluster.shop(&[&new], json!({})).await;
    assert_eq!(
        cluster.start_drain(0, &old.address, "grace=1h&force").await,
        "draining"
    );
    let drains = cluster.get(0, "/v1/services/shop/drains").await.unwrap();
    let endpoint = &drains["endpoints"][0];
    assert_eq!(
        (&endpoint["open"]["requests"], &endpoint["examples"]),
        (&json!(1), &json!([]))
    );
    cluster.shop(&[&old], json!({})).await;
    cluster.await_drains(0, &[]).await;

    cluster.shop(&[&new], json!({})).await;
    cluster.start_drain(0, &old.address, "grace=1h").await;
    cluster.start_drain(0, &old.address, "grace=2s&force").await;
    assert_eq!(held.await.unwrap(), 503);
    cluster.await_drains(0, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_drains_a_node_that_has_missed_the_call() {
    let mut cluster = Cluster::start().await;
    let backend = cluster.events().await;
    let leader = cluster.leader(0).await;
    let [paused, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let streams = [
        cluster.open_stream(paused).await,
        cluster.open_stream(other).await,
    ];
    cluster.nodes[paused].signal(Signal::STOP);
    cluster.ok(leader, Method::PUT, MARK, json!({})).await;
    assert_eq!(
        cluster
            .start_drain(leader, &backend.address, "grace=3s")
            .await,
        "unknown"
    );
    cluster.nodes[leader].kill();
    cluster.nodes[paused].signal(Signal::CONT);
    for stream in streams {
        stream.bytes().await.unwrap();
    }
    cluster.await_drains(other, &["unknown"]).await;
    cluster.nodes[leader].start();
    cluster.await_drains(other, &["drained"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_completes_its_part_and_does_not_call_that_drained() {
    let mut cluster = Cluster::start().await;
    let backend = cluster.events().await;
    let stream = cluster.open_stream(0).await;
    cluster.ok(0, Method::PUT, MARK, json!({})).await;
    assert_eq!(
        cluster.start_drain(0, &backend.address, "grace=5s").await,
        "draining"
    );
    // This read ensures that the node has the stored drain.
    cluster.await_drains(0, &["draining"]).await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    stream.bytes().await.unwrap();
    cluster.await_drains(0, &["unknown"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_was_undone_is_drained() {
    for (command, parts, status) in [
        (
            "deploy shop",
            ["do not stop the new version", "1 request at"],
            500,
        ),
        (
            "deploy shop --force",
            ["has cut 1 request", "You can stop it."],
            503,
        ),
        (
            "route set shop --undo-on-harm --drain --force",
            ["has cut 1 request", "You can stop it."],
            503,
        ),
    ] {
        let cluster = Cluster::start_single("").await;
        let [old, new] = [App::start().await, App::start().await];
        // A request that begins before the deploy is certain to be open at its undo.
        cluster.shop(&[&new], json!({})).await;
        let held = new.hold(&cluster, 0).await;
        cluster.shop(&[&old], json!({})).await;
        new.state.status.store(500, SeqCst);
        let traffic = [Traffic::start(
            cluster.nodes[0].proxy("/page"),
            expect_body("ok"),
        )];
        wait_for_responses(&traffic, 100).await;
        let command = format!("{command} --to {} --verify=25s --grace 1s", new.address);
        let output = cluster.says(&command, 4, &parts).await;
        assert!(
            output.contains("was undone")
                && !output.contains(&format!("{} is drained", old.address)),
            "{output}"
        );
        assert_eq!(
            output.contains("You can stop it"),
            status == 503,
            "{output}"
        );
        new.state.permits.add_permits(1);
        assert_eq!(held.await.unwrap(), status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_version_of_an_aborted_trial_is_drained() {
    let check = async |command: &str| {
        let cluster = Cluster::start_single("").await;
        let [old, new] = [App::start().await, App::start().await];
        cluster.shop(&[&old], json!({})).await;
        let abort = async {
            eventually("the trial runs", || async {
                (cluster.drain_state(&new).await == "inUse").then_some(())
            })
            .await;
            let trials = cluster.get(0, "/v1/trials").await.unwrap();
            let id = trials["items"][0]["id"].as_str().unwrap();
            cluster.says(&format!("trial abort {id}"), 0, &[]).await;
        };
        let command = format!("{command} --to {} --trial=1h", new.address);
        let drained = format!("{} is drained", new.address);
        let parts = ["nothing was changed", &drained];
        let (output, ()) = tokio::join!(cluster.says(&command, 4, &parts), abort);
        assert!(!output.contains(&old.address), "{output}");
    };
    tokio::join!(check("deploy shop"), check("route set shop --drain"));
}

#[tokio::test(flavor = "multi_thread")]
async fn all_endpoints_of_the_largest_service_are_drained() {
    let cluster = Cluster::start().await;
    let [old, new] = [App::start().await, App::start().await];
    cluster.shop(&[&old], json!({})).await;
    let held = old.hold(&cluster, 2).await;
    // These addresses get no request, and sort before the busy one.
    let unused = (1..10_000).map(|port| format!("127.0.0.10:{port}"));
    let large = json!({"endpoints": Vec::from_iter(unused.chain([old.address.clone()]))});
    cluster.put(0, "/v1/services/shop", &large).await;
    let deploy = format!("deploy shop --to {} --verify=1s --grace 0s", new.address);
    let busy = format!("1 request at {}", old.address);
    let output = cluster
        .says(&deploy, 1, &["is live, but not drained", &busy])
        .await;
    assert!(!output.contains("nothing was applied"), "{output}");
    old.state.permits.add_permits(1);
    assert_eq!(held.await.unwrap(), 200);
    // The repeated command drains the endpoints of a revision, which it does not name.
    let output = cluster.says(&deploy, 0, &[]).await;
    assert_eq!(output.matches("You can stop it.").count(), 10_000);

    cluster.put(0, "/v1/services/shop", &large).await;
    let output = cluster.says("endpoint drain shop", 0, &[]).await;
    assert_eq!(output.matches("You can stop it;").count(), 10_000);
    shows(
        &cluster,
        1,
        "endpoint list shop",
        &[&format!("{} is drained", old.address)],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_service_drains_it_although_its_route_is_already_gone() {
    let cluster = Cluster::start_single("").await;
    let backend = cluster.events().await;
    let stream = cluster.open_stream(0).await;
    cluster.says("delete route shop --yes --wait", 0, &[]).await;
    let drained = format!("{} is drained", backend.address);
    cluster
        .says(
            "delete service shop --yes --drain --grace 1s",
            0,
            &[&drained],
        )
        .await;
    // The request's own time limit would also end the stream.
    assert!(!stream.bytes().await.is_err_and(|error| error.is_timeout()));
}
