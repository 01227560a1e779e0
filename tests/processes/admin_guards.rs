//! Tests the safeguards of the admin API and the command line against a real node.

use std::fs;
use std::path::Path;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;

use crate::harness::{Backend, Cluster, bare, eventually, route};

async fn single_node(more_config: &str) -> Cluster {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single("guards", more_config);
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    cluster
}

pub(crate) fn check(file: &Path, options: &[&str]) -> (Option<i32>, String) {
    let output = bare(env!("CARGO_BIN_EXE_raftgate"))
        .arg("check")
        .args(options)
        .arg(file)
        .output()
        .unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[test]
fn check_validates_kubernetes_objects_without_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("objects.yaml");
    let secret = "{secretKeyRef: {name: keys, key: a}}";
    let named = |kind| {
        format!(
            "rules: [{{filters: [{{type: ExtensionRef, extensionRef: {{group: raftgate.internal, \
             kind: {kind}, name: a}}}}]}}]"
        )
    };
    for (kind, spec, error) in [
        (
            "RequestPolicy",
            "externalAuth: {backendRef: {name: 'auth:80'}}",
            "`intended: [auth-without-path]`",
        ),
        (
            "RequestPolicy",
            "externalAuth: {backendRef: {name: 'auth:80'}}, intended: [auth-without-path]",
            "",
        ),
        (
            "RequestPolicy",
            "externalAuth: {backendRef: {name: auth}}",
            "auth:80",
        ),
        (
            "RequestPolicy",
            "access: null",
            "/spec/access: has no value",
        ),
        (
            "RequestPolicy",
            "authentication: {jwt: []}",
            "has no method",
        ),
        ("HTTPRoute", &named("RequestPolicy"), ""),
        ("HTTPRoute", &named("Plugin"), "the kind RequestPolicy"),
        ("RequestPolicy", "acess: {}", "/spec/acess: unknown field"),
        ("RequestPolicy", "script: {source: 'end'}", "/script/source"),
        (
            "BackendPolicy",
            "targetRefs: [{kind: Service, name: a}], breaker: {errorPercent: 50}",
            "",
        ),
        ("BackendPolicy", "breaker: {}", "/spec/targetRefs"),
        (
            "Consumer",
            &format!("apiKeys: [{{name: a, key: {secret}}}]"),
            "",
        ),
        (
            "Consumer",
            "apiKeys: [{name: a, key: text}]",
            "secretKeyRef",
        ),
    ] {
        let group = if kind == "HTTPRoute" {
            "gateway.networking.k8s.io"
        } else {
            "raftgate.internal"
        };
        let object = format!(
            "{{apiVersion: {group}/v1, kind: {kind}, metadata: {{name: a}}, spec: {{{spec}}}}}"
        );
        fs::write(&file, format!("---\n{object}")).unwrap();
        let (code, text) = check(&file, &[]);
        assert!(
            (code == Some(0)) == error.is_empty() && text.contains(error),
            "{spec}: {text}"
        );
    }
}

#[test]
fn check_finds_a_shared_credential_only_within_a_namespace() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("objects.yaml");
    let consumer = |namespace: &str, name: &str| {
        format!(
            "---\n{{apiVersion: raftgate.internal/v1, kind: Consumer, metadata: {{name: {name}, \
             namespace: {namespace}}}, spec: {{certificates: [{{dns: a.test}}]}}}}\n"
        )
    };
    for (namespace, is_shared) in [("bank", false), ("shop", true)] {
        fs::write(&file, consumer("shop", "a") + &consumer(namespace, "b")).unwrap();
        let (code, text) = check(&file, &[]);
        assert_eq!(code != Some(0), is_shared, "{text}");
        assert_eq!(text.contains("shared-credential"), is_shared, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromium and puppeteer-core"]
async fn a_page_of_another_origin_cannot_roll_back() {
    let cluster = single_node("").await;
    let node = &cluster.nodes[0];
    let backend = Backend::start("a page").await;
    cluster
        .put(0, "/v1/services/page", &backend.service())
        .await;
    cluster.put(0, "/v1/routes/page", &route("/", "page")).await;
    let post_from = |page: String| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut browser = bare("node");
        browser
            .arg(root.join("tests/fixtures/cross_origin.mjs"))
            .arg(root.join("target/clients"));
        let output = browser
            .args(["/usr/bin/chromium", &node.admin(""), &page])
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(post_from(node.proxy("/")), "403\n");
    assert!(cluster.get(0, "/v1/routes/page").await.is_some());
    // The same request works from the API's own origin.
    assert_eq!(post_from(node.admin("/livez")), "200\n");
    assert_eq!(
        cluster.get(0, "/v1/routes").await.unwrap()["items"],
        json!([])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_placeholder_token_grants_no_access() {
    let cluster = single_node("[[admin.tokens]]\nname = \"ci\"\ntoken = \"${TOKEN}\"\n").await;
    let node = &cluster.nodes[0];
    let request = || cluster.client.get(node.admin("/v1/routes"));
    for request in [request(), request().bearer_auth("${TOKEN}")] {
        assert_eq!(request.send().await.unwrap().status(), 401);
    }
    let is_logged = async |text: &str| {
        let has_both = |line: &str| line.contains(text) && line.contains("admin.tokens[0].token");
        node.log().lines().any(has_both).then_some(())
    };
    eventually("the start logs an error", || {
        is_logged("token will be rejected")
    })
    .await;
    node.signal(Signal::HUP);
    eventually("the reload is refused", || {
        is_logged("configuration refused")
    })
    .await;
    let (code, text) = check(&node.config_file(), &[]);
    assert!(
        code == Some(1) && text.contains("is a placeholder"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_commands_fail_on_warnings() {
    let cluster = single_node("").await;
    cluster
        .put(
            0,
            "/v1/services/a",
            &json!({"endpoints": [{"address": "127.0.0.1:1"}]}),
        )
        .await;
    let file = cluster.path().join("route.json");
    let write = |path| {
        fs::write(
            &file,
            json!({"kind": "Route", "name": "a", "spec": route(path, "a")}).to_string(),
        )
        .unwrap()
    };
    let apply = format!("apply --strict -f {}", file.display());
    write("/admin/:id");
    assert_eq!(check(&file, &[]).0, Some(0));
    for (code, text) in [
        check(&file, &["--strict"]),
        cluster.command(0, &apply).await,
    ] {
        assert!(
            code == Some(1) && text.contains("route.json") && text.contains("\"/admin/{id}\""),
            "{text}"
        );
    }
    write("/admin");
    let (code, text) = cluster
        .command(0, &format!("{apply} --gateway unused"))
        .await;
    assert!(code == Some(1) && text.contains("--strict"), "{text}");
    assert_eq!(
        cluster.get(0, "/v1/routes").await.unwrap()["items"],
        json!([])
    );
    assert_eq!(
        (
            check(&file, &["--strict"]).0,
            cluster.command(0, &apply).await.0
        ),
        (Some(0), Some(0))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_in_the_wrong_place_is_not_printed() {
    let cluster = single_node("").await;
    let (_, created) = cluster.command(0, "consumer key acme").await;
    let generated = created
        .lines()
        .find(|line| line.starts_with("rg_"))
        .unwrap();
    for key in [generated, "0123456789abcdef0123456789abcdef"] {
        for command in [
            "consumer revoke acme KEY",
            "consumer revoke KEY key-1",
            "consumer revoke acme key-1 KEY",
            "get consumer KEY",
            "delete consumer KEY",
            "get KEY",
            "explain / -H KEY",
            "KEY",
        ] {
            let (code, text) = cluster.command(0, &command.replace("KEY", key)).await;
            assert!(code != Some(0) && !text.contains(key), "{command}: {text}");
        }
        let file = cluster.path().join("wrong.toml");
        for tokens in ["\"KEY\"", "[\"KEY\"]", "[{name = \"a\", token = KEY}]"] {
            fs::write(
                &file,
                format!("[admin]\ntokens = {}\n", tokens.replace("KEY", key)),
            )
            .unwrap();
            let (code, text) = check(&file, &[]);
            assert!(
                code == Some(1) && text.contains("tokens") && !text.contains(key),
                "{text}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_route_loses_its_metric_series() {
    let cluster = single_node("").await;
    let backend = Backend::start("a").await;
    cluster.put(0, "/v1/services/a", &backend.service()).await;
    for name in ["kept", "gone"] {
        let path = format!("/{name}");
        cluster
            .put(0, &format!("/v1/routes/{name}"), &route(&path, "a"))
            .await;
        cluster
            .client
            .get(cluster.nodes[0].proxy(&path))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
    }
    let has_series = async |expected: [bool; 2]| {
        let text = cluster
            .client
            .get(cluster.nodes[0].admin("/metrics"))
            .send()
            .await
            .ok()?
            .text()
            .await
            .ok()?;
        (["route=\"kept\"", "route=\"gone\""].map(|label| text.contains(label)) == expected)
            .then_some(())
    };
    eventually("both routes are counted", || has_series([true, true])).await;
    cluster
        .call(0, Method::DELETE, "/v1/routes/gone", &json!(null))
        .await
        .unwrap();
    eventually("the series are freed", || has_series([true, false])).await;
}
