//! Tests raw HTTP/2 responses that a backend sends while the request is still being uploaded.

use std::collections::HashSet;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use super::clock::pass;
use super::frames::{
    ACK, DATA, END, HEADERS, PREFACE, RST_STREAM, SETTINGS, WINDOW_UPDATE, Wire, frame, get, head,
};
use super::gateway::{Backend, Gateway, status};
use super::http2::{EXPECTANT, h2c, next_head};
use super::http2_backends::{begin, gateway_to};

const TIMEOUT: Duration = Duration::from_secs(10);

const POST: [(&str, &str); 4] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/"),
    (":authority", "a.example"),
];

/// Starts a gateway in front of a backend that runs `serve` on each connection.
fn gateway(serve: impl Fn(Wire) + Send + Sync + 'static) -> Gateway {
    let serve = Arc::new(serve);
    let backend = Backend::raw(move |stream: TcpStream| {
        if let Some(wire) = begin(stream) {
            serve(wire);
        }
    });
    gateway_to(h2c(&[backend.address]))
}

/// Returns the next frame whose type is in `kinds`.
fn next(wire: &mut Wire, kinds: &[u8]) -> Option<super::frames::Frame> {
    loop {
        let frame = wire.frame()?;
        if kinds.contains(&frame.kind) {
            return Some(frame);
        }
    }
}

/// Starts a gateway whose backend checks that no body arrives early, sends `100 Continue`, reads
/// the body and responds. The backend reports each step on the channel.
fn asking(reporter: Sender<&'static str>) -> Gateway {
    gateway(move |mut wire| {
        let request = next(&mut wire, &[HEADERS]).unwrap();
        reporter.send("backend has the head").unwrap();
        wire.stream
            .set_read_timeout(Some(Duration::from_millis(100)))
            .unwrap();
        assert!(
            next(&mut wire, &[DATA]).is_none(),
            "a byte of the body came unasked"
        );
        wire.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        reporter.send("backend asks").unwrap();
        wire.send(&head(request.stream, false, &[(":status", "100")]));
        let mut body = Vec::new();
        while let Some(data) = next(&mut wire, &[DATA]) {
            body.extend_from_slice(&data.payload);
            if data.flags & END != 0 {
                break;
            }
        }
        assert_eq!(body, b"abc");
        reporter.send("backend has the body").unwrap();
        wire.send(&head(request.stream, true, &[(":status", "200")]));
    })
}

const IN_ORDER: [&str; 4] = [
    "backend has the head",
    "backend asks",
    "client is asked",
    "backend has the body",
];

#[test]
pub(super) fn an_http2_backends_100_continue_reaches_an_http1_client() {
    let (reporter, events) = channel();
    let gateway = asking(reporter.clone());
    let mut client = gateway.connect();

    client.send("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n");
    assert!(client.until("\r\n\r\n").starts_with("HTTP/1.1 100"));

    reporter.send("client is asked").unwrap();
    client.send("abc");
    assert_eq!(status(&client.response()), 200);
    assert_eq!(events.try_iter().collect::<Vec<_>>(), IN_ORDER);
}

#[test]
pub(super) fn an_http2_backends_100_continue_reaches_an_http2_client() {
    let (reporter, events) = channel();
    let gateway = asking(reporter.clone());
    let mut wire = Wire::open(gateway.address);

    wire.send(&head(1, false, &EXPECTANT));
    assert_eq!(next_head(&mut wire), (100, false));

    reporter.send("client is asked").unwrap();
    wire.send(&frame(DATA, END, 1, b"abc"));
    assert_eq!(next_head(&mut wire), (200, true));
    assert_eq!(events.try_iter().collect::<Vec<_>>(), IN_ORDER);
}

#[test]
pub(super) fn a_backend_refuses_over_http2_before_the_body_and_goes_on() {
    let (reporter, events) = channel();
    let gateway = gateway(move |mut wire| {
        while let Some(request) = next(&mut wire, &[HEADERS, DATA, RST_STREAM]) {
            let code = match request.kind {
                HEADERS if request.flags & END != 0 => "200",
                HEADERS => "401",
                _ => {
                    reporter.send((request.kind, request.payload)).unwrap();
                    continue;
                }
            };
            wire.send(&head(request.stream, true, &[(":status", code)]));
        }
    });
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n");
    // The client gets no `100 Continue`, only the final response.
    assert_eq!(status(&client.response()), 401);
    let mut wire = Wire::open(gateway.address);
    wire.send(&head(1, false, &EXPECTANT));
    assert_eq!(next_head(&mut wire), (401, true));
    // No body data was sent, and both streams were reset.
    let cancelled = (RST_STREAM, vec![0, 0, 0, 8]);
    for _ in 0..2 {
        assert_eq!(events.recv_timeout(TIMEOUT).unwrap(), cancelled);
    }
    wire.send(&get(3, "/"));
    assert_eq!(next_head(&mut wire), (200, true));
    assert_eq!(
        gateway
            .metrics
            .upstream_connects
            .with_label_values(&["s", "opened"])
            .get(),
        1
    );
}

#[test]
fn a_complete_response_cancels_the_upload() {
    let (reporter, events) = channel();
    let gateway = gateway(move |mut wire| {
        while let Some(received) = next(&mut wire, &[HEADERS, DATA, RST_STREAM]) {
            if received.kind == DATA {
                wire.send(&head(received.stream, true, &[(":status", "200")]));
            }
            reporter.send((received.kind, received.payload)).unwrap();
        }
    });
    let mut wire = Wire::open(gateway.address);
    wire.send(&[head(1, false, &POST), frame(DATA, 0, 1, b"part")].concat());
    assert_eq!(next_head(&mut wire), (200, true));
    assert_eq!(events.recv_timeout(TIMEOUT).unwrap().0, HEADERS);
    assert_eq!(
        events.recv_timeout(TIMEOUT).unwrap(),
        (DATA, b"part".to_vec())
    );
    assert_eq!(
        events.recv_timeout(TIMEOUT).unwrap(),
        (RST_STREAM, vec![0, 0, 0, 8])
    );
}

#[test]
fn an_early_response_with_a_body_waits_for_the_rest_of_its_request() {
    let gateway = gateway(|mut wire| {
        while let Some(request) = next(&mut wire, &[HEADERS]) {
            wire.send(
                &[
                    head(request.stream, false, &[(":status", "404")]),
                    frame(DATA, END, request.stream, b"no"),
                ]
                .concat(),
            );
        }
    });
    let mut wire = Wire::open(gateway.address);
    wire.send(&[head(1, false, &POST), frame(DATA, 0, 1, b"part")].concat());
    assert_eq!(next_head(&mut wire), (404, false));
    assert_eq!(next(&mut wire, &[DATA]).unwrap().flags & END, END);
    pass(1_000);
    wire.stream
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    assert!(
        next(&mut wire, &[RST_STREAM]).is_none(),
        "the client may not have read its answer yet"
    );
    wire.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    wire.send(&frame(DATA, END, 1, b"rest"));
    wire.send(&get(3, "/"));
    assert_eq!(next_head(&mut wire), (404, false));
}

#[test]
fn a_refused_upload_is_drained_from_a_client_that_does_not_read_yet() {
    let gateway = gateway(move |mut wire| {
        while let Some(request) = next(&mut wire, &[HEADERS]) {
            let response = [
                head(request.stream, false, &[(":status", "413")]),
                frame(DATA, END, request.stream, &[7; 9000]),
            ];
            wire.send(
                &[
                    &response.concat()[..],
                    &frame(RST_STREAM, 0, request.stream, &[0; 4]),
                ]
                .concat(),
            );
        }
    });
    let mut wire = Wire::bare(gateway.address);
    // Set the initial window of all responses to zero.
    wire.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat());
    wire.send(&head(1, false, &POST));
    assert_eq!(next_head(&mut wire), (413, false));
    wire.send(&frame(SETTINGS, ACK, 0, &[]));
    // Send three times the initial window.
    let mut window = 65_535;
    for _ in 0..12 {
        while window < 16_000 {
            let more = next(&mut wire, &[WINDOW_UPDATE]).expect("room for more");
            window += if more.stream == 1 { more.number(0) } else { 0 };
        }
        wire.send(&frame(DATA, 0, 1, &[b'x'; 16_000]));
        window -= 16_000;
    }
    wire.send(
        &[
            frame(DATA, END, 1, b"last"),
            frame(WINDOW_UPDATE, 0, 1, &9000_u32.to_be_bytes()),
        ]
        .concat(),
    );
    assert_eq!(next(&mut wire, &[DATA]).unwrap().payload, [7; 9000]);
}

#[test]
fn a_client_that_does_not_read_yet_can_keep_sending() {
    let (reporter, events) = channel();
    let gateway = gateway(move |mut wire| {
        while let Some(received) = next(&mut wire, &[HEADERS, DATA]) {
            if received.kind == HEADERS {
                wire.send(
                    &[
                        head(received.stream, false, &[(":status", "200")]),
                        frame(DATA, 0, received.stream, &[7; 9000]),
                    ]
                    .concat(),
                );
                continue;
            }
            let is_last = received.flags & END != 0;
            reporter.send(received.payload).unwrap();
            if is_last {
                wire.send(&frame(DATA, END, received.stream, b"!"));
            }
        }
    });
    let mut wire = Wire::bare(gateway.address);
    // Set the initial window of all responses to zero.
    wire.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat());
    wire.send(&head(1, false, &POST));
    assert_eq!(next_head(&mut wire), (200, false));
    wire.send(&frame(SETTINGS, ACK, 0, &[]));
    for part in [&b"one"[..], b"two"] {
        wire.send(&frame(DATA, 0, 1, part));
        assert_eq!(events.recv_timeout(TIMEOUT).unwrap(), part);
    }
    wire.send(
        &[
            frame(DATA, END, 1, b"end"),
            frame(WINDOW_UPDATE, 0, 1, &[0, 1, 0, 0]),
        ]
        .concat(),
    );
    assert_eq!(events.recv_timeout(TIMEOUT).unwrap(), b"end");
    let mut response = 0;
    while let Some(data) = next(&mut wire, &[DATA]) {
        response += data.payload.len();
        if data.flags & END != 0 {
            break;
        }
    }
    assert_eq!(response, 9001);
}

#[test]
pub(super) fn a_client_that_gives_up_resets_the_backends_stream() {
    let (reporter, events) = channel();
    let gateway = gateway(move |mut wire| {
        while let Some(received) = next(&mut wire, &[DATA, RST_STREAM]) {
            reporter.send((received.kind, received.payload)).unwrap();
        }
    });
    let mut client = gateway.connect();
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\npart");
    assert_eq!(
        events.recv_timeout(TIMEOUT).unwrap(),
        (DATA, b"part".to_vec())
    );
    drop(client);
    assert_eq!(
        events.recv_timeout(TIMEOUT).unwrap(),
        (RST_STREAM, vec![0, 0, 0, 8])
    );
}

#[test]
fn unread_responses_leave_room_for_others() {
    const STALLED: u32 = 100;
    // Each response fills its window and never ends.
    let gateway = gateway(|mut wire| {
        let mut room = 65_535;
        while let Some(received) = next(&mut wire, &[HEADERS, WINDOW_UPDATE]) {
            match received.kind {
                HEADERS => wire.send(&head(received.stream, false, &[(":status", "200")])),
                _ if received.stream == 0 => {
                    room += received.number(0);
                    continue;
                }
                _ => continue,
            };
            // The gateway reads the first piece and holds it until the client is ready, so it does
            // not read the other pieces.
            for piece in [1, 16_384, 16_384, 16_384, 16_383] {
                if room >= piece {
                    room -= piece;
                    wire.send(&frame(DATA, 0, received.stream, &vec![7; piece as usize]));
                }
            }
        }
    });
    let mut wire = Wire::bare(gateway.address);
    wire.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat());
    for number in 0..STALLED {
        wire.send(&get(2 * number + 1, "/"));
        assert_eq!(next_head(&mut wire), (200, false), "{number}");
    }
    let last = 2 * STALLED + 1;
    wire.send(
        &[
            get(last, "/"),
            frame(WINDOW_UPDATE, 0, last, &[0, 0, 3, 232]),
        ]
        .concat(),
    );
    let mut count = 0;
    while count < 1000 {
        let data = next(&mut wire, &[DATA]).expect("no room is left for it");
        assert_eq!(data.stream, last);
        count += data.payload.len();
    }
}

#[test]
fn late_frames_for_cancelled_streams_end_no_connection() {
    // The backend sends the headers first, and sends data only after the stream has been reset.
    let gateway = gateway(|mut wire| {
        let mut given_up = HashSet::new();
        while let Some(received) = next(&mut wire, &[HEADERS, RST_STREAM]) {
            if received.kind == HEADERS {
                wire.send(&head(received.stream, false, &[(":status", "200")]));
            } else if given_up.insert(received.stream) {
                wire.send(&frame(DATA, 0, received.stream, b"late").repeat(10));
            }
        }
    });
    let mut wire = Wire::open(gateway.address);
    for number in 0..1500 {
        let stream = 2 * number + 1;
        wire.send(&get(stream, "/"));
        assert_eq!(next_head(&mut wire), (200, false), "{number}");
        wire.send(&frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    }
    assert_eq!(
        gateway
            .metrics
            .upstream_connects
            .with_label_values(&["s", "opened"])
            .get(),
        1
    );
}

#[test]
fn small_frames_that_wait_for_a_backend_end_no_connection() {
    const FRAMES: usize = 6_000;
    let (reporter, events) = channel();
    let gateway = gateway(move |mut wire| {
        // Keep the window of all requests at zero until the other request gets its response.
        wire.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]));
        let mut count = 0;
        let mut answered = 0;
        while let Some(received) = next(&mut wire, &[HEADERS, DATA]) {
            count += if received.kind == DATA {
                received.payload.len()
            } else {
                0
            };
            if received.flags & END != 0 {
                answered += 1;
                wire.send(&head(received.stream, true, &[(":status", "200")]));
                reporter.send(count).unwrap();
                if answered == 2 {
                    wire.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 0]));
                }
            }
        }
    });
    // Make sure that the backend's settings arrive before the upload.
    assert_eq!(status(&gateway.get("/")), 200);
    assert_eq!(events.recv_timeout(TIMEOUT).unwrap(), 0);
    let mut wire = Wire::open(gateway.address);
    wire.send(
        &[
            head(1, false, &POST),
            frame(DATA, 0, 1, b"small").repeat(FRAMES),
        ]
        .concat(),
    );
    wire.send(&get(3, "/"));
    assert_eq!(next_head(&mut wire), (200, true));
    assert_eq!(events.recv_timeout(TIMEOUT).unwrap(), 0);
    wire.send(&frame(DATA, END, 1, b"last"));
    assert_eq!(next_head(&mut wire), (200, true));
    assert_eq!(events.recv_timeout(TIMEOUT).unwrap(), 5 * FRAMES + 4);
}

#[test]
fn small_frames_that_wait_for_clients_end_no_connection() {
    const STALLED: u32 = 20;
    let gateway = gateway(|mut wire| {
        while let Some(received) = next(&mut wire, &[HEADERS]) {
            wire.send(
                &[
                    head(received.stream, false, &[(":status", "200")]),
                    frame(DATA, 0, received.stream, b"small").repeat(3_000),
                ]
                .concat(),
            );
        }
    });
    let mut wire = Wire::bare(gateway.address);
    wire.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat());
    for number in 0..=STALLED {
        wire.send(&get(2 * number + 1, "/"));
        assert_eq!(next_head(&mut wire), (200, false), "{number}");
    }
    let last = 2 * STALLED + 1;
    wire.send(&frame(WINDOW_UPDATE, 0, last, &[0, 1, 0, 0]));
    let mut count = 0;
    while count < 15_000 {
        let data = next(&mut wire, &[DATA]).expect("its connection ended");
        assert_eq!(data.stream, last);
        count += data.payload.len();
    }
}

#[test]
fn an_upload_gets_a_large_window_and_its_stall_leaves_room_for_another() {
    // The backend's handshake never ends, so nothing is forwarded.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut gateway = Gateway::with(crate::ListenerOptions::default(), &Backend::responding(""));
    gateway.put(&[(
        raftgate_model::Kind::Service,
        "s",
        serde_json::json!({"protocol": "h2c",
        "connectTimeout": "30s", "endpoints": [{"address": silent.local_addr().unwrap()}]}),
    )]);
    super::http2::block_on(async {
        let socket = tokio::net::TcpStream::connect(gateway.address)
            .await
            .unwrap();
        let (client, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let mut stalled = Vec::new();
        for _ in 0..2 {
            let request = http::Request::post("http://a/").body(()).unwrap();
            let (response, mut body) = client
                .clone()
                .ready()
                .await
                .unwrap()
                .send_request(request, false)
                .unwrap();
            let mut left = 1536 * 1024;
            while left > 0 {
                body.reserve_capacity(left);
                let room = std::future::poll_fn(|cx| body.poll_capacity(cx));
                let room = tokio::time::timeout(Duration::from_secs(10), room)
                    .await
                    .unwrap()
                    .unwrap()
                    .unwrap();
                body.send_data(vec![0; room].into(), false).unwrap();
                left -= room;
            }
            stalled.push((response, body));
        }
    });
}
