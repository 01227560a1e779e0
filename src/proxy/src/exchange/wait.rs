//! Lets a request wait for an endpoint, and then starts it again from the client's own request, with the
//! current table.
//!
//! A request is copied for that only if one of its services has a mark or `waitForEndpoint` when it is matched.
//! Without a usable copy, it waits where it is, and keeps its table like a retry.

use std::sync::Arc;

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use raftgate_base::time;
use raftgate_table::policy::LOGIN_COOKIE_PREFIX;
use raftgate_table::{Matched, Service};
use raftgate_upstream::RequestBody;

use super::admit::Admitted;
use super::exchange_record::ExchangeRecord;
use super::failover::Spare;
use super::prepare::backend::choose_backend;
use super::respond::Reply;
use super::{Dispatch, Early, Exchange, Incoming, Routed};
use crate::connection::Downstream;
use crate::message::error::ProxyError;
use crate::message::grpc;
use crate::worker::Worker;
use crate::worker::waiting::{NotReleased, Turn, Waiter};
use futures_util::future::LocalBoxFuture;

/// The size up to which the copy keeps a body. It covers the bodies that fit into a connection's buffer.
const BODY_BYTES_MAX: usize = 128 * 1024;

/// The state of a request that may wait.
#[derive(Debug, Default)]
pub(crate) struct Wait {
    /// The body of the copy, while the request can start again.
    pub(super) body: Option<RequestBody>,
    /// The service for which the request is to wait, unless a fallback or the cache responds.
    awaited: Option<Arc<Service>>,
    /// Whether the last service has ended the request without getting it.
    is_unserved: bool,
    /// Whether the mirrors have their copies already, or get them after the wait.
    pub(super) skips_mirrors: bool,
    turn: Option<Turn>,
    /// The time of all waits.
    pub(super) seconds: f64,
}

/// Returns true if a request of this rule may have to wait.
#[inline]
pub(super) fn is_possible(worker: &Worker, matched: &Matched) -> bool {
    (worker.upstreams.has_marks() || matched.snapshot.has_waiting_services())
        && has_waiting_service(worker, matched)
}

#[cold]
fn has_waiting_service(worker: &Worker, Matched { snapshot, rule, .. }: &Matched) -> bool {
    let backends = rule
        .rule
        .backend_refs
        .iter()
        .filter_map(|backend| snapshot.service(&backend.name));
    let mut services = backends.flat_map(|first| snapshot.with_fallbacks(first));
    services.any(|service| worker.wait_limit(service).is_some())
}

impl ExchangeRecord {
    /// Arranges that the request waits for `service` and starts again. Returns false if it has no usable copy.
    pub(super) fn plan_restart(&mut self, service: &Arc<Service>, is_idempotent: bool) -> bool {
        let is_repeatable = is_idempotent || !self.may_be_processed;
        let has_copy = |wait: &&mut Box<Wait>| {
            is_repeatable && wait.body.as_ref().is_some_and(RequestBody::is_whole)
        };
        let Some(wait) = self.wait.as_mut().filter(has_copy) else {
            return false;
        };
        wait.awaited.get_or_insert_with(|| Arc::clone(service));
        true
    }

    /// Records whether the latest service has ended the request without getting it.
    pub(super) fn note_unserved(&mut self, is_unserved: bool) {
        if let Some(wait) = &mut self.wait {
            wait.is_unserved = is_unserved;
        }
    }

    /// Waits for an endpoint of `service`, within the timeouts of the rule and of the client.
    pub(super) async fn wait_for(
        &mut self,
        connection: &Downstream,
        matched: &Matched,
        service: &Service,
        headers: &HeaderMap,
    ) -> Result<(), ProxyError> {
        let timeouts = [matched.rule.rule.timeouts().request, grpc::timeout(headers)];
        let waiter = Waiter {
            matched,
            service,
            connection,
            client: self.client(),
            deadline: timeouts
                .into_iter()
                .flatten()
                .min()
                .map(|timeout| self.started() + timeout),
        };
        self.with_use(|entry| entry.place = None);
        self.watched
            .iter()
            .for_each(|watched| watched.set_waiting(true));
        let start = time::now();
        let turn = &mut self.wait.get_or_insert_default().turn;
        let waited = connection.worker().wait_for_endpoint(waiter, turn).await;
        self.watched
            .iter()
            .for_each(|watched| watched.set_waiting(false));
        self.note_wait(start);
        waited.map_err(|reason| {
            ProxyError::not_released(&service.id.name, reason == NotReleased::Full)
        })
    }
}

impl Exchange<'_> {
    /// Keeps the future of [`Exchange::serve_or_wait`] out of the caller's stack frame.
    #[cold]
    #[inline(never)]
    pub(super) fn boxed_serve_or_wait<'a>(
        &'a mut self,
        admitted: &'a Admitted<'_>,
        matched: Matched,
        request: Incoming,
    ) -> LocalBoxFuture<'a, Result<Reply, Early>> {
        Box::pin(self.serve_or_wait(admitted, matched, request))
    }

    /// Runs the phases after the match, again after each wait.
    async fn serve_or_wait(
        &mut self,
        admitted: &Admitted<'_>,
        mut matched: Matched,
        mut request: Incoming,
    ) -> Result<Reply, Early> {
        let mut original = Spare::of(&mut request, Some(BODY_BYTES_MAX));
        drop(request);
        let mut is_mirrored = false;
        loop {
            let routed = Routed {
                connection: self.connection,
                admitted,
                matched: &matched,
            };
            let reply = Box::pin(self.serve_copy(routed, &original, &mut is_mirrored)).await;
            let wait = self.record.wait.get_or_insert_default();
            let may_restart = matches!(reply, Err(Early::Fails(_))) && wait.is_unserved;
            let awaited = wait.awaited.take().zip(wait.body.take());
            let Some((service, _)) = awaited.filter(|(_, body)| may_restart && body.is_whole())
            else {
                return reply;
            };
            if let Some(buffered) = self.buffered.as_ref().and_then(|body| body.again()) {
                original.body = buffered;
            }
            self.record.leave_service();
            self.record.note_service(&service);
            self.record.with_use(|entry| entry.starts_again = true);
            self.buffer_arrived_body(&original).await;
            self.record
                .wait_for(self.connection, &matched, &service, &original.head.headers)
                .await?;
            self.start_again(&mut original.head.headers);
            let table = self.connection.worker().live.load();
            if table.needs_computed_headers() {
                let mut request = original
                    .again()
                    .ok_or_else(|| ProxyError::body_broken(None))?;
                matched = self.examine(table, &mut request, admitted).await?;
                original = Spare::of(&mut request, Some(BODY_BYTES_MAX));
            } else {
                matched = self.find_rule(table, &original.head, admitted)?;
            }
        }
    }

    /// Chooses a backend, and runs the remaining phases with a copy of the client's request.
    async fn serve_copy(
        &mut self,
        routed: Routed<'_>,
        original: &Spare,
        is_mirrored: &mut bool,
    ) -> Result<Reply, Early> {
        let Routed {
            connection,
            matched,
            ..
        } = routed;
        let mut request = original
            .again()
            .ok_or_else(|| ProxyError::body_broken(None))?;
        let (choice, mut session) = choose_backend(connection, &request.head.headers, matched);
        if let Some(session) = &mut session {
            session.restore(&mut request.head.headers);
        }
        // A mirror gets the body only while an endpoint reads it.
        let table = &matched.snapshot;
        let chosen = choice
            .and_then(|index| table.service(&matched.rule.rule.backend_refs.get(index)?.name));
        let is_unread = !request.body.is_end_stream()
            && chosen
                .is_some_and(|service| connection.worker().is_blocked(table, &service.id, false));
        let wait = self.record.wait.get_or_insert_default();
        wait.body = original.body.again();
        wait.skips_mirrors = *is_mirrored || is_unread;
        *is_mirrored |= !is_unread;
        let dispatch = Dispatch {
            routed,
            choice,
            session: session.as_deref(),
            passed: 0,
        };
        self.call_service(&dispatch, request).await
    }

    /// Moves a body that has arrived completely from the connection's buffer into the copy. Until then, HTTP/1.1
    /// does not notice that the client leaves.
    async fn buffer_arrived_body(&self, original: &Spare) {
        let has_arrived =
            !self.connection.protocol().has_streams() && !self.connection.is_request_unfinished();
        if let Some(mut body) = original
            .body
            .again()
            .filter(|body| has_arrived && !body.may_outgrow() && !body.is_buffered())
        {
            while let Some(Ok(_)) = body.frame().await {}
        }
    }

    /// Discards what the former rule has decided. `headers` get the cookies of a renewed login.
    fn start_again(&mut self, headers: &mut HeaderMap) {
        self.response_headers.reset();
        for cookie in self.response_headers.cookies() {
            apply_login_cookie(cookie, headers);
        }
        self.caller = None;
        self.scripts = None;
        self.cache = None;
        self.web_call = None;
        self.record.shape = None;
        self.record.trial = None;
        if let Some(watched) = self.record.watched.take() {
            // Only the next pass counts for the judge.
            watched.set_waiting(true);
        }
    }
}

/// Applies a login's `Set-Cookie` to a request as its browser would, so that a refresh token is used only once.
fn apply_login_cookie(set_cookie: &HeaderValue, headers: &mut HeaderMap) -> Option<()> {
    let pair = set_cookie.to_str().ok()?.split(';').next()?;
    let (name, value) = pair
        .split_once('=')
        .filter(|_| pair.starts_with(LOGIN_COOKIE_PREFIX))?;
    let is_other =
        |cookie: &&[u8]| cookie.split(|byte| *byte == b'=').next() != Some(name.as_bytes());
    let sent = headers
        .get_all(COOKIE)
        .iter()
        .flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    let mut cookies = Vec::from_iter(sent.map(<[u8]>::trim_ascii).filter(is_other));
    cookies.extend((!value.is_empty()).then_some(pair.as_bytes()));
    let joined = HeaderValue::from_bytes(&cookies.join(&b"; "[..])).ok()?;
    headers.insert(COOKIE, joined).map(drop)
}
