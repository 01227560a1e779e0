//! Tests the requests that wait for an endpoint.

use raftgate_model::Kind::{Consumer, Policy, Route, Service};
use raftgate_model::drain::ALL;
use serde_json::json;

use super::clock::{pass, pass_until, passing};
use super::drains::GET;
use super::gateway::{Backend, Gateway, OK, block_until, field, refusing, service, status};
use super::revocations::key;

const POST: &str = "POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 5\r\n\r\nhello";

impl Gateway {
    fn await_waiting(&self, count: u64) {
        block_until("the requests wait", || self.count().waiting == count);
    }
}

#[test]
fn requests_wait_for_a_mark_and_arrive_once_with_their_bodies() {
    let backend = Backend::responding(OK);
    let mut gateway = Gateway::to(&backend);
    gateway.mark(ALL, 600);
    let body = "x".repeat(300_000);
    let chunked = format!(
        "POST / HTTP/1.1\r\nHost: a.example\r\nTransfer-Encoding: chunked\r\n\r\n493e0\r\n{body}"
    );
    let mut upload = gateway.sent(&chunked[..1000]);
    let mut clients = [GET, POST].map(|request| gateway.sent(request));
    gateway.await_waiting(3);
    pass(20_000);
    let usage = gateway.drain_once(backend.address);
    assert_eq!(
        (
            usage.is_in_use,
            usage.requests,
            usage.pending,
            backend.connections()
        ),
        (false, 0, 0, 0)
    );
    gateway.resume(ALL);
    pass_until("they are released", || gateway.count().waiting == 0);
    upload.send(&format!("{}\r\n0\r\n\r\n", &chunked[1000..]));
    for client in clients.iter_mut().chain([&mut upload]) {
        assert_eq!(status(&client.response()), 200);
    }
    let seen = backend.seen();
    assert_eq!(seen.len(), 3);
    assert!(
        seen.iter()
            .any(|request| request.bytes.ends_with("\r\n\r\nhello"))
    );
    assert!(
        seen.iter()
            .any(|request| request.bytes.matches('x').count() >= body.len())
    );
}

#[test]
fn a_wait_ends_with_its_limit_or_the_timeout_of_the_rule_or_the_client() {
    let mut gateway = Gateway::to(&Backend::responding(OK));
    gateway.mark(ALL, 600);
    for (rule, millis) in [
        ("{backendRefs: [{name: s}], name: a}", 30_000),
        ("{backendRefs: [{name: s}], timeouts: {request: 2s}}", 2000),
    ] {
        gateway.put_yaml(Route, "r", &format!("{{rules: [{rule}]}}"));
        let mut client = gateway.sent(GET);
        gateway.await_waiting(1);
        pass(millis - 500);
        assert_eq!(gateway.count().waiting, 1);
        pass(600);
        let response = client.response();
        assert!(
            status(&response) == 503 && field(&response, "retry-after").is_some(),
            "{response}"
        );
    }
    for request in [GET, POST] {
        let client = gateway.sent(request);
        gateway.await_waiting(1);
        drop(client);
        gateway.await_waiting(0);
    }
}

#[test]
fn a_mark_can_raise_the_wait_and_the_results_are_counted() {
    let mut gateway = Gateway::to(&Backend::responding(OK));
    gateway.mark_with_wait(ALL, 600, Some(60_000));
    let mut late = gateway.sent(POST);
    gateway.await_waiting(1);
    pass(20_000);
    let mut served = gateway.sent(POST);
    let leaving = gateway.sent(GET);
    gateway.await_waiting(3);
    drop(leaving);
    gateway.await_waiting(2);
    pass(39_000);
    let waits = gateway.count().waits;
    assert_eq!((waits.failed, waits.abandoned), (0, 1));
    assert!(waits.time_left.unwrap().as_millis() <= 1000, "{waits:?}");
    pass(1100);
    assert_eq!(status(&late.response()), 503);
    gateway.resume(ALL);
    assert_eq!(status(&passing(|| served.response())), 200);
    let waits = gateway.count().waits;
    assert_eq!((waits.failed, waits.time_left), (1, None));
}

#[test]
fn only_wait_for_endpoint_makes_a_refused_request_wait_for_a_new_endpoint() {
    let backend = Backend::responding(OK);
    let mut gateway = Gateway::to(&backend);
    let dead = refusing();
    gateway.put(&[(Service, "s", service(&[dead]))]);
    assert_eq!(status(&gateway.request(POST)), 502);
    for endpoints in [json!([{"address": dead}]), json!([])] {
        gateway.put(&[(
            Service,
            "s",
            json!({"endpoints": endpoints, "waitForEndpoint": "1m"}),
        )]);
        let mut client = gateway.sent(POST);
        pass_until("the request waits", || gateway.count().waiting == 1);
        gateway.put(&[(
            Service,
            "s",
            json!({"endpoints": [{"address": backend.address}], "waitForEndpoint": "1m"}),
        )]);
        assert_eq!(status(&passing(|| client.response())), 200);
    }
    assert_eq!(backend.seen().len(), 2);
}

#[test]
fn a_post_that_was_sent_never_waits() {
    let backend = Backend::with(|_, _, _| false);
    let mut gateway = Gateway::to(&backend);
    gateway.put(&[(
        Service,
        "s",
        json!({"endpoints": [{"address": backend.address}], "waitForEndpoint": "1m"}),
    )]);
    assert_eq!(
        (status(&gateway.request(POST)), backend.seen().len()),
        (502, 1)
    );
}

#[test]
fn a_request_starts_again_with_the_current_table_and_counts_once() {
    let [old, new] = [OK; 2].map(Backend::responding);
    let mut gateway = Gateway::to(&old);
    gateway.put(&[(
        Consumer,
        "ada",
        json!({"apiKeys": [key("a", "revoked"), key("b", "kept")]}),
    )]);
    let policy =
        "{listeners: ['*'], authentication: {apiKey: {}}, rateLimit: {requests: 3, per: 1h}}";
    gateway.put_yaml(Policy, "p", policy);
    gateway.mark(ALL, 600);
    assert_eq!(status(&gateway.get("/")), 401);
    let with_key = |key| GET.replace("\r\n\r\n", &format!("\r\nX-API-Key: {key}\r\n\r\n"));
    let mut clients = ["revoked", "kept"].map(|key| gateway.sent(&with_key(key)));
    gateway.await_waiting(2);
    gateway.put(&[
        (Consumer, "ada", json!({"apiKeys": [key("b", "kept")]})),
        (Service, "t", service(&[new.address])),
        (
            Route,
            "r",
            json!({"rules": [{"backendRefs": [{"name": "t"}]}]}),
        ),
    ]);
    assert_eq!(
        passing(|| clients.each_mut().map(|client| status(&client.response()))),
        [401, 200]
    );
    assert_eq!((old.seen().len(), new.seen().len()), (0, 1));
}

#[test]
fn a_quota_counts_the_requests_that_wait_after_their_fallback_has_failed() {
    let backend = Backend::responding(OK);
    let mut gateway = Gateway::to(&backend);
    gateway.put_yaml(Policy, "keys", "{authentication: {apiKey: {}}}");
    gateway.put_yaml(Policy, "five", "{quota: {limit: 5}}");
    let spec = json!({
        "endpoints": [{"address": backend.address}],
        "policies": ["five"],
        "fallback": {"service": "f"},
    });
    let route = json!({"policies": ["keys"], "rules": [{"backendRefs": [{"name": "s"}]}]});
    gateway.put(&[
        (Consumer, "ada", json!({"apiKeys": [key("a", "secret")]})),
        (Service, "f", service(&[refusing()])),
        (Service, "s", spec),
        (Route, "r", route),
    ]);
    gateway.mark(ALL, 600);
    let request = GET.replace("\r\n\r\n", "\r\nX-API-Key: secret\r\n\r\n");
    let mut clients = [(); 20].map(|()| gateway.sent(&request));
    pass_until("the requests wait", || gateway.count().waiting == 20);
    gateway.resume(ALL);
    let statuses = passing(|| clients.each_mut().map(|client| status(&client.response())));
    let count = |wanted| statuses.iter().filter(|status| **status == wanted).count();
    assert_eq!((count(200), count(429), backend.seen().len()), (5, 15, 5));
    assert!(gateway.has_metric(r#"raftgate_quota_used_total{policy="five"} 5"#));
}

#[test]
fn a_cache_hit_and_a_fallback_come_before_waiting() {
    let backend = Backend::responding(
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 0\r\n\r\n",
    );
    let fallback = Backend::responding(OK);
    let mut gateway = Gateway::to(&backend);
    gateway.put_yaml(Policy, "p", "{listeners: ['*'], cache: {}}");
    gateway.get("/page");
    gateway.mark(ALL, 600);
    assert_eq!(
        (status(&gateway.get("/page")), backend.seen().len()),
        (200, 1)
    );
    let spec = json!({"endpoints": [{"address": backend.address}], "fallback": {"service": "f"}});
    gateway.put(&[
        (Service, "f", service(&[fallback.address])),
        (Service, "s", spec),
    ]);
    assert_eq!(
        (status(&gateway.request(POST)), fallback.seen().len()),
        (200, 1)
    );
}

#[test]
fn a_mirror_gets_a_waiting_request_once() {
    let [backend, mirror] = [OK; 2].map(Backend::responding);
    let mut gateway = Gateway::to(&backend);
    let filter = json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "m"}}});
    let route = json!({"rules": [{"backendRefs": [{"name": "s"}], "filters": [filter]}]});
    gateway.put(&[
        (Service, "m", service(&[mirror.address])),
        (Route, "r", route),
    ]);
    gateway.mark(ALL, 600);
    let mut clients = [GET, POST].map(|request| gateway.sent(request));
    gateway.await_waiting(2);
    gateway.resume(ALL);
    assert_eq!(
        passing(|| clients.each_mut().map(|client| status(&client.response()))),
        [200; 2]
    );
    gateway.get("/last");
    block_until("the last copy", || {
        mirror
            .seen()
            .iter()
            .any(|copy| copy.bytes.contains("/last"))
            && mirror.seen().len() >= 3
    });
    assert_eq!(mirror.seen().iter().filter(|copy| copy.is_whole).count(), 3);
}
