//! Tests for the `healthCheck` field of a service.

use std::time::Duration;

use serde_json::{Value, json};

use super::assert_bad_service;
use crate::spec::parse_service;
use crate::spec::{CheckRequest, HealthCheck, PassiveCheck};

fn parse(health_check: Value) -> HealthCheck {
    let document =
        json!({"endpoints": [{"address": "a:1"}], "protocol": "h2c", "healthCheck": health_check});
    let spec = parse_service(&document).unwrap().spec;
    (*spec.health_check.unwrap()).clone()
}

#[test]
fn defaults_and_values_are_read() {
    assert_eq!(parse(json!({})), *HealthCheck::standard());
    assert_eq!(
        parse(json!({"passive": {}})).passive,
        PassiveCheck {
            counts_responses: true,
            ..PassiveCheck::DEFAULT
        }
    );
    let active = parse(json!({"active": {}})).active.unwrap();
    let times = [active.interval, active.timeout];
    assert_eq!(
        (times, active.healthy_after, active.unhealthy_after),
        ([5, 1].map(Duration::from_secs), 2, 3)
    );
    let expected = CheckRequest::Http {
        path: "/".into(),
        host: None,
        expected_statuses: [200..=299].into(),
    };
    assert_eq!((&active.request, active.port), (&expected, None));
    let active = json!({"path": "/up?a=b", "host": "orders.example", "port": 9000,
        "expectedStatuses": [204, "301 - 302", "400"]});
    let active = parse(json!({"active": active})).active.unwrap();
    let expected_statuses = [204..=204, 301..=302, 400..=400].into();
    let expected = CheckRequest::Http {
        path: "/up?a=b".into(),
        host: Some("orders.example".into()),
        expected_statuses,
    };
    assert_eq!((&active.request, active.port), (&expected, Some(9000)));
    let active = parse(json!({"active": {"type": "GRPC", "service": "a.B"}}))
        .active
        .unwrap();
    assert_eq!(
        active.request,
        CheckRequest::Grpc {
            service: "a.B".into()
        }
    );
}

#[test]
fn errors_name_the_field_and_the_fix() {
    for (health_check, path, message) in [
        (
            json!({"active": {"path": "healthz"}}),
            "/active/path",
            "such as \"/healthz\"",
        ),
        (
            json!({"active": {"path": "/a b"}}),
            "/active/path",
            "percent-encode characters",
        ),
        (
            json!({"active": {"type": "TCP", "path": "/"}}),
            "/active/path",
            "applies only to type HTTP, not to TCP",
        ),
        (
            json!({"active": {"service": "a"}}),
            "/active/service",
            "applies only to type GRPC, not to HTTP",
        ),
        (
            json!({"active": {"type": "GRPC"}}),
            "/active/type",
            "GRPC needs `protocol` h2c or h2, but this service uses http1",
        ),
        (
            json!({"active": {"type": "http"}}),
            "/active/type",
            "valid values are HTTP, GRPC, TCP",
        ),
        (
            json!({"active": {"expectedStatuses": []}}),
            "/active/expectedStatuses",
            "must not be empty",
        ),
        (
            json!({"active": {"expectedStatuses": ["2xx"]}}),
            "/active/expectedStatuses/0",
            "such as \"200-299\"",
        ),
        (
            json!({"active": {"expectedStatuses": [99]}}),
            "/active/expectedStatuses/0",
            "from 100 to 599",
        ),
        (
            json!({"active": {"interval": "10ms"}}),
            "/active/interval",
            "must be from 100ms to 1h",
        ),
        (
            json!({"active": {"unhealthyAfter": 0}}),
            "/active/unhealthyAfter",
            "from 1 to 100",
        ),
        (
            json!({"active": {"port": 0}}),
            "/active/port",
            "from 1 to 65535",
        ),
        (
            json!({"passive": {"ejectFor": "0s"}}),
            "/passive/ejectFor",
            "must be from 100ms to 1h",
        ),
        (
            json!({"passive": {"maxEjectedPercent": 101}}),
            "/passive/maxEjectedPercent",
            "from 0 to 100",
        ),
        (
            json!({"active": {}, "panicPercent": "50"}),
            "/panicPercent",
            "expected an integer",
        ),
        (
            json!({"panicPercent": 50}),
            "/panicPercent",
            "has no effect without `active`",
        ),
        (
            json!({"active": {"interval": 5}}),
            "/active/interval",
            "such as \"5s\"",
        ),
        (
            json!({"passive": {"statuses": ["200-599"]}}),
            "/passive/statuses",
            "from 400 to 599",
        ),
        (
            json!({"active": {"type": "TCP", "headers": [{"name": "a", "value": "b"}]}}),
            "/active/headers/0",
            "not to TCP",
        ),
        (
            json!({"active": {"host": "a", "headers": [{"name": "Host", "value": "b"}]}}),
            "/active/headers/0",
            "remove one",
        ),
        (
            json!({"active": {"headers": [{"name": "connection", "value": "b"}]}}),
            "/active/headers/0/name",
            "managed by the gateway",
        ),
        (
            json!({"active": {"headers": [{"name": "a", "value": "b\nc"}]}}),
            "/active/headers/0/value",
            "control characters",
        ),
        (json!({"slowStart": "30s"}), "/slowStart", "unknown field"),
    ] {
        let document = json!({"endpoints": [{"address": "a:1"}], "healthCheck": health_check});
        assert_bad_service(&document, &[(&format!("/healthCheck{path}"), message)]);
    }
}
