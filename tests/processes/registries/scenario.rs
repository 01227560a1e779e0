//! A test scenario with three nodes whose service `orders` follows a registry, and traffic through
//! each node.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use serde_json::{Value, json};

use super::server::{Kind, Registry};
use crate::certificates::Authority;
use crate::harness::{Backend, Cluster, Deadline, Traffic, eventually, route, wait_for_responses};

/// The endpoint weights, by address.
pub(super) type Weights = BTreeMap<String, u64>;

/// The timeout for changes to arrive. It exceeds Consul's blocking query time and the maximum DNS
/// TTL.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(100);

pub(super) async fn pause(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

pub(super) struct Scenario {
    pub(super) registry: Registry,
    pub(super) cluster: Cluster,
    /// The nodes that are expected to see changes.
    pub(super) nodes: Vec<usize>,
    /// The HTTP method of the traffic.
    pub(super) method: Method,
    traffic: BTreeMap<usize, Traffic>,
}

impl Scenario {
    /// Starts the nodes, but not the registry.
    pub(super) async fn prepare(kind: Kind, members: usize) -> Scenario {
        let mut cluster = Cluster::prepare();
        for node in &mut cluster.nodes {
            if let Some(program) = std::env::var_os("PROGRAM") {
                node.program = program.into();
            }
            node.start();
        }
        let has_level = || async {
            (cluster.get(0, "/v1/cluster").await?["featureLevel"] == FEATURE_LEVEL_MAX)
                .then_some(())
        };
        eventually("the highest feature level", has_level).await;
        cluster
            .put(
                0,
                "/v1/services/orders",
                &json!({"discovery": {"source": "registry", "service": kind.orders()}}),
            )
            .await;
        cluster
            .put(0, "/v1/routes/orders", &route("/", "orders"))
            .await;
        Scenario {
            registry: Registry::new(kind, members, &cluster),
            cluster,
            nodes: vec![0, 1, 2],
            method: Method::GET,
            traffic: BTreeMap::new(),
        }
    }

    /// Starts the nodes, the registry and traffic, with one instance that responds with `first`.
    pub(super) async fn start(kind: Kind, members: usize, fields: Value) -> (Scenario, Backend) {
        let mut scenario = Scenario::prepare(kind, members).await;
        let first = Backend::start("first").await;
        scenario.registry.start().await;
        scenario.registry.add(&first).await;
        scenario.follow(fields).await;
        scenario.wait_for([&first]).await;
        scenario.start_traffic().await;
        (scenario, first)
    }

    /// Writes the `Discovery` resource, extended with `fields`.
    pub(super) async fn follow(&self, mut fields: Value) {
        let mut spec = self.registry.discovery();
        spec.as_object_mut()
            .unwrap()
            .append(fields.as_object_mut().unwrap());
        self.cluster
            .put(self.nodes[0], "/v1/discoveries/registry", &spec)
            .await;
    }

    /// Creates `tls/node.pem` and `tls/node-key.pem` for the registry. Returns `Discovery` TLS
    /// settings that trust them.
    pub(super) fn certify(&self) -> Value {
        let authority = Authority::create(self.cluster.path().join("ca"));
        let dir = self.cluster.path().join("tls");
        fs::create_dir(&dir).unwrap();
        authority.certify(1, &self.registry.hosts[0], &dir);
        json!({"caCertificates": authority.ca()})
    }

    /// Starts traffic through the nodes, and waits for a few responses from each.
    pub(super) async fn start_traffic(&mut self) {
        let check = |status, _, body: &str| {
            if status == StatusCode::OK {
                Ok(())
            } else {
                Err(format!("{status} {body}"))
            }
        };
        for &node in &self.nodes {
            let start = || {
                Traffic::start_with(
                    self.method.clone(),
                    self.cluster.nodes[node].proxy("/"),
                    Duration::from_millis(25),
                    check,
                )
            };
            wait_for_responses(
                std::slice::from_ref(self.traffic.entry(node).or_insert_with(start)),
                5,
            )
            .await;
        }
    }

    /// Sends `count` more requests through each node, all of which must succeed.
    pub(super) async fn send(&self, count: usize) {
        for &node in &self.nodes {
            for _ in 0..count {
                let request = self
                    .cluster
                    .client
                    .request(self.method.clone(), self.cluster.nodes[node].proxy("/"));
                assert_eq!(
                    request.send().await.unwrap().status(),
                    StatusCode::OK,
                    "node {node}"
                );
            }
        }
    }

    /// Excludes a node from further checks, and asserts that none of its requests failed.
    pub(super) async fn leave_out(&mut self, node: usize) {
        self.nodes.retain(|other| *other != node);
        if let Some(traffic) = self.traffic.remove(&node) {
            assert_eq!(traffic.finish().await.1, [""; 0], "node {node}");
        }
    }

    /// Stops all traffic, and asserts that no request failed.
    pub(super) async fn stop_traffic(&mut self) {
        for (node, traffic) in std::mem::take(&mut self.traffic) {
            assert_eq!(traffic.finish().await.1, [""; 0], "node {node}");
        }
    }

    pub(super) async fn kill_leader(&mut self) -> usize {
        let leader = self.cluster.leader(self.nodes[0]).await;
        self.leave_out(leader).await;
        self.cluster.nodes[leader].kill();
        leader
    }

    /// Includes a node in the checks and the traffic again.
    pub(super) async fn take_back(&mut self, node: usize) {
        self.cluster.wait_ready(node).await;
        self.nodes.push(node);
        self.start_traffic().await;
    }

    pub(super) async fn weights(&self, node: usize) -> Option<Weights> {
        let response = self
            .cluster
            .get(node, "/v1/services/orders/endpoints")
            .await?;
        let endpoints = response["endpoints"].as_array()?;
        let entry = |one: &Value| {
            (
                one["address"].as_str().unwrap().to_owned(),
                one["weight"].as_u64().unwrap(),
            )
        };
        let weights: Weights = endpoints.iter().map(entry).collect();
        assert_eq!(
            weights.len(),
            endpoints.len(),
            "duplicate endpoint: {response}"
        );
        Some(weights)
    }

    /// Waits until the endpoints of all nodes satisfy `is_expected`, and returns the elapsed time.
    pub(super) async fn wait_until(&self, is_expected: impl Fn(&Weights) -> bool) -> Duration {
        let start = Instant::now();
        let deadline = Deadline::after(CHANGE_TIMEOUT);
        for &node in &self.nodes {
            loop {
                let weights = self.weights(node).await;
                if weights.as_ref().is_some_and(&is_expected) {
                    break;
                }
                let status = match deadline.has_passed() {
                    true => self.status().await,
                    false => None,
                };
                deadline
                    .pause(format!("node {node} has {weights:?}; {status:?}"))
                    .await;
            }
        }
        start.elapsed()
    }

    /// Waits until all nodes have exactly these endpoints, and returns the elapsed time.
    pub(super) async fn wait_for<'a>(
        &self,
        backends: impl IntoIterator<Item = &'a Backend>,
    ) -> Duration {
        let mut expected: Vec<&String> = backends
            .into_iter()
            .map(|backend| &backend.address)
            .collect();
        expected.sort();
        self.wait_until(|weights| weights.keys().eq(expected.iter().copied()))
            .await
    }

    /// Waits until `backend` is the only endpoint on all nodes, apart from held endpoints, which
    /// `get discovery` must report. Returns the elapsed time and the number of held endpoints.
    pub(super) async fn wait_for_all_but_held(&self, backend: &Backend) -> (Duration, usize) {
        let start = Instant::now();
        let mut held_count = 0;
        for &node in &self.nodes {
            // Time out before a blocking query ends or a subscription is renewed, because either
            // would hide a lost change.
            held_count = eventually("the registry's set", || async {
                let response = self
                    .cluster
                    .get(node, "/v1/services/orders/endpoints")
                    .await?;
                let (held, listed): (Vec<_>, Vec<_>) = response["endpoints"]
                    .as_array()?
                    .iter()
                    .partition(|one| one["held"] == true);
                matches!(listed[..], [only] if only["address"] == backend.address)
                    .then_some(held.len())
            })
            .await;
        }
        let time = start.elapsed();
        if held_count > 0 {
            self.wait_for_report(&format!(
                "{held_count} of its endpoints disappeared at once and are held (guard)"
            ))
            .await;
        }
        (time, held_count)
    }

    /// Asserts that no node's endpoints change for `seconds`.
    pub(super) async fn stays(&self, seconds: u64) {
        let expected = self.weights(self.nodes[0]).await;
        let start = Instant::now();
        while start.elapsed().as_secs() < seconds {
            for &node in &self.nodes {
                assert_eq!(self.weights(node).await, expected, "node {node}");
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    pub(super) async fn status(&self) -> Option<Value> {
        Some(
            self.cluster
                .get(*self.nodes.last()?, "/v1/registries")
                .await?["registries"][0]
                .take(),
        )
    }

    /// Waits until `raftgate get discovery` prints `text`.
    pub(super) async fn wait_for_report(&self, text: &str) {
        let deadline = Deadline::after(CHANGE_TIMEOUT);
        loop {
            let (_, output) = self.cluster.command(self.nodes[0], "get discovery").await;
            if output.contains(text) {
                return;
            }
            deadline.pause(format!("expected {text:?}: {output}")).await;
        }
    }

    /// Returns the value of the first metric series on the first node whose name starts with
    /// `name`.
    pub(super) async fn metric(&self, name: &str) -> f64 {
        let text = self
            .cluster
            .client
            .get(self.cluster.nodes[0].admin("/metrics"))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        text.lines()
            .find(|line| line.starts_with(name))
            .and_then(|line| line.rsplit(' ').next()?.parse().ok())
            .expect(name)
    }

    /// Asserts that all nodes have the same endpoints digest at the same version, and that no
    /// request failed.
    pub(super) async fn finish(mut self) {
        let digests = eventually("one version of the endpoints", || async {
            let mut versions = Vec::new();
            let mut digests = Vec::new();
            for &node in &self.nodes {
                let status = self.cluster.get(node, "/v1/cluster").await?;
                versions.push(status["endpointsVersion"].as_u64()?);
                digests.push(status["endpointsDigest"].as_str()?.to_owned());
            }
            versions
                .iter()
                .all(|version| *version == versions[0])
                .then_some(digests)
        });
        let digests = digests.await;
        assert!(
            digests.iter().all(|digest| *digest == digests[0]),
            "{digests:?}"
        );
        self.stop_traffic().await;
    }
}
