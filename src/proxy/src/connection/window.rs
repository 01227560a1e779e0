//! Widens the flow-control windows of a connection with streams, within the node's budget for them.

use std::time::Instant;

use raftgate_upstream::{Payer, Window};

use super::Downstream;

/// One window of a connection. It has the protocol's first size until it is widened.
#[derive(Debug, Default)]
pub(super) struct Widening {
    window: Option<Window>,
    /// The tick and the size of the last attempt, which is not repeated before the next tick.
    tried: Option<(Instant, u32)>,
}

impl Widening {
    /// Returns the new size if the window has grown towards `wanted`.
    #[inline]
    pub(super) fn widen(&mut self, connection: &Downstream, wanted: u32) -> Option<u32> {
        if wanted <= self.window.as_ref().map_or(0, Window::bytes) {
            return None;
        }
        let worker = connection.worker();
        let attempt = (worker.now(), wanted);
        if self.tried.replace(attempt) == Some(attempt) {
            return None;
        }
        let window = self.window.get_or_insert_with(|| {
            Window::of(&Payer::of_client(&worker.budgets, connection.peer()))
        });
        window.widen(wanted).then(|| {
            connection.http2.has_wide_window.set(true);
            window.bytes()
        })
    }
}
