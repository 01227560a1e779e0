//! Performs one simulation run, which starts three hosts, injects the seed's faults, heals them and
//! checks the result.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use raftgate_model::NodeId;
use serde::{Deserialize, Serialize};
use turmoil::{Builder, Sim};

use crate::disk::{Disk, Honesty};
use crate::judge;
use crate::lasting::{self, Lasting, View};
use crate::node::{self, NodeContext};
use crate::plan::{self, Event};
use crate::record::{Record, Response};

pub(crate) const NODES: [NodeId; 3] = [1, 2, 3];
const TICK: Duration = Duration::from_millis(1);
/// The maximum time that the cluster may take to converge after all faults are healed.
const RECOVERY_MAX: Duration = Duration::from_secs(15);

/// The statistics of a run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) acknowledged: u64,
    pub(crate) reads: u64,
    pub(crate) unknown: u64,
    pub(crate) not_applied: u64,
    pub(crate) crashes: u64,
    pub(crate) partitions: u64,
    pub(crate) slow_disks: u64,
    /// The number of batches lost in crashes.
    pub(crate) lost_batches: u64,
    /// The number of snapshots installed from another node.
    pub(crate) snapshots: u64,
    pub(crate) longest_recovery: Duration,
}

impl Report {
    pub(crate) fn add(&mut self, other: &Report) {
        self.acknowledged += other.acknowledged;
        self.reads += other.reads;
        self.unknown += other.unknown;
        self.not_applied += other.not_applied;
        self.crashes += other.crashes;
        self.partitions += other.partitions;
        self.slow_disks += other.slow_disks;
        self.lost_batches += other.lost_batches;
        self.snapshots += other.snapshots;
        self.longest_recovery = self.longest_recovery.max(other.longest_recovery);
    }
}

pub(crate) struct Ended {
    pub(crate) trace: Vec<String>,
    pub(crate) report: Report,
}

/// Runs one seed. An error describes the violated invariants.
pub(crate) fn run(seed: u64, honesty: Honesty, lasting: Option<Lasting>) -> Result<Ended, String> {
    // Seed the generator that openraft and raftgate use.
    fastrand::seed(seed);
    let mut random = fastrand::Rng::with_seed(seed);
    let directory = tempfile::Builder::new()
        .prefix("raftgate-simulation-")
        .tempdir_in(scratch())
        .unwrap();
    let record = Record::default();
    let quiet = Arc::new(AtomicBool::new(false));
    let members: BTreeMap<NodeId, String> =
        NODES.iter().map(|&id| (id, node::address(id))).collect();
    let mut sim = Builder::new()
        .simulation_duration(Duration::from_secs(600))
        .tick_duration(TICK)
        .min_message_latency(Duration::from_micros(100))
        .max_message_latency(Duration::from_millis(plan::LATENCY_MS))
        .tcp_capacity(1 << 16)
        .rng_seed(seed)
        .build();
    let mut contexts = BTreeMap::new();
    for id in NODES {
        let context = Arc::new(NodeContext {
            id,
            members: members.clone(),
            directory: directory.path().join(node::host(id)),
            disk: Disk::new(id, honesty, record.clone(), random.fork()),
            record: record.clone(),
            seed,
            starts: AtomicU64::new(0),
            running: std::sync::Mutex::default(),
            quiet: Arc::clone(&quiet),
            lasting,
            view: Default::default(),
            is_closed: Default::default(),
            failing_since: Default::default(),
        });
        contexts.insert(id, Arc::clone(&context));
        sim.host(node::host(id), move || node::run(Arc::clone(&context)));
    }
    let mut world = World {
        sim,
        contexts,
        record,
        down: BTreeSet::new(),
        last_crash: Duration::ZERO,
        report: Report::default(),
    };
    match lasting {
        Some(fault) => lasting::run(&mut world, fault, random)?,
        None => world.inject(plan::make(&mut random, &NODES))?,
    }
    quiet.store(true, Ordering::Relaxed);
    world.recover()?;
    judge::judge(&world.record, &world.contexts)?;
    Ok(world.end())
}

/// Returns the directory for metadata files and snapshots, in memory if possible.
fn scratch() -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        memory.to_path_buf()
    } else {
        std::env::temp_dir()
    }
}

pub(crate) struct World<'a> {
    pub(crate) sim: Sim<'a>,
    pub(crate) contexts: BTreeMap<NodeId, Arc<NodeContext>>,
    pub(crate) record: Record,
    down: BTreeSet<NodeId>,
    last_crash: Duration,
    report: Report,
}

impl World<'_> {
    pub(crate) fn step(&mut self) -> Result<(), String> {
        self.sim
            .step()
            .map(drop)
            .map_err(|error| format!("a node ended: {error}"))
    }

    fn inject(&mut self, events: Vec<(Duration, Event)>) -> Result<(), String> {
        for (at, event) in events {
            while self.sim.elapsed() < at {
                self.step()?;
            }
            self.apply(&event);
        }
        while self.sim.elapsed() < plan::LENGTH {
            self.step()?;
        }
        Ok(())
    }

    pub(crate) fn apply(&mut self, event: &Event) {
        match *event {
            Event::Crash(id) => {
                if self.down.insert(id) {
                    self.report.crashes += 1;
                    *self.contexts[&id].running.lock().unwrap() = None;
                    self.sim.crash(node::host(id));
                    self.contexts[&id].disk.crash();
                    self.contexts[&id].view.send_replace(View::default());
                    self.last_crash = self.sim.elapsed();
                }
            }
            Event::Start(id) => {
                if self.down.remove(&id) {
                    self.sim.bounce(node::host(id));
                }
            }
            Event::Cut(from, to) => {
                self.report.partitions += 1;
                self.sim.partition_oneway(node::host(from), node::host(to));
            }
            Event::Repair(from, to) => self.sim.repair_oneway(node::host(from), node::host(to)),
            Event::SlowDisk(id) => {
                self.report.slow_disks += 1;
                self.contexts[&id].disk.set_slow(true);
            }
            Event::FastDisk(id) => self.contexts[&id].disk.set_slow(false),
            Event::Latency(one, other, millis) => {
                let most = Duration::from_millis(millis);
                self.sim
                    .set_link_max_message_latency(node::host(one), node::host(other), most);
            }
        }
    }

    /// Heals all faults, and waits until all nodes serve the same state under one leader.
    fn recover(&mut self) -> Result<(), String> {
        for id in NODES {
            for other in NODES.into_iter().filter(|&other| other != id) {
                self.apply(&Event::Repair(id, other));
                self.apply(&Event::Latency(id, other, plan::LATENCY_MS));
            }
            self.apply(&Event::FastDisk(id));
            self.apply(&Event::Start(id));
        }
        let healed = self.sim.elapsed();
        while !self.has_converged() {
            if self.sim.elapsed() > healed + RECOVERY_MAX {
                return Err(format!(
                    "I8: not converged {RECOVERY_MAX:?} after all faults were healed: {}",
                    self.describe()
                ));
            }
            self.step()?;
        }
        self.report.longest_recovery = self.sim.elapsed() - healed;
        Ok(())
    }

    fn has_converged(&self) -> bool {
        let mut seen = BTreeSet::new();
        let mut leaders = BTreeSet::new();
        for context in self.contexts.values() {
            let running = context.running.lock().unwrap();
            let Some((node, live)) = &*running else {
                return false;
            };
            let status = node.status();
            leaders.insert(status.leader);
            let applied = node.applied().borrow().clone();
            seen.insert((
                applied.log_id,
                applied.state.revision(),
                live.load().revision,
            ));
        }
        let open = self
            .record
            .attempts()
            .iter()
            .any(|attempt| attempt.end.is_none() && attempt.begin > self.last_crash);
        leaders.len() == 1
            && !leaders.contains(&None)
            && seen.len() == 1
            && seen.iter().all(|seen| seen.1 == seen.2)
            && !open
    }

    fn describe(&self) -> String {
        let describe = |context: &Arc<NodeContext>| {
            let running = context.running.lock().unwrap();
            let Some((node, live)) = &*running else {
                return format!("node {} does not run", context.id);
            };
            let status = node.status();
            let applied = node.applied().borrow().clone();
            let leader = status.leader;
            let revision = applied.state.revision();
            let log_id = applied.log_id;
            let table = live.load().revision;
            let failed = node.storage_failed().borrow().clone();
            format!(
                "node {}: leader {leader:?}, {log_id:?}, revision {revision}, table {table}, \
                 storage {failed:?}",
                context.id
            )
        };
        self.contexts
            .values()
            .map(describe)
            .collect::<Vec<_>>()
            .join("; ")
    }

    fn end(mut self) -> Ended {
        for attempt in self.record.attempts() {
            let count = match attempt.response {
                Response::Applied(_) => &mut self.report.acknowledged,
                Response::State(_) => &mut self.report.reads,
                Response::Unknown => &mut self.report.unknown,
                Response::NotApplied => &mut self.report.not_applied,
                Response::Refused(_) => continue,
            };
            *count += 1;
        }
        self.report.lost_batches = self
            .contexts
            .values()
            .map(|context| context.disk.lost_batches())
            .sum();
        self.report.snapshots = self.record.snapshots();
        Ended {
            trace: self.record.take_trace(),
            report: self.report,
        }
    }
}
