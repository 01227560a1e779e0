//! Tests the budgets for windows and for unread bodies, on a node with 256 MiB whose use of memory the test sets.

use std::cell::RefCell;
use std::io::Write as _;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::FutureExt as _;
use raftgate_base::memory::Memory;
use raftgate_model::Kind::Service;
use raftgate_table::troubles::Event;
use serde_json::json;
use tempfile::TempDir;

use super::clock::{pass, pass_until};
use super::frames::{
    ACK, DATA, GOAWAY, Outcome, PING, SETTINGS, WINDOW_UPDATE, Wire, frame, get, head,
};
use super::gateway::{Backend, Gateway, OK, block_until, status};
use super::http2::block_on;
use super::http3::{self, client};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

thread_local! {
    static GROUP: RefCell<Option<TempDir>> = const { RefCell::new(None) };
}

/// Returns the memory for the gateways of this thread's test. It is ample, unless the test has set its use.
pub(super) fn of_test() -> Arc<Memory> {
    let limited = |dir: &TempDir| Memory::of_group(dir.path(), 256 * MIB);
    let memory = GROUP.with_borrow(|dir| dir.as_ref().map(limited));
    Arc::new(memory.unwrap_or_else(|| Memory::of_group("/nonexistent".as_ref(), 16 << 30)))
}

fn set_used(mebibytes: u64) {
    GROUP.with_borrow_mut(|dir| {
        let dir = dir.get_or_insert_with(|| TempDir::new().unwrap()).path();
        std::fs::write(dir.join("next"), format!("anon {}\n", mebibytes * MIB)).unwrap();
        std::fs::rename(dir.join("next"), dir.join("memory.stat")).unwrap();
    });
}

/// Makes the service's handshakes last forever, so that no upload is forwarded.
fn silence(gateway: &mut Gateway) -> TcpListener {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = [silent.local_addr().unwrap()].map(|address| json!({"address": address}));
    let spec = json!({"protocol": "h2c", "connectTimeout": "30s", "endpoints": endpoints});
    gateway.put(&[(Service, "s", spec)]);
    silent
}

/// Begins an upload, and returns the connection with the window that it has been granted.
fn upload(gateway: &Gateway) -> (Wire, u64) {
    let mut wire = Wire::open(gateway.address);
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "a"),
        (":path", "/"),
    ];
    wire.send(&[head(1, false, &fields), frame(DATA, 0, 1, &[0; 16_384])].concat());
    let mut window = 64 * KIB;
    for _ in 0..2 {
        wire.send(&frame(PING, 0, 0, &[0; 8]));
        let frames = std::iter::from_fn(|| wire.frame()).take_while(|frame| frame.kind != PING);
        let updates = frames.filter(|frame| (frame.kind, frame.stream) == (WINDOW_UPDATE, 0));
        window += updates.map(|frame| u64::from(frame.number(0))).sum::<u64>();
    }
    (wire, window)
}

#[test]
fn the_windows_of_http2_share_a_budget_and_idle_connections_return_theirs() {
    set_used(0);
    let mut gateway = Gateway::to(&Backend::responding(OK));
    let _silent = silence(&mut gateway);
    let (mut wires, windows): (Vec<_>, Vec<_>) = (0..300).map(|_| upload(&gateway)).unzip();
    assert!(windows[0] > MIB, "{windows:?}");
    assert!(windows.iter().sum::<u64>() <= 300 * 128 * KIB + 8 * MIB);
    assert!(windows[299] >= 128 * KIB, "a second upload has room");

    let cancel = frame(super::frames::RST_STREAM, 0, 1, &8_u32.to_be_bytes());
    wires[0].send(&[frame(SETTINGS, ACK, 0, &[]), cancel].concat());
    pass_until("the end of the idle connection", || {
        ended(&gateway, "idle_timeout") == 1
    });
    assert!(std::iter::from_fn(|| wires[0].frame()).any(|frame| frame.kind == GOAWAY));
    wires.remove(0);
    block_until("a wide window", || {
        let (wire, window) = upload(&gateway);
        wires.push(wire);
        window > 512 * KIB
    });
}

#[test]
fn the_windows_of_http3_share_that_budget() {
    set_used(0);
    let mut gateway = http3::gateway(&Backend::responding(OK));
    let _silent = silence(&mut gateway);
    let mut accepted = Vec::new();
    block_on(async {
        let mut uploads = Vec::new();
        for _ in 0..40 {
            let client = client::Client::connect(gateway.address).await;
            let post = client::request("POST", "/", &[("content-length", "9000000")]);
            let (mut sending, receiver) = client.begin(&post).await.unwrap();
            // The response to an invalid request shows that the gateway has seen the earlier one.
            client.get("/%zz").await;
            let data = client::frame(0, &vec![0; 2 * MIB as usize]);
            let written = sending.write(&data).now_or_never();
            accepted.push(written.map_or(0, |count| count.unwrap() as u64));
            uploads.push((client, sending, receiver));
        }
    });
    assert!(accepted.iter().any(|bytes| *bytes > MIB), "{accepted:?}");
    assert!(accepted.iter().sum::<u64>() <= 40 * 128 * KIB + 8 * MIB);
}

fn ended(gateway: &Gateway, reason: &str) -> u64 {
    let counters = &gateway.metrics.connections_ended;
    counters.with_label_values(&[reason]).get()
}

/// Starts a backend whose responses never end, except for those to `/small`. It counts those that are closed.
fn endless(closed: Arc<AtomicUsize>) -> Backend {
    Backend::with(move |_, seen, stream| {
        if seen.bytes.starts_with("GET /small") {
            return stream.write_all(OK.as_bytes()).is_ok();
        }
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9000000000\r\n\r\n");
        while stream.write_all(&[0; 16_384]).is_ok() {}
        closed.fetch_add(1, Relaxed);
        false
    })
}

#[test]
fn unread_responses_are_closed_only_while_memory_is_short() {
    set_used(100);
    let closed = Arc::new(AtomicUsize::new(0));
    let backend = endless(Arc::clone(&closed));
    let gateway = Gateway::to(&backend);
    let mut quiet = gateway.connect();
    quiet.send("GET /small HTTP/1.1\r\nHost: a\r\n\r\n");
    quiet.response();
    let mut wires = [(); 2].map(|()| Wire::open(gateway.address));
    for wire in &mut wires {
        (0..120).for_each(|index| assert!(wire.send(&get(1 + 2 * index, "/"))));
        let heads = std::iter::from_fn(|| wire.frame()).filter(|frame| frame.kind == 1);
        assert_eq!(heads.take(120).count(), 120);
    }
    pass(2000);
    assert_eq!(status(&gateway.get("/small")), 200);
    assert_eq!(ended(&gateway, "memory"), 0);

    // A sixteenth of the memory, which is 170 responses, is kept even now.
    set_used(180);
    pass_until("the first responses end", || closed.load(Relaxed) >= 70);
    quiet.send("GET /small HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(status(&quiet.response()), 200);
    assert_eq!(ended(&gateway, "memory"), 70);
    assert!(!gateway.metrics.render().contains("connection_terminated"));
    let reported = gateway.live.troubles().recent(Event::MemoryLimit);
    assert_eq!(reported[0].1, "127.0.0.1");

    set_used(240);
    pass_until("most responses end", || closed.load(Relaxed) >= 198);
    let mut other = Wire::open(gateway.address);
    other.send(&get(1, "/small"));
    assert_eq!(other.outcome(1), Outcome::Status(200));
}
