//! Tests the trailers of responses, and gRPC calls that depend on them.

use super::*;
use crate::tests::clock::pass;

#[test]
fn grpc_trailers_reach_an_http1_client_that_accepts_them() {
    let gateway = gateway_to(h2c(&[backend(|stream| {
        let head = head(
            stream,
            false,
            &[(":status", "200"), ("content-type", "application/grpc")],
        );
        [
            head,
            frame(DATA, 0, stream, b"ok"),
            trailers(
                stream,
                &[("grpc-status", "5"), ("grpc-message", "no"), ("x-un", "1")],
            ),
        ]
        .concat()
    })]));
    let ask = |more: &str, end: &str| {
        let mut client = gateway.connect();
        client.send(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\nContent-Length: \
             0\r\n{more}\r\n"
        ));
        client.until("\r\n0\r\n") + &client.until(end)
    };
    let response = ask("TE: trailers\r\nConnection: TE\r\n", "\r\n\r\n");
    assert!(
        response.contains("\r\ngrpc-status: 5\r\n")
            && response.contains("\r\ngrpc-message: no\r\n"),
        "{response}"
    );
    assert_eq!(
        field(&response, "trailer"),
        Some("grpc-status, grpc-message, grpc-status-details-bin")
    );
    let response = ask("", "\r\n");
    assert!(
        !response.contains("grpc-status") && response.ends_with("\r\n0\r\n\r\n"),
        "{response}"
    );
}

#[test]
fn a_call_that_times_out_after_its_response_began_gets_a_grpc_status() {
    let backend = backend(|stream| {
        let head = head(
            stream,
            false,
            &[(":status", "200"), ("content-type", "application/grpc")],
        );
        [head, frame(DATA, 0, stream, b"\0\0\0\0\x01x")].concat()
    });
    let mut route = route_to("s");
    route["rules"][0]["timeouts"] = serde_json::json!({"request": "300ms"});
    let gateway = Gateway::start(
        ListenerOptions::default(),
        &[(Service, "s", h2c(&[backend])), (Route, "r", route)],
    );
    block_on(async {
        let response = connect(gateway.address)
            .await
            .send_request(get("/"))
            .await
            .unwrap();
        pass(300);
        let collected = response.into_body().collect().await.unwrap();
        let status = collected
            .trailers()
            .and_then(|trailers| trailers.get("grpc-status"))
            .cloned();
        assert_eq!(
            (status.unwrap().to_str().unwrap(), &collected.to_bytes()[..]),
            ("4", &b"\0\0\0\0\x01x"[..])
        );
    });
    assert_eq!(
        gateway
            .metrics
            .proxy_errors
            .with_label_values(&["http_response_timeout"])
            .get(),
        1
    );
    // If an HTTP/1.1 client does not accept trailers, the response is aborted instead.
    let mut client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    client.until("\x01x");
    pass(300);
    assert!(!client.until("never").ends_with("0\r\n\r\n"));
    client = gateway.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\nTE: trailers\r\nConnection: TE\r\n\r\n");
    client.until("\x01x");
    pass(300);
    let response = client.until("\r\n0\r\n") + &client.until("\r\n\r\n");
    assert!(
        response.contains("\r\n0\r\ngrpc-status: 4\r\n"),
        "{response}"
    );
}

#[test]
fn a_grpc_call_is_always_forwarded_with_te_trailers() {
    let (reporter, seen) = std::sync::mpsc::channel();
    let inner = Backend::with(move |_, request, stream| {
        reporter
            .send(field(&request.bytes, "te").map(str::to_owned))
            .unwrap();
        stream.write_all(OK.as_bytes()).is_ok()
    });
    // A second gateway translates the HTTP/2 request to HTTP/1.1, so that its headers can be
    // inspected.
    let behind = Gateway::to(&inner);
    let gateway = gateway_to(h2c(&[behind.address]));
    for (te, kind, expected) in [
        ("", "application/grpc", Some("trailers")),
        (
            "TE: trailers, deflate\r\n",
            "application/grpc+proto",
            Some("trailers"),
        ),
        ("", "application/json", None),
    ] {
        let request = format!(
            "POST /t.S/M HTTP/1.1\r\nHost: a\r\nContent-Type: {kind}\r\nContent-Length: \
             0\r\n{te}\r\n"
        );
        assert_eq!(status(&gateway.request(&request)), 200);
        assert_eq!(seen.recv().unwrap().as_deref(), expected, "{te:?} {kind}");
    }
}

/// Returns the names of the trailers that reach an HTTP/2 client.
fn passed(gateway: &Gateway) -> Vec<String> {
    block_on(async {
        let response = connect(gateway.address)
            .await
            .send_request(get("/"))
            .await
            .unwrap();
        let collected = response.into_body().collect().await.unwrap();
        let names = |trailers: &HeaderMap| trailers.keys().map(ToString::to_string).collect();
        let mut trailers: Vec<String> = collected.trailers().map(names).unwrap_or_default();
        trailers.sort();
        assert_eq!(collected.to_bytes(), "ok");
        trailers
    })
}

#[test]
fn only_announced_and_grpc_response_trailers_are_forwarded() {
    type Heads = &'static [(&'static str, &'static str)];
    const SENT: Heads = &[
        ("x-t", "1"),
        ("content-length", "5"),
        ("x-un", "2"),
        ("grpc-status", "0"),
        ("grpc-status-details-bin", "AA"),
    ];
    let table: [(Heads, &[&str]); 3] = [
        (
            &[("trailer", "X-T, Content-Length")],
            &["grpc-status", "grpc-status-details-bin", "x-t"],
        ),
        (
            &[("content-type", "application/grpc+proto")],
            &["grpc-status", "grpc-status-details-bin", "x-t", "x-un"],
        ),
        (
            &[("content-type", "text/plain")],
            &["grpc-status", "grpc-status-details-bin"],
        ),
    ];
    for (fields, expected) in table {
        let of_http2 = gateway_to(h2c(&[backend(move |stream| {
            let head = head(stream, false, &[&[(":status", "200")], fields].concat());
            [head, frame(DATA, 0, stream, b"ok"), trailers(stream, SENT)].concat()
        })]));
        assert_eq!(passed(&of_http2), expected, "{fields:?}");
        let lines = |fields: Heads| {
            fields
                .iter()
                .map(|(name, value)| format!("{name}: {value}\r\n"))
                .collect::<String>()
        };
        let chunks = format!("2\r\nok\r\n0\r\n{}\r\n", lines(SENT));
        let response = format!(
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n{}\r\n{chunks}",
            lines(fields)
        );
        let of_http1 = Backend::responding(&response);
        assert_eq!(
            passed(&gateway_to(service(&[of_http1.address]))),
            expected,
            "{fields:?}"
        );
    }
    // The response still ends if all trailers are removed.
    let bare = gateway_to(h2c(&[backend(|stream| {
        let head = head(stream, false, &[(":status", "200")]);
        [
            head,
            frame(DATA, 0, stream, b"ok"),
            trailers(stream, &[("x-un", "1")]),
        ]
        .concat()
    })]));
    assert_eq!(passed(&bare), [""; 0]);
}
