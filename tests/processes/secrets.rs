//! Checks that private keys exist in plain text only while they are being sent to a node.

use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use rcgen::{CertificateParams, KeyPair};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::{Cluster, Node, eventually, start_and_fail};

/// The number of padded certificates that make a configuration larger than one transaction.
const PADS: usize = 75;

/// A certificate and key for one host, with byte patterns that would reveal a leak of the key.
pub(crate) struct TestCertificate {
    pub(crate) spec: Value,
    chain_line: String,
    /// Fragments of the key, in base64 and as raw bytes.
    traces: Vec<Vec<u8>>,
}

pub(crate) fn new_certificate(host: &str) -> TestCertificate {
    let key = KeyPair::generate().unwrap();
    let chain = CertificateParams::new(vec![host.to_owned()])
        .unwrap()
        .self_signed(&key)
        .unwrap()
        .pem();
    let pem = key.serialize_pem();
    let lines = pem
        .lines()
        .filter(|line| line.len() > 30 && !line.starts_with('-'))
        .map(|line| line.as_bytes().to_vec());
    // Extract the private scalar, which does not appear in the certificate.
    let der = STANDARD
        .decode(
            pem.lines()
                .filter(|line| !line.starts_with('-'))
                .collect::<String>(),
        )
        .unwrap();
    let traces = lines.take(1).chain([der[36..68].to_vec()]).collect();
    let chain_line = chain.lines().nth(3).unwrap().to_owned();
    TestCertificate {
        spec: json!({"certificate": chain, "privateKey": pem}),
        chain_line,
        traces,
    }
}

pub(crate) fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    for path in fs::read_dir(dir)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            files(&path, found);
        } else {
            found.push(path);
        }
    }
}

pub(crate) fn file_contains(path: &Path, needle: &[u8]) -> bool {
    // The running node may have deleted the file.
    fs::read(path).is_ok_and(|bytes| memchr::memmem::find(&bytes, needle).is_some())
}

/// Pads a certificate with text before its chain, so that about seventy such certificates exceed
/// the transaction size limit.
fn padded(number: usize, certificate: &TestCertificate, letter: &str) -> (String, Value) {
    let mut spec = certificate.spec.clone();
    spec["certificate"] = json!(format!(
        "{}\n{}",
        letter.repeat(62_000),
        spec["certificate"].as_str().unwrap()
    ));
    (format!("pad-{number}"), spec)
}

/// Saves every revision in the history, with its old and new values, to a file in node 1's
/// directory.
async fn save_history(cluster: &Cluster) -> PathBuf {
    let list = cluster.get(0, "/v1/revisions?limit=1000").await.unwrap();
    let revisions = list["items"].as_array().unwrap();
    assert!(
        revisions.len() > 3 && list.get("continue").is_none(),
        "{} revisions",
        revisions.len()
    );
    let mut texts = vec![list.to_string()];
    for revision in revisions {
        let kept = !revision["changes"].is_null();
        let number = &revision["revision"];
        let one = cluster
            .client
            .get(cluster.nodes[0].admin(&format!("/v1/revisions/{number}")))
            .send()
            .await
            .unwrap();
        let one = one.text().await.unwrap();
        assert!(
            !one.contains("\"sealed\"") && one.contains("secretDigest") == kept,
            "{one}"
        );
        texts.push(one);
    }
    let path = cluster.nodes[0].dir.join("history.json");
    fs::write(&path, texts.concat()).unwrap();
    path
}

async fn save_backup(cluster: &Cluster) -> PathBuf {
    let path = cluster.nodes[0].dir.join("all.backup");
    let (code, text) = cluster
        .command(0, &format!("backup {}", path.display()))
        .await;
    assert_eq!(code, Some(0), "{text}");
    path
}

/// Creates a sealing key as an operator would, and checks that a second run does not overwrite it.
pub(crate) async fn new_key(path: &Path) {
    let run = || {
        tokio::process::Command::new(env!("CARGO_BIN_EXE_raftgate"))
            .args(["secrets", "new-key"])
            .arg(path)
            .output()
    };
    let output = run().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let again = run().await.unwrap();
    let text = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(
        again.status.code() == Some(1) && text.contains("exists"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn no_byte_of_a_private_key_stays_on_any_disk() {
    let mut cluster = Cluster::prepare();
    let shared = cluster.path().join("key");
    let other = cluster.path().join("other-key");
    new_key(&shared).await;
    new_key(&other).await;
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        let key = if index == 2 { &other } else { &shared };
        node.environment = vec![
            ("RAFTGATE_SECRETS__KEY_FILE", key.clone()),
            ("RAFTGATE_LOG", PathBuf::from("debug")),
        ];
        node.start();
    }
    for index in 0..3 {
        cluster.wait_ready(index).await;
    }
    eventually("the highest feature level", || async {
        (cluster.get(2, "/v1/cluster").await?["featureLevel"] == json!(FEATURE_LEVEL_MAX))
            .then_some(())
    })
    .await;

    // Write a certificate through each API, on nodes that have the key. The last write is staged.
    let certificates = ["one.example", "two.example", "three.example"].map(new_certificate);
    cluster
        .put(0, "/v1/certificates/one", &certificates[0].spec)
        .await;
    let operation =
        json!({"op": "put", "kind": "Certificate", "name": "two", "spec": certificates[1].spec});
    let (status, response) = cluster
        .call(
            1,
            Method::POST,
            "/v1/transactions",
            &json!({"operations": [operation]}),
        )
        .await
        .unwrap();
    assert_eq!(status, StatusCode::OK, "{response}");
    let three = json!({"kind": "Certificate", "name": "three", "spec": certificates[2].spec});
    let pads = (0..PADS).map(|number| padded(number, &certificates[2], "a"));
    let pads = pads.map(|(name, spec)| json!({"kind": "Certificate", "name": name, "spec": spec}));
    let items: Vec<Value> = std::iter::once(three).chain(pads).collect();
    let (status, response) = cluster
        .call(0, Method::PUT, "/v1/config", &json!({"items": items}))
        .await
        .unwrap();
    assert_eq!(
        (status, &response["operations"]["put"]),
        (StatusCode::OK, &json!(PADS + 1)),
        "{response}"
    );
    let revision = response["revision"].as_u64().unwrap();
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    for number in 0.. {
        assert!(number < 2 * PADS, "no snapshot was made");
        let (name, spec) = padded(
            number % PADS,
            &certificates[2],
            if number < PADS { "b" } else { "c" },
        );
        cluster
            .put(0, &format!("/v1/certificates/{name}"), &spec)
            .await;
        if cluster.get(0, "/v1/cluster").await.unwrap()["snapshotIndex"].as_u64() > Some(0) {
            break;
        }
    }

    // Applying the CLI's redacted output changes nothing.
    for (name, certificate) in ["one", "two", "three"].iter().zip(&certificates) {
        let (code, yaml) = cluster
            .command(1, &format!("get certificate {name} -o yaml"))
            .await;
        assert!(
            code == Some(0) && yaml.contains("secretDigest") && !yaml.contains("sealed"),
            "{yaml}"
        );
        let file = cluster.path().join("certificate.yaml");
        fs::write(&file, &yaml).unwrap();
        let before = cluster.table(1).await.unwrap();
        let (code, text) = cluster
            .command(1, &format!("apply -f {}", file.display()))
            .await;
        assert_eq!(code, Some(0), "{text}");
        assert_eq!(cluster.table(1).await.unwrap().0, before.0, "{text}");
        let sent = certificate.spec["privateKey"]
            .as_str()
            .unwrap()
            .lines()
            .nth(1)
            .unwrap();
        assert!(!yaml.contains(sent) && !text.contains(sent), "{yaml}");
    }
    let (code, text) = cluster.command(0, "get certificates").await;
    assert!(
        code == Some(0) && text.contains("three.example") && text.contains("4096-01-01"),
        "{text}"
    );

    // The node with a different key stores all certificates, but serves none of them and reports
    // why.
    let good = cluster.get(1, "/v1/table").await.unwrap();
    assert_eq!(
        (&good["certificates"], &good["notCompiledCount"]),
        (&json!(PADS + 3), &json!(0)),
        "{good}"
    );
    let blind = cluster.get(2, "/v1/table").await.unwrap();
    assert_eq!(
        (&blind["certificates"], &blind["notCompiledCount"]),
        (&json!(0), &json!(PADS + 3)),
        "{blind}"
    );
    assert!(
        blind["notCompiled"][0]["reason"]
            .as_str()
            .unwrap()
            .contains("which this node does not have"),
        "{blind}"
    );
    assert_eq!(blind["digest"], good["digest"]);
    eventually("an expiry for each certificate", async || {
        let request = cluster.client.get(cluster.nodes[0].admin("/metrics"));
        let metrics = request.send().await.unwrap().text().await.unwrap();
        let series = metrics.matches("\nraftgate_certificate_expiry_seconds{");
        (series.count() == PADS + 3).then_some(())
    })
    .await;

    // Save the history and a backup from the API, so that they are searched along with the data
    // files.
    let read = [save_history(&cluster).await, save_backup(&cluster).await];

    let stopped: Vec<_> = cluster.nodes.iter_mut().map(Node::stop).collect();
    assert_eq!(stopped, [Some(0); 3]);
    let mut found = Vec::new();
    cluster
        .nodes
        .iter()
        .for_each(|node| files(&node.dir, &mut found));
    for (index, certificate) in certificates.iter().enumerate() {
        for trace in &certificate.traces {
            let leak = found.iter().find(|path| file_contains(path, trace));
            assert_eq!(
                leak,
                None,
                "certificate {index}: {:?}",
                String::from_utf8_lossy(trace)
            );
        }
        // As a control, the search must find the public chain, including in snapshots.
        let chain = certificate.chain_line.as_bytes();
        assert!(
            found.iter().any(|path| file_contains(path, chain)),
            "certificate {index}"
        );
        let is_snapshot = |path: &&PathBuf| {
            path.parent()
                .is_some_and(|parent| parent.ends_with("snapshots"))
        };
        assert!(
            found
                .iter()
                .filter(is_snapshot)
                .any(|path| file_contains(path, chain)),
            "certificate {index} is in no snapshot"
        );
        let json = serde_json::to_vec(&certificate.chain_line).unwrap();
        assert!(
            file_contains(&read[0], &json[1..json.len() - 1]),
            "certificate {index} is not in history"
        );
        assert!(
            file_contains(&read[1], chain),
            "certificate {index} is not in the backup"
        );
    }

    // The certificates load again after a restart, and a missing key file is reported at startup.
    cluster.nodes[0].start();
    eventually("the certificates after a restart", || async {
        (cluster.get(0, "/v1/table").await?["certificates"] == json!(PADS + 3)).then_some(())
    })
    .await;
    fs::remove_file(&shared).unwrap();
    let config = fs::read_to_string(cluster.nodes[1].config_file()).unwrap();
    let with_key = cluster.path().join("node2.toml");
    fs::write(
        &with_key,
        format!("{config}[secrets]\nkey_file = {shared:?}\n"),
    )
    .unwrap();
    let (code, text) = start_and_fail(&with_key);
    assert!(
        code == Some(1) && text.contains("`secrets`: key file") && text.contains("No such file"),
        "{text}"
    );
}

/// Waits until each node serves exactly one certificate and reports no compile errors.
async fn served(cluster: &Cluster, indexes: &[usize]) {
    for &index in indexes {
        eventually("the certificate is served", || async {
            let table = cluster.get(index, "/v1/table").await?;
            (table["certificates"] == 1 && table["notCompiledCount"] == 0).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_without_a_key_file_generate_a_key_and_share_it() {
    let mut cluster = Cluster::start().await;
    let certificate = new_certificate("shop.example");
    let path = "/v1/certificates/shop";
    eventually("a private key is accepted", || async {
        let (status, response) = cluster
            .call(1, Method::PUT, path, &certificate.spec)
            .await?;
        assert!(
            status.is_success() || response.to_string().contains("no key to encrypt it with"),
            "{response}"
        );
        status.is_success().then_some(())
    })
    .await;
    served(&cluster, &[0, 1, 2]).await;

    // A node that joins later gets the key, and so does a cluster restored from a backup.
    let joined = cluster.join(0);
    served(&cluster, &[joined]).await;
    let backup = cluster.path().join("all.backup");
    let key = cluster.path().join("exported");
    let (code, text) = cluster
        .command(0, &format!("backup {}", backup.display()))
        .await;
    assert!(code == Some(0) && text.contains("secrets export"), "{text}");
    eventually("the third node knows that the key is shared", || async {
        cluster.nodes[2]
            .log()
            .contains("all members now share an encryption key")
            .then_some(())
    })
    .await;
    let run = |arguments: &[&str], config: &Path| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_raftgate"));
        let output = command
            .args(arguments)
            .arg("--config")
            .arg(config)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run(
        &["secrets", "export", key.to_str().unwrap()],
        &cluster.nodes[2].config_file(),
    );
    let text = fs::read_to_string(&key).unwrap();
    let traces = [
        text.trim().as_bytes().to_vec(),
        STANDARD.decode(text.trim()).unwrap(),
    ];
    let mut paths = vec![backup.clone()];
    cluster
        .nodes
        .iter()
        .for_each(|node| files(&node.data_dir(), &mut paths));
    let holders: Vec<_> = paths
        .iter()
        // The new member may be replacing its file.
        .filter(|path| !path.ends_with("cluster-keys.tmp"))
        .filter(|path| traces.iter().any(|trace| file_contains(path, trace)))
        .collect();
    assert!(
        holders.len() == 4
            && holders
                .iter()
                .all(|path| path.ends_with("cluster-keys.json")),
        "{holders:?}"
    );

    let mut new = Cluster::prepare();
    let restored = [
        "restore",
        backup.to_str().unwrap(),
        "--key-file",
        key.to_str().unwrap(),
    ];
    run(&restored, &new.nodes[0].config_file());
    new.nodes[0].start();
    served(&new, &[0]).await;
}
