//! Tests deploys under steady POST traffic, with default settings. No request may fail.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::Router;
use http::{Method, StatusCode};
use serde_json::json;

use super::scenario::Scenario;
use super::server::Kind;
use crate::harness::{Backend, Load, Turn, eventually, route};

/// How long an instance keeps serving after it has deregistered.
const GRACE: Duration = Duration::from_secs(3);

/// A backend that responds with 503 once its grace period is over.
struct Instance {
    backend: Backend,
    deregistered_at: Arc<OnceLock<Instant>>,
    requests: Arc<AtomicU64>,
}

impl Instance {
    async fn start() -> Instance {
        let deregistered_at = Arc::new(OnceLock::<Instant>::new());
        let requests = Arc::new(AtomicU64::new(0));
        let stopped = Arc::clone(&deregistered_at);
        let counter = Arc::clone(&requests);
        let respond = move || async move {
            counter.fetch_add(1, Ordering::Relaxed);
            if stopped.get().is_some_and(|at| at.elapsed() > GRACE) {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::OK
            }
        };
        Instance {
            backend: Backend::serve("127.0.0.1:0", Router::new().fallback(respond)).await,
            deregistered_at,
            requests,
        }
    }

    fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

/// A service whose instances are listed in a registry or, if there is no registry, register
/// directly with the cluster.
struct Deployment {
    scenario: Scenario,
    has_registry: bool,
    running: Vec<Instance>,
    stopped: Vec<Instance>,
}

impl Deployment {
    async fn start(kind: Option<Kind>, count: usize) -> Deployment {
        // Run alone, because the nodes must react within the grace period.
        let _turn = Turn::take(Load::Alone);
        let mut scenario = Scenario::prepare(kind.unwrap_or(Kind::Etcd), 1).await;
        scenario.method = Method::POST;
        if kind.is_some() {
            scenario.registry.start().await;
            scenario.follow(json!({})).await;
        } else {
            scenario
                .cluster
                .put(0, "/v1/services/orders", &json!({}))
                .await;
        }
        let mut deployment = Deployment {
            scenario,
            has_registry: kind.is_some(),
            running: Vec::new(),
            stopped: Vec::new(),
        };
        deployment.add(count).await;
        deployment.scenario.start_traffic().await;
        deployment
    }

    async fn set(&mut self, address: &str, is_listed: bool) {
        if self.has_registry {
            return self
                .scenario
                .registry
                .set("orders", address, is_listed.then_some(1))
                .await;
        }
        let method = if is_listed {
            Method::PUT
        } else {
            Method::DELETE
        };
        let path = format!("/v1/services/orders/endpoints/{address}");
        let body = json!({"address": address, "ttl": "1h"});
        eventually("the registration is accepted", || async {
            let (status, _) = self
                .scenario
                .cluster
                .call(self.scenario.nodes[0], method.clone(), &path, &body)
                .await?;
            (!status.is_server_error()).then_some(())
        })
        .await;
    }

    /// Starts instances, and waits until all nodes list them.
    async fn add(&mut self, count: usize) {
        for _ in 0..count {
            let instance = Instance::start().await;
            self.set(&instance.backend.address, true).await;
            self.running.push(instance);
        }
        let running = &self.running;
        self.scenario
            .wait_until(|weights| {
                running
                    .iter()
                    .all(|one| weights.contains_key(&one.backend.address))
            })
            .await;
    }

    /// Deregisters the oldest instances, without waiting for the nodes.
    async fn remove(&mut self, count: usize) {
        for _ in 0..count {
            let instance = self.running.remove(0);
            self.set(&instance.backend.address, false).await;
            instance.deregistered_at.get_or_init(Instant::now);
            self.stopped.push(instance);
        }
    }

    /// Lets traffic run until all old instances have been failing for a while, then checks the
    /// responses.
    async fn settle(&mut self) {
        let is_over =
            |instance: &Instance| instance.deregistered_at.get().unwrap().elapsed() > GRACE;
        eventually("the grace periods end", || async {
            self.stopped.iter().all(is_over).then_some(())
        })
        .await;
        self.scenario.send(30).await;
        self.scenario.stop_traffic().await;
        self.scenario.start_traffic().await;
    }
}

async fn deploys_fail_no_request(kind: Option<Kind>) {
    let mut deployment = Deployment::start(kind, 3).await;
    // Rolling deploys, with and without a spare instance.
    for _ in 0..3 {
        deployment.add(1).await;
        deployment.remove(1).await;
    }
    for _ in 0..3 {
        deployment.remove(1).await;
        deployment.add(1).await;
    }
    deployment.settle().await;
    // A blue/green deploy.
    deployment.add(3).await;
    deployment.remove(3).await;
    deployment.settle().await;
    // Scale up to 10 instances, then down to 2.
    deployment.add(7).await;
    deployment.remove(8).await;
    deployment.settle().await;
    // An instance is drained although its registry still lists it.
    let first = &deployment.running[0];
    let drain = format!("endpoint drain orders {}", first.backend.address);
    let node = deployment.scenario.nodes[0];
    let (code, output) = deployment.scenario.cluster.command(node, &drain).await;
    assert!(
        code == Some(0) && output.contains("You can stop it"),
        "{output}"
    );
    let requests = first.requests();
    deployment.scenario.send(30).await;
    assert_eq!(deployment.running[0].requests(), requests);
    assert_eq!(
        deployment
            .scenario
            .cluster
            .command(node, "endpoint resume orders")
            .await
            .0,
        Some(0)
    );
    // The leader dies in the middle of a blue/green deploy.
    deployment.add(2).await;
    deployment.remove(1).await;
    deployment.scenario.kill_leader().await;
    deployment.remove(1).await;
    deployment.settle().await;
    deployment.scenario.finish().await;
}

async fn an_emptied_registry_overloads_no_instance(kind: Kind) {
    let mut deployment = Deployment::start(Some(kind), 20).await;
    deployment.scenario.registry.kill_and_erase();
    deployment.scenario.registry.start().await;
    deployment
        .scenario
        .wait_for_report("20 of its endpoints disappeared")
        .await;
    let addresses: Vec<String> = deployment
        .running
        .iter()
        .map(|instance| instance.backend.address.clone())
        .collect();
    for (index, address) in addresses.iter().enumerate() {
        deployment.set(address, true).await;
        for node in 0..3 {
            eventually("the instance is listed again", || async {
                let response = deployment
                    .scenario
                    .cluster
                    .get(node, "/v1/services/orders/endpoints")
                    .await?;
                (response["endpoints"]
                    .as_array()?
                    .iter()
                    .filter(|one| one["held"] == false)
                    .count()
                    > index)
                    .then_some(())
            })
            .await;
        }
        let before: Vec<u64> = deployment.running.iter().map(Instance::requests).collect();
        deployment.scenario.send(40).await;
        let counts: Vec<u64> = deployment
            .running
            .iter()
            .zip(before)
            .map(|(one, before)| one.requests() - before)
            .collect();
        let total: u64 = counts.iter().sum();
        assert!(
            counts.iter().all(|count| count * 20 <= 3 * total),
            "with {} listed: {counts:?}",
            index + 1
        );
    }
    deployment.scenario.finish().await;
}

macro_rules! with_registries {
    ($($module:ident: $kind:expr, $reason:literal, $slow_reason:literal;)*) => {$(
        mod $module {
            use super::Kind;

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = $reason]
            async fn deploys_fail_no_request() {
                super::deploys_fail_no_request(Some($kind)).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = $slow_reason]
            async fn an_emptied_registry_overloads_no_instance() {
                super::an_emptied_registry_overloads_no_instance($kind).await;
            }
        }
    )*};
}

with_registries! {
    consul: Kind::Consul, "needs consul", "slow, needs consul";
    etcd: Kind::Etcd, "slow, needs etcd", "slow, needs etcd";
    nacos: Kind::Nacos, "slow, needs rnacos", "slow, needs rnacos";
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn deploys_by_registration_fail_no_request() {
    deploys_fail_no_request(None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_service_changes_its_source_of_endpoints_without_a_failed_request() {
    let mut scenario = Scenario::prepare(Kind::Etcd, 1).await;
    scenario.registry.start().await;
    scenario.follow(json!({})).await;
    scenario
        .cluster
        .put(0, "/v1/discoveries/other", &scenario.registry.discovery())
        .await;
    let mut backends = BTreeMap::new();
    for name in ["a", "b", "c"] {
        let backend = Backend::start(name).await;
        scenario.registry.set(name, &backend.address, Some(1)).await;
        backends.insert(name, backend);
    }
    scenario
        .cluster
        .put(0, "/v1/services/orders?wait=live", &backends["c"].service())
        .await;
    scenario.start_traffic().await;
    let cluster = &scenario.cluster;
    let body = async |node: usize, path: &str| {
        cluster
            .client
            .get(cluster.nodes[node].proxy(path))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap()
    };
    for (source, name) in [("registry", "a"), ("registry", "b"), ("other", "a")] {
        cluster
            .put(
                0,
                "/v1/services/orders?wait=live",
                &json!({"discovery": {"source": source, "service": name}}),
            )
            .await;
        for node in 0..3 {
            assert!(
                scenario
                    .weights(node)
                    .await
                    .unwrap()
                    .keys()
                    .eq([&backends[name].address]),
                "{source} {name}"
            );
        }
    }
    let service = json!({"op": "put", "kind": "Service", "name": "c", "spec": {"discovery": {"source": "registry"}}});
    let route = json!({"op": "put", "kind": "Route", "name": "c", "spec": route("/c", "c")});
    cluster
        .commit(1, &json!({"operations": [service, route]}))
        .await;
    assert_eq!(body(1, "/c").await, "c");

    // An empty list is a valid response, so only an unresponsive registry causes a warning.
    let warnings = async |name: &str, source: &str| {
        let spec = json!({"discovery": {"source": source}});
        cluster
            .call(
                0,
                Method::PUT,
                &format!("/v1/services/{name}?wait=live"),
                &spec,
            )
            .await
            .unwrap()
            .1["warnings"]
            .to_string()
    };
    assert_eq!(warnings("empty", "registry").await, "[]");
    cluster
        .put(
            0,
            "/v1/discoveries/silent",
            &json!({"type": "Etcd", "addresses": [format!("http://{}", cluster.host(30))]}),
        )
        .await;
    assert!(
        warnings("unknown", "silent")
            .await
            .contains("has not responded")
    );
    scenario.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs consul"]
async fn only_tagged_services_with_usable_names_get_routes() {
    let mut scenario = Scenario::prepare(Kind::Consul, 1).await;
    scenario.registry.start().await;
    let backend = Backend::start("tagged").await;
    let (ip, port) = backend.address.split_once(':').unwrap();
    let port: u16 = port.parse().unwrap();
    let register = async |name: &str, tag: &str| {
        let service = json!({"Service": name, "ID": name, "Port": port, "Tags": [tag]});
        let body = json!({"Node": "a", "Address": ip, "Service": service});
        scenario
            .registry
            .call(Method::PUT, "/v1/catalog/register", &body)
            .await
            .unwrap();
    };
    for (name, tag) in [
        ("shop", "public"),
        ("shop-sidecar-proxy", "public"),
        ("db", "internal"),
        ("dev/planner", "public"),
    ] {
        register(name, tag).await;
    }
    let cluster = &scenario.cluster;
    cluster
        .call(0, Method::DELETE, "/v1/routes/orders", &json!({}))
        .await
        .unwrap();
    scenario
        .follow(json!({"routes": {"tags": ["public"]}}))
        .await;
    scenario.wait_for_report("1 routes: registry:shop").await;
    scenario
        .wait_for_report("no route registry:dev/planner")
        .await;
    let status = async |path: &str| {
        cluster
            .client
            .get(cluster.nodes[0].proxy(path))
            .send()
            .await
            .unwrap()
            .status()
    };
    assert_eq!(status("/shop").await, 200);
    for path in ["/db", "/shop-sidecar-proxy", "/other"] {
        assert_eq!(status(path).await, 404, "{path}");
    }
    register("shop", "internal").await;
    eventually("the route disappears with the tag", || async {
        (status("/shop").await == 404).then_some(())
    })
    .await;
}
