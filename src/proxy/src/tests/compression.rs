//! Tests response compression.

use std::io::{Read as _, Write as _};
use std::sync::mpsc::channel;

use raftgate_model::Kind::{Policy, Route, Service};
use serde_json::{Value, json};

use super::gateway::{Backend, Gateway, field, service, status};
use crate::ListenerOptions;

fn gateway(backend: &Backend, settings: Value) -> Gateway {
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Policy, "web", json!({"compression": settings})),
        (
            Route,
            "r",
            json!({"policies": ["web"], "rules": [{"backendRefs": [{"name": "s"}]}]}),
        ),
    ];
    Gateway::start(ListenerOptions::default(), &documents)
}

/// Requests `/` with `headers` and reads until the connection closes. Returns the response headers
/// and the dechunked body.
pub(super) fn ask(gateway: &Gateway, headers: &str) -> (String, Vec<u8>) {
    let mut client = gateway.connect();
    client.send(&format!(
        "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}\r\n"
    ));
    let mut bytes = Vec::new();
    client.stream.read_to_end(&mut bytes).unwrap();
    let end = bytes
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .unwrap()
        + 4;
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    let body = if head.to_ascii_lowercase().contains("chunked") {
        without_chunks(&bytes[end..])
    } else {
        bytes[end..].to_vec()
    };
    (head, body)
}

fn without_chunks(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let line = rest
            .windows(2)
            .position(|window| window == b"\r\n")
            .unwrap();
        let size = usize::from_str_radix(str::from_utf8(&rest[..line]).unwrap(), 16).unwrap();
        if size == 0 {
            return body;
        }
        body.extend_from_slice(&rest[line + 2..line + 2 + size]);
        rest = &rest[line + 4 + size..];
    }
}

pub(super) fn decoded(coding: &str, bytes: &[u8]) -> String {
    let mut text = String::new();
    match coding {
        "gzip" => flate2::read::GzDecoder::new(bytes)
            .read_to_string(&mut text)
            .unwrap(),
        "zstd" => zstd::stream::read::Decoder::new(bytes)
            .unwrap()
            .read_to_string(&mut text)
            .unwrap(),
        other => panic!("{other}"),
    };
    text
}

fn document() -> String {
    (0..1000)
        .map(|number| format!("{{\"id\":{number},\"name\":\"item\"}},"))
        .collect()
}

#[test]
pub(super) fn clients_get_the_same_bytes_in_the_encoding_they_accept() {
    let content = document();
    let response = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nETag: \"a\"\r\nAccept-Ranges: \
         bytes\r\nContent-Length: {}\r\n\r\n{content}",
        content.len()
    );
    let backend = Backend::responding(&response);
    let gateway = gateway(&backend, json!({}));
    // Later gzip responses reuse the encoder of an earlier one.
    let gzip = [("gzip, deflate", "gzip"); 4];
    for (accepted, coding) in [("gzip, br, zstd", "zstd")].into_iter().chain(gzip) {
        let (head, body) = ask(
            &gateway,
            &format!("Accept-Encoding: {accepted}\r\nIf-None-Match: W/\"b\"\r\n"),
        );
        assert_eq!(
            (status(&head), field(&head, "content-encoding")),
            (200, Some(coding)),
            "{head}"
        );
        assert!(
            body.len() < content.len() / 4 && decoded(coding, &body) == content,
            "{} bytes",
            body.len()
        );
        assert_eq!(
            (field(&head, "vary"), field(&head, "etag")),
            (Some("Accept-Encoding"), Some("W/\"a\""))
        );
        assert_eq!(
            (
                field(&head, "content-length"),
                field(&head, "accept-ranges")
            ),
            (None, None)
        );
    }
    assert_eq!(
        field(&backend.seen()[0].bytes, "if-none-match"),
        Some("W/\"b\", \"b\"")
    );
    let (head, body) = ask(&gateway, "");
    assert_eq!(
        (field(&head, "content-encoding"), field(&head, "vary")),
        (None, Some("Accept-Encoding"))
    );
    assert!(
        body == content.as_bytes() && field(&head, "etag") == Some("\"a\""),
        "{head}"
    );
}

#[test]
pub(super) fn small_encoded_and_binary_responses_are_not_compressed() {
    let long = "x".repeat(4096);
    for (fields, content) in [
        ("Content-Type: text/plain\r\n", "short"),
        ("Content-Type: image/png\r\n", &long),
        ("Content-Type: text/event-stream\r\n", &long),
        (
            "Content-Type: text/plain\r\nContent-Encoding: br\r\n",
            &long,
        ),
        (
            "Content-Type: text/plain\r\nCache-Control: private, no-transform\r\n",
            &long,
        ),
        ("", &long),
    ] {
        let backend = Backend::responding(&format!(
            "HTTP/1.1 200 OK\r\n{fields}Content-Length: {}\r\n\r\n{content}",
            content.len()
        ));
        let (head, body) = ask(&gateway(&backend, json!({})), "Accept-Encoding: gzip\r\n");
        assert!(
            body == content.as_bytes() && field(&head, "content-encoding") != Some("gzip"),
            "{fields}: {head}"
        );
    }
    let partial = format!(
        "HTTP/1.1 206 Partial Content\r\nContent-Type: text/plain\r\nContent-Length: \
         4096\r\n\r\n{long}"
    );
    let (head, body) = ask(
        &gateway(&Backend::responding(&partial), json!({})),
        "Accept-Encoding: gzip\r\nRange: bytes=0-4095\r\n",
    );
    assert!(
        body == long.as_bytes() && field(&head, "content-encoding").is_none(),
        "{head}"
    );
}

#[test]
pub(super) fn head_and_304_have_the_headers_of_the_200() {
    let backend = Backend::with(|_, seen, stream| {
        let content_type = if seen.bytes.contains(" /image ") {
            "image/png"
        } else {
            "text/plain"
        };
        let body = if seen.bytes.starts_with("HEAD") {
            String::new()
        } else {
            "x".repeat(4096)
        };
        let response = match field(&seen.bytes, "if-none-match") {
            Some(_) => "HTTP/1.1 304 Not Modified\r\nETag: \"a\"\r\n\r\n".to_owned(),
            None => {
                format!(
                    "HTTP/1.1 200 OK\r\nContent-Type: {content_type}\r\nETag: \
                     \"a\"\r\nContent-Length: 4096\r\n\r\n{body}"
                )
            }
        };
        stream.write_all(response.as_bytes()).is_ok()
    });
    let gateway = gateway(&backend, json!({}));
    let send = |start: &str, headers: &str| {
        let mut client = gateway.connect();
        client.send(&format!(
            "{start} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}\r\n"
        ));
        client.until("\r\n\r\n")
    };
    let gzip = "Accept-Encoding: gzip\r\n";
    for (path, accepted, tag) in [
        ("/text", gzip, "W/\"a\""),
        ("/text", "", "\"a\""),
        ("/image", gzip, "\"a\""),
    ] {
        let full = send(&format!("GET {path}"), accepted);
        assert_eq!(field(&full, "etag"), Some(tag));
        let head = send(&format!("HEAD {path}"), accepted);
        for name in ["etag", "vary", "content-encoding", "content-length"] {
            assert_eq!(field(&head, name), field(&full, name), "{name}: {head}");
        }
        let unchanged = send(
            &format!("GET {path}"),
            &format!("{accepted}If-None-Match: {tag}\r\n"),
        );
        assert_eq!(status(&unchanged), 304);
        for name in ["etag", "vary"] {
            assert_eq!(
                field(&unchanged, name),
                field(&full, name),
                "{name}: {unchanged}"
            );
        }
    }
}

/// The client receives each part before the backend sends the next one.
#[test]
pub(super) fn a_stream_that_pauses_is_not_delayed() {
    for coding in ["zstd", "gzip"] {
        let (go_on, wait) = channel::<()>();
        let wait = std::sync::Mutex::new(wait);
        let backend = Backend::with(move |_, _, stream| {
            stream
                .write_all(
                    b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\
                Transfer-Encoding: chunked\r\n\r\n",
                )
                .unwrap();
            for part in 0..3 {
                stream
                    .write_all(format!("6\r\npart {part}\r\n").as_bytes())
                    .unwrap();
                wait.lock().unwrap().recv().unwrap();
            }
            stream.write_all(b"0\r\n\r\n").is_ok()
        });
        let gateway = gateway(&backend, json!({"encodings": [coding]}));
        let mut client = gateway.connect();
        client.send(&format!(
            "GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: {coding}\r\n\r\n"
        ));
        let head = client.until("\r\n\r\n");
        assert_eq!(field(&head, "content-encoding"), Some(coding), "{head}");
        let mut received = client.rest();
        for part in 0..3 {
            let expected: String = (0..=part).map(|part| format!("part {part}")).collect();
            let mut chunk = [0; 4096];
            while so_far(coding, &unchunked(&received)) != expected {
                let count = client.stream.read(&mut chunk).unwrap();
                assert!(count > 0, "the stream ended");
                received.extend_from_slice(&chunk[..count]);
            }
            go_on.send(()).unwrap();
        }
    }
}

/// Returns the data of the complete chunks received so far.
fn unchunked(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    while let Some(line) = rest.windows(2).position(|window| window == b"\r\n") {
        let size = usize::from_str_radix(str::from_utf8(&rest[..line]).unwrap(), 16).unwrap();
        let Some(data) = rest.get(line + 2..line + 2 + size).filter(|_| size > 0) else {
            break;
        };
        body.extend_from_slice(data);
        rest = rest.get(line + 4 + size..).unwrap_or_default();
    }
    body
}

/// Decompresses as much as possible of an unfinished stream.
fn so_far(coding: &str, bytes: &[u8]) -> String {
    let mut text = Vec::new();
    let mut chunk = [0; 64];
    let mut reader: Box<dyn std::io::Read> = match coding {
        "gzip" => Box::new(flate2::read::GzDecoder::new(bytes)),
        _ => Box::new(zstd::stream::read::Decoder::new(bytes).unwrap()),
    };
    while let Ok(count @ 1..) = reader.read(&mut chunk) {
        text.extend_from_slice(&chunk[..count]);
    }
    String::from_utf8(text).unwrap()
}
