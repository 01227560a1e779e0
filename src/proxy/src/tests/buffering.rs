//! Tests a service's `buffering`.

use std::io::{Read as _, Write as _};
use std::sync::mpsc::{Receiver, channel};

use raftgate_config::BufferConfig;
use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_table::troubles::Event;
use raftgate_upstream::census::EndpointUse;
use serde_json::{Value, json};

use super::clock::{pass, pass_until, passing};
use super::drains::{GET, rest};
use super::gateway::{
    Backend, Gateway, OK, block_until, field, read_until, refusing, service, status,
};

const MIB: usize = 1024 * 1024;
/// More than the buffers of two sockets.
const LARGE: usize = 24 * MIB;
const BUSY: &str = "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n";
const RETRY_AND_MIRROR: &str = "retry: {codes: [503], attempts: 1, backoff: 0s}, \
    filters: [{type: RequestMirror, requestMirror: {backendRef: {name: m}}}]";

/// A gateway whose service `s` buffers, with the directory of its files.
struct Buffering {
    gateway: Gateway,
    dir: tempfile::TempDir,
}

impl Buffering {
    fn to(backend: &Backend, further: Value) -> Buffering {
        let mut own = Buffering {
            gateway: Gateway::to(backend),
            dir: tempfile::tempdir().unwrap(),
        };
        own.put_service("s", backend, further);
        own.configure(|_| {});
        own
    }

    fn put_service(&mut self, name: &str, backend: &Backend, further: Value) {
        let mut spec = service(&[backend.address]);
        spec["buffering"] = json!({});
        spec.as_object_mut()
            .unwrap()
            .extend(further.as_object().unwrap().clone());
        self.gateway.put(&[(Service, name, spec)]);
    }

    fn put_rule(&mut self, fields: &str) {
        self.gateway.put_yaml(
            Route,
            "r",
            &format!("{{rules: [{{backendRefs: [{{name: s}}], {fields}}}]}}"),
        );
    }

    fn configure(&self, change: impl FnOnce(&mut BufferConfig)) {
        let mut buffers = BufferConfig {
            dir: Some(self.dir.path().into()),
            free_space: Some(0),
            ..BufferConfig::default()
        };
        change(&mut buffers);
        self.gateway.configure(|local| local.buffers = buffers);
    }

    fn post(&self, body: &str) -> String {
        self.gateway.request(&format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ))
    }

    fn await_active(&self, count: i64) {
        block_until("the requests", || {
            self.gateway.metrics.requests_active.get() == count
        });
    }

    /// Returns the bytes on the disk, as the gauge has them after its next update.
    fn on_disk(&self) -> usize {
        pass(1100);
        self.gateway.count();
        self.gateway
            .metrics
            .buffered_bytes
            .with_label_values(&["disk"])
            .get() as usize
    }

    fn skipped(&self, direction: &str, reason: &str) -> u64 {
        self.gateway
            .metrics
            .buffering_skipped
            .with_label_values(&["s", direction, reason])
            .get()
    }
}

/// Returns a text in which no piece repeats at a short distance.
fn text(length: usize) -> String {
    let block: String = (0..10_007).map(|number| format!("{number:06} ")).collect();
    block.repeat(length / block.len() + 1)[..length].to_owned()
}

fn bodies(backend: &Backend) -> Vec<String> {
    let seen = backend.seen().into_iter();
    seen.map(|seen| seen.bytes.split_once("\r\n\r\n").unwrap().1.to_owned())
        .collect()
}

/// Starts a backend that sends `body` with further header lines, closes, and then signals.
fn sending(headers: &'static str, declared: usize, body: &str) -> (Backend, Receiver<()>) {
    let (done, finished) = channel();
    let response = format!("HTTP/1.1 200 OK\r\n{headers}Content-Length: {declared}\r\n\r\n{body}");
    let backend = Backend::with(move |_, _, stream| {
        drop(
            stream
                .write_all(response.as_bytes())
                .map(|()| done.send(())),
        );
        false
    });
    (backend, finished)
}

#[test]
fn a_request_reaches_its_backend_whole_and_with_a_length() {
    let backend = Backend::responding(OK);
    let mut node = Buffering::to(&backend, json!({}));
    node.put_rule("timeouts: {backendRequest: 1s}");
    let mut client = node.gateway.sent(
        "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n",
    );
    assert!(client.until("\r\n\r\n").starts_with("HTTP/1.1 100"));
    client.send("2\r\nab\r\n");
    pass(5000);
    assert_eq!(backend.connections(), 0);
    client.send("1\r\nc\r\n0\r\n\r\n");
    assert_eq!(status(&client.response()), 200);
    client.send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n");
    assert_eq!(status(&client.response()), 200);
    assert_eq!(bodies(&backend), ["abc", ""]);
    for (seen, length) in backend.seen().iter().zip(["3", "0"]) {
        let framing =
            ["content-length", "transfer-encoding", "expect"].map(|name| field(&seen.bytes, name));
        assert_eq!(framing, [Some(length), None, None]);
    }

    // Trailers need chunks.
    client
        .send("POST / HTTP/1.1\r\nHost: a\r\nTrailer: X-Sum\r\nTransfer-Encoding: chunked\r\n\r\n");
    client.send("1\r\na\r\n0\r\nX-Sum: 1\r\n\r\n");
    assert_eq!(status(&client.response()), 200);
    assert!(
        bodies(&backend)[2].contains("x-sum: 1"),
        "{:?}",
        backend.seen()
    );
}

#[test]
fn a_body_that_is_refused_too_large_aborted_or_late_reaches_neither_backend_nor_mirror() {
    let backend = Backend::responding(OK);
    let mut node = Buffering::to(&backend, json!({}));
    let mirror = "filters: [{type: RequestMirror, requestMirror: {backendRef: {name: s}}}]";
    node.put_rule(&format!(
        "limits: {{maxRequestBody: 4}}, timeouts: {{request: 2s}}, {mirror}"
    ));
    node.gateway.put_yaml(
        Policy,
        "p",
        "{listeners: ['*'], appliesTo: {paths: [/no]}, respond: {statusCode: 403}}",
    );
    let start = |path: &str, rest: &str| {
        node.gateway.sent(&format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n{rest}"
        ))
    };
    assert_eq!(
        status(&start("/no", "Expect: 100-continue\r\n\r\n").response()),
        403
    );
    assert_eq!(
        status(&start("/", "\r\n3\r\nabc\r\n2\r\nde\r\n").response()),
        413
    );
    assert_eq!(
        status(&passing(|| start("/", "\r\n3\r\nabc\r\n").response())),
        504
    );
    node.await_active(0);
    let leaving = start("/", "\r\n3\r\nabc\r\n");
    node.await_active(1);
    drop(leaving);
    node.await_active(0);
    assert_eq!(backend.connections(), 0);
    let metrics = node.gateway.metrics.render();
    assert!(
        metrics.contains("result=\"abandoned\"") && !metrics.contains("result=\"failed\""),
        "{metrics}"
    );
}

#[test]
fn retries_a_mirror_and_a_fallback_share_one_file() {
    let body = text(3 * MIB);
    let [first, mirror] = [BUSY, OK].map(Backend::responding);
    let (release, released) = channel::<()>();
    let released = std::sync::Mutex::new(released);
    let fallback = Backend::with(move |_, _, stream| {
        released.lock().unwrap().recv().is_ok() && stream.write_all(OK.as_bytes()).is_ok()
    });
    let mut node = Buffering::to(
        &first,
        json!({"fallback": {"service": "t", "codes": [503]}}),
    );
    node.put_service("t", &fallback, json!({}));
    node.put_service("m", &mirror, json!({}));
    node.put_rule(RETRY_AND_MIRROR);
    let mut client = node.gateway.sent(&format!(
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    ));
    block_until("all copies", || {
        fallback.seen().len() + mirror.seen().len() == 2
    });
    assert!((2 * MIB..=3 * MIB).contains(&node.on_disk()));
    release.send(()).unwrap();
    assert_eq!(status(&client.response()), 200);
    let all = [bodies(&first), bodies(&mirror), bodies(&fallback)].concat();
    assert!(all.len() == 4 && all.iter().all(|copy| *copy == body));
    block_until("the file's end", || node.on_disk() == 0);
}

#[test]
fn an_upload_goes_to_the_endpoint_that_the_service_has_at_its_end() {
    let [old, new] = [OK; 2].map(Backend::responding);
    let mut node = Buffering::to(&old, json!({}));
    let mut client = node
        .gateway
        .sent("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n");
    client.until("\r\n\r\n");
    node.put_service("s", &new, json!({"endpoints": []}));
    assert_eq!(node.gateway.drain_once(old.address).pending, 1);
    node.put_service("s", &new, json!({}));
    assert_eq!(node.gateway.drain_once(old.address), EndpointUse::default());
    client.send("a");
    assert_eq!(status(&client.response()), 200);
    assert_eq!((old.connections(), bodies(&new)), (0, vec!["a".to_owned()]));
}

#[test]
fn a_declared_length_takes_no_room_and_no_backend() {
    let backend = Backend::responding(OK);
    let node = Buffering::to(&backend, json!({}));
    let mut client = node.gateway.sent(
        "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 9000000000\r\n\r\n",
    );
    client.until("\r\n\r\n");
    assert_eq!(
        (backend.connections(), node.skipped("request", "disk")),
        (0, 0)
    );
}

#[test]
fn a_fallback_that_streams_is_not_asked_to_continue() {
    let [first, fallback] = [BUSY, OK].map(Backend::responding);
    let mut node = Buffering::to(
        &first,
        json!({"fallback": {"service": "t", "codes": [503]}}),
    );
    node.gateway
        .put(&[(Service, "t", service(&[fallback.address]))]);
    let mut client = node
        .gateway
        .sent("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n");
    client.until("\r\n\r\n");
    client.send("a");
    assert_eq!(status(&client.response()), 200);
    assert!(!fallback.seen()[0].bytes.contains("100-continue"));
}

#[test]
fn a_large_body_waits_for_a_marked_service_and_starts_again() {
    let backend = Backend::responding(OK);
    let mut node = Buffering::to(&backend, json!({"endpoints": [{"address": refusing()}]}));
    node.gateway.mark("all", 60);
    let body = text(MIB);
    let mut client = node.gateway.sent(&format!(
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {MIB}\r\n\r\n{body}"
    ));
    block_until("the wait", || node.gateway.count().waiting == 1);
    node.put_service("s", &backend, json!({}));
    node.put_rule("filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-new, value: a}]}}]");
    node.gateway.resume("all");
    assert_eq!(status(&passing(|| client.response())), 200);
    assert!(bodies(&backend) == [body] && field(&backend.seen()[0].bytes, "x-new").is_some());
}

#[test]
fn a_backend_is_free_and_drained_before_its_client_has_read() {
    let body = text(LARGE);
    let (backend, finished) = sending("", LARGE, &body);
    let mut node = Buffering::to(&backend, json!({"limits": {"maxRequests": 1}}));
    node.put_rule("timeouts: {backendRequest: 5s}");
    let mut clients = [(); 2].map(|()| {
        let client = node.gateway.sent(GET);
        finished.recv().unwrap();
        block_until("the endpoint is free", || {
            node.gateway.count().endpoints.is_empty()
        });
        client
    });
    node.gateway.mark(backend.address, 60);
    assert_eq!(
        EndpointUse {
            marked_for: None,
            ..node.gateway.drain_once(backend.address)
        },
        EndpointUse::default()
    );
    assert!(node.on_disk() > LARGE && node.dir.path().read_dir().unwrap().count() == 0);
    pass(10_000);
    assert!(clients[0].response().ends_with(&body));
    drop(clients);
    block_until("the files' end", || node.on_disk() == 0);
}

#[test]
fn no_byte_is_delayed_and_a_late_or_broken_body_ends_broken() {
    let backend = Backend::with(|_, _, stream| {
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n")
            .is_ok()
    });
    let mut node = Buffering::to(&backend, json!({}));
    node.put_rule("timeouts: {backendRequest: 1s}");
    let mut client = node.gateway.sent(GET);
    client.until("\r\nx\r\n");
    assert_eq!(passing(|| rest(client)), b"");

    let (broken, finished) = sending("", LARGE + 1, &text(LARGE));
    node.put_service("s", &broken, json!({}));
    let client = node.gateway.sent(GET);
    finished.recv().unwrap();
    block_until("the endpoint is free", || {
        node.gateway.count().endpoints.is_empty()
    });
    pass(5000);
    let received = rest(client).len();
    assert!((LARGE - MIB..LARGE + 200).contains(&received), "{received}");
    node.await_active(0);
    let line = r#"raftgate_request_results_total{result="broken",route="r",service="s",side="endpoint"} 2"#;
    assert!(node.gateway.has_metric(line));
}

#[test]
fn streams_are_never_buffered() {
    for (headers, further) in [
        ("Content-Type: text/event-stream\r\n", json!({})),
        ("Content-Type: application/grpc-web\r\n", json!({})),
        ("X-Accel-Buffering: No\r\n", json!({})),
        ("", json!({"buffering": {"responses": false}})),
    ] {
        let (backend, finished) = sending(headers, LARGE, &text(LARGE));
        let node = Buffering::to(&backend, further);
        // Any use of the disk would be counted.
        node.configure(|buffers| buffers.disk = Some(0));
        let mut client = node.gateway.sent(GET);
        client.stream.peek(&mut [0]).unwrap();
        pass_until("the slow client", || {
            !node
                .gateway
                .live
                .troubles()
                .recent(Event::SlowClient)
                .is_empty()
        });
        assert!(finished.try_recv().is_err() && client.response().len() > LARGE);
        assert_eq!(node.skipped("response", "disk"), 0, "{headers}");
    }
    for (media_type, further) in [
        ("application/grpc-web", json!({})),
        ("a/b", json!({"buffering": {"requests": false}})),
    ] {
        let backend = Backend::raw(|mut stream| {
            read_until(&mut stream, &mut Vec::new(), "\r\n\r\na");
            stream.write_all(OK.as_bytes()).unwrap();
            drop(stream.read(&mut [0]));
        });
        let node = Buffering::to(&backend, further);
        let request = format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: {media_type}\r\nContent-Length: 2\r\n\r\na"
        );
        assert_eq!(status(&node.gateway.sent(&request).response()), 200);
    }
}

#[test]
fn without_room_a_body_streams_and_is_reported() {
    let body = text(LARGE);
    for (reason, event, change) in [
        (
            "disk",
            Event::Unbuffered,
            (|buffers| buffers.disk = Some(0)) as fn(&mut BufferConfig),
        ),
        ("client_share", Event::ShareUsedUp, |buffers| {
            buffers.disk = Some(LARGE as u64 + 1)
        }),
        ("memory", Event::Unbuffered, |buffers| {
            buffers.memory = Some(0)
        }),
        ("free_space", Event::Unbuffered, |buffers| {
            buffers.free_space = Some(u64::MAX)
        }),
        ("error", Event::Unbuffered, |buffers| {
            buffers.dir = Some("/dev/null".into())
        }),
    ] {
        let (backend, _finished) = sending("", LARGE, &body);
        let node = Buffering::to(&backend, json!({}));
        node.configure(change);
        let mut client = node.gateway.sent(&format!(
            "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: {LARGE}\r\n\r\n{body}"
        ));
        block_until(reason, || node.skipped("response", reason) == 1);
        assert!(
            client.response().ends_with(&body) && bodies(&backend) == [&*body],
            "{reason}"
        );
        assert_eq!(
            (
                node.skipped("request", reason),
                node.skipped("response", reason)
            ),
            (1, 1)
        );
        assert_eq!(node.gateway.live.troubles().recent(event).len(), 1);
    }
}

#[test]
fn a_body_without_room_keeps_its_retry_mirror_fallback_and_limit() {
    let [first, mirror, fallback] = [BUSY, OK, OK].map(Backend::responding);
    let further = json!({"fallback": {"service": "t", "codes": [503]}});
    let mut node = Buffering::to(&first, further);
    node.configure(|buffers| buffers.free_space = Some(u64::MAX));
    node.put_service("t", &fallback, json!({}));
    node.put_service("m", &mirror, json!({}));
    node.put_rule(RETRY_AND_MIRROR);
    let body = text(MIB / 2);
    assert_eq!(status(&node.post(&body)), 200);
    block_until("the mirror", || mirror.seen().len() == 1);
    assert!([bodies(&first), bodies(&mirror), bodies(&fallback)].concat() == [&*body; 4]);
    assert_eq!(node.skipped("request", "free_space"), 1);

    node.put_rule(&format!("limits: {{maxRequestBody: {}}}", body.len() - 1));
    let chunks = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
    let request =
        format!("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}");
    assert_eq!(status(&node.gateway.request(&request)), 413);
}

#[cfg(target_os = "linux")]
#[test]
fn an_unreadable_file_is_the_gateways_fault() {
    let mut node = Buffering::to(&Backend::responding(OK), json!({}));
    let dir = node.dir.path().to_owned();
    let backend = Backend::with(move |_, _, stream| {
        for file in std::fs::read_dir("/proc/self/fd").unwrap().flatten() {
            if file
                .path()
                .read_link()
                .is_ok_and(|target| target.starts_with(&dir))
            {
                std::fs::write(file.path(), "").unwrap();
            }
        }
        stream.write_all(BUSY.as_bytes()).is_ok()
    });
    node.put_service("s", &backend, json!({}));
    node.put_rule("retry: {codes: [503], attempts: 1, backoff: 0s}");
    let response = node.post(&text(MIB));
    assert!(
        status(&response) == 500 && response.contains("cannot be read"),
        "{response}"
    );
}

#[test]
fn a_scripts_body_is_retried_and_mirrored_at_any_size_without_a_further_copy() {
    let [backend, mirror] = [BUSY, OK].map(Backend::responding);
    let mut node = Buffering::to(&backend, json!({}));
    node.configure(|buffers| buffers.memory = Some(0));
    node.put_service("m", &mirror, json!({}));
    node.put_rule(RETRY_AND_MIRROR);
    let script = json!({"source": "function envoy_on_request(h) h:body() end", "maxBody": "2MiB"});
    node.gateway
        .put(&[(Policy, "p", json!({"listeners": ["*"], "script": script}))]);
    let body = text(MIB + 1);
    assert_eq!(status(&node.post(&body)), 503);
    block_until("the mirror", || mirror.seen().len() == 1);
    assert!([bodies(&backend), bodies(&mirror)].concat() == [&*body; 3]);
}

#[test]
fn late_responses_next_to_slow_clients_suggest_buffering() {
    let backend = Backend::with(|_, _, stream| {
        pass(600);
        stream.write_all(OK.as_bytes()).is_ok()
    });
    let gateway = Gateway::to(&backend);
    let recent = |event| gateway.live.troubles().recent(event).len();
    gateway.get("/");
    assert_eq!(recent(Event::QueuedBehindSlowClient), 0);
    let _slow = gateway.sent("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\na");
    pass_until("the slow client", || recent(Event::SlowClient) == 1);
    assert_eq!(recent(Event::QueuedBehindSlowClient), 0);
    gateway.get("/");
    block_until("the suggestion", || {
        recent(Event::QueuedBehindSlowClient) == 1
    });
}
