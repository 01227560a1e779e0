//! Tests `--verify` and `--undo-on-harm`, and the writes that meet a running trial.

use crate::harness::{Backend, Cluster, eventually};
use crate::impact::{BRISK, Shop};

pub(crate) async fn expect(shop: &Shop, steps: &[(&str, i32, &str)]) {
    for (command, code, part) in steps {
        let command = command.replace("LAST", &shop.revision().await.to_string());
        let (found, output) = shop.run(&command).await;
        assert!(
            found == Some(*code) && output.contains(part),
            "{command}: {found:?} {output}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn harm_is_shown_and_undone_unless_that_weakens_a_guard() {
    let mut shop = Shop::start(Cluster::start().await, BRISK).await;
    expect(
        &shop,
        &[
            (
                "route set api --to 127.0.0.1:1 --dry-run",
                0,
                "Service api would be updated",
            ),
            ("undo 1 --trial --detach --verify", 2, "remove --detach"),
            ("get routes --verify", 2, "creates no revision"),
            ("apply -f shop.yaml --verify", 0, "no new revision"),
            (
                "route set idle --host idle.test --to site --yes --verify=1s",
                0,
                "too few affected requests",
            ),
            (
                "route set api --to 127.0.0.1:1 --yes --undo-on-harm --verify 25s",
                4,
                "was undone by revision",
            ),
        ],
    )
    .await;
    shop.prints(
        &format!("verify {} --verify=1s", shop.revision().await),
        "no harm in",
    )
    .await;
    expect(
        &shop,
        &[
            (
                "apply -f office.yaml --undo-on-harm --verify=25s",
                4,
                "is still live. An undo would remove or weaken a guard of Policy office",
            ),
            ("verify LAST", 4, "now get 403 from Policy office"),
            ("verify LAST", 4, "  get 403\n"),
            ("dismiss LAST", 0, "dismissed"),
            ("verify LAST --verify=1s", 0, "its effect was accepted"),
            ("verify 999", 1, "does not exist"),
        ],
    )
    .await;
    shop.cluster.nodes[2].kill();
    expect(
        &shop,
        &[(
            "verify LAST --verify=1s",
            1,
            "the counts of node 3 are missing",
        )],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_trial_is_joined_and_the_old_file_aborts_it() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let start = "route set api --to next --trial --detach";
    for revert in [
        "apply -f shop.yaml",
        "apply -f shop.yaml --prune --kind route --kind policy",
    ] {
        expect(
            &shop,
            &[
                (start, 0, "trial started"),
                (start, 0, "already tries this change"),
                (&format!("{revert} --dry-run"), 0, "would be aborted"),
                (revert, 0, "was aborted, because this write keeps Route"),
            ],
        )
        .await;
        assert!(!shop.succeed("trial list").await.contains("running"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_endpoint_that_retries_hide_aborts_its_trial() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let working = &shop.cluster.get(0, "/v1/services/api").await.unwrap()["spec"]["endpoints"][0];
    shop.cluster.write(
        "api.yaml",
        &format!("{{kind: Service, name: api, spec: {{endpoints: [{working}, '127.0.0.1:1']}}}}"),
    );
    expect(
        &shop,
        &[(
            "apply -f api.yaml --trial=15s",
            4,
            "the new endpoint 127.0.0.1:1",
        )],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_purges_the_old_versions_pages() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let cluster = &shop.cluster;
    let page = || {
        cluster
            .client
            .get(cluster.nodes[0].proxy("/page"))
            .header("host", "shop.test")
            .send()
    };
    cluster.write(
        "cache.yaml",
        "{kind: Policy, name: cache, spec: {listeners: ['*'], cache: {forceTtl: 1h}}}",
    );
    shop.succeed("apply -f cache.yaml").await;
    eventually("a hit", || async {
        page().await.ok()?.headers().get("age").map(drop)
    })
    .await;

    let new = Backend::start("new").await;
    cluster.write(
        "site.yaml",
        &format!("{{kind: Service, name: site, spec: {}}}", new.service()),
    );
    shop.succeed("apply -f site.yaml --trial --detach").await;
    let trials = cluster.get(0, "/v1/trials").await.unwrap();
    shop.succeed(&format!(
        "trial promote {}",
        trials["items"][0]["id"].as_str().unwrap()
    ))
    .await;
    eventually("the new page", || async {
        page()
            .await
            .ok()?
            .text()
            .await
            .ok()?
            .contains("new")
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_caller_cannot_have_a_stricter_policy_undone() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let rule = |path: &str, policy: &str| {
        format!(
            "{{matches: [{{path: {path}}}], filters: [{{type: Policy, policy: {{name: \
             {policy}}}}}], backendRefs: [api]}}"
        )
    };
    let policies = "{kind: Policy, name: staff, spec: {addresses: {allow: [127.0.0.0/8, \
                    10.0.0.0/8]}}}, {kind: Policy, name: admins, spec: {addresses: {allow: \
                    [10.0.0.0/8]}}}";
    for policy in ["staff", "admins"] {
        let rules = [rule("/api", policy), rule("/other", "admins")].join(", ");
        shop.cluster.write(
            &format!("{policy}.yaml"),
            &format!(
                "[{policies}, {{kind: Route, name: api, spec: {{hostnames: [shop.test], rules: \
                 [{rules}]}}}}]"
            ),
        );
    }
    expect(
        &shop,
        &[
            ("apply -f staff.yaml", 0, "revision"),
            (
                "apply -f admins.yaml --undo-on-harm --verify=25s",
                4,
                "loses a guard of Policy \"admins\"",
            ),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verdict_shows_a_few_failures_and_an_undo() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    shop.succeed("route set new --host new.test --to 127.0.0.1:1")
        .await;
    let verify = format!("verify {} --verify=1s", shop.revision().await);
    let request = shop
        .cluster
        .client
        .get(shop.cluster.nodes[0].proxy("/"))
        .header("host", "new.test");
    assert_eq!(request.send().await.unwrap().status(), 502);
    expect(
        &shop,
        &[
            (&verify, 0, "1 of 1 sampled requests have new failures"),
            ("undo LAST", 0, "revision"),
            (&verify, 0, "it was undone by"),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verdict_names_a_service_that_never_responds() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    shop.succeed(&format!("route set api --to {address} --yes --wait"))
        .await;
    let url = shop.cluster.nodes[0].proxy("/api/search");
    let client = shop.cluster.client.clone();
    // A new backend may be slow at first, so further clients must keep arriving.
    let clients = tokio::spawn(async move {
        let mut waiting = tokio::task::JoinSet::new();
        let mut arrivals = tokio::time::interval(5 * BRISK);
        for _ in 0..300 {
            arrivals.tick().await;
            waiting.spawn(client.get(&url).header("host", "shop.test").send());
        }
    });
    expect(
        &shop,
        &[("verify LAST --verify=25s", 4, "from Service api")],
    )
    .await;
    clients.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revision_whose_clients_all_wait_is_not_verified() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    shop.succeed(&format!(
        "route set stuck --host stuck.test --to {address} --wait"
    ))
    .await;
    let mut waiting = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let request = shop.cluster.client.get(shop.cluster.nodes[0].proxy("/"));
        waiting.spawn(request.header("host", "stuck.test").send());
    }
    let command = format!("verify {} --verify=1s", shop.revision().await);
    let (code, output) = eventually("waiting requests", || async {
        let (code, output) = shop.run(&command).await;
        output.contains(" 20  have no").then_some((code, output))
    })
    .await;
    assert!(
        code == Some(1) && output.contains("20 of 20 sampled requests have no response yet"),
        "{code:?} {output}"
    );
}
