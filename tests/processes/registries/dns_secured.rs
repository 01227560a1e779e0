//! Tests DNS over TLS and with a TSIG key, against BIND and unbound.

use std::fs;

use serde_json::{Value, json};

use crate::certificates::Authority;
use crate::dns_server::DnsServer;
use crate::harness::{Cluster, eventually};

const SECRET: &str = "c2VjcmV0IG9mIHRoaXMgdGVzdCwgMzIgYnl0ZXMuLi4=";

/// Starts a node whose service `s` follows SRV records, and creates a CA that signs `node.pem` for
/// the DNS server.
async fn prepare() -> (Cluster, Authority) {
    let cluster = Cluster::start_single("").await;
    let authority = Authority::create(cluster.path().join("ca"));
    authority.certify(1, &cluster.nodes[0].host, cluster.path());
    cluster
        .put(
            0,
            "/v1/services/s",
            &json!({"discovery": {"source": "dns", "service": "_s._tcp.test"}}),
        )
        .await;
    (cluster, authority)
}

async fn follow(cluster: &Cluster, mut fields: Value) {
    let mut spec = json!({"type": "DNS", "servers": [cluster.nodes[0].host]});
    spec.as_object_mut()
        .unwrap()
        .append(fields.as_object_mut().unwrap());
    cluster.put(0, "/v1/discoveries/dns", &spec).await;
}

async fn wait_for(cluster: &Cluster, path: &str, text: &str) {
    eventually(text, || async {
        cluster
            .get(0, path)
            .await?
            .to_string()
            .contains(text)
            .then_some(())
    })
    .await;
}

/// Restarts the server with an instance at `port`, behind an alias.
fn serve(server: &mut DnsServer, port: u32) {
    server.stop();
    server.set_records(
        &format!("_s._tcp CNAME _t._tcp\n_t._tcp SRV 1 1 {port} a\na A 127.0.0.1\n"),
        port,
    );
    server.start();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, ip, named and root"]
async fn bind_is_queried_with_a_key_and_a_client_certificate() {
    let (cluster, authority) = prepare().await;
    let mut bind = DnsServer::new("named", &cluster);
    let host = &cluster.nodes[0].host;
    let dir = cluster.path().display();
    bind.options = format!("allow-query {{ key gate; }}; listen-on tls own {{ {host}; }};");
    bind.statements = format!(
        r#"key gate {{ algorithm hmac-sha256; secret "{SECRET}"; }};
        tls own {{ cert-file "{dir}/node.pem"; key-file "{dir}/node-key.pem"; ca-file "{dir}/ca/ca.pem"; }};"#
    );
    serve(&mut bind, 1);
    for (fields, problem) in [
        (json!({}), "Refused"),
        (
            json!({"keyName": "gate", "keySecret": SECRET, "keyAlgorithm": "HMAC-SHA512"}),
            "check `keyName` and `keyAlgorithm`",
        ),
        (
            json!({"keyName": "gate", "keySecret": "AAAA"}),
            "check `keySecret`",
        ),
        (
            json!({"keyName": "gate", "keySecret": SECRET, "tls": {"caCertificates": authority.ca()}}),
            "client certificate",
        ),
    ] {
        follow(&cluster, fields).await;
        wait_for(&cluster, "/v1/registries", problem).await;
    }
    cluster
        .expect("raftgate endpoint list s", 0, &["!127.0.0.1:1"])
        .await;
    follow(
        &cluster,
        json!({"keyName": "Gate.", "keySecret": format!("{SECRET}\r\n")}),
    )
    .await;
    wait_for(&cluster, "/v1/services/s/endpoints", "127.0.0.1:1").await;

    let [certificate, key] = ["client-tester.pem", "client-tester-key.pem"]
        .map(|name| fs::read_to_string(authority.path(name)).unwrap());
    cluster
        .put(
            0,
            "/v1/certificates/own",
            &json!({"certificate": certificate, "privateKey": key}),
        )
        .await;
    let tls = json!({"caCertificates": authority.ca(), "clientCertificate": "own"});
    follow(
        &cluster,
        json!({"keyName": "gate", "keySecret": SECRET, "tls": tls}),
    )
    .await;
    serve(&mut bind, 2);
    wait_for(&cluster, "/v1/services/s/endpoints", "127.0.0.1:2").await;
    let script = format!(
        "raftgate get discovery dns -o yaml | tee shown; raftgate apply -f shown && ! grep -r \
         {SECRET} shown node1"
    );
    cluster
        .expect(&script, 0, &["secretDigest", "!sealed"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, unbound and root"]
async fn unbound_is_queried_over_tls_while_the_first_server_is_down() {
    let (cluster, authority) = prepare().await;
    let mut unbound = DnsServer::new("unbound", &cluster);
    let host = &cluster.nodes[0].host;
    let dir = cluster.path().display();
    unbound.statements = format!(
        "interface: {host}@853 tls-service-pem: {dir}/node.pem tls-service-key: \
         {dir}/node-key.pem\n"
    );
    serve(&mut unbound, 1);
    follow(
        &cluster,
        json!({"tls": {"caCertificates": authority.ca(), "hostname": "other.test"}}),
    )
    .await;
    wait_for(&cluster, "/v1/registries", "certificate").await;
    cluster
        .expect("raftgate endpoint list s", 0, &["!127.0.0.1:1"])
        .await;
    follow(
        &cluster,
        json!({"servers": [cluster.host(2), host], "tls": {"caCertificates": authority.ca()}}),
    )
    .await;
    for port in [2, 3] {
        serve(&mut unbound, port);
        wait_for(
            &cluster,
            "/v1/services/s/endpoints",
            &format!("127.0.0.1:{port}"),
        )
        .await;
    }
}
