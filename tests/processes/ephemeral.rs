//! Tests ephemeral nodes as processes: their start, their stop, and joining again.

use std::fs;
use std::time::Duration;

use raftgate_identity::tls::ClientFiles;
use reqwest::{Method, StatusCode};
use rustix::process::Signal;
use serde_json::json;

use crate::certificates::{builder, certs};
use crate::harness::{
    Backend, Cluster, Node, Traffic, eventually, expect_body, route, start_and_fail,
    wait_for_responses,
};
use crate::rate_limits::wait_for_verdict;
use crate::secrets::new_certificate;

pub(crate) const FIRST: u64 = 1 << 32;

/// Adds `keys` to the `cluster` section of a node.
pub(crate) fn configure(node: &Node, keys: &str) {
    let text = fs::read_to_string(node.config_file()).unwrap();
    fs::write(
        node.config_file(),
        text.replace("[cluster]\n", &format!("[cluster]\n{keys}\n")),
    )
    .unwrap();
}

impl Cluster {
    /// Prepares an ephemeral node whose first `join` address is dead.
    pub(crate) fn prepare_ephemeral(&mut self, keys: &str) -> usize {
        let index = self.prepare_joining(0);
        let dead = self.host(99);
        let node = &self.nodes[index];
        let text = fs::read_to_string(node.config_file()).unwrap();
        fs::write(
            node.config_file(),
            text.replace("join = \"", &format!("join = \"{dead}:7081, ")),
        )
        .unwrap();
        configure(node, &format!("ephemeral = true\n{keys}"));
        index
    }

    /// Waits until the first voter lists exactly these ephemeral members.
    pub(crate) async fn wait_ephemeral(&self, expected: &[u64]) {
        eventually(&format!("the members {expected:?}"), || async {
            let status = self.get(0, "/v1/cluster").await?;
            let ids = status["members"]
                .as_array()?
                .iter()
                .skip(3)
                .map(|it| &it["id"]);
            ids.eq(expected).then_some(())
        })
        .await;
    }

    pub(crate) async fn start_voters(&mut self) {
        self.nodes[..3].iter_mut().for_each(Node::start);
        for index in 0..3 {
            self.wait_ready(index).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_node_joins_is_replaced_joins_again_and_leaves() {
    let mut cluster = Cluster::prepare();
    cluster
        .nodes
        .iter()
        .for_each(|node| configure(node, "ephemeral_timeout = \"5s\""));
    cluster.start_voters().await;
    let backend = Backend::start("in").await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    let proxy = cluster.prepare_ephemeral("");
    cluster.nodes[proxy].start();
    cluster.wait_ready(proxy).await;
    cluster.wait_ephemeral(&[FIRST]).await;
    let (code, text) = cluster.command(proxy, "delete route r").await;
    assert!(
        code == Some(1) && text.contains(&format!("{}:9081", cluster.nodes[2].host)),
        "{text}"
    );

    cluster.nodes[proxy].kill();
    cluster.nodes[proxy].start();
    cluster.wait_ready(proxy).await;
    cluster.wait_ephemeral(&[FIRST + 1]).await;

    cluster.nodes[proxy].signal(Signal::STOP);
    let path = "/v1/routes/paused?wait=live";
    let (_, result) = cluster
        .call(0, Method::PUT, path, &route("/paused", "s"))
        .await
        .unwrap();
    assert_eq!(
        (&result["live"], &result["members"][3]["live"]),
        (&json!(true), &json!(false)),
        "{result}"
    );
    cluster.wait_ephemeral(&[]).await;
    cluster.nodes[proxy].signal(Signal::CONT);
    let pause = Duration::from_millis(2);
    let is_ready = |status, _, body: &str| {
        (status == StatusCode::OK)
            .then_some(())
            .ok_or(body.to_owned())
    };
    let traffic = [
        Traffic::start_paced(cluster.nodes[proxy].proxy("/"), pause, expect_body("in")),
        Traffic::start_paced(cluster.nodes[proxy].admin("/readyz"), pause, is_ready),
    ];
    cluster.wait_ephemeral(&[FIRST + 2]).await;
    cluster.wait_ready(proxy).await;
    // An operator's removal has the same effect.
    let (code, text) = cluster
        .command(0, &format!("cluster remove {} --yes", FIRST + 2))
        .await;
    assert_eq!(code, Some(0), "{text}");
    cluster.wait_ephemeral(&[FIRST + 3]).await;
    let revision = cluster
        .put(0, "/v1/routes/later", &route("/later", "s"))
        .await;
    cluster.wait_agreement(&[0, proxy], revision).await;
    wait_for_responses(&traffic, 10).await;
    for traffic in traffic {
        assert_eq!(traffic.finish().await.1, Vec::<String>::new());
    }

    assert_eq!(cluster.nodes[proxy].stop(), Some(0));
    assert!(cluster.nodes[proxy].log().contains("left the cluster"));
    cluster.wait_ephemeral(&[]).await;
    assert!(!cluster.nodes[proxy].data_dir().join("ephemeral").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn all_ephemeral_nodes_share_a_certificate_that_is_no_admin_credential() {
    let (mut cluster, authority) = Cluster::prepare_secured();
    let [ca, cert, key] = ["ca.pem", "proxy.pem", "proxy-key.pem"].map(|name| authority.path(name));
    certs(&[
        "proxy",
        "--cluster",
        "test",
        "--dir",
        ca.parent().unwrap().to_str().unwrap(),
    ]);
    cluster.start_voters().await;
    let spec = new_certificate("shop.example").spec;
    eventually("a private key is accepted", || async {
        let (status, _) = cluster
            .call(0, Method::PUT, "/v1/certificates/shop", &spec)
            .await?;
        status.is_success().then_some(())
    })
    .await;
    let tls = format!("tls = {{ ca = {ca:?}, cert = {cert:?}, key = {key:?} }}");
    for _ in 0..2 {
        let proxy = cluster.prepare_ephemeral(&tls);
        cluster.nodes[proxy].start();
        cluster.wait_ready(proxy).await;
        let readiness = cluster.get(proxy, "/readyz").await.unwrap();
        assert!(
            !readiness.to_string().contains("is not served"),
            "{readiness}"
        );
    }
    cluster.wait_ephemeral(&[FIRST, FIRST + 1]).await;

    let files = ClientFiles {
        ca: Some(ca),
        system: false,
        identity: Some((cert, key)),
    };
    let response = builder(&files)
        .build()
        .unwrap()
        .get(cluster.nodes[0].admin("/v1/routes"))
        .send()
        .await;
    assert_eq!(response.unwrap().status(), StatusCode::UNAUTHORIZED);

    let numbered = cluster.prepare_joining(0);
    configure(&cluster.nodes[numbered], &tls);
    let (_, text) = start_and_fail(&cluster.nodes[numbered].config_file());
    assert!(
        text.contains("the certificate is for ephemeral nodes"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_node_refuses_the_data_directory_of_a_numbered_one() {
    let mut cluster = Cluster::prepare_light();
    let proxy = cluster.prepare_ephemeral("");
    let node = &cluster.nodes[proxy];
    fs::create_dir(node.data_dir()).unwrap();
    fs::write(node.data_dir().join("identity"), "kept").unwrap();
    let (code, text) = start_and_fail(&node.config_file());
    assert!(
        code == Some(1) && text.contains("the data of a numbered node"),
        "{text}"
    );
    assert_eq!(fs::read(node.data_dir().join("identity")).unwrap(), b"kept");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_limit_counts_each_request_once_across_voters_and_ephemeral_nodes() {
    let mut cluster = Cluster::start().await;
    let backend = Backend::start("in").await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    let policy = json!({"listeners": ["*"], "rateLimit": {"requests": 40, "per": "24h"}});
    cluster.put(0, "/v1/policies/daily", &policy).await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    for (left, sender) in [(30, 3), (20, 4), (10, 0)] {
        let proxy = cluster.prepare_ephemeral("");
        cluster.nodes[proxy].start();
        cluster.wait_ready(proxy).await;
        for index in 0..cluster.nodes.len() {
            wait_for_verdict(&cluster, index, &format!("{} of 40 left", left + 10)).await;
        }
        for _ in 0..10 {
            let response = cluster
                .client
                .get(cluster.nodes[sender].proxy("/"))
                .send()
                .await;
            assert_eq!(response.unwrap().status(), StatusCode::OK);
        }
    }
    for index in 0..cluster.nodes.len() {
        wait_for_verdict(&cluster, index, "10 of 40 left").await;
    }

    // Traefik 8061 and 12036: every new replica granted the limit again.
    for _ in 0..10 {
        cluster
            .client
            .get(cluster.nodes[0].proxy("/"))
            .send()
            .await
            .unwrap();
    }
    for index in 0..3 {
        wait_for_verdict(&cluster, index, "no requests left").await;
    }
    let proxy = cluster.prepare_ephemeral("");
    cluster.nodes[proxy].start();
    let first = eventually("the new node serves", || async {
        cluster
            .client
            .get(cluster.nodes[proxy].proxy("/"))
            .send()
            .await
            .ok()
    });
    assert_eq!(first.await.status(), StatusCode::TOO_MANY_REQUESTS);
}
