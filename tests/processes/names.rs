//! Tests endpoints that are specified by hostname, using real DNS servers.
//!
//! The tests must run as root in order to give a node its own DNS server.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpStream, UdpSocket};

use futures_util::future::join_all;
use http::StatusCode;
use serde_json::json;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::dns_server::DnsServer;
use crate::harness::{
    Backend, Cluster, Traffic, eventually, expect_body, route, wait_for_responses,
};

/// The number of endpoints whose names never resolve.
const DEAD: usize = 12;

/// Starts only the first node, in a mount namespace with its own `resolv.conf`. That file contains
/// the lines `before`, then the node's own address as a name server.
async fn start_with_dns(cluster: &mut Cluster, before: &str) {
    cluster.prepare_single("names", "");
    let node = &mut cluster.nodes[0];
    let settings = node.dir.join("resolv.conf");
    fs::write(&settings, format!("{before}nameserver {}\n", node.host)).unwrap();
    let program = format!(
        "mount --bind '{}' /etc/resolv.conf && exec \"$@\"",
        settings.display()
    );
    node.wrapper = ["unshare", "--mount", "sh", "-c", &program, "sh"]
        .map(str::to_owned)
        .to_vec();
    node.start();
    cluster.wait_ready(0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs unshare and root"]
async fn unresolvable_names_do_not_affect_other_services() {
    let mut cluster = Cluster::prepare_light();
    // This DNS server receives queries but never responds.
    let server = UdpSocket::bind((cluster.nodes[0].host.as_str(), 53))
        .expect("only root may listen on port 53");
    start_with_dns(&mut cluster, "").await;

    let backend = Backend::start("good").await;
    let port = backend.address.rsplit(':').next().unwrap();
    let addresses = (0..DEAD).map(|number| json!({"address": format!("dead-{number}.example:80")}));
    cluster
        .put(
            0,
            "/v1/services/dead",
            &json!({"endpoints": addresses.collect::<Vec<_>>()}),
        )
        .await;
    cluster
        .put(
            0,
            "/v1/services/good",
            &json!({"endpoints": [{"address": format!("localhost:{port}")}]}),
        )
        .await;
    cluster
        .put(0, "/v1/routes/dead", &route("/dead", "dead"))
        .await;
    let revision = cluster
        .put(0, "/v1/routes/good", &route("/good", "good"))
        .await;
    cluster.wait_agreement(&[0], revision).await;

    let status_of = |path: &str| {
        let request = cluster.client.get(cluster.nodes[0].proxy(path));
        async move { request.send().await.unwrap().status().as_u16() }
    };
    let failed = join_all((0..2 * DEAD).map(|_| status_of("/dead"))).await;
    assert!(failed.iter().all(|status| *status == 504), "{failed:?}");
    // Each request opens its own connection, which needs a name lookup.
    let statuses = join_all((0..8).map(|_| status_of("/good"))).await;
    assert_eq!(statuses, [200; 8]);
    server.set_nonblocking(true).unwrap();
    eventually("the names were queried", || async {
        server.recv(&mut [0; 512]).ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dnsmasq, unshare and root"]
async fn a_name_is_followed_under_traffic_with_dnsmasq() {
    a_name_is_followed_under_traffic("dnsmasq").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ip, named, unshare and root"]
async fn a_name_is_followed_under_traffic_with_bind() {
    a_name_is_followed_under_traffic("named").await;
}

/// Opens a listener with a full backlog. The kernel drops further connection attempts, as if the
/// host were down.
fn silent_socket(address: &str) -> Vec<Socket> {
    let address = SockAddr::from(address.parse::<SocketAddr>().unwrap());
    let new = || Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let listener = new();
    listener.bind(&address).unwrap();
    listener.listen(0).unwrap();
    let mut sockets = vec![listener];
    for _ in 0..3 {
        let client = new();
        client.set_nonblocking(true).unwrap();
        // The connection only has to fill the backlog, so its result does not matter.
        let _ = client.connect(&address);
        sockets.push(client);
    }
    sockets
}

async fn a_name_is_followed_under_traffic(program: &'static str) {
    let mut cluster = Cluster::prepare_light();
    let mut server = DnsServer::new(program, &cluster);
    let subnet = server.host.rsplit_once('.').unwrap().0.to_owned();
    let host = |number: u32| format!("{subnet}.{number}");
    let old = Backend::start_at(&format!("{}:0", host(10)), "old").await;
    let port = old.address.rsplit(':').next().unwrap().to_owned();
    let at = |number: u32| format!("{}:{port}", host(number));
    let new = Backend::start_at(&at(11), "new").await;
    server.set(&[host(10)], 1);
    server.start();
    // The first server never responds, and the real server refuses queries for the search domain.
    let _silent_server = UdpSocket::bind((host(8), 53)).unwrap();
    start_with_dns(
        &mut cluster,
        &format!(
            "search refused.example\noptions ndots:5\nnameserver {}\n",
            host(8)
        ),
    )
    .await;
    cluster
        .put(
            0,
            "/v1/services/app",
            &json!({"endpoints": [{"address": format!("app.test:{port}")}]}),
        )
        .await;
    let revision = cluster.put(0, "/v1/routes/app", &route("/", "app")).await;
    cluster.wait_agreement(&[0], revision).await;
    let url = cluster.nodes[0].proxy("/");
    let body = || async {
        cluster
            .client
            .get(&url)
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap()
    };
    let served_by = |expected: &'static str| {
        let body = &body;
        eventually("the name's new addresses are used", move || async move {
            join_all((0..8).map(|_| body()))
                .await
                .iter()
                .all(|body| body == expected)
                .then_some(())
        })
    };
    eventually("the name has an address", || async {
        (body().await == "old").then_some(())
    })
    .await;

    // The name moves to a new address without a failed request.
    let traffic = Traffic::start(url.clone(), |status, _, body| match (status, body) {
        (StatusCode::OK, "old" | "new") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    wait_for_responses(std::slice::from_ref(&traffic), 20).await;
    server.set(&[host(11)], 2);
    served_by("new").await;
    assert_eq!(traffic.finish().await.1, [""; 0]);
    drop(old);

    // The first of the two addresses does not respond.
    let _silent = silent_socket(&at(9));
    let traffic = Traffic::start(url.clone(), expect_body("new"));
    server.set(&[host(9), host(11)], 3);
    let log = || async {
        cluster.nodes[0]
            .log()
            .contains(&format!(
                "app.test:{port} ({}): the connection attempt timed out",
                host(9)
            ))
            .then_some(())
    };
    eventually("the silent address was tried", log).await;
    assert_eq!(traffic.finish().await.1, [""; 0]);

    // The last known addresses stay in use while the DNS server is down, and are updated when it
    // recovers.
    let traffic = Traffic::start(url.clone(), |status, _, _| {
        if status == StatusCode::OK {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
    server.stop();
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    let numbers = 100..160;
    let mut backends = Vec::new();
    for number in numbers.clone() {
        backends.push(Backend::start_at(&at(number), number.to_string()).await);
    }
    server.set(&numbers.clone().map(host).collect::<Vec<_>>(), 4);
    server.start();
    eventually("the DNS server is queried again", || async {
        (body().await != "new").then_some(())
    })
    .await;
    let mut seen = BTreeSet::new();
    while seen.len() < numbers.len() {
        seen.extend(
            join_all((0..8).map(|_| body()))
                .await
                .into_iter()
                .filter(|body| body != "new"),
        );
    }
    assert_eq!(seen, numbers.map(|number| number.to_string()).collect());
    assert_eq!(traffic.finish().await.1, [""; 0]);
    drop((new, backends));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dnsmasq, unshare and root"]
async fn a_vanished_name_is_the_cause_of_the_first_failed_connection_with_dnsmasq() {
    let mut cluster = Cluster::prepare_light();
    let mut server = DnsServer::new("dnsmasq", &cluster);
    server.ttl = 60;
    server.set(std::slice::from_ref(&server.host), 1);
    server.start();
    start_with_dns(&mut cluster, "").await;
    let service = json!({"endpoints": [{"address": "app.test:1"}]});
    cluster.put(0, "/v1/services/app", &service).await;
    let revision = cluster.put(0, "/v1/routes/app", &route("/", "app")).await;
    cluster.wait_agreement(&[0], revision).await;
    let endpoints = || async {
        let view = cluster.get(0, "/v1/services/app/endpoints").await?;
        Some(view.to_string()).filter(|view| view.contains(&format!("\"{}", cluster.nodes[0].host)))
    };
    eventually("the name is resolved", endpoints).await;

    server.stop();
    server.set(&[], 2);
    server.start();
    let connect = || async { TcpStream::connect((server.host.as_str(), 53)).ok() };
    eventually("the server is back", connect).await;
    let response = cluster.client.get(cluster.nodes[0].proxy("/")).send().await;
    let cause = response.unwrap().text().await.unwrap();
    assert!(cause.contains("could not be resolved"), "{cause}");
    assert!(endpoints().await.unwrap().contains("does not resolve"));
}
