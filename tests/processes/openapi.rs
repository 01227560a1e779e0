//! Tests the OpenAPI document with an independent validator, a generated client and a fuzzer.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::counterparts::node_packages;
use crate::harness::{Cluster, route};

/// The variable that marks a run inside the test's own network namespace.
const ISOLATED: &str = "RAFTGATE_TEST_IS_ISOLATED";

fn in_project(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl and openapi-spec-validator"]
async fn a_validator_accepts_the_document() {
    let script = format!(
        "curl -fsS $RAFTGATE_SERVER/openapi.json > openapi.json &&
         PYTHONPATH={:?} python3 -m openapi_spec_validator openapi.json",
        in_project("target/openapi")
    );
    let cluster = Cluster::start_single("").await;
    cluster.expect(&script, 0, &["openapi.json: OK"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs node, openapi-typescript and tsc"]
async fn a_generated_client_creates_reads_and_deletes_a_route() {
    let cluster = Cluster::start_single("").await;
    cluster.write(
        "client.mjs",
        include_str!("../fixtures/generated_client.mjs"),
    );
    let script = format!(
        "(set -e
         ln -s {:?} node_modules
         PATH=$PATH:node_modules/.bin
         openapi-typescript $RAFTGATE_SERVER/openapi.json -o api.ts
         tsc --noEmit --strict --checkJs --skipLibCheck --module nodenext --types node client.mjs
         node client.mjs $RAFTGATE_SERVER
         raftgate history)",
        node_packages().join("node_modules")
    );
    cluster.expect(&script, 0, &["orders"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: five minutes for each of seven clients; needs schemathesis, ip and unshare"]
async fn schemathesis_finds_no_internal_error_and_no_undescribed_response() {
    if env::var_os(ISOLATED).is_none() {
        return rerun_isolated();
    }
    let cluster = Cluster::start().await;
    for name in ["a", "b", "c"] {
        let service = json!({"endpoints": [{"address": "127.0.0.1:9001"}]});
        cluster
            .put(0, &format!("/v1/services/{name}"), &service)
            .await;
        cluster
            .put(0, &format!("/v1/routes/{name}"), &route("/", name))
            .await;
    }
    cluster.write(
        "schemathesis.toml",
        include_str!("../fixtures/schemathesis.toml"),
    );
    let follower = (cluster.leader(0).await + 1) % 3;
    let fuzz = async |client: &str, token: Option<&str>| {
        eprintln!("== {client}");
        let seconds = env::var("RAFTGATE_FUZZ_SECONDS").unwrap_or("300".to_owned());
        let mut command =
            tokio::process::Command::new(in_project("target/schemathesis/bin/schemathesis"));
        command
            .current_dir(cluster.path())
            .env("PYTHONPATH", in_project("target/schemathesis"))
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env(
                "SCHEMATHESIS_HOOKS",
                in_project("tests/fixtures/schemathesis_hooks.py"),
            )
            .env("no_proxy", "*")
            .args(["run", &cluster.nodes[follower].admin("/openapi.json")])
            .args(["--max-time", &seconds]);
        match token {
            Some(token) => command.args(["--header", &format!("Authorization: Bearer {token}")]),
            // A random first account would lock out the rest of the test.
            None => command.args(["--exclude-operation-id", "initializeAccess"]),
        };
        assert!(command.status().await.unwrap().success(), "{client}");
    };
    fuzz("anonymous", None).await;

    let accounts = "(set -e; export RAFTGATE_TOKEN=$(raftgate access init 2> /dev/null | tee admin.token)
        for role in metrics endpoints viewer editor; do raftgate account set $role --role $role; done
        raftgate account set scoped --role editor --prefix a --host '*.example.com' --network 127.0.0.0/8
        for name in metrics endpoints viewer editor scoped; do raftgate token create $name > $name.token; done)";
    cluster.expect(accounts, 0, &[]).await;
    for client in [
        "metrics",
        "endpoints",
        "viewer",
        "scoped",
        "editor",
        "admin",
    ] {
        let token = std::fs::read_to_string(cluster.path().join(format!("{client}.token")));
        fuzz(client, Some(token.unwrap().trim())).await;
    }

    let last = "export RAFTGATE_TOKEN=$(< admin.token)
        raftgate route set last --path /last --to 127.0.0.1:9001 --wait &&
        raftgate history 20 > /dev/null && raftgate cluster status";
    cluster.expect(last, 0, &["!unreachable"]).await;
}

/// Runs the fuzzing test in a network namespace that has only a loopback interface, because the
/// nodes connect to the random addresses in the resources that they receive.
fn rerun_isolated() {
    let name = std::thread::current().name().unwrap().to_owned();
    let output = Command::new("unshare")
        .args([
            "--map-root-user",
            "--net",
            "sh",
            "-c",
            r#"ip link set lo up && exec "$@""#,
            "sh",
        ])
        .arg(env::current_exe().unwrap())
        .args(["--ignored", "--nocapture", "--exact", &name])
        .env(ISOLATED, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    eprintln!("{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("test result: ok. 1 passed"));
}
