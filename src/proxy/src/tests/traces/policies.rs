//! Tests the policy section `telemetry`, and the listener's trust in its clients' decisions.

use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_model::spec::{ListenerRole, PerMillion};
use raftgate_observe::ExportKeys;
use serde_json::json;

use super::{PARENT, TRACE, Traced, value};
use crate::tests::gateway::{Backend, Gateway, OK, field, service};

fn sampling_nothing() -> ExportKeys {
    ExportKeys {
        ratio: Some(PerMillion::NONE),
        ..ExportKeys::default()
    }
}

/// Adds a route for `/NAME`, which has these policies. The first is written with this `telemetry`.
fn add_route(traced: &mut Traced, name: &str, telemetry: &str, further: &str) {
    let gateway = &mut traced.gateway;
    gateway.put_yaml(Policy, name, &format!("{{telemetry: {{{telemetry}}}}}"));
    let rule = format!("{{matches: [{{path: {{value: /{name}}}}}], backendRefs: [{{name: s}}]}}");
    gateway.put_yaml(
        Route,
        name,
        &format!("{{policies: [{name}, {further}], rules: [{rule}]}}"),
    );
}

fn paths(lines: &[serde_json::Value]) -> Vec<&str> {
    lines
        .iter()
        .map(|line| line["path"].as_str().unwrap())
        .collect()
}

#[test]
fn a_policy_sets_the_traced_share_of_its_route() {
    let backend = Backend::responding(OK);
    let mut traced = Traced::start(&backend, sampling_nothing());
    add_route(&mut traced, "all", "traceShare: 100%", "");
    add_route(&mut traced, "few", "traceShare: 0.0001%", "");
    add_route(&mut traced, "none", "traceShare: 0%", "");
    let client = |flags| format!("Traceparent: 00-{TRACE}-{PARENT}-{flags}\r\n");
    traced.get("/none", &client("01"));
    traced.get("/other", "");
    traced.get("/few/1", &client("00"));
    traced.get("/few/2", &client("01"));
    traced.get("/all/1", &client("00"));
    traced.get("/all/2", "");
    assert_eq!(
        traced.traced_until("/all/2"),
        ["/few/2", "/all/1", "/all/2"]
    );
    let seen = backend.seen();
    let sent = Vec::from_iter(
        seen.iter()
            .map(|seen| &field(&seen.bytes, "traceparent").unwrap()[36..]),
    );
    assert_eq!(
        sent[0],
        format!("{PARENT}-01"),
        "the client's trace goes on without the gateway"
    );
    assert!(
        sent[1].ends_with("-00") && sent[4].ends_with("-01"),
        "{sent:?}"
    );
}

#[test]
fn a_listener_can_ignore_its_clients_decisions_and_their_choice_of_an_id() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::with_role(ListenerRole {
        ignores_sampling: true,
        ..ListenerRole::default()
    });
    let mut traced = Traced::on(gateway, sampling_nothing());
    traced
        .gateway
        .put(&[(Service, "s", service(&[backend.address]))]);
    add_route(&mut traced, "few", "traceShare: 0.0001%", "");
    add_route(&mut traced, "all", "traceShare: 100%", "");
    let covered = format!("{:032x}", 1);
    for path in ["/few", "/nowhere", "/all"] {
        traced.get(path, &format!("Traceparent: 00-{covered}-{PARENT}-01\r\n"));
    }
    assert_eq!(traced.traced_until("/all"), ["/all"]);
    let unsampled = format!("00-{covered}-{PARENT}-00");
    assert_eq!(
        field(&backend.seen()[0].bytes, "traceparent"),
        Some(&*unsampled)
    );
}

#[test]
fn a_policy_selects_the_logged_requests() {
    let backend = Backend::responding(OK);
    let mut traced = Traced::start(&backend, sampling_nothing());
    add_route(&mut traced, "none", "log: None", "");
    add_route(&mut traced, "failures", "log: Failures", "");
    add_route(&mut traced, "half", "logShare: 50%", "");
    let guard = "{listeners: ['*'], appliesTo: {paths: [/none/no, /failures/no]}, respond: {statusCode: 404}}";
    traced.gateway.put_yaml(Policy, "guard", guard);
    let halves = std::iter::repeat_n("/half", 100);
    for path in ["/none", "/none/no", "/failures", "/failures/no"]
        .into_iter()
        .chain(halves)
        .chain(["/end"])
    {
        traced.get(path, "");
    }
    let lines = traced.logged_until("/end");
    assert_eq!(paths(&lines)[..2], ["/failures/no", "/half"]);
    assert!((20..85).contains(&lines.len()), "{}", lines.len());
}

#[test]
fn no_route_logs_less_than_its_listeners_policy() {
    let backend = Backend::responding(OK);
    let mut traced = Traced::start(&backend, sampling_nothing());
    add_route(&mut traced, "quiet", "log: None", "");
    add_route(&mut traced, "loud", "log: All", "");
    let required = |log| format!("{{listeners: ['*'], telemetry: {{log: {log}}}}}");
    traced.gateway.put_yaml(Policy, "audit", &required("All"));
    // Attaching the listener's policy behind the route's own does not make it the route's.
    add_route(&mut traced, "sly", "log: None", "audit");
    traced.get("/quiet", "");
    traced.get("/sly", "");
    traced.gateway.put_yaml(Policy, "audit", &required("None"));
    traced.gateway.put_yaml(
        Route,
        "r",
        "{hostnames: [b], rules: [{backendRefs: [{name: s}]}]}",
    );
    traced.get("/without-route", "");
    traced
        .gateway
        .request("GET /malformed HTTP/1.1\r\nHost : a\r\n\r\n");
    traced.get("/loud", "");
    assert_eq!(
        paths(&traced.logged_until("/loud")),
        ["/quiet", "/sly", "/loud"]
    );
}

#[test]
fn chosen_headers_are_recorded_without_credentials_and_queries() {
    let backend = Backend::responding(
        "HTTP/1.1 302 Found\r\nLocation: //me:pw@a/in@?code=1\r\nContent-Length: 0\r\n\r\n",
    );
    let mut traced = Traced::start(&backend, ExportKeys::default());
    add_route(
        &mut traced,
        "shop",
        "requestHeaders: [X-Tenant, X-Absent], responseHeaders: [Location]",
        "",
    );
    traced.gateway.put_yaml(
        Policy,
        "all",
        "{listeners: ['*'], telemetry: {requestHeaders: [X-Door]}}",
    );
    traced.gateway.put_yaml(
        Policy,
        "elsewhere",
        "{authentication: {apiKey: {header: X-Door}}}",
    );
    traced.get(
        "/shop",
        "X-Tenant: a\r\nX-Tenant: b\r\nX-Door: hunter2\r\nX-Other: c\r\n",
    );
    let line = &traced.logged_until("/shop")[0];
    assert_eq!(
        line["requestHeaders"],
        json!({"x-tenant": "a, b", "x-door": "[credential]"})
    );
    assert_eq!(line["responseHeaders"], json!({"location": "//a/in@"}));
    let span = traced.collector.span();
    assert_eq!(
        value(&span, "http.request.header.x-tenant"),
        "StringValue(\"a, b\")"
    );
    assert_eq!(
        value(&span, "http.response.header.location"),
        "StringValue(\"//a/in@\")"
    );
    assert!(!format!("{span:?}").contains("hunter2"));
}
