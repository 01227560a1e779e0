//! A counting semaphore for connections, whose limit may change at any time. Requests wait in the service's queue,
//! so over HTTP/1.1 a connection waits here only until an idle one has closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

#[derive(Debug, Default)]
pub(super) struct Slots {
    used: AtomicU32,
    waiting: AtomicU32,
    freed: Notify,
}

/// An acquired slot, released on drop.
#[derive(Debug)]
pub(crate) struct Slot(Arc<Slots>);

impl Slots {
    /// Acquires a slot if fewer than `max` are taken, waiting up to `wait_max`.
    pub(super) async fn take(self: &Arc<Self>, max: u32, wait_max: Duration) -> Option<Slot> {
        if let Some(slot) = self.try_take(max) {
            return Some(slot);
        }
        let _waiting = Waiting::begin(self);
        let waiting = async {
            loop {
                let mut freed = std::pin::pin!(self.freed.notified());
                // Register before checking, so that no notification is missed.
                freed.as_mut().enable();
                if let Some(slot) = self.try_take(max) {
                    return slot;
                }
                freed.await;
            }
        };
        timeout(wait_max, waiting).await.ok()
    }

    fn try_take(self: &Arc<Self>, max: u32) -> Option<Slot> {
        let taken = self
            .used
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |used| {
                (used < max).then(|| used + 1)
            });
        taken.ok().map(|_| Slot(Arc::clone(self)))
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.waiting.load(Ordering::Acquire) > 0
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Ordering::AcqRel);
        if self.0.has_waiting() {
            self.0.freed.notify_one();
        }
    }
}

/// A guard that counts a caller as waiting until the guard is dropped.
struct Waiting<'a>(&'a Slots);

impl Waiting<'_> {
    fn begin(slots: &Slots) -> Waiting<'_> {
        slots.waiting.fetch_add(1, Ordering::AcqRel);
        Waiting(slots)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slots_are_limited() {
        let slots = Arc::new(Slots::default());
        let second = Duration::from_secs(1);
        let first = slots.take(1, second).await.unwrap();
        assert!(slots.take(1, second).await.is_none(), "nothing comes free");
        let (served, ()) = tokio::join!(slots.take(1, second), async { drop(first) });
        assert!(
            served.is_some() && slots.take(2, second).await.is_some(),
            "the limit grew"
        );
        drop(served);
        // Every waiter gets a slot eventually.
        let turns = (0..50).map(|_| async { slots.take(3, second).await.map(drop) });
        assert!(join_all(turns).await.iter().all(Option::is_some));
        assert_eq!(
            (
                slots.used.load(Ordering::SeqCst),
                slots.waiting.load(Ordering::SeqCst)
            ),
            (0, 0)
        );
    }
}
