//! Sends a policy's own request to a service, over the worker's connections, and reads the whole
//! response. The service's limits, breaker and health apply, but not its policies.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use raftgate_model::Name;
use raftgate_table::{Matched, Service};
use raftgate_upstream::{InFlight, RequestBody, Reuse, UpstreamBody};
use tokio::time::{Instant, timeout_at};

use crate::connection::Downstream;
use crate::exchange::exchange_record::trace::TracedCall;
use crate::exchange::forward::outcome::{PassiveCheck, is_provoked};
use crate::exchange::forward::overload;
use crate::exchange::prepare::backend::{names_endpoint, set_host};
use crate::exchange::prepare::first_report::await_first_report;
use crate::worker::queue::Waiter;
use crate::worker::uses::Use;

/// The maximum number of attempts if a connection cannot be opened or is closed before a response
/// arrives.
const TRIES_MAX: usize = 3;

/// The reason why a call has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallError {
    NoService,
    OverLimit,
    NoCertificate,
    NoEndpoint,
    NoConnection,
    InvalidRequest,
    TimedOut,
    Closed,
    Truncated,
    TooLarge,
}

impl CallError {
    fn as_str(self) -> &'static str {
        match self {
            CallError::NoService => "the service does not exist",
            CallError::OverLimit => "the service has reached its limits, or its breaker is open",
            CallError::NoCertificate => "the client certificate is missing",
            CallError::NoEndpoint => "no healthy endpoint",
            CallError::NoConnection => "no connection",
            CallError::InvalidRequest => "the request is not valid",
            CallError::TimedOut => "no response in time",
            CallError::Closed => "the connection was closed before a response",
            CallError::Truncated => "the response was truncated",
            CallError::TooLarge => "the response is too large",
        }
    }
}

/// A call to a service in the table that matched the request.
pub(crate) struct ServiceCall<'a> {
    pub(crate) connection: &'a Downstream,
    pub(crate) matched: &'a Matched,
    pub(crate) service: &'a Name,
    pub(crate) timeout: Duration,
    /// Whether the request is sent again although the service may have received it.
    pub(crate) is_repeatable: bool,
    pub(crate) response_bytes_max: usize,
    /// The call's span, if this node traces.
    pub(crate) traced: Option<TracedCall<'a>>,
}

impl ServiceCall<'_> {
    /// Sends the request that `build` returns for each attempt.
    pub(crate) async fn send(
        &self,
        build: impl Fn() -> Option<Request<RequestBody>>,
    ) -> Result<Response<Bytes>, CallError> {
        let result = self.admit_and_send(build).await;
        if let Some(traced) = self.traced {
            let status = result.as_ref().map(|response| response.status().as_u16());
            traced.end(status.map_err(|error| error.as_str()));
        }
        result
    }

    async fn admit_and_send(
        &self,
        build: impl Fn() -> Option<Request<RequestBody>>,
    ) -> Result<Response<Bytes>, CallError> {
        let deadline = Instant::now() + self.timeout;
        let Matched { snapshot, rule, .. } = self.matched;
        let service = snapshot.service(self.service).ok_or(CallError::NoService)?;
        let service = &match service.awaits_registry {
            true => await_first_report(self.connection.worker(), service, Some(self.timeout)).await,
            false => Arc::clone(service),
        };
        let foreign = snapshot.foreign_team(&rule.route, &service.id.name);
        let mut admission = overload::admit(self.connection.worker(), service, foreign)
            .map_err(|_| CallError::OverLimit)?;
        let mut is_excused = false;
        let outcome = self
            .exchange(service, build, deadline, &mut is_excused)
            .await;
        if let Some(admission) = admission
            .as_mut()
            .filter(|_| !is_excused && !snapshot.spares_health_of(service))
        {
            let has_failed = outcome
                .as_ref()
                .map_or(true, |it| it.status().is_server_error());
            overload::note_outcome(admission, service, has_failed);
        }
        outcome
    }

    /// Tries the service's endpoints. Sets `is_excused` if the client may have caused the failure.
    async fn exchange(
        &self,
        service: &Arc<Service>,
        build: impl Fn() -> Option<Request<RequestBody>>,
        deadline: Instant,
        is_excused: &mut bool,
    ) -> Result<Response<Bytes>, CallError> {
        let certificate = self.matched.snapshot.client_certificate(service);
        let certificate = certificate.map_err(|_| CallError::NoCertificate)?;
        let upstreams = &self.connection.worker().upstreams;
        self.connection
            .worker()
            .follow(service, &self.matched.snapshot);
        let check = PassiveCheck::of(self.connection.worker(), &self.matched.snapshot, service);
        let connect_timeout = service.spec.connect_timeout;
        let mut tried = Vec::new();
        let mut reuse = Reuse::Any;
        let mut version = Arc::clone(service);
        let mut since = None;
        let mut unserved = None;
        loop {
            if let Some(error) = unserved.take() {
                Box::pin(self.wait(service, deadline, &mut since, is_excused))
                    .await
                    .ok_or(error)?;
                version = self.connection.worker().version_for_retry(service, false);
                tried.clear();
            }
            let Ok(place) = self
                .connection
                .worker()
                .take_place(&self.waiter(&version, deadline))
                .await
            else {
                *is_excused = true;
                return Err(CallError::OverLimit);
            };
            let Ok(endpoint) = upstreams.endpoint(&version, certificate, None, &tried) else {
                unserved = Some(CallError::NoEndpoint);
                continue;
            };
            let _counted = Use::at(self.connection.worker(), &endpoint);
            tried.push(Rc::clone(&endpoint));
            let in_flight = InFlight::new(&endpoint);
            let started = Instant::now();
            let may_retry = |is_stale: bool| {
                tried.len() < TRIES_MAX && (is_stale || upstreams.has_untried(service, &tried))
            };
            let Some(mut request) = build().map(Box::new) else {
                *is_excused = true;
                return Err(CallError::InvalidRequest);
            };
            let opening = endpoint.connection_for(None, request.headers(), connect_timeout, reuse);
            let opened = timeout_at(deadline, opening).await;
            let connection = match opened {
                Ok(Ok(connection)) => connection,
                Ok(Err(_)) if may_retry(false) => continue,
                Ok(Err(_)) => {
                    unserved = Some(CallError::NoConnection);
                    continue;
                }
                Err(_) => {
                    endpoint.give_up(connect_timeout);
                    return Err(CallError::TimedOut);
                }
            };
            *is_excused = false;
            if names_endpoint(service, [&[], &[]]) {
                set_host(request.headers_mut(), &endpoint);
            }
            if let Some(traced) = self.traced {
                traced.note_request(&mut request, &version, &endpoint);
            }
            let sent = connection.send(&endpoint, request, |_| {});
            let error = match timeout_at(deadline, sent).await {
                Ok(Ok(response)) => {
                    check.note_status(&endpoint, response.status());
                    *is_excused = is_provoked(response.status().as_u16());
                    place.iter().for_each(|place| place.note_response());
                    let _in_flight = if response.status().is_server_error() && !*is_excused {
                        upstreams.note_failed_request(in_flight, started.elapsed());
                        None
                    } else {
                        in_flight.note_response(service, started.elapsed().as_secs_f64());
                        Some(in_flight)
                    };
                    return timeout_at(deadline, self.read(response))
                        .await
                        .unwrap_or(Err(CallError::TimedOut));
                }
                Ok(Err(error)) => error,
                Err(_) => {
                    check.note_error(&endpoint, &"no response in time");
                    return Err(CallError::TimedOut);
                }
            };
            if error.is_of_endpoint() {
                check.note_error(&endpoint, &error.failure);
            }
            if !may_retry(error.is_reused) || !(self.is_repeatable || error.is_unsent) {
                *is_excused = error.failure.is_of_request();
                return Err(CallError::Closed);
            }
            reuse = Reuse::No;
        }
    }

    fn waiter<'a>(&'a self, service: &'a Arc<Service>, deadline: Instant) -> Waiter<'a> {
        Waiter {
            connection: Some(self.connection),
            deadline: Some(deadline.into()),
            ..Waiter::new(self.matched, service, self.connection.peer())
        }
    }

    /// Waits for an endpoint, if the service lets requests wait. That is no failure for its breaker.
    async fn wait(
        &self,
        service: &Arc<Service>,
        deadline: Instant,
        since: &mut Option<std::time::Instant>,
        is_excused: &mut bool,
    ) -> Option<()> {
        let worker = self.connection.worker();
        worker.wait_limit(service)?;
        *is_excused = true;
        worker
            .wait_for_endpoint(self.waiter(service, deadline), since)
            .await
            .ok()
    }

    async fn read(&self, response: Response<UpstreamBody>) -> Result<Response<Bytes>, CallError> {
        let (head, body) = response.into_parts();
        match Limited::new(body, self.response_bytes_max).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => Err(CallError::TooLarge),
            Err(_) => Err(CallError::Truncated),
        }
    }
}
