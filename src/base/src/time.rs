//! The clock of the proxy's threads: the workers and the endpoint monitor.
//!
//! They read the time only here and through Tokio's timers, so that a test can stop and advance
//! it. In the installed program, these functions are those of the standard library.

use std::io;
use std::time::{Duration, Instant, SystemTime};

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

#[cfg(feature = "testing")]
use crate::testing::TestClock;

/// Returns the monotonic time.
#[inline]
pub fn now() -> Instant {
    #[cfg(feature = "testing")]
    if let Some(clock) = TestClock::current() {
        return clock.now();
    }
    tokio::time::Instant::now().into_std()
}

/// Returns the time that has passed since `start`.
#[inline]
pub fn since(start: Instant) -> Duration {
    now().saturating_duration_since(start)
}

/// Returns this machine's wall-clock time. Times for other nodes come from [`crate::clock`].
#[inline]
pub fn wall() -> SystemTime {
    #[cfg(feature = "testing")]
    if let Some(clock) = TestClock::current() {
        return clock.wall();
    }
    SystemTime::now()
}

/// The clock of a thread, for passing it on to a new thread.
#[derive(Debug)]
pub struct ThreadClock {
    #[cfg(feature = "testing")]
    clock: Option<TestClock>,
}

impl ThreadClock {
    /// Returns the clock of the calling thread.
    pub fn current() -> ThreadClock {
        ThreadClock {
            #[cfg(feature = "testing")]
            clock: TestClock::current(),
        }
    }

    /// Builds the runtime of the calling thread, with sockets and with timers on this clock.
    ///
    /// # Errors
    ///
    /// Fails if the process has run out of descriptors.
    pub fn runtime(self, builder: &mut Builder) -> io::Result<LocalRuntime> {
        builder.enable_io().enable_time();
        #[cfg(feature = "testing")]
        if let Some(clock) = self.clock {
            return clock.runtime(builder);
        }
        builder.build_local(LocalOptions::default())
    }
}
