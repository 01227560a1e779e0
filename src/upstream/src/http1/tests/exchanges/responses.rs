//! A table of unusual and malformed responses, each sent whole and byte by byte.

use super::*;

#[test]
fn responses_are_parsed_and_only_clean_connections_are_reused() {
    let chunked =
        |rest: &str| format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{rest}");
    let ok_response = |headers: &str, body: &str| format!("HTTP/1.1 200 OK\r\n{headers}\r\n{body}");
    let long = "x".repeat(300_000);
    // Columns: the response, whether the backend then closes, the expected result, and whether the
    // connection is reused.
    let table: Vec<(String, bool, String, bool)> = [
        // Lengths.
        (
            ok_response("Content-Length: 5\r\n", "hello"),
            false,
            "200 hello",
            REUSED,
        ),
        (
            ok_response("Content-Length: 0\r\n", ""),
            false,
            "200 ",
            REUSED,
        ),
        (
            ok_response("Content-Length: 5\r\nContent-Length: 5\r\n", "hello"),
            false,
            "200 hello",
            REUSED,
        ),
        (
            ok_response("Content-Length: 5, 5\r\n", "hello"),
            false,
            "200 hello",
            REUSED,
        ),
        (
            ok_response("Content-Length: 5\r\nContent-Length: 6\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: 5, 6\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: +5\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: -5\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: 0x5\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: 5 5\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length:\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: 5,\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: 9223372036854775808\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: 18446744073709551621\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Content-Length: 5\r\n", "hell"),
            true,
            "200 hell!",
            NOT_REUSED,
        ),
        // Bytes after the end of the response are discarded.
        (
            ok_response("Content-Length: 5\r\n", "hello!"),
            false,
            "200 hello",
            NOT_REUSED,
        ),
        (
            ok_response(
                "Content-Length: 2\r\n",
                &format!("ok{}", ok_response("Content-Length: 8\r\n", "smuggled")),
            ),
            false,
            "200 ok",
            NOT_REUSED,
        ),
        (
            chunked(&format!("2\r\nok\r\n0\r\n\r\n{OK}")),
            false,
            "200 ok",
            NOT_REUSED,
        ),
        (
            format!("HTTP/1.1 204 No\r\n\r\n{OK}"),
            false,
            "204 ",
            NOT_REUSED,
        ),
        (
            format!("HTTP/1.1 304 No\r\n\r\n{OK}"),
            false,
            "304 ",
            NOT_REUSED,
        ),
        // Responses without a body.
        ("HTTP/1.1 204 No\r\n\r\n".to_owned(), false, "204 ", REUSED),
        (
            "HTTP/1.1 304 No\r\nContent-Length: 5\r\n\r\n".to_owned(),
            false,
            "304 ",
            REUSED,
        ),
        (
            "HTTP/1.1 204 No\r\nContent-Length: 5\r\n\r\n".to_owned(),
            false,
            "204 ",
            NOT_REUSED,
        ),
        (
            "HTTP/1.1 204 No\r\nTransfer-Encoding: chunked\r\n\r\n".to_owned(),
            false,
            "204 ",
            NOT_REUSED,
        ),
        // Chunks.
        (
            chunked("5\r\nhello\r\n0\r\n\r\n"),
            false,
            "200 hello",
            REUSED,
        ),
        (
            chunked("5;a=\"b\" \r\nhello\r\n0;c\r\n\r\n"),
            false,
            "200 hello",
            REUSED,
        ),
        (
            chunked("2\r\nhe\r\n003\r\nllo\r\n000\r\nX-Sum: 7\r\n\r\n"),
            false,
            "200 hello{\"x-sum\": \"7\"}",
            REUSED,
        ),
        (
            chunked("5\r\nhello\r\n0\r\nX-Sum : 7\r\n\r\n"),
            false,
            "200 hello!",
            NOT_REUSED,
        ),
        (
            chunked("5\r\nhello\r\n0\r\nX: 7\n\r\n"),
            false,
            "200 hello!",
            NOT_REUSED,
        ),
        (
            chunked("5\r\nhello\r\n0\r\nX-Sum: 7"),
            true,
            "200 hello!",
            NOT_REUSED,
        ),
        (chunked("5\r\nhello\r\n"), true, "200 hello!", NOT_REUSED),
        (chunked("5\r\nhel"), true, "200 hel!", NOT_REUSED),
        (chunked(""), true, "200 !", NOT_REUSED),
        (
            chunked("5\r\nhelloworld\r\n0\r\n\r\n"),
            false,
            "200 hello!",
            NOT_REUSED,
        ),
        (
            chunked("5\r\nhello\n0\r\n\r\n"),
            false,
            "200 hello!",
            NOT_REUSED,
        ),
        (chunked("5\nhello\r\n0\r\n\r\n"), false, "200 !", NOT_REUSED),
        (
            chunked("5;\nhello\r\n0\r\n\r\n"),
            false,
            "200 !",
            NOT_REUSED,
        ),
        (
            chunked("5;a\rb\r\nhello\r\n0\r\n\r\n"),
            false,
            "200 !",
            NOT_REUSED,
        ),
        (
            chunked("-5\r\nhello\r\n0\r\n\r\n"),
            false,
            "200 !",
            NOT_REUSED,
        ),
        (
            chunked("0x5\r\nhello\r\n0\r\n\r\n"),
            false,
            "200 !",
            NOT_REUSED,
        ),
        (
            chunked(" 5\r\nhello\r\n0\r\n\r\n"),
            false,
            "200 !",
            NOT_REUSED,
        ),
        (
            chunked("\r\n5\r\nhello\r\n0\r\n\r\n"),
            false,
            "200 !",
            NOT_REUSED,
        ),
        (
            chunked("10000000000000005\r\nhello\r\n0\r\n\r\n"),
            false,
            "200 !",
            NOT_REUSED,
        ),
        (
            chunked(&format!("5;{long}\r\nhello\r\n0\r\n\r\n")),
            false,
            "200 !",
            NOT_REUSED,
        ),
        (
            chunked(&format!("5\r\nhello\r\n0\r\nX: {long}\r\n\r\n")),
            false,
            "200 hello!",
            NOT_REUSED,
        ),
        (
            chunked(&format!(
                "5\r\nhello\r\n0\r\n{}\r\n",
                "X: y\r\n".repeat(101)
            )),
            false,
            "200 hello!",
            NOT_REUSED,
        ),
        // Ambiguous framing.
        (
            ok_response(
                "Content-Length: 3\r\nTransfer-Encoding: chunked\r\n",
                "5\r\nhello\r\n0\r\n\r\n",
            ),
            false,
            "200 hello",
            NOT_REUSED,
        ),
        (
            ok_response(
                "Transfer-Encoding: chunked\r\nContent-Length: 15\r\n",
                "5\r\nhello\r\n0\r\n\r\n",
            ),
            false,
            "200 hello",
            NOT_REUSED,
        ),
        (
            ok_response("Transfer-Encoding: gzip, chunked\r\n", "0\r\n\r\n"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Transfer-Encoding: chunked, gzip\r\n", "hello"),
            true,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Transfer-Encoding: chunked, chunked\r\n", "0\r\n\r\n"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response(
                "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
                "0\r\n\r\n",
            ),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Transfer-Encoding: xchunked\r\n", "0\r\n\r\n"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response(
                "Transfer-Encoding: identity\r\nContent-Length: 5\r\n",
                "hello",
            ),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("Transfer-Encoding:\r\nContent-Length: 5\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        // Whitespace before a colon is removed (RFC 9112 §5.1).
        (
            ok_response("Transfer-Encoding : chunked\r\n", "0\r\n\r\n"),
            false,
            "200 ",
            REUSED,
        ),
        (
            ok_response("Content-Length\t: 2\r\n", "ok"),
            false,
            "200 ok",
            REUSED,
        ),
        (
            ok_response("Transfer-Encoding: \u{b}chunked\r\n", "0\r\n\r\n"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n".to_owned(),
            false,
            "protocol",
            NOT_REUSED,
        ),
        // Bodies that end with the connection, and responses that announce a close.
        (ok_response("", "hello"), true, "200 hello", NOT_REUSED),
        (ok_response("", ""), true, "200 ", NOT_REUSED),
        (
            "HTTP/1.0 200 OK\r\n\r\nhello".to_owned(),
            true,
            "200 hello",
            NOT_REUSED,
        ),
        (
            "HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello".to_owned(),
            false,
            "200 hello",
            NOT_REUSED,
        ),
        (
            "HTTP/1.0 200 OK\r\nConnection: keep-alive\r\nContent-Length: 5\r\n\r\nhello"
                .to_owned(),
            false,
            "200 hello",
            REUSED,
        ),
        (
            ok_response("Connection: close\r\nContent-Length: 5\r\n", "hello"),
            false,
            "200 hello",
            NOT_REUSED,
        ),
        (
            ok_response(
                "Connection: x, CLOSE\r\nConnection: keep-alive\r\nContent-Length: 5\r\n",
                "hello",
            ),
            false,
            "200 hello",
            NOT_REUSED,
        ),
        // Interim responses.
        (
            format!("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nLink: a\r\n\r\n{OK}"),
            false,
            "200 ok",
            REUSED,
        ),
        (
            format!("HTTP/1.1 102 Processing\r\nContent-Length: 5\r\n\r\n{OK}"),
            false,
            "200 ok",
            REUSED,
        ),
        (
            "HTTP/1.1 100 Continue\r\nContent-Length: 5\r\n\r\nhelloHTTP/1.1 200 OK\r\n\r\n"
                .to_owned(),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            "HTTP/1.1 100 Continue\r\n\r\n".to_owned(),
            true,
            "terminated",
            NOT_REUSED,
        ),
        // Status lines and headers.
        (String::new(), true, "terminated", NOT_REUSED),
        (
            "HTTP/1.1 200 OK\r\nContent-Le".to_owned(),
            true,
            "protocol",
            NOT_REUSED,
        ),
        ("nonsense\r\n\r\n".to_owned(), false, "protocol", NOT_REUSED),
        (
            "HTTP/2 200 OK\r\n\r\n".to_owned(),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            "HTTP/1.1 2000 OK\r\n\r\n".to_owned(),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            "HTTP/1.1 099 OK\r\n\r\n".to_owned(),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("X: a\r\n folded\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response(" X: a\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("X: a\rb\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response("X: a\0b\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (ok_response("X\r\n", "hello"), false, "protocol", NOT_REUSED),
        (
            ok_response(": a\r\n", "hello"),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response(&"X: y\r\n".repeat(101), ""),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response(&format!("X: {long}\r\n"), ""),
            false,
            "protocol",
            NOT_REUSED,
        ),
        (
            ok_response(
                &format!("Content-Length: 2\r\n{}", "X: y\r\n".repeat(99)),
                "ok",
            ),
            false,
            "200 ok",
            REUSED,
        ),
    ]
    .into_iter()
    .map(|(response, closes, seen, is_reused)| (response, closes, seen.to_owned(), is_reused))
    .chain([(
        ok_response("Content-Length: 300000\r\n", &long),
        false,
        format!("200 {long}"),
        REUSED,
    )])
    .chain([(
        chunked(&format!("493e0\r\n{long}\r\n0\r\n\r\n")),
        false,
        format!("200 {long}"),
        REUSED,
    )])
    .collect();
    assert!(table.len() >= 80, "{} rows", table.len());
    for (response, closes, seen, is_reused) in table {
        for is_byte_by_byte in [false, true] {
            if is_byte_by_byte && response.len() > 1000 {
                continue;
            }
            // When the response is sent byte by byte, extra bytes may arrive after the next request
            // has been sent, in which case they cannot be detected.
            let is_detectable = !is_byte_by_byte
                || is_reused == REUSED
                || !response.contains("HTTP/1.1 200 OK\r\n")
                || closes;
            let script = Script {
                response: response.clone().into_bytes(),
                is_byte_by_byte,
                closes,
            };
            if is_detectable || seen == "protocol" || seen.ends_with('!') {
                let found = run(&Method::GET, None, script);
                assert_eq!(
                    found,
                    (seen.clone(), is_reused),
                    "{response:.200} byte by byte: {is_byte_by_byte}"
                );
            }
        }
    }
}
