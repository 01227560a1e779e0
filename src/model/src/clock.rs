//! Time that neither idleness nor one wrong clock can distort.
//!
//! The state's clock expires idempotency keys and uploads. It is a stopwatch that
//! only the leader's [`Tick`]s advance. It may run late, which keeps entries longer, but never early.
//!
//! Wall-clock times come from [`agreed_time`], on which a majority of the voters agrees.

use std::time::Duration;

use crate::{State, StatusChanges, Timestamp};

/// The difference, in milliseconds, up to which two wall clocks agree.
pub const SKEW_MAX: u64 = 5_000;
/// The milliseconds between two ticks, while the state has entries that expire.
const TICK_INTERVAL: u64 = 10_000;
/// The milliseconds by which one tick may advance the clock.
pub(crate) const STEP_MAX: u64 = 20_000;
/// The key of the status document that carries a tick. It is never stored.
const TICK_KEY: &str = "clock";

/// Returns the time that a majority of `voter_count` voters shows, given the `readings` of those that
/// respond. A single voter confirms nothing.
pub fn agreed_time(mut readings: Vec<Timestamp>, voter_count: usize) -> Option<Timestamp> {
    readings.sort_unstable();
    let majority = (voter_count / 2 + 1).max(2);
    let spread = |group: &&[Timestamp]| group[majority - 1].0 - group[0].0;
    let closest = readings.windows(majority).min_by_key(spread)?;
    (spread(&closest) <= SKEW_MAX).then_some(closest[majority / 2])
}

/// The leader's statement that time has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tick {
    /// The clock's value when the measurement began. A repeated or outdated tick has no effect.
    pub(crate) from: Timestamp,
    /// The measured time in milliseconds.
    pub(crate) elapsed: u64,
}

impl Tick {
    /// Returns the content of the command that carries this tick.
    pub fn changes(self) -> StatusChanges {
        let document = format!("{} {}", self.from.0, self.elapsed);
        StatusChanges {
            term: None,
            documents: vec![(TICK_KEY.to_owned(), Some(document.into()))],
        }
    }

    pub(crate) fn read(changes: &StatusChanges) -> Option<Tick> {
        let [(key, Some(document))] = &changes.documents[..] else {
            return None;
        };
        let text = str::from_utf8(document).ok().filter(|_| key == TICK_KEY)?;
        let (from, elapsed) = text.split_once(' ')?;
        Some(Tick {
            from: Timestamp(from.parse().ok()?),
            elapsed: elapsed.parse().ok()?,
        })
    }
}

/// One node's measurement of the time since the state's clock last changed. Followers measure too, so
/// that frequent elections do not stop the clock.
#[derive(Debug, Default)]
pub struct Stopwatch {
    start: Option<Start>,
}

#[derive(Debug, Clone, Copy)]
struct Start {
    clock: Timestamp,
    uptime: Duration,
    agreed: Option<Timestamp>,
}

impl Stopwatch {
    /// Returns the tick that is due, if any. `uptime` is this node's monotonic time, and `agreed` is
    /// the present [`agreed_time`].
    pub fn poll(
        &mut self,
        state: &State,
        uptime: Duration,
        agreed: Option<Timestamp>,
    ) -> Option<Tick> {
        let Some(clock) = state.running_clock() else {
            self.start = None;
            return None;
        };
        self.start.take_if(|start| start.clock != clock);
        let start = self.start.get_or_insert(Start {
            clock,
            uptime,
            agreed,
        });
        start.agreed = start.agreed.or(agreed);
        let own = uptime.saturating_sub(start.uptime).as_millis();
        let own = u64::try_from(own).unwrap_or(u64::MAX).min(STEP_MAX);
        // A longer time, as after the suspension of all machines, needs a majority.
        let confirmed = agreed.zip(start.agreed).map_or(0, |(now, then)| {
            now.0.saturating_sub(then.plus_millis(2 * SKEW_MAX).0)
        });
        let elapsed = own.max(confirmed);
        (elapsed >= TICK_INTERVAL).then_some(Tick {
            from: clock,
            elapsed,
        })
    }
}
