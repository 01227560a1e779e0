//! Tests clusters whose nodes use TLS, with certificates from `raftgate certs`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use raftgate_identity::tls::ClientFiles;
use reqwest::StatusCode;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::certificates::{Authority, builder, replace, settings};
use crate::harness::{Cluster, Node, eventually, route, start_and_fail};

impl Cluster {
    pub(crate) fn tls_dir(&self, index: usize) -> PathBuf {
        self.nodes[index].dir.join("tls")
    }

    /// Prepares the files of three TLS nodes, and a client that they trust.
    pub(crate) fn prepare_secured() -> (Cluster, Authority) {
        let mut cluster = Cluster::prepare();
        let authority = Authority::create(cluster.path().join("certs"));
        for index in 0..3 {
            let tls = cluster.tls_dir(index);
            fs::create_dir(&tls).unwrap();
            replace(&tls.join("ca.pem"), &authority.ca());
            let node = &mut cluster.nodes[index];
            authority.certify(node.id, &node.host, &tls);
            let (peer, admin) = settings(&tls);
            let text = fs::read_to_string(node.config_file()).unwrap();
            let text = text
                .replace("[cluster]\n", &format!("[cluster]\n{peer}"))
                .replace("[admin]\n", &format!("[admin]\n{admin}"));
            fs::write(node.config_file(), text).unwrap();
            node.scheme = "https";
        }
        cluster.client = authority.client(true);
        cluster.environment = authority.environment().to_vec();
        (cluster, authority)
    }

    /// Applies `change` to a node's TLS files, and waits until the node uses them for both peer
    /// connections and the admin API. The first node must detect the change by itself, whereas the
    /// others are sent SIGHUP.
    pub(crate) async fn renew(&self, index: usize, change: impl FnOnce(PathBuf)) {
        let node = &self.nodes[index];
        let reloads = |section: &str| {
            let log = node.log();
            let lines = log
                .lines()
                .filter(|line| line.contains("using the changed certificates"));
            lines.filter(|line| line.contains(section)).count()
        };
        let before = ["cluster.tls", "admin.tls"].map(reloads);
        change(self.tls_dir(index));
        if index > 0 {
            node.signal(Signal::HUP);
        }
        eventually("the changed certificates are loaded", || async {
            let now = ["cluster.tls", "admin.tls"].map(reloads);
            (now[0] > before[0] && now[1] > before[1]).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_tls_cluster_rotates_its_ca() {
    let (mut cluster, authority) = Cluster::prepare_secured();
    cluster.nodes.iter_mut().for_each(Node::start);
    for index in 0..3 {
        cluster.wait_ready(index).await;
    }
    let mut revision = 0;
    for index in 0..3 {
        revision = cluster
            .put(index, "/v1/routes/a", &route(&format!("/{index}"), "none"))
            .await;
    }
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    let (code, status) = cluster.command(1, "cluster status -o json").await;
    assert_eq!(code, Some(0), "{status}");
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!(
        status["members"][0]["adminAddress"],
        json!(format!("https://{}:9081", cluster.nodes[0].host))
    );

    // A client without credentials gets 401, and a plaintext request gets no response.
    let table = cluster.nodes[0].admin("/v1/table");
    assert_eq!(
        authority
            .client(false)
            .get(&table)
            .send()
            .await
            .unwrap()
            .status(),
        StatusCode::UNAUTHORIZED
    );
    let clear = builder(&ClientFiles::default())
        .timeout(Duration::from_secs(10))
        .build()
        .unwrap();
    assert!(
        clear
            .get(table.replace("https:", "http:"))
            .send()
            .await
            .is_err()
    );
    assert!(
        clear.get(&table).send().await.is_err(),
        "the client must not trust an unknown CA"
    );

    // Rotate node by node in three steps: trust both CAs, install new certificates, drop the old
    // CA.
    let next = Authority::create(cluster.path().join("next"));
    for index in 0..3 {
        cluster
            .renew(index, |tls| {
                replace(&tls.join("ca.pem"), &(authority.ca() + &next.ca()))
            })
            .await;
    }
    for index in 0..3 {
        let Node { id, host, .. } = &cluster.nodes[index];
        cluster
            .renew(index, |tls| next.certify(*id, host, &tls))
            .await;
    }
    cluster.client = next.client(true);
    cluster.environment = next.environment().to_vec();
    for index in 0..3 {
        cluster
            .renew(index, |tls| replace(&tls.join("ca.pem"), &next.ca()))
            .await;
        revision = cluster
            .put(
                index,
                "/v1/routes/a",
                &route(&format!("/next-{index}"), "none"),
            )
            .await;
    }
    assert!(
        authority.client(true).get(&table).send().await.is_err(),
        "the old CA is no longer trusted"
    );

    // The nodes also start with the new files.
    for index in 0..3 {
        assert_eq!(cluster.nodes[index].stop(), Some(0));
        cluster.nodes[index].start();
        cluster.wait_ready(index).await;
        revision = cluster
            .put(
                index,
                "/v1/routes/a",
                &route(&format!("/again-{index}"), "none"),
            )
            .await;
    }
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    let warned = cluster
        .nodes
        .iter()
        .flat_map(|node| node.log().lines().map(str::to_owned).collect::<Vec<_>>());
    let refused: Vec<_> = warned
        .filter(|line| line.contains("peer connection refused"))
        // A restart can interrupt a handshake. A refused certificate is logged with its own reason.
        .filter(|line| !line.contains("reason=\"broken\""))
        .collect();
    assert!(
        refused.is_empty(),
        "no peer was refused at any time: {refused:?}"
    );
}

#[tokio::test]
async fn invalid_tls_files_are_refused_with_the_setting_and_file_name() {
    let (cluster, authority) = Cluster::prepare_secured();
    let tls = cluster.tls_dir(0);
    let good = |name: &str| fs::read_to_string(tls.join(name)).unwrap();
    let cert = good("node.pem");
    let key = good("node-key.pem");
    let other = |name: &str| fs::read_to_string(authority.path(name)).unwrap();
    let script = [
        (
            Some(other("node2.pem")),
            Some(other("node2-key.pem")),
            &["`node_id`", "is set to 1", "is for node 2"][..],
        ),
        (
            Some(cert.clone()),
            Some(other("node2-key.pem")),
            &[
                "`cluster.tls.key`",
                "node-key.pem",
                "does not match the certificate",
            ],
        ),
        (
            Some(cert.clone()),
            None,
            &["`cluster.tls.key`", "node-key.pem", "cannot be read"],
        ),
        (
            Some("hello".to_owned()),
            Some(key),
            &["`cluster.tls.cert`", "node.pem", "no certificate in PEM"],
        ),
        (
            Some(other("client-tester.pem")),
            Some(other("client-tester-key.pem")),
            &[
                "`cluster.tls.cert`",
                "does not identify a node",
                "raftgate certs node",
            ],
        ),
    ];
    for (cert, key, words) in script {
        for (name, text) in [("node.pem", cert), ("node-key.pem", key)] {
            match text {
                Some(text) => replace(&tls.join(name), &text),
                None => fs::remove_file(tls.join(name)).unwrap(),
            }
        }
        let (code, message) = start_and_fail(&cluster.nodes[0].config_file());
        assert_eq!(code, Some(1), "{message}");
        for word in words {
            assert!(
                message.contains(word),
                "{word:?} is not in the message:\n{message}"
            );
        }
        assert!(!message.contains("panicked"), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_certificate_of_a_removed_node_is_refused_also_on_open_connections() {
    let (mut cluster, authority) = Cluster::prepare_secured();
    cluster.nodes.iter_mut().for_each(Node::start);
    for index in 0..3 {
        cluster.wait_ready(index).await;
    }
    let files = ClientFiles {
        ca: Some(authority.path("ca.pem")),
        system: false,
        identity: Some((authority.path("node3.pem"), authority.path("node3-key.pem"))),
    };
    let client = builder(&files).build().unwrap();
    let write = async |index: usize| {
        client
            .put(cluster.nodes[index].admin("/v1/routes/a"))
            .json(&route("/", "none"))
            .send()
            .await
            .unwrap()
    };
    assert_eq!(write(0).await.status(), StatusCode::CREATED);
    let watch = client
        .get(cluster.nodes[1].admin("/v1/watch"))
        .send()
        .await
        .unwrap();
    assert_eq!(watch.status(), StatusCode::OK);

    let (code, output) = cluster.command(0, "cluster remove 3 --yes").await;
    assert!(
        code == Some(0) && output.contains("the encryption key"),
        "{output}"
    );
    for index in 0..2 {
        assert!(
            write(index)
                .await
                .text()
                .await
                .unwrap()
                .contains("belongs to node 3")
        );
        let backup = client
            .get(cluster.nodes[index].admin("/v1/backup"))
            .send()
            .await
            .unwrap();
        assert_eq!(backup.status(), StatusCode::UNAUTHORIZED);
    }
    cluster
        .put(0, "/v1/routes/later", &route("/later", "none"))
        .await;
    let events = tokio::time::timeout(crate::harness::WAIT_TIMEOUT, watch.text())
        .await
        .unwrap();
    assert!(!events.unwrap().contains("later"));
}
