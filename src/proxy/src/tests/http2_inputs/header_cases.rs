//! Cases with unusual and malformed request headers.

use super::*;

pub(super) fn heads() -> Vec<Case> {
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
        // Only the stream is affected, not the connection (RFC 9113 §8.1.1).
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
            Reset(PROTOCOL_ERROR),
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
