//! Tests the parsing of explain requests.

use serde_json::json;

use super::*;

fn read(body: Value) -> Result<Question, Vec<FieldError>> {
    let listener = |name: &str, port: u16, hostname: Option<&str>| Listener {
        tls: name == "inner",
        trusted_proxies: vec![([10, 0, 0, 0].into(), 8)],
        ..Listener::plain(name, port, hostname)
    };
    let shared = [
        listener("wild", 3, Some("*.example.com")),
        listener("exact", 3, Some("a.example.com")),
    ];
    Question::read(
        &body,
        &[
            &[listener("public", 1, None), listener("inner", 2, None)],
            &shared[..],
        ]
        .concat(),
        &LocalConfig::default(),
    )
}

#[test]
fn parses_a_request_like_the_proxy() {
    let question =
        read(json!({"url": "http://Shop.Example:8080/a/../b?x=1", "headers": {"x-a": ["1", "2"]}}))
            .expect("a question");
    assert_eq!(
        (
            question.host.as_str(),
            question.path.as_str(),
            question.query.as_deref()
        ),
        ("shop.example", "/b", Some("x=1"))
    );
    assert_eq!(
        (question.listener.name(), question.method),
        ("public", Method::GET)
    );
    assert_eq!(question.headers.get_all("x-a").iter().count(), 2);
    let question = read(json!({"url": "/b", "headers": {"Host": "A:1"}, "listener": "inner"}))
        .expect("a question");
    assert_eq!(
        (question.host.as_str(), question.listener.name()),
        ("a", "inner")
    );
    for (host, sent) in [("h.example.", "H.example.:80"), ("[::1]", "[::1]:8080")] {
        let question =
            read(json!({"url": format!("http://{sent}/"), "headers": {"host": "other"}}))
                .expect("a question");
        assert_eq!(
            (question.host.as_str(), question.headers["host"].as_bytes()),
            (host.trim_end_matches('.'), sent.as_bytes())
        );
    }
    let question = read(json!({"url": "http://a:2/"})).expect("a question");
    assert_eq!(question.listener.name(), "inner", "the one at the port");
    let question = read(json!({"url": "/<a>?query=up{job=\"a\"}"})).expect("a question");
    assert_eq!(
        (question.path.as_str(), question.query.as_deref()),
        ("/%3Ca%3E", Some("query=up{job=%22a%22}"))
    );
    let question = read(json!({"url": "*", "method": "OPTIONS", "headers": {"host": "a"}}))
        .expect("a question");
    assert_eq!((question.path.as_str(), question.host.as_str()), ("*", "a"));
}

#[test]
fn rules_see_the_forwarding_headers_that_the_proxy_sets() {
    let seen = |question: Value| {
        let question = read(question).expect("a question");
        let of = |name: &str| {
            question
                .headers
                .get(name)
                .map(|value| value.to_str().unwrap().to_owned())
                .unwrap_or_default()
        };
        [
            "x-forwarded-for",
            "x-forwarded-proto",
            "x-forwarded-host",
            "via",
            "x-real-ip",
            "x-forwarded-client-cert",
        ]
        .map(of)
    };
    let url = "http://A.example:81/";
    let claims = json!({
        "X-Forwarded-For": "9.9.9.9", "X-Forwarded-Proto": "ftp", "Via": "1.0 a", "X-Real-IP":
            "9.9.9.9", "X-Forwarded-Client-Cert": "Hash=1",
    });
    let set = ["127.0.0.1", "http", "A.example:81", "1.1 raftgate", "", ""];
    assert_eq!(seen(json!({"url": url})), set);
    assert_eq!(seen(json!({"url": url, "headers": claims})), set);
    assert_eq!(seen(json!({"url": url, "listener": "inner"}))[1], "https");
    assert_eq!(
        seen(json!({"url": url, "sourceAddress": "2001:db8::1"}))[0],
        "2001:db8::1"
    );
    let trusted = [
        "9.9.9.9, 10.1.2.3",
        "ftp",
        "A.example:81",
        "1.0 a, 1.1 raftgate",
        "9.9.9.9",
        "Hash=1",
    ];
    assert_eq!(
        seen(json!({"url": url, "headers": claims, "sourceAddress": "10.1.2.3"})),
        trusted
    );
}

#[test]
fn the_most_specific_listener_on_the_address_gets_the_request() {
    for (host, listener, is_accepted) in [
        ("a.example.com", "exact", true),
        ("b.example.com", "wild", true),
        ("example.org", "wild", false),
    ] {
        let question = read(json!({"url": format!("http://{host}/"), "listener": "wild"}))
            .expect("a question");
        assert_eq!(
            (question.listener.name(), question.is_accepted),
            (listener, is_accepted),
            "{host}"
        );
        assert_eq!(
            question.refusal().map(|(status, _)| status.as_u16()),
            (!is_accepted).then_some(404),
            "{host}"
        );
    }
}

#[test]
fn errors_name_the_invalid_field() {
    for (body, path) in [
        (json!({}), "/url"),
        (json!({"url": "http://"}), "/url"),
        (json!({"url": "/a%2fb"}), "/url"),
        (json!({"url": "*"}), "/url"),
        (json!({"url": "ftp://a/b"}), "/url"),
        (json!({"url": "http://a/b#c"}), "/url"),
        (json!({"url": "/", "method": "GET IT"}), "/method"),
        (json!({"url": "/", "listener": "outer"}), "/listener"),
        (json!({"url": "http://x@h.example/"}), "/url"),
        (json!({"url": "http://h.example:99999/"}), "/url"),
        (
            json!({"url": "/", "headers": {"host": "*.h.example"}}),
            "/headers/host",
        ),
        (
            json!({"url": "/", "headers": {"host": ["a", "b"]}}),
            "/headers/host",
        ),
        (json!({"url": "/", "headers": {"x": 1}}), "/headers/x"),
        (json!({"url": "/", "headers": {"x y": "1"}}), "/headers/x y"),
        (json!({"url": "/", "revision": "3"}), "/revision"),
        (json!({"url": "/", "revision": -1}), "/revision"),
        (
            json!({"url": "/", "sourceAddress": "10.0.0.300"}),
            "/sourceAddress",
        ),
        (json!({"url": "/", "uri": "/"}), "/uri"),
    ] {
        assert_eq!(read(body).expect_err(path)[0].path, path);
    }
}

#[test]
fn a_request_beyond_the_size_limits_is_refused() {
    let status = |target: usize, headers: usize, value: usize| {
        let uri = format!("/{}", "x".repeat(target - 1)).parse().unwrap();
        let header = |index| {
            (
                format!("x-{index}").parse().unwrap(),
                "v".repeat(value).parse().unwrap(),
            )
        };
        let headers = HeaderMap::from_iter((0..headers).map(header));
        oversize(&Method::GET, &uri, &headers, Some(16_384)).map(|(status, _)| status.as_u16())
    };
    assert_eq!(
        [
            status(9000, 100, 1),
            status(16_320, 0, 1),
            status(1, 1, 16_359)
        ],
        [None; 3]
    );
    assert_eq!(
        [
            status(16_321, 0, 1),
            status(1, 101, 1),
            status(1, 1, 16_360)
        ],
        [414, 431, 431].map(Some)
    );
}
