//! Tests the requests that reach backends, and the targets of redirects.

use std::io::Write as _;

use raftgate_model::Kind::{Route, Service};
use serde_json::json;

use super::frames::{self, Outcome, Wire};
use super::gateway::{Backend, Gateway, OK, block_until, field, route_to, service, status};
use crate::ListenerOptions;

#[test]
fn the_backend_gets_exactly_these_bytes() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let request = "GET http://B.example:81/a/%2e%2e/%7Eb?q=%2e HTTP/1.1\r\nHost: \
                   other\r\nConnection: x-drop, authorization\r\nX-Drop: 1\r\nAuthorization: \
                   keep\r\nX-Forwarded-For: 9.9.9.9\r\nUpgrade: h2c\r\nHTTP2-Settings: x\r\nTE: \
                   trailers\r\nRaftgate-Secret: 1\r\nVia: 1.0 forged\r\nX-Request-Id: \
                   id1\r\nTraceparent: 00-ab-cd-01\r\n\r\n";
    assert_eq!(status(&gateway.request(request)), 200);
    let mut lines: Vec<String> = backend.seen()[0].bytes.lines().map(str::to_owned).collect();
    assert_eq!(lines.remove(0), "GET /~b?q=%2e HTTP/1.1");
    lines.retain(|line| !line.is_empty());
    lines.sort();
    let expected = [
        "authorization: keep",
        "connection: te",
        "host: B.example:81",
        "te: trailers",
        "traceparent: 00-ab-cd-01",
        "via: 1.1 raftgate",
        "x-forwarded-for: 127.0.0.1",
        "x-forwarded-host: B.example:81",
        "x-forwarded-proto: http",
        "x-request-id: id1",
    ];
    assert_eq!(lines, expected);
}

#[test]
pub(super) fn each_request_is_counted_by_its_outcome() {
    let backend = Backend::with(|_, request, stream| {
        let code = if request.bytes.contains("/missing") {
            "404 Not Found"
        } else {
            "200 OK"
        };
        stream
            .write_all(format!("HTTP/1.1 {code}\r\nContent-Length: 2\r\n\r\nok").as_bytes())
            .is_ok()
    });
    let mut gateway = Gateway::to(&backend);
    let ask = |gateway: &Gateway| {
        for target in ["/", "/missing", "/", "/"] {
            gateway.get(target);
        }
        gateway.request("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n");
    };
    let check = |gateway: &Gateway, service: &str| {
        for (method, code, count) in [("GET", 200, 3), ("GET", 404, 1), ("POST", 200, 1)] {
            let labels = format!(
                "code=\"{code}\",kind=\"Route\",method=\"{method}\",route=\"r\",service=\"\
                 {service}\""
            );
            let line = format!("raftgate_requests_total{{{labels}}} {count}\n");
            block_until(&line, || gateway.metrics.render().contains(&line));
        }
    };
    ask(&gateway);
    check(&gateway, "s");
    // After the rule switches to another service, the earlier counts remain.
    gateway.put(&[
        (Service, "t", service(&[backend.address])),
        (Route, "r", route_to("t")),
    ]);
    ask(&gateway);
    check(&gateway, "t");
    check(&gateway, "s");
}

#[test]
pub(super) fn options_and_trace_respect_max_forwards() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let ask = |method: &str, left: &str| {
        gateway.request(&format!(
            "{method} / HTTP/1.1\r\nHost: a\r\nMax-Forwards: {left}\r\n\r\n"
        ))
    };
    let table = [
        ("OPTIONS", "0", 204, None),
        ("TRACE", "0", 501, None),
        ("OPTIONS", "3", 200, Some("2")),
        ("TRACE", "1", 200, Some("0")),
        // `Max-Forwards` is ignored for other methods, or if its value is not a number.
        ("GET", "0", 200, Some("0")),
        ("OPTIONS", "few", 200, Some("few")),
    ];
    for (method, left, code, sent_on) in table {
        let before = backend.seen().len();
        assert_eq!(status(&ask(method, left)), code, "{method} {left}");
        let seen = backend.seen();
        let forwarded = seen
            .get(before)
            .and_then(|seen| field(&seen.bytes, "max-forwards"));
        assert_eq!(forwarded, sent_on, "{method} {left}");
    }
}

#[test]
pub(super) fn a_trusted_proxy_is_believed() {
    let backend = Backend::responding(OK);
    let trusted_proxies = vec![("127.0.0.0".parse().unwrap(), 8)];
    let gateway = Gateway::with(
        ListenerOptions {
            trusted_proxies,
            ..ListenerOptions::default()
        },
        &backend,
    );
    gateway.request(
        "GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 9.9.9.9\r\nX-Forwarded-Proto: https\r\n\r\n",
    );
    let seen = &backend.seen()[0].bytes;
    assert!(
        seen.contains("x-forwarded-for: 9.9.9.9, 127.0.0.1\r\n"),
        "{seen}"
    );
    assert_eq!(field(seen, "x-forwarded-proto"), Some("https"));
}

/// Starts a gateway that routes requests matching `header` to the first returned backend, and all
/// others to the second.
fn choosing(options: ListenerOptions, header: serde_json::Value) -> (Gateway, Backend, Backend) {
    let chosen = Backend::responding(OK);
    let other = Backend::responding(OK);
    let rules = json!({"rules": [
        {"matches": [{"headers": [header]}], "backendRefs": [{"name": "chosen"}]},
        {"backendRefs": [{"name": "other"}]},
    ]});
    let documents = [
        (Service, "chosen", service(&[chosen.address])),
        (Service, "other", service(&[other.address])),
        (Route, "r", rules),
    ];
    (Gateway::start(options, &documents), chosen, other)
}

#[test]
fn rules_match_the_real_forwarded_values_and_not_the_clients_claims() {
    let truth = [
        ("x-forwarded-for", "127.0.0.1"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-host", "a.example"),
    ];
    let claims = [
        ("x-forwarded-for", "10.0.0.1"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "admin"),
    ];
    for ((name, value), is_true) in truth
        .map(|field| (field, true))
        .into_iter()
        .chain(claims.map(|field| (field, false)))
    {
        let header = json!({"name": name, "value": value});
        let (gateway, chosen, other) = choosing(ListenerOptions::default(), header.clone());
        let request = format!("GET / HTTP/1.1\r\nHost: a.example\r\n{name}: {value}\r\n\r\n");
        gateway.request(&request);
        gateway.get("/");
        let counts = (chosen.seen().len(), other.seen().len());
        assert_eq!(
            counts,
            if is_true { (2, 0) } else { (0, 2) },
            "{name}: {value}"
        );
        // Values from a trusted proxy are accepted. `X-Forwarded-For` is skipped here, because
        // rules match against the whole list.
        if !is_true && name != "x-forwarded-for" {
            let trusted_proxies = vec![("127.0.0.0".parse().unwrap(), 8)];
            let (gateway, chosen, _) = choosing(
                ListenerOptions {
                    trusted_proxies,
                    ..ListenerOptions::default()
                },
                header,
            );
            gateway.request(&request);
            assert_eq!(chosen.seen().len(), 1, "{name}: {value}");
        }
    }
}

#[test]
fn a_host_is_matched_as_it_is_forwarded_and_cookies_as_one_line() {
    let (gateway, chosen, other) = choosing(
        ListenerOptions::default(),
        json!({"name": "host", "value": "a.example"}),
    );
    gateway.get("/");
    gateway.request("GET http://a.example/ HTTP/1.1\r\nHost: evil\r\n\r\n");
    let mut wire = Wire::open(gateway.address);
    wire.send(&frames::get(1, "/"));
    assert_eq!(wire.outcome(1), Outcome::Status(200));
    assert_eq!((chosen.seen().len(), other.seen().len()), (3, 0));
    gateway.request("GET http://evil/ HTTP/1.1\r\nHost: a.example\r\n\r\n");
    assert_eq!((chosen.seen().len(), other.seen().len()), (3, 1));

    let header =
        json!({"type": "RegularExpression", "name": "Cookie", "value": "(.*; )?a=1(; .*)?"});
    let (gateway, chosen, other) = choosing(ListenerOptions::default(), header);
    let mut wire = Wire::open(gateway.address);
    let fields = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "a.example"),
    ];
    wire.send(&frames::head(
        1,
        true,
        &[
            &fields[..],
            &[("cookie", "z=2"), ("cookie", "a=1"), ("cookie", "q=3")],
        ]
        .concat(),
    ));
    assert_eq!(wire.outcome(1), Outcome::Status(200));
    assert_eq!((chosen.seen().len(), other.seen().len()), (1, 0));
    assert_eq!(
        field(&chosen.seen()[0].bytes, "cookie"),
        Some("z=2; a=1; q=3")
    );
}

#[test]
fn filters_do_not_change_the_asterisk_target() {
    let backend = Backend::responding(OK);
    let prefix = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/xyz"});
    let redirects = [
        (json!({"scheme": "https"}), "https://a.example/"),
        (json!({"hostname": "x.org", "port": 80}), "http://x.org/"),
        (
            json!({"scheme": "https", "path": prefix}),
            "https://a.example/",
        ),
    ];
    for (redirect, location) in redirects {
        let rules = json!({"rules": [{
            "matches": [{"path": {"value": "/"}}],
            "filters": [{"type": "RequestRedirect", "requestRedirect": redirect}],
        }]});
        let gateway = Gateway::start(ListenerOptions::default(), &[(Route, "r", rules)]);
        let response = gateway.request("OPTIONS * HTTP/1.1\r\nHost: a.example\r\n\r\n");
        assert_eq!(field(&response, "location"), Some(location), "{redirect}");
    }
    let rules = json!({"rules": [{
        "matches": [{"path": {"value": "/"}}],
        "filters": [{"type": "URLRewrite", "urlRewrite": {"path": prefix}}],
        "backendRefs": [{"name": "s"}],
    }]});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", rules),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    gateway.request("OPTIONS * HTTP/1.1\r\nHost: a.example\r\n\r\n");
    assert!(
        backend.seen()[0]
            .bytes
            .starts_with("OPTIONS * HTTP/1.1\r\n"),
        "{:?}",
        backend.seen()
    );
}

#[test]
pub(super) fn hop_by_hop_headers_are_removed_from_a_response() {
    let backend = Backend::responding(
        "HTTP/1.1 201 Made\r\nConnection: x-drop\r\nX-Drop: 1\r\nKeep-Alive: \
         timeout=5\r\nRaftgate-Revision: 99\r\nVia: 1.1 inner\r\nX-Keep: 1\r\nSet-Cookie: \
         a\r\nSet-Cookie: b\r\nContent-Length: 2\r\n\r\nok",
    );
    let response = Gateway::to(&backend).get("/");
    assert_eq!(status(&response), 201);
    for absent in ["connection", "x-drop", "keep-alive", "raftgate-revision"] {
        assert_eq!(field(&response, absent), None, "{absent} in {response}");
    }
    assert_eq!(field(&response, "x-keep"), Some("1"));
    assert_eq!(field(&response, "via"), Some("1.1 inner, 1.1 raftgate"));
    assert!(
        response.contains("set-cookie: a\r\nset-cookie: b\r\n"),
        "{response}"
    );
    assert!(response.ends_with("\r\n\r\nok"), "{response}");
}

#[test]
pub(super) fn filters_change_requests_and_responses() {
    let backend = Backend::responding(OK);
    let rule = json!({
        "matches": [{"path": {"type": "PathTemplate", "value": "/users/{id}"}}],
        "filters": [
            {"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "X-Env", "value": "blue"}]}},
            {"type": "ResponseHeaderModifier",
                "responseHeaderModifier": {"add": [{"name": "X-Answer", "value": "42"}]}},
            {"type": "URLRewrite", "urlRewrite": {"hostname": "inner.example",
                "path": {"type": "ReplaceFullPath", "replaceFullPath": "/v2/{id}/profile"}}}
        ],
        "backendRefs": [{"name": "s"}]
    });
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", json!({"rules": [rule]})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let response = gateway.get("/users/7%20a?x=1");
    assert_eq!(
        (status(&response), field(&response, "x-answer")),
        (200, Some("42"))
    );
    let seen = &backend.seen()[0].bytes;
    assert!(
        seen.starts_with("GET /v2/7%20a/profile?x=1 HTTP/1.1\r\n"),
        "{seen}"
    );
    assert_eq!(
        (field(seen, "host"), field(seen, "x-forwarded-host")),
        (Some("inner.example"), Some("a.example"))
    );
    assert_eq!(field(seen, "x-env"), Some("blue"));
}

#[test]
pub(super) fn a_backends_filters_run_after_the_rules_and_for_its_share_alone() {
    let plain = Backend::responding(OK);
    let changed = Backend::responding(OK);
    let set = |value: &str| {
        json!({"type": "RequestHeaderModifier",
        "requestHeaderModifier": {"set": [{"name": "X-Env", "value": value}]}})
    };
    let add = |value: &str| {
        json!({"type": "ResponseHeaderModifier",
        "responseHeaderModifier": {"add": [{"name": "X-By", "value": value}]}})
    };
    let rewrite = |hostname: &str, prefix: &str| {
        let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": prefix});
        json!({"type": "URLRewrite", "urlRewrite": {"hostname": hostname, "path": path}})
    };
    let path_alone = json!({"type": "URLRewrite",
        "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/own"}}});
    let rule = json!({
        "matches": [{"path": {"type": "PathPrefix", "value": "/a"}}],
        "filters": [set("rule"), add("rule"), rewrite("rule.example", "/rule")],
        "backendRefs": [{"name": "plain"}, {"name": "changed", "filters": [set("share"), add("share"), path_alone]}]
    });
    let documents = [
        (Service, "plain", service(&[plain.address])),
        (Service, "changed", service(&[changed.address])),
        (Route, "r", json!({"rules": [rule]})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let responses: Vec<String> = (0..20).map(|_| gateway.get("/a/%7Ex?q=1")).collect();
    let by = |text: &str| {
        responses
            .iter()
            .filter(|response| response.contains(text))
            .count()
    };
    assert_eq!(
        (by("x-by: rule\r\nx-by: share\r\n"), by("x-by: rule\r\n")),
        (changed.seen().len(), 20),
        "{responses:?}"
    );
    for (backend, line, env) in [
        (&plain, "GET /rule/~x?q=1 ", "rule"),
        (&changed, "GET /own/~x?q=1 ", "share"),
    ] {
        let seen = backend.seen();
        assert!((8..=12).contains(&seen.len()), "{}", seen.len());
        let bytes = &seen[0].bytes;
        assert!(bytes.starts_with(line), "{bytes}");
        assert_eq!(
            (field(bytes, "x-env"), field(bytes, "host")),
            (Some(env), Some("rule.example")),
            "{bytes}"
        );
    }
}

#[test]
pub(super) fn redirects_need_no_backend() {
    let redirect = json!({"scheme": "https", "statusCode": 301,
        "path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/new"}});
    let rule = json!({
        "matches": [{"path": {"type": "PathPrefix", "value": "/old"}}],
        "filters": [{"type": "RequestRedirect", "requestRedirect": redirect}]
    });
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[(Route, "r", json!({"rules": [rule]}))],
    );
    let response = gateway.get("/old/x?q=1");
    assert_eq!(
        (status(&response), field(&response, "location")),
        (301, Some("https://a.example/new/x?q=1"))
    );
}

#[test]
fn shares_follow_weights_and_endpoints_take_turns() {
    let one = Backend::responding(OK);
    let two = Backend::responding(OK);
    let three = Backend::responding(OK);
    let rules = json!({"rules": [{"backendRefs": [{"name": "big", "weight": 3}, {"name": "small", "weight": 1}]}]});
    let documents = [
        (Service, "big", service(&[one.address, two.address])),
        (Service, "small", service(&[three.address])),
        (Route, "r", rules),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let mut client = gateway.connect();
    for _ in 0..400 {
        client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
        assert_eq!(status(&client.response()), 200);
    }
    let counts = [one.seen().len(), two.seen().len(), three.seen().len()];
    assert_eq!(counts.iter().sum::<usize>(), 400);
    assert!((95..=105).contains(&counts[2]), "{counts:?}");
    assert!(counts[0].abs_diff(counts[1]) <= 1, "{counts:?}");
    assert_eq!(
        [one.connections(), two.connections(), three.connections()],
        [1, 1, 1]
    );
}

#[test]
pub(super) fn a_changed_table_serves_the_next_request() {
    let old = Backend::responding(OK);
    let new = Backend::responding("HTTP/1.1 203 OK\r\nContent-Length: 0\r\n\r\n");
    let options = ListenerOptions {
        debug_headers: true,
        ..ListenerOptions::default()
    };
    let mut gateway = Gateway::with(options, &old);
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    let response = client.response();
    assert_eq!(
        (status(&response), field(&response, "raftgate-revision")),
        (200, Some("1"))
    );
    gateway.put(&[
        (Service, "t", service(&[new.address])),
        (Route, "r", route_to("t")),
    ]);
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    let response = client.response();
    assert_eq!(
        (status(&response), field(&response, "raftgate-revision")),
        (203, Some("2"))
    );
}

#[test]
fn listeners_of_one_address_divide_its_hosts() {
    let listener = |name: &str, hostname: Option<&str>, debug_headers| ListenerOptions {
        name: name.into(),
        hostname: hostname.map(str::to_owned),
        debug_headers,
        ..ListenerOptions::default()
    };
    let backends = [
        Backend::responding(OK),
        Backend::responding(OK),
        Backend::responding(OK),
    ];
    let route = |listeners: serde_json::Value, hostnames: serde_json::Value, service: &str| {
        json!(
        {"listeners": listeners, "hostnames": hostnames, "rules": [{"backendRefs": [{"name": service}]}]})
    };
    let others = vec![listener("exact", Some("a.example.com"), true)];
    let gateway = Gateway::shared(
        listener("wild", Some("*.example.com"), false),
        others,
        &[
            (Service, "s0", service(&[backends[0].address])),
            (Service, "s1", service(&[backends[1].address])),
            (Service, "s2", service(&[backends[2].address])),
            (Route, "wild", route(json!(["wild"]), json!([]), "s0")),
            (
                Route,
                "exact",
                route(json!(["exact"]), json!(["*.com"]), "s1"),
            ),
            // This route attaches to all listeners, but only for the hosts that it has in common
            // with each listener.
            (
                Route,
                "other",
                route(json!([]), json!(["x.example.com", "example.org"]), "s2"),
            ),
        ],
    );
    let ask = |host: &str| gateway.request(&format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"));
    let counts = || {
        [
            backends[0].seen().len(),
            backends[1].seen().len(),
            backends[2].seen().len(),
        ]
    };
    for (host, code, expected) in [
        ("a.example.com", 200, [0, 1, 0]),
        ("A.Example.com:8080", 200, [0, 2, 0]),
        ("b.example.com", 200, [1, 2, 0]),
        ("x.example.com", 200, [1, 2, 1]),
        // No listener accepts these hosts, regardless of the routes.
        ("example.org", 404, [1, 2, 1]),
        ("example.com", 404, [1, 2, 1]),
    ] {
        let response = ask(host);
        assert_eq!(
            (status(&response), counts()),
            (code, expected),
            "{host}: {response}"
        );
        let has_revision = field(&response, "raftgate-revision").is_some();
        assert_eq!(
            has_revision,
            host.eq_ignore_ascii_case("a.example.com") || host.contains(":8080"),
            "{host}: {response}"
        );
    }
}

#[test]
fn a_body_that_a_rule_needs_is_requested_and_has_a_deadline() {
    let backend = Backend::responding(OK);
    let rule = json!({"matches": [{"body": [{"field": "a", "value": "1"}]}], "backendRefs": [{"name": "s"}]});
    let documents = [
        (
            raftgate_model::Kind::Service,
            "s",
            service(&[backend.address]),
        ),
        (raftgate_model::Kind::Route, "r", json!({"rules": [rule]})),
    ];
    let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
    let [mut quick, mut late, mut slow] = [(); 3].map(|()| {
        let mut client = gateway.begin("POST / | Expect: 100-continue | Content-Length: 7");
        assert_eq!(status(&client.response()), 100);
        client
    });
    quick.send(r#"{"a":1}"#);
    assert_eq!(status(&quick.finish()), 200);
    // A guard applies although it is newer than the request's headers.
    gateway.put_yaml(
        raftgate_model::Kind::Policy,
        "p",
        "{listeners: ['*'], authentication: {apiKey: {}}}",
    );
    late.send(r#"{"a":1}"#);
    assert_eq!(status(&late.finish()), 401);
    slow.send("{");
    super::clock::pass(61_000);
    assert_eq!(status(&slow.finish()), 408);
    assert_eq!(backend.seen().len(), 1);
}
