//! Sends a request over an HTTP/1.1 connection or an HTTP/2 stream.

use std::future::{Future, poll_fn};
use std::mem;
use std::rc::{Rc, Weak};
use std::task::Poll;

use futures_util::future::Either;
use http::uri::Scheme;
use http::{Request, Response, StatusCode};

use super::Endpoint;
use super::lingering::{Awaiting, Claims};
use super::logins::{Binding, Logins, binds_connection, logs_connection_in};
use super::response_body::UpstreamBody;
use crate::body::RequestBody;
use crate::error::{ExchangeError, SendError};
use crate::http1::{Http1, Http1Error};

use crate::http2::{Exchange, Slot, Unsent};

thread_local! {
    /// Has one further reference for each HTTP/1.1 request of this worker that awaits its response.
    static AWAITING: Rc<()> = Rc::new(());
}

/// The transport of a request, by protocol.
#[derive(Debug)]
pub(crate) enum Channel {
    Http1(Box<Http1>),
    Http2(Slot),
}

/// A connection to an endpoint, or one stream of an HTTP/2 connection. It is closed on drop.
#[derive(Debug)]
pub struct Connection(pub(crate) Channel);

impl Connection {
    /// Returns true if a request that fails before the response starts is returned to the caller,
    /// provided that its body can be replayed. HTTP/2 returns a request only if none of it was
    /// sent.
    pub fn gives_back(&self) -> bool {
        matches!(self.0, Channel::Http1(_))
    }

    /// Sends `request` and waits for the response headers, without a timeout. `inform` receives the
    /// interim responses (RFC 9110 §15.2) except `100 Continue`, which releases the body.
    ///
    /// If the exchange logs an HTTP/1.1 connection in, the connection is closed afterwards.
    pub fn send(
        self,
        endpoint: &Rc<Endpoint>,
        request: Box<Request<RequestBody>>,
        inform: impl FnMut(Response<()>),
    ) -> impl Future<Output = Result<Response<UpstreamBody>, SendError>> {
        self.send_for(Weak::new(), Claims::default(), endpoint, request, inform)
    }

    /// Like [`Connection::send`], but keeps a connection that is logged in for `client`. If the future is dropped, an
    /// HTTP/1.1 connection keeps the `claims` until the backend has finished.
    pub fn send_for(
        self,
        client: Weak<Logins>,
        claims: Claims,
        endpoint: &Rc<Endpoint>,
        request: Box<Request<RequestBody>>,
        inform: impl FnMut(Response<()>),
    ) -> impl Future<Output = Result<Response<UpstreamBody>, SendError>> {
        // Hand the request over before awaiting, so that the future does not store it as well.
        match self.0 {
            Channel::Http1(mut connection) => {
                if logs_connection_in(request.headers()) {
                    connection.binding = Some(Binding {
                        client: Weak::clone(&client),
                        is_challenged: false,
                    });
                }
                connection.begin(request);
                let claims = (!claims.is_empty()).then(|| (claims, Rc::clone(endpoint)));
                Either::Left(http1_response(
                    Awaiting {
                        connection: Some(connection),
                        claims,
                    },
                    Rc::clone(endpoint),
                    client,
                    inform,
                ))
            }
            Channel::Http2(slot) => {
                let scheme = if endpoint.is_secured() {
                    Scheme::HTTPS
                } else {
                    Scheme::HTTP
                };
                let begun = Exchange::begin(slot, *request, scheme);
                // Boxed, so that it does not enlarge the future of every HTTP/1.1 request.
                Either::Right(Box::pin(http2_response(begun, Rc::clone(endpoint), inform)))
            }
        }
    }
}

/// Waits for the response headers over HTTP/2.
async fn http2_response(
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

/// Sends the request that was started on `connection` and waits for the response headers.
///
/// A request without a body yields once before it is sent, so that the worker first reads the other
/// requests that are ready and then sends them all in a batch. Alternating between reads and sends
/// would let a backend on the same machine go to sleep, and waking it costs a microsecond or two. A
/// request with a body is sent immediately, because the body would drop out of the CPU cache while
/// it waited, which costs more than the wake-up. So is the only request in flight.
async fn http1_response(
    mut awaiting: Awaiting,
    endpoint: Rc<Endpoint>,
    client: Weak<Logins>,
    mut inform: impl FnMut(Response<()>),
) -> Result<Response<UpstreamBody>, SendError> {
    let (is_alone, _counted) = AWAITING.with(|all| (Rc::strong_count(all) == 1, Rc::clone(all)));
    let mut is_next_turn = is_alone || awaiting.connection().has_body();
    let received = poll_fn(|cx| {
        if !mem::replace(&mut is_next_turn, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        awaiting.connection().poll_head(cx, &mut inform)
    });
    let received = match received.await {
        // The client has broken off, so the connection lingers.
        Err(error @ Http1Error::Body(_)) if awaiting.claims.is_some() => {
            let is_unsent = awaiting.connection().is_unsent();
            return Err(endpoint.failed(ExchangeError::Http1(error), None, is_unsent));
        }
        received => received,
    };
    let mut connection = awaiting.end();
    match received {
        Ok(response) => {
            if connection.binding.is_some() || binds_connection(response.headers()) {
                if let Some(logins) = client.upgrade() {
                    logins.note(&endpoint);
                }
                connection.binding = Some(Binding {
                    client,
                    is_challenged: response.status() == StatusCode::UNAUTHORIZED,
                });
            }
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
    /// Returns an unused connection to the pool.
    pub(crate) fn give_back(self, endpoint: &Rc<Endpoint>) {
        let Channel::Http1(connection) = self.0 else {
            return;
        };
        endpoint.keep(connection);
    }

    /// Waits until the backend closes the connection or sends data.
    pub(crate) async fn gone(&mut self) {
        let Channel::Http1(connection) = &mut self.0 else {
            return;
        };
        while connection.listen() == crate::http1::IdleInput::Nothing {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }
}
