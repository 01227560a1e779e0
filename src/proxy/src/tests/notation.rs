//! A short notation for messages, and for the expectations about them.
//!
//! A message is a list of items, which ` | ` or a line break separates:
//!
//! ```text
//! POST /a | Name: value | "body"      a request, to a.example unless it has a Host header
//! 200 | Name: value | "body"          a response
//! ```
//!
//! An expectation has the same form. In it, `*` matches any text, and these items are also valid:
//!
//! ```text
//! -name       The message lacks this header.
//! [hit]       Cache-Status has these parameters, in addition to `ttl`.
//! nothing     There is no message.
//! ```
//!
//! The values of a repeated header are joined with `, `.

use std::io::Read as _;

use itertools::Itertools as _;

use super::gateway::{Client, Gateway};

pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    let items = text.lines().flat_map(|line| line.split(" | "));
    items.map(str::trim).filter(|item| !item.is_empty())
}

fn quoted(item: &str) -> Option<&str> {
    item.strip_prefix('"')?.strip_suffix('"')
}

/// A message in its parts.
pub(super) struct Parts<'a> {
    pub(super) start: &'a str,
    pub(super) body: Option<&'a str>,
    headers: Vec<&'a str>,
}

impl<'a> Parts<'a> {
    pub(super) fn of(text: &'a str) -> Parts<'a> {
        let headers = items(text).skip(1).filter(|item| quoted(item).is_none());
        Parts {
            start: items(text).next().unwrap(),
            body: items(text).find_map(quoted),
            headers: headers.collect(),
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        let mut names = self.headers.iter().filter_map(|line| line.split_once(':'));
        names.any(|(own, _)| own.eq_ignore_ascii_case(name))
    }

    /// Returns the headers and `body` as they are sent. Each word of a chunked body is a chunk.
    pub(super) fn encode(&self, body: Option<&str>) -> String {
        let headers = self.headers.iter().map(|line| format!("{line}\r\n"));
        let rest = match body {
            None => "\r\n".to_owned(),
            Some(body) if self.has("transfer-encoding") => {
                let words = body.split_inclusive(' ');
                let mut chunks = words.map(|word| format!("{:x}\r\n{word}\r\n", word.len()));
                format!("\r\n{}0\r\n\r\n", chunks.join(""))
            }
            Some(body) if self.has("content-length") => format!("\r\n{body}"),
            Some(body) => format!("Content-Length: {}\r\n\r\n{body}", body.len()),
        };
        headers.chain([rest]).collect()
    }
}

impl Gateway {
    /// Sends a request on a new connection, which closes after the response.
    pub(super) fn begin(&self, request: &str) -> Client {
        let parts = Parts::of(request);
        let host = match parts.has("host") {
            true => "",
            false => "Host: a.example\r\n",
        };
        let rest = parts.encode(parts.body);
        let mut client = self.connect();
        client.send(&format!(
            "{} HTTP/1.1\r\nConnection: close\r\n{host}{rest}",
            parts.start
        ));
        client
    }

    /// Sends a request, and returns the raw response.
    pub(super) fn exchange(&self, request: &str) -> String {
        self.begin(request).finish()
    }

    /// Sends a request, checks the response, and returns it.
    #[track_caller]
    pub(super) fn expect(&self, request: &str, expected: &str) -> String {
        let response = self.exchange(request);
        check(&response, expected);
        response
    }
}

impl Client {
    /// Returns everything that arrives until the connection ends.
    pub(super) fn finish(&mut self) -> String {
        let mut bytes = self.rest();
        // After a reset, the expectations show what is missing.
        let _ = self.stream.read_to_end(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// Panics unless a raw message meets all expectations.
#[track_caller]
pub(super) fn check(message: &str, expected: &str) {
    let unmet = Vec::from_iter(items(expected).filter(|item| !meets(message, item)));
    assert!(unmet.is_empty(), "expected {unmet:?} in\n{message}");
}

/// Returns true if a raw message meets one expectation.
pub(super) fn meets(message: &str, item: &str) -> bool {
    if item == "nothing" {
        message.is_empty()
    } else if let Some(pattern) = quoted(item) {
        matches(pattern, &body(message))
    } else if let Some(name) = item.strip_prefix('-') {
        !message.is_empty() && values(message, name).is_empty()
    } else if let Some(parameters) = item.strip_prefix('[') {
        let status = values(message, "cache-status").join(", ");
        let pattern = format!("raftgate; {}", parameters.trim_end_matches(']'));
        matches(&pattern, status.split("; ttl=").next().unwrap_or_default())
    } else if let Some((name, pattern)) = item.split_once(": ") {
        let values = values(message, name);
        !values.is_empty() && matches(pattern, &values.join(", "))
    } else {
        message.starts_with(&format!("HTTP/1.1 {item} "))
            || message.starts_with(&format!("{item} HTTP/1.1\r\n"))
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    text.strip_prefix(start).is_some_and(|text| {
        let mut tails = (0..=text.len()).filter_map(|index| text.get(index..));
        tails.any(|tail| matches(rest, tail))
    })
}

/// Returns all values of a header in a raw message.
pub(super) fn values<'a>(message: &'a str, name: &str) -> Vec<&'a str> {
    let lines = message.lines().skip(1).take_while(|line| !line.is_empty());
    let headers = lines.filter_map(|line| line.split_once(": "));
    let named = headers.filter(|(own, _)| own.eq_ignore_ascii_case(name));
    named.map(|(_, value)| value).collect()
}

/// Returns the body of a raw message. Its chunks must not contain line breaks.
pub(super) fn body(message: &str) -> String {
    let (_, body) = message.split_once("\r\n\r\n").unwrap_or_default();
    match values(message, "transfer-encoding").is_empty() {
        true => body.to_owned(),
        false => body.split("\r\n").skip(1).step_by(2).collect(),
    }
}
