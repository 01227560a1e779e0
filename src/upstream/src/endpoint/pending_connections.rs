//! HTTP/1.1 connections that are being opened, each for one request.
//!
//! A request may get another connection before its own is open. The attempt then continues, and for
//! a short time the next request may take it over, so that a burst of requests does not open
//! unneeded connections. Older attempts are never taken over, because they may be stuck.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raftgate_base::time;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::error::SendFailure;
use crate::http1::Http1;

/// The maximum age at which an attempt can be taken over by another request. The age is also capped
/// at a quarter of the connect timeout.
const TAKEOVER_AGE_MAX: Duration = Duration::from_millis(100);
/// The maximum number of attempts per endpoint that continue without a request.
const SPARE_MAX: usize = 64;

/// The result of a connection attempt.
pub(crate) type Opened = Result<Box<Http1>, SendFailure>;

/// A connection attempt in progress. Dropping it cancels the attempt.
#[derive(Debug)]
pub(crate) struct Opening {
    number: u64,
    begun: Instant,
    pub(crate) opened: oneshot::Receiver<Opened>,
    _task: AbortOnDropHandle<()>,
}

impl Opening {
    /// Records an attempt that just started. `task` sends its result to `opened`, unless the
    /// attempt has become spare by then ([`Spare::remove`]).
    pub(crate) fn new(
        number: u64,
        opened: oneshot::Receiver<Opened>,
        task: JoinHandle<()>,
    ) -> Opening {
        Opening {
            number,
            begun: time::now(),
            opened,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

/// The connection attempts whose requests got another connection.
#[derive(Debug, Default)]
pub(crate) struct Spare {
    next: Cell<u64>,
    openings: RefCell<BTreeMap<u64, Opening>>,
}

impl Spare {
    /// Allocates the number of the next attempt.
    pub(crate) fn number(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }

    /// Takes the newest attempt if it started recently enough.
    pub(crate) fn take(&self, connect_timeout: Duration) -> Option<Opening> {
        let mut openings = self.openings.borrow_mut();
        let last = openings.last_entry()?;
        (time::since(last.get().begun) < TAKEOVER_AGE_MAX.min(connect_timeout / 4))
            .then(|| last.remove())
    }

    /// Keeps an attempt running after its request no longer needs it.
    pub(crate) fn add(&self, opening: Opening) {
        let mut openings = self.openings.borrow_mut();
        openings.insert(opening.number, opening);
        if openings.len() > SPARE_MAX {
            openings.pop_first();
        }
    }

    /// Cancels all attempts.
    pub(crate) fn cancel(&self) {
        self.openings.take();
    }

    /// Removes a finished attempt. Returns true if it was spare.
    pub(crate) fn remove(&self, number: u64) -> bool {
        self.openings.borrow_mut().remove(&number).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unneeded_attempt_is_taken_over_or_cancelled() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let spare = Spare::default();
            let mut ends = Vec::new();
            for _ in 0..=SPARE_MAX {
                let (sender, opened) = oneshot::channel();
                let (alive, end) = oneshot::channel::<()>();
                let task = tokio::task::spawn_local(async move {
                    let _held = (sender, alive);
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
