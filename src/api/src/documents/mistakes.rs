//! Explains common mistakes in YAML and JSON, for which the parsers report only a symptom. No
//! explanation quotes the input, because it could contain a secret.

use std::cell::Cell;

use raftgate_model::typography::{self, is_special_space};
use serde::de::DeserializeSeed as _;
use serde_json::Value;

use super::flow::too_deep_at;
use super::strict::StrictValue;

/// Returns the byte offset in `text` at which the JSON parser stopped.
pub fn json_error_offset(text: &[u8], error: &serde_json::Error) -> usize {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let earlier_lines = lines.take(error.line().saturating_sub(1));
    earlier_lines.map(<[u8]>::len).sum::<usize>() + error.column().saturating_sub(1)
}

/// Returns the message for an error in the JSON document `text`.
pub fn explain_json(text: &[u8], error: &serde_json::Error) -> String {
    explain_json_at(text.get(json_error_offset(text, error)).copied(), error)
}

/// Returns the message for a JSON error at the byte `found`.
pub(super) fn explain_json_at(found: Option<u8>, error: &serde_json::Error) -> String {
    let message = error.to_string();
    let is_between_tokens = ["expected ", "key must be", "trailing characters"]
        .iter()
        .any(|start| message.starts_with(start));
    let advice = match found {
        _ if message.starts_with("trailing comma") => "remove the comma before the closing bracket",
        _ if message.starts_with("invalid unicode code point") => NOT_UTF8,
        _ if !is_between_tokens => return message,
        Some(b'/' | b'#') => "JSON does not allow comments; remove the comment, or use YAML",
        Some(b'`' | b'~') => typography::FENCE_ADVICE,
        Some(b'\'') => "JSON strings need double quotes",
        Some(0x80..) => {
            "this may be a no-break space or a typographic quote; replace it with an ordinary \
             space or \""
        }
        _ => return message,
    };
    format!("{message}: {advice}")
}

const NOT_UTF8: &str = "the text is in another encoding; save it as UTF-8";

/// Returns the zero-based line of the code fence that causes a syntax error in the YAML document
/// `text`. A fence elsewhere may be part of a block of text.
pub(super) fn fence_at(text: &[u8], error: &serde_norway::Error) -> Option<usize> {
    let lines = || str::from_utf8(text).unwrap_or_default().lines().enumerate();
    let first = lines().find(|(_, line)| !line.trim().is_empty());
    let failed = error
        .location()
        .and_then(|it| lines().nth(it.line().checked_sub(1)?));
    let last = lines().filter(|(_, line)| line.starts_with("~~~")).last();
    let mut suspects = [first, failed, last].into_iter().flatten();
    suspects
        .find(|(_, line)| typography::is_fence(line))
        .map(|(index, _)| index)
}

/// Returns the cause and the fix of a syntax error in the YAML document `text`, if the mistake is a
/// common one.
pub(super) fn explain_yaml(text: &[u8], error: &serde_norway::Error) -> Option<String> {
    let Ok(text) = str::from_utf8(text) else {
        return Some(NOT_UTF8.to_owned());
    };
    let index = error.location()?.line().checked_sub(1)?;
    let line = text.lines().nth(index)?;
    // The parser reads such a comment as text, and fails on the next line.
    let mut nearby = text.lines().take(index + 1).skip(index.saturating_sub(1));
    let has_slash_comment = nearby.any(|line| line.trim_start().starts_with("//"));
    let content = line.trim_start_matches([' ', '\t', '-']);
    let indentation = &line[..line.len() - content.len()];
    let message = error.to_string();
    let advice = if indentation.contains('\t') {
        "the line is indented with a tab; YAML allows only spaces"
    } else if has_slash_comment {
        "a comment in YAML starts with #"
    } else if message.contains("while scanning an alias") {
        "a value that starts with * needs quotes, as in \"*.example.com\""
    } else if message.contains("cannot start any token") {
        "a value that starts with @, % or ` needs quotes"
    } else {
        return typography::advice(line);
    };
    Some(advice.to_owned())
}

/// Finds a no-break space that is meant as indentation or as a separator in the YAML document
/// `text`. Returns its zero-based line and the fix.
///
/// YAML reads such a space as part of a key or value, often without a syntax error. It may also be
/// intended, for example in a response body, so it is a mistake only if an ordinary space would
/// give the document another structure.
pub(super) fn misplaced_space(text: &[u8], values_max: usize) -> Option<(usize, String)> {
    if text.is_ascii() {
        return None;
    }
    let text = str::from_utf8(text).ok()?;
    if !text.contains(is_special_space) {
        return None;
    }
    let parse = |text: &str| {
        let budget = Cell::new(values_max);
        let deserializer = serde_norway::Deserializer::from_str(text);
        StrictValue { budget: &budget }
            .deserialize(deserializer)
            .ok()
    };
    let repaired = with_ordinary_spaces(text);
    if too_deep_at(repaired.as_bytes()).is_some() {
        return None;
    }
    let intended = parse(&repaired)?;
    if parse(text).is_some_and(|actual| has_same_structure(&actual, &intended)) {
        return None;
    }
    let (number, line) = text
        .lines()
        .enumerate()
        .filter(|(_, line)| line.contains(is_special_space))
        .min_by_key(|(_, line)| is_inside_text(line))?;
    let spaces: String = line.matches(is_special_space).collect();
    Some((number, typography::advice(&spaces)?))
}

/// Returns true if the first special space of `line` is in a comment or follows a word.
fn is_inside_text(line: &str) -> bool {
    let before = line.split(is_special_space).next().unwrap_or_default();
    before.contains('#') || before.ends_with(char::is_alphanumeric)
}

fn with_ordinary_spaces(text: &str) -> String {
    text.replace(is_special_space, " ")
}

/// Returns true if both values have the same keys, list lengths and types.
fn has_same_structure(actual: &Value, intended: &Value) -> bool {
    match (actual, intended) {
        (Value::Object(actual), Value::Object(intended)) => {
            actual.len() == intended.len()
                && actual.iter().all(|(key, value)| {
                    let other = intended.get(&with_ordinary_spaces(key));
                    other.is_some_and(|other| has_same_structure(value, other))
                })
        }
        (Value::Array(actual), Value::Array(intended)) => {
            actual.len() == intended.len()
                && std::iter::zip(actual, intended).all(|(a, b)| has_same_structure(a, b))
        }
        (Value::String(_), Value::String(_)) => true,
        _ => actual == intended,
    }
}
