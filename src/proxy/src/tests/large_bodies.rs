//! Tests the bodies that are large enough for `sendfile` and `splice`.

use std::fs::{self, File};
use std::io::Write as _;
use std::time::Duration;

use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_observe::{RequesterFilter, RouteFilter, TailFilter};
use serde_json::json;
use tempfile::TempDir;

use super::clock::{pass, pass_until};
use super::compression::{ask, decoded};
use super::drains::rest;
use super::gateway::{Backend, Client, Gateway, field, route_to, status};
use crate::ListenerOptions;

/// A length that exceeds the buffers of both sockets.
const HUGE_BYTES: usize = 48 << 20;

fn serving(content: &[u8]) -> (Gateway, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("www")).unwrap();
    fs::write(directory.path().join("www/index.html"), content).unwrap();
    let documents = [
        (Service, "s", json!({"files": {"root": "www"}})),
        (Route, "r", route_to("s")),
    ];
    let gateway = Gateway::start(ListenerOptions::default(), &documents);
    gateway.set_directory(directory.path());
    (gateway, directory)
}

fn started_download(gateway: &Gateway) -> Client {
    let mut client = gateway.sent("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(status(&client.until("\r\n\r\n")), 200);
    client
}

#[test]
fn pipelined_files_and_ranges_arrive_unchanged_and_compression_gets_the_real_bytes() {
    let mut random = fastrand::Rng::with_seed(1);
    let content = String::from_iter((0..1_300_000).map(|_| random.alphanumeric()));
    let (mut gateway, _directory) = serving(content.as_bytes());
    let ranges = [
        0..content.len(),
        5..65_542,
        7..20,
        1..524_290,
        600_000..content.len(),
    ];
    let request = |range: &std::ops::Range<usize>| {
        format!(
            "GET / HTTP/1.1\r\nHost: a\r\nRange: bytes={}-{}\r\n\r\n",
            range.start,
            range.end - 1
        )
    };
    let mut client = gateway.sent(&String::from_iter(ranges.iter().map(request)));
    for range in ranges {
        assert!(
            client.response().split_once("\r\n\r\n").unwrap().1 == &content[range.clone()],
            "{range:?}"
        );
    }

    gateway.put_yaml(Policy, "p", "{listeners: ['*'], compression: {}}");
    let (head, body) = ask(&gateway, "Accept-Encoding: gzip\r\n");
    assert_eq!(field(&head, "content-encoding"), Some("gzip"), "{head}");
    assert!(decoded("gzip", &body) == content);
}

#[test]
fn a_file_that_shrinks_ends_the_connection_as_a_failure_without_any_filler() {
    let (gateway, directory) = serving(&vec![b'x'; HUGE_BYTES]);
    let started = raftgate_base::time::now();
    let poll = || {
        let filter = TailFilter::of_routes(RouteFilter::default());
        gateway
            .records
            .tails
            .poll(1, filter, RequesterFilter::default(), started)
            .unwrap()
            .0
    };
    let mut entries = poll();
    let client = started_download(&gateway);
    let file = File::options()
        .write(true)
        .open(directory.path().join("www/index.html"));
    file.unwrap().set_len(0).unwrap();
    let body = rest(client);
    assert!(
        body.len() < HUGE_BYTES && body.iter().all(|byte| *byte == b'x'),
        "{}",
        body.len()
    );
    pass_until("the entry", || {
        entries.extend(poll());
        !entries.is_empty()
    });
    assert_eq!(json!(entries[0])["error"], "proxy_internal_error");
    assert_eq!(json!(entries[0])["bytes"], body.len());
}

#[test]
fn a_client_that_stalls_or_is_blocked_loses_its_download() {
    for is_blocked in [false, true] {
        let (mut gateway, _directory) = serving(&vec![b'x'; HUGE_BYTES]);
        let client = started_download(&gateway);
        if is_blocked {
            gateway.block("/127.0.0.1", Duration::from_secs(3_600));
        }
        pass_until("the end", || {
            pass(if is_blocked { 0 } else { 10_000 });
            gateway.metrics.requests_active.get() == 0
        });
        assert!(rest(client).len() < HUGE_BYTES);
    }
}

/// Starts a backend that announces `length` bytes, and sends `content`.
fn announcing(length: usize, content: String) -> Backend {
    Backend::with(move |_, _, stream| {
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{content}");
        stream.write_all(response.as_bytes()).is_ok() && content.len() >= length
    })
}

#[test]
fn a_download_arrives_unchanged_and_its_backend_connection_is_reused_unless_more_has_followed() {
    let mut random = fastrand::Rng::with_seed(1);
    let content = String::from_iter((0..3_000_000).map(|_| random.alphanumeric()));
    for (extra, connections) in [("", 1), ("HTTP/1.1 200 OK\r\n\r\n", 3)] {
        let backend = announcing(content.len(), [&content, extra].concat());
        let gateway = Gateway::to(&backend);
        let mut client = gateway.sent(&"GET / HTTP/1.1\r\nHost: a\r\n\r\n".repeat(3));
        for _ in 0..3 {
            assert!(client.response().split_once("\r\n\r\n").unwrap().1 == content);
        }
        assert_eq!(backend.connections(), connections);
    }
}

#[test]
fn a_download_that_the_backend_cuts_stays_incomplete_without_any_filler() {
    let backend = announcing(4 << 20, "x".repeat(2 << 20));
    let gateway = Gateway::to(&backend);
    let body = rest(started_download(&gateway));
    assert!(
        body.len() <= 2 << 20 && body.iter().all(|byte| *byte == b'x'),
        "{}",
        body.len()
    );
}

#[test]
fn stalled_downloads_end_and_do_not_delay_another() {
    let backend = announcing(8 << 20, "x".repeat(8 << 20));
    let gateway = Gateway::to(&backend);
    let _stalled = Vec::from_iter((0..20).map(|_| started_download(&gateway)));
    assert_eq!(
        gateway.get("/").split_once("\r\n\r\n").unwrap().1.len(),
        8 << 20
    );
    pass_until("the end", || {
        pass(10_000);
        gateway.metrics.requests_active.get() == 0
    });
}

#[test]
fn large_hits_and_their_ranges_arrive_unchanged() {
    let mut random = fastrand::Rng::with_seed(1);
    let content = String::from_iter((0..900_000).map(|_| random.alphanumeric()));
    let backend = Backend::responding(&format!(
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 900000\r\n\r\n{content}"
    ));
    let mut gateway = Gateway::to(&backend);
    gateway.put_yaml(Policy, "p", "{listeners: ['*'], cache: {}}");
    for (header, start) in [
        ("", 0),
        ("", 0),
        ("Range: bytes=7-\r\n", 7),
        ("Range: bytes=899990-\r\n", 899_990),
    ] {
        let response = gateway.request(&format!("GET / HTTP/1.1\r\nHost: a\r\n{header}\r\n"));
        assert!(
            response.split_once("\r\n\r\n").unwrap().1 == &content[start..],
            "{header}"
        );
    }
    assert_eq!(backend.seen().len(), 1);
}
