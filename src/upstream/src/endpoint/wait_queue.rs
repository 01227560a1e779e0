//! A first-come, first-served queue of requests that are waiting for a connection.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::sync::oneshot;

/// A queue of requests that are waiting for a `T`.
#[derive(Debug)]
pub(crate) struct WaitQueue<T> {
    places: RefCell<BTreeMap<u64, oneshot::Sender<T>>>,
    next: Cell<u64>,
}

impl<T> Default for WaitQueue<T> {
    fn default() -> WaitQueue<T> {
        WaitQueue {
            places: RefCell::default(),
            next: Cell::new(0),
        }
    }
}

/// A place in the queue, which is released on drop.
#[derive(Debug)]
pub(crate) struct Waiter<T> {
    waiting: Rc<WaitQueue<T>>,
    number: u64,
    /// Receives the value.
    pub(crate) handed: oneshot::Receiver<T>,
}

impl<T> WaitQueue<T> {
    pub(crate) fn wait(self: &Rc<Self>) -> Waiter<T> {
        let (sender, handed) = oneshot::channel();
        let number = self.next.replace(self.next.get() + 1);
        self.places.borrow_mut().insert(number, sender);
        Waiter {
            waiting: Rc::clone(self),
            number,
            handed,
        }
    }

    /// Returns true if no request is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.places.borrow().is_empty()
    }

    /// Hands the value to the oldest waiter. Returns the value if there is no waiter.
    pub(crate) fn hand_over(&self, mut value: T) -> Option<T> {
        while let Some((_, place)) = self.places.borrow_mut().pop_first() {
            value = place.send(value).err()?;
        }
        Some(value)
    }
}

impl<T> Drop for Waiter<T> {
    fn drop(&mut self) {
        self.waiting.places.borrow_mut().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_remaining_waiter_is_served_first() {
        let waiting = Rc::new(WaitQueue::default());
        let [first, mut second, mut third, mut fourth] = [(); 4].map(|()| waiting.wait());
        drop(first);
        assert_eq!(
            (waiting.hand_over('a'), second.handed.try_recv()),
            (None, Ok('a'))
        );
        // The third waiter is still queued but has closed its receiver.
        third.handed.close();
        assert_eq!(
            (waiting.hand_over('b'), fourth.handed.try_recv()),
            (None, Ok('b'))
        );
        assert!(waiting.is_empty());
        assert_eq!(waiting.hand_over('c'), Some('c'));
    }
}
