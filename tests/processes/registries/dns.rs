//! Tests DNS as a registry: large responses, errors, TTLs, aliases and SRV records.

use serde_json::json;

use super::scenario::{Scenario, pause};
use super::server::Kind;
use crate::dns_server::DnsServer;
use crate::harness::{Backend, Cluster};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs named and root"]
async fn the_records_of_bind_are_followed() {
    // This record keeps BIND from loading the zone.
    records_are_followed("named", "app A broken\n").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs unbound and root"]
async fn the_records_of_unbound_are_followed() {
    // This record delegates to a server that unbound is not allowed to query.
    records_are_followed("unbound", "app NS ns\n").await;
}

/// Runs the scenario against `program`. The `failing` records must make it respond with SERVFAIL.
async fn records_are_followed(program: &'static str, failing: &str) {
    let mut scenario = Scenario::prepare(Kind::Dns, 1).await;
    let mut server = DnsServer::new(program, &scenario.cluster);
    let hosts: Vec<String> = (100..160)
        .map(|number| scenario.cluster.host(number))
        .collect();
    let mut backends = Vec::new();
    for host in &hosts {
        backends.push(Backend::start_at(&format!("{host}:9000"), "found").await);
    }
    let a = &hosts[0];
    let b = &hosts[1];
    server.set_records(
        &format!("a A {a}\nb A {b}\n_orders._tcp SRV 1 5 9000 a\n_orders._tcp SRV 2 5 9000 b\n"),
        1,
    );
    server.start();
    scenario
        .follow(json!({"servers": [scenario.cluster.nodes[0].host],
        "guard": {"maxDropPercent": 100, "hold": "20s"}}))
        .await;
    // The target with the lower priority is listed as a backup.
    scenario.wait_for(&backends[..2]).await;
    server.set(&hosts, 2);
    let service = json!({"discovery": {"source": "registry", "service": "app.test", "port": 9000}});
    scenario
        .cluster
        .put(0, "/v1/services/orders", &service)
        .await;
    scenario.wait_for(&backends).await;
    scenario.start_traffic().await;

    // A zone without the name causes NXDOMAIN.
    for (serial, records, report) in [
        (3, failing, "Server Failure"),
        (4, "", "60 of its endpoints disappeared"),
    ] {
        server.stop();
        server.set_records(records, serial);
        server.start();
        scenario.wait_for_report(report).await;
        scenario.wait_for(&backends).await;
    }
    // Each change becomes visible when the TTL of the previous records expires.
    let changes = [
        ("app 1 CNAME a", 0),
        ("app 1 CNAME b", 1),
        ("app 0 CNAME a", 0),
        ("app 3600 CNAME b", 1),
        ("app 1 CNAME a", 0),
    ];
    for (serial, (alias, index)) in (5..).zip(changes) {
        // BIND reloads a zone only if the file's modification time has changed.
        pause(1).await;
        server.set_records(&format!("a 3600 A {a}\nb 3600 A {b}\n{alias}\n"), serial);
        let time = scenario
            .wait_until(|weights| {
                weights.len() < 60 && weights.contains_key(&backends[index].address)
            })
            .await;
        eprintln!("{alias}: at all nodes after {time:.1?}");
        scenario.wait_for([&backends[index]]).await;
    }
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl and dnsmasq"]
async fn srv_records_are_followed_past_a_target_that_fails() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::start("found\n").await;
    let host = &cluster.nodes[1].host;
    let (_, port) = backend.address.rsplit_once(':').unwrap();
    let script = format!(
        "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces \
         --listen-address={host} --port=5353 \
             --local=/good.test/ --host-record=a.good.test,127.0.0.1 \
             --srv-host=_s._tcp.good.test,{{a.good.test,refused.test}},{port} \
             --srv-host=_t._tcp.good.test,none.good.test,1 &
         echo '[{{kind: Discovery, name: dns, spec: {{type: DNS, servers: [\"{host}:5353\"]}}}},
                {{kind: Service, name: s, spec: {{discovery: {{source: dns, service: \
                    _s._tcp.good.test}}}}}}]' | raftgate apply -f -
         raftgate route set r --to s; soon curl -f $PROXY; curl -s $PROXY
         reported() {{ raftgate get discovery | grep 'target refused.test'; }}; soon reported
         echo '{{kind: Service, name: t, spec: {{discovery: {{source: dns, service: \
             _t._tcp.good.test}}}}}}' | raftgate apply -f -
         reported() {{ raftgate get service t | grep 'target none.good.test. has no address'; }}; soon reported"
    );
    cluster.expect(&script, 0, &["\nfound\n"]).await;
}
