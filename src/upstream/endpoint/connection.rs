//! What a request goes over, and how it is sent.

use std::future::{Future, poll_fn};
use std::mem;
use std::rc::Rc;
use std::task::Poll;

use futures_util::future::Either;
use http::uri::Scheme;
use http::{Request, Response, StatusCode};

use super::Endpoint;
use super::response_body::UpstreamBody;
use crate::upstream::body::RequestBody;
use crate::upstream::error::{ExchangeError, SendError};
use crate::upstream::http1::Http1;
use crate::upstream::http2::{Exchange, Slot, Unsent};

/// By what it speaks.
#[derive(Debug)]
pub(crate) enum Channel {
    Http1(Box<Http1>),
    Http2(Slot),
}

/// A connection to an endpoint, or a stream of one. Dropping it closes it.
#[derive(Debug)]
pub struct Connection(pub(crate) Channel);

impl Connection {
    /// Whether a request that failed before an answer began comes back, as long as its body is there from its first byte. Over HTTP/2 it
    /// does only if nothing of it went out.
    pub fn gives_back(&self) -> bool {
        matches!(self.0, Channel::Http1(_))
    }

    /// Sends `request` and waits for the head of the answer, without a deadline of its own. `inform` takes the interim answers that come before
    /// (RFC 9110 15.2), but for 100, which asks for the body.
    pub fn send(
        self,
        endpoint: &Rc<Endpoint>,
        request: Box<Request<RequestBody>>,
        inform: impl FnMut(Response<()>),
    ) -> impl Future<Output = Result<Response<UpstreamBody>, SendError>> {
        // Handed over before anything is waited for, so that what waits does not hold the request too.
        match self.0 {
            Channel::Http1(mut connection) => {
                connection.begin(request);
                Either::Left(answer_of_http1(connection, Rc::clone(endpoint), inform))
            }
            Channel::Http2(slot) => {
                let scheme = if endpoint.is_secured() {
                    Scheme::HTTPS
                } else {
                    Scheme::HTTP
                };
                let begun = Exchange::begin(slot, *request, scheme);
                // Boxed: each request over HTTP/1.1 would hold it as well.
                Either::Right(Box::pin(answer_of_http2(
                    begun,
                    Rc::clone(endpoint),
                    inform,
                )))
            }
        }
    }
}

/// Waits for the head of an answer over HTTP/2.
async fn answer_of_http2(
    begun: Result<Exchange, Box<Unsent>>,
    endpoint: Rc<Endpoint>,
    inform: impl FnMut(Response<()>),
) -> Result<Response<UpstreamBody>, SendError> {
    let exchange = match begun {
        Ok(exchange) => exchange,
        Err(unsent) => {
            return Err(endpoint.failed(
                ExchangeError::Http2(unsent.source),
                unsent.request.map(Box::new),
                true,
            ));
        }
    };
    exchange
        .head(inform)
        .await
        .map(|response| response.map(UpstreamBody::of_http2))
        .map_err(|error| endpoint.failed(error, None, false))
}

/// Sends what began, and waits for the head of its answer.
///
/// It is sent one turn later than it might: what else came with it is read first, and then all of it goes out in one run. To send each
/// request between two reads gives a backend on the same machine the time to fall asleep, and to wake it costs a microsecond or two. One
/// with a body goes out at once: bodies that wait for each other leave the processor's cache before they are sent, which costs more.
async fn answer_of_http1(
    mut connection: Box<Http1>,
    endpoint: Rc<Endpoint>,
    mut inform: impl FnMut(Response<()>),
) -> Result<Response<UpstreamBody>, SendError> {
    let mut is_next_turn = connection.has_body();
    let answered = poll_fn(|cx| {
        if !mem::replace(&mut is_next_turn, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        connection.poll_head(cx, &mut inform)
    });
    match answered.await {
        Ok(response) => {
            let is_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
            Ok(response.map(|()| UpstreamBody::of_http1(connection, endpoint, is_switched)))
        }
        Err(error) => {
            let is_unsent = connection.is_unsent();
            let request = connection.take_request();
            let is_reused = connection.is_reused();
            Err(SendError {
                is_reused,
                ..endpoint.failed(ExchangeError::Http1(error), request, is_unsent)
            })
        }
    }
}

#[cfg(test)]
impl Connection {
    /// Ends an exchange that never began.
    pub(crate) fn give_back(self, endpoint: &Rc<Endpoint>) {
        let Channel::Http1(connection) = self.0 else {
            return;
        };
        endpoint.keep(connection);
    }

    /// Waits until the other side has closed or said something.
    pub(crate) async fn gone(&mut self) {
        let Channel::Http1(connection) = &mut self.0 else {
            return;
        };
        while connection.listen() == crate::upstream::http1::Heard::Nothing {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }
}
