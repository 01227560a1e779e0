//! Keeps and closes the idle connections of one endpoint.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use raftgate_base::time;
use tokio::task::{spawn_local, yield_now};
use tokio::time::timeout;

use super::{Endpoint, IDLE_MAX, Reuse};
use crate::addresses::Target;
use crate::error::SendFailure;
use crate::http1::{Http1, IdleInput};
use crate::http2::{self, Http2Pool};

/// Connections with the time at which each became idle, oldest first.
pub(super) type IdleConnections = RefCell<VecDeque<(Instant, Box<Http1>)>>;

/// How long connection reuse is suspended after an endpoint sends bytes beyond the end of a
/// response. Such bytes could arrive just after the next request has taken the connection, and be
/// mistaken for the response to that request.
const NO_REUSE_PERIOD: Duration = Duration::from_secs(60);

/// The maximum idle time at an endpoint that is marked or has no weight. Its backend may be waiting for its
/// connections to close, but sticky sessions may also still use them.
const UNWEIGHTED_IDLE_MAX: Duration = Duration::from_secs(2);

/// The shortest idle time after which a close counts as the backend's timeout.
const TIMEOUT_MIN: Duration = Duration::from_millis(1800);
/// The time by which the gateway closes earlier than that. A sweep may notice a close a second late, and
/// may be a second late with its own.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(2300);
/// The time for which a backend's timeout is remembered. The close may only have been a restart.
const TIMEOUT_MEMORY: Duration = Duration::from_secs(600);

/// Returns the idle time after which the gateway closes a connection, so that it precedes the backend's `timeout`.
fn limit_below(timeout: Duration) -> Duration {
    let limit = timeout.saturating_sub(TIMEOUT_MARGIN);
    limit.clamp(Duration::from_millis(800), IDLE_MAX)
}

impl Endpoint {
    /// Learns the backend's idle timeout from a connection that it has closed. A POST that is sent at the
    /// moment of such a close fails, because it cannot be repeated.
    #[cold]
    fn note_idle_close(&self, since: Instant, now: Instant) {
        let idle_time = now.saturating_duration_since(since);
        if idle_time >= TIMEOUT_MIN {
            let limit = limit_below(idle_time);
            self.idle_limit.set(Some((limit, now + TIMEOUT_MEMORY)));
        }
    }

    /// Returns true if the endpoint is a Unix socket that the node's file no longer allows.
    pub(super) fn is_forbidden(&self) -> bool {
        matches!(&self.target, Target::Socket(socket) if !socket.is_allowed())
    }

    /// Drops the connections that were idle for too long or were closed by the backend.
    pub(crate) fn sweep(&self, now: Instant, has_weight: bool) {
        let idle_max = if has_weight {
            IDLE_MAX
        } else {
            UNWEIGHTED_IDLE_MAX
        };
        if self.is_forbidden() {
            // Busy connections must not return to the pool either.
            self.distrusted_since.set(Some(now));
            self.release_all();
        }
        let mut idle = self.idle.borrow_mut();
        let before = idle.len();
        let learned = self.idle_limit.get().filter(|(_, end)| now < *end);
        let limit = learned.map_or(idle_max, |(limit, _)| limit.min(idle_max));
        let is_usable = |since: Instant, connection: &mut Http1| {
            let is_open = connection.listen() == IdleInput::Nothing;
            if !is_open {
                self.note_idle_close(since, now);
            }
            let announced = connection.idle_timeout().map_or(IDLE_MAX, limit_below);
            is_open && now.duration_since(since) < limit.min(announced)
        };
        idle.retain_mut(|(since, connection)| is_usable(*since, connection));
        self.budget.remove(before - idle.len());
        self.retain_bound(is_usable);
        self.for_each_pool(|pool| pool.sweep(now, idle_max));
    }

    /// Removes the endpoint from use. Idle connections close now, and busy ones when their requests
    /// finish.
    pub(crate) fn retire(&self) {
        self.is_retired.set(true);
        self.release_all();
    }

    fn release_all(&self) {
        self.budget.remove(self.idle.take().len());
        self.budget.remove(self.bound.take().len());
        self.for_each_pool(|pool| pool.release_all());
    }

    /// Closes the idle connections if a request is waiting because of `maxConnections`.
    pub(crate) fn make_room(&self) {
        if self.is_crowded() {
            self.close_all_idle();
        }
    }

    pub(crate) fn close_all_idle(&self) {
        while self.oldest().is_some() {
            self.close_oldest();
        }
        self.for_each_pool(|pool| pool.sweep(time::now(), Duration::ZERO));
    }

    /// Closes the connections that no request uses, including those that are still being opened.
    pub(super) fn close_unused(&self) {
        self.close_all_idle();
        self.spare.cancel();
        self.drained.notify_waiters();
    }

    /// Returns a stream of a connection in `pool`, which opens one if necessary.
    pub(super) async fn http2_slot(
        self: &Rc<Self>,
        pool: &Rc<Http2Pool>,
        connect_timeout: Duration,
        reuse: Reuse,
    ) -> Result<http2::Slot, SendFailure> {
        let open = || Rc::clone(self).open_http2(connect_timeout);
        let slot = timeout(connect_timeout, pool.slot(reuse == Reuse::No, open)).await;
        let slot = slot.unwrap_or_else(|_| {
            if self.is_crowded() {
                return Err(SendFailure::ConnectionLimit {
                    address: self.label.clone(),
                });
            }
            self.give_up(connect_timeout);
            Err(self.not_in_time())
        });
        Ok(slot?.0)
    }

    pub(super) fn take_idle(&self) -> Option<Box<Http1>> {
        loop {
            // Reuse the most recently returned connection first.
            let (since, mut connection) = self.idle.borrow_mut().pop_back()?;
            self.budget.remove(1);
            match connection.listen() {
                IdleInput::Nothing => return Some(connection),
                // Extra bytes are suspicious only if they arrive right after a response, because
                // some backends send a 408 before they close an idle connection.
                IdleInput::Bytes if since == self.budget.now() => self.distrust(),
                IdleInput::Bytes | IdleInput::End => self.note_idle_close(since, self.budget.now()),
            }
        }
    }

    /// Ends the exchange on `connection`, and returns it to the pool if it can be reused.
    pub(crate) fn take_back(self: &Rc<Self>, mut connection: Box<Http1>) {
        if connection.has_extra_bytes() {
            self.distrust();
        }
        if connection.end() {
            self.keep(connection);
        }
    }

    /// Hands `connection` to a waiting request, or stores it for the next one.
    pub(crate) fn keep(self: &Rc<Self>, mut connection: Box<Http1>) {
        if connection.binding.is_some() {
            return self.keep_bound(connection);
        }
        if self.waiting.is_empty() {
            return self.set_aside(connection);
        }
        let endpoint = Rc::clone(self);
        spawn_local(async move {
            // Yield so that the runtime polls for I/O and notices any bytes that followed the last
            // response.
            yield_now().await;
            match connection.listen() {
                IdleInput::Nothing if endpoint.is_distrusted() => connection.spare_port(),
                IdleInput::Nothing => endpoint
                    .waiting
                    .hand_over(connection)
                    .into_iter()
                    .for_each(|unneeded| endpoint.set_aside(unneeded)),
                IdleInput::Bytes => endpoint.distrust(),
                IdleInput::End => {}
            }
        });
    }

    /// Stops reusing connections to this endpoint for [`NO_REUSE_PERIOD`].
    pub(super) fn distrust(&self) {
        if !self.is_distrusted() {
            tracing::warn!(service = %self.connects.service, endpoint = %self.label, "received \
                bytes after the end of a response; suspending connection reuse for one minute");
        }
        self.distrusted_since.set(Some(self.budget.now()));
        let idle = std::mem::take(&mut *self.idle.borrow_mut());
        self.budget.remove(idle.len());
    }

    pub(super) fn is_distrusted(&self) -> bool {
        self.distrusted_since.get().is_some_and(|since| {
            self.budget.now().saturating_duration_since(since) < NO_REUSE_PERIOD
        })
    }

    pub(super) fn set_aside(&self, connection: Box<Http1>) {
        if self.is_distrusted() {
            return connection.spare_port();
        }
        if self.is_retired.get() || self.is_crowded() {
            return;
        }
        if self.budget.is_full(self.idle.borrow().len()) {
            self.close_oldest_of(&self.idle);
        }
        self.budget.add();
        self.idle
            .borrow_mut()
            .push_back((self.budget.now(), connection));
    }

    /// Returns the time when the oldest idle connection became idle, and the list that has it.
    fn oldest_list(&self) -> Option<(Instant, &IdleConnections)> {
        let lists = [&self.idle, &self.bound].into_iter();
        let oldest = lists.filter_map(|list| Some((list.borrow().front()?.0, list)));
        oldest.min_by_key(|(since, _)| *since)
    }

    /// Returns the time when the oldest idle connection became idle.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.oldest_list().map(|(since, _)| since)
    }

    /// Closes the oldest idle connection, whether it is shared or bound.
    pub(crate) fn close_oldest(&self) {
        if let Some((_, list)) = self.oldest_list() {
            self.close_oldest_of(list);
        }
    }

    pub(super) fn close_oldest_of(&self, list: &IdleConnections) {
        if let Some((_, connection)) = list.borrow_mut().pop_front() {
            // If every request opens a new connection, one connection per request is also closed
            // here, so avoid leaving sockets in `TIME_WAIT`.
            connection.spare_port();
            self.budget.remove(1);
        }
    }
}
