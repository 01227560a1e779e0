//! One HTTP/2 connection to an endpoint, and the task that drives it.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{FutureExt as _, LocalBoxFuture};
use h2::client::{Builder, Connection, SendRequest};
use h2::{Ping, PingPong};
use raftgate_base::stream::LocalStream;
use raftgate_base::time;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::STREAMS_MAX;
use crate::wire::Http2Io;

/// The flow-control window of one response.
const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
/// The round trip from which an endpoint gets a larger window.
const DISTANT: Duration = Duration::from_millis(16);
/// The part of the round trip for which a distant endpoint gets that window once, which allows 21 MB/s.
const MILLIS_PER_WINDOW: u128 = 3;
const WINDOW_FACTOR_MAX: u128 = 64;
/// The flow-control window of a connection. It is large enough for all streams, so that a stalled
/// client cannot block other clients' responses.
const CONNECTION_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES * STREAMS_MAX;
/// The budget for small DATA frames that clients have not read yet. Each frame costs 256 bytes
/// minus its length, so the budget allows about 270,000 frames (40 MiB). If it is exceeded, h2
/// closes the connection and all its streams.
const SMALL_FRAMES_MAX: usize = 64 * 1024 * 1024;
/// The maximum number of bytes buffered per request body.
const SEND_BUFFER_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a response's headers.
const HEADER_BYTES_MAX: u32 = 64 * 1024;
/// The number of recently reset streams that are remembered, so that frames still in flight to them
/// are ignored.
const RESET_STREAMS_MAX: usize = STREAMS_MAX as usize;
/// How long a connection may be silent after a request before it is pinged. This is also the ping
/// timeout.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// How long an endpoint that has stopped reading continues to get new requests.
const BACKED_UP_MAX: Duration = Duration::from_secs(1);
/// The minimum interval between pings on a connection without other traffic. gRPC servers close a
/// connection that is pinged more than once every five minutes.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(6 * 60);
/// The time in which a connection that is no longer needed must close. An endpoint that has stopped reading would
/// otherwise keep it open.
const CLOSING_TIME: Duration = Duration::from_secs(1);
/// The placeholder for the stream limit until the endpoint's settings arrive. No real limit has
/// this value.
const UNKNOWN: usize = (1 << 31) - 3;

/// An established connection that accepts requests. Its task ends once this handle and all
/// exchanges are dropped.
#[derive(Debug)]
pub(crate) struct Begun {
    sender: RefCell<SendRequest<Bytes>>,
    state: Rc<State>,
    /// A sender whose drop starts the [`CLOSING_TIME`].
    _needed: oneshot::Sender<()>,
}

/// The state shared by a connection and its task.
#[derive(Debug)]
struct State {
    /// The number of exchanges in flight.
    streams: Cell<usize>,
    /// True if an exchange has started since the endpoint last sent anything, even if that exchange
    /// was later cancelled.
    is_response_due: Cell<bool>,
    /// The endpoint's concurrent-stream limit, once it is known.
    streams_max: Cell<usize>,
    /// The time when pending output started to back up because the endpoint was not accepting it.
    backed_up_since: Cell<Option<Instant>>,
}

impl Begun {
    pub(super) fn streams(&self) -> usize {
        self.state.streams.get()
    }

    pub(super) fn streams_max(&self) -> usize {
        self.state.streams_max.get()
    }

    pub(super) fn add_stream(&self) {
        self.state.streams.set(self.state.streams.get() + 1);
        self.state.is_response_due.set(true);
    }

    /// Removes a stream and returns the number that remain.
    pub(super) fn remove_stream(&self) -> usize {
        let left = self.state.streams.get() - 1;
        self.state.streams.set(left);
        left
    }

    /// Returns true if the endpoint is reading its input. If it has stalled, cancelled requests
    /// accumulate in h2, so the connection gets no new requests.
    pub(super) fn is_read(&self) -> bool {
        self.state
            .backed_up_since
            .get()
            .is_none_or(|since| time::since(since) < BACKED_UP_MAX)
    }

    /// Returns true if the connection can accept another request.
    pub(super) fn is_open(&self) -> bool {
        self.check().is_ok()
    }

    /// Returns a sender for one request, or an error if the connection no longer accepts requests.
    pub(super) fn sender(&self) -> Result<SendRequest<Bytes>, h2::Error> {
        self.check()?;
        Ok(self.sender.borrow().clone())
    }

    fn check(&self) -> Result<(), h2::Error> {
        match self
            .sender
            .borrow_mut()
            .poll_ready(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(checked) => checked,
            // This sender never sends a request itself, so it has no pending request to wait for.
            Poll::Pending => Ok(()),
        }
    }
}

/// The reason why the HTTP/2 handshake failed.
#[derive(Debug)]
pub(crate) enum HandshakeError {
    /// The connection failed.
    Failed {
        /// The error reported by h2.
        source: h2::Error,
        /// The underlying read error, if any.
        read: Option<io::Error>,
    },
    /// The connection ended before the endpoint sent anything.
    Ended,
}

/// Performs the HTTP/2 handshake and waits for the endpoint's settings. Until they arrive the
/// stream limit is unknown, and h2 would queue excess streams behind each other.
///
/// The future is boxed, because it would otherwise be compiled again in each crate that sends requests.
pub(crate) fn handshake(io: LocalStream) -> LocalBoxFuture<'static, Result<Begun, HandshakeError>> {
    Box::pin(begin(io, SILENCE_MAX))
}

async fn begin<I>(io: I, silence_max: Duration) -> Result<Begun, HandshakeError>
where
    I: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let outbox = Http2Io::new(io, 0);
    let failed = |source| HandshakeError::Failed {
        source,
        read: outbox.take_read_error(),
    };
    let mut builder = Builder::new();
    builder
        .enable_push(false)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    builder
        .max_send_buffer_size(SEND_BUFFER_BYTES_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_max_send_streams(UNKNOWN);
    // Frames for a stream that h2 has forgotten cause a reset. Such resets must not count towards
    // any limit, or clients that disconnect could close a connection that other clients share.
    builder
        .max_concurrent_reset_streams(RESET_STREAMS_MAX)
        .max_local_error_reset_streams(None);
    builder.data_frame_budget(SMALL_FRAMES_MAX);
    let (sender, mut connection) = builder.handshake(outbox.clone()).await.map_err(failed)?;
    let state = Rc::new(State {
        streams: Cell::new(0),
        is_response_due: Cell::new(false),
        streams_max: Cell::new(UNKNOWN),
        backed_up_since: Cell::new(None),
    });
    let pings = connection.ping_pong();
    let (settings_sender, settings_receiver) = oneshot::channel();
    let driver = Driver {
        connection,
        outbox: outbox.clone(),
        state: Rc::clone(&state),
        settings_sender: Some(settings_sender),
        started: time::now(),
        window_factor: 1,
    };
    let watched = (outbox.clone(), Rc::clone(&state));
    let (needed, released) = oneshot::channel();
    tokio::task::spawn_local(async move {
        let (outbox, state) = watched;
        // Biased, so that if the connection ended for a known reason, that reason is logged instead
        // of a ping timeout.
        tokio::select! {
            biased;
            () = driver => {}
            () = released.then(|_| sleep(CLOSING_TIME)) => {}
            () = silence(pings, &outbox, &state, silence_max) =>
                tracing::debug!("an endpoint is not responding to keepalive PINGs"),
        }
    });
    match settings_receiver.await {
        Ok(Ok(())) => Ok(Begun {
            sender: RefCell::new(sender),
            state,
            _needed: needed,
        }),
        Ok(Err(error)) => Err(failed(error)),
        Err(_) => Err(HandshakeError::Ended),
    }
}

fn window_factor(round_trip: Duration) -> u32 {
    if round_trip < DISTANT {
        return 1;
    }
    (round_trip.as_millis() / MILLIS_PER_WINDOW).min(WINDOW_FACTOR_MAX) as u32
}

/// The future that reads and writes a connection until it ends.
struct Driver<I: AsyncRead + AsyncWrite + Unpin> {
    connection: Connection<Http2Io<I>, Bytes>,
    outbox: Http2Io<I>,
    state: Rc<State>,
    /// Notifies the handshake when the endpoint's settings arrive.
    settings_sender: Option<oneshot::Sender<Result<(), h2::Error>>>,
    started: Instant,
    /// The factor by which the windows still have to grow.
    window_factor: u32,
}

impl<I: AsyncRead + AsyncWrite + Unpin> Future for Driver<I> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        this.outbox.begin_turn();
        let polled = Pin::new(&mut this.connection).poll(cx);
        this.state
            .streams_max
            .set(this.connection.max_concurrent_send_streams());
        if this.state.streams_max.get() != UNKNOWN
            && let Some(settings_sender) = this.settings_sender.take()
        {
            // The receiver is gone if the handshake timed out.
            let _ = settings_sender.send(Ok(()));
            this.window_factor = window_factor(time::since(this.started));
        }
        // This fails until the endpoint has acknowledged the first settings.
        if this.window_factor > 1
            && polled.is_pending()
            && this
                .connection
                .set_initial_window_size(this.window_factor * STREAM_WINDOW_BYTES)
                .is_ok()
        {
            this.connection
                .set_target_window_size(this.window_factor * CONNECTION_WINDOW_BYTES);
            this.window_factor = 1;
            cx.waker().wake_by_ref();
        }
        let sent = this.outbox.poll_send(cx);
        let backed_up_since = this.state.backed_up_since.take();
        this.state.backed_up_since.set(
            sent.is_pending()
                .then(|| backed_up_since.unwrap_or_else(time::now)),
        );
        let is_broken = matches!(sent, Poll::Ready(Err(_)));
        match polled {
            Poll::Pending if !is_broken => return Poll::Pending,
            Poll::Ready(Err(error)) => match this.settings_sender.take() {
                Some(settings_sender) => drop(settings_sender.send(Err(error))),
                None => tracing::debug!(%error, "connection to an endpoint ended"),
            },
            Poll::Ready(Ok(())) | Poll::Pending => {}
        }
        Poll::Ready(())
    }
}

/// Returns when an endpoint with an outstanding request has gone silent and also fails to
/// acknowledge a ping.
async fn silence<I: AsyncWrite + Unpin>(
    mut pings: Option<PingPong>,
    outbox: &Http2Io<I>,
    state: &State,
    silence_max: Duration,
) {
    // The time of the last acknowledged ping, if the endpoint has sent nothing else since.
    let mut last_pong: Option<Instant> = None;
    loop {
        sleep(silence_max).await;
        if outbox.take_heard() {
            last_pong = None;
            state.is_response_due.set(false);
            continue;
        }
        let has_recent_pong =
            last_pong.is_some_and(|since| time::since(since) < IDLE_PING_INTERVAL);
        let is_due = state.is_response_due.get() || (state.streams.get() > 0 && !has_recent_pong);
        let Some(pings) = pings.as_mut().filter(|_| is_due) else {
            continue;
        };
        if timeout(silence_max, pings.ping(Ping::opaque()))
            .await
            .is_err()
        {
            return;
        }
        // The acknowledgement itself does not count as traffic.
        outbox.take_heard();
        last_pong = Some(time::now());
        state.is_response_due.set(false);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use http::{Request, Response};
    use tokio::io::DuplexStream;
    use tokio::task::{LocalSet, spawn_local};

    use super::*;

    const SILENCE: Duration = Duration::from_millis(60);

    /// Runs a test in a `LocalSet`, with a timeout.
    async fn locally(test: impl Future<Output = ()>) {
        LocalSet::new()
            .run_until(timeout(SILENCE_MAX, test))
            .await
            .expect("the test timed out");
    }

    /// Runs an endpoint that responds after `delay`. If `stops_reading`, it reads nothing until
    /// then.
    async fn serve(io: DuplexStream, delay: Duration, stops_reading: bool) {
        let mut connection = h2::server::handshake(io).await.unwrap();
        let (_, mut reply) = connection.accept().await.unwrap().unwrap();
        if stops_reading {
            sleep(delay).await;
        } else {
            let _ = timeout(delay, poll_fn(|cx| connection.poll_closed(cx))).await;
        }
        let _ = reply.send_response(Response::new(()), true);
        poll_fn(|cx| connection.poll_closed(cx)).await.ok();
    }

    /// Returns true if a request succeeds when the endpoint takes five times the allowed silence to
    /// respond.
    async fn gets_response(stops_reading: bool) -> bool {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        spawn_local(serve(theirs, 5 * SILENCE, stops_reading));
        let begun = begin(ours, SILENCE).await.unwrap();
        begun.add_stream();
        let request = Request::get("http://a.example/").body(()).unwrap();
        let (response, _) = begun.sender().unwrap().send_request(request, true).unwrap();
        let has_response = response.await.is_ok();
        assert_eq!(begun.is_open(), has_response);
        has_response
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_endpoint_is_pinged_and_dropped_if_it_does_not_reply() {
        locally(async {
            assert!(gets_response(false).await, "it answered each ping");
            assert!(!gets_response(true).await, "it said nothing");
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_endpoint_is_dropped_even_if_all_exchanges_are_cancelled() {
        locally(async {
            let (ours, theirs) = tokio::io::duplex(64 * 1024);
            spawn_local(serve(theirs, 100 * SILENCE, true));
            let begun = begin(ours, SILENCE).await.unwrap();
            let cancelling = async {
                while begun.is_open() {
                    begun.add_stream();
                    let request = Request::get("http://a.example/").body(()).unwrap();
                    drop(begun.sender().unwrap().send_request(request, true).unwrap());
                    begun.remove_stream();
                    sleep(SILENCE / 4).await;
                }
            };
            timeout(50 * SILENCE, cancelling)
                .await
                .expect("the connection was never closed");
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn an_endpoint_gets_no_requests_while_it_does_not_read() {
        locally(async {
            let (ours, theirs) = tokio::io::duplex(1024);
            let (go_on, waiting) = oneshot::channel::<()>();
            spawn_local(async move {
                let mut connection = h2::server::handshake(theirs).await.unwrap();
                let first = connection.accept().await;
                waiting.await.unwrap();
                while let Some(Ok(next)) = connection.accept().await {
                    drop(next);
                }
                drop(first);
            });
            let begun = begin(ours, SILENCE_MAX).await.unwrap();
            // The values differ, so that HPACK cannot compress them by reference.
            let long = |number| format!("{number}").repeat(1000);
            let request = |number| {
                Request::get("http://a.example/")
                    .header("x-long", long(number))
                    .body(())
                    .unwrap()
            };
            let send = |number| {
                begun
                    .sender()
                    .unwrap()
                    .send_request(request(number), true)
                    .unwrap()
            };
            let requests: Vec<_> = (0..9).map(send).collect();
            assert!(begun.is_read(), "the grace period was skipped");
            let changes_to = async |is_read| {
                while begun.is_read() != is_read {
                    sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(10 * BACKED_UP_MAX, changes_to(false))
                .await
                .expect("the connection still gets requests");
            assert!(begun.is_open());
            go_on.send(()).unwrap();
            timeout(10 * BACKED_UP_MAX, changes_to(true))
                .await
                .expect("the connection never gets requests again");
            drop(requests);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn an_unused_connection_is_closed_although_the_endpoint_does_not_read() {
        locally(async {
            let (ours, theirs) = tokio::io::duplex(1024);
            spawn_local(serve(theirs, 100 * SILENCE_MAX, true));
            let begun = begin(ours, SILENCE_MAX).await.unwrap();
            for number in 0..9 {
                let request = Request::get("http://a.example/")
                    .header("x-long", number.to_string().repeat(1000))
                    .body(())
                    .unwrap();
                let stream = begun.sender().unwrap().send_request(request, true).unwrap();
                sleep(SILENCE).await;
                drop(stream);
            }
            let state = Rc::downgrade(&begun.state);
            assert!(begun.state.backed_up_since.get().is_some());
            drop(begun);
            sleep(2 * CLOSING_TIME).await;
            assert_eq!(state.strong_count(), 0, "its task has ended");
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn an_unused_connection_is_closed() {
        locally(async {
            let (ours, theirs) = tokio::io::duplex(64 * 1024);
            let serving = spawn_local(async move {
                h2::server::handshake(theirs)
                    .await
                    .unwrap()
                    .accept()
                    .await
                    .is_none()
            });
            drop(begin(ours, SILENCE_MAX).await.unwrap());
            assert!(timeout(SILENCE_MAX, serving).await.unwrap().unwrap());
        })
        .await;
    }
}
