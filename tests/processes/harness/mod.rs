//! Starts nodes as processes and talks to them as a client would.
//!
//! Each cluster gets its own loopback addresses (127.x.y.1-3), so it can use fixed ports. A
//! restarted node keeps its address, and clusters of parallel tests do not collide.

mod backend;
mod node;
mod traffic;
mod turn;

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use raftgate::tls::ClientFiles;
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) use self::backend::Backend;
pub(crate) use self::node::{Node, bare};
pub(crate) use self::traffic::{Traffic, expect_body, wait_for_responses};
pub(crate) use self::turn::{Load, Turn};
use crate::certificates::builder;

/// How long a test waits for a condition before failing.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

static CLUSTERS: AtomicUsize = AtomicUsize::new(0);

/// Polls `condition` until it returns a value. Panics with `description` on timeout.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(
    description: &str,
    mut condition: impl FnMut() -> F,
) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "not within {WAIT_TIMEOUT:?}: {description}"
        );
        // Each check adds load to the nodes, so a long wait polls less often.
        tokio::time::sleep(
            (start.elapsed() / 20).clamp(Duration::from_millis(10), Duration::from_millis(100)),
        )
        .await;
    }
}

/// Three nodes in a temporary directory.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) client: Client,
    /// The environment variables for command-line calls.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    directory: TempDir,
    _turn: Arc<Turn>,
    /// A listener that reserves the subnet for this cluster.
    _claim: TcpListener,
}

/// Reserves a loopback subnet that no other cluster uses, even in another test process. The
/// reservation lasts until the returned listener is dropped.
fn claim_subnet() -> (String, TcpListener) {
    for _ in 0..16_384 {
        // Derive 127.(64-127).(0-255) from the process ID and a counter, so that collisions are
        // rare.
        let number = std::process::id() as usize * 16 + CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let subnet = format!("127.{}.{}", 64 + (number >> 8) % 64, number % 256);
        if let Ok(claim) = TcpListener::bind(format!("{subnet}.254:7080")) {
            return (subnet, claim);
        }
    }
    panic!("no subnet of loopback is free");
}

impl Cluster {
    /// Writes the configuration of three nodes, without starting them.
    pub(crate) fn prepare() -> Cluster {
        // Install the crypto provider for TLS clients. This fails harmlessly if another test has
        // already installed it.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let turn = Turn::take(Load::Cluster);
        let (subnet, claim) = claim_subnet();
        let directory = TempDir::with_prefix("raftgate-").unwrap();
        let hosts: Vec<String> = (1..=3).map(|n| format!("{subnet}.{n}")).collect();
        let members: Vec<String> = hosts
            .iter()
            .enumerate()
            .map(|(i, host)| format!("{} = \"{host}:7081\"", i + 1))
            .collect();
        let nodes = hosts.iter().enumerate().map(|(index, host)| {
            let dir = directory.path().join(format!("node{}", index + 1));
            fs::create_dir(&dir).unwrap();
            let node = Node::new(index + 1, host.clone(), dir, "http");
            let config = format!(
                "node_id = {}\ndata_dir = {:?}\n[cluster]\nname = \"test\"\npeer_address = \"{host}:7081\"\ninitial_members = {{ {} }}\n\
                 [admin]\naddress = \"{host}:9081\"\n[[listener]]\nname = \"public\"\naddress = \"{host}:8081\"\ndebug_headers = true\n",
                node.id,
                node.data_dir(),
                members.join(", "),
            );
            fs::write(node.config_file(), config).unwrap();
            node
        });
        let client = builder(&ClientFiles::default())
            .timeout(Duration::from_secs(20))
            .build()
            .unwrap();
        Cluster {
            nodes: nodes.collect(),
            client,
            environment: Vec::new(),
            directory,
            _turn: turn,
            _claim: claim,
        }
    }

    /// Works like `prepare`, for a test that runs only one node or idle nodes.
    pub(crate) fn prepare_light() -> Cluster {
        let _turn = Turn::take(Load::Light);
        Cluster::prepare()
    }

    /// Configures the first node as a single-node cluster called `name`. `rest` is appended to its
    /// configuration.
    pub(crate) fn prepare_single(&self, name: &str, rest: &str) {
        let node = &self.nodes[0];
        let config = format!(
            "node_id = 1\ndata_dir = {:?}\n[cluster]\nname = \"{name}\"\npeer_address = \"{host}:7081\"\n\
             initial_members = {{ 1 = \"{host}:7081\" }}\n[admin]\naddress = \"{host}:9081\"\n\
             [[listener]]\naddress = \"{host}:8081\"\n{rest}",
            node.data_dir(),
            host = node.host,
        );
        fs::write(node.config_file(), config).unwrap();
    }

    /// Starts an empty node that has no ID, and has it join via the node at `index`. Returns the
    /// new node's index.
    pub(crate) fn join(&mut self, index: usize) -> usize {
        let joining = self.prepare_joining(index);
        self.nodes[joining].start();
        joining
    }

    /// Works like `join`, but does not start the node.
    pub(crate) fn prepare_joining(&mut self, index: usize) -> usize {
        let number = self.nodes.len() + 1;
        let host = self.host(number);
        let dir = self.path().join(format!("node{number}"));
        fs::create_dir(&dir).unwrap();
        let node = Node::new(number, host, dir, "http");
        let config = format!(
            "data_dir = {:?}\n[cluster]\nname = \"test\"\npeer_address = \"{host}:7081\"\njoin = \"{member}:7081\"\n[admin]\naddress = \
             \"{host}:9081\"\n[[listener]]\nname = \"public\"\naddress = \"{host}:8081\"\ndebug_headers = true\n",
            node.data_dir(),
            host = node.host,
            member = self.nodes[index].host,
        );
        fs::write(node.config_file(), config).unwrap();
        self.nodes.push(node);
        number - 1
    }

    /// Runs a CLI command against a node, and returns its exit code and combined output.
    pub(crate) async fn command(&self, index: usize, arguments: &str) -> (Option<i32>, String) {
        let server = self.nodes[index].admin("");
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_raftgate"));
        command
            .args(["--server", &server, "--timeout", "15s"])
            .args(arguments.split_whitespace())
            .envs(self.environment.clone())
            .stdin(Stdio::null());
        let output = command.output().await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(text).unwrap())
    }

    /// Starts three nodes and waits for a leader.
    pub(crate) async fn start() -> Cluster {
        let mut cluster = Cluster::prepare();
        cluster.nodes.iter_mut().for_each(Node::start);
        for index in 0..3 {
            cluster.wait_ready(index).await;
        }
        cluster
    }

    /// Works like `start`, for a test with a heavier or lighter load than usual.
    pub(crate) async fn start_with(load: Load) -> Cluster {
        let _turn = Turn::take(load);
        Cluster::start().await
    }

    /// Returns an address in the cluster's subnet.
    pub(crate) fn host(&self, number: usize) -> String {
        format!(
            "{}.{number}",
            self.nodes[0].host.rsplit_once('.').unwrap().0
        )
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Waits until the node's control plane can serve linearizable reads.
    pub(crate) async fn wait_ready(&self, index: usize) {
        let url = self.nodes[index].admin("/readyz/control");
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let reasons = match self.client.get(&url).send().await {
                Ok(response) if response.status() == StatusCode::OK => return,
                Ok(response) => response.text().await.unwrap_or_default(),
                Err(error) => error.to_string(),
            };
            assert!(
                Instant::now() < deadline,
                "node {} is not ready: {reasons}; its log:\n{}",
                index + 1,
                self.nodes[index].log()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the index of the leader, according to the node at `index`.
    pub(crate) async fn leader(&self, index: usize) -> usize {
        eventually("a leader", || async {
            let status = self.get(index, "/v1/cluster?consistency=local").await?;
            status["leader"].as_u64().map(|id| id as usize - 1)
        })
        .await
    }

    /// Sends a GET to the admin API, and returns the body if the status is 200.
    pub(crate) async fn get(&self, index: usize, path: &str) -> Option<Value> {
        let response = self
            .client
            .get(self.nodes[index].admin(path))
            .send()
            .await
            .ok()?;
        if response.status() != StatusCode::OK {
            return None;
        }
        response.json().await.ok()
    }

    /// Calls the admin API and returns the status and body, or `None` if no response arrives.
    pub(crate) async fn call(
        &self,
        index: usize,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Option<(StatusCode, Value)> {
        let request = self
            .client
            .request(method, self.nodes[index].admin(path))
            .json(body);
        let response = request.send().await.ok()?;
        let status = response.status();
        Some((status, response.json().await.unwrap_or(Value::Null)))
    }

    /// Sends a PUT that must succeed, and returns the revision.
    pub(crate) async fn put(&self, index: usize, path: &str, spec: &Value) -> u64 {
        let (status, body) = self
            .call(index, Method::PUT, path, spec)
            .await
            .expect("a response");
        assert!(status.is_success(), "PUT {path}: {status} {body}");
        body["revision"].as_u64().unwrap()
    }

    /// Commits a transaction that must succeed, and returns the revision.
    pub(crate) async fn commit(&self, index: usize, transaction: &Value) -> u64 {
        let (status, body) = self
            .call(index, Method::POST, "/v1/transactions", transaction)
            .await
            .expect("a response");
        assert_eq!(status, StatusCode::OK, "{body}");
        body["revision"].as_u64().unwrap()
    }

    /// Returns the revision and digest from `/v1/table`.
    pub(crate) async fn table(&self, index: usize) -> Option<(u64, String)> {
        let table = self.get(index, "/v1/table").await?;
        Some((
            table["revision"].as_u64()?,
            table["digest"].as_str()?.to_owned(),
        ))
    }

    /// Waits until all nodes in `indexes` serve the same digest at the same revision, which must be
    /// at least `revision`.
    pub(crate) async fn wait_agreement(&self, indexes: &[usize], revision: u64) -> (u64, String) {
        eventually("all nodes serve one revision with one digest", || async {
            let mut tables = Vec::new();
            for &index in indexes {
                tables.push(self.table(index).await?);
            }
            let first = tables.first()?.clone();
            (first.0 >= revision && tables.iter().all(|table| *table == first)).then_some(first)
        })
        .await
    }
}

/// Builds a transaction that is large but cheap to validate. It contains `routes` 62 kB routes to
/// `backend`. A different `variant` changes every route.
pub(crate) fn large_transaction(routes: usize, variant: usize) -> Value {
    let path = |route: usize, n: usize| format!("/{variant}/{route}/{n}/{}", "x".repeat(1000));
    let rule = |route: usize, first: usize| {
        let matches =
            (first..first + 5).map(|n| json!({"path": {"type": "Exact", "value": path(route, n)}}));
        json!({"matches": matches.collect::<Vec<_>>(), "backendRefs": [{"name": "backend"}]})
    };
    let operations = (0..routes).map(|route| {
        let rules: Vec<Value> = (0..60).step_by(5).map(|first| rule(route, first)).collect();
        json!({"op": "put", "kind": "Route", "name": format!("large-{route}"), "spec": {"rules": rules}})
    });
    json!({"operations": operations.collect::<Vec<_>>()})
}

/// Returns the spec of a route from the prefix `path` to `service`.
pub(crate) fn route(path: &str, service: &str) -> Value {
    json!({"rules": [{"matches": [{"path": {"type": "PathPrefix", "value": path}}], "backendRefs": [{"name": service}]}]})
}
