//! HTTP/1.1 connections that are being opened, each for one request.
//!
//! A request may get another connection before its own is open. Its own continues to open, and for a moment the next request may
//! take it over, so that a burst of requests does not open connections that nobody needs. No request waits for an older attempt,
//! which may hang.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::upstream::error::SendFailure;
use crate::upstream::http1::Http1;

/// How long one may be under way that a request takes over, or a quarter of the time that there is.
const YOUNG_MAX: Duration = Duration::from_millis(100);
/// Those of an endpoint that go on without a request.
const SPARE_MAX: usize = 64;

/// What becomes of one.
pub(crate) type Opened = Result<Box<Http1>, SendFailure>;

/// A connection that is being opened. Dropping it gives it up.
#[derive(Debug)]
pub(crate) struct Opening {
    number: u64,
    begun: Instant,
    pub(crate) opened: oneshot::Receiver<Opened>,
    _task: AbortOnDropHandle<()>,
}

impl Opening {
    /// One that began just now. `task` opens it and tells `opened`, unless it is nobody's by then ([`Spare::remove`]).
    pub(crate) fn new(
        number: u64,
        opened: oneshot::Receiver<Opened>,
        task: JoinHandle<()>,
    ) -> Opening {
        Opening {
            number,
            begun: Instant::now(),
            opened,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

/// Those whose requests got another connection.
#[derive(Debug, Default)]
pub(crate) struct Spare {
    next: Cell<u64>,
    openings: RefCell<BTreeMap<u64, Opening>>,
}

impl Spare {
    /// The number of the next one.
    pub(crate) fn number(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }

    /// The last one that began, if that was just now.
    pub(crate) fn take(&self, connect_timeout: Duration) -> Option<Opening> {
        let mut openings = self.openings.borrow_mut();
        let last = openings.last_entry()?;
        (last.get().begun.elapsed() < YOUNG_MAX.min(connect_timeout / 4)).then(|| last.remove())
    }

    /// Lets one go on whose request needs it no more.
    pub(crate) fn add(&self, opening: Opening) {
        let mut openings = self.openings.borrow_mut();
        openings.insert(opening.number, opening);
        if openings.len() > SPARE_MAX {
            openings.pop_first();
        }
    }

    /// Whether the one of this number was nobody's. It is at its end.
    pub(crate) fn remove(&self, number: u64) -> bool {
        self.openings.borrow_mut().remove(&number).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_that_is_no_more_needed_is_taken_over_or_given_up() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let spare = Spare::default();
            let mut ends = Vec::new();
            for _ in 0..=SPARE_MAX {
                let (told, opened) = oneshot::channel();
                let (alive, end) = oneshot::channel::<()>();
                let task = tokio::task::spawn_local(async move {
                    let _held = (told, alive);
                    std::future::pending::<()>().await;
                });
                spare.add(Opening::new(spare.number(), opened, task));
                ends.push(end);
            }
            assert!(
                spare.take(Duration::ZERO).is_none(),
                "one that has no time left"
            );
            assert!(ends.remove(0).await.is_err(), "the oldest is given up");
            assert_eq!(
                (spare.remove(0), spare.remove(1), spare.remove(1)),
                (false, true, false)
            );
        });
    }
}
