//! Tests compressed and announced bodies for rules that match them. `dialogue/matches.script` has the other cases.

use std::io::{Read as _, Write as _};
use std::sync::mpsc::channel;

use flate2::write::GzEncoder;
use raftgate_model::Kind::{Route, Service};
use serde_json::json;

use super::gateway::{Backend, Gateway, OK, read_until, service, status};
use crate::ListenerOptions;

/// Starts a gateway that sends the bodies with the model `large`, of up to 1 MiB, to `backend`.
fn gateway(backend: &Backend) -> Gateway {
    let rule = json!({
        "matches": [{"body": [{"field": "model", "value": "large"}]}],
        "limits": {"maxRequestBody": "1MiB"},
        "backendRefs": [{"name": "s"}],
    });
    let documents = [
        (Service, "s", service(&[backend.address])),
        (Route, "r", json!({"rules": [rule]})),
    ];
    Gateway::start(ListenerOptions::default(), &documents)
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn zstd(plain: &[u8]) -> Vec<u8> {
    zstd::encode_all(plain, 1).unwrap()
}

#[test]
fn a_compressed_body_is_matched_like_the_plain_one_and_forwarded_unchanged() {
    let (arrival, arrived) = channel();
    let backend = Backend::raw(move |mut stream| {
        let mut bytes = Vec::new();
        while !bytes.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            bytes.extend(byte);
        }
        let head = read_until(&mut &bytes[..], &mut Vec::new(), "\r\n\r\n");
        let length = super::gateway::field(&head, "content-length").unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body).unwrap();
        arrival.send(body).unwrap();
        let closing = OK.replace("OK\r\n", "OK\r\nConnection: close\r\n");
        stream.write_all(closing.as_bytes()).unwrap();
    });
    let mut gateway = gateway(&backend);
    // Its higher limit lets the gateway read more than the first rule allows.
    let condition = json!({"body": [{"field": "model", "value": "other"}]});
    let other = json!({"rules": [{"matches": [condition], "backendRefs": [{"name": "s"}]}]});
    gateway.put(&[(Route, "other", other)]);
    let send = |coding: &str, body: &[u8]| {
        let mut client = gateway.connect();
        let length = body.len();
        client.send(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Encoding: {coding}\r\nContent-Length: {length}\r\n\r\n"
        ));
        client.stream.write_all(body).unwrap();
        let status = status(&client.response());
        assert!(arrived.try_recv().ok().as_deref() == (status == 200).then_some(body));
        status
    };
    let prompt =
        |bytes, model| format!(r#"{{"prompt":"{}","model":"{model}"}}"#, "a".repeat(bytes));
    let large = prompt(900_000, "large").into_bytes();
    assert_eq!(send("identity", &large), 200);
    for (coding, compress) in [("gzip", gzip as fn(&[u8]) -> _), ("ZSTD", zstd)] {
        let whole = compress(&large);
        let second = compress(br#"{"model":"small"}"#);
        for (case, body, expected) in [
            ("whole", whole.clone(), 200),
            (
                "in two parts",
                [compress(&large[..9]), compress(&large[9..])].concat(),
                200,
            ),
            (
                "another model",
                compress(prompt(9, "small").as_bytes()),
                404,
            ),
            (
                "too large",
                compress(prompt(1 << 20, "large").as_bytes()),
                413,
            ),
            ("a second document", [whole.clone(), second].concat(), 400),
            ("further bytes", [&whole[..], b"{}"].concat(), 400),
            ("cut off", whole[..whole.len() - 1].to_vec(), 400),
            ("not compressed", prompt(9, "large").into_bytes(), 400),
        ] {
            assert_eq!(send(coding, &body), expected, "{coding}: {case}");
        }
    }
    for coding in ["br", "gzip, gzip", "gzip\r\nContent-Type: multipart/mixed"] {
        assert_eq!(send(coding, &gzip(b"{}")), 415, "{coding}");
    }
}

#[test]
fn a_declared_length_above_the_limit_gets_413_instead_of_100() {
    let gateway = gateway(&Backend::responding(OK));
    for (length, expected) in [(1 << 20, 100), ((1 << 20) + 1, 413)] {
        let mut client = gateway.connect();
        client.send(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: {length}\r\n\r\n"
        ));
        assert_eq!(status(&client.until("\r\n\r\n")), expected);
    }
}
