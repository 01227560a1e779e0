//! Tests the `Host` of probes, and the refusals that only a new version gives.

use http::HeaderMap;

use super::restarts::{await_begin, paused_deploy};
use super::*;

/// Starts a backend that responds with 400 to all hosts except one, and has no page at `/`.
async fn allowing(host: &'static str) -> Backend {
    let respond = async move |uri: Uri, headers: HeaderMap| match uri.path() {
        _ if headers["host"] != host => StatusCode::BAD_REQUEST,
        "/" => StatusCode::NOT_FOUND,
        _ => StatusCode::OK,
    };
    Backend::serve("127.0.0.1:0", Router::new().fallback(respond)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_has_the_host_that_the_route_gives_to_requests() {
    let cluster = Cluster::start_single("").await;
    let [public, inner] = [allowing("shop.test").await, allowing("inner.test").await];
    let rewrite = json!([{"type": "URLRewrite", "urlRewrite": {"hostname": "inner.test"}}]);
    for (filters, right, wrong) in [(json!([]), &public, &inner), (rewrite, &inner, &public)] {
        cluster.put(0, "/v1/services/shop", &json!({})).await;
        let rule = json!({"filters": filters, "backendRefs": [{"name": "shop"}]});
        let route = json!({"hostnames": ["shop.test"], "rules": [rule]});
        cluster.put(0, "/v1/routes/shop?wait=live", &route).await;
        let deploy =
            |to: &Backend| format!("deploy shop --to {} --check /up --verify=1s", to.address);
        cluster
            .says(
                &format!("{} --ready 1s", deploy(wrong)),
                1,
                &["GET /up: status 400"],
            )
            .await;
        cluster.says(&deploy(right), 0, &[]).await;
        cluster
            .says("deploy shop --check /up -- true", 0, &[])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_accepts_only_the_refusals_of_the_former_version() {
    let cluster = Cluster::start().await;
    let [old, new] = [allowing("shop.test").await, allowing("shop.test").await];
    let wrong = allowing("staging.test").await;
    cluster.put(0, "/v1/services/shop", &old.service()).await;
    cluster
        .put(0, "/v1/routes/shop?wait=live", &route("/", "shop"))
        .await;
    // The route names no host, and the node that runs the deploy gets no request.
    for (host, status) in [
        ("shop.test", 200),
        ("staging.test", 400),
        ("staging.test", 400),
    ] {
        let request = cluster
            .client
            .get(cluster.nodes[2].proxy("/page"))
            .header("host", host);
        assert_eq!(request.send().await.unwrap().status(), status);
    }
    let body = json!({"addresses": [old.address]});
    eventually("the node has recorded the request", || async {
        let call = cluster.call(0, reqwest::Method::POST, "/v1/services/shop/probes", &body);
        (call.await?.1["endpoints"][0]["host"] == "shop.test").then_some(())
    })
    .await;
    let parts = ["GET / for host shop.test: status 400, but the former version gives 404"];
    cluster
        .says(
            &format!("deploy shop --to {} --ready 1s", wrong.address),
            1,
            &parts,
        )
        .await;
    cluster
        .says(
            &format!("deploy shop --to {} --verify=1s", new.address),
            0,
            &[],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_accepts_only_the_refusals_from_before_it() {
    let cluster = Cluster::start_single("").await;
    let app = App::start().await;
    cluster.shop(&[&app], json!({})).await;
    for (before, after, code) in [(200, 400, 1), (404, 400, 1), (401, 401, 0), (400, 200, 0)] {
        app.state.root_status.store(before, SeqCst);
        let (deploy, done) = paused_deploy(&cluster, "--ready 1s");
        let restart = async {
            await_begin(&done(&app)).await;
            app.state.root_status.store(after, SeqCst);
            std::fs::write(done(&app), "").unwrap();
        };
        let (output, ()) = tokio::join!(cluster.says(&deploy, code, &[]), restart);
        assert_eq!(
            output.contains("but the former version gives"),
            code == 1,
            "{output}"
        );
    }
}
