//! Lets a request wait for an endpoint, and then starts it again from the client's own request, with the
//! current table.
//!
//! A request is copied for that only if one of its services has a mark or `waitForEndpoint` when it is matched.
//! Without a usable copy, it cannot start again. Its wait is then a pause between two attempts in `forward`,
//! and it keeps its table like a retry.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use raftgate_base::time;
use raftgate_model::cookies;
use raftgate_table::policy::LOGIN_COOKIE_PREFIX;
use raftgate_table::{Matched, Service};
use raftgate_upstream::RequestBody;

use super::admit::Admitted;
use super::exchange_record::ExchangeRecord;
use super::failover::Spare;
use super::pass::Pass;
use super::prepare::backend::Backend;
use super::{Exchange, Incoming};
use crate::connection::Downstream;
use crate::message::error::ProxyError;
use crate::message::grpc;
use crate::worker::Worker;
use crate::worker::queue::Waiter;
use crate::worker::waiting::NotReleased;
use futures_util::future::LocalBoxFuture;

/// The size up to which the copy keeps a body. It covers the bodies that fit into a connection's buffer.
const BODY_BYTES_MAX: usize = 128 * 1024;

/// The client's own request, from which the pass after a wait starts.
pub(super) struct Original {
    request: Spare,
    /// Whether the mirrors have their copies.
    is_mirrored: bool,
    pub(super) restart: Rc<Restart>,
}

impl Original {
    /// Creates the [`Restart`] for the backend that `choice` selects, and for its fallbacks.
    #[cold]
    pub(super) fn prepare_restart(
        &mut self,
        worker: &Worker,
        matched: &Matched,
        choice: Option<usize>,
    ) {
        let table = &matched.snapshot;
        let chosen = choice
            .and_then(|index| table.service(&matched.rule.rule.backend_refs.get(index)?.name));
        // A mirror gets the body only while an endpoint reads it.
        let is_unread = !self.request.body.is_end_stream()
            && chosen.is_some_and(|service| worker.is_blocked(table, &service.id, false));
        self.restart = Rc::new(Restart {
            body: RefCell::new(self.request.body.again()),
            skips_mirrors: self.is_mirrored || is_unread,
            ..Restart::default()
        });
        self.is_mirrored |= !is_unread;
    }

    fn again(&self) -> Result<Incoming, ProxyError> {
        self.request
            .again()
            .ok_or_else(|| ProxyError::body_broken(None))
    }
}

/// The state through which the attempts at a service request a wait. It lasts from one match to the next.
#[derive(Default)]
pub(super) struct Restart {
    /// The body of the copy, while the request can start again.
    pub(super) body: RefCell<Option<RequestBody>>,
    /// The service for which the request is to wait, unless a fallback or the cache responds.
    awaited: RefCell<Option<Arc<Service>>>,
    /// Whether the last service has ended the request without getting it.
    is_unserved: Cell<bool>,
    /// Whether the mirrors have their copies already, or get them after the wait.
    pub(super) skips_mirrors: bool,
}

impl Restart {
    fn has_whole_body(&self) -> bool {
        self.body
            .borrow()
            .as_ref()
            .is_some_and(RequestBody::is_whole)
    }

    /// Returns the service to wait for, if the request is still unserved and can be sent again.
    pub(super) fn take_awaited(&self) -> Option<Arc<Service>> {
        let may_restart = self.is_unserved.get() && self.has_whole_body();
        self.body.take();
        self.awaited.take().filter(|_| may_restart)
    }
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

impl Backend<'_> {
    /// Arranges that the request waits for this service and starts again. Returns false if it has no usable copy.
    pub(super) fn plan_restart(&self) -> bool {
        let Some(restart) = self
            .restart
            .as_ref()
            .filter(|restart| restart.has_whole_body())
        else {
            return false;
        };
        let mut awaited = restart.awaited.borrow_mut();
        awaited.get_or_insert_with(|| Arc::clone(&self.service));
        true
    }

    /// Records whether this service has ended the request without getting it.
    #[inline]
    pub(super) fn note_unserved(&self, is_unserved: bool) {
        if let Some(restart) = &self.restart {
            restart.is_unserved.set(is_unserved);
        }
    }
}

/// Describes a request for a service's queue, which it leaves at the timeout of its rule or of its client.
#[inline]
pub(super) fn waiter<'a>(
    connection: &'a Downstream,
    matched: &'a Matched,
    service: &'a Arc<Service>,
    client_timeout: Option<Duration>,
    record: &ExchangeRecord,
) -> Waiter<'a> {
    let timeouts = [matched.rule.rule.timeouts().request, client_timeout];
    Waiter {
        matched,
        service,
        connection: Some(connection),
        client: record.client(),
        standing: record.standing(),
        arrived: record.started(),
        deadline: timeouts
            .into_iter()
            .flatten()
            .min()
            .map(|timeout| record.started() + timeout),
    }
}

/// Waits for an endpoint of `service`.
pub(super) async fn for_endpoint(
    connection: &Downstream,
    matched: &Matched,
    service: &Arc<Service>,
    headers: &HeaderMap,
    record: &mut ExchangeRecord,
) -> Result<(), ProxyError> {
    let waiter = waiter(connection, matched, service, grpc::timeout(headers), record);
    record.note_waiting();
    let start = time::now();
    let waited = connection
        .worker()
        .wait_for_endpoint(waiter, record.first_wait())
        .await;
    record.note_wait(start);
    waited.map_err(|reason| ProxyError::not_released(&service.id.name, reason == NotReleased::Full))
}

impl Exchange<'_> {
    /// Keeps a copy of a request that may have to wait.
    #[cold]
    #[inline(never)]
    pub(super) fn keep_original(&mut self, request: &mut Incoming) -> Result<(), ProxyError> {
        let budgets = &self.connection.worker().budgets;
        let original = Original {
            request: Spare::of(request, Some(BODY_BYTES_MAX), budgets),
            is_mirrored: false,
            restart: Rc::default(),
        };
        *request = original.again()?;
        self.carried.rare().original = Some(Box::new(original));
        Ok(())
    }

    /// Waits for an endpoint of `service`, and replaces `matched` with the rule of the current table.
    /// Returns the request for the next pass.
    #[cold]
    #[inline(never)]
    pub(super) fn wait_and_match<'a>(
        &'a mut self,
        admitted: &'a Admitted<'_>,
        matched: &'a mut Matched,
        mut original: Box<Original>,
        service: Arc<Service>,
    ) -> LocalBoxFuture<'a, Result<Incoming, ProxyError>> {
        Box::pin(async move {
            let connection = self.connection;
            if let Some(buffered) = self.carried.buffered() {
                original.request.body = buffered;
            }
            self.record.leave_service();
            self.record.note_service(&service);
            self.record.with_use(|entry| entry.starts_again = true);
            self.buffer_arrived_body(&original.request).await;
            let headers = &mut original.request.head.headers;
            for_endpoint(connection, matched, &service, headers, &mut self.record).await?;

            self.pass = Pass::default();
            self.record.leave_rule();
            for cookie in self.carried.guard_headers.cookies() {
                apply_login_cookie(cookie, headers);
            }
            let table = connection.worker().live.load();
            if table.needs_computed_headers() {
                let mut request = original.again()?;
                *matched = self.examine(table, &mut request, admitted).await?;
                let budgets = &connection.worker().budgets;
                original.request = Spare::of(&mut request, Some(BODY_BYTES_MAX), budgets);
            } else {
                *matched = self.find_rule(table, &original.request.head, admitted)?;
            }
            let request = original.again()?;
            self.carried.rare().original = Some(original);
            Ok(request)
        })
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
}

/// Applies a login's `Set-Cookie` to a request as its browser would, so that a refresh token is used only once.
fn apply_login_cookie(set_cookie: &HeaderValue, headers: &mut HeaderMap) -> Option<()> {
    let pair = set_cookie.to_str().ok()?.split(';').next()?;
    let (name, value) = pair
        .split_once('=')
        .filter(|_| pair.starts_with(LOGIN_COOKIE_PREFIX))?;
    let is_other =
        |cookie: &&[u8]| cookie.split(|byte| *byte == b'=').next() != Some(name.as_bytes());
    let renewed = (!value.is_empty()).then_some(pair.as_bytes());
    let joined = cookies::line(cookies::all(headers).filter(is_other).chain(renewed))?;
    headers.insert(COOKIE, joined).map(drop)
}
