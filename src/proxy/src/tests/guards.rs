//! Tests preflights, and requests crafted so that a guard and the backend would interpret them
//! differently.

use raftgate_model::Kind::{Policy, Route, Service};
use serde_json::{Value, json};

use super::gateway::{Backend, Gateway, OK, field, service, status};
use super::policies::asking;
use crate::ListenerOptions;

fn rule(path: &str, filters: Value) -> Value {
    json!({"matches": [{"path": {"value": path}}], "filters": filters, "backendRefs": [{"name": "s"}]})
}

fn policy(name: &str, enabled: bool) -> Value {
    json!([{"type": "Policy", "policy": {"name": name, "enabled": enabled}}])
}

fn last_request(backend: &Backend) -> String {
    backend.seen().pop().unwrap().bytes
}

#[test]
pub(super) fn an_ambiguous_path_gets_400_and_other_paths_stay_as_written() {
    let backend = Backend::responding(OK);
    let rules = [rule("/", json!([])), rule("/admin", policy("login", true))];
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Policy, "login", json!({"authentication": {"basic": {}}})),
        (Route, "r", json!({"rules": rules})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for path in ["//admin/x", "/admin;v=1/x", "/ADMIN/x", "/%41dmin"] {
        let response = gateway.get(path);
        assert!(
            status(&response) == 400 && !response.contains("login"),
            "{response}"
        );
    }
    assert_eq!(status(&gateway.get("/admin//X;y")), 401);
    assert!(backend.seen().is_empty());
    let request = "GET //Shop;v=1/ HTTP/1.1\r\nHost: a\r\nX-Original-URL: \
                   /admin\r\nX_Rewrite_URL: /admin\r\n\r\n";
    assert_eq!(status(&gateway.request(request)), 200);
    let seen = last_request(&backend);
    assert!(
        seen.starts_with("GET //Shop;v=1/ ") && !seen.contains("admin"),
        "{seen}"
    );
}

#[test]
pub(super) fn an_authorization_service_gets_the_request_that_was_routed() {
    let auth = Backend::responding(OK);
    let backend = Backend::responding(OK);
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Service, "auth", service(&[auth.address])),
        (
            Policy,
            "sso",
            json!({"externalAuth": {"backendRef": {"name": "auth"}}}),
        ),
        (
            Route,
            "r",
            json!({"rules": [rule("/", policy("sso", true))]}),
        ),
    ];
    let options = ListenerOptions {
        trusted_proxies: vec![("127.0.0.1".parse().unwrap(), 32)],
        ..ListenerOptions::default()
    };
    let gateway = Gateway::start(options, &documents);
    let names = "X-Forwarded-Host X_Forwarded_Host X-Forwarded-Uri X-Forwarded-Method \
                 X-Forwarded-Prefix X-Forwarded-Server X_Forwarded_Proto X-Original-URL \
                 X-Original-Uri X-Original-Method X-Rewrite-URL X-Envoy-Original-Path \
                 X-HTTP-Method-Override X-Auth-Request-Redirect Forwarded";
    let forged: String = names
        .split(' ')
        .flat_map(|name| [name, ": public\r\n"])
        .collect();
    let request = format!(
        "POST /x?y HTTP/1.1\r\nHost: admin.test\r\nX-Forwarded-Proto: https\r\n{forged}\r\n"
    );
    assert_eq!(status(&gateway.request(&request)), 200);
    let auth_request = last_request(&auth);
    assert!(!auth_request.contains("public"), "{auth_request}");
    let described = ["method", "proto", "host", "uri"]
        .map(|part| field(&auth_request, &format!("x-forwarded-{part}")).unwrap());
    assert_eq!(described, ["POST", "https", "admin.test", "/x?y"]);
    assert_eq!(
        field(&last_request(&backend), "x-http-method-override"),
        None
    );
}

#[test]
pub(super) fn identity_headers_are_removed_on_every_way_to_the_service() {
    let auth =
        Backend::responding("HTTP/1.1 200 OK\r\nRemote-User: ada\r\nContent-Length: 0\r\n\r\n");
    let backend = Backend::responding(OK);
    let mut gateway = asking(
        &auth,
        &backend,
        json!({"http": {"allowedResponseHeaders": ["Remote-User", "Authorization"]}}),
    );
    let mut elsewhere = rule("/elsewhere", json!([]));
    elsewhere["backendRefs"] = json!([{"name": "other"}]);
    gateway.put(&[
        (Service, "other", service(&[backend.address])),
        (Route, "r", json!({"policies": ["sso"], "rules": [rule("/", json!([])), rule("/off", policy("sso", false))]})),
        (Route, "open", json!({"rules": [rule("/open", json!([])), elsewhere]})),
    ]);
    for (path, user, token) in [
        ("/", Some("ada"), None),
        ("/off", None, Some("Bearer own")),
        ("/open", None, Some("Bearer own")),
        ("/elsewhere", None, Some("Bearer own")),
    ] {
        let forged = "Remote-User: root\r\nRemote_User: root\r\nAuthorization: Bearer own\r\n";
        assert_eq!(
            status(&gateway.request(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n{forged}\r\n"))),
            200
        );
        let seen = last_request(&backend);
        assert_eq!(
            (field(&seen, "remote-user"), field(&seen, "authorization")),
            (user, token),
            "{seen}"
        );
        assert!(!seen.contains("root"), "{seen}");
    }
}

#[test]
pub(super) fn an_authorization_service_sees_the_headers_that_it_replaces() {
    let auth = Backend::responding(
        "HTTP/1.1 200 OK\r\nAuthorization: Bearer inner\r\nContent-Length: 0\r\n\r\n",
    );
    let backend = Backend::responding(OK);
    let gateway = asking(
        &auth,
        &backend,
        json!({"http": {"allowedResponseHeaders": ["Authorization", "X-Token"]}}),
    );
    assert_eq!(
        status(&gateway.request(
            "GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer outer\r\nX-Token: outer\r\n\r\n"
        )),
        200
    );
    let auth_request = last_request(&auth);
    assert_eq!(
        (
            field(&auth_request, "authorization"),
            field(&auth_request, "x-token")
        ),
        (Some("Bearer outer"), Some("outer"))
    );
    let seen = last_request(&backend);
    assert!(
        field(&seen, "authorization") == Some("Bearer inner") && !seen.contains("outer"),
        "{seen}"
    );
}

#[test]
pub(super) fn a_preflight_finds_the_rule_of_the_request_that_it_announces() {
    let backend = Backend::responding(OK);
    let with = |path: &str, mut conditions: Value, filters: Value| {
        conditions["path"] = json!({"value": path});
        json!({"matches": [conditions], "filters": filters, "backendRefs": [{"name": "s"}]})
    };
    let cors = json!({"allowOrigins": ["https://app.test"], "allowMethods": ["*"]});
    let header = |name: &str| json!({"headers": [{"name": name, "value": "2"}]});
    let rules = [
        with("/post", json!({"method": "POST"}), policy("web", true)),
        with(
            "/header",
            header("X-Version"),
            json!([{"type": "CORS", "cors": cors}]),
        ),
        with("/cookie", header("Cookie"), policy("web", true)),
        with("/plain", json!({"method": "POST"}), json!([])),
        with("/own", json!({"method": "POST"}), policy("web", true)),
        with("/own", json!({"method": "OPTIONS"}), json!([])),
        with("/site/api", json!({"method": "PUT"}), policy("web", true)),
        rule("/site", json!([])),
        with("/exempt", json!({"method": "POST"}), policy("login", true)),
    ];
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Policy, "web", json!({"cors": cors})),
        (
            Policy,
            "login",
            json!({"authentication": {"basic": {}, "exemptPreflights": true}}),
        ),
        (Route, "r", json!({"rules": rules})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    for (path, method, headers, expected) in [
        ("/post", "POST", "a", 204),
        ("/post", "PUT", "a", 404),
        ("/header", "GET", "a, x-version", 204),
        ("/header", "GET", "a", 404),
        ("/cookie", "PUT", "a", 204),
        ("/plain", "POST", "a", 404),
        ("/own", "POST", "a", 200),
        ("/exempt", "POST", "a", 200),
        ("/site/api", "PUT", "a", 204),
        ("/site/api", "POST", "a", 200),
    ] {
        let announced = format!(
            "Access-Control-Request-Method: {method}\r\nAccess-Control-Request-Headers: \
             {headers}\r\n"
        );
        let response = gateway.request(&format!(
            "OPTIONS {path} HTTP/1.1\r\nHost: a\r\nOrigin: https://app.test\r\n{announced}\r\n"
        ));
        assert_eq!(status(&response), expected, "{path} {method} {headers}");
        assert_eq!(
            field(&response, "access-control-allow-origin").is_some(),
            expected == 204,
            "{response}"
        );
    }
}

#[test]
pub(super) fn a_listener_with_named_routes_sees_no_other_route() {
    let backend = Backend::responding(OK);
    let mut gateway = Gateway::with_named_routes();
    let unnamed = [
        rule("/own/admin", policy("login", true)),
        rule("/other", json!([])),
    ];
    gateway.put(&[
        (Service, "s", service(&[backend.address])),
        (Policy, "login", json!({"authentication": {"basic": {}}})),
        (Route, "unnamed", json!({"rules": unnamed})),
        (
            Route,
            "named",
            json!({"listeners": ["only"], "rules": [rule("/own", json!([]))]}),
        ),
    ]);
    // The search for other spellings of a guarded path skips the unnamed route too.
    let paths = ["/own", "/other", "/own/admin", "/own/ADMIN"];
    assert_eq!(
        paths.map(|path| status(&gateway.get(path))),
        [200, 404, 200, 200]
    );
}

#[test]
pub(super) fn merged_slashes_are_matched_and_forwarded_alike() {
    let backend = Backend::responding(OK);
    let mut gateway = Gateway::with_role(raftgate_model::spec::ListenerRole {
        merges_slashes: true,
        ..Default::default()
    });
    let rules = [
        rule("/a/admin", policy("login", true)),
        rule("/a", json!([])),
    ];
    gateway.put(&[
        (Service, "s", service(&[backend.address])),
        (Policy, "login", json!({"authentication": {"basic": {}}})),
        (Route, "r", json!({"rules": rules})),
    ]);
    let paths = ["//a///7?b=//", "/a//admin", "/a/b//../admin"];
    assert_eq!(
        paths.map(|path| status(&gateway.get(path))),
        [200, 401, 401]
    );
    assert!(backend.seen()[0].bytes.starts_with("GET /a/7?b=// "));
}
