//! Waits for conditions with a deadline.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;

/// How long a test waits for a condition before failing.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The end of a wait. Use it directly if the failure should describe the last attempt.
#[derive(Debug)]
pub struct Deadline {
    start: Instant,
    limit: Duration,
}

impl Default for Deadline {
    fn default() -> Deadline {
        Deadline::after(TIMEOUT)
    }
}

impl Deadline {
    /// Starts a wait of at most `limit`.
    pub fn after(limit: Duration) -> Deadline {
        Deadline {
            start: Instant::now(),
            limit,
        }
    }

    /// Returns true if the time is up.
    pub fn has_passed(&self) -> bool {
        self.interval().is_none()
    }

    /// Returns the pause before the next attempt, or `None` after the deadline. Each attempt adds
    /// load, so a long wait polls less often.
    fn interval(&self) -> Option<Duration> {
        let waited = self.start.elapsed();
        let interval = (waited / 20).clamp(Duration::from_millis(1), Duration::from_millis(100));
        (waited < self.limit).then_some(interval)
    }

    fn interval_or_panic(&self, failure: impl Display) -> Duration {
        self.interval()
            .unwrap_or_else(|| panic!("not within {:?}: {failure}", self.limit))
    }

    /// Sleeps until the next attempt. Returns false after the deadline.
    pub async fn wait(&self) -> bool {
        let Some(interval) = self.interval() else {
            return false;
        };
        tokio::time::sleep(interval).await;
        true
    }

    /// Sleeps until the next attempt. Panics with `failure` after the deadline.
    pub fn pause(&self, failure: impl Display) -> tokio::time::Sleep {
        tokio::time::sleep(self.interval_or_panic(failure))
    }

    /// Works like [`Deadline::pause`], but blocks the thread.
    pub fn pause_thread(&self, failure: impl Display) {
        std::thread::sleep(self.interval_or_panic(failure));
    }
}

/// Polls until there is a value. Returns `None` after `limit`.
pub async fn within<T, F: Future<Output = Option<T>>>(
    limit: Duration,
    mut poll: impl FnMut() -> F,
) -> Option<T> {
    let deadline = Deadline::after(limit);
    loop {
        if let Some(value) = poll().await {
            return Some(value);
        }
        if !deadline.wait().await {
            return None;
        }
    }
}

/// Polls until there is a value. Panics with `description` after [`TIMEOUT`].
pub async fn eventually<T, F: Future<Output = Option<T>>>(
    description: &str,
    poll: impl FnMut() -> F,
) -> T {
    let value = within(TIMEOUT, poll).await;
    value.unwrap_or_else(|| panic!("not within {TIMEOUT:?}: {description}"))
}

/// Waits until `condition` is true. Panics with `description` after [`TIMEOUT`].
pub async fn until(description: &str, mut condition: impl FnMut() -> bool) {
    let poll = || std::future::ready(condition().then_some(()));
    eventually(description, poll).await;
}

/// Works like [`until`], but blocks the thread.
pub fn block_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Deadline::default();
    while !condition() {
        deadline.pause_thread(description);
    }
}
