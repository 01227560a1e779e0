//! Tracks the activity of admin API connections, so that idle ones can be closed after a timeout or
//! to make room for new ones.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body::{Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

/// The time allowed for the first call to arrive on a new connection.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed between the end of a response and the end of the next request's headers. This
/// is also the idle timeout.
pub(crate) const NEXT_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Each scan evicts up to `1 / EVICTION_DIVISOR` of the connections. Eviction is batched because a
/// scan has to visit every connection.
const EVICTION_DIVISOR: usize = 16;

/// The activity of one connection.
#[derive(Debug)]
pub(crate) struct Activity {
    calls: Mutex<Calls>,
    dismissed: Notify,
}

#[derive(Debug)]
struct Calls {
    in_flight: usize,
    /// The number of in-flight calls that are waiting for the client to read.
    waiting: usize,
    /// The time of the last change to these counts.
    since: Instant,
    has_had_call: bool,
    is_dismissed: bool,
}

/// A guard that counts a call as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct ActiveCall {
    activity: Arc<Activity>,
    is_waiting: bool,
}

/// A response body that keeps its call in flight until the body is dropped.
#[derive(Debug)]
pub(crate) struct TrackedBody {
    body: Body,
    call: ActiveCall,
}

/// The connections of one listener.
#[derive(Debug, Default)]
pub(crate) struct Connections(Vec<Weak<Activity>>);

impl Connections {
    /// Registers a new connection.
    pub(crate) fn join(&mut self) -> Arc<Activity> {
        self.0.retain(|activity| activity.strong_count() > 0);
        let calls = Calls {
            in_flight: 0,
            waiting: 0,
            since: Instant::now(),
            has_had_call: false,
            is_dismissed: false,
        };
        let activity = Arc::new(Activity {
            calls: Mutex::new(calls),
            dismissed: Notify::new(),
        });
        self.0.push(Arc::downgrade(&activity));
        activity
    }

    /// Evicts a batch of idle connections, starting with the longest idle, and returns the number
    /// evicted.
    pub(crate) fn close_idle(&mut self) -> usize {
        let present: Vec<_> = self.0.iter().filter_map(Weak::upgrade).collect();
        let mut idle: Vec<_> = present
            .iter()
            .filter_map(|activity| Some((activity.calls().idle_since()?, activity)))
            .collect();
        idle.sort_unstable_by_key(|(since, _)| *since);
        idle.truncate(present.len().div_ceil(EVICTION_DIVISOR));
        for (_, activity) in &idle {
            activity.calls().is_dismissed = true;
            activity.dismissed.notify_one();
        }
        idle.len()
    }
}

impl Calls {
    /// Returns the time at which the connection became idle, or `None` if it is busy or already
    /// evicted. A connection is idle if it has no calls, or if all its calls have been blocked on a
    /// stalled client for the entire idle timeout.
    fn idle_since(&self) -> Option<Instant> {
        let is_stuck =
            || self.waiting == self.in_flight && self.since.elapsed() >= NEXT_CALL_TIMEOUT;
        (!self.is_dismissed && (self.in_flight == 0 || is_stuck())).then_some(self.since)
    }

    /// Returns the deadline for the next call.
    fn due(&self) -> Instant {
        self.since
            + if self.has_had_call {
                NEXT_CALL_TIMEOUT
            } else {
                FIRST_CALL_TIMEOUT
            }
    }
}

impl Activity {
    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock()
    }

    /// Records the start of a call.
    pub(crate) fn begin(self: &Arc<Self>) -> ActiveCall {
        let mut calls = self.calls();
        calls.in_flight += 1;
        calls.since = Instant::now();
        calls.has_had_call = true;
        ActiveCall {
            activity: Arc::clone(self),
            is_waiting: false,
        }
    }

    /// Restarts the timeout for the first call, after the TLS handshake has completed.
    pub(crate) fn is_ready(&self) {
        self.calls().since = Instant::now();
    }

    /// Waits until the connection has been idle for too long. Returns true if the connection has
    /// handled at least one call.
    pub(crate) async fn idle(&self) -> bool {
        loop {
            let (in_flight, due, has_had_call) = {
                let calls = self.calls();
                (calls.in_flight, calls.due(), calls.has_had_call)
            };
            match in_flight {
                0 if due <= Instant::now() => return has_had_call,
                0 => sleep_until(due).await,
                _ => sleep(NEXT_CALL_TIMEOUT).await,
            }
        }
    }

    /// Waits until the connection is evicted.
    pub(crate) async fn dismissed(&self) {
        self.dismissed.notified().await;
    }
}

impl ActiveCall {
    /// Records whether the call is waiting for the client to read.
    fn set_waiting(&mut self, is_waiting: bool) {
        if std::mem::replace(&mut self.is_waiting, is_waiting) != is_waiting {
            let mut calls = self.activity.calls();
            calls.waiting = if is_waiting {
                calls.waiting + 1
            } else {
                calls.waiting - 1
            };
            calls.since = Instant::now();
        }
    }
}

impl Drop for ActiveCall {
    fn drop(&mut self) {
        self.set_waiting(false);
        let mut calls = self.activity.calls();
        calls.in_flight -= 1;
        calls.since = Instant::now();
    }
}

impl TrackedBody {
    /// Wraps the response body of `call`.
    pub(crate) fn new(body: Body, call: ActiveCall) -> TrackedBody {
        TrackedBody { body, call }
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // The body is only polled after the client has accepted the previous frame.
        self.call.set_waiting(false);
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        self.call
            .set_waiting(matches!(polled, Poll::Ready(Some(_))));
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::BodyExt as _;

    use super::*;

    fn is_gone(activity: &Arc<Activity>) -> bool {
        activity.dismissed().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_connection_is_evicted_first_and_busy_ones_stay() {
        let mut connections = Connections::default();
        let mut all = Vec::new();
        for _ in 0..33 {
            all.push(connections.join());
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        // The first connection has a call in flight, and the second has just finished one.
        let calling = all[0].begin();
        drop(all[1].begin());
        assert_eq!(connections.close_idle(), 3);
        let gone: Vec<_> = (0..33).filter(|number| is_gone(&all[*number])).collect();
        assert_eq!(gone, [2, 3, 4]);
        let four: Vec<_> = all.into_iter().take(4).collect();
        // The other connections have already been evicted.
        for expected in [1, 0] {
            assert_eq!(connections.close_idle(), expected);
            assert_eq!(
                four.iter().map(is_gone).collect::<Vec<_>>(),
                [false, expected == 1, false, false]
            );
        }
        drop(calling);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_reading_is_evicted_but_a_watch_is_not() {
        let mut connections = Connections::default();
        let stalled = connections.join();
        let watching = connections.join();
        let mut response = TrackedBody::new(Body::from("ok"), stalled.begin());
        assert!(response.frame().await.is_some());
        let nothing_yet = futures_util::stream::pending::<Result<Bytes, std::io::Error>>();
        let mut watch = TrackedBody::new(Body::from_stream(nothing_yet), watching.begin());
        assert!(watch.frame().now_or_never().is_none());
        for expected in [0, 1, 0] {
            assert_eq!(
                (
                    connections.close_idle(),
                    is_gone(&stalled),
                    is_gone(&watching)
                ),
                (expected, expected == 1, false)
            );
            tokio::time::advance(NEXT_CALL_TIMEOUT).await;
        }
    }
}
