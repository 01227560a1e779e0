//! `-- failover`: measures how long writes are unavailable after the leader is killed.
//!
//! Writes are sent open-loop, one every 5 ms, and are spread across the two followers. Each trial
//! covers the three seconds after the kill. Its gap is the longest interval between two
//! acknowledgements, or between the kill and the first acknowledgement.
//!
//! raftgate is measured with its default timing, and again with 20 ms heartbeats and an election
//! timeout of 60 to 100 ms. etcd is measured with its default timing, and again with 50 ms
//! heartbeats and a 300 ms election timeout, which is close to raftgate's default.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftgate_testing::wait::Deadline;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::nodes::{Etcd, Raftgate};
use crate::{document, print_times};

const WRITE_INTERVAL: Duration = Duration::from_millis(5);
const BEFORE: Duration = Duration::from_millis(500);
const AFTER: Duration = Duration::from_secs(3);

/// Timing settings that are too tight for a busy machine.
const TIGHTER: [(&str, &str); 3] = [
    ("RAFTGATE_CLUSTER__HEARTBEAT", "20ms"),
    ("RAFTGATE_CLUSTER__ELECTION_TIMEOUT_MIN", "60ms"),
    ("RAFTGATE_CLUSTER__ELECTION_TIMEOUT_MAX", "100ms"),
];

/// A cluster under test. It accepts writes and allows its nodes to be killed.
trait Target: Send + Sync + 'static {
    /// Returns the index of the leader.
    fn leader(&self) -> impl Future<Output = Option<usize>> + Send;
    /// Sends a write to a node, and returns true if it was acknowledged.
    fn write(&self, node: usize, key: u64) -> impl Future<Output = bool> + Send;
    fn kill(&self, node: usize);
    fn restart(&self, node: usize);
}

impl Target for Raftgate {
    async fn leader(&self) -> Option<usize> {
        for index in 0..3 {
            let Ok(response) = self
                .client
                .get(self.admin(index, "/v1/cluster"))
                .send()
                .await
            else {
                continue;
            };
            let status: Value = response.json().await.ok()?;
            if let Some(leader) = status["leader"].as_u64() {
                return Some(leader as usize - 1);
            }
        }
        None
    }

    async fn write(&self, node: usize, key: u64) -> bool {
        let url = self.admin(node, &format!("/v1/routes/k{}", key % 1000));
        let response = self
            .client
            .put(url)
            .json(&document(&format!("/{key}")))
            .send()
            .await;
        response.is_ok_and(|response| response.status().is_success())
    }

    fn kill(&self, node: usize) {
        self.processes.kill(node);
    }

    fn restart(&self, node: usize) {
        self.processes.restart(node);
    }
}

impl Target for Etcd {
    async fn leader(&self) -> Option<usize> {
        Etcd::leader(self).await
    }

    async fn write(&self, node: usize, key: u64) -> bool {
        let key = format!("k{}", key % 1000);
        let put = self.put(node, &key);
        tokio::time::timeout(Duration::from_secs(5), put)
            .await
            .is_ok_and(|result| result.is_ok())
    }

    fn kill(&self, node: usize) {
        self.processes.kill(node);
    }

    fn restart(&self, node: usize) {
        self.processes.restart(node);
    }
}

/// A task that writes until it is stopped, and records the time of each acknowledgement.
struct Writes {
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<Vec<Instant>>,
}

impl Writes {
    fn start<T: Target>(target: &Arc<T>, nodes: Vec<usize>) -> Writes {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let target = Arc::clone(target);
        let task = tokio::spawn(async move {
            let mut writes = JoinSet::new();
            let mut ticks = tokio::time::interval(WRITE_INTERVAL);
            while !stopped.load(Ordering::Relaxed) {
                ticks.tick().await;
                let target = Arc::clone(&target);
                let key = fastrand::u64(..);
                let node = nodes[key as usize % nodes.len()];
                writes.spawn(async move { target.write(node, key).await.then(Instant::now) });
            }
            let mut times: Vec<Instant> = writes.join_all().await.into_iter().flatten().collect();
            times.sort();
            times
        });
        Writes { stop, task }
    }

    async fn finish(self) -> Vec<Instant> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Returns the longest time without an acknowledgement after `moment`.
fn gap(times: &[Instant], moment: Instant) -> Duration {
    let before = times
        .iter()
        .rev()
        .find(|time| **time <= moment)
        .copied()
        .into_iter()
        .map(|time| time.max(moment));
    let after: Vec<Instant> = before
        .chain(times.iter().copied().filter(|time| *time > moment))
        .collect();
    assert!(
        after.len() > 10,
        "too few writes were acknowledged after the fault"
    );
    after
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap()
}

async fn leader<T: Target>(target: &T) -> usize {
    let deadline = Deadline::default();
    loop {
        if let Some(leader) = target.leader().await {
            return leader;
        }
        deadline.pause("there is no leader").await;
    }
}

/// Waits until a node accepts writes again.
async fn wait_for_recovery<T: Target>(target: &T, node: usize) {
    let deadline = Deadline::default();
    while !target.write(node, fastrand::u64(..)).await {
        deadline
            .pause(format!("node {node} did not recover in time"))
            .await;
    }
}

async fn kill_leaders<T: Target>(label: &str, target: Arc<T>, trials: u64) {
    let mut gaps = Vec::new();
    for _ in 0..trials {
        let leader = leader(&*target).await;
        let writes = Writes::start(&target, (0..3).filter(|node| *node != leader).collect());
        tokio::time::sleep(BEFORE).await;
        let killed = Instant::now();
        target.kill(leader);
        tokio::time::sleep(AFTER).await;
        gaps.push(gap(&writes.finish().await, killed));
        target.restart(leader);
        wait_for_recovery(&*target, leader).await;
    }
    print_times(label, gaps);
}

/// Measures leadership transfers: how long the call takes, and how long no node acknowledges a
/// write.
async fn transfer(target: Arc<Raftgate>, trials: u64) {
    let mut calls = Vec::new();
    let mut gaps = Vec::new();
    for _ in 0..trials {
        let leader = leader(&*target).await;
        let writes = Writes::start(&target, vec![0, 1, 2]);
        tokio::time::sleep(BEFORE).await;
        let started = Instant::now();
        let body = json!({"id": (leader + 1) % 3 + 1});
        let response = target
            .client
            .post(target.admin(leader, "/v1/cluster/leader"))
            .json(&body)
            .send()
            .await
            .unwrap();
        calls.push(started.elapsed());
        assert!(
            response.status().is_success(),
            "{}",
            response.text().await.unwrap()
        );
        tokio::time::sleep(BEFORE).await;
        gaps.push(gap(&writes.finish().await, started));
    }
    print_times("raftgate leader transfer, call", calls);
    print_times("raftgate leader transfer, write gap", gaps);
}

/// Runs all failover measurements.
pub(crate) async fn measure(trials: u64) {
    let raftgate = Arc::new(Raftgate::start(&[]).await);
    transfer(Arc::clone(&raftgate), trials).await;
    kill_leaders("raftgate leader killed, write gap", raftgate, trials).await;
    let tighter = Arc::new(Raftgate::start(&TIGHTER).await);
    kill_leaders("raftgate, 20 and 60-100 ms, write gap", tighter, trials).await;
    for (label, arguments) in [
        ("etcd, default timing", &[][..]),
        (
            "etcd, 50 and 300 ms",
            &["--heartbeat-interval", "50", "--election-timeout", "300"][..],
        ),
    ] {
        match Etcd::start(arguments).await {
            Some(etcd) => {
                kill_leaders(&format!("{label}, write gap"), Arc::new(etcd), trials).await
            }
            None => println!(
                "etcd is not installed (Debian package etcd-server), so only raftgate will be \
                 measured"
            ),
        }
    }
}
