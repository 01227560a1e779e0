//! Decides whether and when a request is retried. Apart from buffering bodies this module is pure:
//! time and randomness are arguments.
//!
//! Without a `retry` policy, a request is retried immediately in these cases:
//!
//! | failure | methods | retries |
//! |---|---|---|
//! | no byte of the request was sent | all | 1 |
//! | the connection closed before the response began | idempotent (RFC 9110 §9.2.2) | 1 |
//! | the backend rejected the request without processing it (RFC 9113 §8.7) | all | 3 |
//! | the backend closed the connection gracefully without processing the request | all | 16 |
//!
//! With a policy (Gateway API `HTTPRouteRetry`):
//!
//! - A response with one of its `codes` is discarded and the request is retried, for all methods.
//! - A failure after bytes were sent is retried for idempotent methods, and any other failure for
//!   all methods.
//! - After `Retry-After`, an endpoint that has already been tried must wait. If that would take too long,
//!   the response is final.
//! - `backoff` is the minimum wait before each retry. If the wait would end after the request's
//!   deadline, there is no further attempt and the response is a timeout (Gateway API,
//!   `timeouts.request`).
//!
//! Failed connection attempts do not count as retries. Nothing was sent, so every other endpoint is
//! tried once first (`forward`).
//!
//! A retry sends the body again from its first byte, so the part already sent must still be
//! buffered.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use http::header::RETRY_AFTER;
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use raftgate_base::backoff::{Backoff, jittered};
use raftgate_model::spec::Retry;
use raftgate_upstream::{Admission, Budgets, Delivery, Keep, RequestBody};

/// The number of retries without a retry policy.
const RETRIES_DEFAULT: u32 = 1;
/// The number of retries for requests that a backend rejected. The limit is low because the backend
/// may be overloaded.
const RETRIES_REFUSED: u32 = 3;
/// The number of retries for requests left unprocessed by a graceful connection shutdown.
///
/// The limit is high because, under load, a backend that closes each connection after 50 requests
/// can turn the same requests away repeatedly. Each retry costs the backend at most one connection.
const RETRIES_NOT_PROCESSED: u32 = 16;
/// The maximum factor by which the backoff can grow.
const GROWTH_MAX: u32 = 10;
/// The maximum backoff, unless the policy's minimum is longer.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest `Retry-After` that a request waits for.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The request from a failed attempt, if it is still available for a retry.
#[derive(Debug)]
pub(crate) enum FailedRequest {
    /// The original request. None of it was sent.
    Unsent(Box<Request<RequestBody>>),
    /// The original request, which may have been sent.
    Sent(Box<Request<RequestBody>>),
    /// A copy, if one was made, of a request that may have been sent.
    Exposed(Option<RequestCopy>),
}

impl FailedRequest {
    fn is_exposed(&self) -> bool {
        matches!(self, FailedRequest::Exposed(_) | FailedRequest::Sent(_))
    }

    fn method(&self) -> Option<&Method> {
        match self {
            FailedRequest::Unsent(request) | FailedRequest::Sent(request) => Some(request.method()),
            FailedRequest::Exposed(copy) => copy.as_ref().map(|copy| &copy.method),
        }
    }

    fn into_request(self) -> Option<Box<Request<RequestBody>>> {
        match self {
            FailedRequest::Unsent(request) | FailedRequest::Sent(request) => Some(request),
            FailedRequest::Exposed(copy) => copy.map(RequestCopy::into_request),
        }
    }
}

/// A copy of a request, used for a retry if a failed attempt does not return the original.
///
/// Most copies are never used, so the headers are stored in a list, which is cheaper to clone and
/// drop than an indexed map.
#[derive(Debug)]
pub(crate) struct RequestCopy {
    method: Method,
    uri: Uri,
    fields: Vec<(HeaderName, HeaderValue)>,
    body: RequestBody,
}

impl RequestCopy {
    fn of(request: &Request<RequestBody>) -> Option<RequestCopy> {
        let body = request.body().again()?;
        let fields = request.headers().iter();
        Some(RequestCopy {
            method: request.method().clone(),
            uri: request.uri().clone(),
            fields: fields
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            body,
        })
    }

    fn into_request(self) -> Box<Request<RequestBody>> {
        let mut request = Box::new(Request::new(self.body));
        *request.method_mut() = self.method;
        *request.uri_mut() = self.uri;
        for (name, value) in self.fields {
            request.headers_mut().append(name, value);
        }
        request
    }
}

/// The next attempt.
#[derive(Debug)]
pub(crate) struct Next {
    /// The request to send.
    pub(crate) request: Box<Request<RequestBody>>,
    /// The delay before the attempt.
    pub(crate) wait: Duration,
    /// Whether a pooled connection may be used. False if the last failure suggests that pooled
    /// connections are stale.
    pub(crate) may_reuse: bool,
}

impl Next {
    /// Returns an attempt that starts immediately, on any connection.
    pub(super) fn now(request: Box<Request<RequestBody>>) -> Next {
        Next {
            request,
            wait: Duration::ZERO,
            may_reuse: true,
        }
    }
}

/// The decision whether to retry after an attempt.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Retry the request.
    Again(Next),
    /// Do not retry: the result of the last attempt is final.
    NoRetry,
    /// Do not retry, because the backoff would end after the request's deadline.
    OutOfTime,
}

/// The retry state of one request.
#[derive(Debug)]
pub(crate) struct Retries<'a> {
    policy: Option<&'a Retry>,
    made: u32,
    deadline: Option<Instant>,
    /// Whether the backend can report that it did not process a request, which requires HTTP/2.
    reports_unprocessed: bool,
    /// The request's admission to a service that may have a retry budget.
    admission: Option<&'a Admission>,
    /// Whether the client caused the last failure. Such a retry is not charged to the retry budget.
    pub(crate) is_excused: bool,
    /// Whether a usable endpoint has not been tried yet.
    pub(crate) has_alternative: bool,
    /// The latest end of a `Retry-After`.
    paused_until: Option<Instant>,
    /// The reason why a retry that the policy wants is impossible.
    pub(crate) skipped: Option<&'static str>,
}

impl<'a> Retries<'a> {
    /// Creates the state for a request with the rule's retry `policy` and the request's `deadline`.
    pub(crate) fn new(
        policy: Option<&'a Retry>,
        deadline: Option<Instant>,
        is_http2: bool,
    ) -> Retries<'a> {
        Retries {
            policy,
            made: 0,
            deadline,
            reports_unprocessed: is_http2,
            admission: None,
            is_excused: false,
            has_alternative: false,
            paused_until: None,
            skipped: None,
        }
    }

    /// Applies the service's retry budget.
    pub(crate) fn within(self, admission: Option<&'a Admission>) -> Retries<'a> {
        Retries { admission, ..self }
    }

    /// Makes the request's body replayable if the request may be retried.
    pub(crate) fn keep(
        &self,
        mut request: Box<Request<RequestBody>>,
        bytes_max: Option<usize>,
        budgets: &Arc<Budgets>,
    ) -> Box<Request<RequestBody>> {
        if self.policy.is_some() || self.reports_unprocessed || request.method().is_idempotent() {
            let body = mem::replace(request.body_mut(), RequestBody::Empty);
            *request.body_mut() = body.keep(
                if self.reports_unprocessed {
                    Keep::Beginning
                } else {
                    Keep::Long
                },
                bytes_max,
                budgets,
            );
        }
        request
    }

    /// Copies the request before it is sent, if a retry may need the copy. Without a policy, no
    /// copy is needed if a failed attempt returns the original (`comes_back`).
    pub(crate) fn copy(
        &self,
        request: &Request<RequestBody>,
        comes_back: bool,
    ) -> Option<RequestCopy> {
        let may_fail_safely = self.reports_unprocessed || request.method().is_idempotent();
        let is_useful = match self.policy {
            Some(policy) => {
                self.made < policy.attempts && (may_fail_safely || !policy.codes.is_empty())
            }
            None => self.made < RETRIES_NOT_PROCESSED && may_fail_safely && !comes_back,
        };
        if is_useful {
            RequestCopy::of(request)
        } else {
            None
        }
    }

    /// Records the `Retry-After` of a response whose status is retried.
    pub(crate) fn note_pause<B>(
        &mut self,
        response: &Response<B>,
        now: impl FnOnce() -> Instant,
        date: impl FnOnce() -> SystemTime,
    ) {
        if self
            .policy
            .is_some_and(|policy| policy.codes.contains(&response.status()))
            && let Some(text) = response
                .headers()
                .get(RETRY_AFTER)
                .and_then(|value| value.to_str().ok())
        {
            let seconds = text
                .parse()
                .ok()
                .and_then(|seconds: f64| Duration::try_from_secs_f64(seconds.min(1e9)).ok());
            let pause = seconds.or_else(|| {
                httpdate::parse_http_date(text)
                    .ok()?
                    .duration_since(date())
                    .ok()
            });
            self.paused_until = self
                .paused_until
                .max(pause.and_then(|pause| now().checked_add(pause)));
        }
    }

    fn skip(&mut self, reason: &'static str, decision: Decision) -> Decision {
        self.skipped = self.policy.map(|_| reason);
        decision
    }

    /// Decides whether to retry after a response with `status`.
    pub(crate) fn after_response(
        &mut self,
        status: StatusCode,
        failed_request: FailedRequest,
        now: impl FnOnce() -> Instant,
        random: impl FnOnce() -> u64,
    ) -> Decision {
        if !self
            .policy
            .is_some_and(|policy| policy.codes.contains(&status))
        {
            return Decision::NoRetry;
        }
        failed_request
            .into_request()
            .map_or(Decision::NoRetry, |request| {
                self.next(request, None, true, now(), random)
            })
    }

    /// Decides whether to retry after connecting to all eligible endpoints has failed.
    pub(crate) fn after_no_connection(
        &mut self,
        delivery: Delivery,
        request: Box<Request<RequestBody>>,
        now: Instant,
        random: impl FnOnce() -> u64,
    ) -> Decision {
        match delivery {
            // All endpoints have been tried.
            Delivery::Unknown if self.policy.is_none() => Decision::NoRetry,
            delivery => self.after_failure(delivery, FailedRequest::Unsent(request), now, random),
        }
    }

    /// Decides whether to retry after a failed attempt.
    pub(crate) fn after_failure(
        &mut self,
        delivery: Delivery,
        failed_request: FailedRequest,
        now: Instant,
        random: impl FnOnce() -> u64,
    ) -> Decision {
        let is_idempotent = failed_request.method().is_some_and(Method::is_idempotent);
        let is_safe = match delivery {
            Delivery::NotProcessed | Delivery::Rejected => true,
            Delivery::Closed => is_idempotent,
            Delivery::Unknown => is_idempotent && self.policy.is_some(),
        };
        match failed_request.is_exposed() && !is_safe {
            true => Decision::NoRetry,
            false => {
                // Only requests that a backend may have processed are charged to the retry budget.
                let uses_budget = failed_request.is_exposed()
                    && !matches!(delivery, Delivery::NotProcessed | Delivery::Rejected);
                failed_request
                    .into_request()
                    .map_or(Decision::NoRetry, |request| {
                        self.next(request, Some(delivery), uses_budget, now, random)
                    })
            }
        }
    }

    fn next(
        &mut self,
        request: Box<Request<RequestBody>>,
        failed: Option<Delivery>,
        uses_budget: bool,
        now: Instant,
        random: impl FnOnce() -> u64,
    ) -> Decision {
        let (allowed_always, may_reuse) = match failed {
            Some(Delivery::NotProcessed) => (RETRIES_NOT_PROCESSED, true),
            Some(Delivery::Rejected) => (RETRIES_REFUSED, true),
            Some(Delivery::Closed | Delivery::Unknown) => (RETRIES_DEFAULT, false),
            None => (RETRIES_DEFAULT, true),
        };
        let allowed = self.policy.map_or(allowed_always, |policy| policy.attempts);
        if self.made >= allowed {
            return Decision::NoRetry;
        }
        if !request.body().is_whole() {
            return self.skip("body", Decision::NoRetry);
        }
        let resumes_at = self.paused_until.filter(|_| !self.has_alternative);
        if resumes_at.is_some_and(|at| {
            at > now + PAUSE_MAX || self.deadline.is_some_and(|deadline| at >= deadline)
        }) {
            return self.skip("retry_after", Decision::NoRetry);
        }
        let wait = self.policy.map_or(Duration::ZERO, |policy| {
            wait(policy.backoff, self.made, random())
                .max(resumes_at.unwrap_or(now).saturating_duration_since(now))
        });
        if self.deadline.is_some_and(|deadline| now + wait >= deadline) {
            return self.skip("deadline", Decision::OutOfTime);
        }
        if uses_budget
            && !self.is_excused
            && self
                .admission
                .is_some_and(|admission| !admission.may_retry())
        {
            return self.skip("budget", Decision::NoRetry);
        }
        self.made += 1;
        Decision::Again(Next {
            request,
            wait,
            may_reuse,
        })
    }
}

/// Returns the backoff after `made` earlier retries. The backoff is uniformly distributed between
/// `least` and an upper bound that doubles with each retry, so that clients that failed at the same
/// time do not retry at the same time.
fn wait(least: Duration, made: u32, random: u64) -> Duration {
    let longest = least.saturating_mul(GROWTH_MAX).min(WAIT_MAX);
    let most = Backoff::new(least, longest).delay(made.saturating_add(1));
    jittered(least, most, random as f64 / u64::MAX as f64)
}

#[cfg(test)]
mod tests;
