//! The time of a test's gateways. It stands still, so no timeout expires unless the test says so.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};
use raftgate_base::testing::TestClock;
use raftgate_testing::wait::block_until;
use tokio::runtime::{Builder, Runtime};

use crate::worker::TICK;

/// Lets these milliseconds pass.
pub(super) fn pass(millis: u64) {
    TestClock::stopped().advance(Duration::from_millis(millis));
}

/// Lets time pass until `condition` is true.
pub(super) fn pass_until(description: &str, mut condition: impl FnMut() -> bool) {
    block_until(description, || {
        let is_met = condition();
        if !is_met {
            TestClock::stopped().advance(TICK);
        }
        is_met
    });
}

/// Lets time pass while `wait` runs. Whatever must happen in time has to happen before.
pub(super) fn passing<T>(wait: impl FnOnce() -> T) -> T {
    let _running = run_clock();
    wait()
}

/// Lets time pass until the result is dropped.
pub(super) fn run_clock() -> RunningClock {
    let clock = TestClock::stopped();
    let (stop, stopped) = mpsc::sync_channel(0);
    std::thread::spawn(move || {
        // The pace falls to that of the real time, so that a stalled test meets no long timeout.
        let mut pause = Duration::from_millis(1);
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            clock.advance(TICK / 5);
            pause = (pause + pause / 100).min(TICK / 5);
        }
    });
    RunningClock(stop)
}

pub(super) struct RunningClock(mpsc::SyncSender<()>);

impl Drop for RunningClock {
    fn drop(&mut self) {
        let _ = self.0.send(());
    }
}

/// The runtime of QUIC in tests. Like TCP in the kernel, it resends lost packets in real time.
#[derive(Debug)]
pub(crate) struct RealTime;

impl quinn::Runtime for RealTime {
    fn new_timer(&self, due: Instant) -> Pin<Box<dyn AsyncTimer>> {
        static TIMERS: LazyLock<Runtime> = LazyLock::new(|| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).enable_time().build().unwrap()
        });
        let _entered = TIMERS.enter();
        TokioRuntime.new_timer(due)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }
}
