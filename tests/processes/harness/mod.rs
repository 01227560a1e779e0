//! Starts nodes as processes and talks to them as a client would.
//!
//! Each cluster gets three loopback addresses of its own (127.x.y.1-3), so that its ports are fixed: a node that is restarted comes
//! back where it was, and clusters of parallel tests do not meet.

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
pub(crate) use self::traffic::{Traffic, expect_body, wait_for_answers};
pub(crate) use self::turn::{Load, Turn};
use crate::certificates::builder;

/// How long a condition may take to come true before a test gives up on it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

static CLUSTERS: AtomicUsize = AtomicUsize::new(0);

/// Waits until `condition` gives something, or fails with `what`.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(
            start.elapsed() < PATIENCE,
            "not within {PATIENCE:?}: {what}"
        );
        // Each check costs the nodes time too, so a long wait checks less often.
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
    /// Set for the command line.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    directory: TempDir,
    _turn: Arc<Turn>,
    /// Keeps the hosts for this cluster.
    _claim: TcpListener,
}

/// A subnet of loopback that no other cluster has, in this process or in another that runs the same tests, for as long as the listener stands.
fn claim_subnet() -> (String, TcpListener) {
    for _ in 0..16_384 {
        // 127.(64-127).(0-255).n: by process and by cluster, so that there are few tries.
        let number = std::process::id() as usize * 16 + CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let subnet = format!("127.{}.{}", 64 + (number >> 8) % 64, number % 256);
        if let Ok(claim) = TcpListener::bind(format!("{subnet}.254:7080")) {
            return (subnet, claim);
        }
    }
    panic!("no subnet of loopback is free");
}

impl Cluster {
    /// Writes the files of three nodes and starts none.
    pub(crate) fn prepare() -> Cluster {
        // What clients in this process speak TLS with; another test may have said so already.
        let _ = rustls::crypto::ring::default_provider().install_default();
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

    /// The same for a test that runs one node, or nodes that are idle.
    pub(crate) fn prepare_light() -> Cluster {
        let _turn = Turn::take(Load::Light);
        Cluster::prepare()
    }

    /// Makes the first node a cluster of its own, called `name`. `rest` follows in its configuration.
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

    /// Starts an empty node without an id that asks the node at `index` to be let in.
    pub(crate) fn join(&mut self, index: usize) -> usize {
        let number = self.nodes.len() + 1;
        let host = self.host(number);
        let dir = self.path().join(format!("node{number}"));
        fs::create_dir(&dir).unwrap();
        let mut node = Node::new(number, host, dir, "http");
        let config = format!(
            "data_dir = {:?}\n[cluster]\nname = \"test\"\npeer_address = \"{host}:7081\"\njoin = \"{member}:7081\"\n[admin]\naddress = \
             \"{host}:9081\"\n[[listener]]\nname = \"public\"\naddress = \"{host}:8081\"\ndebug_headers = true\n",
            node.data_dir(),
            host = node.host,
            member = self.nodes[index].host,
        );
        fs::write(node.config_file(), config).unwrap();
        node.start();
        self.nodes.push(node);
        number - 1
    }

    /// What the command line says to `arguments` at the node: exit code, standard output and error.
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

    /// Three nodes that have a leader.
    pub(crate) async fn start() -> Cluster {
        let mut cluster = Cluster::prepare();
        cluster.nodes.iter_mut().for_each(Node::start);
        for index in 0..3 {
            cluster.wait_ready(index).await;
        }
        cluster
    }

    /// The same for a test that takes more or less of the machine than most.
    pub(crate) async fn start_with(load: Load) -> Cluster {
        let _turn = Turn::take(load);
        Cluster::start().await
    }

    /// An address in the cluster's own subnet.
    pub(crate) fn host(&self, number: usize) -> String {
        format!(
            "{}.{number}",
            self.nodes[0].host.rsplit_once('.').unwrap().0
        )
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Waits until the control plane of the node answers linearizable reads.
    pub(crate) async fn wait_ready(&self, index: usize) {
        let url = self.nodes[index].admin("/readyz/control");
        let deadline = Instant::now() + PATIENCE;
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

    /// The index of the node that leads, as `asked` sees it.
    pub(crate) async fn leader(&self, asked: usize) -> usize {
        eventually("a leader", || async {
            let status = self.get(asked, "/v1/cluster?consistency=local").await?;
            status["leader"].as_u64().map(|id| id as usize - 1)
        })
        .await
    }

    /// A GET that gives the body of a 200.
    pub(crate) async fn get(&self, index: usize, path: &str) -> Option<Value> {
        let answer = self
            .client
            .get(self.nodes[index].admin(path))
            .send()
            .await
            .ok()?;
        if answer.status() != StatusCode::OK {
            return None;
        }
        answer.json().await.ok()
    }

    /// A call to the admin API: status and body. `None` where no answer came.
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
        let answer = request.send().await.ok()?;
        let status = answer.status();
        Some((status, answer.json().await.unwrap_or(Value::Null)))
    }

    /// A PUT that must succeed; gives the revision.
    pub(crate) async fn put(&self, index: usize, path: &str, spec: &Value) -> u64 {
        let (status, body) = self
            .call(index, Method::PUT, path, spec)
            .await
            .expect("an answer");
        assert!(status.is_success(), "PUT {path}: {status} {body}");
        body["revision"].as_u64().unwrap()
    }

    /// A transaction that must succeed; gives the revision.
    pub(crate) async fn commit(&self, index: usize, transaction: &Value) -> u64 {
        let (status, body) = self
            .call(index, Method::POST, "/v1/transactions", transaction)
            .await
            .expect("a response");
        assert_eq!(status, StatusCode::OK, "{body}");
        body["revision"].as_u64().unwrap()
    }

    /// `/v1/table`'s revision and digest.
    pub(crate) async fn table(&self, index: usize) -> Option<(u64, String)> {
        let table = self.get(index, "/v1/table").await?;
        Some((
            table["revision"].as_u64()?,
            table["digest"].as_str()?.to_owned(),
        ))
    }

    /// Waits until all nodes in `indexes` serve the same revision, at least `revision`, with the same digest.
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

/// A transaction of `routes` routes to `backend`, of 62 kB each: many bytes that are cheap to validate. Each `variant` changes all of them.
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

/// The spec of a route for `path` to `service`.
pub(crate) fn route(path: &str, service: &str) -> Value {
    json!({"rules": [{"matches": [{"path": {"type": "PathPrefix", "value": path}}], "backendRefs": [{"name": service}]}]})
}
