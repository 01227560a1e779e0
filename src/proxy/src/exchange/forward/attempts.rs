//! Sends a request to one endpoint, and judges the result.

use std::pin::pin;
use std::rc::Rc;
use std::time::Instant;

use http::header::CONTENT_LENGTH;
use http::{Request, Response, StatusCode};
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::Rule;
use raftgate_upstream::{
    Admission, BodyProgress, BodyState, Delivery, Endpoint, Refused, RequestBody, Reuse, SendError,
    SendFailure, UpstreamBody,
};

use super::outcome::{BreakerOutcome, ClientInfluence, PassiveCheck, had_enough_time};
use super::retry::{Decision, FailedRequest, Next, Retries};
use super::{Destination, Forwarded, SendOptions, within};
use crate::connection::Downstream;
use crate::exchange::exchange_record::ExchangeRecord;
use crate::exchange::prepare::backend::Backend;
use crate::message::error::ProxyError;
use crate::message::header_set::HeaderSet;
use crate::message::headers;

/// The number of connect timeouts after which further attempts require a retry policy on the rule.
/// Each timeout lasts for the service's full `connectTimeout`.
const CONNECT_TIMEOUTS_MAX: u32 = 2;

/// The state of the attempts for one request.
pub(super) struct Attempts<'a> {
    connection: &'a Rc<Downstream>,
    rule: &'a Rule,
    backend: &'a Backend<'a>,
    options: &'a SendOptions,
    /// The request's deadline.
    total: Option<Instant>,
    /// The request's deadline if the client chose it.
    client_deadline: Option<Instant>,
    /// The start of the first attempt.
    first_started: Option<Instant>,
    pub(super) retries: Retries<'a>,
    /// The number of attempts that timed out while connecting.
    connect_timeouts: u32,
    /// Whether every attempt failed because its connection could not be opened or was closed.
    is_unreachable: bool,
}

/// The facts by which one attempt is judged.
struct Attempt<'a> {
    endpoint: &'a Rc<Endpoint>,
    deadline: Option<Instant>,
    /// The start of the request's first attempt.
    first_started: Instant,
    client: ClientInfluence<'a>,
}

impl Attempt<'_> {
    /// Returns true if the attempt's deadline is the one that the client has chosen.
    fn has_client_deadline(&self) -> bool {
        self.client.deadline.is_some() && self.deadline == self.client.deadline
    }
}

/// Returns true if the backend may have processed a request despite this error.
fn may_be_processed(error: &SendError) -> bool {
    let delivery = error.failure.delivery();
    !error.is_unsent && !matches!(delivery, Delivery::NotProcessed | Delivery::Rejected)
}

/// The result of one attempt.
pub(super) enum Step {
    Responded(Forwarded),
    Again(Next),
    /// Nothing was sent, so another endpoint can be tried.
    NotConnected(Box<Request<RequestBody>>, SendFailure),
}

impl<'a> Attempts<'a> {
    #[inline]
    pub(super) fn new(
        Destination {
            connection,
            rule,
            backend,
        }: Destination<'a>,
        options: &'a SendOptions,
        admission: Option<&'a Admission>,
        started: Instant,
    ) -> Attempts<'a> {
        let total =
            earlier(rule.timeouts().request, options.timeout).map(|timeout| started + timeout);
        let is_client_first = options
            .timeout
            .is_some_and(|own| rule.timeouts().request.is_none_or(|of_rule| own < of_rule));
        let client_deadline = total.filter(|_| is_client_first);
        let retries =
            Retries::new(rule.retry.as_deref(), total, backend.speaks_http2()).within(admission);
        Attempts {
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
        }
    }

    pub(super) async fn once(
        &mut self,
        endpoint: &Rc<Endpoint>,
        request: Box<Request<RequestBody>>,
        reuse: Reuse,
        record: &mut ExchangeRecord,
    ) -> Result<Step, ProxyError> {
        let progress = request.body().progress();
        let attempt = self.begin(endpoint, progress.as_ref(), record);
        let deadline = attempt.deadline;
        let opening = endpoint.connection_for(
            Some(self.connection.logins()),
            request.headers(),
            self.backend.service.spec.connect_timeout,
            reuse,
        );
        let opened = within(self.connection, deadline, pin!(opening)).await;
        if endpoint.may_queue() {
            record.note_queue_time(attempt.client.started);
        }
        let upstream = match opened {
            Some(Ok(upstream)) => upstream,
            Some(Err(failure)) => return self.not_connected(&attempt, request, failure, record),
            None => return self.no_connection_in_time(&attempt, request, record),
        };
        let copy = FailedRequest::Exposed(self.retries.copy(&request, upstream.gives_back()));
        // The client may leave at any time.
        let was_processed = std::mem::replace(&mut record.may_be_processed, true);
        let inform = |interim| self.send_interim(interim);
        let client = Rc::downgrade(self.connection.logins());
        let sent = within(
            self.connection,
            deadline,
            pin!(upstream.send_for(client, record.claims(), endpoint, request, inform)),
        )
        .await;
        match sent {
            Some(Ok(response)) => {
                record.may_be_processed =
                    was_processed || !self.backend.fails_over_on(response.status());
                self.note_response(&attempt, &response, record);
                self.handle_response(response, deadline, copy)
            }
            Some(Err(error)) => {
                record.may_be_processed = was_processed || may_be_processed(&error);
                self.broke(&attempt, error, copy, record)
            }
            None => self.no_response_in_time(&attempt, copy, record),
        }
    }

    #[inline]
    fn begin<'e>(
        &mut self,
        endpoint: &'e Rc<Endpoint>,
        progress: Option<&'e Rc<BodyProgress>>,
        record: &mut ExchangeRecord,
    ) -> Attempt<'e> {
        let started = time::now();
        record.note_attempt_start(started, progress.cloned(), self.client_deadline);
        let timeout = self.rule.timeouts().backend_request;
        Attempt {
            endpoint,
            deadline: earlier(self.total, timeout.map(|timeout| started + timeout)),
            first_started: *self.first_started.get_or_insert(started),
            client: ClientInfluence {
                progress: progress.map(Rc::as_ref),
                deadline: self.client_deadline,
                started,
            },
        }
    }

    #[inline]
    fn note_response(
        &mut self,
        attempt: &Attempt<'_>,
        response: &Response<UpstreamBody>,
        record: &mut ExchangeRecord,
    ) {
        record.note_upstream(attempt.client.started, response.status());
        if let Some(bill) = &mut record.bill {
            bill.note_response(response);
        }
        let outcome = self
            .check()
            .judge_response(attempt.endpoint, response, attempt.client);
        self.note_outcome(record, outcome);
    }

    #[cold]
    fn not_connected(
        &mut self,
        attempt: &Attempt<'_>,
        request: Box<Request<RequestBody>>,
        failure: SendFailure,
        record: &mut ExchangeRecord,
    ) -> Result<Step, ProxyError> {
        record.note_failed_attempt(&failure);
        if let SendFailure::ConnectionLimit { .. } = failure {
            // The limit applies to the whole service, and slow clients can exhaust it.
            self.note_outcome(record, BreakerOutcome::Excused);
            let name = &self.backend.service.id.name;
            self.connection
                .worker()
                .count_refusal(&self.backend.service, Refused::Connections);
            return Err(ProxyError::upstream(name, &failure));
        }
        let progress = attempt.client.progress;
        let is_excused =
            matches!(failure, SendFailure::TooMany { .. }) || body_error(progress).is_some();
        self.note_failed(record, is_excused);
        self.note_failure(&failure, progress)?;
        Ok(Step::NotConnected(request, failure))
    }

    #[cold]
    fn no_connection_in_time(
        &mut self,
        attempt: &Attempt<'_>,
        request: Box<Request<RequestBody>>,
        record: &mut ExchangeRecord,
    ) -> Result<Step, ProxyError> {
        record.note_failed_attempt(&"no connection in time");
        let is_short = attempt.has_client_deadline()
            || self.is_foreign_timeout(attempt.deadline)
            || !had_enough_time(attempt.first_started, record.started());
        self.note_failed(record, is_short || attempt.endpoint.may_queue());
        attempt
            .endpoint
            .give_up(self.backend.service.spec.connect_timeout);
        self.timed_out(
            attempt.client.progress,
            FailedRequest::Unsent(request),
            true,
        )
    }

    /// Judges an attempt that has failed on an open connection.
    #[cold]
    fn broke(
        &mut self,
        attempt: &Attempt<'_>,
        error: SendError,
        copy: FailedRequest,
        record: &mut ExchangeRecord,
    ) -> Result<Step, ProxyError> {
        record.note_failed_attempt(&error.failure);
        if let SendFailure::Protocol { source, .. } = &*error.failure {
            record.log_bad_response(&source.detail());
        }
        let is_excused = attempt.client.explains_failure(&error.failure);
        self.note_failed(record, is_excused);
        if error.is_of_endpoint() && !is_excused {
            self.check().note_error(attempt.endpoint, &error.failure);
        }
        let request = match error.request {
            Some(request) if error.is_unsent => FailedRequest::Unsent(request),
            Some(request) => FailedRequest::Sent(request),
            None => copy,
        };
        self.failed(&error.failure, attempt.client.progress, request)
    }

    #[cold]
    fn no_response_in_time(
        &mut self,
        attempt: &Attempt<'_>,
        copy: FailedRequest,
        record: &mut ExchangeRecord,
    ) -> Result<Step, ProxyError> {
        if attempt.has_client_deadline() {
            record.note_abandoned();
        }
        record.note_given_up();
        record.note_failed_attempt(&"no response in time");
        let started = record.started();
        let is_foreign = self.is_foreign_timeout(attempt.deadline);
        let is_to_blame = |sent| {
            let complete_since = attempt.client.complete_since(sent);
            !attempt.has_client_deadline()
                && !is_foreign
                && complete_since.is_some_and(|since| had_enough_time(since, started))
        };
        // The service is judged on the duration of all attempts, but the endpoint only on the
        // duration of this attempt.
        self.note_failed(record, !is_to_blame(attempt.first_started));
        // The service does the work of a foreign team's retry, so it counts against the budget.
        self.retries.is_excused &= !is_foreign;
        if is_to_blame(attempt.client.started)
            && (!self.connection.is_stalled() || self.check().has_fallback())
        {
            self.check()
                .note_error(attempt.endpoint, &"no response in time");
        }
        self.timed_out(attempt.client.progress, copy, false)
    }

    /// Returns true if an attempt has passed a deadline that the service's owner did not choose.
    fn is_foreign_timeout(&self, deadline: Option<Instant>) -> bool {
        let is_late = deadline.is_some_and(|deadline| deadline <= time::now());
        let is_idle = self.connection.is_stalled() && self.backend.has_idle_timeout();
        (is_late || is_idle) && self.backend.foreign_team().is_some()
    }

    /// Records the outcome of an attempt. The circuit breaker counts only the last attempt's
    /// outcome.
    fn note_outcome(&mut self, record: &mut ExchangeRecord, outcome: BreakerOutcome) {
        self.retries.is_excused = matches!(outcome, BreakerOutcome::Excused);
        record.outcome = outcome;
    }

    fn note_failed(&mut self, record: &mut ExchangeRecord, is_excused: bool) {
        self.note_outcome(
            record,
            if is_excused {
                BreakerOutcome::Excused
            } else {
                BreakerOutcome::Failure
            },
        );
    }

    fn check(&self) -> PassiveCheck<'_> {
        PassiveCheck::of(
            self.connection.worker(),
            self.backend.table(),
            &self.backend.service,
        )
    }

    /// Returns true if the client is the reason for the missing response.
    fn is_caused_by_client(&self, progress: Option<&BodyProgress>) -> bool {
        let is_awaited = progress.is_some_and(|progress| progress.state() == BodyState::Awaited);
        is_awaited || self.connection.is_stalled() || body_error(progress).is_some()
    }

    /// Forwards an interim response to the client (RFC 9110 §15.2).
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
        self.connection.note_interim_response();
        if !self.options.is_http10 {
            let version = interim.version();
            let headers = interim.headers_mut();
            let present = HeaderSet::of(headers);
            headers::prepare_response(headers, present, version, self.backend.all_filters());
            // An interim response has no body, so it must not have a length (RFC 9110 §8.6).
            headers.remove(CONTENT_LENGTH);
            self.connection.send_interim(interim);
        }
    }

    #[inline(always)]
    fn handle_response(
        &mut self,
        response: Response<UpstreamBody>,
        deadline: Option<Instant>,
        failed_request: FailedRequest,
    ) -> Result<Step, ProxyError> {
        let name = &self.backend.service.id.name;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let upgrade = self
                .options
                .upgrade
                .as_ref()
                .ok_or_else(|| ProxyError::unexpected_upgrade(name))?;
            if !upgrade.is_accepted_by(&response) {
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
        self.retries.note_pause(&response, time::now, time::wall);
        let random = || self.connection.worker().random();
        match self
            .retries
            .after_response(response.status(), failed_request, time::now, random)
        {
            Decision::NoRetry => Ok(Step::Responded((response, deadline))),
            Decision::OutOfTime if self.backend.fails_over_on(response.status()) => {
                Ok(Step::Responded((response, deadline)))
            }
            // Drop the rest of the response instead of waiting for it. This closes its connection.
            Decision::Again(next) => {
                self.is_unreachable = false;
                Ok(Step::Again(next))
            }
            Decision::OutOfTime => Err(ProxyError::response_timeout(name)),
        }
    }

    /// Returns true if another endpoint may be tried after a connect failure, even without a retry
    /// policy.
    pub(super) fn may_try_another_endpoint(&self) -> bool {
        self.connect_timeouts < CONNECT_TIMEOUTS_MAX
            && self.total.is_none_or(|total| time::now() < total)
    }

    /// Records why an attempt failed. Returns an error if the client caused the failure.
    fn note_failure(
        &mut self,
        failure: &SendFailure,
        progress: Option<&BodyProgress>,
    ) -> Result<(), ProxyError> {
        if let Some(error) = body_error(progress) {
            return Err(error);
        }
        tracing::debug!(service = %self.backend.service.id.name, error =
            failure as &dyn std::error::Error, "attempt failed");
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
        failed_request: FailedRequest,
    ) -> Result<Step, ProxyError> {
        self.note_failure(failure, progress)?;
        let random = || self.connection.worker().random();
        let decision =
            self.retries
                .after_failure(failure.delivery(), failed_request, time::now(), random);
        self.decided(decision, failure).map(Step::Again)
    }

    /// Decides whether to retry after connecting to all eligible endpoints has failed.
    pub(super) fn without_connection(
        &mut self,
        request: Box<Request<RequestBody>>,
        failure: &SendFailure,
    ) -> Result<Next, ProxyError> {
        let random = || self.connection.worker().random();
        let decision =
            self.retries
                .after_no_connection(failure.delivery(), request, time::now(), random);
        // A connect failure does not mean that pooled connections are stale.
        self.decided(decision, failure).map(|next| Next {
            may_reuse: true,
            ..next
        })
    }

    fn decided(&self, decision: Decision, failure: &SendFailure) -> Result<Next, ProxyError> {
        let name = &self.backend.service.id.name;
        match decision {
            Decision::Again(next) => Ok(next),
            Decision::OutOfTime => Err(ProxyError::response_timeout(name)),
            Decision::NoRetry if self.rule.retry.is_some() && self.is_unreachable => {
                Err(ProxyError::unreachable(name, failure))
            }
            Decision::NoRetry => Err(ProxyError::upstream(name, failure)),
        }
    }

    /// Handles an attempt that timed out. It is retried only if the rule has a retry policy and the
    /// client did not cause the timeout.
    fn timed_out(
        &mut self,
        progress: Option<&BodyProgress>,
        failed_request: FailedRequest,
        is_unsent: bool,
    ) -> Result<Step, ProxyError> {
        self.is_unreachable = false;
        let error = timeout_error(progress, self.total, &self.backend.service.id.name);
        if self.rule.retry.is_none() || self.is_caused_by_client(progress) {
            return Err(error);
        }
        let random = || self.connection.worker().random();
        match self
            .retries
            .after_failure(Delivery::Unknown, failed_request, time::now(), random)
        {
            Decision::Again(next) => Ok(Step::Again(Next {
                may_reuse: next.may_reuse || is_unsent,
                ..next
            })),
            Decision::NoRetry | Decision::OutOfTime => Err(error),
        }
    }
}

/// Returns the error for a request body that is too large, was aborted by the client, or is lost.
fn body_error(progress: Option<&BodyProgress>) -> Option<ProxyError> {
    match progress?.state() {
        BodyState::TooLarge => Some(ProxyError::body_too_large()),
        BodyState::Broken => Some(ProxyError::body_broken(progress)),
        BodyState::Lagged => Some(ProxyError::buffer_unreadable()),
        BodyState::Unstarted | BodyState::Started | BodyState::Awaited | BodyState::Complete => {
            None
        }
    }
}

/// Returns the error for a timeout. The client is blamed instead of the service if part of its
/// request is still missing.
fn timeout_error(
    progress: Option<&BodyProgress>,
    total: Option<Instant>,
    name: &Name,
) -> ProxyError {
    if let Some(error) = body_error(progress) {
        return error;
    }
    let is_awaited = progress.is_some_and(|progress| progress.state() == BodyState::Awaited);
    match total.is_some_and(|total| time::now() >= total) {
        _ if !is_awaited => ProxyError::response_timeout(name),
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
