//! A clock that stands still until a test advances it.

use std::cell::{Cell, OnceCell};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::mpsc;

/// The distance to the real time. A runtime starts at the real time, and cannot go back.
const LEAD: Duration = Duration::from_secs(24 * 3_600);
/// The length of a step, unless that would need more than [`STEPS_MAX`].
const STEP: Duration = Duration::from_millis(20);
const STEPS_MAX: u32 = 250;
/// The number of times that a runtime polls its sockets and its tasks before it confirms a step.
const TURNS: usize = 4;

/// The time by which a runtime advances, and a sender that it drops afterwards.
type Step = (Duration, std::sync::mpsc::Sender<()>);

thread_local! {
    static CURRENT: OnceCell<TestClock> = const { OnceCell::new() };
    /// The time that this thread's runtime has reached. It is behind the test's during a step.
    static REACHED: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// The clock of one test, and of the proxies that it starts.
#[derive(Debug, Clone)]
pub struct TestClock(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    start: Instant,
    wall_start: SystemTime,
    elapsed_millis: AtomicU64,
    runtimes: Mutex<Vec<mpsc::Sender<Step>>>,
}

impl TestClock {
    /// Stops the clock of the calling thread, unless it has been stopped before, and returns it.
    pub fn stopped() -> TestClock {
        let new = || {
            TestClock(Arc::new(Shared {
                start: Instant::now() + LEAD,
                wall_start: SystemTime::now(),
                elapsed_millis: AtomicU64::new(0),
                runtimes: Mutex::default(),
            }))
        };
        CURRENT.with(|current| current.get_or_init(new).clone())
    }

    /// Makes the calling thread, which must be new, use this clock.
    pub fn enter(&self) {
        CURRENT.with(|current| current.set(self.clone()).ok());
    }

    pub(crate) fn current() -> Option<TestClock> {
        CURRENT.try_with(|current| current.get().cloned()).ok()?
    }

    /// Returns the time by which the clock has been advanced.
    pub fn elapsed(&self) -> Duration {
        REACHED
            .get()
            .unwrap_or_else(|| Duration::from_millis(self.0.elapsed_millis.load(Ordering::SeqCst)))
    }

    /// Returns the monotonic time.
    pub fn now(&self) -> Instant {
        self.0.start + self.elapsed()
    }

    /// Returns the wall-clock time.
    pub fn wall(&self) -> SystemTime {
        self.0.wall_start + self.elapsed()
    }

    /// Advances the clock by whole milliseconds, and blocks until the due timers have fired.
    pub fn advance(&self, duration: Duration) {
        let step = STEP.max(duration / STEPS_MAX).as_millis() as u64;
        let mut left = duration.as_millis() as u64;
        // Input that has already arrived belongs to the present.
        self.step(0);
        while left > 0 {
            // A tick that fell between two steps would delay all later ones.
            let next = left.min(step - self.0.elapsed_millis.load(Ordering::SeqCst) % step);
            self.step(next);
            left -= next;
        }
    }

    fn step(&self, millis: u64) {
        let mut runtimes = self.0.runtimes.lock();
        self.0.elapsed_millis.fetch_add(millis, Ordering::SeqCst);
        let (pending, confirmed) = std::sync::mpsc::channel();
        let step = (Duration::from_millis(millis), pending);
        runtimes.retain(|runtime| runtime.try_send(step.clone()).is_ok());
        drop(step);
        // A runtime that has ended meanwhile may leave its step in the channel.
        while confirmed.recv_timeout(STEP) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            runtimes.retain(|runtime| !runtime.is_closed());
        }
    }

    /// Makes the calling thread use this clock, and builds a runtime whose timers follow it.
    pub(crate) fn runtime(self, builder: &mut Builder) -> io::Result<LocalRuntime> {
        let runtime = builder
            .start_paused(true)
            .build_local(LocalOptions::default())?;
        // Tokio's paused clock jumps whenever all tasks wait, unless a blocking task is running.
        let (running, ended) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || ended.recv());
        let (sender, mut steps) = mpsc::channel::<Step>(1);
        runtime.spawn_local(async move {
            let _running = running;
            while let Some((duration, _pending)) = steps.recv().await {
                REACHED.set(REACHED.get().map(|time| time + duration));
                tokio::time::advance(duration).await;
                for _ in 0..TURNS {
                    tokio::task::yield_now().await;
                }
            }
        });
        let mut runtimes = self.0.runtimes.lock();
        runtime.block_on(async {
            let lag = self.now() - tokio::time::Instant::now().into_std();
            // Timers count whole milliseconds from the runtime's start.
            let millis = lag.as_nanos().div_ceil(1_000_000) as u64;
            tokio::time::advance(Duration::from_millis(millis)).await;
        });
        runtimes.push(sender);
        REACHED.set(Some(self.elapsed()));
        self.enter();
        Ok(runtime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time;

    #[test]
    fn a_runtime_sees_a_step_together_with_its_timers() {
        let clock = TestClock::stopped();
        let runtime = clock
            .clone()
            .runtime(Builder::new_current_thread().enable_time())
            .unwrap();
        let start = time::now();
        std::thread::scope(|scope| {
            scope.spawn(|| clock.step(20));
            while clock.0.elapsed_millis.load(Ordering::SeqCst) == 0 {
                std::thread::yield_now();
            }
            let early = time::since(start);
            runtime.block_on(async { tokio::time::sleep(STEP).await });
            drop(runtime);
            assert_eq!((early, time::since(start)), (Duration::ZERO, STEP));
        });
    }

    #[test]
    fn the_timer_of_another_thread_fires_exactly_when_the_test_reaches_it() {
        let clock = TestClock::stopped();
        let source = time::ThreadClock::current();
        let (sender, times) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = source.runtime(&mut Builder::new_current_thread()).unwrap();
            runtime.block_on(async {
                let timer = tokio::time::sleep(Duration::from_secs(60));
                sender.send(time::now()).unwrap();
                timer.await;
                sender.send(time::now()).unwrap();
            });
        });
        let start = times.recv().unwrap();
        clock.advance(Duration::from_millis(59_999));
        assert!(times.try_recv().is_err());
        clock.advance(Duration::from_millis(1));
        assert_eq!(times.try_recv(), Ok(start + Duration::from_secs(60)));
    }
}
