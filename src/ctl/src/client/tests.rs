//! Tests of the admin API client.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

fn connection(server: Vec<String>) -> Connection {
    let ca = None;
    let cert = None;
    let key = None;
    Connection {
        node: Default::default(),
        verification: Default::default(),
        waits: Default::default(),
        server,
        token: Some("secret".to_owned()),
        ca,
        cert,
        key,
        timeout: Duration::from_secs(1),
        message: None,
    }
}

/// Accepts one request and sends `response`, or closes the connection if there is none. Returns
/// the request text.
async fn serve_once(listener: TcpListener, response: Option<String>) -> String {
    let (mut socket, _) = listener.accept().await.unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"{\"a\":1}") {
        let mut chunk = [0; 1024];
        let count = socket.read(&mut chunk).await.unwrap();
        seen.extend_from_slice(&chunk[..count]);
    }
    if let Some(response) = response {
        socket.write_all(response.as_bytes()).await.unwrap();
    }
    String::from_utf8(seen).unwrap()
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

fn http(status: &str, body: &Value) -> String {
    let body = body.to_string();
    format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    )
}

fn key_of(request: &str) -> &str {
    request
        .lines()
        .find_map(|line| line.strip_prefix("idempotency-key: "))
        .unwrap()
}

#[tokio::test]
async fn a_write_is_retried_on_the_next_server_with_the_same_key() {
    let (unused, closed) = listen().await;
    drop(unused);
    let (first, first_address) = listen().await;
    let (second, second_address) = listen().await;
    let first = tokio::spawn(serve_once(first, None));
    let second = tokio::spawn(serve_once(
        second,
        Some(http("200 OK", &json!({"revision": 7}))),
    ));
    let client = Client::new(&connection(vec![closed, first_address, second_address])).unwrap();
    let response = client
        .write(Method::PUT, "/v1/routes/a", &json!({"a": 1}))
        .await
        .unwrap();
    assert_eq!(response.revision.0, 7);
    let first = first.await.unwrap();
    let second = second.await.unwrap();
    assert_eq!(key_of(&first), key_of(&second));
    assert!(
        second.contains("authorization: Bearer secret")
            && second.contains("raftgate-timeout: 1000ms"),
        "{second}"
    );
}

#[tokio::test]
async fn a_rejection_is_final_and_printed_in_full() {
    let (listener, address) = listen().await;
    let problem = json!({"title": "The content is invalid", "status": 422, "detail": "d", "outcome": "notApplied",
            "errors": [{"path": "/rules/0/matchs", "message": "unknown field"}]});
    let server = tokio::spawn(serve_once(
        listener,
        Some(http("422 Unprocessable Content", &problem)),
    ));
    let client = Client::new(&connection(vec![address, "127.0.0.1:1".to_owned()])).unwrap();
    let error = client
        .write(Method::PUT, "/v1/routes/a", &json!({"a": 1}))
        .await
        .unwrap_err();
    server.await.unwrap();
    let expected =
        "The content is invalid (422): d\n  /rules/0/matchs: unknown field\n  nothing was applied";
    assert_eq!(error.to_string(), expected);
}

#[tokio::test]
async fn an_unreadable_response_is_not_reported_as_a_rejection() {
    let (listener, address) = listen().await;
    let response = http("200 OK", &json!({"revision": "seven"}));
    tokio::spawn(serve_once(listener, Some(response)));
    let client = Client::new(&connection(vec![address])).unwrap();
    let written = client
        .write(Method::PUT, "/v1/routes/a", &json!({"a": 1}))
        .await;
    let error = written.unwrap_err().to_string();
    assert!(
        error.contains("the call succeeded, but") && error.contains("seven"),
        "{error}"
    );
}

#[test]
fn a_ca_or_client_certificate_implies_tls() {
    let cases = [
        ("h:1", false, "http://h:1"),
        ("h:1", true, "https://h:1"),
        ("http://h:1/", true, "http://h:1"),
    ];
    for (server, is_secured, expected) in cases {
        assert_eq!(base(server, is_secured), expected, "{server}");
    }
    let half = Connection {
        cert: Some("c.pem".into()),
        ..connection(vec!["h:1".to_owned()])
    };
    assert!(
        Client::new(&half)
            .unwrap_err()
            .to_string()
            .contains("--cert requires a private key")
    );
    let missing = Connection {
        ca: Some("/nowhere/ca.pem".into()),
        ..connection(vec!["h:1".to_owned()])
    };
    assert!(
        Client::new(&missing)
            .unwrap_err()
            .to_string()
            .contains("--ca: file /nowhere/ca.pem: cannot be read")
    );
}

#[tokio::test]
async fn a_tls_alert_produces_a_hint_to_use_https() {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.unwrap();
        // Respond with a TLS alert, as a TLS server would to a plain HTTP request.
        assert!(socket.read(&mut [0; 1024]).await.unwrap() > 0);
        socket
            .write_all(b"\x15\x03\x03\x00\x02\x02\x2f")
            .await
            .unwrap();
        let _ = socket.read_to_end(&mut Vec::new()).await;
    });
    let client = Client::new(&connection(vec![address])).unwrap();
    let error = client
        .get::<Value>("/v1/cluster")
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("if the node has `admin.tls`, use https://"),
        "{error}"
    );
}

#[tokio::test]
async fn the_error_lists_every_unreachable_server() {
    let client = Client::new(&connection(vec![
        "127.0.0.1:1".to_owned(),
        "http://127.0.0.1:2/".to_owned(),
    ]))
    .unwrap();
    let error = client
        .get::<Value>("/v1/cluster")
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("http://127.0.0.1:1: ") && error.contains("http://127.0.0.1:2: "),
        "{error}"
    );
}

#[tokio::test]
async fn a_write_skips_a_node_that_is_stopping() {
    let (first, first_address) = listen().await;
    let (second, second_address) = listen().await;
    let stopping = json!({"detail": "this node is stopping"});
    let refusal = http("503 Service Unavailable", &stopping);
    let success = http("200 OK", &json!({"revision": 7}));
    let client = Client::new(&connection(vec![first_address, second_address])).unwrap();
    let body = json!({"a": 1});
    let (.., written) = tokio::join!(
        serve_once(first, Some(refusal)),
        serve_once(second, Some(success)),
        client.write(Method::PUT, "/v1/routes/a", &body)
    );
    assert_eq!(written.unwrap().revision.0, 7);
}

#[tokio::test]
async fn an_unavailable_server_is_skipped_and_an_unknown_outcome_is_kept() {
    let not_applied = http("503 Service Unavailable", &json!({"outcome": "notApplied"}));
    let unknown = http("504 Gateway Timeout", &json!({"outcome": "unknown"}));
    let refused = http("409 Conflict", &json!({"outcome": "notApplied"}));
    let applied = http("200 OK", &json!({"revision": 7}));
    for (responses, expected) in [
        ([&not_applied, &applied], "revision 7"),
        ([&unknown, &applied], "revision 7"),
        ([&not_applied, &not_applied], "nothing was applied"),
        ([&unknown, &not_applied], "may have been applied"),
        ([&not_applied, &String::new()], "may have been applied"),
        ([&unknown, &refused], "may have been applied"),
    ] {
        let mut servers = Vec::new();
        for response in responses {
            let (listener, address) = listen().await;
            tokio::spawn(serve_once(listener, Some(response.clone())));
            servers.push(address);
        }
        let client = Client::new(&connection(servers)).unwrap();
        let shown = match client
            .write(Method::PUT, "/v1/routes/a", &json!({"a": 1}))
            .await
        {
            Ok(written) => format!("revision {}", written.revision),
            Err(error) => error.to_string(),
        };
        assert!(shown.contains(expected), "{shown}");
    }
}

#[test]
fn only_the_default_timeout_grows_with_the_body() {
    for (given, bytes, expected) in [
        (5, 1_000, 5),
        (5, 1_500_000, 27),
        (5, 4_000_000, 30),
        (2, 1_500_000, 2),
    ] {
        assert_eq!(
            super::timeout_for(Duration::from_secs(given), bytes).as_secs(),
            expected
        );
    }
}
