//! Tests the spans below a request's own.

use std::io::Write as _;

use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_model::spec::ListenerRole;
use raftgate_observe::{ExportKeys, Propagator, Propagators};
use serde_json::json;

use super::{PARENT, Span, StatusCode, TRACE, Traced, value};
use crate::tests::clock::{pass, passing};
use crate::tests::gateway::{
    Backend, Gateway, OK, block_until, field, refusing, route_to, service, status,
};

/// Returns a backend that takes 100 ms for each of these responses, and repeats the last.
fn slow(responses: &'static [&'static str]) -> Backend {
    let count = std::sync::atomic::AtomicUsize::new(0);
    Backend::with(move |_, _, stream| {
        pass(100);
        let index = count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        stream
            .write_all(responses[index.min(responses.len() - 1)].as_bytes())
            .is_ok()
    })
}

/// Describes a span as `NAME MILLISECONDS [STATUS] [failed]`.
fn described(span: &Span) -> String {
    let millis = (span.end_time_unix_nano - span.start_time_unix_nano + 500_000) / 1_000_000;
    let has_failed = span.status.as_ref().unwrap().code() == StatusCode::Error;
    let status = value(span, "http.response.status_code");
    let text = format!(
        "{} {millis} {status} {}",
        span.name,
        if has_failed { "failed" } else { "" }
    );
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn parent_seen_by(backend: &Backend, index: usize) -> String {
    field(&backend.seen()[index].bytes, "traceparent").unwrap()[36..52].to_owned()
}

#[test]
fn each_call_and_each_attempt_is_a_span_and_the_parent_of_its_service() {
    let backend = slow(&["HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n", OK]);
    let helper = slow(&[OK]);
    let mut traced = Traced::start(&backend, ExportKeys::default());
    let script = r#"function envoy_on_request(h) h:httpCall("t", {[":method"] = "PUT", [":path"] = "/secret"}) end
        envoy_on_response = envoy_on_request"#;
    let policy = json!({
        "externalAuth": {"backendRef": {"name": "t"}, "http": {"allowedHeaders": ["x-a"]}, "timeout": "1m"},
        "script": {"source": script, "services": ["t"]},
    });
    let rule = json!({"retry": {"codes": [503], "attempts": 1, "backoff": "0s"}, "backendRefs": [{"name": "s"}]});
    traced.gateway.put(&[
        (Service, "t", service(&[helper.address])),
        (Policy, "p", policy),
        (Route, "r", json!({"policies": ["p"], "rules": [rule]})),
    ]);
    let response = traced.get(
        "/a?token=secret",
        &format!("Traceparent: 00-{TRACE}-{PARENT}-01\r\nTracestate: a=b\r\n"),
    );
    assert_eq!(status(&response), 200);
    let request = traced.collector.span();
    let steps = traced.collector.children(&request);
    assert_eq!(described(&request), "GET / 500 200");
    assert_eq!(
        Vec::from_iter(steps.iter().map(described)),
        [
            "GET t 100 200",
            "PUT t 100 200",
            "GET s 100 503 failed",
            "GET s 100 200",
            "PUT t 100 200"
        ]
    );
    let parents = [(&helper, 0), (&helper, 1), (&backend, 0), (&backend, 1)];
    for (step, (service, index)) in steps.iter().zip(parents) {
        assert_eq!(hex::encode(&step.span_id), parent_seen_by(service, index));
        assert_eq!(
            field(&service.seen()[index].bytes, "tracestate"),
            Some("a=b")
        );
        assert_eq!(
            value(step, "server.port"),
            service.address.port().to_string()
        );
    }
    assert_eq!(
        [0, 1, 3].map(|index| value(&steps[index], "url.full")),
        [(&helper, "/a"), (&helper, "/REDACTED"), (&backend, "/a")]
            .map(|(service, path)| format!("http://{}{path}", service.address))
    );
    assert!(!format!("{request:?} {steps:?}").contains("secret"));
    assert_eq!(value(&steps[0], "raftgate.purpose"), "authorization");
    assert_eq!(value(&steps[3], "http.request.resend_count"), "1");
}

#[test]
fn a_wait_and_the_attempts_without_a_response_are_visible() {
    let mut traced = Traced::start(&Backend::responding(OK), ExportKeys::default());
    let mut waiting = service(&[refusing()]);
    waiting["waitForEndpoint"] = json!("1s");
    traced.gateway.put(&[(Service, "s", waiting)]);
    assert_eq!(status(&passing(|| traced.get("/", ""))), 503);
    let request = traced.collector.span();
    let steps = traced.collector.children(&request);
    assert!(described(&request).ends_with("503 failed"));
    assert_eq!(value(&steps[0], "error.type"), "no_response");
    assert!(
        steps[0]
            .status
            .as_ref()
            .unwrap()
            .message
            .contains("refused")
    );
    assert_eq!(steps[1].name, "wait for an endpoint");
}

#[test]
fn an_upload_is_a_span_of_its_own() {
    let backend = Backend::responding(OK);
    let traced = Traced::start(&backend, ExportKeys::default());
    let mut client = traced.gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\na");
    block_until("the attempt", || backend.connections() == 1);
    traced.get("/other", "");
    pass(700);
    client.send("b");
    assert_eq!(status(&client.response()), 200);
    traced.traced_until("/");
    let request = traced.collector.spans().pop().unwrap();
    let steps = Vec::from_iter(traced.collector.children(&request).iter().map(described));
    assert_eq!(steps, ["POST s 700 200", "upload 700"]);
    assert_eq!(value(&request, "http.request.body.size"), "2");
}

#[test]
fn the_outcome_sets_the_status_of_both_spans() {
    const GRPC: &str =
        "HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\nContent-Length: 0\r\nGrpc-Status:";
    let cut = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\nConnection: close\r\n\r\nok".to_owned();
    for (response, of_request, of_attempt) in [
        (cut, "http_response_incomplete", "http_response_incomplete"),
        (OK.replace("200", "404"), "", "404"),
        (format!("{GRPC} 14\r\n\r\n"), "UNAVAILABLE", "UNAVAILABLE"),
        (
            format!("{GRPC} 12\r\n\r\n"),
            "UNIMPLEMENTED",
            "UNIMPLEMENTED",
        ),
        (format!("{GRPC} 0\r\n\r\n"), "", ""),
        (format!("{GRPC} 5\r\n\r\n"), "", "NOT_FOUND"),
    ] {
        let is_grpc = response.contains("grpc");
        let backend =
            Backend::with(move |_, _, stream| stream.write_all(response.as_bytes()).is_err());
        let traced = Traced::start(&backend, ExportKeys::default());
        let media_type = if is_grpc {
            "application/grpc"
        } else {
            "text/plain"
        };
        let mut client = traced.gateway.connect();
        client.send(&format!(
            "POST /a.B/C HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: {media_type}\r\n\
             Content-Length: 0\r\n\r\n"
        ));
        client.rest();
        let request = traced.collector.span();
        let attempt = &traced.collector.children(&request)[0];
        assert_eq!(
            [&request, attempt].map(|span| value(span, "error.type")),
            [of_request, of_attempt]
        );
        for span in [&request, attempt].into_iter().filter(|_| is_grpc) {
            let keys = [
                "rpc.system.name",
                "rpc.method",
                "rpc.method_original",
                "rpc.status_code",
            ];
            let expected = match of_attempt {
                "UNIMPLEMENTED" => ("grpc", ["grpc", "_OTHER", "a.B/C", of_attempt]),
                "" => ("a.B/C", ["grpc", "a.B/C", "", "OK"]),
                _ => ("a.B/C", ["grpc", "a.B/C", "", of_attempt]),
            };
            assert_eq!(span.name, expected.0);
            assert_eq!(keys.map(|key| value(span, key)), expected.1);
            let former = ["rpc.system", "rpc.service", "rpc.grpc.status_code"];
            assert_eq!(former.map(|key| value(span, key)), [""; 3]);
        }
    }
}

#[test]
fn a_cache_hit_and_a_refusal_are_visible_and_have_no_attempt() {
    let backend = Backend::responding(
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 0\r\n\r\n",
    );
    let mut traced = Traced::start(&backend, ExportKeys::default());
    traced
        .gateway
        .put_yaml(Policy, "c", "{listeners: ['*'], cache: {}}");
    let closed = "{listeners: ['*'], appliesTo: {paths: [/no]}, addresses: {deny: [127.0.0.1]}}";
    traced.gateway.put_yaml(Policy, "closed", closed);
    assert_eq!(
        ["/", "/", "/no"].map(|path| status(&traced.get(path, ""))),
        [200, 200, 403]
    );
    traced.traced_until("/no");
    let spans = traced.collector.spans();
    let describe = |span: &Span| {
        let [cache, policy] = ["raftgate.cache", "raftgate.policy"].map(|key| value(span, key));
        format!(
            "{cache}{policy} {} {}",
            traced.collector.children(span).len(),
            span.events.len()
        )
    };
    assert_eq!(
        Vec::from_iter(spans.iter().map(describe)),
        ["miss 1 0", "hit 0 0", "closed 0 1"]
    );
}

#[test]
fn a_filter_can_keep_a_format_from_the_backend() {
    let backend = Backend::responding(OK);
    let propagators = Some(Propagators::of(&[
        Propagator::TraceContext,
        Propagator::B3Multi,
    ]));
    let mut traced = Traced::start(
        &backend,
        ExportKeys {
            propagators,
            ..ExportKeys::default()
        },
    );
    traced.gateway.put_yaml(
        Policy,
        "p",
        "{listeners: ['*'], requestHeaderModifier: {remove: [traceparent]}}",
    );
    traced.get("/", &format!("B3: {TRACE}-{PARENT}-1\r\n"));
    let request = traced.collector.span();
    let attempt = hex::encode(&traced.collector.children(&request)[0].span_id);
    let seen = &backend.seen()[0].bytes;
    assert_eq!(hex::encode(&request.parent_span_id), PARENT);
    assert_eq!(
        ["traceparent", "b3", "x-b3-traceid", "x-b3-spanid"].map(|name| field(seen, name)),
        [None, None, Some(TRACE), Some(&attempt)]
    );
}

#[test]
fn the_debug_flag_reaches_the_backend_if_the_clients_decision_counts() {
    let all = [
        Propagator::B3,
        Propagator::B3Multi,
        Propagator::Jaeger,
        Propagator::TraceContext,
    ];
    let keys = ExportKeys {
        propagators: Some(Propagators::of(&all)),
        ..ExportKeys::default()
    };
    let single = format!("B3: {TRACE}-{PARENT}-d\r\n");
    for ignores_sampling in [false, true] {
        let backend = Backend::responding(OK);
        let gateway = Gateway::with_role(ListenerRole {
            ignores_sampling,
            ..ListenerRole::default()
        });
        let mut traced = Traced::on(gateway, keys.clone());
        traced.gateway.put(&[
            (Service, "s", service(&[backend.address])),
            (Route, "r", route_to("s")),
        ]);
        for (headers, is_debug) in [
            (single.clone(), true),
            ("B3: d\r\n".to_owned(), true),
            (
                format!("X-B3-TraceId: {TRACE}\r\nX-B3-SpanId: {PARENT}\r\nX-B3-Flags: 1\r\n"),
                true,
            ),
            (format!("Uber-Trace-Id: {TRACE}:{PARENT}:0:3\r\n"), true),
            (
                format!("{single}Traceparent: 00-{TRACE}-{PARENT}-01\r\n"),
                true,
            ),
            (format!("B3: {TRACE}-{PARENT}-1\r\n"), false),
        ] {
            traced.get("/", &headers);
            let seen = backend.seen().pop().unwrap().bytes;
            let names = ["b3", "x-b3-flags", "x-b3-sampled", "uber-trace-id"];
            let ends = names.map(|name| field(&seen, name)?.chars().last());
            let expected = if is_debug && !ignores_sampling {
                [Some('d'), Some('1'), None, Some('3')]
            } else {
                [Some('1'), None, Some('1'), Some('1')]
            };
            assert_eq!(ends, expected, "{headers}");
        }
    }
}
