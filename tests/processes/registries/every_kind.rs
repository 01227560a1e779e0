//! Tests behaviour that is common to several kinds of registry.

use std::process::Command;
use std::time::{Duration, Instant};

use axum::Router;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;

use super::scenario::{Scenario, pause};
use super::server::Kind;
use crate::harness::Backend;

/// Generates a slow test that calls the function `$test` for each kind of registry.
macro_rules! for_kinds {
    ($test:ident: $($name:ident $kind:ident),+) => {
        mod $test {
            $(#[tokio::test(flavor = "multi_thread")]
            #[ignore = "slow, needs the registry"]
            async fn $name() {
                super::$test(super::Kind::$kind).await;
            })+
        }
    };
}

for_kinds!(each_change_reaches_all_nodes: consul Consul, etcd Etcd, nacos Nacos, dns Dns);
for_kinds!(faults_of_the_leader_lose_nothing: consul Consul, etcd Etcd, nacos Nacos, dns Dns);
for_kinds!(an_outage_of_the_registry_fails_no_request: consul Consul, etcd Etcd, nacos Nacos, dns Dns);
for_kinds!(any_member_of_the_registry_may_fail: consul Consul, etcd Etcd);
for_kinds!(half_of_the_instances_vanish_together: consul Consul, nacos Nacos);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs consul"]
async fn instances_in_consul_are_followed() {
    instances_are_followed(Kind::Consul).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn instances_in_etcd_are_followed() {
    instances_are_followed(Kind::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, needs rnacos"]
async fn instances_in_nacos_are_followed() {
    instances_are_followed(Kind::Nacos).await;
}

async fn instances_are_followed(kind: Kind) {
    let fields = json!({"guard": {"hold": "5m"}, "routes": {"include": ["ord*"], "path": "/auto/{service}"}});
    let (mut scenario, first) = Scenario::start(kind, 1, fields).await;
    scenario.wait_for_report("1 routes: registry:orders").await;
    let script = "generated() { raftgate explain $PROXY/auto/orders/x | grep registry:orders; }; soon generated
                  curl -s $PROXY/auto/orders/x; echo; raftgate get service registry:orders";
    scenario
        .cluster
        .expect(script, 0, &["first\n", &first.address])
        .await;
    let second = replace(&mut scenario, &first).await;

    // The registry goes down and restarts without its data. No endpoint may be removed.
    scenario.registry.kill_and_erase();
    scenario.wait_for_report("registry: orders: ").await;
    scenario.registry.start().await;
    scenario
        .wait_for_report(&format!("(guard): {}", second.address))
        .await;
    scenario
        .cluster
        .expect(
            "held() { raftgate endpoint list orders | grep '(held)'; }; soon held",
            0,
            &[],
        )
        .await;
    scenario.start_traffic().await;
    scenario.registry.add(&second).await;

    scenario.kill_leader().await;
    scenario.registry.add(&first).await;
    scenario.wait_for([&first, &second]).await;
    scenario.stays(1).await;
    scenario.finish().await;
}

/// Adds a new instance, then removes the `old` one, which must be the only other instance.
async fn replace(scenario: &mut Scenario, old: &Backend) -> Backend {
    let new = Backend::start("new").await;
    scenario.registry.add(&new).await;
    let time = scenario.wait_for([old, &new]).await;
    eprintln!(
        "{:?}: a new instance reached all nodes after {time:.1?}",
        scenario.registry.kind
    );
    scenario.registry.remove(old).await;
    scenario.wait_for([&new]).await;
    new
}

async fn each_change_reaches_all_nodes(kind: Kind) {
    let (mut scenario, _first) = Scenario::start(kind, 1, json!({"guard": {"hold": "0s"}})).await;
    let factor = if kind == Kind::Nacos { 100 } else { 1 };
    // r-nacos delays each push by up to a second, so its latency is measured from the push.
    let pushes = if kind == Kind::Nacos {
        Some(super::nacos::watch_pushes(&scenario).await)
    } else {
        None
    };
    let mut times = Vec::new();
    for _ in 0..10 {
        let backend = Backend::start("other").await;
        // DNS has no way to mark an instance as draining.
        for weight in [Some(1), Some(3), Some(0), None]
            .into_iter()
            .filter(|weight| (kind, *weight) != (Kind::Dns, Some(0)))
        {
            pause(1).await;
            scenario
                .registry
                .set("orders", &backend.address, weight)
                .await;
            let expected = weight.map(|weight| u64::from(weight) * factor);
            let time = scenario
                .wait_until(|weights| weights.get(&backend.address).copied() == expected)
                .await;
            times.push(
                pushes
                    .as_ref()
                    .map_or(time, |pushed| pushed.borrow().elapsed().min(time)),
            );
        }
    }
    times.sort();
    eprintln!(
        "{kind:?}: {} changes, median {:.1?}, slowest {:.1?}",
        times.len(),
        times[times.len() / 2],
        times[times.len() - 1]
    );
    scenario.finish().await;
}

/// A firewall rule that cuts one node off from its peers until this value is dropped. All nodes
/// connect from the same address, so the rule identifies the sender by its group ID.
struct Partition(String);

impl Partition {
    const FIRST_GROUP: usize = 61_000;

    /// Restarts each node with its own group ID.
    async fn prepare(scenario: &mut Scenario) {
        for index in 0..3 {
            scenario.leave_out(index).await;
            let node = &mut scenario.cluster.nodes[index];
            node.kill();
            node.wrapper = vec![
                "setpriv".into(),
                "--clear-groups".into(),
                format!("--regid={}", Partition::FIRST_GROUP + index),
            ];
            node.start();
            scenario.take_back(index).await;
        }
    }

    fn around(scenario: &Scenario, node: usize) -> Partition {
        let host = &scenario.cluster.nodes[node].host;
        let subnet = scenario.cluster.host(0);
        let group = Partition::FIRST_GROUP + node;
        let table = format!("table ip raftgate-{host}");
        let rules = format!(
            "{table} {{ chain out {{ type filter hook output priority 0; ip daddr {host} tcp \
             dport 7081 drop; ip daddr {subnet}/24 tcp dport 7081 meta skgid {group} drop; }}; }}"
        );
        assert!(Command::new("nft").arg(rules).status().unwrap().success());
        Partition(table)
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        let _ = Command::new("nft").args(["delete", &self.0]).status();
    }
}

/// Repeatedly adds and removes an instance for `seconds`, and leaves it removed.
async fn flap(scenario: &mut Scenario, backend: &Backend, seconds: u64) {
    let start = Instant::now();
    while start.elapsed().as_secs() < seconds {
        scenario.registry.add(backend).await;
        tokio::time::sleep(Duration::from_millis(250)).await;
        scenario.registry.remove(backend).await;
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Killed,
    Paused,
    CutOff,
    Transferred,
    KilledWithRegistry,
}

async fn faults_of_the_leader_lose_nothing(kind: Kind) {
    // With this setting, the guard holds instances only if the list becomes empty.
    let (mut scenario, first) =
        Scenario::start(kind, 1, json!({"guard": {"maxDropPercent": 100}})).await;
    let flapping = Backend::start("flapping").await;
    let mut backends = vec![first];
    Partition::prepare(&mut scenario).await;
    for fault in [
        Fault::Killed,
        Fault::Paused,
        Fault::CutOff,
        Fault::Transferred,
        Fault::KilledWithRegistry,
    ] {
        flap(&mut scenario, &flapping, 1).await;
        scenario.registry.add(&flapping).await;
        let leader = scenario.cluster.leader(scenario.nodes[0]).await;
        let partition =
            matches!(fault, Fault::CutOff).then(|| Partition::around(&scenario, leader));
        match fault {
            Fault::Killed | Fault::KilledWithRegistry => {
                scenario.leave_out(leader).await;
                scenario.cluster.nodes[leader].kill();
            }
            Fault::Paused => {
                scenario.leave_out(leader).await;
                scenario.cluster.nodes[leader].signal(Signal::STOP);
            }
            Fault::Transferred => {
                scenario
                    .cluster
                    .expect(
                        &format!("raftgate cluster transfer {}", (leader + 1) % 3 + 1),
                        0,
                        &[],
                    )
                    .await;
            }
            Fault::CutOff => {}
        }
        scenario.nodes.retain(|node| *node != leader);
        if matches!(fault, Fault::KilledWithRegistry) {
            scenario.registry.kill();
            pause(5).await;
            scenario.registry.start().await;
            if kind == Kind::Nacos {
                // After a restart, r-nacos may list a removed instance again.
                pause(3).await;
            }
        }
        let new = Backend::start("new").await;
        scenario.registry.add(&new).await;
        for old in backends.iter().chain([&flapping]) {
            scenario.registry.remove(old).await;
        }
        // A registry may briefly return an empty list after it restarts.
        let (time, held) = scenario.wait_for_all_but_held(&new).await;
        eprintln!(
            "{kind:?}, leader {fault:?}: the others have the registry's set after {time:.1?}, and \
             {held} held endpoints"
        );
        assert_ne!(
            scenario.cluster.leader(scenario.nodes[0]).await,
            leader,
            "{fault:?}"
        );

        match fault {
            Fault::Killed | Fault::KilledWithRegistry => scenario.cluster.nodes[leader].start(),
            Fault::Paused => {
                scenario.stays(10).await;
                scenario.cluster.nodes[leader].signal(Signal::CONT);
            }
            Fault::CutOff | Fault::Transferred => drop(partition),
        }
        // The former leader must not restore an outdated set of endpoints.
        scenario.stays(3).await;
        scenario.take_back(leader).await;
        scenario.wait_for([&new]).await;
        backends.push(new);
    }
    scenario.finish().await;
}

async fn an_outage_of_the_registry_fails_no_request(kind: Kind) {
    let (mut scenario, first) =
        Scenario::start(kind, 1, json!({"guard": {"maxDropPercent": 100}})).await;
    let flapping = Backend::start("flapping").await;
    flap(&mut scenario, &flapping, 3).await;
    pause(2).await;
    scenario.wait_for([&first]).await;
    scenario.registry.kill();
    scenario.stays(180).await;
    scenario.registry.start().await;
    if kind == Kind::Nacos {
        // r-nacos acknowledges a change before it stores it, so the kill may have lost changes.
        // Repeat them once it has replayed its log.
        pause(3).await;
        scenario.registry.add(&first).await;
        scenario.registry.remove(&flapping).await;
    }
    let second = replace(&mut scenario, &first).await;

    scenario.registry.kill_and_erase();
    scenario.registry.start().await;
    scenario
        .wait_for_report(&format!("(guard): {}", second.address))
        .await;
    scenario.stays(2).await;
    scenario.registry.add(&second).await;
    let _third = replace(&mut scenario, &second).await;
    scenario.finish().await;
}

/// Kills each member once, which covers both the registry's leader and the member being followed.
async fn any_member_of_the_registry_may_fail(kind: Kind) {
    let (mut scenario, mut present) =
        Scenario::start(kind, 3, json!({"guard": {"hold": "0s"}})).await;
    // Freeze the member that the nodes follow initially. A frozen member still accepts connections.
    scenario.registry.running[&0].signal(Signal::STOP);
    present = replace(&mut scenario, &present).await;
    scenario.registry.running[&0].signal(Signal::CONT);
    for member in 0..3 {
        // Consul lets a member vote again after it has been stable for ten seconds.
        scenario
            .stays(if kind == Kind::Consul { 25 } else { 2 })
            .await;
        scenario.registry.running.remove(&member);
        present = replace(&mut scenario, &present).await;
        scenario.registry.start().await;
    }
    scenario.finish().await;
}

async fn half_of_the_instances_vanish_together(kind: Kind) {
    let (mut scenario, first) = Scenario::start(kind, 1, json!({"guard": {"hold": "8s"}})).await;
    let host = scenario.cluster.host(20);
    let mut staying = vec![first];
    for _ in 1..10 {
        staying.push(Backend::start("staying").await);
        scenario.registry.add(staying.last().unwrap()).await;
    }
    // These backends close every connection, so none stays open after they are dropped.
    let router = Router::new().fallback(async || ([("connection", "close")], "vanished"));
    for is_alive in [true, false] {
        let mut alive = Vec::new();
        let addresses: Vec<String> = (0..10)
            .map(|number| format!("{host}:{}", number + if is_alive { 9000 } else { 9100 }))
            .collect();
        for address in &addresses {
            alive.push(Backend::serve(address, router.clone()).await);
            scenario.registry.set("orders", address, Some(1)).await;
        }
        scenario.wait_until(|weights| weights.len() == 20).await;
        if kind == Kind::Consul {
            scenario
                .registry
                .call(
                    Method::PUT,
                    "/v1/catalog/deregister",
                    &json!({"Node": host}),
                )
                .await
                .unwrap();
        } else {
            // Nacos removes instances one at a time, so disconnect the nodes from it in the
            // meantime.
            scenario
                .follow(json!({"addresses": [format!("http://{host}")]}))
                .await;
            scenario.wait_for_report("registry: orders: ").await;
            for address in &addresses {
                scenario.registry.set("orders", address, None).await;
            }
            scenario.follow(json!({"guard": {"hold": "8s"}})).await;
        }
        scenario
            .wait_for_report("10 of its endpoints disappeared")
            .await;
        let client = &scenario.cluster.client;
        let url = scenario.cluster.nodes[0].proxy("/");
        for _ in 0..40 {
            assert_ne!(
                client.get(&url).send().await.unwrap().text().await.unwrap(),
                "vanished",
                "held instances are only a reserve"
            );
        }
        if !is_alive {
            alive.clear();
        }
        scenario.wait_for(&staying).await;
    }
    let failed = scenario
        .metric("raftgate_upstream_connects_total{result=\"failed\"")
        .await;
    assert_eq!(failed, 0.0, "no connection to a dead instance");
    scenario.finish().await;
}
