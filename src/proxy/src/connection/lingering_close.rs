//! Closes an HTTP/1.1 connection by writing any pending error response and then performing a
//! lingering close.
//!
//! If a socket is closed with unread bytes, the kernel resets the connection, and the client may
//! lose a response that it has not read yet (RFC 9112 §9.6). The gateway therefore closes its
//! sending side first, and discards further input for a while.

use std::io;
use std::time::Duration;

use http::header::{CONTENT_LENGTH, DATE};
use http::{HeaderMap, HeaderValue, StatusCode};
use raftgate_base::time;
use raftgate_model::Timestamp;
use raftgate_model::client_info;
use raftgate_model::header_value;
use raftgate_observe::AccessEntry;
use raftgate_observe::Tailed;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::super::framing::{FramingError, HEAD_LATE, Refusal};
use super::framing_guard::FramingGuard;
use super::{Downstream, Phase};
use crate::exchange::exchange_record::counters::Labels;
use crate::framing::Excerpt;
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;
use crate::message::headers::{RAFTGATE_REVISION, RequestId, X_REQUEST_ID};

/// The timeout for writing the last bytes, and for each read after that.
const LINGER: Duration = Duration::from_secs(2);
/// How long the client may keep sending. Many clients read the response only after sending the
/// whole request.
pub(super) const LINGER_MAX: Duration = Duration::from_secs(30);
/// The maximum number of bytes that are read and discarded.
pub(super) const LINGER_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Writes any pending error response, closes the sending side, and drains the input if the client
/// may still be sending.
pub(super) async fn end<I>(connection: &Downstream, mut framed: FramingGuard<I>)
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    let response = framed
        .unanswered()
        .map(|flaw| connection.rejection_response(&flaw, framed.excerpt.take()));
    let may_have_more = framed.may_have_more();
    finish(connection, framed.io(), response.as_deref(), may_have_more).await;
}

/// Closes a connection that has timed out. A client with incomplete request headers gets 408 (RFC
/// 9110 15.5.9). An idle TLS connection gets a `close_notify` alert (RFC 8446 §6.1).
pub(super) async fn part<I>(connection: &Downstream, mut framed: FramingGuard<I>)
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    if connection.is_head_late() && framed.is_at_rest() {
        let response = connection.rejection_response(&HEAD_LATE, framed.excerpt.take());
        return finish(connection, framed.io(), Some(&response), false).await;
    }
    if connection.secured().is_some()
        && connection.phase.get() == Phase::Idle
        && framed.is_at_rest()
    {
        finish(connection, framed.io(), None, false).await;
    }
}

/// Closes a connection that failed before HTTP started. Writes an HTTP error response for `flaw`,
/// if given, and drains the input.
pub(super) async fn refuse<I>(connection: &Downstream, mut io: I, flaw: Option<FramingError>)
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    let response = flaw.map(|flaw| connection.rejection_response(&flaw, None));
    finish(connection, &mut io, response.as_deref(), true).await;
}

async fn finish<I>(
    connection: &Downstream,
    io: &mut I,
    response: Option<&[u8]>,
    may_have_more: bool,
) where
    I: AsyncRead + AsyncWrite + Unpin,
{
    connection.enter(Phase::Ending);
    let closing = async {
        if let Some(response) = response {
            io.write_all(response).await?;
        }
        io.shutdown().await
    };
    let ended = match timeout(LINGER, closing).await {
        Ok(Ok(())) if may_have_more => timeout(LINGER_MAX, discard(io)).await.unwrap_or(Ok(())),
        closed => closed.unwrap_or(Ok(())),
    };
    if let Err(error) = ended {
        tracing::debug!(client = %connection.peer(), %error, "client connection was not closed cleanly");
    }
}

/// Discards input until the client closes its side, pauses, or exceeds the byte limit.
async fn discard(io: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let mut bytes = [0; 4096];
    let mut left = LINGER_BYTES_MAX;
    while left > 0
        && let Ok(read) = timeout(LINGER, io.read(&mut bytes)).await
    {
        match read? {
            0 => break,
            count => left = left.saturating_sub(count),
        }
    }
    Ok(())
}

impl Downstream {
    /// Counts a rejection immediately if it occurs within a body, because the exchange is
    /// responsible for sending any response. A rejection between messages is counted only when its
    /// response is written, because bytes after the last request on a connection are irrelevant.
    pub(super) fn note_refusal(&self, refusal: &Refusal) {
        if refusal.is_within_body {
            self.count_refusal(refusal.flaw.reason);
        }
    }

    /// Counts a message that was rejected before it became a request.
    pub(in super::super) fn count_refusal(&self, reason: &str) {
        self.worker()
            .metrics
            .requests_refused
            .with_label_values(&[reason])
            .inc();
    }

    /// Returns the serialised error response for a message that never became a request, and records
    /// it in the metrics and the access log.
    fn rejection_response(&self, flaw: &FramingError, excerpt: Option<Box<Excerpt>>) -> Vec<u8> {
        let excerpt = excerpt.unwrap_or_default();
        let error = ProxyError::refused(flaw);
        let (mut headers, body) = error.answer();
        let request_id = RequestId::of(&excerpt.headers, HeaderSet::of(&excerpt.headers), || {
            self.worker().random_id()
        })
        .value();
        let revision = self.worker().live.load().revision.0;
        headers.insert(X_REQUEST_ID, request_id.clone());
        if self.listener().options.debug_headers {
            headers.insert(RAFTGATE_REVISION, HeaderValue::from(revision));
        }
        self.count_refusal(flaw.reason);
        let metrics = &self.worker().metrics;
        metrics
            .proxy_errors
            .with_label_values(&[error.error()])
            .inc();
        let labels = Labels {
            kind: "",
            route: None,
            service: None,
            method: "other",
            status: error.status(),
        };
        self.worker()
            .recorders
            .counters
            .handle(labels)
            .record_unsuccessful(0.0, error.outcome());

        let entry = AccessEntry {
            time: Timestamp::of(time::wall()).rfc3339_millis(),
            node: metrics.node_id.get().cast_unsigned(),
            request_id: String::from_utf8_lossy(request_id.as_bytes()).into_owned(),
            client: self.peer().to_string(),
            peer: self.peer().to_string(),
            method: excerpt.method,
            host: excerpt.host(),
            path: excerpt.path,
            revision,
            status: error.status().as_u16(),
            bytes: body.len() as u64,
            error: Some(error.error().to_owned()),
            error_detail: Some(error.detail().to_owned()),
            ..AccessEntry::default()
        };
        let listener = self
            .listener()
            .of_host(&entry.host)
            .unwrap_or(&self.listener().options);
        let tailed = Tailed {
            scheme: Some(client_info::scheme(self.secured().is_some())),
            listener: Some(listener.name.clone()),
            entry,
        };
        let table = self.worker().live.load();
        let AccessEntry { host, path, .. } = &tailed.entry;
        let logged = table.listener_telemetry(&listener.name, host, path).logged;
        self.worker()
            .write_entry(tailed, Some(error.outcome()), true, logged);
        serialize_response(error.status(), headers, &body)
    }
}

/// Serialises a response (RFC 9112 §4).
fn serialize_response(status: StatusCode, mut headers: HeaderMap, body: &[u8]) -> Vec<u8> {
    headers.insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
    if let Ok(date) = header_value(httpdate::fmt_http_date(time::wall())) {
        headers.insert(DATE, date);
    }
    let mut message = format!(
        "HTTP/1.1 {} {}\r\n",
        status.as_str(),
        status.canonical_reason().unwrap_or_default()
    )
    .into_bytes();
    for (name, value) in &headers {
        message.extend_from_slice(name.as_str().as_bytes());
        message.extend_from_slice(b": ");
        message.extend_from_slice(value.as_bytes());
        message.extend_from_slice(b"\r\n");
    }
    message.extend_from_slice(b"\r\n");
    message.extend_from_slice(body);
    message
}
