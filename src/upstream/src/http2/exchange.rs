//! One request and its response on an HTTP/2 stream.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::{Reason, RecvStream};
use http::header::{CONTENT_LENGTH, HOST};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body::{Body, Frame, SizeHint};
use tokio_util::task::AbortOnDropHandle;

use super::super::body::{BodyError, RequestBody};
use super::super::error::ExchangeError;
use super::Slot;
use crate::wire::{
    Interim, Received, Sending, is_malformed, keep_out_of_tables, remove_of_connections,
};

/// The error for a header that is malformed in HTTP/2 (RFC 9113 §8.2.1).
const MALFORMED_FIELD: ExchangeError =
    ExchangeError::Malformed("a header value starts or ends with white space");

/// A request in flight, until its response headers arrive. Dropping it resets the stream.
#[derive(Debug)]
pub(crate) struct Exchange {
    response: ResponseFuture,
    /// The part of the request body that has not been sent yet.
    upload: Option<Sending<RequestBody>>,
    interim: Interim,
    slot: Slot,
}

/// The error for a request that could not be started. It includes the request unless h2 consumed
/// it.
#[derive(Debug)]
pub(crate) struct Unsent {
    pub(crate) source: h2::Error,
    pub(crate) request: Option<Request<RequestBody>>,
}

impl Exchange {
    /// Sends the headers of `request` on the stream `slot`. [`head`](Exchange::head) sends the
    /// rest.
    pub(crate) fn begin(
        slot: Slot,
        request: Request<RequestBody>,
        scheme: Scheme,
    ) -> Result<Exchange, Box<Unsent>> {
        let mut sender = match slot.connection.begun.sender() {
            Ok(sender) => sender,
            Err(source) => {
                return Err(Box::new(Unsent {
                    source,
                    request: Some(request),
                }));
            }
        };
        let (head, body) = to_http2(request, scheme).into_parts();
        let is_whole = body.is_end_stream();
        let (response, stream) = sender
            .send_request(Request::from_parts(head, ()), is_whole)
            .map_err(|source| {
                Box::new(Unsent {
                    source,
                    request: None,
                })
            })?;
        let upload = (!is_whole).then(|| Sending::new(stream, body, reason_of));
        Ok(Exchange {
            response,
            upload,
            interim: Interim::default(),
            slot,
        })
    }

    /// Waits for the response headers, and returns them with the body if there is one. `inform`
    /// receives all interim responses except `100 Continue`, even if an error follows.
    ///
    /// For a status that allows no body, this also waits for the end of the stream. DATA frames
    /// could still follow, and forwarded headers cannot be taken back.
    pub(crate) async fn head(
        mut self,
        mut inform: impl FnMut(Response<()>),
    ) -> Result<Response<Option<ResponseStream>>, ExchangeError> {
        let (mut head, receiving) = poll_fn(|cx| self.poll_head(cx, &mut inform))
            .await?
            .into_parts();
        if is_malformed(&head.headers) {
            return Err(MALFORMED_FIELD);
        }
        if !normalize_length(&mut head.headers) {
            return Err(ExchangeError::Malformed(
                "Content-Length is not a single number",
            ));
        }
        let received = Received::new(receiving, &head.headers);
        let mut rest = (!received.is_end_stream())
            .then(|| ResponseStream::new(received, self.upload, self.slot));
        if matches!(
            head.status,
            StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED
        ) && let Some(mut rest) = rest.take()
        {
            rest.no_content().await?;
        }
        Ok(Response::from_parts(head, rest))
    }

    fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        inform: &mut impl FnMut(Response<()>),
    ) -> Poll<Result<Response<RecvStream>, ExchangeError>> {
        loop {
            let sent = self.upload.as_mut().map(|upload| Pin::new(upload).poll(cx));
            if let Some(Poll::Ready(sent)) = sent {
                // An upload error is only logged. The response may still have arrived, and if not,
                // waiting for it reports the cause.
                log_end(sent);
                self.upload = None;
            }
            match ready!(self.response.poll_informational(cx))
                .transpose()
                .map_err(ExchangeError::Http2)?
            {
                Some(interim) => self.take(interim, inform)?,
                None => {
                    return Pin::new(&mut self.response)
                        .poll(cx)
                        .map_err(ExchangeError::Http2);
                }
            }
        }
    }

    fn take(
        &mut self,
        interim: Response<()>,
        inform: &mut impl FnMut(Response<()>),
    ) -> Result<(), ExchangeError> {
        let counted = self.interim.count(&interim);
        match interim.status() {
            // HTTP/2 does not support 101 (RFC 9113 §8.6).
            StatusCode::SWITCHING_PROTOCOLS => {
                return Err(ExchangeError::Malformed(
                    "status 101 is not allowed in HTTP/2",
                ));
            }
            StatusCode::CONTINUE => self
                .upload
                .iter_mut()
                .for_each(|upload| upload.body_mut().go_ahead()),
            _ if is_malformed(interim.headers()) => return Err(MALFORMED_FIELD),
            _ => inform(interim),
        }
        counted.map_err(ExchangeError::Malformed)
    }
}

/// The body and trailers of a response. Dropping it early resets the stream and stops the upload.
#[derive(Debug)]
pub(crate) struct ResponseStream {
    received: Received,
    /// The task that sends the rest of the request, so that a client can keep sending without
    /// reading.
    _upload: Option<AbortOnDropHandle<()>>,
    _slot: Slot,
}

impl ResponseStream {
    fn new(
        received: Received,
        mut upload: Option<Sending<RequestBody>>,
        slot: Slot,
    ) -> ResponseStream {
        upload
            .iter_mut()
            .for_each(|upload| upload.body_mut().note_response_started());
        let sending = |upload| {
            AbortOnDropHandle::new(tokio::task::spawn_local(async { log_end(upload.await) }))
        };
        ResponseStream {
            received,
            _upload: upload.map(sending),
            _slot: slot,
        }
    }

    /// Waits for the end of the stream, and fails if any data arrives.
    async fn no_content(&mut self) -> Result<(), ExchangeError> {
        while let Some(frame) = poll_fn(|cx| self.poll_frame(cx)).await {
            if frame?.data_ref().is_some_and(|data| !data.is_empty()) {
                return Err(ExchangeError::Malformed(
                    "the response has a body, but its status does not allow one",
                ));
            }
        }
        Ok(())
    }

    /// Polls for the next frame.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.received).poll_frame(cx)) {
            Some(Ok(frame)) if frame.trailers_ref().is_some_and(is_malformed) => {
                Some(Err(MALFORMED_FIELD))
            }
            // After a complete response, this reset only declines the rest of the request (RFC 9113
            // 8.1). If the response were incomplete, the reset reason would already have been
            // rewritten.
            Some(Err(error)) if error.is_reset() && error.reason() == Some(Reason::NO_ERROR) => {
                None
            }
            polled => polled.map(|polled| polled.map_err(ExchangeError::Http2Rest)),
        })
    }

    /// Returns true if the response is complete.
    pub(crate) fn is_end_stream(&self) -> bool {
        self.received.is_end_stream()
    }

    /// Returns the remaining length of the body.
    pub(crate) fn size_hint(&self) -> SizeHint {
        self.received.size_hint()
    }
}

/// Merges repeated `Content-Length` headers, and returns false if they are invalid or differ (RFC
/// 9110 8.6). h2 accepts an empty value and checks only the first.
fn normalize_length(headers: &mut HeaderMap) -> bool {
    let mut lengths = headers.get_all(CONTENT_LENGTH).iter().peekable();
    let Some(first) = lengths.next() else {
        return true;
    };
    let is_number = !first.is_empty() && first.as_bytes().iter().all(u8::is_ascii_digit);
    let is_repeated = lengths.peek().is_some();
    let is_one = is_number && lengths.all(|length| length == first);
    if is_one && is_repeated {
        headers.insert(CONTENT_LENGTH, first.clone());
    }
    is_one
}

fn log_end(sent: Result<(), h2::Error>) {
    if let Err(error) = sent {
        tracing::debug!(%error, "could not send the whole request on a stream");
    }
}

/// Returns the reset reason for a request body that failed. The request is cancelled regardless of
/// the cause.
fn reason_of(_: &BodyError) -> Reason {
    Reason::CANCEL
}

/// Converts a request to HTTP/2: moves `Host` into the URI (RFC 9113 §8.3.1) and adds
/// `Content-Length` if it is known. A request that is returned unsent can be converted again.
fn to_http2(mut request: Request<RequestBody>, scheme: Scheme) -> Request<RequestBody> {
    *request.version_mut() = Version::HTTP_2;
    let length = request.body().size_hint().exact();
    let is_usually_empty = matches!(
        *request.method(),
        Method::GET | Method::HEAD | Method::DELETE | Method::CONNECT
    );
    if let Some(length) = length.filter(|length| *length > 0 || !is_usually_empty) {
        request
            .headers_mut()
            .entry(CONTENT_LENGTH)
            .or_insert_with(|| HeaderValue::from(length));
    }
    remove_of_connections(request.headers_mut());
    keep_out_of_tables(request.headers_mut());
    let authority = request
        .headers_mut()
        .remove(HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if let Some(authority) = authority {
        let mut parts = std::mem::take(request.uri_mut()).into_parts();
        parts.scheme = Some(scheme);
        parts.authority = Some(authority);
        // An invalid URI is left empty, and the sender then rejects it.
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    }
    request
}
