//! Decides whether and when a request is retried. Apart from the bodies that it keeps it is pure: time and randomness are
//! arguments.
//!
//! Without a `retry` policy a request is retried immediately, if
//!
//! | what happened | methods | retries |
//! |---|---|---|
//! | no byte of it was sent | all | 1 |
//! | the connection closed before the response began | idempotent (RFC 9110 9.2.2) | 1 |
//! | the backend rejected it without processing it (RFC 9113 8.7) | all | 3 |
//! | the backend closed the connection without an error, and had not processed it | all | 16 |
//!
//! With a policy (Gateway API `HTTPRouteRetry`):
//!
//! - a response with one of its `codes` is discarded and the request retried, whatever the method;
//! - a failure after bytes were sent is retried for idempotent methods; any other failure for all methods;
//! - `backoff` is the minimum wait before each retry. If the wait would end after the request's deadline there is no further
//!   attempt, and the response is a timeout (Gateway API, `timeouts.request`).
//!
//! Failed connection attempts do not count: nothing was sent, so every other endpoint is tried once first (`forward`).
//!
//! The body is sent again from its first byte, if the part that was sent is still buffered.

use std::mem;
use std::time::{Duration, Instant};

use http::{HeaderName, HeaderValue, Method, Request, StatusCode, Uri};

use crate::model::spec::Retry;
use crate::upstream::{Admission, Delivery, Keep, RequestBody};

/// Re-tries, where no stanza says otherwise.
const RETRIES_DEFAULT: u32 = 1;
/// The same of what backends refused. They may have too much to do, and are not to get much more.
const RETRIES_REFUSED: u32 = 3;
/// The same of what was left out when a connection ended without an error. Of a hundred requests at once over one that ends after fifty most are, again
/// and again; for each the backend has no more work than a connection.
const RETRIES_LEFT_OUT: u32 = 16;
/// By how much the least wait is exceeded at most, however often a request was sent again.
const GROWTH_MAX: u32 = 10;
/// The longest wait, unless the stanza's least is longer.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// What is left of a try, for the next one.
#[derive(Debug)]
pub(crate) enum FailedRequest {
    /// The request itself: no byte of it went out.
    Unsent(Box<Request<RequestBody>>),
    /// The request itself, which may have gone out.
    Sent(Box<Request<RequestBody>>),
    /// A copy of what may have gone out, if there is one.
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

/// A request to send again, where a failed one does not come back. Next to none is used, so its fields are a list: a map would be copied
/// with its index, and made again only to be dropped.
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

/// A try that follows.
#[derive(Debug)]
pub(crate) struct Next {
    /// What is sent.
    pub(crate) request: Box<Request<RequestBody>>,
    /// How long to wait before.
    pub(crate) wait: Duration,
    /// Whether the last try says nothing against connections that are kept.
    pub(crate) may_reuse: bool,
}

/// What follows a try that gave no response that stands.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Another try.
    Again(Next),
    /// Nothing: what the last try gave is the response.
    Stands,
    /// Nothing, because the wait before another try would end after the request's deadline.
    OutOfTime,
}

/// The re-tries of one request.
#[derive(Debug)]
pub(crate) struct Retries<'a> {
    policy: Option<&'a Retry>,
    made: u32,
    deadline: Option<Instant>,
    /// Whether a backend can say that it did nothing with a request: over HTTP/2.
    may_be_told: bool,
    /// Of a service that may limit retries.
    admission: Option<&'a Admission>,
    /// Whether the client caused the last failure. Its retry then leaves the budget to others.
    pub(super) is_excused: bool,
}

impl<'a> Retries<'a> {
    /// None made yet. `policy` is the rule's stanza, `deadline` the request's.
    pub(crate) fn new(
        policy: Option<&'a Retry>,
        deadline: Option<Instant>,
        is_http2: bool,
    ) -> Retries<'a> {
        Retries {
            policy,
            made: 0,
            deadline,
            may_be_told: is_http2,
            admission: None,
            is_excused: false,
        }
    }

    /// The same within the budget of the service.
    pub(crate) fn within(self, admission: Option<&'a Admission>) -> Retries<'a> {
        Retries { admission, ..self }
    }

    /// The request as the first try takes it: with a body that can be sent again, where that may be asked for.
    pub(crate) fn keep(&self, mut request: Box<Request<RequestBody>>) -> Box<Request<RequestBody>> {
        if self.policy.is_some() || self.may_be_told || request.method().is_idempotent() {
            let body = mem::replace(request.body_mut(), RequestBody::Empty);
            *request.body_mut() = body.keep(match self.policy {
                _ if self.may_be_told => Keep::Beginning,
                Some(_) => Keep::Short,
                None => Keep::Long,
            });
        }
        request
    }

    /// A copy of what is about to be sent, where there may be a use for it: none, without a stanza, if a request that failed comes back.
    pub(crate) fn copy(
        &self,
        request: &Request<RequestBody>,
        comes_back: bool,
    ) -> Option<RequestCopy> {
        let may_fail_safely = self.may_be_told || request.method().is_idempotent();
        let is_useful = match self.policy {
            Some(policy) => {
                self.made < policy.attempts && (may_fail_safely || !policy.codes.is_empty())
            }
            None => self.made < RETRIES_LEFT_OUT && may_fail_safely && !comes_back,
        };
        if is_useful {
            RequestCopy::of(request)
        } else {
            None
        }
    }

    /// What follows a response of this status.
    pub(crate) fn after_answer(
        &mut self,
        status: StatusCode,
        remains: FailedRequest,
        now: impl FnOnce() -> Instant,
        random: impl FnOnce() -> u64,
    ) -> Decision {
        if !self
            .policy
            .is_some_and(|policy| policy.codes.contains(&status))
        {
            return Decision::Stands;
        }
        remains.into_request().map_or(Decision::Stands, |request| {
            self.next(request, None, true, now(), random)
        })
    }

    /// What follows if no connection was opened to any endpoint that could be tried.
    pub(crate) fn after_no_connection(
        &mut self,
        fate: Delivery,
        request: Box<Request<RequestBody>>,
        now: Instant,
        random: impl FnOnce() -> u64,
    ) -> Decision {
        match fate {
            // There is nowhere else to go.
            Delivery::Unknown if self.policy.is_none() => Decision::Stands,
            fate => self.after_failure(fate, FailedRequest::Unsent(request), now, random),
        }
    }

    /// What follows a failure.
    pub(crate) fn after_failure(
        &mut self,
        fate: Delivery,
        remains: FailedRequest,
        now: Instant,
        random: impl FnOnce() -> u64,
    ) -> Decision {
        let is_idempotent = remains.method().is_some_and(Method::is_idempotent);
        let is_safe = match fate {
            Delivery::NotProcessed | Delivery::Rejected => true,
            Delivery::Closed => is_idempotent,
            Delivery::Unknown => is_idempotent && self.policy.is_some(),
        };
        match remains.is_exposed() && !is_safe {
            true => Decision::Stands,
            false => {
                // What no backend worked on costs none of them anything.
                let costs = remains.is_exposed()
                    && !matches!(fate, Delivery::NotProcessed | Delivery::Rejected);
                remains.into_request().map_or(Decision::Stands, |request| {
                    self.next(request, Some(fate), costs, now, random)
                })
            }
        }
    }

    fn next(
        &mut self,
        request: Box<Request<RequestBody>>,
        failed: Option<Delivery>,
        costs: bool,
        now: Instant,
        random: impl FnOnce() -> u64,
    ) -> Decision {
        let (allowed_always, may_reuse) = match failed {
            Some(Delivery::NotProcessed) => (RETRIES_LEFT_OUT, true),
            Some(Delivery::Rejected) => (RETRIES_REFUSED, true),
            Some(Delivery::Closed | Delivery::Unknown) => (RETRIES_DEFAULT, false),
            None => (RETRIES_DEFAULT, true),
        };
        let allowed = self.policy.map_or(allowed_always, |policy| policy.attempts);
        if self.made >= allowed || !request.body().is_whole() {
            return Decision::Stands;
        }
        let wait = self.policy.map_or(Duration::ZERO, |policy| {
            wait(policy.backoff, self.made, random())
        });
        if self.deadline.is_some_and(|deadline| now + wait >= deadline) {
            return Decision::OutOfTime;
        }
        if costs
            && !self.is_excused
            && self
                .admission
                .is_some_and(|admission| !admission.may_retry())
        {
            return Decision::Stands;
        }
        self.made += 1;
        Decision::Again(Next {
            request,
            wait,
            may_reuse,
        })
    }
}

/// The wait before a re-try, of which `made` were made before: from `least` up to a bound that doubles each time, taken evenly by
/// `random`, so that clients that failed together do not come back together.
fn wait(least: Duration, made: u32, random: u64) -> Duration {
    let factor = 2_u32
        .checked_pow(made.saturating_add(1))
        .map_or(GROWTH_MAX, |factor| factor.min(GROWTH_MAX));
    let most = least.saturating_mul(factor).min(WAIT_MAX).max(least);
    least + (most - least).mul_f64(random as f64 / u64::MAX as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(codes: &[u16], attempts: u32) -> Retry {
        let codes = codes
            .iter()
            .map(|code| StatusCode::from_u16(*code).unwrap())
            .collect();
        Retry {
            codes,
            attempts,
            backoff: Duration::from_millis(10),
        }
    }

    fn request(method: Method) -> Box<Request<RequestBody>> {
        let mut request = Box::new(Request::new(RequestBody::Empty));
        *request.method_mut() = method;
        request
    }

    impl Decision {
        fn again(self) -> Option<Next> {
            if let Decision::Again(next) = self {
                Some(next)
            } else {
                None
            }
        }
    }

    /// What is left after `request` went out.
    fn exposed(retries: &Retries<'_>, method: Method) -> FailedRequest {
        FailedRequest::Exposed(retries.copy(&request(method), false))
    }

    fn unsent(method: Method) -> FailedRequest {
        FailedRequest::Unsent(request(method))
    }

    #[test]
    fn waits_grow_up_to_a_cap_and_are_never_below_the_least() {
        let ms = Duration::from_millis;
        for (least, made, shortest, longest) in [
            (ms(50), 0, ms(50), ms(100)),
            (ms(50), 1, ms(50), ms(200)),
            (ms(50), 2, ms(50), ms(400)),
            (ms(50), 3, ms(50), ms(500)),
            (ms(50), u32::MAX, ms(50), ms(500)),
            (
                Duration::from_secs(20),
                5,
                Duration::from_secs(20),
                Duration::from_secs(60),
            ),
            (
                Duration::from_secs(60),
                5,
                Duration::from_secs(60),
                Duration::from_secs(60),
            ),
            (Duration::ZERO, 7, Duration::ZERO, Duration::ZERO),
        ] {
            assert_eq!(
                (wait(least, made, 0), wait(least, made, u64::MAX)),
                (shortest, longest),
                "{least:?} {made}"
            );
            let middle = wait(least, made, u64::MAX / 2);
            assert!((shortest..=longest).contains(&middle), "{middle:?}");
        }
    }

    #[test]
    fn without_a_stanza_one_re_try_where_it_is_safe() {
        let now = Instant::now();
        for (method, fate, expected) in [
            (Method::GET, Delivery::Closed, true),
            (Method::PUT, Delivery::Closed, true),
            (Method::GET, Delivery::Unknown, false),
            (Method::POST, Delivery::Closed, false),
            (Method::PATCH, Delivery::Closed, false),
            (Method::POST, Delivery::Rejected, true),
            (Method::POST, Delivery::NotProcessed, true),
        ] {
            let mut retries = Retries::new(None, None, true);
            let remains = exposed(&retries, method.clone());
            let next = retries.after_failure(fate, remains, now, || 0).again();
            assert_eq!(next.is_some(), expected, "{method} {fate:?}");
            let again = |retries: &mut Retries<'_>| {
                let remains = exposed(retries, method.clone());
                retries
                    .after_failure(fate, remains, now, || 0)
                    .again()
                    .is_some()
            };
            let more = match fate {
                Delivery::NotProcessed => 15,
                Delivery::Rejected => 2,
                Delivery::Closed | Delivery::Unknown => 0,
            };
            assert_eq!(
                (0..99).take_while(|_| again(&mut retries)).count(),
                more,
                "{method} {fate:?}"
            );
        }
        let mut retries = Retries::new(None, None, false);
        let next = retries
            .after_failure(Delivery::Unknown, unsent(Method::POST), now, || 0)
            .again()
            .unwrap();
        assert_eq!(
            (next.request.method(), next.wait),
            (&Method::POST, Duration::ZERO)
        );
        assert!(
            retries
                .after_failure(Delivery::Unknown, unsent(Method::POST), now, || 0)
                .again()
                .is_none(),
            "a second re-try"
        );
        let mut retries = Retries::new(None, None, false);
        assert!(
            retries
                .after_answer(StatusCode::BAD_GATEWAY, unsent(Method::GET), || now, || 0)
                .again()
                .is_none()
        );
    }

    #[test]
    fn a_copy_is_what_it_was_made_of() {
        let mut original = request(Method::GET);
        *original.uri_mut() = Uri::from_static("/a?b");
        for (name, value) in [("a", "1"), ("b", "2"), ("a", "3")] {
            original
                .headers_mut()
                .append(name, HeaderValue::from_static(value));
        }
        let copy = RequestCopy::of(&original).unwrap().into_request();
        assert_eq!(
            (copy.method(), copy.uri(), copy.headers()),
            (original.method(), original.uri(), original.headers())
        );
    }

    #[test]
    fn codes_count_for_every_method_and_failures_for_idempotent_ones() {
        let policy = policy(&[503], 2);
        let now = Instant::now();
        for (method, status, expected) in [
            (Method::GET, 503, true),
            (Method::POST, 503, true),
            (Method::GET, 502, false),
        ] {
            let mut retries = Retries::new(Some(&policy), None, false);
            let remains = exposed(&retries, method.clone());
            let next = retries
                .after_answer(StatusCode::from_u16(status).unwrap(), remains, || now, || 0)
                .again();
            assert_eq!(
                next.map(|next| next.wait),
                expected.then_some(policy.backoff),
                "{method} {status}"
            );
        }
        for (method, expected) in [
            (Method::GET, true),
            (Method::DELETE, true),
            (Method::POST, false),
            (Method::PATCH, false),
        ] {
            let mut retries = Retries::new(Some(&policy), None, false);
            let remains = exposed(&retries, method.clone());
            assert_eq!(
                retries
                    .after_failure(Delivery::Unknown, remains, now, || 0)
                    .again()
                    .is_some(),
                expected,
                "{method}"
            );
            assert!(
                retries
                    .after_failure(Delivery::Unknown, unsent(method), now, || 0)
                    .again()
                    .is_some(),
                "no byte went out"
            );
        }
    }

    #[test]
    fn attempts_and_the_deadline_bound_the_re_tries() {
        let policy = policy(&[503], 2);
        let now = Instant::now();
        let mut retries = Retries::new(Some(&policy), None, false);
        for expected in [true, true, false] {
            let remains = exposed(&retries, Method::GET);
            assert_eq!(
                retries
                    .after_answer(StatusCode::SERVICE_UNAVAILABLE, remains, || now, || 0)
                    .again()
                    .is_some(),
                expected
            );
        }
        for (left, expected) in [(9, false), (10, false), (11, true)] {
            let mut retries = Retries::new(
                Some(&policy),
                Some(now + Duration::from_millis(left)),
                false,
            );
            assert_eq!(
                retries
                    .after_failure(Delivery::Closed, unsent(Method::GET), now, || 0)
                    .again()
                    .is_some(),
                expected,
                "{left} ms left"
            );
        }
    }
}
