//! Tests the effects of policies that backends and clients can observe.

use raftgate_model::Kind::{Consumer, Policy, Route, Service};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::gateway::{Backend, Gateway, OK, field, service, status};
use crate::ListenerOptions;

pub(super) const KEY: &str = "8SxLpGq4kWn0ZbHyEvUc";

fn consumer() -> Value {
    let hash: String = Sha256::digest(KEY)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    json!({"groups": ["gold", "eu"], "apiKeys": [{"name": "ci", "key": {"hash": hash, "secretDigest": "d"}}]})
}

/// Starts a gateway whose catch-all route has these named policies.
pub(super) fn gateway(
    options: ListenerOptions,
    backend: &Backend,
    policies: &[(&str, Value)],
) -> Gateway {
    let names: Vec<&str> = policies.iter().map(|(name, _)| *name).collect();
    let mut documents = vec![
        (Service, "s", service(&[backend.address])),
        (
            Route,
            "r",
            json!({"policies": names, "rules": [{"backendRefs": [{"name": "s"}]}]}),
        ),
        (Consumer, "acme", consumer()),
    ];
    documents.extend(
        policies
            .iter()
            .map(|(name, spec)| (Policy, *name, spec.clone())),
    );
    Gateway::start(options, &documents)
}

#[test]
pub(super) fn the_backend_learns_the_consumer_and_a_client_cannot_forge_it() {
    let backend = Backend::responding(OK);
    let login = json!({"authentication": {"apiKey": {"queryParam": "key"}, "anonymous": true}});
    let gateway = gateway(ListenerOptions::default(), &backend, &[("login", login)]);
    let forged = "X-Consumer: admin\r\nX_Consumer: admin\r\nx-consumer.groups: \
                  root\r\nX-Consumer-Groups: root\r\nX-Consumer-Id: 1\r\n";
    let ask = |target: &str, more: &str| {
        let response = gateway.request(&format!(
            "GET {target} HTTP/1.1\r\nHost: a\r\n{forged}{more}\r\n"
        ));
        assert_eq!(status(&response), 200, "{response}");
        backend.seen().pop().unwrap().bytes.to_ascii_lowercase()
    };
    let seen = ask("/a?b=1", "");
    assert!(
        !seen.contains("consumer") && !seen.contains("admin"),
        "{seen}"
    );
    // A client cannot bypass this by listing the headers in `Connection` or by sending them as
    // trailers.
    for (target, more) in [
        ("/a?b=1", format!("X-API-Key: {KEY}\r\n")),
        (
            "/a?b=1",
            format!("X-API-Key: {KEY}\r\nConnection: X-Consumer, X-Consumer-Groups\r\n"),
        ),
        ("/a?b=1&key=8SxLpGq4kWn0ZbHyEvUc", String::new()),
    ] {
        let seen = ask(target, &more);
        assert!(seen.starts_with("get /a?b=1 http/1.1"), "{seen}");
        assert_eq!(
            (
                field(&seen, "x-consumer"),
                field(&seen, "x-consumer-groups")
            ),
            (Some("acme"), Some("gold,eu")),
            "{seen}"
        );
        assert_eq!(seen.matches("consumer").count(), 2, "{seen}");
        assert!(!seen.contains(&KEY.to_ascii_lowercase()), "{seen}");
    }
    let trailers = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: \
                    X-Consumer, X-Sum\r\n\r\n1\r\na\r\n0\r\nX-Consumer: admin\r\nX-Sum: 1\r\n\r\n";
    assert_eq!(status(&gateway.request(trailers)), 200);
    let seen = backend.seen().pop().unwrap().bytes.to_ascii_lowercase();
    assert!(
        seen.contains("x-sum: 1") && !seen.contains("admin"),
        "{seen}"
    );
}

#[test]
pub(super) fn without_authentication_no_headers_are_removed() {
    let backend = Backend::responding(OK);
    let gateway = gateway(
        ListenerOptions::default(),
        &backend,
        &[("web", json!({"securityHeaders": {}}))],
    );
    assert_eq!(
        status(&gateway.request("GET / HTTP/1.1\r\nHost: a\r\nX-Consumer: mine\r\n\r\n")),
        200
    );
    assert_eq!(field(&backend.seen()[0].bytes, "x-consumer"), Some("mine"));
}

#[test]
pub(super) fn refusals_name_the_authentication_scheme_and_nothing_more() {
    let backend = Backend::responding(OK);
    let login =
        json!({"authentication": {"apiKey": {}}, "access": {"allow": [{"groups": ["silver"]}]}});
    let cors = json!({"cors": {"allowOrigins": ["https://a.example"]}});
    let gateway = gateway(
        ListenerOptions::default(),
        &backend,
        &[("login", login), ("web", cors)],
    );
    let ask = |more: &str| {
        gateway.request(&format!(
            "GET / HTTP/1.1\r\nHost: a\r\nOrigin: https://a.example\r\n{more}\r\n"
        ))
    };
    let none = ask("");
    let wrong = ask("X-API-Key: x\r\n");
    let denied = ask(&format!("X-API-Key: {KEY}\r\n"));
    assert_eq!(
        [status(&none), status(&wrong), status(&denied)],
        [401, 401, 403]
    );
    for response in [&none, &wrong] {
        assert_eq!(
            field(response, "www-authenticate"),
            Some("Key header=\"x-api-key\""),
            "{response}"
        );
        assert!(
            response.contains("http_request_denied")
                && response.contains("valid credentials are required"),
            "{response}"
        );
        // Without this header a web page would see a network error.
        assert_eq!(
            field(response, "access-control-allow-origin"),
            Some("https://a.example")
        );
    }
    assert!(backend.seen().is_empty());
    let preflight = "OPTIONS / HTTP/1.1\r\nHost: a\r\nOrigin: https://a.example\r\n\
        Access-Control-Request-Method: PUT\r\n\r\n";
    assert_eq!(
        status(&gateway.request(preflight)),
        204,
        "browsers send it without credentials"
    );
    let metrics = gateway.metrics.render();
    for (section, consumer, count) in [("authentication", "", 2), ("access", "acme", 1)] {
        let counted = format!(
            "raftgate_policy_refusals_total{{consumer=\"{consumer}\",policy=\"login\",section=\"\
             {section}\"}} {count}"
        );
        assert!(metrics.contains(&counted), "{counted}");
    }
}

#[test]
pub(super) fn a_missing_policy_fails_closed() {
    let backend = Backend::responding(OK);
    let rule = |path: &str, filters: Value| {
        json!({"matches": [{"path": {"value": path}}],
        "backendRefs": [{"name": "s"}], "filters": filters})
    };
    let missing = json!([{"type": "Policy", "policy": {"name": "missing"}}]);
    let off = json!([{"type": "Policy", "policy": {"name": "missing", "enabled": false}}]);
    let rules = json!([
        rule("/", json!([])),
        rule("/closed", missing),
        rule("/off", off)
    ]);
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", json!({"rules": rules})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    assert_eq!(
        ["/", "/closed", "/off"].map(|path| status(&gateway.get(path))),
        [200, 500, 200]
    );
    let call = "POST /closed HTTP/1.1\r\nHost: a\r\nContent-Type: \
                application/grpc\r\nContent-Length: 0\r\n\r\n";
    assert_eq!(field(&gateway.request(call), "grpc-status"), Some("14"));
}

#[test]
pub(super) fn a_policy_can_respond_without_a_backend() {
    let page = json!({"respond": {"statusCode": 503, "body": "<p>later", "contentType": "text/html",
        "retryAfter": "1h"}});
    let rule = json!({"filters": [{"type": "Policy", "policy": {"name": "page"}}]});
    let documents = [
        (Route, "r", json!({"rules": [rule]})),
        (Policy, "page", page),
    ];
    let mut gateway = Gateway::start(ListenerOptions::default(), &documents);
    let response = gateway.get("/");
    assert_eq!(
        (
            status(&response),
            field(&response, "content-type"),
            field(&response, "retry-after")
        ),
        (503, Some("text/html"), Some("3600"))
    );
    assert!(response.ends_with("\r\n\r\n<p>later"), "{response}");
    let head = gateway.request("HEAD / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    assert!(status(&head) == 503 && !head.contains("later"), "{head}");
    let call =
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\nContent-Length: 0\r\n\r\n";
    assert_eq!(field(&gateway.request(call), "grpc-status"), Some("14"));
    // Disabling the policy leaves a rule without backends.
    gateway.put(&[(Policy, "page", json!({"enabled": false, "respond": {}}))]);
    assert_eq!(status(&gateway.get("/")), 500);
}

#[test]
pub(super) fn security_headers_do_not_override_those_of_the_backend() {
    let backend = Backend::responding(
        "HTTP/1.1 200 OK\r\nX-Frame-Options: DENY\r\nContent-Length: 2\r\n\r\nok",
    );
    let options = ListenerOptions {
        trusted_proxies: vec![("127.0.0.1".parse().unwrap(), 32)],
        ..ListenerOptions::default()
    };
    let security_headers = json!({"securityHeaders": {"includeSubDomains": true}});
    let gateway = gateway(options, &backend, &[("web", security_headers)]);
    for (scheme, transport) in [
        ("http", None),
        ("https", Some("max-age=31536000; includeSubDomains")),
    ] {
        let response = gateway.request(&format!(
            "GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: {scheme}\r\n\r\n"
        ));
        assert_eq!(
            field(&response, "strict-transport-security"),
            transport,
            "{response}"
        );
        let names = [
            "x-frame-options",
            "x-content-type-options",
            "referrer-policy",
        ];
        let expected = [
            Some("DENY"),
            Some("nosniff"),
            Some("strict-origin-when-cross-origin"),
        ];
        assert_eq!(
            names.map(|name| field(&response, name)),
            expected,
            "{response}"
        );
    }
}

#[test]
pub(super) fn address_rules_apply_to_the_client_behind_a_trusted_proxy() {
    let backend = Backend::responding(OK);
    let options = ListenerOptions {
        trusted_proxies: vec![("127.0.0.0".parse().unwrap(), 8)],
        ..ListenerOptions::default()
    };
    let office = json!({"addresses": {"allow": ["192.0.2.0/24"], "deny": ["192.0.2.66"]}});
    let gateway = gateway(options, &backend, &[("office", office)]);
    for (forwarded_for, expected) in [
        ("X-Forwarded-For: 192.0.2.1\r\n", 200),
        ("X-Forwarded-For: 192.0.2.66\r\n", 403),
        // The client forged the first address.
        ("X-Forwarded-For: 192.0.2.1, 198.51.100.1\r\n", 403),
        ("X-Forwarded-For: unknown\r\n", 403),
        ("", 403),
    ] {
        assert_eq!(
            status(&gateway.request(&format!("GET / HTTP/1.1\r\nHost: a\r\n{forwarded_for}\r\n"))),
            expected,
            "{forwarded_for}"
        );
    }
}

/// Starts a gateway whose route is authorized by the service `auth` with these settings.
pub(super) fn asking(auth: &Backend, backend: &Backend, mut settings: Value) -> Gateway {
    settings["backendRef"] = json!({"name": "auth"});
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Service, "auth", service(&[auth.address])),
        (Policy, "sso", json!({"externalAuth": settings})),
        (
            Route,
            "r",
            json!({"policies": ["sso"], "rules": [{"backendRefs": [{"name": "s"}]}]}),
        ),
    ];
    Gateway::start(ListenerOptions::default(), &documents)
}

#[test]
pub(super) fn the_connection_to_an_authorization_service_is_reused() {
    let auth = Backend::responding(OK);
    let backend = Backend::responding(OK);
    let gateway = asking(&auth, &backend, json!({}));
    for _ in 0..20 {
        assert_eq!(
            status(&gateway.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n")),
            200
        );
    }
    let connections: Vec<_> = auth.seen().iter().map(|seen| seen.connection).collect();
    assert!(
        connections.len() == 20 && connections.iter().all(|number| *number < 10),
        "{connections:?}"
    );
}

#[test]
fn an_authorization_service_gets_the_conventional_forwarded_headers() {
    let backend = Backend::responding(OK);
    let auth = Backend::responding(
        "HTTP/1.1 202 Accepted\r\nX-User: ada\r\nX-Secret: s\r\nSet-Cookie: \
         session=2\r\nContent-Length: 2\r\n\r\nok",
    );
    let gateway = asking(
        &auth,
        &backend,
        json!({"http": {"path": "/verify/", "allowedResponseHeaders": ["X-User", "X-None"]}}),
    );
    let request = "POST /a%20b?c=1 HTTP/1.1\r\nHost: shop.example\r\nCookie: session=1\r\nX-User: \
                   root\r\nX_User: root\r\nX-None: root\r\nX-Forwarded-Uri: \
                   /public\r\nContent-Type: text/plain\r\nContent-Length: 3\r\n\r\nabc";
    let response = gateway.request(request);
    assert_eq!(
        (status(&response), field(&response, "set-cookie")),
        (200, Some("session=2")),
        "{response}"
    );
    let auth_request = &auth.seen()[0].bytes;
    assert!(
        auth_request.starts_with("POST /verify/a%20b?c=1 HTTP/1.1\r\n")
            && auth_request.ends_with("\r\n\r\n"),
        "{auth_request}"
    );
    for (name, value) in [
        ("host", Some("shop.example")),
        ("cookie", Some("session=1")),
        ("x-forwarded-method", Some("POST")),
        ("x-forwarded-uri", Some("/a%20b?c=1")),
        ("x-forwarded-host", Some("shop.example")),
        ("x-forwarded-proto", Some("http")),
        ("x-forwarded-for", Some("127.0.0.1")),
        ("content-type", None),
        ("content-length", None),
    ] {
        assert_eq!(field(auth_request, name), value, "{name}: {auth_request}");
    }
    let seen = &backend.seen()[0].bytes;
    assert!(
        seen.ends_with("abc") && field(seen, "x-user") == Some("ada"),
        "{seen}"
    );
    assert!(
        !seen.contains("root") && !seen.to_ascii_lowercase().contains("x-secret"),
        "{seen}"
    );
}

#[test]
pub(super) fn the_refusal_of_an_authorization_service_is_returned_to_the_client() {
    let backend = Backend::responding(OK);
    let login = "HTTP/1.1 302 Found\r\nLocation: https://login.example/?a=1\r\nSet-Cookie: \
                 csrf=1\r\nConnection: close\r\nContent-Length: 5\r\n\r\nlogin";
    let auth = Backend::responding(login);
    let gateway = asking(
        &auth,
        &backend,
        json!({"http": {"pathOverride": "/oauth2/auth", "allowedHeaders": ["X-Known"]}}),
    );
    let response = gateway.request(
        "PUT /a HTTP/1.1\r\nHost: a\r\nX-Known: 1\r\nX-Other: 1\r\nAuthorization: Basic x\r\n\r\n",
    );
    assert_eq!(status(&response), 302, "{response}");
    assert_eq!(
        (field(&response, "location"), field(&response, "set-cookie")),
        (Some("https://login.example/?a=1"), Some("csrf=1"))
    );
    assert!(response.ends_with("\r\n\r\nlogin"), "{response}");
    let auth_request = &auth.seen()[0].bytes;
    assert!(
        auth_request.starts_with("GET /oauth2/auth HTTP/1.1\r\n"),
        "{auth_request}"
    );
    assert_eq!(
        ["x-known", "x-other", "authorization"].map(|name| field(auth_request, name)),
        [Some("1"), None, Some("Basic x")]
    );
    let call = "POST /a HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\nContent-Length: \
                0\r\n\r\n";
    assert_eq!(field(&gateway.request(call), "grpc-status"), Some("16"));
    assert!(backend.seen().is_empty());
}

#[test]
pub(super) fn a_failing_authorization_service_fails_closed() {
    let backend = Backend::responding(OK);
    let silent = Backend::stalling(100);
    let closing = Backend::with(|_, _, _| false);
    let failing =
        Backend::responding("HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n");
    for auth in [&silent, &closing, &failing] {
        let gateway = asking(auth, &backend, json!({"timeout": "100ms"}));
        let response = gateway.get("/");
        assert_eq!(status(&response), 503, "{response}");
        let call = "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: \
                    application/grpc\r\nContent-Length: 0\r\n\r\n";
        assert_eq!(field(&gateway.request(call), "grpc-status"), Some("14"));
    }
    let mut gateway = asking(&failing, &backend, json!({}));
    gateway.put(&[(Service, "auth", json!({"endpoints": []}))]);
    assert_eq!(status(&gateway.get("/")), 503);
    assert!(backend.seen().is_empty());
}

/// Each response must come from a single revision: either a 403 with security headers (policy
/// enabled) or a plain 200 (policy disabled).
#[test]
pub(super) fn a_toggled_policy_applies_to_whole_requests() {
    let backend = Backend::responding(OK);
    let policy = |enabled: bool| {
        json!({"enabled": enabled, "addresses": {"deny": ["127.0.0.1"]},
        "securityHeaders": {}})
    };
    let options = ListenerOptions {
        debug_headers: true,
        ..ListenerOptions::default()
    };
    let mut gateway = gateway(options, &backend, &[("door", policy(true))]);
    let first = gateway.state.revision().0;
    let address = gateway.address;
    let clients = std::thread::spawn(move || {
        let mut seen = [0; 2];
        while seen.iter().any(|&count| count < 500) {
            let mut client = super::gateway::connect(address);
            for _ in 0..50 {
                client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
                let response = client.response();
                let revision: u64 = field(&response, "raftgate-revision")
                    .unwrap()
                    .parse()
                    .unwrap();
                let is_on = (revision - first).is_multiple_of(2);
                let found = (
                    status(&response),
                    field(&response, "x-frame-options").is_some(),
                );
                assert_eq!(
                    found,
                    if is_on { (403, true) } else { (200, false) },
                    "{response}"
                );
                seen[usize::from(is_on)] += 1;
            }
        }
    });
    for change in (1..=10_000).take_while(|_| !clients.is_finished()) {
        gateway.put(&[(Policy, "door", policy(change % 2 == 0))]);
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    assert!(clients.is_finished(), "the client did not see both states");
    clients.join().unwrap();
}

#[test]
pub(super) fn an_authorization_service_sees_the_same_target_as_the_backend() {
    let backend = Backend::responding(OK);
    let auth = Backend::responding(OK);
    let mut gateway = asking(&auth, &backend, json!({}));
    let login = json!({"listeners": ["*"], "authentication": {"apiKey": {"queryParam": "key"}}});
    gateway.put(&[(Consumer, "acme", consumer()), (Policy, "login", login)]);
    let request = format!(
        "GET /public/%2e%2e/admin?a=1&key={KEY} HTTP/1.1\r\nHost: a\r\nX-Consumer: \
         root\r\nX-API-Key: {KEY}\r\n\r\n"
    );
    assert_eq!(status(&gateway.request(&request)), 200);
    let auth_request = &auth.seen()[0].bytes;
    let seen = &backend.seen()[0].bytes;
    assert!(
        auth_request.starts_with("GET /admin?a=1 ") && seen.starts_with("GET /admin?a=1 "),
        "{auth_request}{seen}"
    );
    assert_eq!(
        (
            field(auth_request, "x-forwarded-uri"),
            field(auth_request, "x-consumer")
        ),
        (Some("/admin?a=1"), None),
        "{auth_request}"
    );
    assert!(
        !auth_request.contains(KEY) && field(seen, "x-consumer") == Some("acme"),
        "{auth_request}{seen}"
    );
}

#[test]
pub(super) fn the_policy_closest_to_the_rule_shapes_the_response() {
    let backend = Backend::responding(OK);
    let cors = |origin: &str| json!({"allowOrigins": [origin], "allowMethods": ["PUT"]});
    let of_listener = json!({"listeners": ["*"], "cors": cors("https://listener.example")});
    let mut services = service(&[backend.address]);
    services["policies"] = json!(["of-service"]);
    let documents = [
        (Service, "s", services),
        (
            Route,
            "r",
            json!({"rules": [{"backendRefs": [{"name": "s"}]}]}),
        ),
        (Policy, "of-listener", of_listener),
        (
            Policy,
            "of-service",
            json!({"cors": cors("https://service.example")}),
        ),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for (origin, allowed) in [
        ("https://service.example", Some("https://service.example")),
        ("https://listener.example", None),
    ] {
        for request in [
            "GET / HTTP/1.1\r\n",
            "OPTIONS / HTTP/1.1\r\nAccess-Control-Request-Method: PUT\r\n",
        ] {
            let response =
                gateway.request(&format!("{request}Host: a\r\nOrigin: {origin}\r\n\r\n"));
            assert_eq!(
                field(&response, "access-control-allow-origin"),
                allowed,
                "{request}{response}"
            );
        }
    }
}

#[test]
pub(super) fn exempt_addresses_get_past_a_maintenance_page() {
    let backend = Backend::responding(OK);
    for (network, expected) in [("127.0.0.0/8", 200), ("192.0.2.0/24", 503)] {
        let page = json!({"respond": {"exemptAddresses": [network]}});
        assert_eq!(
            status(&gateway(ListenerOptions::default(), &backend, &[("page", page)]).get("/")),
            expected
        );
    }
}

#[test]
pub(super) fn an_authorization_service_has_health_and_a_breaker() {
    let backend = Backend::responding(OK);
    let closing = Backend::with(|_, _, _| false);
    let auth = Backend::responding(
        "HTTP/1.1 200 OK\r\nX-Role: a\r\nX-Role: b\r\nContent-Length: 0\r\n\r\n",
    );
    let mut gateway = asking(
        &auth,
        &backend,
        json!({"timeout": "30s", "http": {"allowedResponseHeaders": ["X-Role"]}}),
    );
    gateway.put(&[(Service, "auth", service(&[auth.address, closing.address]))]);
    (0..40).for_each(|_| assert_eq!(status(&gateway.get("/")), 200));
    assert!(
        closing.seen().len() < 15,
        "it is ejected: {}",
        closing.seen().len()
    );
    assert!(
        backend.seen()[0]
            .bytes
            .contains("x-role: a\r\nx-role: b\r\n")
    );

    let failing =
        Backend::responding("HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n");
    gateway.put(&[(
        Service,
        "auth",
        json!({"endpoints": [{"address": failing.address}], "breaker": {}}),
    )]);
    (0..60).for_each(|_| assert_eq!(status(&gateway.get("/")), 503));
    assert!(failing.seen().len() < 50, "{}", failing.seen().len());
}
