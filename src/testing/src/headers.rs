//! Headers as text, for tables of test cases.

use http::{HeaderMap, HeaderName, HeaderValue};

/// Parses one header per line.
pub fn map(text: &str) -> HeaderMap {
    let lines = text
        .lines()
        .map(|line| line.trim().split_once(": ").unwrap());
    lines
        .map(|(name, value)| {
            (
                HeaderName::try_from(name).unwrap(),
                HeaderValue::from_bytes(value.as_bytes()).unwrap(),
            )
        })
        .collect()
}

/// Formats the headers as sorted lines.
pub fn text(headers: &HeaderMap) -> String {
    let lines = headers
        .iter()
        .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    lines.join("\n")
}
