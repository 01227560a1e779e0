//! Finds the text that all matches of an expression start with, without parsing the expression.
//!
//! This also works for look-around, back-references and mistakes. If the text is unclear, the
//! result is shorter, so that it covers more values.

use regex_syntax::escape;

use super::go_syntax::converted;

/// The maximum length of a start, which keeps its escaped form within the limit of an expression.
const START_BYTES_MAX: usize = 256;
const NEST_MAX: usize = 16;

/// Returns a string prefix that matches every value that `expression` could match.
pub fn covering_expression(expression: &str) -> String {
    // Quoted text may contain `|` and brackets.
    let text = match expression.contains(r"\Q") {
        true => converted(expression, true),
        false => expression.to_owned(),
    };
    let flags: String = text
        .split("(?")
        .skip(1)
        .flat_map(|it| it.chars().take_while(char::is_ascii_lowercase))
        .collect();
    // With the flag `x`, spaces and comments can hide a repetition.
    let mut start = if flags.contains('x') {
        String::new()
    } else {
        of_branches(&text, 0)
    };
    start.truncate(START_BYTES_MAX);
    let case = if flags.contains('i') && !start.is_empty() {
        "(?i)"
    } else {
        ""
    };
    format!("{case}{}.*", escape(&start))
}

/// Returns the positions of `|` and `)` outside all groups and classes, or `None` if a group or a
/// class does not end.
fn separators(text: &str) -> Option<Vec<usize>> {
    let bytes = text.as_bytes();
    let mut found = Vec::new();
    let mut depth = 0;
    let mut class_start = None;
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        match (byte, class_start) {
            (b'\\', _) => at += 1,
            (b']', Some(start)) if !matches!(&bytes[start..at], b"[" | b"[^") => class_start = None,
            // Dialects disagree on the end of a class that contains `[`.
            (b'[', Some(_)) => return None,
            (_, Some(_)) => {}
            (b'[', None) => class_start = Some(at),
            (b'(', None) => depth += 1,
            (b')', None) if depth > 0 => depth -= 1,
            (b')', None) => return Some([found, vec![at]].concat()),
            (b'|', None) if depth == 0 => found.push(at),
            _ => {}
        }
        at += 1;
    }
    (depth == 0 && class_start.is_none()).then_some(found)
}

/// Returns the common start of the alternatives in `text`.
fn of_branches(text: &str, depth: usize) -> String {
    let is_bar = |at: &usize| text.as_bytes()[*at] == b'|';
    let bars = match separators(text) {
        Some(bars) if bars.iter().all(is_bar) => bars,
        _ => text.match_indices('|').map(|(at, _)| at).collect(),
    };
    let starts = [0].into_iter().chain(bars.iter().map(|it| it + 1));
    let ends = bars.iter().copied().chain([text.len()]);
    let literals = starts
        .zip(ends)
        .map(|(start, end)| of_branch(&text[start..end], depth));
    let common = |one: String, other: String| {
        let same = one
            .chars()
            .zip(other.chars())
            .take_while(|(one, other)| one == other);
        same.map(|(it, _)| it).collect()
    };
    literals.reduce(common).unwrap_or_default()
}

/// Returns the start of one alternative.
fn of_branch(mut rest: &str, depth: usize) -> String {
    let mut start = String::new();
    loop {
        // The text that the next item matches first, and whether the item matches nothing more.
        let (text, is_whole, after) = match rest.as_bytes() {
            [b'^', ..] => (String::new(), true, &rest[1..]),
            [b'\\', byte, ..] if br"./-_~+*?()[]{}$^|\".contains(byte) => {
                (rest[1..2].to_owned(), true, &rest[2..])
            }
            [byte, ..] if byte.is_ascii_alphanumeric() || b"/-_~%:@=,;!'&".contains(byte) => {
                (rest[..1].to_owned(), true, &rest[1..])
            }
            [b'(', ..] if depth < NEST_MAX => {
                let end = separators(&rest[1..]).and_then(|it| it.last().map(|at| at + 1));
                let Some(end) = end.filter(|at| rest.as_bytes()[*at] == b')') else {
                    return start;
                };
                let (text, is_whole) = of_group(&rest[1..end], depth + 1);
                (text, is_whole, &rest[end + 1..])
            }
            _ => return start,
        };
        if after.trim_start_matches('+').starts_with(['?', '*', '{']) {
            return start;
        }
        start += &text;
        if !is_whole {
            return start;
        }
        rest = after;
    }
}

/// Returns the start of a group with this content, and true if the group consumes nothing.
fn of_group(content: &str, depth: usize) -> (String, bool) {
    let is_assertion = ["?=", "?!", "?<=", "?<!"]
        .iter()
        .any(|it| content.starts_with(it));
    match content.strip_prefix("?:") {
        _ if is_assertion || content == "?i" => (String::new(), true),
        Some(inner) => (of_branches(inner, depth), false),
        // Other forms start with `?`, which ends the search.
        None => (of_branches(content, depth), false),
    }
}
