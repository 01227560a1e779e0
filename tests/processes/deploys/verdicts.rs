//! Tests the verdict of `deploy -- COMMAND` on each restarted endpoint.

use super::restarts::{await_begin, paused_deploy};
use super::*;
use crate::harness::{Traffic, expect_body, wait_for_responses};

/// Runs a deploy whose first restart gives `app` a version that responds with `status`, and expects harm.
async fn deploy_harm(cluster: &Cluster, app: &App, status: u16, flags: &str, parts: &[&str]) {
    let (deploy, done) = paused_deploy(cluster, flags);
    let restart = async {
        await_begin(&done(app)).await;
        app.state.status.store(status, SeqCst);
        std::fs::write(done(app), "").unwrap();
    };
    tokio::join!(cluster.says(&deploy, 4, parts), restart);
}

async fn traffic_at(cluster: &Cluster, index: usize) -> [Traffic; 1] {
    let traffic = [Traffic::start(
        cluster.nodes[index].proxy("/page"),
        expect_body("ok"),
    )];
    wait_for_responses(&traffic, 50).await;
    traffic
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_fails_or_refuses_requests_is_taken_out_before_the_next_turn() {
    let cluster = Cluster::start().await;
    let mut apps = [App::start().await, App::start().await];
    apps.sort_by_key(|app| app.address.clone());
    let [first, second] = &apps;
    cluster.shop(&[first, second], json!({})).await;
    // The node that runs the deploy sees none of these requests.
    let traffic = traffic_at(&cluster, 2).await;
    for (status, harm) in [
        (500, "has failed"),
        (404, "has refused"),
        (302, "or redirected"),
    ] {
        let parts = [harm, "it is drained, and stays out of use", "0 of 2"];
        deploy_harm(&cluster, first, status, "--verify=25s", &parts).await;
        let count = first.requests();
        wait_for_responses(&traffic, 10).await;
        assert_eq!(first.requests(), count);
    }
    first.state.status.store(200, SeqCst);
    cluster
        .says(
            "deploy shop -- true",
            0,
            &["watching the requests", "is deployed"],
        )
        .await;
    cluster.await_view(0, "marks", json!([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_is_ejected_at_its_first_failure_has_done_harm() {
    let cluster = Cluster::start_single("").await;
    let mut apps = [App::start().await, App::start().await];
    apps.sort_by_key(|app| app.address.clone());
    let spec = json!({"healthCheck": {"passive": {"consecutiveErrors": 1}}});
    cluster.shop(&[&apps[0], &apps[1]], spec).await;
    let _traffic = traffic_at(&cluster, 0).await;
    deploy_harm(
        &cluster,
        &apps[0],
        503,
        "--verify=3s",
        &["has become ejected"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_endpoint_stays_in_use_but_fails_each_deploy() {
    let cluster = Cluster::start_single("").await;
    let app = App::start().await;
    cluster.shop(&[&app], json!({})).await;
    let _traffic = traffic_at(&cluster, 0).await;
    for (status, harm) in [
        (404, "has refused"),
        (404, "has refused"),
        (500, "has failed"),
        (500, "has failed"),
    ] {
        deploy_harm(
            &cluster,
            &app,
            status,
            "--verify=25s",
            &[harm, "it stays in use"],
        )
        .await;
        cluster.await_view(0, "marks", json!([])).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_responds_only_to_its_probe_has_done_harm() {
    let cluster = Cluster::start_single("").await;
    let app = App::start().await;
    cluster.shop(&[&app], json!({})).await;
    let [traffic] = traffic_at(&cluster, 0).await;
    traffic.finish().await;
    let (deploy, done) = paused_deploy(&cluster, "--verify=4s");
    let restart = async {
        await_begin(&done(&app)).await;
        let requests = [0; 3].map(|index| cluster.send(index, "/held"));
        cluster.await_view(0, "waiting", json!(3)).await;
        std::fs::write(done(&app), "").unwrap();
        requests
    };
    let parts = ["has responded to none of 3 requests"];
    let (_, requests) = tokio::join!(cluster.says(&deploy, 4, &parts), restart);
    requests.iter().for_each(JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_have_never_succeeded_do_not_stop_a_deploy() {
    let cluster = Cluster::start_single("").await;
    let app = App::start().await;
    cluster.shop(&[&app], json!({})).await;
    let [traffic] = traffic_at(&cluster, 0).await;
    traffic.finish().await;
    let (deploy, done) = paused_deploy(&cluster, "--verify=3s");
    let restart = async {
        await_begin(&done(&app)).await;
        let requests = Vec::from_iter((0..30).map(|_| cluster.send(0, "/missing")));
        cluster.await_view(0, "waiting", json!(30)).await;
        std::fs::write(done(&app), "").unwrap();
        for request in requests {
            assert_eq!(request.await.unwrap(), 404);
        }
    };
    tokio::join!(
        cluster.says(&deploy, 0, &["0 of 30", "is deployed"]),
        restart
    );
}
