//! A service's `buffering`, which keeps slow clients from occupying its endpoints.
//!
//! A request's body is read here, before it is prepared. A response's body is read by a task (`response`).
//! If there is no room, a body streams like any other, which is counted and reported.

pub(super) mod response;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT, TRAILER};
use http_body::Body as _;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_table::decision::Decision;
use raftgate_table::troubles::Event;
use raftgate_upstream::{BodyError, ClientBody, Keep, Payer, RequestBody, Shortage};

use super::failover::{Spare, as_received};
use super::forward::within;
use super::prepare::backend::Backend;
use super::prepare::{body_limit, request_body};
use super::respond::Reply;
use super::{Exchange, Incoming, Routed};
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;
use crate::message::upgrade::Upgrade;
use crate::worker::Worker;

/// Returns true if a message's type says that its parts matter one by one: gRPC in all its forms, Connect's
/// streams, and event streams.
fn is_stream(headers: &HeaderMap) -> bool {
    let media_type = headers
        .get(CONTENT_TYPE)
        .map_or(&[][..], |value| value.as_bytes());
    let starts_with = |start: &&str| {
        media_type
            .get(..start.len())
            .is_some_and(|own| own.eq_ignore_ascii_case(start.as_bytes()))
    };
    [
        "application/grpc",
        "application/connect+",
        "text/event-stream",
    ]
    .iter()
    .any(starts_with)
}

/// Counts and reports a body that streams although its service buffers.
#[cold]
fn note_shortage(worker: &Worker, service: &Name, direction: &str, shortage: &Shortage) {
    let labels = [service.as_str(), direction, shortage.as_str()];
    worker
        .metrics
        .buffering_skipped
        .with_label_values(&labels)
        .inc();
    let event = match shortage {
        Shortage::Share => Event::ShareUsedUp,
        _ => Event::Unbuffered,
    };
    worker
        .live
        .troubles()
        .note(event, service, shortage.to_string());
}

/// The result of sending a request, inside the result of preparing it. Only the inner error leads to a fallback.
type Fetched = Result<Result<Reply, ProxyError>, ProxyError>;

impl Exchange<'_> {
    /// Reads the request's body, and then prepares and sends the request. `spare` is the copy for a fallback.
    #[cold]
    #[inline(never)]
    pub(super) fn buffer_and_fetch<'a>(
        &'a mut self,
        (routed, decision): (Routed<'a>, &'a Decision<'_>),
        backend: &'a mut Backend<'_>,
        mut request: Incoming,
        spare: Option<&'a mut Spare>,
    ) -> LocalBoxFuture<'a, Fetched> {
        Box::pin(async move {
            let is_tunnel = request.upgrade.as_ref().is_some_and(Upgrade::is_needed);
            let body = match is_tunnel || is_stream(&request.head.headers) {
                true => None,
                false => self.buffer(routed, backend, &mut request, spare).await?,
            };
            let prepared = self.prepare(routed, request, backend, body)?;
            Ok(self.fetch(&routed, decision, backend, prepared).await)
        })
    }

    /// Returns the body for the backend, or `None` if it stays in `request`.
    async fn buffer(
        &mut self,
        routed: Routed<'_>,
        backend: &Backend<'_>,
        request: &mut Incoming,
        mut spare: Option<&mut Spare>,
    ) -> Result<Option<RequestBody>, ProxyError> {
        let worker = self.connection.worker();
        let service = &backend.service.id.name;
        let caller = self.pass.caller.as_deref();
        let is_scripted = caller.is_some_and(|caller| caller.scripted.body.is_some());
        let is_rewritten = is_scripted
            || self
                .record
                .bill
                .as_ref()
                .is_some_and(|bill| bill.counts_tokens());
        let limit = body_limit(routed, caller);
        // An earlier service, or the pass before a wait, may have buffered this very body.
        let earlier = self.carried.buffered().filter(|_| !is_rewritten);
        let fits = |length| limit.is_none_or(|limit| length <= limit);
        let body = match earlier
            .filter(|body| body.is_buffered() && body.size_hint().exact().is_some_and(fits))
        {
            Some(body) => body,
            None if request.body.is_end_stream() || is_scripted => {
                let body = request_body(routed, backend, caller, &request.head, ClientBody::Empty);
                let body = body.keep(Keep::Long, Some(usize::MAX), &worker.budgets);
                // The store shares the script's bytes, so this neither waits nor fails.
                _ = poll_fn(|cx| body.poll_buffer(cx)).await;
                return Ok(Some(body));
            }
            None => {
                let account = Payer::of_client(&worker.budgets, self.record.client());
                self.record
                    .with_use(|entry| entry.delayed_for = Some(Arc::clone(&backend.service)));
                // Reading the body sends `100 Continue`, so no backend is asked for it.
                request.present = request.present.without(HeaderSet::EXPECT);
                request.head.headers.remove(EXPECT);
                if let Some(spare) = &mut spare {
                    spare.forget_expectation();
                }
                let original = std::mem::replace(&mut request.body, ClientBody::Empty);
                let body = request_body(routed, backend, caller, &request.head, original);
                let progress = body.progress();
                let body = body.with_buffer(account);
                if !is_rewritten {
                    self.share(&body, spare.as_deref_mut());
                }
                let start = time::now();
                let timeout = routed.matched.rule.rule.timeouts().request;
                let deadline = timeout.map(|timeout| self.record.started() + timeout);
                let read = within(
                    self.connection,
                    deadline,
                    pin!(poll_fn(|cx| body.poll_buffer(cx))),
                )
                .await;
                self.record.note_buffered_upload(start);
                match read {
                    Some(Ok(None)) => {}
                    Some(Ok(Some(shortage))) => {
                        note_shortage(worker, service, "request", &shortage);
                        // From here on, it is copied and limited like any body that streams.
                        request.body = as_received(body);
                        if !is_rewritten && (spare.is_some() || self.carried.restart().is_some()) {
                            let bytes_max = backend.service.spec.kept_bytes_max;
                            let copy = Spare::of(request, bytes_max, &worker.budgets).body;
                            self.share(&copy, spare);
                            request.body = as_received(copy);
                        }
                        return Ok(None);
                    }
                    Some(Err(BodyError::TooLarge(_))) => return Err(ProxyError::body_too_large()),
                    Some(Err(_)) => return Err(ProxyError::body_broken(progress.as_deref())),
                    None if self.connection.is_stalled() => {
                        return Err(ProxyError::request_timeout());
                    }
                    None => return Err(ProxyError::request_incomplete()),
                }
                body
            }
        };
        if let Some(length) = body.size_hint().exact() {
            request.head.headers.insert(CONTENT_LENGTH, length.into());
            request.head.headers.remove(TRAILER);
        }
        Ok(Some(body))
    }

    /// Makes the buffer the copy for a fallback and for a wait, which would otherwise keep the body again.
    fn share(&mut self, body: &RequestBody, spare: Option<&mut Spare>) {
        let replace = |copy: &mut RequestBody| {
            if let Some(again) = body.again() {
                std::mem::replace(copy, again).stop_keeping();
            }
        };
        if let Some(spare) = spare {
            replace(&mut spare.body);
        }
        if let Some(restart) = self.carried.restart()
            && let Some(copy) = &mut *restart.body.borrow_mut()
        {
            replace(copy);
        }
        self.carried.rare().buffered = body.again();
    }
}
