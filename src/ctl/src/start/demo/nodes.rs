//! Runs the demo's three nodes as child processes.

use std::env;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use raftgate_api::Readiness;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::directory::Directory;
use super::ports::{self, NODES as COUNT};
use crate::arguments::Connection;
use crate::client::Client;
use crate::client::QUIET_TIME;
use crate::output::print::note;

/// The only file of the root `site`.
const PAGE: &str =
    "<!doctype html>\n<title>Shop</title>\n<h1>This page is a file on each node</h1>\n";

/// The time allowed for a node to stop gracefully before it is killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// The delay between checks of a node's state.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A demo node and its process.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) proxy: SocketAddr,
    pub(super) admin: SocketAddr,
    /// The address of the listener for TCP routes.
    pub(super) stream: SocketAddr,
    /// The address of the listener for HTTPS and HTTP/3.
    pub(super) https: SocketAddr,
    peer: SocketAddr,
    config: PathBuf,
    log: PathBuf,
    child: Option<Child>,
}

impl Node {
    /// Returns the process ID, or 0 if the node is not running.
    pub(super) fn pid(&self) -> u32 {
        self.child.as_ref().and_then(Child::id).unwrap_or(0)
    }

    /// Creates a client that connects only to this node.
    pub(super) fn client(&self) -> anyhow::Result<Client> {
        let server = vec![self.admin.to_string()];
        let token = None;
        let ca = None;
        let cert = None;
        let key = None;
        let connection = Connection {
            node: Default::default(),
            verification: Default::default(),
            waits: Default::default(),
            server,
            token,
            ca,
            cert,
            key,
            timeout: Duration::from_secs(30),
            message: None,
        };
        Client::new(&connection)
    }
}

/// The nodes and their directory, which is removed on drop.
#[derive(Debug)]
pub(super) struct Nodes {
    nodes: Vec<Node>,
    dir: Directory,
}

impl Nodes {
    /// Chooses addresses and writes the configuration files.
    pub(super) async fn prepare(first_port: Option<u16>) -> anyhow::Result<Nodes> {
        let dir = Directory::make(&env::temp_dir()).context("cannot create a data directory")?;
        let [proxies, admins, secured, streams, peers] = ports::choose(first_port)?;
        let mut nodes = Vec::new();
        for index in 0..COUNT {
            let id = index as u64 + 1;
            let config = dir.path().join(format!("node{id}.toml"));
            let log = dir.path().join(format!("node{id}.log"));
            nodes.push(Node {
                id,
                proxy: proxies[index],
                admin: admins[index],
                stream: streams[index],
                https: secured[index],
                peer: peers[index],
                config,
                log,
                child: None,
            });
        }
        let site = dir.path().join("site");
        fs::create_dir(&site)
            .and_then(|()| fs::write(site.join("index.html"), PAGE))
            .context("cannot write the site")?;
        let members = nodes
            .iter()
            .map(|node| format!("{} = \"{}\"", node.id, node.peer))
            .collect::<Vec<_>>()
            .join(", ");
        for node in &nodes {
            fs::write(&node.config, configuration(node, dir.path(), &members))
                .context("cannot write a configuration file")?;
        }
        Ok(Nodes { nodes, dir })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter()
    }

    pub(super) fn node(&self, index: usize) -> &Node {
        &self.nodes[index]
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts all nodes.
    pub(super) async fn start_all(&mut self) -> anyhow::Result<()> {
        for index in 0..COUNT {
            self.start(index).await?;
        }
        Ok(())
    }

    /// Starts a node, which logs to a file next to its data directory.
    pub(super) async fn start(&mut self, index: usize) -> anyhow::Result<()> {
        let node = &mut self.nodes[index];
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&node.log)
            .context("cannot open a log file")?;
        let mut command =
            Command::new(env::current_exe().context("cannot find the path of this program")?);
        for (name, _) in
            env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("RAFTGATE_"))
        {
            command.env_remove(name);
        }
        // Use a separate process group so that Ctrl-C reaches only the demo, which then stops the
        // nodes gracefully. If the demo is killed, the stdin pipe closes, which also stops the
        // node.
        command
            .arg("serve")
            .arg("--stop-with-stdin")
            .arg("--config")
            .arg(&node.config);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .kill_on_drop(true);
        node.child = Some(
            command
                .spawn()
                .with_context(|| format!("starting node {}", node.id))?,
        );
        Ok(())
    }

    /// Waits until every node is ready and has a leader with a quorum.
    pub(super) async fn wait_for_leader(&mut self, deadline: Instant) -> anyhow::Result<()> {
        let mut quiet_until = Some(Instant::now() + QUIET_TIME);
        for index in 0..COUNT {
            let client = self.nodes[index].client()?;
            loop {
                self.check_running(index)?;
                let is_ready = client.get::<Readiness>("/readyz").await.is_ok()
                    && client.get::<Readiness>("/readyz/control").await.is_ok();
                if is_ready {
                    break;
                }
                if quiet_until.take_if(|end| *end <= Instant::now()).is_some() {
                    note("waiting for the nodes to start and to elect a leader");
                }
                if Instant::now() >= deadline {
                    bail!(
                        "node {} did not become ready in time{}",
                        self.nodes[index].id,
                        self.log_tail(index)
                    );
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Waits until a node serves the revision that the other nodes served when this call started.
    /// Returns the node's revision.
    pub(super) async fn wait_until_caught_up(
        &mut self,
        index: usize,
        deadline: Instant,
    ) -> anyhow::Result<u64> {
        let mut target = 0;
        for other in (0..COUNT).filter(|other| *other != index) {
            // A node that is also down counts as revision 0.
            let readiness = self.nodes[other]
                .client()?
                .get::<Readiness>("/readyz")
                .await
                .unwrap_or_default();
            target = target.max(readiness.revision.0);
        }
        let client = self.nodes[index].client()?;
        loop {
            self.check_running(index)?;
            if let Ok(readiness) = client.get::<Readiness>("/readyz/control").await
                && readiness.revision.0 >= target
            {
                return Ok(readiness.revision.0);
            }
            if Instant::now() >= deadline {
                bail!(
                    "it did not reach revision {target} in time{}",
                    self.log_tail(index)
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until any node exits, and returns its index and exit status.
    pub(super) async fn wait_for_death(&mut self) -> io::Result<(usize, ExitStatus)> {
        loop {
            for (index, node) in self.nodes.iter_mut().enumerate() {
                let Some(child) = &mut node.child else {
                    continue;
                };
                if let Some(status) = child.try_wait()? {
                    node.child = None;
                    return Ok((index, status));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends SIGTERM to all nodes, then kills any that do not exit in time.
    pub(super) async fn stop(&mut self) {
        for node in &self.nodes {
            let pid = i32::try_from(node.pid()).ok().and_then(Pid::from_raw);
            if let Some(pid) = pid {
                // The process may have just exited.
                let _ = kill_process(pid, Signal::TERM);
            }
        }
        let deadline = Instant::now() + STOP_DEADLINE;
        for mut child in self.nodes.iter_mut().filter_map(|node| node.child.take()) {
            if timeout(
                deadline.saturating_duration_since(Instant::now()),
                child.wait(),
            )
            .await
            .is_err()
            {
                let _ = child.kill().await;
            }
        }
    }

    fn check_running(&mut self, index: usize) -> anyhow::Result<()> {
        let node = &mut self.nodes[index];
        let ended = node
            .child
            .as_mut()
            .map(Child::try_wait)
            .transpose()?
            .flatten();
        match ended {
            None => Ok(()),
            Some(status) => {
                node.child = None;
                bail!(
                    "node {} exited during startup ({status}){}",
                    self.nodes[index].id,
                    self.log_tail(index)
                )
            }
        }
    }

    fn log_tail(&self, index: usize) -> String {
        let text = fs::read_to_string(&self.nodes[index].log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let tail = &lines[lines.len().saturating_sub(8)..];
        if tail.is_empty() {
            String::new()
        } else {
            format!("; last lines of its log:\n{}", tail.join("\n"))
        }
    }
}

fn configuration(node: &Node, dir: &Path, members: &str) -> String {
    let Node {
        id,
        proxy,
        admin,
        peer,
        stream,
        https,
        ..
    } = node;
    // A JSON string is also a valid TOML string.
    let data = json!(dir.join(format!("node{id}")).to_string_lossy());
    let site = json!(dir.join("site").to_string_lossy());
    format!(
        "node_id = {id}\ndata_dir = {data}\n\n[cluster]\nname = \"demo\"\npeer_address = \
         \"{peer}\"\ninitial_members = {{ {members} }}\n\n[admin]\naddress = \
         \"{admin}\"\n\n[[listener]]\naddress = \"{proxy}\"\ndebug_headers = true\ndrain_timeout \
         = \"2s\"\n\n[[listener]]\nname = \"https\"\naddress = \"{https}\"\ntls = true\nhttp3 = \
         true\ndebug_headers = true\ndrain_timeout = \"2s\"\n\n[[listener]]\nname = \
         \"streams\"\naddress = \"{stream}\"\nprotocol = \"tcp\"\ndrain_timeout = \
         \"2s\"\n\n[files]\nroots = {{ site = {site} }}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_config::{NodeConfig, Overrides};

    #[tokio::test]
    async fn configurations_are_valid_use_distinct_addresses_and_are_removed() {
        let nodes = Nodes::prepare(None).await.unwrap();
        let mut addresses: Vec<_> = nodes
            .iter()
            .flat_map(|node| [node.proxy, node.admin, node.peer])
            .collect();
        addresses.sort();
        addresses.dedup();
        assert_eq!(addresses.len(), 9);
        for node in nodes.iter() {
            let config = NodeConfig::load(Some(&node.config), Overrides::default()).unwrap();
            assert_eq!(
                (config.node_id, config.admin.address),
                (Some(node.id), node.admin)
            );
            assert_eq!(config.cluster.initial_members.len(), 3);
        }
        let dir = nodes.dir().to_owned();
        drop(nodes);
        assert!(!dir.exists());
    }
}
