//! What is malformed, ambiguous or hostile over HTTP/2, and what becomes of it (RFC 9113). The verdict is what the backend got, byte by byte,
//! with another's request before and after on the same connection.

use std::io::Read;
use std::time::Duration;

use super::frames::{
    CONTINUATION, DATA, END, END_HEADERS, HEADERS, Outcome, PADDED, PING, PREFACE, PRIORITISED,
    PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE, Wire, block, frame, get, head,
    string,
};
use super::gateway::{Backend, Gateway, OK, wait_for};
use crate::proxy::ListenerOptions;
use Outcome::{GoAway, Nothing, Reset, Status};

/// How often a case is run at most whose GOAWAY is lost.
const GOAWAY_TRIES: u32 = 5;
const PROTOCOL_ERROR: u32 = 1;
const FLOW_CONTROL_ERROR: u32 = 3;
const STREAM_CLOSED: u32 = 5;
const FRAME_SIZE_ERROR: u32 = 6;
const COMPRESSION_ERROR: u32 = 9;
const ENHANCE_YOUR_CALM: u32 = 11;

/// The stream of the input. Stream 1 was another's, 1001 will be.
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

/// A GET with these fields after its own.
fn with<'a>(more: &[(&'a str, &'a str)]) -> Vec<u8> {
    head(STREAM, true, &[&BASE, more].concat())
}

/// A GET with one of its own fields changed, or left out.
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

/// A POST with these fields, and DATA of `body` in one frame.
fn post(more: &[(&str, &str)], body: &str) -> Vec<u8> {
    [begin(more), frame(DATA, END, STREAM, body.as_bytes())].concat()
}

fn begin(more: &[(&str, &str)]) -> Vec<u8> {
    let fields: Fields<'_> = [&[(":method", "POST")], &BASE[1..], more].concat();
    head(STREAM, false, &fields)
}

/// A frame, and after it a GET that is as it should be.
fn then_get(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [frame(kind, flags, stream, payload), get(STREAM, "/case")].concat()
}

/// A block of raw bytes after the fields of a GET.
fn raw_block(rest: &[u8]) -> Vec<u8> {
    frame(
        HEADERS,
        END_HEADERS | END,
        STREAM,
        &[&block(&BASE), rest].concat(),
    )
}

/// The end of a request as a block in several frames.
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

/// Name, bytes, what becomes of the stream.
type Case = (&'static str, Vec<u8>, Outcome);

fn heads() -> Vec<Case> {
    vec![
        ("as it should be", with(&[]), Status(200)),
        (
            ":method missing",
            but(":method", None),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":method empty",
            but(":method", Some("")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":method with a space",
            but(":method", Some("GET /x")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":method in lower case",
            but(":method", Some("get")),
            Status(501),
        ),
        (":method TRACE", but(":method", Some("TRACE")), Status(200)),
        (
            ":scheme missing",
            but(":scheme", None),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":scheme odd",
            but(":scheme", Some("ht tp")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":scheme https in clear text",
            but(":scheme", Some("https")),
            Status(200),
        ),
        (
            ":scheme of another protocol",
            but(":scheme", Some("ftp")),
            Status(400),
        ),
        (":path missing", but(":path", None), Reset(PROTOCOL_ERROR)),
        (":path empty", but(":path", Some("")), Reset(PROTOCOL_ERROR)),
        (
            ":path without slash",
            but(":path", Some("case")),
            Reset(PROTOCOL_ERROR),
        ),
        (":path * with GET", but(":path", Some("*")), Status(400)),
        (
            ":path with a space",
            but(":path", Some("/a b")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":path with HTTP/1.1",
            but(":path", Some("/ HTTP/1.1\r\nHost: x\r\n\r\nGET /smuggled")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":path with LF",
            but(":path", Some("/a\nb")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":path with a fragment",
            but(":path", Some("/case#x")),
            Status(400),
        ),
        (
            ":path with an empty fragment",
            but(":path", Some("/case#")),
            Status(400),
        ),
        (
            ":path with a fragment after a query",
            but(":path", Some("/case?a=b#x")),
            Status(400),
        ),
        (
            ":path of a query alone",
            but(":path", Some("?q")),
            Status(400),
        ),
        (
            ":path absolute",
            but(":path", Some("http://b.example/x")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":path with an escaped slash",
            but(":path", Some("/a%2fb")),
            Status(400),
        ),
        (
            ":path with an escaped NUL",
            but(":path", Some("/a%00b")),
            Status(400),
        ),
        (":authority missing", but(":authority", None), Status(400)),
        (
            ":authority empty",
            but(":authority", Some("")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":authority with userinfo",
            but(":authority", Some("u@a.example")),
            Status(400),
        ),
        (
            ":authority with a path",
            but(":authority", Some("a.example/x")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":authority of two hosts",
            but(":authority", Some("a.example, b.example")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":authority with CR LF",
            but(":authority", Some("a.example\r\nX: y")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":authority with an odd port",
            but(":authority", Some("a.example:99999")),
            Status(400),
        ),
        (
            ":authority and the same Host",
            with(&[("host", "a.example")]),
            Status(200),
        ),
        (
            ":authority and another Host",
            with(&[("host", "b.example")]),
            Status(400),
        ),
        (
            "two Host",
            with(&[("host", "a.example"), ("host", "a.example")]),
            Status(400),
        ),
        ("two :path", with(&[(":path", "/x")]), Reset(PROTOCOL_ERROR)),
        (
            "two :method",
            head(STREAM, true, &[&[(":method", "GET")], &BASE[..]].concat()),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "two :authority",
            head(STREAM, true, &[&[(":authority", "b")], &BASE[..]].concat()),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "two :scheme",
            head(STREAM, true, &[&[(":scheme", "http")], &BASE[..]].concat()),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "unknown pseudo field",
            head(STREAM, true, &[&[(":x", "y")], &BASE[..]].concat()),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":status in a request",
            head(STREAM, true, &[&[(":status", "200")], &BASE[..]].concat()),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "pseudo after regular",
            head(STREAM, true, &[&[("x", "y")], &BASE[..]].concat()),
            Reset(PROTOCOL_ERROR),
        ),
        ("CONNECT", head(STREAM, true, &CONNECT), Status(405)),
        // Of the whole connection nothing else is said (RFC 9113 8.1.1).
        (
            "CONNECT with a length",
            head(
                STREAM,
                false,
                &[&CONNECT[..], &[("content-length", "5")]].concat(),
            ),
            Status(405),
        ),
        (
            "CONNECT to a WebSocket with a length",
            head(
                STREAM,
                false,
                &[&WEBSOCKET[..], &[("content-length", "5")]].concat(),
            ),
            Status(400),
        ),
        (
            "CONNECT with :path",
            but(":method", Some("CONNECT")),
            Reset(PROTOCOL_ERROR),
        ),
        (
            ":protocol without CONNECT",
            head(STREAM, true, &[&[(":protocol", "x")], &BASE[..]].concat()),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "upper case",
            with(&[("X-Upper", "1")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "connection",
            with(&[("connection", "close")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "keep-alive",
            with(&[("keep-alive", "1")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "proxy-connection",
            with(&[("proxy-connection", "close")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "transfer-encoding",
            with(&[("transfer-encoding", "chunked")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "upgrade",
            with(&[("upgrade", "h2c")]),
            Reset(PROTOCOL_ERROR),
        ),
        ("te: gzip", with(&[("te", "gzip")]), Reset(PROTOCOL_ERROR)),
        ("te: trailers", with(&[("te", "trailers")]), Status(200)),
        (
            "CR LF in a value",
            with(&[("x", "a\r\nHost: b")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "LF in a value",
            with(&[("x", "a\nb")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "CR in a value",
            with(&[("x", "a\rb")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "NUL in a value",
            with(&[("x", "a\0b")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "quotation mark in a name",
            with(&[("x\"y", "1")]),
            Status(400),
        ),
        (
            "CR LF in a name",
            with(&[("x\r\ny", "1")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "space in a name",
            with(&[("x y", "1")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "colon in a name",
            with(&[("x:y", "1")]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "NUL in a name",
            with(&[("x\0", "1")]),
            Reset(PROTOCOL_ERROR),
        ),
        ("space before a value", with(&[("x", " a")]), Status(400)),
        ("tab after a value", with(&[("x", "a\t")]), Status(400)),
        ("100 fields", with(&[("x", "y"); 100]), Status(200)),
        ("101 fields", with(&[("x", "y"); 101]), Status(431)),
        ("1,500 fields", with(&[("x", "y"); 1500]), Status(431)),
        (
            "a cookie in 150 pieces",
            with(&[("cookie", "a=b"); 150]),
            Status(200),
        ),
        ("empty name", with(&[("", "1")]), Reset(PROTOCOL_ERROR)),
    ]
}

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
            Status(400),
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

fn frames() -> Vec<Case> {
    let max = 0x7fff_ffff_u32.to_be_bytes();
    let zero = [0; 4];
    let half = block(&BASE);
    let (first, rest) = half.split_at(half.len() / 2);
    vec![
        (
            "DATA on an idle stream",
            frame(DATA, END, STREAM, b"x"),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "DATA on stream 0",
            then_get(DATA, END, 0, b"x"),
            GoAway(PROTOCOL_ERROR),
        ),
        // An empty one is no less a frame of a stream that nobody opened.
        (
            "empty DATA on an idle stream",
            frame(DATA, 0, STREAM, b""),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "empty DATA with END_STREAM on an idle stream",
            frame(DATA, END, STREAM, b""),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "empty DATA before HEADERS",
            then_get(DATA, 0, STREAM, b""),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "empty DATA on a stream far ahead",
            then_get(DATA, 0, 999, b""),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "empty DATA on stream 0",
            then_get(DATA, 0, 0, b""),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "empty DATA on a stream of the server's",
            then_get(DATA, 0, 2, b""),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "padding alone on an idle stream",
            frame(DATA, PADDED, STREAM, &[2, 0, 0]),
            GoAway(PROTOCOL_ERROR),
        ),
        // It answers RST_STREAM, for the stream may have been closed by itself (RFC 9113 5.1).
        (
            "DATA on a closed stream",
            then_get(DATA, END, 1, b"x"),
            Status(200),
        ),
        (
            "HEADERS on a closed stream",
            get(1, "/case"),
            GoAway(STREAM_CLOSED),
        ),
        (
            "HEADERS on stream 0",
            get(0, "/case"),
            GoAway(PROTOCOL_ERROR),
        ),
        ("even stream", get(4, "/case"), GoAway(PROTOCOL_ERROR)),
        (
            "padding over the length",
            frame(DATA, PADDED | END, 1, &[9, 1]),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "padding in HEADERS over the length",
            frame(
                HEADERS,
                PADDED | END | END_HEADERS,
                STREAM,
                &[&[255][..], &half].concat(),
            ),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "padding as it should be",
            frame(
                HEADERS,
                PADDED | END | END_HEADERS,
                STREAM,
                &[&[2][..], &half, &[0, 0]].concat(),
            ),
            Status(200),
        ),
        (
            "WINDOW_UPDATE 0 of the connection",
            then_get(WINDOW_UPDATE, 0, 0, &zero),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "WINDOW_UPDATE over the connection's",
            then_get(WINDOW_UPDATE, 0, 0, &max),
            GoAway(FLOW_CONTROL_ERROR),
        ),
        (
            "WINDOW_UPDATE 0 of a stream",
            [begin(&[]), frame(WINDOW_UPDATE, 0, STREAM, &zero)].concat(),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "WINDOW_UPDATE over a stream's",
            [begin(&[]), frame(WINDOW_UPDATE, 0, STREAM, &max)].concat(),
            Reset(FLOW_CONTROL_ERROR),
        ),
        (
            "WINDOW_UPDATE on an idle stream",
            frame(WINDOW_UPDATE, 0, STREAM, &[0, 0, 0, 1]),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "WINDOW_UPDATE of 3 bytes",
            then_get(WINDOW_UPDATE, 0, 0, &[0; 3]),
            GoAway(FRAME_SIZE_ERROR),
        ),
        (
            "SETTINGS of 5 bytes",
            then_get(SETTINGS, 0, 0, &[0; 5]),
            GoAway(FRAME_SIZE_ERROR),
        ),
        (
            "SETTINGS on a stream",
            then_get(SETTINGS, 0, 1, &[]),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "SETTINGS with a window over 2^31-1",
            then_get(SETTINGS, 0, 0, &setting(4, 0x8000_0000)),
            GoAway(FLOW_CONTROL_ERROR),
        ),
        (
            "SETTINGS with a frame size too small",
            then_get(SETTINGS, 0, 0, &setting(5, 1)),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "SETTINGS with push of 2",
            then_get(SETTINGS, 0, 0, &setting(2, 2)),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "SETTINGS of no meaning",
            then_get(SETTINGS, 0, 0, &setting(0x99, 7)),
            Status(200),
        ),
        (
            "SETTINGS ack with a payload",
            then_get(SETTINGS, END, 0, &setting(4, 1)),
            GoAway(FRAME_SIZE_ERROR),
        ),
        (
            "PING of 7 bytes",
            then_get(PING, 0, 0, &[0; 7]),
            GoAway(FRAME_SIZE_ERROR),
        ),
        (
            "PING on a stream",
            then_get(PING, 0, 1, &[0; 8]),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "PUSH_PROMISE",
            then_get(
                PUSH_PROMISE,
                END_HEADERS,
                1,
                &[&[0, 0, 0, 2][..], &half].concat(),
            ),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "CONTINUATION alone",
            then_get(CONTINUATION, END_HEADERS, STREAM, &half),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "CONTINUATION as it should be",
            [
                frame(HEADERS, END, STREAM, first),
                frame(CONTINUATION, END_HEADERS, STREAM, rest),
            ]
            .concat(),
            Status(200),
        ),
        (
            "a frame within a block",
            [
                frame(HEADERS, END, STREAM, first),
                frame(PING, 0, 0, &[0; 8]),
                frame(CONTINUATION, END_HEADERS, STREAM, rest),
            ]
            .concat(),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "CONTINUATION of another stream",
            [
                frame(HEADERS, END, STREAM, first),
                frame(CONTINUATION, END_HEADERS, 5, rest),
            ]
            .concat(),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "a frame over the largest size",
            then_get(DATA, 0, 1, &[0; 16_385]),
            GoAway(FRAME_SIZE_ERROR),
        ),
        (
            "PRIORITY of 4 bytes",
            then_get(PRIORITY, 0, STREAM, &[0; 4]),
            GoAway(FRAME_SIZE_ERROR),
        ),
        (
            "PRIORITY on itself",
            then_get(PRIORITY, 0, STREAM, &[0, 0, 0, 3, 0]),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "HEADERS that depend on themselves",
            frame(
                HEADERS,
                PRIORITISED | END | END_HEADERS,
                STREAM,
                &[&[0, 0, 0, 3, 0][..], &half].concat(),
            ),
            Reset(PROTOCOL_ERROR),
        ),
        (
            "a frame of no known type",
            then_get(0x77, 0xff, 0, b"whatever"),
            Status(200),
        ),
        (
            "RST_STREAM on an idle stream",
            frame(RST_STREAM, 0, STREAM, &[0; 4]),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "RST_STREAM on stream 0",
            then_get(RST_STREAM, 0, 0, &[0; 4]),
            GoAway(PROTOCOL_ERROR),
        ),
        (
            "RST_STREAM of 3 bytes",
            then_get(RST_STREAM, 0, 1, &[0; 3]),
            GoAway(FRAME_SIZE_ERROR),
        ),
        (
            "the preface twice",
            [PREFACE, &get(STREAM, "/case")[..]].concat(),
            GoAway(FRAME_SIZE_ERROR),
        ),
    ]
}

/// What the backend got, as far as it is whole.
fn whole(backend: &Backend) -> Vec<String> {
    backend
        .seen()
        .into_iter()
        .filter(|seen| seen.is_whole)
        .map(|seen| seen.bytes)
        .collect()
}

/// What is wrong with a case.
struct Wrong {
    text: String,
    /// The connection ended, nothing reached a backend, and only the GOAWAY that was to say so did not come.
    is_goaway_lost: bool,
}

/// Runs one case; gives what is wrong.
fn run(case: &Case) -> Option<Wrong> {
    let (name, bytes, expected) = case;
    let backend = Backend::answering(OK);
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
    // An endpoint may treat an error of a stream as one of the connection (RFC 9113 5.4.1), and h2 does where a field is no field at all. h2
    // also says PROTOCOL_ERROR for most errors that have a code of their own.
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
        "{name}: {found:?}, not {expected:?}; after: {after:?}; victims {of_victim:?} others {others:?}"
    );
    Some(Wrong {
        text,
        is_goaway_lost,
    })
}

/// Runs a case again where the connection ended and its GOAWAY did not come: that is best effort (RFC 9113 5.4.1). What the gateway had not read
/// when it closed makes the kernel reset the connection, and a reset may overtake the frame. One that is never sent never comes.
fn surely(case: &Case) -> Option<String> {
    let mut wrong = run(case)?;
    for _ in 1..GOAWAY_TRIES {
        if !wrong.is_goaway_lost {
            break;
        }
        wrong = run(case)?;
    }
    Some(wrong.text)
}

fn judge(cases: &[Case]) {
    let wrong: Vec<String> = cases.iter().filter_map(surely).collect();
    assert!(
        wrong.is_empty(),
        "{} of {}:\n{}",
        wrong.len(),
        cases.len(),
        wrong.join("\n")
    );
}

#[test]
fn heads_mean_one_request_or_none() {
    judge(&heads());
}

#[test]
fn bodies_are_as_long_as_they_say() {
    judge(&bodies());
}

#[test]
fn blocks_are_read_as_hpack_says() {
    judge(&compression());
}

#[test]
pub(super) fn frames_stand_where_they_may() {
    judge(&frames());
}

#[test]
fn trailers_over_a_bound_are_counted() {
    let backend = Backend::answering(OK);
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
fn a_body_that_is_reset_is_not_made_whole_whatever_the_reason() {
    for (code, length) in [(0, None), (0, Some("5")), (1, None), (7, None), (8, None)] {
        let (told, gets) = std::sync::mpsc::channel();
        let backend = Backend::raw(move |mut stream| {
            let mut bytes = Vec::new();
            let _ = stream.read_to_end(&mut bytes);
            told.send(String::from_utf8_lossy(&bytes).into_owned())
                .unwrap();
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
        wait_for("the backend", || backend.connections() == 1);
        std::thread::sleep(Duration::from_millis(20));
        wire.send(&frame(RST_STREAM, 0, STREAM, &[0, 0, 0, code]));
        let got = gets.recv_timeout(Duration::from_secs(10)).unwrap();
        assert!(
            got.contains("abc") && !got.contains("\r\n0\r\n"),
            "{code} {length:?}: {got}"
        );
    }
}

#[test]
fn empty_frames_of_bodies_cost_a_connection_nothing() {
    let backend = Backend::answering(OK);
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
fn a_block_that_trickles_is_cut() {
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
        let backend = Backend::answering(OK);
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
        wait_for("the end of the connection", || ended() == 1);
        assert_eq!(wire.outcome(STREAM), Nothing);
    }
}
