//! Cases with misplaced and malformed frames.

use super::*;

pub(super) fn frames() -> Vec<Case> {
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
        // An empty frame on an idle stream is an error too.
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
        // The gateway only sends RST_STREAM, because it may have closed the stream itself (RFC 9113
        // 5.1).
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
