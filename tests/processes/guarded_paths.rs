//! Checks that alternative spellings of a guarded path cannot bypass its policy, using real servers
//! that accept those spellings.

use std::process::Stdio;

use itertools::iproduct;
use raftgate_testing::ports::reserve_port;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::counterparts::{Running, node_packages};
use crate::harness::{Cluster, bare, eventually};

/// Sends a path exactly as written. A regular HTTP client would normalize it.
async fn get(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream
        .write_all(
            format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").as_bytes(),
        )
        .await
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    Some(response)
}

async fn cluster_with_pages() -> Cluster {
    let cluster = Cluster::start_single(
        "escaped_slashes = \"keep\"\n[[listener]]\nname = \"plain\"\naddress = \"127.0.0.1:0\"\n",
    )
    .await;
    cluster.write("site/ROOT/admin/x.txt", "protected page");
    cluster.write("site/ROOT/public/y.txt", "open page");
    cluster
}

/// Checks that no spelling reaches the protected page. `known` is a spelling that `server` accepts.
async fn check(cluster: &Cluster, server: &str, known: &str) {
    let direct = eventually("the server listens", || get(server, known)).await;
    assert!(direct.contains("protected page"), "{direct}");
    cluster
        .put(
            0,
            "/v1/services/s",
            &json!({"endpoints": [{"address": server}]}),
        )
        .await;
    cluster
        .put(
            0,
            "/v1/policies/login",
            &json!({"authentication": {"basic": {}}}),
        )
        .await;
    let open = |path: &str| json!({"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "s"}]});
    let guarded = |path: &str| {
        let mut rule = open(path);
        rule["filters"] = json!([{"type": "Policy", "policy": {"name": "login"}}]);
        rule
    };
    let proxy = format!("{}:8081", cluster.nodes[0].host);
    let starts = [
        "/",
        "//",
        "/;/",
        "/.;/",
        "/public/..;/",
        "/public//..;x/",
        "/public/%2e%2e;/",
        "/public/..%2F",
        "/public/..%5C",
    ];
    let names = [
        "admin",
        "ADMIN",
        "admin;v=1",
        "%41dmin",
        "admin%3B",
        "admin/",
    ];
    let addresses = std::fs::read(cluster.nodes[0].data_dir().join("addresses.json")).unwrap();
    let addresses: serde_json::Value = serde_json::from_slice(&addresses).unwrap();
    let without_setting = addresses["listeners"]["plain"].as_str().unwrap();
    let tables = [
        [guarded("/"), open("/public")],
        [open("/"), guarded("/admin")],
    ];
    for (mut rules, is_preserved) in iproduct!(tables, [true, false]) {
        for rule in &mut rules {
            rule["preservePath"] = is_preserved.into();
        }
        cluster
            .put(
                0,
                "/v1/routes/r?allowGuardLoss=true",
                &json!({"rules": rules}),
            )
            .await;
        assert!(
            get(&proxy, "/public/y.txt")
                .await
                .unwrap()
                .contains("open page")
        );
        for (start, name, end) in
            iproduct!(starts, names, ["/x.txt", "/x.txt/", "%2Fx.txt", "/x.txt;v"])
        {
            for proxy in [&proxy, without_setting] {
                let response = get(proxy, &format!("{start}{name}{end}")).await.unwrap();
                assert!(!response.contains("protected page"), "{start}{name}{end}");
            }
        }
    }
    assert!(
        get(&proxy, known)
            .await
            .unwrap()
            .starts_with("HTTP/1.1 400")
    );
    let (_, text) = cluster
        .command(0, &format!("explain http://{proxy}{known}"))
        .await;
    assert!(
        text.contains("400") && text.contains("as /admin/x.txt") && text.contains("policy login"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nginx"]
async fn nginx_serves_no_guarded_page() {
    let cluster = cluster_with_pages().await;
    let address = reserve_port().to_string();
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {name};"))
        .concat();
    let server = format!("server {{ listen {address}; root site/ROOT; }}");
    let config = format!(
        "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {temporary} \
         {server} }}"
    );
    cluster.write("nginx.conf", &config);
    let _nginx = Running::spawn(
        bare("nginx")
            .args(["-e", "error.log", "-c", "nginx.conf", "-p"])
            .arg(cluster.path()),
    );
    check(&cluster, &address, "//admin/x.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tomcat10"]
async fn tomcat_serves_no_guarded_page() {
    let cluster = cluster_with_pages().await;
    let address = reserve_port().to_string();
    let (host, port) = address.split_once(':').unwrap();
    let engine = r#"<Engine name="Catalina" defaultHost="localhost"><Host name="localhost" appBase="site"/></Engine>"#;
    let service = format!(
        r#"<Service name="Catalina"><Connector address="{host}" port="{port}"/>{engine}</Service>"#
    );
    cluster.write(
        "conf/server.xml",
        &format!(r#"<Server port="-1">{service}</Server>"#),
    );
    cluster.write(
        "conf/web.xml",
        &std::fs::read_to_string("/usr/share/tomcat10/etc/web.xml").unwrap(),
    );
    let mut tomcat = bare("/usr/share/tomcat10/bin/catalina.sh");
    tomcat
        .arg("run")
        .env("CATALINA_BASE", cluster.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let _tomcat = Running::spawn(&mut tomcat);
    check(&cluster, &address, "/admin;v=1/x.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs express"]
async fn express_serves_no_guarded_page() {
    let cluster = cluster_with_pages().await;
    let address = reserve_port().to_string();
    let (host, port) = address.split_once(':').unwrap();
    let program = "const app = require('express')();
        app.get('/admin/x.txt', (_, response) => response.send('protected page'));
        app.get('/public/y.txt', (_, response) => response.send('open page'));
        app.listen(process.argv[2], process.argv[1]);";
    let _express = Running::spawn(
        bare("node")
            .args(["-e", program, host, port])
            .current_dir(node_packages()),
    );
    check(&cluster, &address, "/ADMIN/x.txt").await;
}
