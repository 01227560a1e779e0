//! Measures a script's CPU time, and stops it at the limit.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The time below which the wall clock stands for the CPU clock, which needs a system call.
const NEGLIGIBLE: Duration = Duration::from_micros(100);
/// The time for which one reading of the CPU clock serves as the start of further steps.
const SAMPLE_LIFETIME: Duration = Duration::from_micros(500);
/// The step of a CPU clock that only counts a scheduler's ticks, as in gVisor.
const TICK: Duration = Duration::from_millis(10);

/// Returns the least CPU time that a thread has used in `elapsed`, between two readings of its clock.
///
/// A reading of whole milliseconds is from a clock that counts ticks. The first of these may have
/// come right after the start.
fn used_between(start: Duration, end: Duration, elapsed: Duration) -> Duration {
    let is_coarse = end.subsec_nanos().is_multiple_of(1_000_000);
    let doubt = if is_coarse { TICK } else { Duration::ZERO };
    end.saturating_sub(start).saturating_sub(doubt).min(elapsed)
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// Returns the thread's CPU time at `now`, or up to [`SAMPLE_LIFETIME`] more.
fn cpu_time_at(now: Instant) -> Duration {
    thread_local!(static SAMPLE: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) });
    match SAMPLE.get() {
        Some((at, time)) if now - at < SAMPLE_LIFETIME => time + (now - at),
        _ => {
            let time = cpu_time();
            SAMPLE.set(Some((now, time)));
            time
        }
    }
}

/// The CPU time that one step may use.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: Duration,
    started: Instant,
    cpu_at_start: Duration,
    /// The earliest time at which the limit can be reached.
    next_check: Cell<Instant>,
    is_spent: Cell<bool>,
}

impl Budget {
    pub(crate) fn new(limit: Duration) -> Budget {
        let started = Instant::now();
        Budget {
            limit,
            started,
            cpu_at_start: cpu_time_at(started),
            next_check: Cell::new(started + limit),
            is_spent: Cell::new(false),
        }
    }

    pub(crate) fn used(&self) -> Duration {
        match self.started.elapsed() {
            elapsed if elapsed < NEGLIGIBLE => elapsed,
            elapsed => used_between(self.cpu_at_start, cpu_time(), elapsed),
        }
    }

    /// Returns true if the limit is reached. The time in which other threads ran does not count.
    pub(crate) fn is_spent(&self) -> bool {
        let now = Instant::now();
        if !self.is_spent.get() && now >= self.next_check.get() {
            match self.limit.checked_sub(self.used()) {
                Some(left) => self.next_check.set(now + left),
                None => self.is_spent.set(true),
            }
        }
        self.is_spent.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tick_of_a_coarse_clock_is_not_a_script_s_time() {
        for (start, end, elapsed, used) in [
            (20_000, 30_000, 150, 0),
            (20_000, 30_000, 25_000, 0),
            (20_000, 50_000, 25_000, 20_000),
            (20_000, 50_000, 12_000, 12_000),
            (20_001, 30_002, 25_000, 10_001),
        ] {
            let [start, end, elapsed, used] =
                [start, end, elapsed, used].map(Duration::from_micros);
            assert_eq!(
                used_between(start, end, elapsed),
                used,
                "{start:?} to {end:?}"
            );
        }
    }
}
