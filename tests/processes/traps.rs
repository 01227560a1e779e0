//! Tests that the program speaks up when a valid command has a surprising effect.

use std::fs;

use rustix::process::Signal;

use crate::harness::Cluster;
use crate::impact::{BRISK, Shop};
use crate::verify::expect;

#[tokio::test(flavor = "multi_thread")]
async fn advice_fails_only_lint_and_can_be_dismissed() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    shop.cluster.write(
        "dav.yaml",
        "{kind: Policy, name: dav, spec: {access: {allow: [{methods: [propfnd]}]}}}",
    );
    shop.cluster.write(
        "keys.yaml",
        "{kind: Policy, name: keys, spec: {authentication: {apiKey: {}}, appliesTo: {exceptPaths: \
         [/admin/health]}}}",
    );
    let advice = "advice: Policy dav: PROPFND is not";
    expect(
        &shop,
        &[
            ("lint", 0, "no advice"),
            ("lint -f dav.yaml", 3, advice),
            ("apply -f dav.yaml --strict", 0, advice),
            ("status --check", 0, ""),
            ("lint", 3, advice),
            ("dismiss unknown policy/dav", 1, "unknown-method"),
            ("dismiss any-consumer policy/dav", 1, "has no advice"),
            ("dismiss unknown-method policy/dav", 0, "dismissed"),
            ("lint", 0, "no advice"),
            ("delete policy dav", 0, ""),
            ("apply -f dav.yaml", 0, advice),
            ("lint", 3, advice),
        ],
    )
    .await;
    let open = shop.succeed("lint --open").await;
    assert!(
        open.contains("Route api") && !open.contains("admin"),
        "{open}"
    );
    expect(
        &shop,
        &[
            ("apply -f keys.yaml --yes", 0, ""),
            ("lint --open", 0, "/admin/health"),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_name_their_surprising_effects() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    for enabled in [true, false] {
        let spec = format!(
            "{{enabled: {enabled}, apiKeys: [{{name: ci, key: Zr8sLq2vXw9pKd4nTy7bQm3c}}]}}"
        );
        shop.cluster.write(
            &format!("{enabled}.yaml"),
            &format!("{{kind: Consumer, name: acme, spec: {spec}}}"),
        );
    }
    shop.cluster.write(
        "two.yaml",
        "{kind: Service, name: two, spec: {endpoints: ['127.0.0.1:1', '127.0.0.1:2']}}",
    );
    shop.cluster.write(
        "keys.yaml",
        "{kind: Route, name: keys, spec: {hostnames: [shop.test], rules: [{matches: [{path: /b}], \
         preservePath: true, literalPath: true, backendRefs: [api]}]}}",
    );
    expect(
        &shop,
        &[
            ("apply -f true.yaml --strict", 0, ""),
            ("apply -f false.yaml --strict", 0, ""),
            ("apply -f true.yaml --strict", 0, ""),
            ("consumer revoke acme ci", 0, ""),
            ("apply -f true.yaml --yes", 1, "this key was revoked"),
            ("apply -f two.yaml -f keys.yaml", 0, ""),
            (
                "route set two --host two.test --to 127.0.0.1:3",
                1,
                "pass --yes",
            ),
            (
                "route set two --host two.test --to 127.0.0.1:3 --yes",
                0,
                "replaces all 2 endpoints",
            ),
            (
                "route set api --to 127.0.0.1:3 --dry-run",
                0,
                "Route \"admin\" and others use too",
            ),
            ("explain 127.0.0.1/admin -H Host:shop.test", 0, "keys"),
        ],
    )
    .await;
    assert!(
        !shop
            .succeed("route set two --to 127.0.0.1:4")
            .await
            .contains("and others use too")
    );
    for (path, status) in [("/b/a%5Cb", 200), ("/b/..%5Capi", 400), ("/api/a%5Cb", 400)] {
        let request = shop
            .cluster
            .client
            .get(shop.cluster.nodes[0].proxy(path))
            .header("host", "shop.test");
        assert_eq!(request.send().await.unwrap().status(), status, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_an_incomplete_reload_and_a_hidden_balancer() {
    check_status().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn status_names_a_lost_issuer() {
    check_status()
        .await
        .prints("status", "keys cannot be fetched")
        .await;
}

async fn check_status() -> Shop {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let node = &shop.cluster.nodes[0];
    let file = fs::read_to_string(node.config_file()).unwrap();
    for (line, status) in [
        ("nonsense", "reload was refused"),
        ("shutdown_delay = '60s'", "apply `shutdown_delay`"),
        ("", "no problems"),
    ] {
        fs::write(node.config_file(), format!("{line}\n{file}")).unwrap();
        node.signal(Signal::HUP);
        shop.prints("status", status).await;
        let (_, checked) = crate::admin_guards::check(&node.config_file(), &[]);
        assert_eq!(
            checked.contains("is shortened"),
            line.contains("60s"),
            "{checked}"
        );
    }
    shop.cluster.write(
        "inner.yaml",
        "{kind: Policy, name: inner, spec: {addresses: {allow: \
        [127.0.0.0/8]}, authentication: {jwt: [{issuer: 'http://127.0.0.1:1', audiences: [a]}]}}}",
    );
    shop.succeed("apply -f inner.yaml").await;
    shop.cluster
        .client
        .get(node.proxy("/"))
        .header("x-forwarded-for", "192.0.2.1")
        .send()
        .await
        .unwrap();
    shop.prints("status", "Policy inner may admit every client")
        .await;
    shop
}
