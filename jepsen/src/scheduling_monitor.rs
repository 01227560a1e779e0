//! Detects scheduling stalls using a thread that sleeps and records late wakeups. During a stall,
//! the host gives the suite no CPU time, so timings from that period reflect the host's load as
//! well as the gateway's performance.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::history::Stall;
use crate::record::Recorder;

/// The duration of each sleep.
const SLEEP: Duration = Duration::from_millis(5);
/// The minimum delay that counts as a stall. It is a quarter of the tightest time limit that any
/// checker enforces.
const STALL_MIN: Duration = Duration::from_millis(50);
/// The maximum number of stalls kept. The shortest are dropped first.
const STALLS_MAX: usize = 1_000;

/// A monitoring thread that runs until it is dropped.
#[derive(Debug)]
pub(crate) struct SchedulingMonitor {
    stalls: Arc<Mutex<Vec<Stall>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SchedulingMonitor {
    /// Starts the thread, which uses the recorder's clock.
    pub(crate) fn start(recorder: &Arc<Recorder>) -> anyhow::Result<SchedulingMonitor> {
        let (stalls, stop): (Arc<Mutex<Vec<Stall>>>, Arc<AtomicBool>) = Default::default();
        let kept = Arc::clone(&stalls);
        let stopped = Arc::clone(&stop);
        let recorder = Arc::clone(recorder);
        let watch = move || {
            let mut before = recorder.elapsed();
            while !stopped.load(Ordering::Relaxed) {
                std::thread::sleep(SLEEP);
                let now = recorder.elapsed();
                note(&kept, before, now);
                before = now;
            }
        };
        let thread = Some(
            std::thread::Builder::new()
                .name("canary".to_owned())
                .spawn(watch)?,
        );
        Ok(SchedulingMonitor {
            stalls,
            stop,
            thread,
        })
    }

    /// Returns the recorded stalls in chronological order.
    pub(crate) fn stalls(&self) -> Vec<Stall> {
        let mut stalls = self
            .stalls
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        stalls.sort_unstable_by_key(|stall| stall.begin);
        stalls
    }
}

impl Drop for SchedulingMonitor {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Ignore the result, because the thread has exited either way.
            let _ = thread.join();
        }
    }
}

fn note(kept: &Mutex<Vec<Stall>>, before: Duration, now: Duration) {
    let late = now.saturating_sub(before + SLEEP);
    if late < STALL_MIN {
        return;
    }
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
    kept.push(Stall {
        begin: nanos(before),
        length: nanos(late),
    });
    if kept.len() > STALLS_MAX
        && let Some(shortest) = (0..kept.len()).min_by_key(|&at| kept[at].length)
    {
        kept.swap_remove(shortest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_longest_late_wakeups_are_kept() {
        let kept = Mutex::default();
        let wake = |at: u64, slept: u64| {
            note(
                &kept,
                Duration::from_millis(at),
                Duration::from_millis(at + slept),
            )
        };
        wake(0, 30);
        assert!(kept.lock().unwrap().is_empty());
        wake(100, 305);
        assert_eq!(
            *kept.lock().unwrap(),
            [Stall {
                begin: 100_000_000,
                length: 300_000_000
            }]
        );
        (0..STALLS_MAX as u64).for_each(|at| wake(1_000 + at * 100, 75));
        let kept = kept.lock().unwrap();
        assert!(kept.len() == STALLS_MAX && kept.iter().any(|stall| stall.length == 300_000_000));
    }
}
