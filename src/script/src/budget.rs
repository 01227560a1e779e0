//! Measures a script's CPU time, and stops it at the limit.
//!
//! The kernel's share does not count towards the limit. It is spent on page faults, whose cost
//! depends on the machine and on the allocator's history, and can exceed a millisecond per MiB.

use std::cell::Cell;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use rustix::time::{ClockId, clock_gettime};

/// The time below which the wall clock stands for the CPU clock, which needs a system call.
const NEGLIGIBLE: Duration = Duration::from_micros(100);
/// The time for which one reading of the CPU clock serves as the start of further steps.
const SAMPLE_LIFETIME: Duration = Duration::from_micros(500);
/// The step of a CPU clock that only counts a scheduler's ticks, as in gVisor.
const TICK: Duration = Duration::from_millis(10);
/// The multiple of its limit that a script can use together with the kernel.
const TOTAL_FACTOR_MAX: u32 = 10;
/// The time that a call or an iteration costs under test.
const CHECK_COST: Duration = Duration::from_nanos(400);

/// Returns the least CPU time that a thread has used in `elapsed`, between two readings of its clock.
///
/// A reading of whole milliseconds is from a clock that counts ticks. The first of these may have
/// come right after the start.
fn used_between(start: Duration, end: Duration, elapsed: Duration) -> Duration {
    let is_coarse = end.subsec_nanos().is_multiple_of(1_000_000);
    let doubt = if is_coarse { TICK } else { Duration::ZERO };
    end.saturating_sub(start).saturating_sub(doubt).min(elapsed)
}

/// The CPU time of a thread or a step.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) total: Duration,
    kernel: Duration,
}

impl Usage {
    fn of_thread() -> Usage {
        // This call comes first, because it brings the kernel's figures up to date.
        let total = clock_gettime(ClockId::ThreadCPUTime);
        let micros = getrusage(UsageWho::RUSAGE_THREAD)
            .map_or(0, |usage| usage.system_time().num_microseconds());
        Usage {
            total: total.try_into().unwrap_or_default(),
            kernel: Duration::from_micros(micros.unsigned_abs()),
        }
    }

    /// Returns the thread's usage at `now`, or up to [`SAMPLE_LIFETIME`] more.
    fn of_thread_at(now: Instant) -> Usage {
        thread_local!(static SAMPLE: Cell<Option<(Instant, Usage)>> = const { Cell::new(None) });
        match SAMPLE.get() {
            Some((at, usage)) if now - at < SAMPLE_LIFETIME => Usage {
                total: usage.total + (now - at),
                ..usage
            },
            _ => {
                let usage = Usage::of_thread();
                SAMPLE.set(Some((now, usage)));
                usage
            }
        }
    }

    /// Returns the time that counts towards the limit.
    pub(crate) fn charged(self) -> Duration {
        self.total
            .saturating_sub(self.kernel)
            .max(self.total / TOTAL_FACTOR_MAX)
    }
}

thread_local! {
    /// The clock under test, which each check of a budget advances by [`CHECK_COST`].
    static CHECKED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The reading of a clock at the start of a step.
#[derive(Debug, Clone, Copy)]
enum Start {
    Real(Instant, Usage),
    Counted(Duration),
}

/// The CPU time that one step may use.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: Duration,
    start: Start,
    /// The earliest time at which the limit can be reached.
    next_check: Cell<Instant>,
    is_spent: Cell<bool>,
}

impl Budget {
    pub(crate) fn new(limit: Duration) -> Budget {
        let mut budget = Budget::real(limit);
        if raftgate_base::testing::is_active() {
            budget.start = Start::Counted(CHECKED.get());
        }
        budget
    }

    fn real(limit: Duration) -> Budget {
        let now = Instant::now();
        Budget {
            limit,
            start: Start::Real(now, Usage::of_thread_at(now)),
            next_check: Cell::new(now + limit),
            is_spent: Cell::new(false),
        }
    }

    pub(crate) fn used(&self) -> Usage {
        let without_kernel = |total| Usage {
            total,
            kernel: Duration::ZERO,
        };
        let (elapsed, start) = match self.start {
            Start::Real(at, usage) => (at.elapsed(), usage),
            Start::Counted(start) => return without_kernel(CHECKED.get() - start),
        };
        if elapsed < NEGLIGIBLE {
            return without_kernel(elapsed);
        }
        let end = Usage::of_thread();
        Usage {
            total: used_between(start.total, end.total, elapsed),
            kernel: end.kernel.saturating_sub(start.kernel),
        }
    }

    /// Returns true if the limit is reached. The time in which other threads ran does not count.
    pub(crate) fn is_spent(&self) -> bool {
        if let Start::Counted(_) = self.start {
            CHECKED.set(CHECKED.get() + CHECK_COST);
            return self.used().charged() > self.limit;
        }
        let now = Instant::now();
        if !self.is_spent.get() && now >= self.next_check.get() {
            match self.limit.checked_sub(self.used().charged()) {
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
    fn the_kernels_time_is_free_up_to_a_bound() {
        for (total, kernel, charged) in [(30, 0, 30), (30, 25, 5), (200, 199, 20), (10, 12, 1)] {
            let [total, kernel, charged] = [total, kernel, charged].map(Duration::from_millis);
            assert_eq!(Usage { total, kernel }.charged(), charged);
        }
    }

    #[test]
    fn the_real_clock_ends_a_loop_and_tells_page_faults_apart() {
        let budget = Budget::real(TICK);
        assert!((0..u32::MAX).any(|_| budget.is_spent()));
        assert!(budget.used().total >= TICK);

        let budget = Budget::real(TICK);
        assert!((0..100).any(|_| {
            std::hint::black_box(vec![1_u8; 40 << 20]);
            let used = budget.used();
            used.charged() + TICK < used.total
        }));
    }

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
