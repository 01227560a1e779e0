//! Starts nodes as processes and talks to them as a client would.

mod backend;
mod provider;
mod traffic;
mod turn;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use raftgate_identity::tls::ClientFiles;
use raftgate_testing::cluster::Testbed;
pub(crate) use raftgate_testing::cluster::{Node, bare};
pub(crate) use raftgate_testing::wait::{Deadline, TIMEOUT as WAIT_TIMEOUT, eventually};
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};

pub(crate) use self::backend::Backend;
pub(crate) use self::provider::Provider;
pub(crate) use self::traffic::{Traffic, expect_body, wait_for_responses};
pub(crate) use self::turn::{Load, Turn};
use crate::certificates::builder;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_raftgate");
const PUBLIC_LISTENER: &str = "name = \"public\"\ndebug_headers = true\n";

/// Runs a node that is expected to fail at startup, and returns its exit code and stderr.
pub(crate) fn start_and_fail(config: &Path) -> (Option<i32>, String) {
    Node::start_and_fail(Path::new(PROGRAM), config)
}

/// Three nodes in a temporary directory.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) client: Client,
    /// The environment variables for command-line calls.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    testbed: Testbed,
    _turn: Arc<Turn>,
}

impl Cluster {
    /// Writes the configuration of three nodes, without starting them.
    pub(crate) fn prepare() -> Cluster {
        // Install the crypto provider for TLS clients. This fails harmlessly if another test has
        // already installed it.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let turn = Turn::take(Load::Cluster);
        let testbed = Testbed::new(PROGRAM, std::env::temp_dir()).under_test();
        let nodes = (1..=3).map(|id| testbed.founder(id, 3, "test", PUBLIC_LISTENER));
        let client = builder(&ClientFiles::default())
            .timeout(Duration::from_secs(20))
            .build()
            .unwrap();
        Cluster {
            nodes: nodes.collect(),
            client,
            environment: Vec::new(),
            testbed,
            _turn: turn,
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
        self.testbed.founder(1, 1, name, rest);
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
        let member = &self.nodes[index].host;
        let node = self
            .testbed
            .joining(number, member, "test", PUBLIC_LISTENER);
        self.nodes.push(node);
        number - 1
    }

    /// Runs a CLI command against a node, and returns its exit code and combined output.
    pub(crate) async fn command(&self, index: usize, arguments: &str) -> (Option<i32>, String) {
        let server = self.nodes[index].admin("");
        let mut command = tokio::process::Command::new(PROGRAM);
        command
            .args(["--server", &server, "--timeout", "15s"])
            .args(arguments.split_whitespace())
            .env(raftgate_base::testing::VARIABLE, "1")
            .envs(self.environment.clone())
            .stdin(Stdio::null());
        let output = command.output().await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        // These lines depend on the machine's load.
        let lines = str::from_utf8(&text).unwrap().split_inclusive('\n');
        (
            output.status.code(),
            lines
                .filter(|line| !line.starts_with("waiting for "))
                .collect(),
        )
    }

    /// Starts three nodes and waits for a leader.
    pub(crate) async fn start() -> Cluster {
        Cluster::prepare().start_all().await
    }

    /// Works like `start`, for a test with a heavier or lighter load than usual.
    pub(crate) async fn start_with(load: Load) -> Cluster {
        let _turn = Turn::take(load);
        Cluster::start().await
    }

    /// Works like `start_with`, but a stall of the machine causes no election, which would abort a trial.
    pub(crate) async fn start_steady(load: Load) -> Cluster {
        let _turn = Turn::take(load);
        let mut cluster = Cluster::prepare();
        for node in &mut cluster.nodes {
            node.environment = vec![
                ("RAFTGATE_CLUSTER__ELECTION_TIMEOUT_MIN", "3s".into()),
                ("RAFTGATE_CLUSTER__ELECTION_TIMEOUT_MAX", "4s".into()),
            ];
        }
        cluster.start_all().await
    }

    async fn start_all(mut self) -> Cluster {
        self.nodes.iter_mut().for_each(Node::start);
        for index in 0..3 {
            self.wait_ready(index).await;
        }
        self
    }

    /// Returns an address in the cluster's subnet.
    pub(crate) fn host(&self, number: usize) -> String {
        self.testbed.host(number)
    }

    pub(crate) fn path(&self) -> &Path {
        self.testbed.path()
    }

    /// Waits until the node's control plane can serve linearizable reads.
    pub(crate) async fn wait_ready(&self, index: usize) {
        self.nodes[index].wait_ready(&self.client).await;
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
    /// Like the command line, it sends a key, so that an election leaves no write's outcome unknown.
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
            .header("idempotency-key", fastrand::u64(..))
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
    json!({"rules": [{"matches": [{"path": {"type": "PathPrefix", "value": path}}],
        "backendRefs": [{"name": service}]}]})
}
