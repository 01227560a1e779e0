//! One execution of a fault: the nodes that it affects, and the events that it records.

use std::time::Duration;

use fastrand::Rng;
use rustix::process::Signal;
use thiserror::Error;

use super::START_TIMEOUT;
use super::context::FaultContext;
use super::plan::Planned;
use crate::cluster::{Claim, Cluster, wait_for};
use crate::history::{Kind, Op, Process};

/// How long a fault waits for a prerequisite, such as an elected leader.
const NEEDS_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum time for a killed process to exit, unless it is blocked on its disk.
pub(super) const DEATH_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum time from a node's start until it is ready.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(40);

/// The reason why a fault did not complete.
#[derive(Debug, Error)]
pub(crate) enum FaultError {
    /// The fault did not take effect this time.
    #[error("{0}")]
    Missed(String),
    /// The fault cannot be injected into this build or on this machine.
    #[error("not injectable: {0}")]
    NotInjectable(String),
    /// The gateway behaved incorrectly.
    #[error("{0}")]
    Product(String),
    /// A node exited or refused to start, and no fault accounts for this.
    #[error("{0}")]
    Ended(String),
    /// The suite itself failed.
    #[error("{0:#}")]
    Harness(#[from] anyhow::Error),
}

/// The progress of a fault, which determines the events to record if it is aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Waiting,
    Beginning,
    Broken,
    Healing,
    Healed,
}

/// A fault in progress.
#[derive(Debug)]
pub(crate) struct Act<'a> {
    pub(crate) context: &'a FaultContext,
    pub(crate) planned: Planned,
    pub(crate) rng: Rng,
    /// The affected nodes. If they are claimed, no other fault can claim them.
    pub(crate) nodes: Vec<u32>,
    claim: Option<Claim>,
    phase: Phase,
}

impl<'a> Act<'a> {
    /// Creates a fault that has not begun.
    pub(crate) fn new(context: &'a FaultContext, planned: Planned) -> Act<'a> {
        let rng = Rng::with_seed(planned.seed);
        Act {
            context,
            planned,
            rng,
            nodes: Vec::new(),
            claim: None,
            phase: Phase::Waiting,
        }
    }

    /// Returns the cluster under test.
    pub(crate) fn cluster(&self) -> &'a Cluster {
        &self.context.test.cluster
    }

    /// Returns the current leader, waiting for one if necessary.
    pub(crate) async fn leader(&self) -> Result<u32, FaultError> {
        let leader = wait_for(NEEDS_TIMEOUT, || self.cluster().leader()).await;
        leader.ok_or_else(|| {
            FaultError::Missed("there was no leader when the fault was due".to_owned())
        })
    }

    /// Returns all members except `but`, shuffled using this fault's seed.
    pub(crate) fn shuffled(&mut self, but: Option<u32>) -> Vec<u32> {
        let mut members: Vec<u32> = self
            .cluster()
            .members()
            .into_iter()
            .filter(|&id| Some(id) != but)
            .collect();
        self.rng.shuffle(&mut members);
        members
    }

    /// Returns a random majority of the members, without favouring the leader.
    pub(crate) fn majority(&mut self) -> Vec<u32> {
        let mut members = self.shuffled(None);
        members.truncate(members.len() / 2 + 1);
        members
    }

    /// Claims exclusive control of these nodes' processes and disks until the fault ends.
    pub(crate) fn claim(&mut self, nodes: Vec<u32>) -> Result<(), FaultError> {
        let claim = self.cluster().claims.take(&nodes);
        self.claim = Some(claim.map_err(|taken| {
            FaultError::Missed(format!(
                "node {taken} is in use by another fault or a membership change"
            ))
        })?);
        self.nodes = nodes;
        Ok(())
    }

    /// Keeps the nodes claimed permanently, because one of them has exited and stays down.
    pub(crate) fn lose(&mut self) {
        if let Some(claim) = self.claim.take() {
            claim.keep();
        }
    }

    /// Sends a signal to a node's process. Fails if the process has exited unexpectedly.
    pub(crate) async fn signal(&self, id: u32, signal: Signal) -> Result<(), FaultError> {
        let node = self.cluster().node(id);
        if node.runs().await {
            return Ok(node.signal(signal).await?);
        }
        Err(FaultError::Ended(format!(
            "node {id} exited unexpectedly: {}",
            node.log_tail()
        )))
    }

    /// Returns an error for the first affected node that exited unexpectedly. If a node did exit,
    /// the suite is not to blame for the fault's failure.
    pub(crate) async fn ended(&self) -> Option<FaultError> {
        for &id in &self.nodes {
            let node = self.cluster().node(id);
            if let Some(status) = node.ended_by_itself().await {
                return Some(FaultError::Ended(node.describe_exit(status)));
            }
        }
        None
    }

    /// Sends SIGKILL to a node and waits for it to exit.
    pub(crate) async fn kill(&self, id: u32) -> Result<(), FaultError> {
        self.signal(id, Signal::KILL).await?;
        self.cluster().node(id).wait(DEATH_TIMEOUT).await?;
        Ok(())
    }

    /// Waits until a claimed node is ready, so that the fault does not hit a process that is still
    /// starting.
    pub(crate) async fn wait_ready(&self, id: u32) -> Result<(), FaultError> {
        ready(self.cluster(), id, READY_TIMEOUT, || self.context.is_over()).await
    }

    /// Records the start of the fault.
    pub(crate) fn begin(&mut self, detail: impl Into<String>) {
        self.record(Kind::Invoke, false, detail.into(), None);
        self.phase = Phase::Beginning;
    }

    /// Records that the fault was observed to take effect.
    pub(crate) fn took_effect(&mut self, detail: impl Into<String>) {
        self.record(Kind::Ok, false, detail.into(), None);
        self.phase = Phase::Broken;
    }

    /// Waits for the planned duration, or until the fault phase ends.
    pub(crate) async fn hold(&self) {
        self.context.sleep(self.planned.length).await;
    }

    /// Waits for `length`, or until the fault phase ends.
    pub(crate) async fn hold_for(&self, length: Duration) {
        self.context.sleep(length).await;
    }

    /// Records the start of healing.
    pub(crate) fn heal(&mut self) {
        self.record(Kind::Invoke, true, String::new(), None);
        self.phase = Phase::Healing;
    }

    /// Records that the fault is healed.
    pub(crate) fn healed(&mut self, detail: impl Into<String>) {
        self.record(Kind::Ok, true, detail.into(), None);
        self.phase = Phase::Healed;
    }

    /// Records that this attempt had no effect. The fault may begin again.
    pub(crate) fn missed(&mut self, reason: &str) {
        self.gave_up(reason);
        self.phase = Phase::Waiting;
    }

    /// Records that the fault was aborted for this reason.
    pub(crate) fn gave_up(&mut self, reason: &str) {
        let error = Some(reason.to_owned());
        if self.phase == Phase::Waiting {
            self.begin("");
        }
        match self.phase {
            Phase::Beginning => self.record(Kind::Fail, false, String::new(), error),
            Phase::Broken => {
                self.heal();
                self.record(Kind::Fail, true, String::new(), error);
            }
            Phase::Healing => self.record(Kind::Fail, true, String::new(), error),
            Phase::Waiting | Phase::Healed => {}
        }
        self.phase = Phase::Healed;
    }

    /// Starts a node and waits for its first response.
    pub(crate) async fn start(&self, id: u32) -> Result<(), FaultError> {
        let cluster = self.cluster();
        cluster.start(id).await?;
        self.wait_alive(id).await
    }

    /// Waits until a node responds. Fails if it exits instead.
    pub(crate) async fn wait_alive(&self, id: u32) -> Result<(), FaultError> {
        let cluster = self.cluster();
        let alive = wait_for(START_TIMEOUT, || async {
            if !cluster.node(id).runs().await {
                return Some(false);
            }
            cluster
                .get(id, "/livez")
                .await
                .or(cluster.get(id, "/v1/table").await)
                .map(|_| true)
        });
        match alive.await {
            Some(true) => Ok(()),
            Some(false) => {
                let words = cluster.node(id).log_tail();
                Err(FaultError::Ended(format!(
                    "node {id} exited unexpectedly after starting: {words}"
                )))
            }
            None => Err(FaultError::Product(format!(
                "node {id} did not respond within {START_TIMEOUT:?} of its start"
            ))),
        }
    }

    fn record(&self, kind: Kind, heals: bool, detail: String, error: Option<String>) {
        let op = Op::Fault {
            name: self.planned.fault.name().to_owned(),
            nodes: self.nodes.clone(),
            heals,
            detail,
        };
        let recorder = &self.context.test.recorder;
        match kind {
            Kind::Invoke => recorder.invoke(Process::Nemesis, None, op),
            Kind::Ok | Kind::Fail | Kind::Info => {
                recorder.end(Process::Nemesis, kind, None, op, error)
            }
        }
    }
}

/// Waits until a node's control plane is ready. Returns `Missed` if the time limit expires or the
/// fault phase ends first.
async fn ready(
    cluster: &Cluster,
    id: u32,
    time_limit: Duration,
    is_over: impl Fn() -> bool,
) -> Result<(), FaultError> {
    let ready = wait_for(time_limit, || async {
        if is_over() {
            return Some(false);
        }
        cluster.get(id, "/readyz/control").await.map(|_| true)
    });
    match ready.await {
        Some(true) => Ok(()),
        Some(false) => Err(FaultError::Missed(format!(
            "node {id} was not ready before the fault phase ended"
        ))),
        None => Err(FaultError::Missed(format!(
            "node {id} was not ready within {time_limit:?}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::nemesis::kind::Fault;
    use crate::nemesis::rehearsal;

    /// Responds with each status in `statuses` in turn, and then repeats the last status.
    async fn respond(listener: TcpListener, statuses: &[u16]) {
        let mut left = statuses.iter();
        let mut status = 0;
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            status = left.next().copied().unwrap_or(status);
            let _ = stream.read(&mut [0; 4096]).await;
            let text = format!(
                "HTTP/1.1 {status} x\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{{}}"
            );
            let _ = stream.write_all(text.as_bytes()).await;
        }
    }

    #[tokio::test]
    async fn a_node_is_ready_when_it_says_so() {
        let directory = tempfile::tempdir().unwrap();
        for (statuses, is_ready) in [([503, 503, 200], true), ([503, 503, 503], false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let cluster =
                rehearsal::cluster(directory.path(), listener.local_addr().unwrap()).await;
            let time_limit = if is_ready {
                Duration::from_secs(60)
            } else {
                Duration::from_millis(300)
            };
            let waited = tokio::select! {
                waited = ready(&cluster, 1, time_limit, || false) => waited,
                () = respond(listener, &statuses) => unreachable!("the server never returns"),
            };
            match waited {
                Ok(()) => assert!(is_ready),
                Err(FaultError::Missed(why)) => {
                    assert!(!is_ready && why.contains("node 1 was not ready"), "{why}")
                }
                Err(other) => panic!("{other}"),
            }
        }
    }

    #[tokio::test]
    async fn a_fault_that_did_not_happen_may_begin_again() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = rehearsal::cluster(directory.path(), "127.0.0.1:1".parse().unwrap()).await;
        let context = rehearsal::context(cluster, false);
        let mut act = Act::new(&context, rehearsal::planned(Fault::PowerCutAll, 1));
        act.claim(vec![1]).unwrap();
        act.begin("");
        act.missed("the cuts were 71 ms apart");
        act.begin("");
        act.took_effect("");
        act.heal();
        act.healed("");
        // Aborting a healed fault records nothing.
        act.gave_up("late");
        let events = context.test.recorder.events();
        let kinds: Vec<Kind> = events.iter().map(|event| event.kind).collect();
        assert_eq!(
            kinds,
            [
                Kind::Invoke,
                Kind::Fail,
                Kind::Invoke,
                Kind::Ok,
                Kind::Invoke,
                Kind::Ok
            ]
        );
        assert_eq!(
            events[1].error.as_deref(),
            Some("the cuts were 71 ms apart")
        );
        assert!(
            events
                .iter()
                .all(|event| matches!(&event.op, Op::Fault { nodes, .. } if *nodes == [1]))
        );
    }
}
