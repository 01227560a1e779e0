//! Tests how the command line shows findings.

use serde_json::json;

use crate::harness::{Cluster, eventually, route};
use crate::impact::{BRISK, Shop};

async fn expect(cluster: &Cluster, command: &str, code: i32, part: &str) -> String {
    let (found, output) = cluster.command(0, command).await;
    assert!(
        found == Some(code) && output.contains(part),
        "{command}: {found:?} {output}"
    );
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_shows_each_cause_once_and_says_what_fails_strict() {
    let cluster = Cluster::start_single("").await;
    cluster
        .put(0, "/v1/services/s", &json!({"endpoints": ["127.0.0.1:1"]}))
        .await;
    cluster
        .put(
            0,
            "/v1/policies/p",
            &json!({"script": {"source": "function envoy_on_request(request) end"}}),
        )
        .await;
    let apply = |service: &str, policies: &[&str]| {
        let routes = (0..8).map(|number| {
            let mut spec = route(&format!("/{number}"), service);
            spec["policies"] = json!(policies);
            json!({"kind": "Route", "name": format!("r{number}"), "spec": spec})
        });
        cluster.write(
            "routes.json",
            &json!({"items": Vec::from_iter(routes)}).to_string(),
        );
        format!("apply -f {}/routes.json", cluster.path().display())
    };
    expect(
        &cluster,
        &(apply("gone", &["p"]) + " --strict"),
        1,
        "does not exist",
    )
    .await;
    expect(
        &cluster,
        &apply("gone", &["p"]),
        0,
        "(and 7 more with this cause) [missing-reference; fails --strict]",
    )
    .await;
    expect(&cluster, &apply("s", &["p"]), 0, "revision").await;
    let output = expect(
        &cluster,
        &(apply("s", &[]) + " --strict --yes"),
        0,
        "(and 7 more with this cause) [guard-lost]",
    )
    .await;
    assert_eq!(output.matches("warning:").count(), 1, "{output}");

    expect(&cluster, "lint", 0, "note: Policy \"p\" guards nothing").await;
    expect(&cluster, "dismiss unused-guard policy/p", 0, "dismissed").await;
    assert_eq!(expect(&cluster, "lint", 0, "").await, "no advice\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_port_is_one_problem_until_it_has_ended() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    shop.succeed("route set api --to 127.0.0.1:1 --yes").await;
    let revision = shop.revision().await;
    let status = async |part: &str| {
        eventually(part, || async {
            let output = shop.succeed("status").await;
            assert!(
                !(output.contains("Route api fails") && output.contains("has ended")),
                "{output}"
            );
            output.contains(part).then_some(output)
        })
        .await
    };
    let output = status("Also: Service api has 0 of 1 endpoints").await;
    assert!(
        output.matches("critical:").count() == 1 && !output.contains("Since revision"),
        "{output}"
    );
    shop.succeed(&format!("undo {revision}")).await;
    status("Route api is recovering").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_handshakes_are_a_problem_only_without_any_certificate() {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single("test", "name = \"https\"\ntls = true\n");
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let code = async |expected: Option<&str>| {
        eventually("the problem", || async {
            let status = cluster.get(0, "/v1/status").await?;
            let found = status["findings"]
                .as_array()?
                .iter()
                .find(|finding| finding["alert"] == "RaftgateHandshakesFailing");
            (found.and_then(|finding| finding["code"].as_str()) == expected).then_some(())
        })
        .await;
    };
    let url = cluster.nodes[0].proxy("/").replace("http:", "https:");
    expect(&cluster, "route set all --to 127.0.0.1:1", 0, "revision").await;
    code(Some("handshakes-would-fail")).await;
    expect(&cluster, "status --check", 0, "").await;
    cluster.client.get(&url).send().await.unwrap_err();
    code(Some("handshakes-fail")).await;
    assert_eq!(
        cluster.get(0, "/v1/status").await.unwrap()["problems"][0]["resource"],
        "Listener/https"
    );
    expect(&cluster, "status --check", 1, "raftgate certificate auto").await;

    let own = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
    let spec =
        json!({"certificate": own.cert.pem(), "privateKey": own.signing_key.serialize_pem()});
    cluster.put(0, "/v1/certificates/a", &spec).await;
    cluster.client.get(&url).send().await.unwrap_err();
    code(None).await;
}
