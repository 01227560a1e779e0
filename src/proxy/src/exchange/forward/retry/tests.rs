//! Tests which requests are retried, and after which wait.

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

/// Returns the state of a failed attempt whose request was already sent.
fn exposed(retries: &Retries<'_>, method: Method) -> FailedRequest {
    FailedRequest::Exposed(retries.copy(&request(method), false))
}

fn unsent(method: Method) -> FailedRequest {
    FailedRequest::Unsent(request(method))
}

#[test]
fn backoff_grows_from_the_minimum_up_to_a_cap() {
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
fn without_a_policy_only_safe_failures_are_retried() {
    let now = raftgate_base::time::now();
    for (method, delivery, expected) in [
        (Method::GET, Delivery::Closed, true),
        (Method::PUT, Delivery::Closed, true),
        (Method::GET, Delivery::Unknown, false),
        (Method::POST, Delivery::Closed, false),
        (Method::PATCH, Delivery::Closed, false),
        (Method::POST, Delivery::Rejected, true),
        (Method::POST, Delivery::NotProcessed, true),
    ] {
        let mut retries = Retries::new(None, None, true);
        let failed_request = exposed(&retries, method.clone());
        let next = retries
            .after_failure(delivery, failed_request, now, || 0)
            .again();
        assert_eq!(next.is_some(), expected, "{method} {delivery:?}");
        let again = |retries: &mut Retries<'_>| {
            let failed_request = exposed(retries, method.clone());
            retries
                .after_failure(delivery, failed_request, now, || 0)
                .again()
                .is_some()
        };
        let more = match delivery {
            Delivery::NotProcessed => 15,
            Delivery::Rejected => 2,
            Delivery::Closed | Delivery::Unknown => 0,
        };
        assert_eq!(
            (0..99).take_while(|_| again(&mut retries)).count(),
            more,
            "{method} {delivery:?}"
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
            .after_response(StatusCode::BAD_GATEWAY, unsent(Method::GET), || now, || 0)
            .again()
            .is_none()
    );
}

#[test]
fn a_copy_equals_the_original() {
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
    let now = raftgate_base::time::now();
    for (method, status, expected) in [
        (Method::GET, 503, true),
        (Method::POST, 503, true),
        (Method::GET, 502, false),
    ] {
        let mut retries = Retries::new(Some(&policy), None, false);
        let failed_request = exposed(&retries, method.clone());
        let next = retries
            .after_response(
                StatusCode::from_u16(status).unwrap(),
                failed_request,
                || now,
                || 0,
            )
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
        let failed_request = exposed(&retries, method.clone());
        assert_eq!(
            retries
                .after_failure(Delivery::Unknown, failed_request, now, || 0)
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
fn attempts_and_the_deadline_limit_retries() {
    let policy = policy(&[503], 2);
    let now = raftgate_base::time::now();
    let mut retries = Retries::new(Some(&policy), None, false);
    for expected in [true, true, false] {
        let failed_request = exposed(&retries, Method::GET);
        assert_eq!(
            retries
                .after_response(
                    StatusCode::SERVICE_UNAVAILABLE,
                    failed_request,
                    || now,
                    || 0
                )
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
