//! The cluster under test: real processes, each with its own configuration, data directory and log.

mod agreement;
mod claims;
mod disk;
pub(crate) mod isolation;
mod link_proxy;
mod links;
mod namespaces;
pub(crate) mod network;
mod node;
mod power;
mod process;
pub(crate) mod shell;
pub(crate) mod slow_syncs;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

pub(crate) use raftgate_testing::wait::within as wait_for;
use serde_json::Value;

pub(crate) use claims::{Claim, Claims};
pub(crate) use disk::Disk;
use isolation::Isolation;
use links::{Links, Owners};
use namespaces::Namespaces;
pub(crate) use network::Direction;
use network::{Mechanism, Network};
pub(crate) use node::{Node, NodeLocation};
pub(crate) use power::Switch;
pub(crate) use throttle::Throttle;

use crate::http;

/// The timeout for a status request to a node's admin API.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The deadline for other admin API calls. The client waits `CALL_MARGIN` longer for the response.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_MARGIN: Duration = Duration::from_secs(10);
/// The silence after which the leader removes an ephemeral node. This is the minimum setting.
pub(crate) const EPHEMERAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a cluster under test.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) binary: PathBuf,
    /// A second build of raftgate, for upgrade tests.
    pub(crate) other_binary: Option<PathBuf>,
    pub(crate) isolation: Isolation,
    /// The number of initial members.
    pub(crate) nodes: u32,
    /// The number of nodes that may join later.
    pub(crate) spares: u32,
    /// Whether the spares are ephemeral nodes.
    pub(crate) ephemeral: bool,
    /// The directory for data and configuration files. The caller removes it.
    pub(crate) scratch: PathBuf,
    /// The directory for node logs.
    pub(crate) logs: PathBuf,
    /// Additional environment variables for the nodes.
    pub(crate) environment: Vec<(String, String)>,
    /// The path of libfaketime, which clock faults require.
    pub(crate) faketime: Option<PathBuf>,
}

/// All nodes and the network between them.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) settings: Settings,
    /// The address at which nodes reach the suite's own servers.
    pub(crate) suite_host: String,
    /// The claims that give one task exclusive control over stopping and starting a node.
    pub(crate) claims: Claims,
    members: Mutex<BTreeSet<u32>>,
    owners: Owners,
    http: reqwest::Client,
}

impl Cluster {
    /// Prepares all nodes without starting them.
    pub(crate) async fn create(settings: Settings) -> anyhow::Result<Cluster> {
        let ids: Vec<u32> = (1..=settings.nodes + settings.spares).collect();
        let owners = Owners::default();
        let subnet = format!(
            "127.{}.{}",
            128 + std::process::id() / 256 % 64,
            std::process::id() % 256
        );
        let namespaces = settings.isolation == Isolation::Namespaces;
        let mut nodes = Vec::new();
        for &id in &ids {
            let directory = settings.scratch.join(format!("node{id}"));
            std::fs::create_dir_all(&directory)?;
            let disk = match settings.isolation {
                Isolation::Namespaces => {
                    Disk::format(directory.join("image"), directory.join("mount")).await?
                }
                Isolation::Loopback => Disk::plain(directory.join("disk"))?,
            };
            nodes.push(Node::new(NodeLocation {
                id,
                host: if namespaces {
                    namespaces::host(id)
                } else {
                    format!("{subnet}.{id}")
                },
                disk,
                environment: [
                    clock_environment(settings.faketime.as_deref(), &directory)?,
                    settings.environment.clone(),
                ]
                .concat(),
                directory,
                log: settings.logs.join(format!("node{id}.log")),
                wrapper: if namespaces {
                    namespaces::wrapper(id)
                } else {
                    Vec::new()
                },
            })?);
        }
        let (means, peers) = if namespaces {
            let peers: BTreeMap<u32, String> = nodes
                .iter()
                .map(|node| (node.id, node.peer.to_string()))
                .collect();
            (
                Mechanism::Namespaces(Namespaces::create(&ids).await?),
                peers,
            )
        } else {
            let outside = |node: &Node| format!("{subnet}.{}:{}", 100 + node.id, node::PEER_PORT);
            let mut addresses = Vec::new();
            for node in &nodes {
                addresses.push((node.id, outside(node).parse()?, node.peer));
            }
            let peers = nodes.iter().map(|node| (node.id, outside(node))).collect();
            (
                Mechanism::Links(Links::create(&addresses, Arc::clone(&owners)).await?),
                peers,
            )
        };
        let founders = peers
            .into_iter()
            .filter(|(id, _)| *id <= settings.nodes)
            .collect();
        for node in &nodes {
            std::fs::write(
                node.config(),
                configuration(node, &founders, settings.ephemeral)?,
            )?;
        }
        let suite_host = if namespaces {
            namespaces::SUITE_HOST.to_owned()
        } else {
            "127.0.0.1".to_owned()
        };
        let members = Mutex::new((1..=settings.nodes).collect());
        let http = http::builder(STATUS_TIMEOUT, STATUS_TIMEOUT).build()?;
        Ok(Cluster {
            nodes,
            network: Network::new(means),
            settings,
            suite_host,
            claims: Claims::default(),
            members,
            owners,
            http,
        })
    }

    /// Returns the node with this ID.
    pub(crate) fn node(&self, id: u32) -> &Node {
        &self.nodes[id as usize - 1]
    }

    /// Returns the IDs of the current members.
    pub(crate) fn members(&self) -> Vec<u32> {
        self.members
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .copied()
            .collect()
    }

    /// Records that a node has joined or left the cluster.
    pub(crate) fn set_member(&self, id: u32, is_member: bool) {
        let mut members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        if is_member {
            members.insert(id);
        } else {
            members.remove(&id);
        }
    }

    /// Starts a node.
    pub(crate) async fn start(&self, id: u32) -> anyhow::Result<()> {
        self.start_with(id, &[]).await
    }

    /// Starts a node with additional arguments for `serve`.
    pub(crate) async fn start_with(&self, id: u32, arguments: &[String]) -> anyhow::Result<()> {
        self.start_program(id, &self.settings.binary, arguments)
            .await
    }

    /// Starts a node with the given executable.
    pub(crate) async fn start_program(
        &self,
        id: u32,
        program: &Path,
        arguments: &[String],
    ) -> anyhow::Result<()> {
        self.spawn(id, program, arguments, &[]).await
    }

    /// Starts a node with crash points armed.
    pub(crate) async fn start_armed(&self, id: u32, points: &str) -> anyhow::Result<()> {
        self.spawn(id, &self.settings.binary, &[], &[("FAILPOINTS", points)])
            .await
    }

    async fn spawn(
        &self,
        id: u32,
        program: &Path,
        arguments: &[String],
        variables: &[(&str, &str)],
    ) -> anyhow::Result<()> {
        let node = self.node(id);
        node.start(program, arguments, variables).await?;
        if let Some(pid) = node.pid().await {
            self.owners
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(id, pid);
        }
        Ok(())
    }

    /// Kills all nodes and unmounts their disks.
    pub(crate) async fn destroy(&self) -> anyhow::Result<()> {
        for node in &self.nodes {
            if node.runs().await {
                node.kill().await?;
            }
        }
        for node in &self.nodes {
            node.disk.unmount().await?;
        }
        Ok(())
    }

    /// Sends a GET to a node's admin API, and returns the JSON body if it succeeds.
    pub(crate) async fn get(&self, id: u32, path: &str) -> Option<Value> {
        self.get_at(self.node(id), path).await
    }

    /// Returns `Some` if the status of node `at` has the problem `alert` about `member`.
    pub(crate) async fn names(&self, at: u32, member: u32, alert: &str) -> Option<()> {
        self.names_at(self.node(at), member, alert).await
    }

    /// Like [`Cluster::names`], for a node that need not be one of the cluster's.
    pub(crate) async fn names_at(&self, node: &Node, member: u32, alert: &str) -> Option<()> {
        let status = self.get_at(node, "/v1/status").await?;
        let mut problems = status["problems"].as_array()?.iter();
        problems
            .any(|problem| problem["name"] == alert && problem["nodes"][0] == member)
            .then_some(())
    }

    /// Like [`Cluster::get`], for a node that need not be one of the cluster's.
    pub(crate) async fn get_at(&self, node: &Node, path: &str) -> Option<Value> {
        let url = format!("http://{}{path}", node.admin);
        let response = self.http.get(url).send().await.ok()?;
        if !response.status().is_success() {
            return None;
        }
        response.json().await.ok()
    }

    /// Returns the value of an unlabelled metric from a node.
    pub(crate) async fn metric(&self, id: u32, name: &str) -> Option<f64> {
        let url = format!("http://{}/metrics", self.node(id).admin);
        let text = self.http.get(url).send().await.ok()?.text().await.ok()?;
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Returns how many seconds a node's wall clock is ahead of the suite's clock, based on when
    /// the node published its table. The `Date` header cannot be used, because it stops advancing
    /// after the clock jumps backwards.
    pub(crate) async fn clock_offset(&self, id: u32) -> Option<i64> {
        let table = self.get(id, "/v1/table").await?;
        let published = SystemTime::from(
            table["publishedAt"]
                .as_str()?
                .parse::<jiff::Timestamp>()
                .ok()?,
        );
        let seconds = |time: SystemTime| {
            time.duration_since(SystemTime::UNIX_EPOCH)
                .ok()
                .map(|since| since.as_secs())
        };
        Some(seconds(published)?.cast_signed() - seconds(SystemTime::now())?.cast_signed())
    }

    /// Calls the admin API without recording an operation. Returns the status and body.
    pub(crate) async fn call(
        &self,
        id: u32,
        method: reqwest::Method,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<(u16, Value)> {
        self.call_within(id, method, path, body, CALL_TIMEOUT).await
    }

    /// Calls the admin API with a custom deadline, which is also sent to the gateway.
    pub(crate) async fn call_within(
        &self,
        id: u32,
        method: reqwest::Method,
        path: &str,
        body: &Value,
        time_limit: Duration,
    ) -> anyhow::Result<(u16, Value)> {
        let url = format!("http://{}{path}", self.node(id).admin);
        let request = self
            .http
            .request(method, url)
            .timeout(time_limit + CALL_MARGIN)
            .json(body);
        let request = request.header("raftgate-timeout", format!("{}s", time_limit.as_secs()));
        let response = request.send().await?;
        Ok((
            response.status().as_u16(),
            response.json().await.unwrap_or(Value::Null),
        ))
    }

    /// Returns the node that claims to be the leader. If several nodes do, returns the one with the
    /// highest term.
    pub(crate) async fn leader(&self) -> Option<u32> {
        let mut best = None;
        for id in self.members() {
            let Some(status) = self.get(id, "/v1/cluster").await else {
                continue;
            };
            let term = status["term"].as_u64().unwrap_or(0);
            if status["leader"].as_u64() == Some(u64::from(id))
                && best.is_none_or(|(known, _)| term > known)
            {
                best = Some((term, id));
            }
        }
        best.map(|(_, id)| id)
    }
}

fn configuration(
    node: &Node,
    founders: &BTreeMap<u32, String>,
    ephemeral_spares: bool,
) -> anyhow::Result<String> {
    let is_founder = founders.contains_key(&node.id);
    let mut text = format!(
        "data_dir = {:?}\ninsecure = true\nworkers = 1\n",
        node.data()
    );
    if is_founder || !ephemeral_spares {
        writeln!(text, "node_id = {}", node.id)?;
    }
    writeln!(
        text,
        "[cluster]\nname = \"jepsen\"\npeer_address = \"{}\"",
        node.peer
    )?;
    if ephemeral_spares && is_founder {
        let seconds = EPHEMERAL_TIMEOUT.as_secs();
        writeln!(text, "ephemeral_timeout = \"{seconds}s\"")?;
    } else if ephemeral_spares {
        let addresses: Vec<&str> = founders.values().map(String::as_str).collect();
        writeln!(text, "ephemeral = true\njoin = {:?}", addresses.join(","))?;
    }
    if is_founder {
        let members: Vec<String> = founders
            .iter()
            .map(|(id, address)| format!("{id} = \"{address}\""))
            .collect();
        writeln!(text, "initial_members = {{ {} }}", members.join(", "))?;
    }
    writeln!(text, "[admin]\naddress = \"{}\"", node.admin)?;
    let token = http::ADMIN_TOKEN;
    writeln!(text, "tokens = [{{ name = \"suite\", token = {token:?} }}]")?;
    writeln!(
        text,
        "[[listener]]\nname = \"public\"\naddress = \"{}\"\ndebug_headers = true\nmin_revision = \
         true",
        node.proxy
    )?;
    Ok(text)
}

/// Returns the environment variables that make a node reread its clock offset from a file on every
/// clock access. Only the wall clock is affected.
fn clock_environment(
    library: Option<&Path>,
    directory: &Path,
) -> anyhow::Result<Vec<(String, String)>> {
    let Some(library) = library else {
        return Ok(Vec::new());
    };
    let file = directory.join("clock");
    std::fs::write(&file, "+0\n")?;
    let pairs = [
        ("LD_PRELOAD", library.to_string_lossy().into_owned()),
        (
            "FAKETIME_TIMESTAMP_FILE",
            file.to_string_lossy().into_owned(),
        ),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("DONT_FAKE_MONOTONIC", "1".to_owned()),
    ];
    Ok(pairs
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect())
}
