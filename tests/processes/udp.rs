//! Tests UDP routes on a real node.

use std::net::SocketAddr;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::harness::{Cluster, WAIT_TIMEOUT, eventually, route};
use crate::requests::shows;

/// A backend that returns each datagram. It responds to `who` with its own port and the sender's, and ignores `quiet`.
pub(crate) struct Echo {
    pub(crate) address: SocketAddr,
    _task: JoinSet<()>,
}

impl Echo {
    pub(crate) async fn start() -> Echo {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut bytes = vec![0; 1 << 16];
            loop {
                let (length, sender) = socket.recv_from(&mut bytes).await.unwrap();
                let who = format!("{} {}", address.port(), sender.port());
                match &bytes[..length] {
                    b"quiet" => {}
                    b"who" => drop(socket.send_to(who.as_bytes(), sender).await),
                    other => drop(socket.send_to(other, sender).await),
                }
            }
        });
        Echo {
            address,
            _task: task,
        }
    }
}

/// A connected socket, which accepts responses only from the address to which it sends.
pub(crate) struct Client(UdpSocket);

impl Client {
    pub(crate) async fn new(from: &str, to: impl tokio::net::ToSocketAddrs) -> Client {
        let socket = UdpSocket::bind((from, 0)).await.unwrap();
        socket.connect(to).await.unwrap();
        Client(socket)
    }

    async fn send(&self, datagram: &[u8]) {
        self.0.send(datagram).await.unwrap();
    }

    pub(crate) async fn ask(&self, datagram: &[u8]) -> Vec<u8> {
        self.send(datagram).await;
        let mut bytes = vec![0; 1 << 16];
        let length = tokio::time::timeout(WAIT_TIMEOUT, self.0.recv(&mut bytes))
            .await
            .unwrap()
            .unwrap();
        bytes[..length].to_vec()
    }

    /// Returns the port of the flow's endpoint, and that of its socket at the gateway.
    async fn flow(&self) -> (u16, u16) {
        let text = String::from_utf8(self.ask(b"who").await).unwrap();
        let (endpoint, own) = text.split_once(' ').unwrap();
        (endpoint.parse().unwrap(), own.parse().unwrap())
    }
}

pub(crate) fn service(endpoints: &[SocketAddr]) -> Value {
    json!({"protocol": "udp", "endpoints": Vec::from_iter(endpoints.iter().map(|own| json!({"address": own})))})
}

pub(crate) fn udp_route(listeners: &[&str], mut rule: Value) -> Value {
    rule["backendRefs"] = json!([{"name": "echo"}]);
    json!({"listeners": listeners, "rules": [rule]})
}

/// A node with the UDP listener `udp`, whose route leads to the service `echo`.
struct Site {
    cluster: Cluster,
    address: SocketAddr,
}

impl Site {
    async fn start(listener: &str, rule: Value, endpoints: &[SocketAddr]) -> Site {
        let cluster = Cluster::start_single(&format!(
            "[[listener]]\nname = 'udp'\nprotocol = 'udp'\n{listener}\n"
        ))
        .await;
        cluster
            .put(0, "/v1/services/echo", &service(endpoints))
            .await;
        cluster
            .put(0, "/v1/udproutes/r?wait=live", &udp_route(&["udp"], rule))
            .await;
        let addresses = std::fs::read(cluster.nodes[0].data_dir().join("addresses.json")).unwrap();
        let addresses: Value = serde_json::from_slice(&addresses).unwrap();
        Site {
            address: addresses["listeners"]["udp"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap(),
            cluster,
        }
    }

    async fn client(&self) -> Client {
        Client::new("127.0.0.1", self.address).await
    }

    /// Waits until the series with `part` in their line add up to `count`.
    async fn counts(&self, part: &str, count: u64) {
        eventually(&format!("{count} of {part}"), || async {
            let request = self
                .cluster
                .client
                .get(self.cluster.nodes[0].admin("/metrics"));
            let text = request.send().await.ok()?.text().await.ok()?;
            let lines = text
                .lines()
                .filter(|line| line.contains(part) && !line.starts_with('#'));
            (lines
                .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
                .sum::<u64>()
                == count)
                .then_some(())
        })
        .await;
    }

    async fn write(&self, path: &str, spec: Value) -> String {
        self.cluster
            .call(0, Method::PUT, &format!("/v1/{path}?wait=live"), &spec)
            .await
            .unwrap()
            .1
            .to_string()
    }
}

const LOOPBACK: &str = "address = '127.0.0.1:0'";

#[tokio::test(flavor = "multi_thread")]
async fn datagrams_stay_whole_and_return_from_the_address_that_was_used() {
    let echo = Echo::start().await;
    for (wildcard, targets) in [
        ("0.0.0.0", &["127.0.0.1", "127.0.0.9"][..]),
        ("[::]", &["127.0.0.9", "::1"]),
    ] {
        let site = Site::start(
            &format!("address = '{wildcard}:0'"),
            json!({}),
            &[echo.address],
        )
        .await;
        for target in targets {
            let client = Client::new(
                if *target == "::1" { "::1" } else { "127.0.0.1" },
                (*target, site.address.port()),
            )
            .await;
            for size in [0, 1, 1_473, 65_507] {
                let datagram = Vec::from_iter((0..size).map(|index| index as u8));
                assert!(
                    client.ask(&datagram).await == datagram,
                    "{size} bytes to {target}"
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flow_keeps_its_endpoint_until_that_leaves() {
    let echoes = [
        Echo::start().await,
        Echo::start().await,
        Echo::start().await,
    ];
    let [one, two, three] = echoes.each_ref().map(|echo| echo.address);
    let site = Site::start(LOOPBACK, json!({}), &[one]).await;
    let first = site.client().await;
    assert_eq!(first.flow().await.0, one.port());
    site.write("services/echo", service(&[one, two])).await;
    let (second, flow) = eventually("a flow to the second endpoint", || async {
        let client = site.client().await;
        Some((client.flow().await, client))
            .filter(|(flow, _)| flow.0 == two.port())
            .map(|(flow, client)| (client, flow))
    })
    .await;
    site.write("routes/other", route("/", "web")).await;
    site.write(
        "udproutes/r",
        udp_route(&["udp"], json!({"idleTimeout": "5m"})),
    )
    .await;
    site.write("services/echo", service(&[three, two])).await;
    // A datagram that is on its way while its flow ends gets no response.
    site.counts("raftgate_streams_active", 1).await;
    assert_ne!(first.flow().await.0, one.port());
    assert_eq!(second.flow().await, flow);

    let (status, output) = site
        .cluster
        .command(0, &format!("endpoint drain echo {two} --grace 1s"))
        .await;
    assert_eq!(status, Some(0), "{output}");
    assert_eq!(second.flow().await.0, three.port());
    site.cluster.command(0, "delete udproute r").await;
    site.counts("raftgate_streams_active", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flow_ends_with_its_responses_or_its_idle_time() {
    let echo = Echo::start().await;
    let site = Site::start(
        LOOPBACK,
        json!({"responses": 1, "idleTimeout": "1s"}),
        &[echo.address],
    )
    .await;
    let client = site.client().await;
    for _ in 0..3 {
        client.ask(b"query").await;
    }
    site.counts(r#"kind="UDPRoute",result="closed""#, 3).await;
    // The first datagram still awaits its response.
    client.send(b"quiet").await;
    client.ask(b"query").await;
    site.counts(r#"result="idle""#, 1).await;
    site.counts("raftgate_streams_active", 0).await;
    site.counts(r#"direction="to_client""#, 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_new_flows_displaces_only_those_that_are_not_established() {
    let echo = Echo::start().await;
    let limits = format!("{LOOPBACK}\nconnections_max = 64\nconnections_per_address_max = 32");
    let site = Site::start(&limits, json!({}), &[echo.address]).await;
    let [talker, syslog] = [site.client().await, site.client().await];
    talker.flow().await;
    let flow = talker.flow().await;
    let start = tokio::time::Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_millis(500));
    while ticks.tick().await < start + Duration::from_secs(4) {
        syslog.send(b"quiet").await;
    }
    let mut kept = Vec::new();
    for (count, from, open) in [(100, None, 32), (200, Some("127.0.3"), 64)] {
        for number in 1..=count {
            let from = from.map_or("127.0.0.1".to_owned(), |network| {
                format!("{network}.{number}")
            });
            kept.push(Client::new(&from, site.address).await);
            kept.last().unwrap().ask(b"once").await;
        }
        site.counts("raftgate_streams_active", open).await;
    }
    assert_eq!(talker.flow().await, flow);
    syslog.flow().await;
    site.counts(r#"result="displaced""#, 302 - 64).await;
    shows(
        &site.cluster,
        0,
        "status",
        &[
            "displaced or refused UDP flows",
            "It has reached its `connections",
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_busiest_network_loses_its_established_flows_to_new_clients() {
    let echo = Echo::start().await;
    let limits = format!("{LOOPBACK}\nconnections_max = 128\nconnections_per_address_max = 64");
    let site = Site::start(&limits, json!({}), &[echo.address]).await;
    let establish = async |from: String| {
        let client = Client::new(&from, site.address).await;
        client.flow().await;
        (client.flow().await, client)
    };
    let (flow, talker) = establish("127.0.0.1".to_owned()).await;
    let mut kept = Vec::new();
    let busy = (0..127).map(|number| format!("127.0.2.{}", 1 + number % 4));
    for from in busy.chain((1..=20).map(|number| format!("127.0.3.{number}"))) {
        kept.push(establish(from).await);
    }
    site.counts(r#"result="displaced""#, 20).await;
    assert_eq!(talker.flow().await, flow);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_responses_the_datagrams_of_one_port_are_spread() {
    let mut collectors = Vec::new();
    for _ in 0..4 {
        collectors.push(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    }
    let addresses = Vec::from_iter(collectors.iter().map(|it| it.local_addr().unwrap()));
    let site = Site::start(LOOPBACK, json!({}), &addresses).await;
    let relay = site.client().await;
    // The flow from before the change must not keep the relay.
    relay.send(b"a line").await;
    site.counts("raftgate_streams_active", 1).await;
    let spreading = udp_route(&["udp"], json!({"responses": 0}));
    site.write("udproutes/r", spreading.clone()).await;
    site.counts("raftgate_streams_active", 0).await;
    for _ in 0..100 {
        relay.send(b"a line").await;
    }
    for collector in &collectors {
        for _ in 0..25 {
            let mut line = [0; 9];
            let received = tokio::time::timeout(WAIT_TIMEOUT, collector.recv(&mut line));
            assert_eq!(received.await.unwrap().unwrap(), 6);
        }
    }
    site.counts("raftgate_streams_active", 4).await;

    let stored = spreading.to_string();
    let kind = raftgate_model::Kind::UdpRoute;
    assert_eq!(
        raftgate_model::schema::walk::feature_level(kind, stored.as_bytes()),
        raftgate_model::limits::LEVEL_OF_0_8
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_apply_or_refuse_and_are_announced() {
    let echo = Echo::start().await;
    let site = Site::start(LOOPBACK, json!({}), &[echo.address]).await;
    shows(&site.cluster, 0, "lint", &["accepts all addresses"]).await;
    let limit = json!({"requests": 2, "per": "1h"});
    let office =
        json!({"listeners": ["*"], "addresses": {"allow": ["127.0.0.1"]}, "rateLimit": limit});
    assert!(
        site.write("policies/office", office)
            .await
            .contains("applies to its flows too")
    );
    assert!(
        !site
            .cluster
            .command(0, "lint")
            .await
            .1
            .contains("accepts all addresses")
    );
    Client::new("127.0.0.2", site.address)
        .await
        .send(b"stranger")
        .await;
    let [first, second, third] = [
        site.client().await,
        site.client().await,
        site.client().await,
    ];
    for client in [&first, &second, &first] {
        client.ask(b"known").await;
    }
    third.send(b"too many").await;
    site.counts(r#"result="refused""#, 2).await;
    let explain = "explain udp://localhost --listener udp --source-address 127.0.0.2";
    shows(&site.cluster, 0, explain, &["office", "refuses"]).await;

    let login = json!({"listeners": ["*"], "authentication": {"apiKey": {}}});
    assert!(
        site.write("policies/office", login)
            .await
            .contains("needs an HTTP request")
    );
    third.send(b"no key").await;
    site.counts(r#"result="refused""#, 3).await;
    site.counts(r#"raftgate_datagrams_dropped_total{reason="no_flow"}"#, 3)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_port_is_ejected_and_a_loop_is_refused() {
    let echo = Echo::start().await;
    let closed: SocketAddr = "127.0.0.1:1".parse().unwrap();
    let site = Site::start(LOOPBACK, json!({}), &[closed]).await;
    for count in 1..=6 {
        site.client().await.send(b"lost").await;
        site.counts(r#"result="connect_failed""#, count).await;
    }
    shows(&site.cluster, 0, "status", &["r fails 100.0%"]).await;
    site.write("services/echo", service(&[closed, echo.address]))
        .await;
    eventually("the ejection", || async {
        site.client().await.send(b"quiet").await;
        site.cluster
            .command(0, "describe service echo")
            .await
            .1
            .to_lowercase()
            .contains("ejected")
            .then_some(())
    })
    .await;
    for _ in 0..4 {
        assert_eq!(site.client().await.flow().await.0, echo.address.port());
    }

    site.write("services/echo", service(&[site.address])).await;
    site.client().await.send(b"round").await;
    site.counts(r#"result="no_backend""#, 1).await;
    let of_tcp = json!({"protocol": "tcp", "endpoints": [{"address": echo.address}]});
    assert!(
        site.write("services/echo", of_tcp)
            .await
            .contains("needs `protocol: udp`")
    );
    site.client().await.send(b"wrong").await;
    site.counts(r#"result="no_backend""#, 2).await;
    for (path, spec, expected) in [
        (
            "listeners/l",
            json!({"port": 5000, "protocol": "UDP", "proxyProtocol": true}),
            "does not apply",
        ),
        (
            "services/s",
            json!({"protocol": "udp", "waitForEndpoint": "1s"}),
            "does not apply",
        ),
        (
            "services/s",
            json!({"protocol": "udp", "limits": {"maxConnections": 1}}),
            "`maxRequests` limits the flows",
        ),
        (
            "udproutes/u",
            json!({"rules": [{"backendRefs": ["echo"]}]}),
            "name the route's UDP listeners",
        ),
        (
            "tcproutes/t",
            udp_route(&["l"], json!({"responses": 1})),
            "responses",
        ),
    ] {
        let response = site.write(path, spec).await;
        assert!(
            response.contains(expected) && response.contains("422"),
            "{response}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_response_is_a_failure_that_ejects_nothing() {
    let echoes = [Echo::start().await, Echo::start().await];
    let rule = json!({"responses": 1, "idleTimeout": "1s"});
    let site = Site::start(LOOPBACK, rule, &echoes.each_ref().map(|echo| echo.address)).await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(site.client().await);
        clients.last().unwrap().send(b"quiet").await;
    }
    let status = shows(&site.cluster, 0, "status", &["r fails 100.0%"]).await;
    assert!(!status.contains("endpoint"), "{status}");
}
