//! Tracks what each connection to the admin API is doing: it is closed if it is idle for too long, or to make room for a new one.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body::{Frame, SizeHint};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

/// From the start of a connection to its first call.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// From the end of an answer to the end of the next request's head. Also the idle time of a connection.
pub(crate) const NEXT_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// One in so many gives way at once: to look for them takes a look at all.
const SHARE_DISMISSED: usize = 16;

/// What one connection does.
#[derive(Debug)]
pub(crate) struct Activity {
    calls: Mutex<Calls>,
    dismissed: Notify,
}

#[derive(Debug)]
struct Calls {
    under_way: usize,
    /// Those of them whose client is to take what it was given.
    waiting: usize,
    /// When any of this changed last.
    since: Instant,
    has_any_come: bool,
    is_dismissed: bool,
}

/// A call under way, until it is dropped.
#[derive(Debug)]
pub(crate) struct ActiveCall {
    activity: Arc<Activity>,
    is_waiting: bool,
}

/// What answers a call, which is under way as long.
#[derive(Debug)]
pub(crate) struct TrackedBody {
    body: Body,
    call: ActiveCall,
}

/// The connections of one listener.
#[derive(Debug, Default)]
pub(crate) struct Connections(Vec<Weak<Activity>>);

impl Connections {
    /// One more.
    pub(crate) fn join(&mut self) -> Arc<Activity> {
        self.0.retain(|activity| activity.strong_count() > 0);
        let calls = Calls {
            under_way: 0,
            waiting: 0,
            since: Instant::now(),
            has_any_come: false,
            is_dismissed: false,
        };
        let activity = Arc::new(Activity {
            calls: Mutex::new(calls),
            dismissed: Notify::new(),
        });
        self.0.push(Arc::downgrade(&activity));
        activity
    }

    /// Dismisses some of those that are idle, the longest first. Gives their number.
    pub(crate) fn close_idle(&mut self) -> usize {
        let present: Vec<_> = self.0.iter().filter_map(Weak::upgrade).collect();
        let mut idle: Vec<_> = present
            .iter()
            .filter_map(|activity| Some((activity.calls().idle_since()?, activity)))
            .collect();
        idle.sort_unstable_by_key(|(since, _)| *since);
        idle.truncate(present.len().div_ceil(SHARE_DISMISSED));
        for (_, activity) in &idle {
            activity.calls().is_dismissed = true;
            activity.dismissed.notify_one();
        }
        idle.len()
    }
}

impl Calls {
    /// Since when the connection has been idle, unless it is dismissed already: without a call, or with none but those whose clients have taken nothing for as
    /// long as a connection may be without.
    fn idle_since(&self) -> Option<Instant> {
        let is_stuck =
            || self.waiting == self.under_way && self.since.elapsed() >= NEXT_CALL_TIMEOUT;
        (!self.is_dismissed && (self.under_way == 0 || is_stuck())).then_some(self.since)
    }

    /// When the next call is to be there.
    fn due(&self) -> Instant {
        self.since
            + if self.has_any_come {
                NEXT_CALL_TIMEOUT
            } else {
                FIRST_CALL_TIMEOUT
            }
    }
}

impl Activity {
    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A call begins.
    pub(crate) fn begin(self: &Arc<Self>) -> ActiveCall {
        let mut calls = self.calls();
        calls.under_way = calls.under_way + 1;
        calls.since = Instant::now();
        calls.has_any_come = true;
        ActiveCall {
            activity: Arc::clone(self),
            is_waiting: false,
        }
    }

    /// The connection is ready for its first call: its handshake, if it has one, is over.
    pub(crate) fn is_ready(&self) {
        self.calls().since = Instant::now();
    }

    /// Done once no call came for too long; whether any ever came.
    pub(crate) async fn idle(&self) -> bool {
        loop {
            let (under_way, due, has_any_come) = {
                let calls = self.calls();
                (calls.under_way, calls.due(), calls.has_any_come)
            };
            match under_way {
                0 if due <= Instant::now() => return has_any_come,
                0 => sleep_until(due).await,
                _ => sleep(NEXT_CALL_TIMEOUT).await,
            }
        }
    }

    /// Done once the connection is to give way.
    pub(crate) async fn dismissed(&self) {
        self.dismissed.notified().await;
    }
}

impl ActiveCall {
    /// Notes whether the client is to take what it was given.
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
        calls.under_way = calls.under_way - 1;
        calls.since = Instant::now();
    }
}

impl TrackedBody {
    /// Answers `call`.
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
        // Nobody asks for more before the client took what there was.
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
    async fn who_is_idle_the_longest_gives_way_first_and_who_calls_stays() {
        let mut crowd = Connections::default();
        let mut all = Vec::new();
        for _ in 0..33 {
            all.push(crowd.join());
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        // The first calls still, the second did so a moment ago.
        let calling = all[0].begin();
        drop(all[1].begin());
        assert_eq!(crowd.close_idle(), 3);
        let gone: Vec<_> = (0..33).filter(|number| is_gone(&all[*number])).collect();
        assert_eq!(gone, [2, 3, 4]);
        let four: Vec<_> = all.into_iter().take(4).collect();
        // The others were told already.
        for expected in [1, 0] {
            assert_eq!(crowd.close_idle(), expected);
            assert_eq!(
                four.iter().map(is_gone).collect::<Vec<_>>(),
                [false, expected == 1, false, false]
            );
        }
        drop(calling);
    }

    #[tokio::test(start_paused = true)]
    async fn who_takes_no_answer_gives_way_after_a_while_and_who_watches_stays() {
        let mut crowd = Connections::default();
        let taking_nothing = crowd.join();
        let watching = crowd.join();
        let mut answer = TrackedBody::new(Body::from("ok"), taking_nothing.begin());
        assert!(answer.frame().await.is_some());
        let nothing_yet = futures_util::stream::pending::<Result<Bytes, std::io::Error>>();
        let mut watch = TrackedBody::new(Body::from_stream(nothing_yet), watching.begin());
        assert!(watch.frame().now_or_never().is_none());
        for expected in [0, 1, 0] {
            assert_eq!(
                (
                    crowd.close_idle(),
                    is_gone(&taking_nothing),
                    is_gone(&watching)
                ),
                (expected, expected == 1, false)
            );
            tokio::time::advance(NEXT_CALL_TIMEOUT).await;
        }
    }
}
