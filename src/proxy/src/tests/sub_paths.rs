//! Tests the responses of an application under a prefix. `filters.script` has the requests.

use std::io::Write as _;

use raftgate_model::Kind::{Route, Service};
use serde_json::json;

use super::gateway::{Backend, Gateway, field, service};
use crate::ListenerOptions;

#[test]
pub(super) fn locations_and_cookie_paths_get_the_prefix_back() {
    let backend = Backend::with(|_, request, stream| {
        let header = field(&request.bytes, "x-reply").unwrap();
        let response = format!("HTTP/1.1 302 Found\r\n{header}\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).is_ok()
    });
    let rule = |prefix, replacement, sends| {
        let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": replacement});
        let rewrite =
            json!({"hostname": "inner", "path": path, "restorePrefix": true, "sendPrefix": sends});
        let filters = json!([{"type": "URLRewrite", "urlRewrite": rewrite}]);
        json!({"matches": [{"path": {"value": prefix}}], "filters": filters, "backendRefs": [{"name": "s"}]})
    };
    let rules = [
        rule("/app/", "/", false),
        rule("/both", "/", true),
        rule("/v2", "/ui", false),
        rule("/", "/site", false),
    ];
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", json!({"rules": rules})),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    let own_address = format!("http://{}/login", backend.address);
    for (prefix, name, sent, expected) in [
        ("/app", "location", "/login?next=/x", "/app/login?next=/x"),
        ("/app", "location", "/", "/app/"),
        ("/app", "location", "/app/x", "/app/app/x"),
        ("/app", "location", "../login", "../login"),
        (
            "/app",
            "location",
            "https://A.example/login",
            "https://A.example/app/login",
        ),
        ("/app", "location", "//a.example?x", "//a.example/app/?x"),
        ("/app", "location", "http://inner:80/login", "/app/login"),
        ("/app", "location", &own_address, "/app/login"),
        (
            "/app",
            "location",
            "https://login.example/x",
            "https://login.example/x",
        ),
        ("/app", "content-location", "/x.json", "/app/x.json"),
        ("/both", "location", "/both/x", "/both/x"),
        ("/both", "location", "/bother", "/both/bother"),
        ("/v2", "location", "/ui/x", "/v2/x"),
        ("/v2", "location", "/uix", "/uix"),
        ("", "location", "/site", "/"),
        ("", "location", "/site//evil.example", "/evil.example"),
        (
            "/app",
            "set-cookie",
            "path=/a; path=/; HttpOnly",
            "path=/a; Path=/app; HttpOnly",
        ),
        (
            "/app",
            "set-cookie",
            "a=é;Path=/admin/",
            "a=é; Path=/app/admin/",
        ),
        ("/app", "set-cookie", "a=1", "a=1"),
        (
            "/app",
            "set-cookie",
            "__Host-a=1; Path=/",
            "__Host-a=1; Path=/",
        ),
        ("/v2", "set-cookie", "a=1; Path=/", "a=1; Path=/"),
        ("", "set-cookie", "a=1; Path=/site", "a=1; Path=/"),
    ] {
        let request = format!(
            "GET {prefix}/x HTTP/1.1\r\nHost: a.example\r\nX-Reply: {name}: {sent}\r\n\r\n"
        );
        assert_eq!(
            field(&gateway.request(&request), name),
            Some(expected),
            "{prefix} {sent}"
        );
    }
}
