//! Faults that do not heal, so that the cluster must make progress during them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use raftgate_model::NodeId;
use raftgate_raft::Node;
use serde::{Deserialize, Serialize};

use crate::node::host;
use crate::plan::Event;

use crate::world::{NODES, World};

/// The time within which writes must succeed again.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
/// The corresponding time with round trips of seconds, of which an election needs about ten.
const DISTANT_OUTAGE_MAX: Duration = Duration::from_secs(60);
/// The time within which a fault must be reported.
const UNNOTICED_MAX: Duration = Duration::from_secs(10);
/// The time within which a healthy cluster has a new leader.
const QUICK_FAILOVER: Duration = Duration::from_millis(600);
/// The time between two views of a node.
pub(crate) const VIEW_INTERVAL: Duration = Duration::from_millis(50);
/// The variable with the seconds in which elections are counted.
const SECONDS_VARIABLE: &str = "RAFTGATE_SIMULATION_SECONDS";

/// A fault, with its milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lasting {
    Syncs(u64),
    RoundTrip(u64),
    /// Nodes repeatedly send and receive nothing for up to this time. turmoil cannot stop their timers.
    Pauses(u64),
    HungLeader,
    HungFollowers,
    HungIdleDisk,
    /// The leader accepts no connections, while its own work.
    ClosedLeader,
    /// A follower is cut off several times, which must not slow the next failover.
    CutOffFollower,
    /// All round trips take one to three seconds, from the start or after the first write.
    LongRoundTrips,
}

pub(crate) const FAULTS: [Lasting; 10] = [
    Lasting::Syncs(80),
    Lasting::Syncs(500),
    Lasting::RoundTrip(300),
    Lasting::Pauses(500),
    Lasting::HungLeader,
    Lasting::HungFollowers,
    Lasting::HungIdleDisk,
    Lasting::ClosedLeader,
    Lasting::CutOffFollower,
    Lasting::LongRoundTrips,
];

/// A run with one lasting fault.
struct Run<'a, 'b> {
    world: &'a mut World<'b>,
    fault: Lasting,
    random: fastrand::Rng,
    /// Whether each node is paused, and the time at which that changes.
    pauses: [(bool, Duration); NODES.len()],
}

pub(crate) fn run(
    world: &mut World<'_>,
    fault: Lasting,
    random: fastrand::Rng,
) -> Result<(), String> {
    let mut run = Run {
        world,
        fault,
        random,
        pauses: Default::default(),
    };
    run.play()
        .map_err(|reason| format!("{fault:?}: {reason}"))?;
    for id in NODES {
        run.world.contexts[&id].disk.set_hung(false);
        run.world.contexts[&id].is_closed.send_replace(false);
        run.world.contexts[&id].disk.set_delay(Duration::ZERO);
    }
    for (one, other) in links() {
        run.world
            .sim
            .set_link_latency(host(one), host(other), Duration::ZERO);
    }
    run.pauses = Default::default();
    run.hold_paused();
    Ok(())
}

fn links() -> impl Iterator<Item = (NodeId, NodeId)> {
    itertools::iproduct!(NODES, NODES).filter(|(one, other)| one < other)
}

impl Run<'_, '_> {
    fn play(&mut self) -> Result<(), String> {
        if let Lasting::Syncs(millis) = self.fault {
            let disks = self.world.contexts.values().map(|context| &context.disk);
            disks.for_each(|disk| disk.set_delay(Duration::from_millis(millis)));
        }
        if let Lasting::RoundTrip(millis) = self.fault {
            self.set_round_trip(millis);
        }
        if self.fault == Lasting::LongRoundTrips {
            if self.random.bool() {
                self.expect_write()?;
            }
            // A third of the runs have the longest round trip.
            let millis = self.random.u64(1_000..4_000).min(3_000);
            self.set_round_trip(millis);
        }
        self.expect_write()?;
        let leader = self.expect_leader()?;
        let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
        match self.fault {
            Lasting::Syncs(_) => self.fail_over(leader, "disk"),
            Lasting::RoundTrip(_) | Lasting::LongRoundTrips | Lasting::Pauses(_) => {
                self.fail_over(leader, "network")
            }
            Lasting::HungLeader => {
                self.world.contexts[&leader].disk.set_hung(true);
                self.expect_report(
                    &NODES,
                    &format!("The disk of node {leader} hangs"),
                    UNNOTICED_MAX,
                )?;

                self.expect_successor(leader, UNNOTICED_MAX)
            }
            Lasting::HungFollowers => {
                for id in followers {
                    self.world.contexts[&id].disk.set_hung(true);
                }
                self.expect_report(&NODES, &format!("Writes at node {leader} fail"), OUTAGE_MAX)?;
                self.pass(UNNOTICED_MAX)?;
                // The problem must neither end nor outlast its cause just because the clients stop.
                self.stop_clients();
                self.pass(OUTAGE_MAX)?;
                self.expect_report(
                    &NODES,
                    &format!("Writes at node {leader} fail"),
                    Duration::ZERO,
                )?;
                for id in followers {
                    self.world.contexts[&id].disk.set_hung(false);
                }
                self.until("no problems", UNNOTICED_MAX, |run| {
                    NODES.iter().all(|&id| run.view(id).problems.is_empty())
                })
            }
            Lasting::HungIdleDisk => {
                self.stop_clients();
                self.pass(Duration::from_secs(2))?;
                let id = followers[0];
                self.world.contexts[&id].disk.set_hung(true);
                self.expect_report(
                    &NODES,
                    &format!("The disk of node {id} hangs"),
                    Duration::from_secs(60),
                )
            }
            Lasting::ClosedLeader => {
                self.world.contexts[&leader].is_closed.send_replace(true);
                self.expect_successor(leader, UNNOTICED_MAX)?;
                self.pass(UNNOTICED_MAX)?;
                self.expect_report(
                    &[leader],
                    &format!("The peer port of node {leader} is unreachable"),
                    Duration::ZERO,
                )
            }
            Lasting::CutOffFollower => {
                for change in [Event::Cut, Event::Repair].repeat(2) {
                    for other in [leader, followers[1]] {
                        self.world.apply(&change(followers[0], other));
                        self.world.apply(&change(other, followers[0]));
                    }
                    self.pass(Duration::from_secs(4))?;
                }
                self.world.apply(&Event::Crash(leader));
                self.expect_successor(leader, QUICK_FAILOVER)
            }
        }
    }

    fn set_round_trip(&self, millis: u64) {
        let latency = Duration::from_millis(millis / 2);
        for (one, other) in links() {
            self.world
                .sim
                .set_link_latency(host(one), host(other), latency);
        }
    }

    /// Kills the leader, and expects writes, few elections, and timing that names the `cause`.
    fn fail_over(&mut self, leader: NodeId, cause: &str) -> Result<(), String> {
        self.restart(leader)?;
        let term = |run: &Self| NODES.map(|id| run.view(id).term).into_iter().max().unwrap();
        // The views may not have the failover's own term yet.
        self.pass(VIEW_INTERVAL)?;
        let first = term(self);
        let seconds = std::env::var(SECONDS_VARIABLE)
            .map_or(raftgate_testing::cases(15), |text| text.parse().unwrap());
        let end = self.world.sim.elapsed() + Duration::from_secs(seconds);
        while self.world.sim.elapsed() < end {
            self.expect_write()?;
        }
        if term(self) > first + 2 {
            return Err(format!("{} elections in {seconds} s", term(self) - first));
        }
        // The configured timeouts just suffice for the quicker disk.
        if self.fault == Lasting::Syncs(80) {
            return Ok(());
        }
        self.until("stretched timing", OUTAGE_MAX, |run| {
            NODES
                .iter()
                .any(|&id| run.view(id).slow_part == Some(cause))
        })
    }

    /// Kills a node, and starts it once a write has succeeded without it.
    fn restart(&mut self, id: NodeId) -> Result<(), String> {
        self.world.apply(&Event::Crash(id));
        self.expect_write()?;
        self.world.apply(&Event::Start(id));
        Ok(())
    }

    fn expect_leader(&mut self) -> Result<NodeId, String> {
        self.until("a leader", OUTAGE_MAX, |run| run.leader().is_some())?;
        Ok(self.leader().unwrap())
    }

    fn stop_clients(&self) {
        self.world.contexts[&1].quiet.store(true, Ordering::Relaxed);
    }

    fn view(&self, id: NodeId) -> View {
        self.world.contexts[&id].view.borrow().clone()
    }

    fn leader(&self) -> Option<NodeId> {
        NODES.into_iter().find(|&id| self.view(id).leads)
    }

    fn expect_successor(&mut self, former: NodeId, limit: Duration) -> Result<(), String> {
        self.until("a new leader", limit, |run| {
            run.leader().is_some_and(|id| id != former)
        })?;
        self.expect_write()
    }

    fn expect_report(
        &mut self,
        nodes: &[NodeId],
        text: &str,
        limit: Duration,
    ) -> Result<(), String> {
        self.until(text, limit, |run| {
            nodes
                .iter()
                .all(|&id| run.view(id).problems.iter().any(|problem| problem == text))
        })
    }

    /// Waits for the success of a write that has not begun yet.
    fn expect_write(&mut self) -> Result<(), String> {
        let since = self.world.sim.elapsed();
        let limit = match self.fault {
            Lasting::LongRoundTrips => DISTANT_OUTAGE_MAX,
            _ => OUTAGE_MAX,
        };
        self.until("a write", limit, |run| {
            run.world.record.has_write_since(since)
        })
    }

    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.world.sim.elapsed() + time;
        self.until("the time", Duration::MAX, |run| {
            run.world.sim.elapsed() >= end
        })
    }

    fn until(
        &mut self,
        goal: &str,
        limit: Duration,
        is_reached: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let start = self.world.sim.elapsed();
        while !is_reached(self) {
            let now = self.world.sim.elapsed();
            if now - start >= limit {
                let views = NODES.map(|id| self.view(id));
                return Err(format!(
                    "not within {limit:?} after {start:?}: {goal}: {views:?}"
                ));
            }
            if let Lasting::Pauses(millis) = self.fault
                && let Some((is_paused, until)) =
                    self.pauses.iter_mut().find(|(_, until)| *until <= now)
            {
                *is_paused = !*is_paused;
                let longest = if *is_paused { millis } else { 3 * millis };
                *until = now + Duration::from_millis(self.random.u64(80..=longest));
                self.hold_paused();
            }
            self.world.step()?;
        }
        Ok(())
    }

    fn hold_paused(&self) {
        for (one, other) in links() {
            if [one, other]
                .iter()
                .any(|&id| self.pauses[id as usize - 1].0)
            {
                self.world.sim.hold(host(one), host(other));
            } else {
                self.world.sim.release(host(one), host(other));
            }
        }
    }
}

/// A node's status. Only its own tasks can take it, because they have its clock.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    leads: bool,
    term: u64,
    problems: Vec<String>,
    slow_part: Option<&'static str>,
}

impl View {
    pub(crate) fn of(node: &Node) -> View {
        View {
            leads: node.leading_term().is_some(),
            term: node.status().term,
            problems: node
                .troubles()
                .iter()
                .map(|trouble| trouble.summary())
                .collect(),
            slow_part: node.stretch().map(|stretch| stretch.cause),
        }
    }
}
