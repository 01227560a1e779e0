//! Which backend a request goes to, and the fifth phase of an exchange: which endpoint, one try after another until there is an answer.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use http::header::CONTENT_LENGTH;
use http::{Request, Response, StatusCode};

use super::exchange_record::ExchangeRecord;
use super::outcome::{ClientInfluence, Outcome, had_enough_time, judge_response};
use super::retry::{Decision, FailedRequest, Next, Retries};
use crate::model::spec::{BackendRef, Filter, Rule};
use crate::model::{Kind, Name};
use crate::proxy::connection::ClientConnection;
use crate::proxy::message::error::ProxyError;
use crate::proxy::message::header_set::HeaderSet;
use crate::proxy::message::headers;
use crate::proxy::message::upgrade::Upgrade;
use crate::table::{Certificate, Matched, Service};
use crate::upstream::balance::choose;
use crate::upstream::{
    Admission, BodyProgress, BodyState, Delivery, Endpoint, RequestBody, Reuse, SendFailure,
    UpstreamBody,
};

/// Where a request goes.
pub(crate) struct Backend<'a> {
    /// By the services of the snapshot that the request was matched by.
    pub(crate) service: Arc<Service>,
    /// What is shown to its endpoints, of the same snapshot.
    certificate: Option<Arc<Certificate>>,
    /// The filters of this share alone.
    pub(crate) filters: &'a [Filter],
}

impl Backend<'_> {
    pub(crate) fn speaks_http2(&self) -> bool {
        self.service.spec.protocol.carries_grpc()
    }
}

/// The backend whose share this request falls into.
pub(crate) fn choose_backend<'a>(
    connection: &ClientConnection,
    matched: &'a Matched,
    tally: &mut ExchangeRecord,
) -> Result<Backend<'a>, ProxyError> {
    let references = &matched.rule.rule.backend_refs;
    let index = match &**references {
        [only] if only.weight > 0 => Some(0),
        _ => choose(
            references.iter().map(|reference| reference.weight),
            connection.worker().point(),
        ),
    };
    let Some(BackendRef { name, filters, .. }) = index.map(|index| &references[index]) else {
        let reason = if references.is_empty() {
            "the rule has no backends"
        } else {
            "no backend has a weight"
        };
        return Err(ProxyError::configuration(format!(
            "route {}: {reason}",
            matched.rule.route
        )));
    };
    let service = matched
        .snapshot
        .service(name)
        .cloned()
        .ok_or_else(|| ProxyError::missing_service(name))?;
    tally.note_service(&service);
    if matched.rule.kind() == Kind::GrpcRoute && !service.spec.protocol.carries_grpc() {
        return Err(ProxyError::no_grpc(name));
    }
    let certificate = matched
        .snapshot
        .client_certificate(&service)
        .map_err(|missing| ProxyError::missing_certificate(name, missing))?;
    Ok(Backend {
        certificate: certificate.cloned(),
        service,
        filters,
    })
}

/// An answer, and until when its body may come.
pub(crate) type Forwarded = (Response<UpstreamBody>, Option<Instant>);

/// Sends `request` to endpoints of the backend's service until one answers, or until there is no further try.
pub(crate) async fn forward(
    connection: &Rc<ClientConnection>,
    rule: &Rule,
    backend: &Backend<'_>,
    request: Box<Request<RequestBody>>,
    options: &SendOptions,
    admission: Option<&Admission>,
    tally: &mut ExchangeRecord,
) -> Result<Forwarded, ProxyError> {
    let Backend {
        service,
        certificate,
        ..
    } = backend;
    let total =
        earlier(rule.timeouts().request, options.timeout).map(|timeout| tally.started() + timeout);
    let is_client_first = options
        .timeout
        .is_some_and(|own| rule.timeouts().request.is_none_or(|of_rule| own < of_rule));
    let client_deadline = total.filter(|_| is_client_first);
    let retries =
        Retries::new(rule.retry.as_deref(), total, backend.speaks_http2()).within(admission);
    let mut request = retries.keep(request);
    let mut tries = Attempts {
        connection,
        rule,
        backend,
        options,
        total,
        client_deadline,
        first_started: None,
        retries,
        connect_timeouts: 0,
        is_unreachable: true,
    };
    let mut tried: Vec<Rc<Endpoint>> = Vec::new();
    let mut may_reuse = true;
    loop {
        let upstreams = &connection.worker().upstreams;
        let endpoint = upstreams.endpoint(service, certificate.as_ref(), &tried);
        let endpoint = endpoint.map_err(|none| ProxyError::no_endpoint(&service.id.name, none))?;
        tally.note_try(endpoint.address());
        let reuse = match may_reuse {
            // What could not be sent again goes over no connection that may end for being idle just as it comes.
            true if request.method().is_idempotent() && request.body().may_outgrow() => {
                Reuse::Shared
            }
            true => Reuse::Any,
            // After a failure that may be that of a kept connection, none of them is trusted.
            false => Reuse::No,
        };
        let next = match tries.once(&endpoint, request, reuse, tally).await? {
            Step::Answered(forwarded) => return Ok(forwarded),
            Step::Again(next) => {
                tried.push(endpoint);
                next
            }
            Step::NotConnected(request, failure) => {
                tried.push(endpoint);
                match tries.may_go_elsewhere() && upstreams.has_untried(service, &tried) {
                    true => Next {
                        request,
                        wait: Duration::ZERO,
                        may_reuse: true,
                    },
                    false => tries.without_connection(request, &failure)?,
                }
            }
        };
        if !next.wait.is_zero() {
            let waited = within(connection, None, pin!(tokio::time::sleep(next.wait))).await;
            waited.ok_or_else(|| ProxyError::no_answer_in_time(&service.id.name))?;
        }
        request = next.request;
        may_reuse = next.may_reuse;
        request.body_mut().hold_anew();
    }
}

/// What a request asks of its sending, beside what it says to the backend.
#[derive(Debug, Default)]
pub(crate) struct SendOptions {
    /// To speak something else.
    pub(crate) upgrade: Option<Upgrade>,
    /// To be answered within this time (gRPC's `grpc-timeout`).
    pub(crate) timeout: Option<Duration>,
    /// Without word of interim answers, which no client of HTTP/1.0 knows (RFC 9110 15.2).
    pub(crate) is_http10: bool,
}

/// The tries of one request.
struct Attempts<'a> {
    connection: &'a Rc<ClientConnection>,
    rule: &'a Rule,
    backend: &'a Backend<'a>,
    options: &'a SendOptions,
    /// The request's deadline.
    total: Option<Instant>,
    /// The same deadline, if the client chose it.
    client_deadline: Option<Instant>,
    /// The start of the first attempt.
    first_started: Option<Instant>,
    retries: Retries<'a>,
    /// Attempts that got no connection in time.
    connect_timeouts: u32,
    /// Whether all tries ended in a connection that did not open or was closed.
    is_unreachable: bool,
}

/// Attempts that may get no connection in time before one that the rule's policy makes: each takes the service's whole `connectTimeout`.
const CONNECT_TIMEOUTS_MAX: u32 = 2;

/// What follows a try.
enum Step {
    Answered(Forwarded),
    Again(Next),
    /// Nothing was sent: another endpoint's turn, if there is one.
    NotConnected(Box<Request<RequestBody>>, SendFailure),
}

impl Attempts<'_> {
    async fn once(
        &mut self,
        endpoint: &Rc<Endpoint>,
        request: Box<Request<RequestBody>>,
        reuse: Reuse,
        tally: &mut ExchangeRecord,
    ) -> Result<Step, ProxyError> {
        let progress = request.body().progress();
        let asked = Instant::now();
        let deadline = earlier(
            self.total,
            self.rule
                .timeouts()
                .backend_request
                .map(|timeout| asked + timeout),
        );
        let first_started = *self.first_started.get_or_insert(asked);
        let client = ClientInfluence {
            progress: progress.as_deref(),
            deadline: self.client_deadline,
            started: asked,
        };
        let is_client_deadline = self.client_deadline.is_some() && deadline == self.client_deadline;
        let opening = endpoint.connection(self.backend.service.spec.connect_timeout, reuse);
        let opened = within(self.connection, deadline, pin!(opening)).await;
        let upstream = match opened {
            Some(Ok(upstream)) => upstream,
            Some(Err(failure @ SendFailure::ConnectionLimit { .. })) => {
                // The limit is the whole service's, and slow clients can exhaust it.
                self.note_outcome(tally, Outcome::Excused);
                let name = &self.backend.service.id.name;
                self.connection
                    .worker()
                    .metrics
                    .limit_exceeded
                    .with_label_values(&[name.as_str(), "connections"])
                    .inc();
                return Err(ProxyError::upstream(name, &failure));
            }
            Some(Err(failure)) => {
                let is_excused = matches!(failure, SendFailure::TooMany { .. })
                    || body_fault(client.progress).is_some();
                self.note_failed(tally, is_excused);
                self.note_failure(&failure, progress.as_deref())?;
                return Ok(Step::NotConnected(request, failure));
            }
            None => {
                let is_short =
                    is_client_deadline || !had_enough_time(first_started, tally.started());
                self.note_failed(tally, is_short || endpoint.may_queue());
                endpoint.give_up(self.backend.service.spec.connect_timeout);
                return self.late(progress.as_deref(), FailedRequest::Unsent(request), true);
            }
        };
        let remains = FailedRequest::Exposed(self.retries.copy(&request, upstream.gives_back()));
        let inform = |interim| self.send_interim(interim);
        let sent = within(
            self.connection,
            deadline,
            pin!(upstream.send(endpoint, request, inform)),
        )
        .await;
        match sent {
            Some(Ok(response)) => {
                tally.note_upstream(asked);
                let upstreams = &self.connection.worker().upstreams;
                self.note_outcome(
                    tally,
                    judge_response(
                        upstreams,
                        &self.backend.service,
                        endpoint,
                        &response,
                        client,
                    ),
                );
                self.answered(response, deadline, remains)
            }
            Some(Err(error)) => {
                if let SendFailure::Protocol { source, .. } = &*error.failure {
                    tally.log_bad_response(&source.detail());
                }
                let is_excused = client.explains_failure(&error.failure);
                self.note_failed(tally, is_excused);
                if error.is_of_endpoint() && !is_excused {
                    self.note_error(endpoint, &error.failure);
                }
                let remains = match error.request {
                    Some(request) if error.is_unsent => FailedRequest::Unsent(request),
                    Some(request) => FailedRequest::Sent(request),
                    None => remains,
                };
                self.failed(&error.failure, progress.as_deref(), remains)
            }
            None => {
                let started = tally.started();
                let is_to_blame = |sent| {
                    !is_client_deadline
                        && client
                            .complete_since(sent)
                            .is_some_and(|since| had_enough_time(since, started))
                };
                // The service had the time of all attempts, the endpoint only that of this one.
                self.note_failed(tally, !is_to_blame(first_started));
                if is_to_blame(asked) && !self.connection.is_stalled() {
                    self.note_error(endpoint, &"no response in time");
                }
                self.late(progress.as_deref(), remains, false)
            }
        }
    }

    /// Records the outcome of an attempt. The breaker counts that of the last one.
    fn note_outcome(&mut self, tally: &mut ExchangeRecord, outcome: Outcome) {
        self.retries.is_excused = matches!(outcome, Outcome::Excused);
        tally.outcome = outcome;
    }

    fn note_failed(&mut self, tally: &mut ExchangeRecord, is_excused: bool) {
        self.note_outcome(
            tally,
            if is_excused {
                Outcome::Excused
            } else {
                Outcome::Failure
            },
        );
    }

    fn note_error(&self, endpoint: &Rc<Endpoint>, reason: &dyn ToString) {
        self.connection
            .worker()
            .upstreams
            .note_error(&self.backend.service, endpoint, reason);
    }

    /// Whether there is no response because of the client.
    fn is_of_client(&self, progress: Option<&BodyProgress>) -> bool {
        let is_awaited = progress.is_some_and(|progress| progress.state() == BodyState::Awaited);
        is_awaited || self.connection.is_stalled() || body_fault(progress).is_some()
    }

    /// Passes an interim answer on (RFC 9110 15.2).
    fn send_interim(&self, mut interim: Response<()>) {
        let status = match interim.status().as_u16() {
            102 => "102",
            103 => "103",
            _ => "other",
        };
        self.connection
            .worker()
            .metrics
            .upstream_informational
            .with_label_values(&[status])
            .inc();
        self.connection.note_informed();
        if !self.options.is_http10 {
            let version = interim.version();
            let headers = interim.headers_mut();
            let present = HeaderSet::of(headers);
            headers::prepare_answer(
                headers,
                present,
                version,
                [&self.rule.filters, self.backend.filters],
            );
            // It has none, whatever it says (RFC 9110 8.6).
            headers.remove(CONTENT_LENGTH);
            self.connection.send_interim(interim);
        }
    }

    fn answered(
        &mut self,
        response: Response<UpstreamBody>,
        deadline: Option<Instant>,
        remains: FailedRequest,
    ) -> Result<Step, ProxyError> {
        let name = &self.backend.service.id.name;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let upgrade = self
                .options
                .upgrade
                .as_ref()
                .ok_or_else(|| ProxyError::unexpected_upgrade(name))?;
            if !upgrade.is_taken_up(&response) {
                return Err(ProxyError::wrong_upgrade(name));
            }
        }
        if self
            .options
            .upgrade
            .as_ref()
            .is_some_and(|upgrade| upgrade.is_mistaken_for(response.status()))
        {
            return Err(ProxyError::not_upgraded(name, response.status()));
        }
        let random = || self.connection.worker().random();
        match self
            .retries
            .after_answer(response.status(), remains, Instant::now, random)
        {
            Decision::Stands => Ok(Step::Answered((response, deadline))),
            // What is left of the response is not waited for: without it the connection is closed.
            Decision::Again(next) => {
                self.is_unreachable = false;
                Ok(Step::Again(next))
            }
            Decision::OutOfTime => Err(ProxyError::no_answer_in_time(name)),
        }
    }

    /// Whether another endpoint may be tried after one that could not be connected to, without a policy that says so.
    fn may_go_elsewhere(&self) -> bool {
        self.connect_timeouts < CONNECT_TIMEOUTS_MAX
            && self.total.is_none_or(|total| Instant::now() < total)
    }

    /// Notes why a try failed. Error: it is the client's own fault.
    fn note_failure(
        &mut self,
        failure: &SendFailure,
        progress: Option<&BodyProgress>,
    ) -> Result<(), ProxyError> {
        if let Some(fault) = body_fault(progress) {
            return Err(fault);
        }
        tracing::debug!(service = %self.backend.service.id.name, error = failure as &dyn std::error::Error, "try failed");
        self.connect_timeouts += u32::from(matches!(
            failure,
            SendFailure::ConnectTimeout { .. } | SendFailure::ResolveTimeout { .. }
        ));
        self.is_unreachable &= failure.is_of_connection();
        Ok(())
    }

    fn failed(
        &mut self,
        failure: &SendFailure,
        progress: Option<&BodyProgress>,
        remains: FailedRequest,
    ) -> Result<Step, ProxyError> {
        self.note_failure(failure, progress)?;
        let random = || self.connection.worker().random();
        let decision =
            self.retries
                .after_failure(failure.delivery(), remains, Instant::now(), random);
        self.decided(decision, failure).map(Step::Again)
    }

    /// What follows if no endpoint that may be tried could be connected to.
    fn without_connection(
        &mut self,
        request: Box<Request<RequestBody>>,
        failure: &SendFailure,
    ) -> Result<Next, ProxyError> {
        let random = || self.connection.worker().random();
        let decision =
            self.retries
                .after_no_connection(failure.delivery(), request, Instant::now(), random);
        // It says nothing against connections that are kept.
        self.decided(decision, failure).map(|next| Next {
            may_reuse: true,
            ..next
        })
    }

    fn decided(&self, decision: Decision, failure: &SendFailure) -> Result<Next, ProxyError> {
        let name = &self.backend.service.id.name;
        match decision {
            Decision::Again(next) => Ok(next),
            Decision::OutOfTime => Err(ProxyError::no_answer_in_time(name)),
            Decision::Stands if self.rule.retry.is_some() && self.is_unreachable => {
                Err(ProxyError::unreachable(name, failure))
            }
            Decision::Stands => Err(ProxyError::upstream(name, failure)),
        }
    }

    /// No answer in time. It is another endpoint's turn only where a stanza says so, and where this one is to blame.
    fn late(
        &mut self,
        progress: Option<&BodyProgress>,
        remains: FailedRequest,
        is_unsent: bool,
    ) -> Result<Step, ProxyError> {
        self.is_unreachable = false;
        let fault = late_fault(progress, self.total, &self.backend.service.id.name);
        if self.rule.retry.is_none() || self.is_of_client(progress) {
            return Err(fault);
        }
        let random = || self.connection.worker().random();
        match self
            .retries
            .after_failure(Delivery::Unknown, remains, Instant::now(), random)
        {
            Decision::Again(next) => Ok(Step::Again(Next {
                may_reuse: next.may_reuse || is_unsent,
                ..next
            })),
            Decision::Stands | Decision::OutOfTime => Err(fault),
        }
    }
}

/// What the client did to its own request, if that is why a try failed.
fn body_fault(progress: Option<&BodyProgress>) -> Option<ProxyError> {
    match progress?.state() {
        BodyState::TooLarge => Some(ProxyError::body_too_large()),
        BodyState::Broken => Some(ProxyError::body_broken()),
        BodyState::Unstarted
        | BodyState::Started
        | BodyState::Awaited
        | BodyState::Complete
        | BodyState::Lagged => None,
    }
}

/// Whose fault it is that there is no answer in time: not the service's where the client still owes part of its request.
fn late_fault(progress: Option<&BodyProgress>, total: Option<Instant>, name: &Name) -> ProxyError {
    if let Some(fault) = body_fault(progress) {
        return fault;
    }
    let is_awaited = progress.is_some_and(|progress| progress.state() == BodyState::Awaited);
    match total.is_some_and(|total| Instant::now() >= total) {
        _ if !is_awaited => ProxyError::no_answer_in_time(name),
        true => ProxyError::request_incomplete(),
        false => ProxyError::request_timeout(),
    }
}

fn earlier<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

/// `future`'s output, or `None` once the deadline passed or the connection stood still for too long. A timer is armed only for a
/// deadline of the rule's own. The caller keeps the future: what an async function takes, it moves more than once.
async fn within<F: Future>(
    connection: &ClientConnection,
    deadline: Option<Instant>,
    mut future: Pin<&mut F>,
) -> Option<F::Output> {
    let mut timer = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline.into())));
    poll_fn(|cx| {
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        let is_late = timer
            .as_mut()
            .is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
        if is_late || connection.is_stalled() {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    })
    .await
}
