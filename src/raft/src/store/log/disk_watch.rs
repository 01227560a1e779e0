//! Shows other threads how long the log's writer waits for its disk.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::store::delay::Delay;

/// The writer's measurements. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskWatch(Arc<Mutex<Measurements>>);

#[derive(Debug, Default)]
struct Measurements {
    syncs: Delay,
    /// The time of the writer's last progress, unless it is idle.
    busy_since: Option<Instant>,
    #[cfg(test)]
    feigned_stall: Option<Duration>,
}

impl DiskWatch {
    /// Records a sync that has just ended.
    pub(super) fn note_sync(&self, began: Instant) {
        let now = Instant::now();
        let mut measurements = self.0.lock();
        measurements.syncs.note(began, now);
        measurements.busy_since = Some(now);
    }

    pub(super) fn set_busy(&self, is_busy: bool) {
        self.0.lock().busy_since = is_busy.then(Instant::now);
    }

    /// Returns the time for which the writer has been waiting for the disk.
    pub(crate) fn stall(&self) -> Duration {
        #[cfg(test)]
        if let Some(stall) = self.0.lock().feigned_stall {
            return stall;
        }
        self.0
            .lock()
            .busy_since
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    #[cfg(test)]
    pub(crate) fn feign_stall(&self, stall: Duration) {
        self.0.lock().feigned_stall = Some(stall);
    }

    /// Returns the time that a sync is expected to take.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        self.0.lock().syncs.at(now)
    }
}
