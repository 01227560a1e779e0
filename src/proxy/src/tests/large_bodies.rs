//! Tests files that are large enough for `sendfile`.

use std::fs::{self, File};
use std::time::Duration;

use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_observe::{RequesterFilter, RouteFilter, TailFilter};
use serde_json::json;
use tempfile::TempDir;

use super::clock::{pass, pass_until};
use super::compression::{ask, decoded};
use super::drains::rest;
use super::gateway::{Client, Gateway, field, route_to, status};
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
