//! Runs one exchange on an HTTP/2 stream, and sends the response as fast as the client reads it.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, EXPECT, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, request};
use http_body::Body;
use raftgate_upstream::wire::Sending;
use raftgate_upstream::{ClientBody, GoAhead, StreamBody};
use tokio::time::timeout;

use super::super::streams::{
    RESET_AFTER, clear, complete, linger, note_cancelled, run_exchange, while_draining,
};
use super::super::{Downstream, Phase};
use super::blocks::Findings;
use super::tunnel_stream::TunnelStream;
use crate::exchange::respond::body::BodyError;

/// The number of headers that the gateway usually adds to a request.
const ADDED_HEADERS: usize = 7;
/// The number of recent header values that a worker keeps, and their maximum size.
const RECENT_VALUES: usize = 127;
const RECENT_BYTES_MAX: usize = 512;

/// Serves one request. Returns the stream if it becomes a tunnel.
#[expect(
    clippy::manual_async_fn,
    reason = "an async fn would copy the request once more"
)]
pub(super) fn serve(
    stream: Rc<Downstream>,
    request: Request<RecvStream>,
    reply: SendResponse<Bytes>,
    findings: Rc<Findings>,
) -> impl Future<Output = Option<TunnelStream>> {
    async move {
        let reply = Rc::new(Reply {
            sender: RefCell::new(reply),
            has_begun: Cell::new(false),
        });
        let begun = stream.worker().now();
        let is_head = request.method() == Method::HEAD;
        let (mut head, receiving) = request.into_parts();
        // This fails only for a request that has too many headers anyway.
        let _ = head.headers.try_reserve(ADDED_HEADERS);
        // The data after CONNECT belongs to the tunnel and is not a body.
        let (body, receiving) = match head.method == Method::CONNECT {
            true => (ClientBody::Empty, Some(receiving)),
            false => (
                body_of(&head, receiving, &reply, Rc::clone(&findings)),
                None,
            ),
        };
        let remainder = body.stream().map(StreamBody::remainder);
        let response = {
            let mut exchanging = pin!(run_exchange(
                Rc::clone(&stream),
                Request::from_parts(head, body)
            ));
            let response = reply.unless_reset(&stream, exchanging.as_mut()).await;
            if response.is_none() {
                if note_cancelled(&stream, begun) {
                    findings.note_cancelled();
                }
                if stream.phase.get() == Phase::Exchange {
                    linger(exchanging).await;
                }
            }
            response?
        };
        let (mut head, body) = response.into_parts();
        complete(&mut head.headers);
        let has_tunnel = stream.exchange.tunnel.borrow().is_some();
        if has_tunnel {
            let sending = reply.begin(Response::from_parts(head, ()), false)?;
            return receiving.map(|receiving| TunnelStream::new(sending, receiving));
        }
        if let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream()) {
            head.headers
                .entry(CONTENT_LENGTH)
                .or_insert_with(|| HeaderValue::from(length));
        }
        let is_whole = is_head || body.is_end_stream();
        let sending = reply.begin(Response::from_parts(head, ()), is_whole)?;
        let mut remainder = remainder.filter(|remainder| !remainder.is_empty());
        let sent = match &mut remainder {
            _ if is_whole => {
                drop(body);
                Ok(())
            }
            None => Sending::new(sending, body, reason_of).await,
            Some(remainder) => {
                Box::pin(while_draining(
                    Sending::new(sending, body, reason_of),
                    remainder,
                ))
                .await
            }
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "stream ended before its response was complete");
            return None;
        }
        if let Some(mut remainder) = remainder.filter(|remainder| !remainder.is_empty()) {
            stream.enter(Phase::Ending);
            // Boxed because this path is rare. Dropping `remainder` resets the stream unless the
            // request has ended.
            let _ = Box::pin(timeout(RESET_AFTER, remainder.discard())).await;
        }
        None
    }
}

/// Returns the body of a request. If the client expects a 100 (Continue) response, it is sent when
/// the body is first read.
fn body_of(
    head: &request::Parts,
    receiving: RecvStream,
    reply: &Rc<Reply>,
    findings: Rc<Findings>,
) -> ClientBody {
    if receiving.is_end_stream() {
        return ClientBody::Empty;
    }
    let reply = head.headers.contains_key(EXPECT).then(|| Rc::clone(reply));
    let go_ahead = reply.map(|reply| GoAhead::new(move || reply.go_ahead()));
    let stream = receiving.stream_id().as_u32();
    let are_malformed = Box::new(move || findings.take_trailers(stream));
    ClientBody::Http2(StreamBody::new(
        receiving,
        &head.headers,
        go_ahead,
        are_malformed,
    ))
}

/// The sending side of a stream, used until the response headers are sent.
#[derive(Debug)]
struct Reply {
    sender: RefCell<SendResponse<Bytes>>,
    has_begun: Cell<bool>,
}

impl Reply {
    /// Returns the output of `future`, or `None` if the client resets the stream. Sends the interim
    /// responses that the future queues.
    async fn unless_reset<F: Future>(
        &self,
        stream: &Downstream,
        mut future: Pin<&mut F>,
    ) -> Option<F::Output> {
        poll_fn(|cx| {
            let polled = future.as_mut().poll(cx);
            for mut interim in stream.exchange.interim.take() {
                clear(interim.headers_mut());
                self.send_interim(interim);
            }
            match polled {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending => self.sender.borrow_mut().poll_reset(cx).map(|_| None),
            }
        })
        .await
    }

    /// Sends 100 (Continue), unless the final response has started.
    fn go_ahead(&self) {
        if self.has_begun.get() {
            return;
        }
        let mut head = Response::new(());
        *head.status_mut() = StatusCode::CONTINUE;
        self.send_interim(head);
    }

    fn send_interim(&self, mut head: Response<()>) {
        detach(head.headers_mut());
        if let Err(error) = self.sender.borrow_mut().send_informational(head) {
            tracing::debug!(%error, "could not send an interim response");
        }
    }

    /// Sends the response headers. Returns `None` if the stream is closed.
    fn begin(&self, mut head: Response<()>, is_whole: bool) -> Option<SendStream<Bytes>> {
        detach(head.headers_mut());
        self.has_begun.set(true);
        let mut sender = self.sender.borrow_mut();
        match sender.send_response(head, is_whole) {
            Ok(sending) => Some(sending),
            Err(error) => {
                tracing::debug!(%error, "could not send the response headers");
                sender.send_reset(Reason::INTERNAL_ERROR);
                None
            }
        }
    }
}

/// Returns the reset code for a truncated body, preferring the backend's HTTP/2 error code if there
/// is one. `NO_ERROR` is not forwarded, because it would make the body look complete.
fn reason_of(error: &BodyError) -> Reason {
    let mut cause = error.source();
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            return error
                .reason()
                .filter(|reason| *reason != Reason::NO_ERROR)
                .unwrap_or(Reason::INTERNAL_ERROR);
        }
        cause = error.source();
    }
    Reason::INTERNAL_ERROR
}

/// Copies the values that h2 may keep in the connection's HPACK table. Each would otherwise keep the whole
/// buffer into which its response was read. Most values recur, so responses share their copies.
fn detach(headers: &mut HeaderMap) {
    thread_local! {
        static RECENT: RefCell<Vec<Option<HeaderValue>>> = RefCell::new(vec![None; RECENT_VALUES]);
    }
    RECENT.with_borrow_mut(|recent| {
        for (name, value) in headers.iter_mut() {
            if name == CONTENT_LENGTH || value.is_sensitive() {
                continue;
            }
            let bytes = value.as_bytes();
            let slot = &mut recent[(name.as_str().len() * 31 + bytes.len()) % RECENT_VALUES];
            if let Some(copy) = slot.as_ref().filter(|copy| copy.as_bytes() == bytes) {
                *value = copy.clone();
            } else if let Ok(copy) = HeaderValue::from_bytes(bytes) {
                if bytes.len() <= RECENT_BYTES_MAX && name != SET_COOKIE {
                    *slot = Some(copy.clone());
                }
                *value = copy;
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_values_are_shared_and_cookies_never() {
        let sent = |name, value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            detach(&mut headers);
            assert_eq!(headers[name], value);
            headers
        };
        for (name, second, is_shared) in [
            ("etag", "a", true),
            ("etag", "b", false),
            ("set-cookie", "a", false),
        ] {
            let both = [sent(name, "a"), sent(name, second)];
            assert_eq!(
                std::ptr::eq(both[0][name].as_bytes(), both[1][name].as_bytes()),
                is_shared
            );
        }
    }

    #[tokio::test]
    async fn an_idle_connection_does_not_keep_the_buffer_of_a_response() {
        let (near, far) = tokio::io::duplex(4096);
        let (mut client, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let request = Request::get("http://a.example/").body(()).unwrap();
        let (response, _) = client.send_request(request, true).unwrap();
        let mut server = h2::server::handshake(far).await.unwrap();
        let (_, sender) = server.accept().await.unwrap().unwrap();
        let reply = Reply {
            sender: RefCell::new(sender),
            has_begun: Cell::new(false),
        };

        let buffer = Bytes::from(b"nginx, and the rest of a response".to_vec());
        let value = HeaderValue::from_maybe_shared(buffer.slice(..5)).unwrap();
        let head = Response::builder().header("server", value).body(());
        reply.begin(head.unwrap(), true).unwrap();
        tokio::select! {
            response = response => assert_eq!(response.unwrap().headers()["server"], "nginx"),
            _ = server.accept() => panic!("the connection has ended"),
        }
        assert!(buffer.is_unique());
    }
}
