//! The `ephemeral` workload. Ephemeral nodes are started, stopped, killed and paused, while the
//! `register` clients use the voters.
//!
//! The ephemeral nodes are the cluster's spares. They are not in [`Cluster::members`], so no nemesis
//! affects them directly. One task both controls a node and sends its proxied requests, so no such
//! request overlaps a stop or a pause, and every one must succeed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use serde_json::Value as Json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Choice, KEYS, POLL_INTERVAL, TestContext};
use crate::client::Client;
use crate::cluster::{Cluster, EPHEMERAL_TIMEOUT, wait_for};
use crate::history::{Kind, Op};

/// The number of ephemeral nodes.
pub(crate) const NODES: u32 = 4;
/// The first client number. It is higher than the numbers of all other clients.
const FIRST_CLIENT: u32 = 4_000;
/// The maximum time that a node serves between changes, in milliseconds.
const SERVE_MS_MAX: u32 = 4_000;
/// The maximum time that a node stays down, in milliseconds. It exceeds [`EPHEMERAL_TIMEOUT`], so
/// that some killed nodes are removed and others are replaced.
const DOWN_MS_MAX: u32 = 7_000;
/// The pause between probes. It is short because a node joins again within a fraction of a second.
const PROBE_INTERVAL: Duration = Duration::from_millis(25);
/// The time limit for an exit after SIGTERM, and for finishing a change after the test has ended.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// The time limit for all nodes to agree on the members at the end.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// A change to an ephemeral node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Start,
    Stop,
    Kill,
    /// A pause that lasts until the leader has removed the node.
    Pause,
}

/// The task that controls one ephemeral node.
struct Operator {
    context: TestContext,
    client: Client,
    choice: Choice,
    node: u32,
    /// The latest ID of the running process, or `None` until it is ready.
    id: Option<u64>,
    /// The time when this task noticed the end of the test.
    stopped: Option<Instant>,
}

/// Starts an operator and a reader for each ephemeral node.
pub(super) fn start(context: &TestContext, clients: &mut JoinSet<()>) -> anyhow::Result<()> {
    for node in context.nodes + 1..=context.nodes + NODES {
        let operator = Operator {
            context: context.clone(),
            client: context.client()?,
            choice: Choice::new(context.seed, FIRST_CLIENT + node),
            node,
            id: None,
            stopped: None,
        };
        clients.spawn(operator.run());
        clients.spawn(read(context.clone(), context.client()?, node));
    }
    Ok(())
}

/// Sends linearizable reads to a node, even while it is paused or joining.
async fn read(context: TestContext, mut client: Client, node: u32) {
    for key in (0..KEYS).cycle().take_while(|_| !context.stopped()) {
        if context.cluster.node(node).runs().await {
            client.read(node, &[key]).await;
        }
        context.pause(POLL_INTERVAL).await;
    }
}

impl Operator {
    /// Changes the node until the test ends or a change fails.
    async fn run(mut self) {
        // The first node always begins with a pause, so that every seed covers a second join.
        let mut must_pause = self.node == self.context.nodes + 1;
        let mut change = Change::Start;
        while self.record(change).await {
            let is_down = matches!(change, Change::Stop | Change::Kill);
            let millis_max = if is_down { DOWN_MS_MAX } else { SERVE_MS_MAX };
            let length = Duration::from_millis(self.choice.key(millis_max).into());
            change = match self.choice.key(3) {
                _ if is_down => Change::Start,
                _ if must_pause => Change::Pause,
                0 => Change::Stop,
                1 => Change::Kill,
                _ => Change::Pause,
            };
            if is_down {
                self.context.pause(length).await;
            }
            let began = Instant::now();
            while !is_down && began.elapsed() < length && !self.context.stopped() {
                self.probe().await;
            }
            if !std::mem::take(&mut must_pause) && self.context.stopped() {
                return;
            }
        }
    }

    /// Makes a change and records it. Returns true if it succeeded.
    async fn record(&mut self, change: Change) -> bool {
        let op = Op::Membership {
            change: format!("{change:?}").to_lowercase(),
            leaves: None,
        };
        let recorder = self.context.recorder.clone();
        let process = recorder.new_process();
        recorder.invoke(process, Some(self.node), op.clone());
        let error = self.make(change).await.err();
        let kind = error.as_ref().map_or(Kind::Ok, |_| Kind::Info);
        let error = error.map(|error| format!("{error:#}"));
        recorder.end(process, kind, Some(self.node), op, error);
        kind == Kind::Ok
    }

    async fn make(&mut self, change: Change) -> anyhow::Result<()> {
        let cluster = self.context.cluster.clone();
        let node = cluster.node(self.node);
        match change {
            Change::Kill => return node.kill().await,
            Change::Stop => {
                node.signal(Signal::TERM).await?;
                let code = node.wait(CHANGE_TIMEOUT).await?;
                ensure!(code == Some(0), "exit code {code:?}: {}", node.log_tail());
                return Ok(());
            }
            Change::Start => {
                self.id = None;
                cluster.start(self.node).await?;
            }
            Change::Pause => {
                node.signal(Signal::STOP).await?;
                sleep(EPHEMERAL_TIMEOUT).await;
                // A new leader restarts the timer, so the removal can take much longer.
                let address = node.peer.to_string();
                while is_removed(&cluster, &address).await != Some(true) && !self.is_late() {
                    sleep(POLL_INTERVAL).await;
                }
                node.signal(Signal::CONT).await?;
                ensure!(!self.is_late(), "the leader did not remove the silent node");
            }
        }
        let before = self.id;
        while self.id == before {
            let may_join = !self.is_late() && node.runs().await;
            ensure!(may_join, "the node did not join: {}", node.log_tail());
            self.probe().await;
        }
        Ok(())
    }

    /// Checks the node's readiness. If it has been ready, also queries its proxy and its table.
    async fn probe(&mut self) {
        self.id = self.client.ready(self.node).await.or(self.id);
        // The number of probes varies between runs, so they must not use the seeded choices.
        if self.id.is_some() {
            self.client.proxied(self.node, fastrand::u32(..KEYS)).await;
            self.client.poll(self.node).await;
        }
        sleep(PROBE_INTERVAL).await;
    }

    fn is_late(&mut self) -> bool {
        self.context.stopped()
            && self.stopped.get_or_insert_with(Instant::now).elapsed() > CHANGE_TIMEOUT
    }
}

/// Returns whether the leader has no member at this peer address, or `None` if there is no leader.
async fn is_removed(cluster: &Cluster, address: &str) -> Option<bool> {
    let status = cluster.get(cluster.leader().await?, "/v1/cluster").await?;
    let members = status["members"].as_array()?;
    Some(
        members
            .iter()
            .all(|member| member["peerAddress"] != address),
    )
}

/// Waits until all running nodes agree on the members and the table. Returns the failures.
pub(crate) async fn conclude(context: &TestContext) -> Vec<String> {
    let cluster = &context.cluster;
    let mut running = cluster.members();
    let mut failures = Vec::new();
    for id in context.nodes + 1..=context.nodes + NODES {
        failures.extend(cluster.node(id).ends_by_itself().await);
        running.extend(cluster.node(id).runs().await.then_some(id));
    }
    let compare = async || {
        let mut views = BTreeMap::new();
        for &id in &running {
            let status = cluster.get(id, "/v1/cluster").await;
            let table = cluster.get(id, "/v1/table").await;
            let view = status.zip(table);
            views.insert(id, view.with_context(|| format!("node {id} is silent"))?);
        }
        agree(&views)
    };
    let agreed = wait_for(AGREEMENT_TIMEOUT, || async { compare().await.ok() }).await;
    if agreed.is_none() {
        failures.extend(compare().await.err().map(|error| error.to_string()));
    }
    failures
}

/// Checks that each node lists exactly the running nodes as members, and that all serve one table.
/// A view consists of a node's `/v1/cluster` and `/v1/table`.
fn agree(views: &BTreeMap<u32, (Json, Json)>) -> anyhow::Result<()> {
    let id = |id: &Json| id.as_u64().unwrap_or(0);
    let statuses = views.values().map(|(status, _)| status);
    let mut running: Vec<u64> = statuses.map(|status| id(&status["nodeId"])).collect();
    running.sort_unstable();
    let mut tables = BTreeSet::new();
    for (node, (status, table)) in views {
        let members = status["members"].as_array().into_iter().flatten();
        let listed: Vec<u64> = members.map(|member| id(&member["id"])).collect();
        ensure!(
            listed == running,
            "node {node} lists the members {listed:?}, but {running:?} are running"
        );
        tables.insert((id(&table["revision"]), table["digest"].as_str()));
    }
    ensure!(
        tables.len() == 1,
        "nodes serve different tables: {tables:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn running_nodes_must_be_the_members_and_serve_one_table() {
        let view = |id: u64, members: &[u64], digest: &str| {
            let members: Vec<Json> = members.iter().map(|id| json!({"id": id})).collect();
            let table = json!({"revision": 7, "digest": digest});
            (json!({"nodeId": id, "members": members}), table)
        };
        let with = |other| agree(&BTreeMap::from([(1, view(1, &[1, 9], "a")), (4, other)]));
        with(view(9, &[1, 9], "a")).unwrap();
        for (other, words) in [
            (
                view(9, &[1, 8, 9], "a"),
                "node 4 lists the members [1, 8, 9]",
            ),
            (view(8, &[1, 8], "a"), "but [1, 8] are running"),
            (view(9, &[1, 9], "b"), "different tables"),
        ] {
            let error = with(other).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
