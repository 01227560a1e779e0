//! Slows down the routes that change all the time, because each change is a revision in the history.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::server::Id;

const WINDOW: Duration = Duration::from_secs(60);
const CHANGES_MAX: u32 = 60;
const DELAY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Busy {
    /// The changes of each route in the current window.
    counts: BTreeMap<Id, u32>,
    window_end: Option<Instant>,
    delayed: BTreeMap<Id, Instant>,
}

impl Busy {
    /// Counts a change, and returns true if it must wait for [`Busy::due`]. A deletion never waits.
    pub(super) fn delays(&mut self, id: &Id, exists: bool, now: Instant) -> bool {
        if self.window_end.is_none_or(|end| now >= end) {
            // A route that exceeded the limit stays slow for another window.
            self.counts
                .retain(|_, count| std::mem::replace(count, CHANGES_MAX) > 2 * CHANGES_MAX);
            self.window_end = Some(now + WINDOW);
        }
        let count = self.counts.entry(id.clone()).or_default();
        *count += 1;
        let is_delayed = exists && *count > CHANGES_MAX;
        if is_delayed {
            self.delayed.entry(id.clone()).or_insert(now + DELAY);
        }
        is_delayed
    }

    pub(super) fn due(&mut self, now: Instant) -> Vec<Id> {
        self.delayed
            .extract_if(.., |_, at| *at <= now)
            .map(|(id, _)| id)
            .collect()
    }
}
