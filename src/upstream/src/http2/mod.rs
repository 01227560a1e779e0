//! The pool of HTTP/2 connections to one endpoint. A few connections carry many exchanges.
//!
//! The pool uses h2 directly, because hyper does not expose interim responses. [`connection`] is
//! one connection and its task, and [`exchange`] is a request and its response on one stream.
//!
//! A request acquires a *slot*, which is one stream of a connection. h2 queues an unbounded number
//! of streams beyond the peer's limit, so the pool counts streams itself and opens another
//! connection if all existing connections are full. One of the requests without a slot opens the
//! connection, while the others wait for that connection or for a free slot. A request that needs
//! an unused connection opens its own concurrently. Unless the pool is full, that connection is
//! reserved for the request until the request finishes.

mod connection;
mod exchange;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::time::{Duration, Instant};

use raftgate_base::time;
use tokio::sync::{Mutex, Notify};

pub(super) use self::connection::{Begun, HandshakeError, handshake};
pub(super) use self::exchange::{Exchange, ResponseStream, Unsent};

use super::error::SendFailure;

/// The maximum number of streams per connection, even if the endpoint allows more.
const STREAMS_MAX: u32 = 256;
/// The maximum number of connections to one endpoint.
const CONNECTIONS_MAX: usize = 64;

/// The connections to one endpoint.
#[derive(Debug, Default)]
pub(super) struct Http2Pool {
    connections: RefCell<Vec<Rc<Http2>>>,
    opening: Mutex<()>,
    /// The number of connections that are being opened for a single request each.
    fresh: Cell<usize>,
    freed: Notify,
}

/// One connection.
#[derive(Debug)]
struct Http2 {
    begun: Begun,
    idle_since: Cell<Instant>,
    /// True while the connection is reserved for one request, because the response to that request
    /// may have caused the previous connection to fail.
    is_reserved: Cell<bool>,
}

/// One stream of a connection, held from before the request until the end of the response.
#[derive(Debug)]
pub(crate) struct Slot {
    connection: Rc<Http2>,
    pool: Rc<Http2Pool>,
}

impl Http2Pool {
    /// Returns a free slot, and whether its connection was used before. `open` opens another
    /// connection.
    pub(super) async fn slot<F>(
        self: &Rc<Self>,
        is_fresh: bool,
        open: impl Fn() -> F,
    ) -> Result<(Slot, bool), SendFailure>
    where
        F: Future<Output = Result<Begun, SendFailure>>,
    {
        loop {
            if !is_fresh && let Some(slot) = self.take() {
                return Ok((slot, true));
            }
            if self.is_full() {
                match self.take() {
                    Some(slot) => return Ok((slot, true)),
                    None => self.freed.notified().await,
                }
                continue;
            }
            if is_fresh {
                let opening = Fresh::new(self);
                let begun = open().await?;
                drop(opening);
                return Ok((self.add(begun, true), false));
            }
            let _turn = tokio::select! {
                turn = self.opening.lock() => turn,
                () = self.freed.notified() => continue,
            };
            // The previous holder of the lock may have opened a connection meanwhile.
            if let Some(slot) = self.take() {
                return Ok((slot, true));
            }
            if !self.is_full() {
                return Ok((self.add(open().await?, false), false));
            }
        }
    }

    fn add(self: &Rc<Self>, begun: Begun, is_reserved: bool) -> Slot {
        let connection = Rc::new(Http2 {
            begun,
            idle_since: Cell::new(time::now()),
            is_reserved: Cell::new(is_reserved),
        });
        self.connections.borrow_mut().push(Rc::clone(&connection));
        Slot::new(connection, self)
    }

    /// Closes the connections that were idle for too long, and forgets closed ones.
    pub(super) fn sweep(&self, now: Instant, idle_max: Duration) {
        let is_kept = |connection: &Rc<Http2>| {
            let is_idle = connection.begun.streams() == 0
                && now.saturating_duration_since(connection.idle_since.get()) >= idle_max;
            !is_idle && connection.begun.is_open()
        };
        self.connections.borrow_mut().retain(is_kept);
        self.freed.notify_waiters();
    }

    /// Releases all connections. In-flight exchanges still run to completion.
    pub(super) fn release_all(&self) {
        self.connections.borrow_mut().clear();
        self.freed.notify_waiters();
    }

    fn is_full(&self) -> bool {
        self.connections.borrow().len() + self.fresh.get() >= CONNECTIONS_MAX
    }

    pub(super) fn take(self: &Rc<Self>) -> Option<Slot> {
        self.connections
            .borrow_mut()
            .retain(|connection| connection.begun.is_open());
        let are_shared = self.is_full();
        let has_room = |connection: &&Rc<Http2>| {
            let begun = &connection.begun;
            let is_shared = are_shared || !connection.is_reserved.get();
            is_shared
                && begun.streams() < begun.streams_max().min(STREAMS_MAX as usize)
                && begun.is_read()
        };
        let connections = self.connections.borrow();
        let free = connections
            .iter()
            .filter(has_room)
            .min_by_key(|connection| connection.begun.streams());
        free.map(|connection| Slot::new(Rc::clone(connection), self))
    }
}

/// A connection that is being opened for one request.
struct Fresh<'a>(&'a Http2Pool);

impl Fresh<'_> {
    fn new(pool: &Http2Pool) -> Fresh<'_> {
        pool.fresh.set(pool.fresh.get() + 1);
        Fresh(pool)
    }
}

impl Drop for Fresh<'_> {
    fn drop(&mut self) {
        self.0.fresh.set(self.0.fresh.get() - 1);
        // Either there is a new connection, which is shared if the pool is full, or there is room
        // for another.
        self.0.freed.notify_waiters();
    }
}

impl Slot {
    fn new(connection: Rc<Http2>, pool: &Rc<Http2Pool>) -> Slot {
        connection.begun.add_stream();
        Slot {
            connection,
            pool: Rc::clone(pool),
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if self.connection.begun.remove_stream() == 0 {
            self.connection.idle_since.set(time::now());
            if self.connection.is_reserved.replace(false) {
                // The connection is no longer reserved, so many waiters can use it.
                self.pool.freed.notify_waiters();
            }
        }
        self.pool.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::task::yield_now;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiters_are_woken_when_connections_fail_to_open() {
        let pool = Rc::new(Http2Pool::default());
        let refuse = || async {
            yield_now().await;
            Err(SendFailure::Refused {
                address: "a:1".into(),
            })
        };
        let requests = (0..2 * CONNECTIONS_MAX).map(|_| pool.slot(true, refuse));
        let results = timeout(Duration::from_millis(1), join_all(requests))
            .await
            .expect("all waiters are woken");
        assert!(results.iter().all(Result::is_err));
    }
}
