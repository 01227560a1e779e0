//! Measures scheduling delay with a thread that only sleeps.
//!
//! Raft's timers need CPU time when they fire. If the host starves this process for a large part of
//! an election timeout, a follower starts an election even though its leader is healthy. This
//! metric shows whether the host caused such an election.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::Metrics;

/// The time that the thread sleeps between measurements.
const INTERVAL: Duration = Duration::from_millis(100);
/// The length of a measurement window. The reported gap is the worst one in the current and
/// previous windows.
const WINDOW: Duration = Duration::from_secs(1);

/// The recent wake-up delay of the monitor thread. Clones share the value.
#[derive(Debug, Clone, Default)]
pub struct SchedulingGap {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The worst gaps of the current and the previous window, in nanoseconds.
    current: AtomicU64,
    previous: AtomicU64,
}

impl SchedulingGap {
    /// Returns the worst gap in the last one to two seconds.
    pub fn worst(&self) -> Duration {
        let [current, previous] =
            [&self.shared.current, &self.shared.previous].map(|gap| gap.load(Ordering::Relaxed));
        Duration::from_nanos(current.max(previous))
    }

    fn note(&self, gap: Duration) {
        self.shared.current.fetch_max(
            u64::try_from(gap.as_nanos()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
    }

    fn rotate_window(&self) {
        let ended = self.shared.current.swap(0, Ordering::Relaxed);
        self.shared.previous.store(ended, Ordering::Relaxed);
    }
}

/// A handle to the monitor thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct SchedulingMonitor {
    gap: SchedulingGap,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SchedulingMonitor {
    /// Starts the monitor thread.
    pub fn start(metrics: &Metrics) -> io::Result<SchedulingMonitor> {
        SchedulingMonitor::with_interval(metrics, INTERVAL)
    }

    /// Starts a monitor thread that measures rarely, for a node that takes no part in elections.
    pub fn relaxed(metrics: &Metrics) -> io::Result<SchedulingMonitor> {
        SchedulingMonitor::with_interval(metrics, WINDOW)
    }

    fn with_interval(metrics: &Metrics, interval: Duration) -> io::Result<SchedulingMonitor> {
        let gap = SchedulingGap::default();
        let stop = Arc::new(AtomicBool::new(false));
        let noted = gap.clone();
        let stopped = Arc::clone(&stop);
        let histogram = metrics.scheduling_gap.clone();
        let thread = thread::Builder::new()
            .name("canary".to_owned())
            .spawn(move || {
                let mut window = Instant::now();
                while !stopped.load(Ordering::Relaxed) {
                    let slept = Instant::now();
                    thread::park_timeout(interval);
                    let late = slept.elapsed().saturating_sub(interval);
                    noted.note(late);
                    histogram.observe(late.as_secs_f64());
                    if window.elapsed() >= WINDOW {
                        noted.rotate_window();
                        window = Instant::now();
                    }
                }
            })?;
        Ok(SchedulingMonitor {
            gap,
            stop,
            thread: Some(thread),
        })
    }

    /// Returns a handle to the measured gap.
    pub fn gap(&self) -> SchedulingGap {
        self.gap.clone()
    }
}

impl Drop for SchedulingMonitor {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // The thread cannot panic, and a panic would need no cleanup.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_gap_is_kept_for_a_window_and_then_forgotten() {
        let gap = SchedulingGap::default();
        gap.note(Duration::from_millis(80));
        gap.note(Duration::from_millis(3));
        assert_eq!(gap.worst(), Duration::from_millis(80));
        gap.rotate_window();
        assert_eq!(gap.worst(), Duration::from_millis(80));
        gap.note(Duration::from_millis(5));
        gap.rotate_window();
        assert_eq!(gap.worst(), Duration::from_millis(5));
    }

    #[test]
    fn the_thread_measures_and_stops() {
        let metrics = Metrics::new();
        let monitor = SchedulingMonitor::start(&metrics).unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        while metrics.scheduling_gap.get_sample_count() < 3 {
            assert!(
                Instant::now() < deadline,
                "the monitor thread does not wake up"
            );
            thread::sleep(Duration::from_millis(5));
        }
        drop(monitor);
    }
}
