//! Tests the prediction of changes, and the report of harmful ones, under traffic.

mod shop;

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use self::shop::with_tcp_listeners;
pub(crate) use self::shop::{BRISK, Shop};
use crate::harness::{Cluster, eventually};

/// The dangerous changes, each with its command, its warning and its problem.
const MISTAKES: [(&str, &str, &str); 6] = [
    (
        "delete route api",
        "Route api would get no more requests",
        "go to Route site instead of Route api",
    ),
    (
        "apply -f all.yaml",
        "Route api would get no more requests",
        "go to Route all instead of Route api",
    ),
    (
        "apply -f office.yaml",
        "may be refused by Policy office",
        "get 403 from Policy office",
    ),
    (
        "apply -f everywhere.yaml",
        "would get 401 from Policy everywhere",
        "get 401 from Policy everywhere",
    ),
    (
        "apply -f typo.yaml",
        "would get 404: Route site no longer matches",
        "get 404, because no route matches",
    ),
    (
        "apply -f wrong.yaml --prune",
        "would get 404: Route api is deleted",
        "get 404, because no route matches",
    ),
];

const TCP_MISTAKE: (&str, &str, &str) = (
    "delete tcproute db",
    "of the connections to listener db would be closed",
    "are closed",
);

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_is_predicted_reported_and_dismissed() {
    let mut shop = Shop::start(Cluster::start().await, BRISK).await;
    for (command, warning, _) in MISTAKES {
        let output = shop.succeed(&format!("{command} --dry-run --impact")).await;
        let effect = warning.replace(
            "Route api would get no more requests",
            "takes them from Route api",
        );
        assert!(
            output.contains(&effect)
                && output.contains("3 of 3 nodes")
                && !output.contains("SECRET"),
            "{command}: {output}"
        );
    }
    for (command, code, part) in [
        (
            "diff -f typo.yaml --max-harm 1%",
            4,
            "GET shop.test/api/orders/00000",
        ),
        ("diff -f typo.yaml --max-harm 100%", 3, "would get 404"),
        (
            "diff -f all.yaml --max-harm 100%",
            4,
            "would lose a guard of Policy keys: Route admin",
        ),
        (
            "diff -f all.yaml",
            3,
            "Route \"api\": gets no request: Route \"all\" matches all its paths",
        ),
        ("diff -f wrong.yaml --max-harm 0", 3, "+ endpoints:"),
        ("apply -f typo.yaml --impact", 1, "need --dry-run"),
    ] {
        let (found, output) = shop.run(command).await;
        assert!(
            found == Some(code) && output.contains(part),
            "{command}: {found:?} {output}"
        );
    }
    shop.make(MISTAKES[1]).await;

    // A write through the API is noticed too, and a dismissal holds on every node.
    let office = json!({"listeners": ["*"], "addresses": {"allow": ["10.0.0.0/8"]}});
    let revision = shop.cluster.put(1, "/v1/policies/office", &office).await;
    shop.prints(
        "status",
        "of the requests to shop.test get 403 from Policy office",
    )
    .await;
    shop.prints("top", "% gateway").await;
    assert_eq!(shop.run("status --check").await.0, Some(0));
    assert_eq!(shop.run("status --check --notices").await.0, Some(1));
    let harmed = async |shop: &Shop| {
        let metrics = shop
            .cluster
            .client
            .get(shop.cluster.nodes[2].admin("/metrics"))
            .send()
            .await;
        !metrics
            .unwrap()
            .text()
            .await
            .unwrap()
            .contains("raftgate_harmed_requests 0")
    };
    eventually("the alert's metric rises", async || {
        harmed(&shop).await.then_some(())
    })
    .await;
    let too_little = json!({"revision": revision, "expectedShare": 0.1});
    assert_eq!(
        shop.cluster
            .call(0, Method::POST, "/v1/dismissals", &too_little)
            .await
            .unwrap()
            .0,
        200
    );
    shop.prints("status", "notice:").await;
    shop.succeed(&format!("dismiss {revision}")).await;
    shop.prints("status", "no problems").await;
    eventually("the alert's metric falls", async || {
        (!harmed(&shop).await).then_some(())
    })
    .await;

    shop.cluster.nodes[2].kill();
    shop.prints("diff -f typo.yaml --impact", "node 3 is not included")
        .await;
    shop.prints(
        "diff -f typo.yaml --max-harm 100%",
        "cannot be checked: node 3",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_work_raises_nothing_and_shapes_can_be_switched_off() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    for number in 0..8 {
        shop.work(number).await;
    }
    // This is reported after all earlier revisions have been checked.
    shop.make(MISTAKES[4]).await;
    shop.cluster.write(
        "unused.yaml",
        "{kind: Policy, name: unused, spec: {appliesTo: {paths: [/admin]}, authentication: \
         {apiKey: {}}}}",
    );
    let output = shop.succeed("apply --strict -f unused.yaml").await;
    assert!(output.contains("applies to nothing yet"), "{output}");

    let file = shop.cluster.nodes[0].config_file();
    std::fs::write(
        &file,
        format!(
            "shapes = false\n{}",
            std::fs::read_to_string(&file).unwrap()
        ),
    )
    .unwrap();
    shop.cluster.nodes[0].signal(rustix::process::Signal::HUP);
    shop.prints(
        "diff -f typo.yaml --max-harm 1%",
        "--max-harm cannot be checked: node 1: its file has `shapes = false`",
    )
    .await;
    assert!(
        shop.succeed("apply -f typo.yaml")
            .await
            .contains("was not fully predicted")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_repeated_mistake_is_reported_and_each_revision_has_its_own_hosts() {
    let mut shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    shop.succeed("route set blog --host blog.test --path /blog --to site")
        .await;
    let (http, url) = (
        shop.cluster.client.clone(),
        shop.cluster.nodes[0].proxy("/blog"),
    );
    shop.traffic.spawn(async move {
        loop {
            let _ = http.get(&url).header("host", "blog.test").send().await;
            tokio::time::sleep(BRISK).await;
        }
    });
    let blog_requests = async || shop.impact("/v1/routes/blog").await?["requests"].as_u64();
    eventually("the blog is busy", async || {
        blog_requests().await.filter(|count| *count >= 100)
    })
    .await;
    // The share in a warning is that of the hosts which it names.
    shop.prints(
        "apply -f wrong.yaml --prune --dry-run --impact",
        "Route blog is deleted",
    )
    .await;
    let url = shop.cluster.nodes[0].admin("/v1/config?prune=true&dryRun=true&impact=5m");
    let pruned = shop
        .cluster
        .client
        .put(url)
        .json(&json!({"items": [{"kind": "Service", "name": "other", "spec": {}}]}))
        .send()
        .await;
    let pruned = pruned.unwrap().text().await.unwrap();
    assert!(
        pruned.contains("100% of the requests to blog.test would get 404"),
        "{pruned}"
    );

    shop.make(MISTAKES[2]).await;
    shop.make(MISTAKES[2]).await;

    shop.succeed("delete route blog --yes").await;
    let of_blog = format!(
        "Since revision {}, 100% of the requests to blog.test get 404",
        shop.revision().await
    );
    shop.prints("status", &of_blog).await;
    shop.succeed("delete route site --yes").await;
    let status = shop.prints("status", "to shop.test get 404").await;
    assert!(status.contains(&of_blog), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_count_like_requests() {
    let cluster = with_tcp_listeners(1).await;
    let mut shop = Shop::start(cluster, BRISK).await;
    shop.connect(BRISK).await;
    shop.prints("top", "TCP db").await;
    shop.prints("describe tcproute db", "in use").await;
    shop.make(TCP_MISTAKE).await;
    let ports = shop.cluster.get(0, "/v1/ports").await.unwrap();
    assert_eq!(
        ports["nodes"][0]["fileListeners"][1]["protocol"], "TCP",
        "{ports}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn some_mistakes_need_no_traffic_and_a_team_sees_only_its_own() {
    let mut shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    shop.cluster.write(
        "files.yaml",
        "{kind: Service, name: files, spec: {files: {root: www}}}",
    );
    shop.prints(
        "apply -f files.yaml --dry-run",
        "no node has `files.roots.www`",
    )
    .await;
    let rest = "{kind: Route, name: rest, spec: {hostnames: [shop.test], rules: [{matches: \
                [{path: {type: PathTemplate, value: '/{*rest}'}}], backendRefs: [site], bypasses: [keys]}]}}";
    shop.cluster.write("rest.yaml", rest);
    let output = shop
        .prints(
            "apply -f rest.yaml --dry-run",
            r#"Route "api": gets no request: Route "rest""#,
        )
        .await;
    assert!(!output.contains(r#"Route "site": gets no"#), "{output}");
    shop.cluster
        .put(0, "/v1/listeners/web", &json!({"port": 8000}))
        .await;
    shop.prints("status", "Listener web is NotAllowed on all nodes")
        .await;
    assert!(
        !shop
            .succeed("apply -f wrong.yaml --prune --dry-run")
            .await
            .contains("the prune deletes")
    );
    shop.succeed("route set more --host more.test --to 127.0.0.1:1")
        .await;
    let (code, output) = shop.run("apply -f wrong.yaml --prune --strict").await;
    assert!(
        code == Some(1) && output.contains("the prune deletes 10 of 10 resources"),
        "{output}"
    );

    let token = |output: String| {
        output
            .split_whitespace()
            .find(|word| word.starts_with("rgt_"))
            .unwrap()
            .into()
    };
    shop.cluster.environment = vec![("RAFTGATE_TOKEN", token(shop.succeed("access init").await))];
    shop.succeed(
        "account set team --role editor --prefix team- --host shop.test/api/orders --network \
         127.0.0.0/8",
    )
    .await;
    shop.cluster.environment = vec![(
        "RAFTGATE_TOKEN",
        token(shop.succeed("token create team").await),
    )];
    let team = "{kind: Service, name: team-s, spec: {endpoints: ['127.0.0.1:1']}}\n---\n{kind: \
                Route, name: team-r, spec: {hostnames: [shop.test], rules: [{matches: [{path: \
                /api/orders}], backendRefs: [team-s]}]}}";
    shop.cluster.write("team.yaml", team);
    let (_, output) = shop.run("apply -f team.yaml --dry-run --impact").await;
    assert!(
        output.contains("100%  would move from a Service outside your scope to Service team-s"),
        "{output}"
    );
    assert!(
        !output.contains("api") && !output.contains("GET"),
        "{output}"
    );
    assert!(shop.run("dismiss 4").await.1.contains("403"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and script"]
async fn a_terminal_asks_and_a_confirmed_change_raises_nothing() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let typed = |word, command| format!("echo {word} | on_terminal raftgate {command}");
    let asked = ["would get no more requests", "Type \"yes\""];
    shop.cluster
        .expect(&typed("no", "delete route api"), 1, &asked)
        .await;
    shop.cluster
        .expect(&typed("no", "route set api --to next"), 0, &["!Type"])
        .await;
    shop.cluster
        .expect(&typed("yes", "delete route api"), 0, &asked)
        .await;
    shop.make(MISTAKES[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn each_mistake_is_reported_at_ten_requests_a_second() {
    let pause = Duration::from_millis(98);
    let mut shop = Shop::start(with_tcp_listeners(3).await, pause).await;
    shop.connect(pause).await;
    for mistake in [TCP_MISTAKE].into_iter().chain(MISTAKES) {
        shop.make(mistake).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_mistake_is_still_reported_without_a_quorum() {
    let mut shop = Shop::start(Cluster::start().await, BRISK).await;
    shop.succeed("apply -f office.yaml --yes --wait").await;
    shop.prints("status", MISTAKES[2].2).await;
    shop.cluster.nodes[1..]
        .iter_mut()
        .for_each(|node| node.kill());
    shop.prints("status", "has no quorum").await;
    shop.prints("status", MISTAKES[2].2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn fifteen_minutes_of_ordinary_work_raise_nothing() {
    let shop = Shop::start(Cluster::start().await, Duration::from_millis(9)).await;
    let mut interval = tokio::time::interval(Duration::from_millis(4_500));
    for number in 0..200 {
        interval.tick().await;
        shop.work(number).await;
        let status = shop.succeed("status").await;
        assert!(!status.contains("notice:"), "{status}");
    }
}
