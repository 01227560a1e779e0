//! Compares the members' wall clocks, and advances the state's clock ([`raftgate_model::clock`]).

use std::sync::Arc;
#[cfg(test)]
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use raftgate_base::clock;
use raftgate_model::clock::{SKEW_MAX, Stopwatch, agreed_time};
use raftgate_model::{Command, CommandBody, NodeId, Timestamp};
use tokio::time::Instant;

use super::troubles::{Trouble, TroubleKind};
use crate::node_core::Core;
use crate::proposals;
use crate::shared::Shared;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TICK_TIMEOUT: Duration = Duration::from_secs(5);

/// The system's wall clock, without corrections.
#[derive(Debug, Default)]
pub(crate) struct WallClock {
    #[cfg(test)]
    pub(crate) error_millis: AtomicI64,
}

impl WallClock {
    #[cfg(not(test))]
    pub(super) fn read(&self) -> Timestamp {
        Timestamp::of(SystemTime::now())
    }

    /// Follows the simulated time.
    #[cfg(test)]
    pub(super) fn read(&self) -> Timestamp {
        let simulated = Instant::now().into_std();
        let real = std::time::Instant::now();
        let time =
            SystemTime::now() + simulated.duration_since(real) - real.duration_since(simulated);
        let error = self.error_millis.load(Ordering::Relaxed);
        Timestamp(Timestamp::of(time).0.saturating_add_signed(error))
    }
}

/// Proposes the ticks that are due while this node is the leader, until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let core = &shared.core;
    let ticking = async {
        let started = Instant::now();
        let mut stopwatch = Stopwatch::default();
        let mut poll = || {
            let state = core.states.borrow().clone();
            // Just after a suspension, the others' reports still show the earlier time.
            let is_own = |time: &Timestamp| time.0.abs_diff(shared.wall_clock.read().0) <= SKEW_MAX;
            stopwatch.poll(
                &state,
                started.elapsed(),
                shared.wall_clock.agreed_time(core).filter(is_own),
            )
        };
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(tick) = poll().filter(|_| core.leads_with_quorum()) else {
                continue;
            };
            let command = Command {
                proposed_at: clock::now(),
                actor: "raftgate".to_owned(),
                body: CommandBody::ChangeStatus(tick.changes()),
            };
            if let Err(error) =
                proposals::propose(&shared, command, Instant::now() + TICK_TIMEOUT).await
            {
                tracing::debug!(%error, "failed to advance the state's clock");
            }
            // This starts the next measurement.
            poll();
        }
    };
    core.stopping.run_until_cancelled(ticking).await;
}

impl Shared {
    /// Returns true if the voters confirm the time of [`clock::now`].
    pub(crate) fn is_clock_confirmed(&self) -> bool {
        clock::is_agreed() || self.wall_clock.is_clock_undisputed(&self.core)
    }
}

impl WallClock {
    /// Returns what a member's clock shows now, if the member has reported it recently.
    fn clock_of(&self, core: &Core, id: NodeId) -> Option<Timestamp> {
        match id == core.node_id() {
            true => Some(self.read()),
            false => core.member_reports.report(id)?.clock(),
        }
    }

    /// Returns the time that a majority of the voters shows.
    pub(super) fn agreed_time(&self, core: &Core) -> Option<Timestamp> {
        let voters = core.tiers.voters();
        let readings = voters.iter().filter_map(|id| self.clock_of(core, *id));
        agreed_time(readings.collect(), voters.len())
    }

    /// Returns true if a majority of the voters responds, and none contradicts this node's clock.
    pub(crate) fn is_clock_undisputed(&self, core: &Core) -> bool {
        let voters = core.tiers.voters();
        let own = self.read();
        let responding = voters
            .iter()
            .filter(|&&id| id == core.node_id() || core.is_reachable(id));
        let mut clocks = voters.iter().filter_map(|&id| self.clock_of(core, id));
        responding.count() > voters.len() / 2
            && clocks.all(|time| time.0.abs_diff(own.0) <= SKEW_MAX)
    }

    /// Returns a trouble for each member whose clock differs from the agreed time. Without an
    /// agreement, the clocks are compared with the leader's.
    pub(super) fn clock_troubles(&self, core: &Core) -> Vec<Trouble> {
        let agreed = self.agreed_time(core);
        let leader = core.leader().unwrap_or(core.node_id());
        let Some(reference) = agreed.or_else(|| self.clock_of(core, leader)) else {
            return Vec::new();
        };
        let skewed = |id| {
            let time = self.clock_of(core, id)?;
            let skew = Some(time.0.abs_diff(reference.0)).filter(|skew| *skew > SKEW_MAX)?;
            let direction = if time > reference {
                "ahead of"
            } else {
                "behind"
            };
            let other = match agreed {
                Some(_) => "the majority's".to_owned(),
                None => format!("node {leader}'s, and no majority shows which is right"),
            };
            let detail = format!(
                "It is {} {direction} {other}. Synchronise the clocks, for example with NTP.",
                rounded(skew)
            );
            Some(Trouble::new(TroubleKind::ClockSkew, id, detail))
        };
        let members = core.other_members().into_iter().chain([core.node_id()]);
        members.filter_map(skewed).collect()
    }
}

fn rounded(millis: u64) -> String {
    let in_units_of = |unit: u64| millis.saturating_add(unit / 2) / unit;
    match millis / 1000 {
        ..120 => format!("{} seconds", in_units_of(1_000)),
        120..7_200 => format!("{} minutes", in_units_of(60_000)),
        7_200..172_800 => format!("{} hours", in_units_of(3_600_000)),
        _ => format!("{} days", in_units_of(86_400_000)),
    }
}
