//! The ways in which common backends interpret a path that the gateway has already normalised.
//!
//! nginx merges repeated slashes, Tomcat drops path parameters, and Express ignores letter case and
//! a trailing slash. So `//admin`, `/admin;v=1` and `/ADMIN` can all reach the page `/admin`,
//! although none of them matches a rule for it. This module lists those interpretations
//! ("readings"), and `table::bypass` uses them to refuse such requests. A request's path is never
//! rewritten.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use super::path::escape;

/// The maximum number of readings of one path, which bounds the lookups per request.
pub const READINGS_MAX: usize = 32;

/// One change to a path. Returns `None` if the path stays the same.
type Step = fn(&str) -> Option<String>;

/// The folding steps. A backend may perform any subset of them, in this order.
///
/// Two steps occur twice because backends order them differently: Tomcat drops parameters before
/// decoding, whereas nginx in front of Tomcat decodes first.
const STEPS: [Step; 8] = [
    drop_parameters,
    decode_reserved,
    decode_slashes,
    decode_backslashes,
    drop_parameters,
    merge_slashes,
    resolve_dots,
    merge_slashes,
];

/// A subset of the steps that change the structure of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Folding(u8);

impl Folding {
    /// No steps, so the path is left unchanged.
    pub const NONE: Folding = Folding(0);
    /// Every step.
    pub const ALL: Folding = Folding(u8::MAX);

    /// Applies these steps to `path`.
    pub fn apply(self, path: &str) -> Cow<'_, str> {
        let mut folded = Cow::Borrowed(path);
        for (index, step) in STEPS.iter().enumerate() {
            if self.0 & (1 << index) != 0
                && let Some(changed) = step(&folded)
            {
                folded = Cow::Owned(changed);
            }
        }
        folded
    }

    /// Returns true if these steps resolve `.` and `..`, which can move a path outside its prefix.
    pub fn resolves_dots(self) -> bool {
        self.0 & (1 << 6) != 0
    }
}

/// A path as some backend interprets it, ignoring letter case and a trailing slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading<'p> {
    /// The steps that produce this reading.
    pub folding: Folding,
    /// The folded path.
    pub path: Cow<'p, str>,
}

/// Returns the distinct readings of a normalised path, starting with the path itself.
///
/// Returns `None` if there are more than [`READINGS_MAX`].
pub fn readings(path: &str) -> Option<Vec<Reading<'_>>> {
    let mut readings = vec![Reading {
        folding: Folding::NONE,
        path: Cow::Borrowed(path),
    }];
    if has_one_reading(path) {
        return Some(readings);
    }
    for (index, step) in STEPS.iter().enumerate() {
        for earlier in 0..readings.len() {
            let Some(changed) = step(&readings[earlier].path) else {
                continue;
            };
            if readings.iter().any(|reading| reading.path == changed) {
                continue;
            }
            if readings.len() == READINGS_MAX {
                return None;
            }
            let folding = Folding(readings[earlier].folding.0 | (1 << index));
            readings.push(Reading {
                folding,
                path: Cow::Owned(changed),
            });
        }
    }
    Some(readings)
}

fn has_one_reading(path: &str) -> bool {
    let mut previous = 0;
    path.bytes().all(|byte| {
        let is_repeated_slash = std::mem::replace(&mut previous, byte) == b'/' && byte == b'/';
        !is_repeated_slash && byte != b';' && byte != b'%'
    })
}

/// Converts a normalised path to lower case, including percent-encoded non-ASCII letters.
///
/// The result is also normalised, so the hexadecimal digits in its escapes stay in upper case.
pub fn lower_case(path: &str) -> Cow<'_, str> {
    if !path.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Cow::Borrowed(path);
    }
    let mut lower = String::with_capacity(path.len());
    let mut rest = path;
    while let Some(start) = rest.find('%') {
        lower.push_str(&rest[..start].to_ascii_lowercase());
        let escapes = rest.as_bytes()[start..].chunks_exact(3);
        let count = escapes
            .take_while(|chunk| chunk[0] == b'%' && chunk.is_ascii())
            .count();
        let (run, after) = rest[start..].split_at((3 * count).max(1));
        push_lower_case_escapes(&mut lower, run);
        rest = after;
    }
    lower.push_str(&rest.to_ascii_lowercase());
    Cow::Owned(lower)
}

fn push_lower_case_escapes(lower: &mut String, escapes: &str) {
    let bytes: Vec<u8> = percent_decode_str(escapes).collect();
    for chunk in bytes.utf8_chunks() {
        // Convert to upper case first, because letters such as `ſ` map to ASCII only when
        // upper-cased.
        let letters = chunk
            .valid()
            .chars()
            .flat_map(char::to_uppercase)
            .flat_map(char::to_lowercase);
        let text: String = letters.collect();
        for byte in text.bytes().chain(chunk.invalid().iter().copied()) {
            match byte {
                b'a'..=b'z' => lower.push(char::from(byte)),
                _ => lower.extend(escape(byte).map(char::from)),
            }
        }
    }
}

/// Removes the trailing slash, or adds one if there is none. Returns `None` for `/`.
pub fn toggle_last_slash(path: &str) -> Option<String> {
    match path.strip_suffix('/') {
        Some("") => None,
        Some(shorter) => Some(shorter.to_owned()),
        None => Some(format!("{path}/")),
    }
}

fn drop_parameters(path: &str) -> Option<String> {
    let elements = path
        .split('/')
        .map(|element| element.split_once(';').map_or(element, |(name, _)| name));
    path.contains(';')
        .then(|| elements.collect::<Vec<_>>().join("/"))
}

/// Decodes the characters that may appear either escaped or unescaped in a normalised path.
fn decode_reserved(path: &str) -> Option<String> {
    let mut parts = path.split('%');
    let mut decoded = parts.next()?.to_owned();
    for part in parts {
        let byte = part
            .get(..2)
            .and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match byte.filter(|byte| b"!$&'()*+,;=:@".contains(byte)) {
            Some(byte) => {
                decoded.push(char::from(byte));
                decoded.push_str(&part[2..]);
            }
            None => decoded.extend(["%", part]),
        }
    }
    (decoded.len() < path.len()).then_some(decoded)
}

fn decode_slashes(path: &str) -> Option<String> {
    path.contains("%2F").then(|| path.replace("%2F", "/"))
}

fn decode_backslashes(path: &str) -> Option<String> {
    path.contains("%5C").then(|| path.replace("%5C", "/"))
}

fn merge_slashes(path: &str) -> Option<String> {
    let mut merged = String::with_capacity(path.len());
    for character in path.chars() {
        if character != '/' || !merged.ends_with('/') {
            merged.push(character);
        }
    }
    (merged.len() < path.len()).then_some(merged)
}

fn resolve_dots(path: &str) -> Option<String> {
    let mut kept = Vec::new();
    for element in path.split('/').skip(1) {
        match element {
            "." => {}
            ".." => {
                kept.pop();
            }
            _ => kept.push(element),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    let resolved = format!("/{}", kept.join("/"));
    (resolved.len() < path.len()).then_some(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_include_those_of_common_backends() {
        for (path, expected) in [
            ("//admin///x", "/admin/x"),
            ("/admin;v=1/x;y", "/admin/x"),
            ("/;/admin", "/admin"),
            ("/public/..;/admin", "/admin"),
            ("/public/..;/admin", "/public/../admin"),
            ("/public/..%3B/admin", "/admin"),
            ("/public/..%2Fadmin", "/admin"),
            ("/public/..%5Cadmin", "/admin"),
            ("/a//..;/b", "/a/b"),
            ("/a//..;/b", "/b"),
            ("/jobs%3Acancel%20", "/jobs:cancel%20"),
        ] {
            let readings = readings(path).unwrap();
            assert!(
                readings.iter().any(|reading| reading.path == expected),
                "{path}: {readings:?}"
            );
            assert!(
                readings
                    .iter()
                    .all(|reading| reading.folding.apply(path) == reading.path)
            );
        }
        assert_eq!(readings("/Plain/path/").unwrap().len(), 1);
        assert_eq!(readings("/a%3A//b%2F..;c/%5C..%3Bd//..;/e"), None);
    }

    #[test]
    fn lower_case_keeps_the_path_normalised() {
        for (path, expected) in [
            ("/ADMIN/x", "/admin/x"),
            ("/A%2FB%3A", "/a%2Fb%3A"),
            ("/%C3%84pfel%FF", "/%C3%A4pfel%FF"),
            ("/%C5%BFecret/%E2%84%AAeys", "/secret/keys"),
        ] {
            assert_eq!(lower_case(path), expected);
        }
    }
}
