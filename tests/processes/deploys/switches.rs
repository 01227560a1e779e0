//! Tests `deploy --to`, and `--ready` and `--drain` on writes.

use reqwest::Method;

use super::*;
use crate::harness::{Traffic, expect_body, wait_for_responses};
use crate::requests::shows;

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_is_probed_judged_and_drained_on_all_nodes() {
    let cluster = Cluster::start().await;
    let [old, new] = [App::start().await, App::start().await];
    cluster.shop(&[&old], json!({})).await;
    let deploy = format!("deploy shop --to {}", new.address);
    new.state.root_status.store(503, SeqCst);
    cluster
        .says(
            &format!("{deploy} --ready 1s"),
            1,
            &["is not ready on nodes 1, 2, 3", "503"],
        )
        .await;
    // An application that redirects to HTTPS is ready, unless the user requires a path.
    new.state.root_status.store(301, SeqCst);
    cluster
        .says(&format!("{deploy} --ready 1s --check /"), 1, &["301"])
        .await;
    assert_eq!((cluster.table(0).await.unwrap().0, new.requests()), (2, 0));

    let held = old.hold(&cluster, 2).await;
    let traffic =
        [0, 1].map(|index| Traffic::start(cluster.nodes[index].proxy("/page"), expect_body("ok")));
    let finish = async {
        shows(
            &cluster,
            1,
            "endpoint list shop",
            &["former endpoint", "still has 1 request open"],
        )
        .await;
        cluster.says(&deploy, 1, &["is already deploying"]).await;
        assert_eq!(cluster.drain_state(&old).await, "draining");
        old.state.permits.add_permits(1);
    };
    let command = format!("{deploy} --verify=5s -o json");
    let (output, ()) = tokio::join!(
        cluster.says(&command, 0, &["ready on 3 of 3", "You can stop it."]),
        finish
    );
    let report: Value = serde_json::Deserializer::from_str(&output)
        .into_iter()
        .next()
        .unwrap()
        .unwrap();
    assert_eq!(
        (&report["revision"], &report["drained"][0]["state"]),
        (&json!(3), &json!("drained"))
    );
    assert_eq!(held.await.unwrap(), 200);
    let count = old.requests();
    wait_for_responses(&traffic, 10).await;
    assert_eq!(old.requests(), count);
    for traffic in traffic {
        assert_eq!(traffic.finish().await.1, Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_fails_requests_is_undone() {
    let cluster = Cluster::start_single("").await;
    let [old, new] = [App::start().await, App::start().await];
    cluster.shop(&[&old], json!({})).await;
    new.state.status.store(500, SeqCst);
    let traffic = [Traffic::start(
        cluster.nodes[0].proxy("/page"),
        expect_body("ok"),
    )];
    wait_for_responses(&traffic, 100).await;
    let output = cluster
        .says(
            &format!("deploy shop --to {} --verify=25s", new.address),
            4,
            &["was undone"],
        )
        .await;
    let is_drained = |app: &App| output.contains(&format!("{} is drained", app.address));
    assert!(is_drained(&new) && !is_drained(&old), "{output}");
    wait_for_responses(&traffic, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_ends_after_its_probe_is_undone_although_no_request_fails() {
    let cluster = Cluster::start_single("").await;
    let old = App::start().await;
    cluster
        .shop(&[&old], json!({"waitForEndpoint": "1m"}))
        .await;
    for has_request in [false, true] {
        let new = App::start().await;
        let deploy = format!("deploy shop --to {} --verify=3s", new.address);
        let crash = async {
            shows(&cluster, 0, "endpoint list shop", &[&new.address]).await;
            drop(new);
            if has_request {
                assert_eq!(cluster.send(0, "/page").await.unwrap(), 200);
            }
        };
        tokio::join!(cluster.says(&deploy, 4, &["was undone"]), crash);
    }
    let new = App::start().await;
    cluster.says("endpoint drain shop", 0, &[]).await;
    cluster
        .says(
            &format!("deploy shop --to {} --ready 1s", new.address),
            1,
            &["a mark keeps it out of use"],
        )
        .await;
    let waiting = cluster.send(0, "/page");
    cluster.await_view(0, "waiting", json!(1)).await;
    cluster
        .says(
            &format!("route set shop --to {} --drain", new.address),
            1,
            &["do not stop", "requests wait"],
        )
        .await;
    cluster.says("endpoint resume shop", 0, &[]).await;
    assert_eq!(waiting.await.unwrap(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_write_can_wait_and_says_what_may_be_stopped() {
    let cluster = Cluster::start_single("").await;
    let [old, new] = [App::start().await, App::start().await];
    cluster.shop(&[&old], json!({})).await;
    let [to_old, to_new] = [&old, &new].map(|app| format!("route set shop --to {}", app.address));
    let held = old.hold(&cluster, 0).await;
    let listed = [
        "revision 3 is live, but not drained",
        "a request from 127.",
        "to route shop",
        "--force",
    ];
    cluster
        .says(&format!("{to_new} --ready --drain --grace 0s"), 1, &listed)
        .await;
    cluster
        .says(
            &format!("deploy shop --to {} --grace 0s", new.address),
            1,
            &listed,
        )
        .await;
    cluster
        .says(
            &format!("endpoint drain shop http://{} --grace 0s", old.address),
            1,
            &["1 request at"],
        )
        .await;
    cluster
        .says(
            &format!("{to_new} --drain --grace 0s --force"),
            0,
            &["has cut 1 request", "You can stop it."],
        )
        .await;
    assert_eq!(held.await.unwrap(), 503);
    cluster
        .says("endpoint drain shop 127.0.0.1:1", 1, &["has no endpoint"])
        .await;

    cluster
        .put(0, "/v1/services/twin", &json!({"endpoints": [new.address]}))
        .await;
    let output = cluster
        .says(
            "undo 3 --ready --drain",
            0,
            &["ready on 1 of 1", "also listed by service twin"],
        )
        .await;
    assert!(!output.contains("You can stop"), "{output}");
    cluster
        .put(
            0,
            "/v1/services/shop",
            &json!({"endpoints": [{"address": old.address, "weight": 0}]}),
        )
        .await;
    cluster
        .says("describe service shop", 0, &["draining"])
        .await;
    for (command, code, part) in [
        (&*to_old, 0, "Service shop changed"),
        (&format!("{to_old} --drain"), 0, "nothing has changed"),
        (&format!("{to_old} --grace 1s"), 2, "need --drain"),
        (
            &format!("{to_old} --ready --dry-run"),
            2,
            "nothing to wait for",
        ),
        (&format!("{to_new} --check healthz"), 2, "a path such as"),
        (
            &format!("{to_new} --ready --without-node 1"),
            1,
            "at least one node",
        ),
        (
            "consumer key ada --wait --ready --drain",
            0,
            "live on 1 of 1",
        ),
        (
            "delete route shop --wait --drain --yes",
            0,
            "You can stop it.",
        ),
        ("endpoint set twin a --address 127.0.0.1:1", 0, "registered"),
        (
            "deploy twin --to 127.0.0.1:2 --wait --drain",
            1,
            "registered or discovered",
        ),
        (
            "endpoint delete twin a --drain",
            0,
            "127.0.0.1:1 is drained",
        ),
        ("deploy nothing --to 127.0.0.1:2", 1, "no service"),
    ] {
        cluster.says(command, code, &[part]).await;
    }
    cluster.put(0, "/v1/routes/shop", &route("/", "shop")).await;
    let path = "/v1/services/shop?ready=true&wait=drained";
    let (_, result) = cluster
        .call(0, Method::PUT, path, &json!({"endpoints": [new.address]}))
        .await
        .unwrap();
    assert_eq!(result["ready"]["endpoints"][0]["address"], new.address);
    assert_eq!(result["drain"]["state"], "drained");
    assert_eq!(result["drain"]["endpoints"][0]["address"], old.address);
    for (service, address, status) in [
        ("typo", "127.0.0.1:1", 404),
        ("shop", "http://127.0.0.1:1", 422),
    ] {
        let body = json!({"endpoints": [{"service": service, "address": address}]});
        assert_eq!(
            cluster
                .call(0, Method::POST, "/v1/drains", &body)
                .await
                .unwrap()
                .0,
            status
        );
    }
    cluster.says("delete service twin --yes", 0, &[]).await;
    let renamed = to_new.replace("127.0.0.1", "localhost");
    cluster
        .says(
            &format!("{renamed} --ready --drain"),
            0,
            &["also listed by service shop"],
        )
        .await;
    let secret =
        json!({"endpoints": [new.address], "credentials": {"headers": {"X-Key": "a-long-secret"}}});
    cluster.put(0, "/v1/services/shop", &secret).await;
    cluster
        .says(
            &format!("deploy shop --to {}", old.address),
            1,
            &["has credentials", "apply -f"],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_keeps_its_endpoint_in_use() {
    let cluster = Cluster::start_single("").await;
    let [old, new] = [App::start().await, App::start().await];
    cluster.shop(&[&old], json!({})).await;
    let start = format!(
        "route set shop --to {} --ready --trial --detach",
        new.address
    );
    let output = cluster.says(&start, 0, &["ready on 1 of 1"]).await;
    eventually("the trial runs", || async {
        (cluster.drain_state(&new).await == "inUse").then_some(())
    })
    .await;
    assert_eq!(cluster.drain_state(&old).await, "inUse");
    let promote = format!(
        "trial promote {} --wait --drain",
        output.lines().next().unwrap()
    );
    cluster
        .says(&promote, 0, &[&format!("{} is drained", old.address)])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_drains_and_probes_only_what_is_its_own() {
    let cluster = Cluster::start_single("").await;
    let foreign = App::start().await;
    cluster.shop(&[&foreign], json!({})).await;
    cluster
        .put(
            0,
            "/v1/services/a-wide",
            &json!({"endpoints": [foreign.address]}),
        )
        .await;
    let own = Backend::serve("127.0.0.2:0", Router::new()).await;
    let token = |output: String| {
        output
            .split_whitespace()
            .find(|word| word.starts_with("rgt_"))
            .unwrap()
            .to_owned()
    };
    let admin = token(cluster.says("access init", 0, &[]).await);
    let account = "account set a --role editor --prefix a- --network 127.0.0.2/32 --host a.test";
    cluster
        .says(&format!("--token {admin} {account}"), 0, &[])
        .await;
    let team = token(
        cluster
            .says(&format!("--token {admin} token create a"), 0, &[])
            .await,
    );
    let other = &foreign.address;
    for (command, code, part) in [
        (
            format!(
                "route set a-shop --host a.test --to {} --ready",
                own.address
            ),
            0,
            "ready on 1 of 1",
        ),
        (
            format!("deploy a-shop --to {other} --check /secret"),
            1,
            "scope.networks",
        ),
        ("endpoint drain a-shop".to_owned(), 0, "is drained"),
        ("endpoint drain shop".to_owned(), 1, "scope.prefixes"),
        ("endpoint resume shop".to_owned(), 1, "scope.prefixes"),
        (
            "deploy a-wide --check /secret -- true".to_owned(),
            1,
            "exceeds the scope",
        ),
    ] {
        cluster
            .says(&format!("--token {team} {command}"), code, &[part])
            .await;
    }
    for (path, body) in [
        (
            "/v1/drains?force",
            json!({"endpoints": [{"service": "shop", "address": other}]}),
        ),
        (
            "/v1/drains",
            json!({"endpoints": [{"service": "a-guess", "address": other}]}),
        ),
        (
            "/v1/services/shop/probes?check=/secret",
            json!({"addresses": [other]}),
        ),
        (
            "/v1/services/a-wide/probes?check=/secret",
            json!({"addresses": [other]}),
        ),
        (
            "/v1/services/a-shop/probes?check=/secret",
            json!({"addresses": [other]}),
        ),
    ] {
        let response = cluster
            .client
            .post(cluster.nodes[0].admin(path))
            .bearer_auth(&team)
            .json(&body)
            .send()
            .await;
        assert!(
            matches!(response.unwrap().status().as_u16(), 403 | 404),
            "{path}"
        );
    }
    assert_eq!(foreign.requests(), 0);

    let socket = cluster.path().join("unlisted.sock");
    let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    listener.set_nonblocking(true).unwrap();
    let command = format!(
        "--token {admin} route set shop --to unix:{} --ready 1s",
        socket.display()
    );
    cluster.says(&command, 1, &["files.sockets"]).await;
    assert!(listener.accept().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_is_undone_although_the_balancing_avoids_its_failing_endpoint() {
    let cluster = Cluster::start_single("").await;
    let [old, good, bad] = [App::start().await, App::start().await, App::start().await];
    bad.state.status.store(500, SeqCst);
    cluster.shop(&[&old], json!({})).await;
    let deploy = format!("deploy shop --to {} --to {}", good.address, bad.address);
    let traffic = async {
        loop {
            cluster.send(0, "/page").await.unwrap();
        }
    };
    tokio::select! {
        _ = cluster.says(&deploy, 4, &["harm:"]) => {}
        () = traffic => {}
    }
    let service = cluster.get(0, "/v1/services/shop").await.unwrap();
    assert_eq!(service["spec"]["endpoints"][0]["address"], old.address);
}
