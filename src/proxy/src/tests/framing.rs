//! Tests malformed, ambiguous and unusual HTTP/1.1 requests. The cases are in `framing.script`:
//!
//! ```text
//! # reason for the case
//! bytes to send
//! ---
//! STATUS [STATUS ...] [WORD]
//! bytes that the backend receives
//! ```
//!
//! Lines of bytes are joined without their line ends. `\r`, `\n`, `\t`, `\0`, `\\` and `\xHH` are
//! escapes, and `{TEXT*COUNT}` repeats a text. The backend's bytes omit the headers that the
//! gateway adds to every request.
//!
//! The statuses are those of the responses. `WORD` is the metric label of a refusal, `exchange` if
//! a correctly framed request was refused, or `close` if the connection ends after the response.
//!
//! Empty lines separate the cases. Each case runs alone, byte by byte, and between two valid
//! requests in one write. The first of those must always succeed and reach the backend, and the
//! second only if the connection stays open. The bytes that the backend receives decide the result.
//! If `RAFTGATE_REWRITE_SCRIPTS` is set, the actual results are written into the script, so that
//! the diff can be reviewed.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::gateway::{Backend, Gateway, field, status};
use super::secure::is_over_tls;
use crate::ListenerOptions;

const REWRITE_VARIABLE: &str = "RAFTGATE_REWRITE_SCRIPTS";
const SCRIPT: &str = include_str!("framing.script");
const BEFORE: &[u8] = b"GET /before HTTP/1.1\r\nHost: before\r\n\r\n";
const AFTER: &[u8] = b"GET /after HTTP/1.1\r\nHost: after\r\n\r\n";
/// The timeout for an expected response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Inputs longer than this may be read in several pieces, so part of the body may be forwarded
/// before an error is found.
const PIECE_BYTES_MAX: usize = 4096;
/// Inputs longer than this are not sent byte by byte.
const SINGLE_BYTES_MAX: usize = 700;

#[test]
pub(super) fn the_backend_gets_only_valid_requests() {
    // Over TLS, swap `http` and `https` in absolute targets.
    let mut script = SCRIPT.to_owned();
    if is_over_tls() {
        for (from, to) in [
            ("GET https:", "GET other:"),
            ("GET http:", "GET https:"),
            ("GET other:", "GET http:"),
            ("GET HTTP:", "GET HTTPS:"),
        ] {
            script = script.replace(from, to);
        }
    }
    let blocks: Vec<Block> = script.trim_end().split("\n\n").map(Block::of).collect();
    let mut run = Run::start();
    let is_small = |block: &&Block| block.input.len() <= PIECE_BYTES_MAX;
    let mut results: Vec<(usize, Outcome)> = blocks
        .iter()
        .enumerate()
        .filter(|(_, block)| is_small(block))
        .map(|(index, block)| (index, run.case(block)))
        .collect();
    assert_eq!(
        run.begun().len(),
        0,
        "no part of a malformed request that arrived in one piece may be forwarded"
    );
    let large = blocks
        .iter()
        .enumerate()
        .filter(|(_, block)| !is_small(block));
    results.extend(
        large
            .map(|(index, block)| (index, run.case(block)))
            .collect::<Vec<_>>(),
    );
    results.sort_by_key(|(index, _)| *index);
    if std::env::var_os(REWRITE_VARIABLE).is_some() && !is_over_tls() {
        let found: Vec<String> = blocks
            .iter()
            .zip(&results)
            .map(|(block, (_, outcome))| block.with(outcome))
            .collect();
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/framing.script");
        std::fs::write(path, found.join("\n\n") + "\n").unwrap();
    }
    blocks.iter().for_each(|block| run.single_bytes(block));
    assert!(run.begun().iter().all(|begun| begun.starts_with("POST / ")));
    assert!(
        run.failures.is_empty(),
        "{} failures:\n{}",
        run.failures.len(),
        run.failures.join("\n")
    );
    let refused = blocks
        .iter()
        .filter(|block| block.expected.is_refusal())
        .count();
    assert!(
        refused >= 120 && blocks.len() >= refused + 30,
        "the script lost cases: {refused} refusals of {}",
        blocks.len()
    );
    // All refusals came from the gateway's own checks, none from hyper.
    assert_eq!(run.refusals("library"), 0);
}

/// The result of a case.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Outcome {
    /// The statuses of the responses.
    statuses: Vec<u16>,
    /// The `WORD` after the statuses in the script.
    word: String,
    /// The requests that the backend received, concatenated.
    bytes: Vec<u8>,
}

impl Outcome {
    fn is_refusal(&self) -> bool {
        !self.word.is_empty() && self.word != "close"
    }
}

struct Block {
    /// The comments and input as written in the script.
    text: String,
    input: Vec<u8>,
    expected: Outcome,
}

impl Block {
    fn of(text: &str) -> Block {
        let (text, expected) = text
            .split_once("\n---\n")
            .unwrap_or_else(|| panic!("no --- in {text}"));
        let input: String = text.lines().filter(|line| !line.starts_with('#')).collect();
        let mut lines = expected.lines();
        let words: Vec<&str> = lines.next().unwrap_or_default().split(' ').collect();
        let statuses = words.iter().filter_map(|word| word.parse().ok()).collect();
        let word = words
            .iter()
            .find(|word| word.parse::<u16>().is_err())
            .map_or(String::new(), |word| (*word).to_owned());
        let expected = Outcome {
            statuses,
            word,
            bytes: bytes(&lines.collect::<String>()),
        };
        Block {
            text: text.to_owned(),
            input: bytes(&input),
            expected,
        }
    }

    fn with(&self, found: &Outcome) -> String {
        let words = found
            .statuses
            .iter()
            .map(u16::to_string)
            .chain(Some(found.word.clone()).filter(|word| !word.is_empty()));
        let got = escaped(&found.bytes);
        let lines: Vec<&str> = got.split_inclusive("\\r\\n").collect();
        let runs = lines.chunk_by(|a, b| a == b).map(|run| match run.len() {
            count @ 9.. => format!("\n{{{}*{count}}}", run[0]),
            _ => run.iter().map(|line| format!("\n{line}")).collect(),
        });
        let lines: String = runs.collect();
        format!(
            "{}\n---\n{}{lines}",
            self.text,
            words.collect::<Vec<_>>().join(" ")
        )
    }
}

/// Escapes bytes for the script. This is the inverse of [`bytes`].
fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for run in bytes.chunk_by(|a, b| a == b) {
        let one = match run[0] {
            byte @ (b'\'' | b'"') => char::from(byte).to_string(),
            b'{' => "\\x7b".to_owned(),
            0 => "\\0".to_owned(),
            _ => run[..1].escape_ascii().to_string(),
        };
        match run.len() {
            count @ 64.. => text.push_str(&format!("{{{one}*{count}}}")),
            count => text.push_str(&one.repeat(count)),
        }
    }
    text
}

/// Decodes the escapes and repetitions in text from the script.
fn bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let (end, part) = match first {
            '\\' => escape(rest),
            '{' => {
                let (repeated, after) = rest[1..]
                    .split_once('}')
                    .unwrap_or_else(|| panic!("no }} in {rest}"));
                let (part, count) = repeated
                    .rsplit_once('*')
                    .unwrap_or_else(|| panic!("no * in {repeated}"));
                (
                    rest.len() - after.len(),
                    self::bytes(part).repeat(count.parse().unwrap()),
                )
            }
            _ => (
                first.len_utf8(),
                rest.as_bytes()[..first.len_utf8()].to_vec(),
            ),
        };
        bytes.extend(part);
        rest = &rest[end..];
    }
    bytes
}

fn escape(text: &str) -> (usize, Vec<u8>) {
    let simple = |byte| (2, vec![byte]);
    match text.as_bytes()[1] {
        b'r' => simple(b'\r'),
        b'n' => simple(b'\n'),
        b't' => simple(b'\t'),
        b'0' => simple(0),
        b'\\' => simple(b'\\'),
        b'x' => (4, vec![u8::from_str_radix(&text[2..4], 16).unwrap()]),
        _ => panic!("unknown escape in {text}"),
    }
}

struct Run {
    gateway: Gateway,
    got: Arc<Mutex<Got>>,
    failures: Vec<String>,
}

impl Run {
    fn start() -> Run {
        let got = Arc::new(Mutex::new(Got::default()));
        let sink = Arc::clone(&got);
        let backend = Backend::raw(move |stream| record(stream, &sink));
        Run {
            gateway: Gateway::with(ListenerOptions::default(), &backend),
            got,
            failures: Vec::new(),
        }
    }

    /// Runs a case alone and then between two valid requests. Returns the result of the first run.
    fn case(&mut self, block: &Block) -> Outcome {
        let expected = &block.expected;
        let count = expected.statuses.len();
        let alone = self.run(&[&block.input], count);
        self.check(block, "alone", &alone, expected);
        let goes_on = expected.word.is_empty();
        let whole = [BEFORE, &block.input, AFTER].concat();
        let between = self.run(&[&whole], count + 1 + usize::from(goes_on));
        let before = b"GET /before HTTP/1.1\r\nhost: before\r\n\r\n".to_vec();
        let after = if goes_on {
            b"GET /after HTTP/1.1\r\nhost: after\r\n\r\n".to_vec()
        } else {
            Vec::new()
        };
        let statuses = [
            vec![200],
            expected.statuses.clone(),
            vec![200; usize::from(goes_on)],
        ]
        .concat();
        let bytes = [before, expected.bytes.clone(), after].concat();
        self.check(
            block,
            "between two",
            &between,
            &Outcome {
                statuses,
                word: expected.word.clone(),
                bytes,
            },
        );
        alone
    }

    /// Runs a case byte by byte.
    fn single_bytes(&mut self, block: &Block) {
        if block.input.len() <= SINGLE_BYTES_MAX {
            let singles: Vec<&[u8]> = block.input.chunks(1).collect();
            let mut single = self.run(&singles, block.expected.statuses.len());
            // A body that arrives in pieces may be forwarded in different chunks.
            single.bytes = joined(&single.bytes);
            let expected = Outcome {
                bytes: joined(&block.expected.bytes),
                ..block.expected.clone()
            };
            self.check(block, "byte by byte", &single, &expected);
        }
    }

    fn check(&mut self, block: &Block, form: &str, found: &Outcome, expected: &Outcome) {
        if found != expected {
            let found = block.with(found);
            let wanted = block.with(expected);
            let end = |text: &str| text.rsplit("\n---\n").next().unwrap_or_default().to_owned();
            self.failures.push(format!(
                "\n{}\n{form}: expected\n{}\nfound\n{}",
                block.text,
                end(&wanted),
                end(&found)
            ));
        }
    }

    /// Sends each piece in a separate write, waits for `count` responses and returns the result.
    fn run(&self, pieces: &[&[u8]], count: usize) -> Outcome {
        let refusals = Reasons::of(self);
        let mut client = self.gateway.connect();
        for piece in pieces {
            // The gateway may already have refused the request and closed the connection.
            let _ = client.stream.write_all(piece);
        }
        let responses = read_responses(&mut client.stream, count);
        let word = self.word(&responses, refusals);
        // Once this request is served, the backend has received all earlier ones.
        self.gateway.get("/last");
        let mut messages = std::mem::take(&mut self.got.lock().unwrap().messages);
        let last = messages.pop().unwrap_or_default();
        assert!(last.starts_with(b"GET /last "), "{}", last.escape_ascii());
        Outcome {
            statuses: responses.iter().map(|response| response.0).collect(),
            word,
            bytes: messages.concat(),
        }
    }

    /// Returns the incomplete requests that the backend received.
    fn begun(&self) -> Vec<String> {
        self.got
            .lock()
            .unwrap()
            .begun
            .iter()
            .map(|begun| begun.escape_ascii().to_string())
            .collect()
    }

    fn refusals(&self, reason: &str) -> u64 {
        self.gateway
            .metrics
            .requests_refused
            .with_label_values(&[reason])
            .get()
    }

    /// Returns the reason why the gateway closed the connection, if it did. Also checks that a
    /// refusal has an explanation.
    fn word(&self, responses: &[(u16, String)], before: Reasons) -> String {
        let Some((status, last)) = responses.last() else {
            return "silence".into();
        };
        let counted = Reasons::of(self).since(&before);
        if *status < 400 {
            assert_eq!(counted, Vec::<&str>::new());
            let is_last =
                field(last, "connection") == Some("close") || last.starts_with("HTTP/1.0");
            return if is_last {
                "close".into()
            } else {
                String::new()
            };
        }
        assert_eq!(field(last, "connection"), Some("close"), "{last}");
        assert!(
            field(last, "x-request-id").is_some_and(|id| id.len() == 32),
            "{last}"
        );
        assert!(field(last, "date").is_some(), "{last}");
        assert!(
            field(last, "proxy-status").is_some_and(|text| text.contains("http_request_error")),
            "{last}"
        );
        assert_eq!(
            field(last, "content-type"),
            Some("application/problem+json"),
            "{last}"
        );
        match counted.as_slice() {
            [] => "exchange".into(),
            [reason] => (*reason).to_owned(),
            many => panic!("{many:?}"),
        }
    }
}

/// The refusal counters.
struct Reasons([u64; 13]);

impl Reasons {
    const NAMES: [&str; 13] = [
        "line_end",
        "request_line",
        "version",
        "target_size",
        "head_size",
        "field",
        "host",
        "length",
        "length_and_coding",
        "coding",
        "chunk",
        "trailers",
        "library",
    ];

    fn of(run: &Run) -> Reasons {
        Reasons(Reasons::NAMES.map(|name| run.refusals(name)))
    }

    fn since(&self, before: &Reasons) -> Vec<&'static str> {
        let pairs = self.0.iter().zip(&before.0).zip(Reasons::NAMES);
        pairs
            .filter(|((now, before), _)| now > before)
            .map(|(_, name)| name)
            .collect()
    }
}

/// Reads responses until the gateway closes or `count` have arrived, then half-closes the
/// connection and reads the rest. Interim responses are skipped.
fn read_responses(stream: &mut TcpStream, count: usize) -> Vec<(u16, String)> {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut buffer = Vec::new();
    let mut responses = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        while let Some(response) = take_response(&mut buffer) {
            responses.extend(Some(response).filter(|(status, _)| *status >= 200));
        }
        if responses.len() >= count {
            let _ = stream.shutdown(Shutdown::Write);
        }
        match stream.read(&mut chunk) {
            Ok(count) if count > 0 => buffer.extend_from_slice(&chunk[..count]),
            _ => return responses,
        }
    }
}

/// Removes the first response from `buffer` if it is complete, and returns its status and text.
fn take_response(buffer: &mut Vec<u8>) -> Option<(u16, String)> {
    let head = find(buffer, b"\r\n\r\n")? + 4;
    let text = String::from_utf8_lossy(&buffer[..head]).into_owned();
    let length: usize = field(&text, "content-length").map_or(0, |length| length.parse().unwrap());
    if buffer.len() < head + length {
        return None;
    }
    let body: Vec<u8> = buffer.drain(..head + length).skip(head).collect();
    Some((status(&text), text + &String::from_utf8_lossy(&body)))
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

/// The requests that the backend received.
#[derive(Debug, Default)]
struct Got {
    /// Complete requests, without the headers that the gateway adds.
    messages: Vec<Vec<u8>>,
    /// Incomplete requests.
    begun: Vec<Vec<u8>>,
}

/// Serves one backend connection. Records each request with a minimal HTTP parser and responds to
/// it.
fn record(mut stream: TcpStream, got: &Mutex<Got>) {
    let mut buffer = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        if find(&buffer, b"\r\n\r\n").is_some()
            && message_end(&buffer).is_none()
            && find(&buffer, b"expect: 100-continue").is_some()
        {
            let _ = stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        while let Some(end) = message_end(&buffer) {
            let message: Vec<u8> = buffer.drain(..end).collect();
            got.lock().unwrap().messages.push(without_added(&message));
            if stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                .is_err()
            {
                return;
            }
        }
        match stream.read(&mut chunk) {
            Ok(count) if count > 0 => buffer.extend_from_slice(&chunk[..count]),
            _ => break,
        }
    }
    if !buffer.is_empty() {
        got.lock().unwrap().begun.push(buffer);
    }
}

fn message_end(buffer: &[u8]) -> Option<usize> {
    let head = find(buffer, b"\r\n\r\n")? + 4;
    let text = String::from_utf8_lossy(&buffer[..head]).into_owned();
    if field(&text, "transfer-encoding").is_none() {
        let length: usize =
            field(&text, "content-length").map_or(0, |length| length.parse().unwrap());
        return Some(head + length).filter(|end| *end <= buffer.len());
    }
    let mut at = head;
    loop {
        let line = find(&buffer[at..], b"\r\n")?;
        let size = usize::from_str_radix(std::str::from_utf8(&buffer[at..at + line]).unwrap(), 16)
            .unwrap();
        at += line + 2;
        if size == 0 {
            return find(buffer.get(at - 2..)?, b"\r\n\r\n").map(|end| at - 2 + end + 4);
        }
        at += size + 2;
        buffer.get(..at)?;
    }
}

/// Merges the chunks of each message's body into one.
fn joined(bytes: &[u8]) -> Vec<u8> {
    let mut left = bytes;
    let mut all = Vec::new();
    while let Some(end) = message_end(left) {
        let (message, rest) = left.split_at(end);
        left = rest;
        let mut at = find(message, b"\r\n\r\n").unwrap() + 4;
        all.extend_from_slice(&message[..at]);
        if field(
            &String::from_utf8_lossy(&message[..at]),
            "transfer-encoding",
        )
        .is_some()
        {
            let mut data = Vec::new();
            while !message[at..].starts_with(b"0\r\n") {
                let line = at + find(&message[at..], b"\r\n").unwrap();
                let size =
                    usize::from_str_radix(std::str::from_utf8(&message[at..line]).unwrap(), 16)
                        .unwrap();
                data.extend_from_slice(&message[line + 2..line + 2 + size]);
                at = line + 2 + size + 2;
            }
            all.extend_from_slice(format!("{:x}\r\n", data.len()).as_bytes());
            all.extend(data);
        }
        all.extend_from_slice(&message[at..]);
    }
    all.extend_from_slice(left);
    all
}

/// Checks and removes the headers that the gateway adds to a request.
fn without_added(message: &[u8]) -> Vec<u8> {
    let head = find(message, b"\r\n\r\n").unwrap();
    let host = field(&String::from_utf8_lossy(message), "host")
        .map(str::to_owned)
        .unwrap_or_default();
    let mut left = Vec::new();
    for line in message[..head + 2].split_inclusive(|byte| *byte == b'\n') {
        let text = String::from_utf8_lossy(line);
        match text.trim_end().split_once(": ") {
            Some(("x-request-id", id)) => assert_eq!(id.len(), 32, "{id}"),
            Some(("x-forwarded-for", address)) => assert_eq!(address, "127.0.0.1"),
            Some(("x-forwarded-proto", protocol)) => {
                assert!(["http", "https"].contains(&protocol), "{protocol}")
            }
            Some(("x-forwarded-host", actual)) => assert_eq!(actual, host),
            Some(("via", via)) => assert!(["1.0 raftgate", "1.1 raftgate"].contains(&via), "{via}"),
            _ => left.extend_from_slice(line),
        }
    }
    left.extend_from_slice(&message[head + 2..]);
    left
}
