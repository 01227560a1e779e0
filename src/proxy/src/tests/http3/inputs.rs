//! Tests malformed frames and streams, and floods.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use super::client::{Client, closed, endpoint, frame, request, tls};
use super::{bound, gateway, https, serving};
use crate::ListenerOptions;
use crate::connection::http3::frames::{Code, DATA, GOAWAY, HEADERS, RESERVED, SETTINGS, start};
use crate::tests::clock::run_clock;
use crate::tests::frames::Outcome::{self, Status};
use crate::tests::gateway::{Backend, OK, read_until};
use crate::tests::http2::block_on;

fn ends(code: Code) -> Outcome {
    Outcome::GoAway(code as u32)
}

fn reset(code: Code) -> Outcome {
    Outcome::Reset(code as u32)
}

#[test]
fn misplaced_and_malformed_frames_are_refused() {
    let backend = Backend::responding(OK);
    let gateway = gateway(&backend);
    let (get, post) = (request("GET", "/", &[]), request("POST", "/", &[]));
    let grease = frame(RESERVED, b"any");
    let cases = [
        (
            [&grease[..], &get, &grease, &frame(DATA, b"")].concat(),
            Status(200),
        ),
        (grease.clone(), reset(Code::RequestIncomplete)),
        (frame(DATA, b"a"), ends(Code::FrameUnexpected)),
        (frame(SETTINGS, b""), ends(Code::FrameUnexpected)),
        (
            [post.clone(), frame(GOAWAY, &[0])].concat(),
            ends(Code::FrameUnexpected),
        ),
        (
            [post.clone(), frame(9, b"")].concat(),
            ends(Code::FrameUnexpected),
        ),
        (get[..get.len() - 1].to_vec(), ends(Code::FrameError)),
        (
            [post, start(DATA, 5), b"abc".into()].concat(),
            ends(Code::FrameError),
        ),
        (
            frame(HEADERS, &[0, 0, 0x80]),
            ends(Code::DecompressionFailed),
        ),
        (start(HEADERS, 1 << 30), Status(431)),
        (
            frame(HEADERS, &[&[0, 0][..], &[0xfa; 2000]].concat()),
            Status(431),
        ),
    ];
    for (bytes, expected) in cases {
        let found = block_on(async { Client::connect(gateway.address).await.send(&bytes).await });
        assert_eq!(found, expected, "{bytes:?}");
    }
    let whole = Vec::from_iter(backend.seen().into_iter().filter(|it| it.is_whole));
    assert!(
        whole.len() == 1 && !whole[0].bytes.contains("chunked"),
        "{whole:?}"
    );
}

#[test]
fn the_other_streams_follow_their_rules() {
    let gateway = gateway(&Backend::responding(OK));
    let control = |frames: &[u8]| [&[0][..], &frame(SETTINGS, b""), frames].concat();
    let cases = [
        (
            vec![[vec![0], frame(GOAWAY, &[0])].concat()],
            Code::MissingSettings,
        ),
        (
            vec![[vec![0], frame(SETTINGS, &[2, 0])].concat()],
            Code::SettingsError,
        ),
        (
            vec![[vec![0], frame(SETTINGS, &[6, 1, 6, 1])].concat()],
            Code::SettingsError,
        ),
        (vec![control(&frame(SETTINGS, b""))], Code::FrameUnexpected),
        (vec![control(&frame(DATA, b""))], Code::FrameUnexpected),
        (vec![control(&start(GOAWAY, 1 << 30))], Code::ExcessiveLoad),
        (
            vec![control(&frame(RESERVED, b"").repeat(11_000))],
            Code::ExcessiveLoad,
        ),
        (vec![control(b""), control(b"")], Code::StreamCreationError),
        (vec![vec![0x21, 1], vec![1]], Code::StreamCreationError),
        (vec![vec![2, 0x20, 0x21]], Code::EncoderStreamError),
        (vec![vec![3]], Code::ClosedCriticalStream),
    ];
    for (streams, code) in cases {
        let found = block_on(async {
            let quic = endpoint(tls())
                .connect(gateway.address, "a.example")
                .unwrap()
                .await
                .unwrap();
            let mut open = Vec::new();
            for bytes in &streams {
                let mut stream = quic.open_uni().await.unwrap();
                stream.write_all(bytes).await.unwrap();
                open.extend((code != Code::ClosedCriticalStream).then_some(stream));
            }
            closed(quic.closed().await)
        });
        assert_eq!(
            found,
            ends(code),
            "{:?}",
            &streams[0][..streams[0].len().min(20)]
        );
    }
}

#[test]
fn floods_end_the_connection() {
    let backend = Backend::raw(|mut stream| drop(std::io::copy(&mut stream, &mut std::io::sink())));
    let gateway = gateway(&backend);
    let incomplete = [start(HEADERS, 100_000), vec![0; 99_000]].concat();
    let empty_frames = [request("POST", "/", &[]), frame(DATA, b"").repeat(11_000)].concat();
    let floods = [
        (request("GET", "/", &[]), true),
        (request("GET", "/", &[("Upper", "case")]), false),
        (incomplete, false),
        (empty_frames, false),
    ];
    for (bytes, cancels) in floods {
        let found = block_on(async {
            let client = Client::connect(gateway.address).await;
            let mut open = Vec::new();
            while let Ok((mut sending, receiver)) = client.begin(&bytes).await {
                if bytes.len() < 100 {
                    sending.finish().ok();
                }
                open.extend((!cancels && bytes.len() >= 100).then_some((sending, receiver)));
            }
            closed(client.quic.closed().await)
        });
        assert_eq!(found, ends(Code::ExcessiveLoad));
    }
    assert!(backend.connections() < 300, "{}", backend.connections());
    assert!(
        gateway.has_metric(r#"raftgate_connections_ended_total{reason="enhance_your_calm"} 4"#)
    );
}

#[test]
fn the_window_is_small_until_the_first_body() {
    let gateway = gateway(&Backend::responding(OK));
    let oversized = [start(HEADERS, 1 << 30), vec![0; 2 << 20]].concat();
    block_on(async {
        let client = Client::connect(gateway.address).await;
        let sent_ahead = async || {
            let (mut sending, _receiving) = client.quic.open_bi().await.unwrap();
            sending.write(&oversized).await.unwrap()
        };
        let first = sent_ahead().await;
        assert!(first <= 128 * 1024, "{first}");
        let post = request("POST", "/", &[("content-length", "1")]);
        assert_eq!(
            client.send(&[post, frame(DATA, b"a")].concat()).await,
            Status(200)
        );
        assert_eq!(sent_ahead().await, 1536 * 1024);
    });
}

#[test]
fn slow_headers_end_only_their_stream() {
    let options = ListenerOptions {
        header_read_timeout: Duration::from_secs(1),
        ..https()
    };
    let gateway = serving(bound(options, 1), &Backend::responding(OK));
    block_on(async {
        let client = Client::connect(gateway.address).await;
        let (_sending, mut receiver) = client.begin(&request("GET", "/", &[])[..5]).await.unwrap();
        let running = run_clock();
        assert_eq!(receiver.outcome().await, reset(Code::InternalError));
        drop(running);
        assert_eq!(client.get("/").await, Status(200));
    });
}

#[test]
fn a_body_that_exceeds_its_length_after_the_response_began_is_not_forwarded() {
    let (reporter, received) = std::sync::mpsc::channel();
    let backend = Backend::raw(move |mut stream| {
        let mut bytes = Vec::new();
        read_until(&mut stream, &mut bytes, "\r\n\r\n");
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")
            .unwrap();
        stream.read_to_end(&mut bytes).ok();
        reporter.send(bytes).unwrap();
    });
    let gateway = gateway(&backend);
    block_on(async {
        let client = Client::connect(gateway.address).await;
        let first = [
            request("POST", "/", &[("content-length", "3")]),
            frame(DATA, b"a"),
        ]
        .concat();
        let (mut sending, mut receiver) = client.begin(&first).await.unwrap();
        receiver.next().await.unwrap();
        sending.write_all(&frame(DATA, b"too long")).await.unwrap();
        assert_eq!(receiver.outcome().await, reset(Code::InternalError));
    });
    assert_eq!(received.recv().unwrap(), b"a");
    // A panic of the stream's task would reset it too, but without counting that.
    assert!(gateway.has_metric(r#"raftgate_streams_reset_total{reason="internal_error"} 1"#));
}
