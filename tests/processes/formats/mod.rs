//! Checks that data stored by earlier versions can still be read.
//!
//! `tests/fixtures/format-N.tar.gz` was created by the first version that wrote data format N. Each
//! archive contains the data directory of a single-node cluster (two snapshots, one with a staged
//! upload, and the log after them), a backup, the sealing key, and the API output of that version.
//! The resources cover every kind and field that existed at the time.
//!
//! `tests/fixtures/level-N.tar.gz` is the equivalent archive for a later feature level, and covers
//! the features that the level added:
//!
//! - 7: registered endpoints and the cluster's own key
//! - 8: registries and their instances
//! - 9: policies and consumers
//! - 10: rate limits
//! - 11: DNS with TLS and a key
//! - 12: TLS and query parameters for tokens, and exempt preflights
//! - 13: priorities, and options for health checks and registries
//! - 14: `_` in hostnames, and shared secrets for tokens
//! - 15: accounts, and the message of a revision
//! - 16: ACME issuers and status documents
//! - 17: sessions and error pages
//! - 18: the counter of ephemeral IDs
//! - 27: listeners, TCP routes, files, a script, a login and a cache, with a purge and a logout in
//!   the snapshot and in the log
//! - 36: the fields of levels 28 to 36, confined identities, trials, the clock's ticks, dismissals
//!   and a provider's logouts. Names and messages contain `snapshot` or `log`, according to where
//!   they are stored. One trial of a team runs in the snapshot and ends in the log.
//! - 42: the fields of levels 37 to 42, usage and its reset, dismissed advice, zones and the time of the
//!   last backup, each in the snapshot and in the log
//! - 45: the fields of levels 44 and 45, units of usage, containers and their routes, a goal of voters, a
//!   demoted learner, invitations, exports of keys, and a finished and an unfinished rotation
//! - 52: the fields of levels 46 to 52, marks, silenced ephemeral nodes and hosts that wait for their
//!   DNS records, each in the snapshot and in the log. Its clock was set to 2096, so that they last.

pub(crate) mod archive;
mod level_36;
mod level_52;
mod old_members;
mod three_nodes;

use std::fs;
use std::path::Path;

use raftgate_model::limits::FEATURE_LEVEL_MIN;
use raftgate_raft::store::{self, StoreOptions};
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{Cluster, Node, bare, eventually, route};

/// Unpacks a fixture into the first node of a new cluster. Also returns the expected API output.
fn unpack(fixture: &str) -> (Cluster, Value) {
    let cluster = Cluster::prepare_light();
    let node = &cluster.nodes[0];
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures")
        .join(fixture);
    archive::extract(&archive, &node.dir);
    cluster.prepare_single("fixture", &secrets(&cluster));
    let expected = fs::read(node.dir.join("expected.json")).unwrap();
    (cluster, serde_json::from_slice(&expected).unwrap())
}

/// Returns the section of a node's file that names the fixture's key, if it has one.
fn secrets(cluster: &Cluster) -> String {
    let key = cluster.nodes[0].dir.join("key");
    if key.exists() {
        format!("[secrets]\nkey_file = {key:?}\n")
    } else {
        String::new()
    }
}

/// Checks that a fixture's snapshot and log replay to the state that its version had. A running node
/// cannot show that, because it raises the feature level, which is part of the digest.
async fn check_replay(fixture: &str) {
    let (cluster, expected) = unpack(fixture);
    let mut opened = store::open(StoreOptions {
        dir: cluster.nodes[0].data_dir(),
        node_id: None,
        cluster_name: "fixture".to_owned(),
        limit: raftgate_raft::store::LevelLimit::PROGRAM,
        metrics: raftgate_observe::Metrics::new(),
    })
    .unwrap();
    let mut applied = opened.applied.borrow().clone();
    for entry in opened.log.entries().await.unwrap() {
        if Some(entry.log_id) > applied.log_id {
            applied.apply(entry).unwrap();
        }
    }
    opened.closer.close().await;
    let digest = applied.state.state_digest().to_string();
    assert_eq!(digest, expected["state"], "{fixture}");
}

/// Waits until the node has raised its cluster to the level of the previous release.
async fn wait_for_raise(cluster: &Cluster) {
    eventually("the level of the previous release", || async {
        (cluster.get(0, "/v1/cluster").await?["featureLevel"] == FEATURE_LEVEL_MIN).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_logs_replay_to_the_same_state() {
    check_replay("format-1.tar.gz").await;
    // Only the digest shows the clock, the dismissals, the purges and the logouts.
    for level in [7, 8, 9, 10, 11, 12, 13, 27, 36] {
        check_replay(&format!("level-{level}.tar.gz")).await;
    }
}

/// Starts the first node, and compares it with `expected`.
async fn check(cluster: &mut Cluster, expected: &Value) {
    cluster.nodes[0].start();
    compare(cluster, 0, expected).await;
}

/// Compares a node's resources, and the digest of every revision, with `expected`.
async fn compare(cluster: &Cluster, index: usize, expected: &Value) {
    cluster.wait_ready(index).await;
    let table = cluster.get(index, "/v1/table").await.unwrap();
    assert_eq!(table["digest"], expected["table"], "{table}");
    let revisions = cluster
        .get(index, "/v1/revisions?limit=1000")
        .await
        .unwrap();
    let digests = revisions["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| (entry["revision"].to_string(), entry["digest"].clone()));
    assert_eq!(&Value::Object(digests.collect()), &expected["revisions"]);
    assert_eq!(
        cluster.get(index, "/v1/config").await.unwrap(),
        expected["config"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_format_1_opens_with_all_data() {
    let (mut cluster, expected) = unpack("format-1.tar.gz");
    check(&mut cluster, &expected).await;
    wait_for_raise(&cluster).await;
    // The node accepts new writes and can read them after a restart.
    let revision = cluster
        .put(0, "/v1/routes/next", &route("/next", "orders"))
        .await;
    assert_eq!(
        revision,
        expected["revisions"].as_object().unwrap().len() as u64 + 1
    );
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    assert_eq!(
        cluster.get(0, "/v1/table").await.unwrap()["revision"],
        json!(revision)
    );
}

/// Replaces the first node's data with the fixture's backup.
fn restore(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    fs::remove_dir_all(node.data_dir()).unwrap();
    let export = node.dir.join("gate.key");
    let restored = bare(env!("CARGO_BIN_EXE_raftgate"))
        .arg("restore")
        .arg(node.dir.join("gate.backup"))
        .arg("--config")
        .arg(node.config_file())
        .args(
            export
                .exists()
                .then(|| format!("--key-file={}", export.display())),
        )
        .output()
        .unwrap();
    assert!(
        restored.status.success(),
        "{}",
        String::from_utf8_lossy(&restored.stderr)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_format_1_is_restored_with_all_data() {
    let (mut cluster, expected) = unpack("format-1.tar.gz");
    restore(&cluster);
    check(&mut cluster, &expected).await;
    // The private key in the backup can still be decrypted.
    let table = cluster.get(0, "/v1/table").await.unwrap();
    assert!(
        table["notCompiled"]
            .as_array()
            .unwrap()
            .iter()
            .all(|left| left["kind"] != "Certificate"),
        "{table}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_7_opens_with_registered_endpoints_and_its_own_key() {
    let (mut cluster, expected) = unpack("level-7.tar.gz");
    check(&mut cluster, &expected).await;
    let status = cluster.get(0, "/v1/cluster").await.unwrap();
    assert_eq!(status["endpointsDigest"], expected["endpoints"], "{status}");
    let endpoints = cluster
        .get(0, "/v1/services/orders/endpoints")
        .await
        .unwrap();
    let weights: Vec<_> = endpoints["endpoints"]
        .as_array()
        .unwrap()
        .iter()
        .map(|endpoint| endpoint["weight"].as_u64())
        .collect();
    assert_eq!(weights, [1, 1, 3, 0].map(Some), "{endpoints}");
    let table = cluster.get(0, "/v1/table").await.unwrap();
    assert_eq!(
        (&table["certificates"], &table["notCompiledCount"]),
        (&json!(1), &json!(0)),
        "{table}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_8_opens_with_the_endpoints_of_registries() {
    let (mut cluster, expected) = unpack("level-8.tar.gz");
    check(&mut cluster, &expected).await;
    let status = cluster.get(0, "/v1/cluster").await.unwrap();
    assert_eq!(status["endpointsDigest"], expected["endpoints"], "{status}");
    let endpoints = async |service: &str| {
        let response = cluster
            .get(0, &format!("/v1/services/{service}/endpoints"))
            .await
            .unwrap();
        let endpoints = response["endpoints"].as_array().unwrap().iter();
        endpoints
            .map(|endpoint| format!("{} {}", endpoint["address"], endpoint["weight"]))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let both = "\"10.1.0.1:80\" 3, \"10.1.0.2:80\" 1";
    assert_eq!(
        (
            endpoints("found").await.as_str(),
            endpoints("etcd:orders").await.as_str()
        ),
        (both, both)
    );
    assert_eq!(endpoints("tagged").await, "\"10.1.0.1:81\" 3");
    let explained = cluster
        .call(
            0,
            Method::POST,
            "/v1/explain",
            &json!({"url": "http://a.com/all/orders"}),
        )
        .await
        .unwrap()
        .1;
    assert!(explained.to_string().contains("etcd:orders"), "{explained}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_9_opens_with_policies_and_credentials() {
    let (mut cluster, expected) = unpack("level-9.tar.gz");
    check(&mut cluster, &expected).await;
    wait_for_raise(&cluster).await;
    // The API key and the password were both stored as hashes.
    let status_of = async |path: &str, key: &str| {
        let request = cluster
            .client
            .get(cluster.nodes[0].proxy(path))
            .header("x-api-key", key);
        request
            .basic_auth("team", Some("correct horse battery"))
            .send()
            .await
            .unwrap()
            .status()
            .as_u16()
    };
    // There is no backend, so a request that is allowed through gets a 502.
    assert_eq!(
        [
            status_of("/partner-api", "8SxLpGq4kWn0ZbHyEvUc").await,
            status_of("/partner-api", "8SxLpGq4kWn0ZbHyEvUd").await
        ],
        [502, 401]
    );
    assert_eq!(status_of("/staging", "").await, 502);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_10_opens_with_its_rate_limit() {
    let (mut cluster, expected) = unpack("level-10.tar.gz");
    check(&mut cluster, &expected).await;
    // The service has no endpoints, so a request that is allowed through gets a 503.
    for status in [503, 503, 429] {
        assert_eq!(
            cluster
                .client
                .get(cluster.nodes[0].proxy("/"))
                .send()
                .await
                .unwrap()
                .status(),
            status
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn a_data_directory_of_level_11_opens_with_the_key_of_its_dns_server() {
    let (mut cluster, expected) = unpack("level-11.tar.gz");
    check(&mut cluster, &expected).await;
    // A query is signed before the connection is opened.
    cluster
        .expect(
            "tried() { raftgate get discovery | grep '127.0.0.1:1: Connection refused'; }; soon \
             tried",
            0,
            &[],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_12_opens_with_its_login_options() {
    let (mut cluster, expected) = unpack("level-12.tar.gz");
    check(&mut cluster, &expected).await;
    let url = cluster.nodes[0].proxy("/?token=a&token=b");
    let refused = cluster.client.get(&url).send().await.unwrap();
    assert_eq!(
        refused.headers()["www-authenticate"],
        "Bearer error=\"invalid_token\""
    );
    // The service has no endpoints, so a request that is allowed through gets a 503.
    let preflight = cluster
        .client
        .request(Method::OPTIONS, &url)
        .header("origin", "https://a.test");
    assert_eq!(
        preflight
            .header("access-control-request-method", "PUT")
            .send()
            .await
            .unwrap()
            .status(),
        503
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_13_opens_with_its_priorities() {
    let (mut cluster, expected) = unpack("level-13.tar.gz");
    check(&mut cluster, &expected).await;
    assert_eq!(
        cluster.get(0, "/v1/table").await.unwrap()["notCompiled"],
        json!([])
    );
    assert_eq!(
        cluster.get(0, "/v1/services/s/endpoints").await.unwrap()["endpoints"][0]["priority"],
        7
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_14_opens_with_its_shared_secret() {
    let (mut cluster, expected) = unpack("level-14.tar.gz");
    check(&mut cluster, &expected).await;
    let table = cluster.get(0, "/v1/table").await.unwrap();
    assert_eq!(table["notCompiled"], json!([]));
    // The fixture's only rule redirects, and a redirect comes before the guards.
    cluster
        .put(0, "/v1/services/empty", &json!({"endpoints": []}))
        .await;
    let guarded = json!({"policies": ["p"], "rules": [{"backendRefs": [{"name": "empty"}]}]});
    cluster
        .put(0, "/v1/routes/guarded?wait=live", &guarded)
        .await;
    // The service has no endpoints, so a request that is allowed through gets a 503.
    for (token, status) in [(expected["token"].as_str().unwrap(), 503), ("wrong", 401)] {
        let request = cluster.client.get(cluster.nodes[0].proxy("/"));
        let response = request.bearer_auth(token).send().await.unwrap();
        assert_eq!(response.status(), status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_15_opens_with_its_accounts_and_messages() {
    let (mut cluster, expected) = unpack("level-15.tar.gz");
    let client = |name: &str| {
        let token = format!("Bearer {}", expected["tokens"][name].as_str().unwrap());
        let headers = [(reqwest::header::AUTHORIZATION, token.parse().unwrap())];
        let builder = reqwest::Client::builder().no_proxy();
        builder
            .default_headers(headers.into_iter().collect())
            .build()
            .unwrap()
    };
    cluster.client = client("admin");
    check(&mut cluster, &expected).await;
    for (path, field) in [
        ("/v1/accounts", "accounts"),
        ("/v1/access", "access"),
        ("/v1/revisions", "history"),
    ] {
        assert_eq!(cluster.get(0, path).await.unwrap(), expected[field]);
    }
    cluster.client = client("shop");
    let identity = cluster.get(0, "/v1/whoami").await.unwrap();
    assert_eq!(identity["scope"]["prefixes"], json!(["shop-"]));
    cluster.client = client("revoked");
    assert_eq!(cluster.get(0, "/v1/whoami").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_16_opens_with_its_issued_certificates() {
    let (mut cluster, expected) = unpack("level-16.tar.gz");
    check(&mut cluster, &expected).await;
    // An expiry is reported only if the chain is in the table and its key was decrypted.
    let expiries = |states: &Value| -> Vec<Value> {
        let items = states["items"].as_array().unwrap().iter();
        items
            .map(|it| json!([it["name"], it["expiresAt"].as_str().unwrap()]))
            .collect()
    };
    let states = cluster.get(0, "/v1/certificate-states").await.unwrap();
    assert_eq!(expiries(&states), expiries(&expected["certificates"]));
    assert_eq!(expiries(&states).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_17_opens_with_its_sessions_and_error_pages() {
    let (mut cluster, expected) = unpack("level-17.tar.gz");
    check(&mut cluster, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_18_opens_with_its_counter_of_ephemeral_ids() {
    let (mut cluster, expected) = unpack("level-18.tar.gz");
    check(&mut cluster, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_and_the_backup_of_level_27_open_with_their_scripts_purges_and_logouts() {
    for is_restored in [false, true] {
        let (mut cluster, expected) = unpack("level-27.tar.gz");
        if is_restored {
            restore(&cluster);
        }
        check(&mut cluster, &expected).await;
        // Only the route for the `Listener` is not served, because this node opens no resources.
        let table = cluster.get(0, "/v1/table").await.unwrap();
        assert_eq!(table["notCompiled"].as_array().unwrap().len(), 1);
        assert_eq!(table["notCompiled"][0]["name"], "catalog");
        let greeting = cluster.client.get(cluster.nodes[0].proxy("/greeting"));
        let greeting = greeting.send().await.unwrap().text().await.unwrap();
        assert_eq!(greeting, "a stored secret");
        wait_for_raise(&cluster).await;
    }
}

fn append(node: &Node, section: &str) {
    let config = fs::read_to_string(node.config_file()).unwrap();
    fs::write(node.config_file(), config + section).unwrap();
}

const TOKEN: &str = "the-token-of-the-fixture";

/// Adds an admin token to each node's file, and makes the client send it. A backup has the
/// fixture's accounts, but not their tokens.
fn authorize(cluster: &mut Cluster) {
    const SHA256: &str = "16cf6549813af4a26d40090266cee70489d5f37c5cd73a710a28b29aa879b372";
    for node in &cluster.nodes {
        append(
            node,
            &format!(
                "[[admin.tokens]]\nname = \"test\"\nrole = \"admin\"\ntoken_sha256 = \"{SHA256}\"\n"
            ),
        );
    }
    let token = format!("Bearer {TOKEN}");
    let headers = [(reqwest::header::AUTHORIZATION, token.parse().unwrap())];
    cluster.client = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .default_headers(headers.into_iter().collect())
        .build()
        .unwrap();
}

async fn check_level_42(cluster: &mut Cluster, expected: &Value) {
    check(cluster, expected).await;
    let table = cluster.get(0, "/v1/table").await.unwrap();
    assert_eq!(table["notCompiledCount"], 0, "{table}");
    assert_eq!(
        cluster.get(0, "/v1/advice").await.unwrap()["items"],
        json!([])
    );
    let usage = cluster.get(0, "/v1/usage").await.unwrap();
    let rows = usage["items"].as_array().unwrap().iter();
    let totals = Value::from_iter(
        rows.map(|row| json!([row["policy"], row["caller"], row["period"], row["used"]])),
    );
    assert_eq!(totals, expected["usage"]);
    for place in ["snapshot", "log"] {
        // The current key is accepted, and `access` then refuses the method.
        for (key, status) in [("expired", 401), ("current", 403)] {
            let request = cluster
                .client
                .delete(cluster.nodes[0].proxy(&format!("/{place}")));
            let request = request.header("x-api-key", format!("the-{key}-key-of-the-{place}"));
            assert_eq!(request.send().await.unwrap().status(), status, "{place}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_level_42_opens_with_its_usage() {
    let (mut cluster, expected) = unpack("level-42.tar.gz");
    check_level_42(&mut cluster, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_level_42_is_restored_with_its_usage() {
    let (mut cluster, expected) = unpack("level-42.tar.gz");
    restore(&cluster);
    check_level_42(&mut cluster, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_and_the_backup_of_level_45_open_with_their_upkeep_and_containers() {
    for is_restored in [false, true] {
        let (mut cluster, expected) = unpack("level-45.tar.gz");
        cluster.prepare_single("raftgate", "");
        authorize(&mut cluster);
        if is_restored {
            restore(&cluster);
        }
        check(&mut cluster, &expected).await;
        assert_eq!(
            cluster.get(0, "/v1/table").await.unwrap()["notCompiled"],
            json!([])
        );
        let usage = cluster.get(0, "/v1/usage").await.unwrap();
        assert_eq!(
            [0, 1].map(|row| usage["items"][row]["used"].clone()),
            [7, 7]
        );
        let (_, status) = cluster
            .command(0, "status --token the-token-of-the-fixture")
            .await;
        assert!(status.contains("with a goal of 5"), "{status}");
        let rotation = cluster.get(0, "/v1/cluster/rotation").await.unwrap();
        assert_eq!(rotation["step"] == "none", is_restored, "{rotation}");
    }
}
