//! Tests malformed, ambiguous and hostile HTTP/2 input (RFC 9113). Each case checks the exact bytes
//! that the backend receives, with an unrelated request before and after it on the same connection.

mod frame_cases;
mod header_cases;
mod over_http3;

use std::io::Read;
use std::time::Duration;

use super::frames::{
    CONTINUATION, DATA, END, END_HEADERS, HEADERS, Outcome, PADDED, PING, PREFACE, PRIORITISED,
    PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE, Wire, block, frame, get, head,
    string,
};
use super::gateway::{Backend, Gateway, OK};
use crate::ListenerOptions;
use crate::tests::clock::pass_until;
use Outcome::{GoAway, Nothing, Reset, Status};

/// The maximum number of times a case is run if its GOAWAY is lost.
const GOAWAY_TRIES: u32 = 5;
const PROTOCOL_ERROR: u32 = 1;
const FLOW_CONTROL_ERROR: u32 = 3;
const STREAM_CLOSED: u32 = 5;
const FRAME_SIZE_ERROR: u32 = 6;
const COMPRESSION_ERROR: u32 = 9;
const ENHANCE_YOUR_CALM: u32 = 11;

/// The stream that carries the input under test. Streams 1 and 1001 carry the unrelated requests.
const STREAM: u32 = 3;

type Fields<'a> = Vec<(&'a str, &'a str)>;

const BASE: [(&str, &str); 4] = [
    (":method", "GET"),
    (":scheme", "http"),
    (":path", "/case"),
    (":authority", "a.example"),
];

const CONNECT: [(&str, &str); 2] = [(":method", "CONNECT"), (":authority", "a.example:80")];
const WEBSOCKET: [(&str, &str); 5] = [
    (":method", "CONNECT"),
    (":protocol", "websocket"),
    (":scheme", "http"),
    (":path", "/case"),
    (":authority", "a.example"),
];

/// Encodes a GET with additional headers.
fn with<'a>(more: &[(&'a str, &'a str)]) -> Vec<u8> {
    head(STREAM, true, &[&BASE, more].concat())
}

/// Encodes a GET with one pseudo-header changed or omitted.
fn but(name: &str, value: Option<&str>) -> Vec<u8> {
    let fields: Fields<'_> = BASE
        .into_iter()
        .filter_map(|(n, v)| {
            if n == name {
                value.map(|value| (n, value))
            } else {
                Some((n, v))
            }
        })
        .collect();
    head(STREAM, true, &fields)
}

/// Encodes a POST with additional headers, and `body` in one DATA frame.
fn post(more: &[(&str, &str)], body: &str) -> Vec<u8> {
    [begin(more), frame(DATA, END, STREAM, body.as_bytes())].concat()
}

fn begin(more: &[(&str, &str)]) -> Vec<u8> {
    let fields: Fields<'_> = [&[(":method", "POST")], &BASE[1..], more].concat();
    head(STREAM, false, &fields)
}

/// Encodes a frame followed by a valid GET.
fn then_get(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [frame(kind, flags, stream, payload), get(STREAM, "/case")].concat()
}

/// Encodes a GET with raw bytes appended to its header block.
fn raw_block(rest: &[u8]) -> Vec<u8> {
    frame(
        HEADERS,
        END_HEADERS | END,
        STREAM,
        &[&block(&BASE), rest].concat(),
    )
}

/// Encodes a header block that ends the stream, split over several frames.
fn in_pieces(block: &[u8]) -> Vec<u8> {
    let mut pieces = block.chunks(16_000);
    let mut bytes = frame(HEADERS, END, STREAM, pieces.next().unwrap());
    pieces.for_each(|piece| bytes.extend(frame(CONTINUATION, 0, STREAM, piece)));
    bytes.extend(frame(CONTINUATION, END_HEADERS, STREAM, &[]));
    bytes
}

fn setting(id: u16, value: u32) -> Vec<u8> {
    [&id.to_be_bytes()[..], &value.to_be_bytes()[..]].concat()
}

/// A case: its name, the bytes to send, and the expected outcome of the stream.
type Case = (&'static str, Vec<u8>, Outcome);

fn bodies() -> Vec<Case> {
    let length = |value| [("content-length", value)];
    let trailers = |fields: &[(&str, &str)]| {
        [
            begin(&[]),
            frame(DATA, 0, STREAM, b"abc"),
            frame(HEADERS, END_HEADERS | END, STREAM, &block(fields)),
        ]
        .concat()
    };
    vec![
        (
            "length as it should be",
            post(&length("3"), "abc"),
            Status(200),
        ),
        (
            "fewer bytes than the length",
            post(&length("5"), "abc"),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "more bytes than the length",
            post(&length("2"), "abc"),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "a request behind the length",
            post(&length("0"), "GET /smuggled HTTP/1.1\r\n\r\n"),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "length with END_STREAM",
            with(&length("3")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "length of nothing with END_STREAM",
            with(&length("")),
            Status(400),
        ),
        ("length 0 with END_STREAM", with(&length("0")), Status(200)),
        (
            "two lengths that differ",
            post(&[("content-length", "3"), ("content-length", "4")], "abc"),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "length is no number",
            post(&length("x"), "abc"),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "length with a sign",
            post(&length("+3"), "abc"),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "length as a list",
            post(&length("3, 3"), "abc"),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "length over 64 bits",
            post(&length("18446744073709551619"), "abc"),
            Reset(PROTOCOL_ERROR),
        ),
        ("no length", post(&[], "abc"), Status(200)),
        ("trailers", trailers(&[("x", "1")]), Status(200)),
        (
            "trailers with a pseudo field",
            trailers(&[(":path", "/x")]),
            Status(400),
        ),
        (
            "trailers with a pseudo field after another",
            trailers(&[("x", "1"), (":status", "200")]),
            Reset(PROTOCOL_ERROR),
        ),
        ("100 trailers", trailers(&[("x", "1"); 100]), Status(200)),
        ("101 trailers", trailers(&[("x", "1"); 101]), Status(400)),
        (
            "trailers over the bound",
            [
                begin(&[]),
                in_pieces(&block(&[("x", "y".repeat(1000).as_str()); 64])),
            ]
            .concat(),
            Status(400),
        ),
        (
            "trailers far over the bound",
            [
                begin(&[]),
                in_pieces(&block(&[("x", "y".repeat(2100).as_str()); 64])),
            ]
            .concat(),
            Status(400),
        ),
        (
            "trailers with a space before a value",
            trailers(&[("x", " 1")]),
            Status(400),
        ),
        (
            "trailers with a quotation mark in a name",
            trailers(&[("x\"y", "1")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "trailers with a length",
            trailers(&[("content-length", "9")]),
            Status(200),
        ),
        (
            "HEADERS in the middle without END_STREAM",
            [
                begin(&[]),
                frame(HEADERS, END_HEADERS, STREAM, &block(&[("x", "1")])),
                frame(DATA, END, STREAM, b"a"),
            ]
            .concat(),
            Reset(PROTOCOL_ERROR),
        ),
    ]
}

fn compression() -> Vec<Case> {
    let mut bomb = vec![0x40];
    string(&mut bomb, "x");
    string(&mut bomb, &"y".repeat(4000));
    bomb.extend(std::iter::repeat_n(0xbe, 8000));
    vec![
        ("index 0", raw_block(&[0x80]), GoAway(COMPRESSION_ERROR)),
        (
            "index past the table",
            raw_block(&[0xff, 0x7f]),
            GoAway(COMPRESSION_ERROR),
        ),
        (
            "integer without end",
            raw_block(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x0f]),
            GoAway(COMPRESSION_ERROR),
        ),
        (
            "table larger than allowed",
            raw_block(&[0x3f, 0xe1, 0xff, 0x03]),
            GoAway(COMPRESSION_ERROR),
        ),
        (
            "string past the block",
            raw_block(&[0x00, 0x7e, b'x']),
            GoAway(COMPRESSION_ERROR),
        ),
        (
            "Huffman's code with the end in it",
            raw_block(&[0x00, 0x01, b'x', 0x84, 0xff, 0xff, 0xff, 0xff]),
            GoAway(COMPRESSION_ERROR),
        ),
        (
            "bomb of references",
            raw_block(&bomb),
            GoAway(ENHANCE_YOUR_CALM),
        ),
    ]
}

/// Returns the complete requests that the backend received.
fn whole(backend: &Backend) -> Vec<String> {
    backend
        .seen()
        .into_iter()
        .filter(|seen| seen.is_whole)
        .map(|seen| seen.bytes)
        .collect()
}

/// The failure of a case.
struct Failure {
    text: String,
    /// True if the connection ended correctly and only its GOAWAY is missing.
    is_goaway_lost: bool,
}

/// Runs one case and returns its failure, if any.
fn run(case: &Case) -> Option<Failure> {
    let (name, bytes, expected) = case;
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    wire.send(&get(1, "/victim"));
    let before = wire.outcome(1);
    wire.send(bytes);
    let found = wire.outcome(STREAM);
    wire.send(&get(1001, "/victim"));
    let after = wire.outcome(1001);
    let (mut of_victim, others): (Vec<_>, Vec<_>) = whole(&backend)
        .into_iter()
        .partition(|bytes| bytes.starts_with("GET /victim "));
    // A peer may treat a stream error as a connection error (RFC 9113 §5.4.1), and h2 does so for
    // invalid headers. h2 also reports PROTOCOL_ERROR for most errors that have their own code.
    let is_expected = match (expected, found) {
        (Reset(PROTOCOL_ERROR), GoAway(PROTOCOL_ERROR)) | (GoAway(_), GoAway(PROTOCOL_ERROR)) => {
            true
        }
        _ => found == *expected,
    };
    let lives = matches!(found, Status(_) | Reset(_));
    let count = of_victim.len();
    of_victim.dedup();
    let is_rest_fine = before == Status(200)
        && (after == Status(200)) == lives
        && (count, of_victim.len()) == (1 + usize::from(lives), 1)
        && others.len() == usize::from(*expected == Status(200))
        && others.iter().all(|bytes| {
            bytes.contains(" /case HTTP/1.1\r\n") && bytes.matches("HTTP/1.1").count() == 1
        });
    if is_expected && is_rest_fine {
        return None;
    }
    let is_goaway_lost = is_rest_fine && found == Nothing && matches!(expected, GoAway(_));
    let text = format!(
        "{name}: {found:?}, not {expected:?}; after: {after:?}; victims {of_victim:?} others \
         {others:?}"
    );
    Some(Failure {
        text,
        is_goaway_lost,
    })
}

/// Runs a case, and repeats it if only the GOAWAY is missing, because GOAWAY delivery is best
/// effort (RFC 9113 §5.4.1). Closing a socket with unread input causes a TCP reset, which may
/// overtake the frame. If the gateway never sends the GOAWAY, every run still fails.
fn run_with_retries(case: &Case) -> Option<String> {
    let mut wrong = run(case)?;
    for _ in 1..GOAWAY_TRIES {
        if !wrong.is_goaway_lost {
            break;
        }
        wrong = run(case)?;
    }
    Some(wrong.text)
}

fn check_all(cases: &[Case]) {
    let wrong: Vec<String> = cases.iter().filter_map(run_with_retries).collect();
    assert!(
        wrong.is_empty(),
        "{} of {}:\n{}",
        wrong.len(),
        cases.len(),
        wrong.join("\n")
    );
}

#[test]
fn request_headers_are_unambiguous_or_refused() {
    check_all(&header_cases::heads());
}

#[test]
fn bodies_must_match_their_declared_length() {
    check_all(&bodies());
}

#[test]
fn invalid_hpack_blocks_end_the_connection() {
    check_all(&compression());
}

#[test]
pub(super) fn misplaced_and_malformed_frames_are_refused() {
    check_all(&frame_cases::frames());
}

#[test]
fn trailers_over_a_bound_are_counted() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    wire.send(
        &[
            begin(&[]),
            frame(
                HEADERS,
                END_HEADERS | END,
                STREAM,
                &block(&[("x", "1"); 101]),
            ),
        ]
        .concat(),
    );
    assert_eq!(wire.outcome(STREAM), Status(400));
    assert_eq!(
        gateway
            .metrics
            .requests_refused
            .with_label_values(&["trailers"])
            .get(),
        1
    );
}

#[test]
fn a_reset_body_is_never_completed() {
    const CLOSED: char = '\0';
    for (code, length) in [(0, None), (0, Some("5")), (1, None), (7, None), (8, None)] {
        let (reporter, gets) = std::sync::mpsc::channel();
        let backend = Backend::raw(move |stream| {
            for byte in std::io::BufReader::new(stream)
                .bytes()
                .map_while(Result::ok)
            {
                reporter.send(char::from(byte)).unwrap();
            }
            reporter.send(CLOSED).unwrap();
        });
        let gateway = Gateway::to(&backend);
        let mut wire = Wire::open(gateway.address);
        wire.send(
            &[
                begin(&length.map_or(vec![], |length| vec![("content-length", length)])),
                frame(DATA, 0, STREAM, b"abc"),
            ]
            .concat(),
        );
        let mut got = String::new();
        let next = || gets.recv_timeout(Duration::from_secs(10)).unwrap();
        while !got
            .split_once("\r\n\r\n")
            .is_some_and(|(_, body)| body.contains("abc"))
        {
            got.push(next());
        }
        wire.send(&frame(RST_STREAM, 0, STREAM, &[0, 0, 0, code]));
        while !got.ends_with(CLOSED) {
            got.push(next());
        }
        assert!(!got.contains("\r\n0\r\n"), "{code} {length:?}: {got}");
    }
}

#[test]
fn empty_frames_of_bodies_cost_a_connection_nothing() {
    let backend = Backend::responding(OK);
    let gateway = Gateway::to(&backend);
    let mut wire = Wire::open(gateway.address);
    for stream in (1..).step_by(2).take(150) {
        let fields: Fields<'_> = [&[(":method", "POST")], &BASE[1..]].concat();
        let empty = frame(DATA, 0, stream, b"");
        wire.send(
            &[
                head(stream, false, &fields),
                empty.clone(),
                frame(DATA, 0, stream, b"x"),
                empty,
                frame(DATA, END, stream, b""),
            ]
            .concat(),
        );
        assert_eq!(wire.outcome(stream), Status(200), "{stream}");
    }
    assert!(
        backend
            .seen()
            .iter()
            .all(|seen| seen.is_whole && seen.bytes.contains("\r\n1\r\nx\r\n0\r\n"))
    );
}

#[test]
fn a_slow_header_block_times_out() {
    let begun = block(&BASE);
    let whole = frame(HEADERS, END_HEADERS | END, STREAM, &begun);
    for bytes in [
        &whole[..9],
        &whole[..20],
        &frame(HEADERS, END, STREAM, &begun),
    ] {
        let options = ListenerOptions {
            header_read_timeout: Duration::from_millis(300),
            ..ListenerOptions::default()
        };
        let backend = Backend::responding(OK);
        let gateway = Gateway::with(options, &backend);
        let mut wire = Wire::open(gateway.address);
        wire.send(&get(1, "/victim"));
        assert_eq!(wire.outcome(1), Status(200));
        wire.send(bytes);
        let ended = || {
            gateway
                .metrics
                .connections_ended
                .with_label_values(&["header_read_timeout"])
                .get()
        };
        pass_until("the end of the connection", || ended() == 1);
        assert_eq!(wire.outcome(STREAM), Nothing);
    }
}
