//! Tests that redirects behind a load balancer point to the URL that the client used, not the one
//! that the gateway sees.

use raftgate_model::Kind::Route;
use serde_json::{Value, json};

use super::gateway::{Gateway, field, status};
use super::http2;
use crate::ListenerOptions;

fn gateway(is_trusted: bool, redirect: &Value) -> Gateway {
    let trusted_proxies = if is_trusted {
        vec![("127.0.0.0".parse().unwrap(), 8)]
    } else {
        Vec::new()
    };
    let route =
        json!({"rules": [{"filters": [{"type": "RequestRedirect", "requestRedirect": redirect}]}]});
    Gateway::start(
        ListenerOptions {
            trusted_proxies,
            ..ListenerOptions::default()
        },
        &[(Route, "r", route)],
    )
}

fn to_new() -> Value {
    json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": "/new"}})
}

#[test]
fn a_redirect_keeps_scheme_and_port_of_the_client() {
    let trusting = gateway(true, &to_new());
    let strict = gateway(false, &to_new());
    let table = [
        (
            "Host: shop.test\r\n",
            "http://shop.test/new",
            "http://shop.test/new",
        ),
        (
            "Host: shop.test:28181\r\n",
            "http://shop.test:28181/new",
            "http://shop.test:28181/new",
        ),
        (
            "Host: [2001:db8::1]:8080\r\n",
            "http://[2001:db8::1]:8080/new",
            "http://[2001:db8::1]:8080/new",
        ),
        // A load balancer that terminates TLS.
        (
            "Host: shop.test\r\nX-Forwarded-Proto: https\r\n",
            "https://shop.test/new",
            "http://shop.test/new",
        ),
        (
            "Host: [::1]\r\nX-Forwarded-Proto: https\r\n",
            "https://[::1]/new",
            "http://[::1]/new",
        ),
        (
            "Host: shop.test\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Port: 8443\r\n",
            "https://shop.test:8443/new",
            "http://shop.test/new",
        ),
        // A load balancer that replaces `Host` with the gateway's address.
        (
            "Host: 10.0.0.7:28181\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: shop.test\r\n",
            "https://shop.test/new",
            "http://10.0.0.7:28181/new",
        ),
        (
            "Host: 10.0.0.7\r\nForwarded: \
             for=192.0.2.1;proto=https;host=\"[2001:db8::1]:8443\"\r\n",
            "https://[2001:db8::1]:8443/new",
            "http://10.0.0.7/new",
        ),
    ];
    for (fields, trusted, other) in table {
        for (gateway, expected) in [(&trusting, trusted), (&strict, other)] {
            let response = gateway.request(&format!("GET /old HTTP/1.1\r\n{fields}\r\n"));
            assert_eq!(
                (status(&response), field(&response, "location")),
                (302, Some(expected)),
                "{fields}"
            );
        }
    }
}

#[test]
fn the_redirects_own_fields_override_the_clients_url() {
    let request = "GET /old HTTP/1.1\r\nHost: shop.test:28181\r\nX-Forwarded-Proto: \
                   https\r\nX-Forwarded-Port: 8443\r\n\r\n";
    for (redirect, expected) in [
        (json!({"scheme": "http"}), "http://shop.test/old"),
        (json!({"scheme": "https"}), "https://shop.test/old"),
        (json!({"port": 443}), "https://shop.test/old"),
        (json!({"hostname": "new.test"}), "https://new.test:8443/old"),
    ] {
        assert_eq!(
            field(&gateway(true, &redirect).request(request), "location"),
            Some(expected),
            "{redirect}"
        );
    }
}

#[test]
fn a_redirect_over_http2_points_to_the_same_place() {
    let gateway = gateway(true, &to_new());
    http2::block_on(async {
        let mut sender = http2::connect(gateway.address).await;
        for (origin, expected) in [
            ("shop.test", "https://shop.test/new"),
            ("[::1]:28181", "https://[::1]:28181/new"),
        ] {
            let mut request = http2::get("/old");
            *request.uri_mut() = format!("http://{origin}/old").parse().unwrap();
            request
                .headers_mut()
                .insert("x-forwarded-proto", "https".parse().unwrap());
            assert_eq!(
                sender.send_request(request).await.unwrap().headers()["location"],
                expected
            );
        }
    });
}
