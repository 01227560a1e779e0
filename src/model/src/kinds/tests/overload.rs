//! Tests for the `limits` and `breaker` fields of a service.

use std::time::Duration;

use super::*;

#[test]
fn limits_and_breakers_are_read() {
    let parse = |document: Value| {
        parse_service(&document)
            .unwrap()
            .spec
            .overload
            .map(|policy| (*policy).clone())
    };
    assert_eq!(parse(json!({})), None);
    assert_eq!(parse(json!({"limits": {}})), None);
    let limits =
        json!({"maxConnections": 5, "maxRequests": 10, "maxPending": 0, "retryBudgetPercent": 20});
    let expected = Limits {
        max_connections: Some(5),
        max_requests: Some(10),
        max_pending: Some(0),
        retry_budget_percent: Some(20),
    };
    assert_eq!(
        parse(json!({"limits": limits})),
        Some(OverloadPolicy {
            limits: expected,
            breaker: None,
            capacity: None
        })
    );
    let breaker = parse(json!({"breaker": {"openFor": "1s"}}))
        .unwrap()
        .breaker
        .unwrap();
    assert_eq!(
        (breaker.error_percent, breaker.min_requests, breaker.probes),
        (50, 20, 3)
    );
    assert_eq!(
        (breaker.window, breaker.open_for),
        (Duration::from_secs(10), Duration::from_secs(1))
    );
}

#[test]
fn invalid_limits_and_breakers_are_reported() {
    for (document, path, message) in [
        (
            json!({"limits": {"maxRequests": 0}}),
            "/limits/maxRequests",
            "from 1 to 1000000",
        ),
        (
            json!({"limits": {"maxPending": 5}}),
            "/limits/maxPending",
            "has no effect without `maxRequests`",
        ),
        (
            json!({"limits": {"maxConnection": 5}}),
            "/limits/maxConnection",
            "did you mean \"maxConnections\"?",
        ),
        (
            json!({"limits": {"retryBudgetPercent": 101}}),
            "/limits/retryBudgetPercent",
            "from 0 to 100",
        ),
        (
            json!({"breaker": {"errorPercent": 0}}),
            "/breaker/errorPercent",
            "from 1 to 100",
        ),
        (
            json!({"breaker": {"window": "10ms"}}),
            "/breaker/window",
            "must be from 1s to 10m",
        ),
        (
            json!({"breaker": {"openFor": "2m"}}),
            "/breaker/openFor",
            "must be from 100ms to 1m",
        ),
    ] {
        assert_bad_service(&document, &[(path, message)]);
    }
}
