//! Limits how many tests run nodes concurrently, because nodes miss deadlines on an overloaded
//! machine.

use std::cell::RefCell;
use std::sync::{Arc, Condvar, Mutex, Weak};

/// The share of the machine that a test needs, in eighths.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    /// One node, or nodes that are idle most of the time.
    Light = 1,
    Cluster = 2,
    /// Nodes under constant writes and requests.
    Busy = 3,
    /// A flood or a timing-sensitive test. Only one light test may run alongside it.
    Alone = 7,
}

const CAPACITY: usize = 8;

static USED: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

thread_local! {
    /// The turn held by the test on this thread, if it has a cluster.
    static OWN_TURN: RefCell<Weak<Turn>> = const { RefCell::new(Weak::new()) };
}

/// A test's permit to run clusters. All clusters of one test share it.
pub(crate) struct Turn(Load);

impl Turn {
    pub(crate) fn take(load: Load) -> Arc<Turn> {
        if let Some(turn) = OWN_TURN.with_borrow(Weak::upgrade) {
            return turn;
        }
        *RELEASED
            .wait_while(USED.lock().unwrap(), |used| {
                *used + load as usize > CAPACITY
            })
            .unwrap() += load as usize;
        let turn = Arc::new(Turn(load));
        OWN_TURN.set(Arc::downgrade(&turn));
        turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *USED.lock().unwrap() -= self.0 as usize;
        RELEASED.notify_all();
    }
}
