//! Tests the requests to an authorization service that is written for nginx.

use raftgate_model::Kind::{Policy, Route, Service};
use serde_json::json;

use super::gateway::{Backend, Gateway, field, service, status};
use crate::ListenerOptions;

#[test]
fn the_service_gets_verified_values_and_a_rule_without_a_backend_is_guarded() {
    let login = Backend::responding("HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n");
    let section = json!({
        "backendRef": {"name": "login"},
        "style": "Nginx",
        "signInUrl": "https://login.test/?rm={method}&rd={scheme}://{host}{escapedUri}",
        "http": {"setHeaders": {"X-Target": "{hostname}{path} from {address}", "X-Role": ""}},
    });
    let options = ListenerOptions {
        trusted_proxies: vec![("127.0.0.1".parse().unwrap(), 32)],
        ..ListenerOptions::default()
    };
    let gateway = Gateway::start(
        options,
        &[
            (Service, "login", service(&[login.address])),
            (Policy, "p", json!({"externalAuth": section})),
            (
                Route,
                "r",
                json!({"policies": ["p"], "rules": [{"notFound": true}]}),
            ),
        ],
    );
    let forged = "X-Real-IP: 10.0.0.1\r\nX_Real_IP: 10.0.0.1\r\nX-Role: 10.0.0.1";
    let response = gateway.request(&format!(
        "PUT /a?b HTTP/1.1\r\nHost: a.test:81\r\nX-Forwarded-For: 10.0.0.1, \
         192.0.2.7\r\n{forged}\r\n\r\n"
    ));
    assert_eq!(
        (status(&response), field(&response, "location")),
        (
            302,
            Some("https://login.test/?rm=PUT&rd=http://a.test:81%2Fa%3Fb")
        )
    );
    let sent = &login.seen()[0].bytes;
    assert_eq!(field(sent, "x-real-ip"), Some("192.0.2.7"));
    assert_eq!(field(sent, "x-original-url"), Some("http://a.test:81/a?b"));
    assert_eq!(field(sent, "x-target"), Some("a.test/a from 192.0.2.7"));
    assert!(!sent.contains("10.0.0.1"), "{sent}");
}
