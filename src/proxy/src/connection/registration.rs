//! Keeps a connection on its worker's list for as long as its task runs.

use std::rc::Rc;

use super::Downstream;
use super::shedding::STALLED_BYTES;

/// A guard that unregisters a connection or stream from the worker's tick, regardless of how its
/// task ends.
#[derive(Debug)]
pub(super) struct Registration {
    pub(super) connection: Rc<Downstream>,
    id: u64,
}

impl Registration {
    pub(super) fn new(connection: &Rc<Downstream>) -> Registration {
        connection.worker().note_buffered(STALLED_BYTES);
        Registration {
            id: connection.worker().connections.add(Rc::clone(connection)),
            connection: Rc::clone(connection),
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.connection
            .worker()
            .connections
            .remove(self.id, &self.connection);
    }
}
