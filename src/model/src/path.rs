//! Path normalisation.
//!
//! Requests, route values and rewrites all pass through [`normalize`], so that no alternative
//! spelling of a path bypasses a route, and the backend receives the path that was matched. The
//! steps follow RFC 3986 §6.2.2: escapes of unreserved characters are decoded, the hexadecimal
//! digits of other escapes are upper-cased, and characters that a path must not contain literally
//! (`{`, `|`, `[` and so on) are escaped. Dot segments are resolved last, so that `%2e%2e` counts
//! as `..`. Empty elements (`//`) are kept, because some backends depend on them and merging them
//! would invalidate signatures.

use std::borrow::Cow;

use http::Method;
use percent_encoding::percent_decode_str;
use thiserror::Error;

/// How an escaped `/` or `\` is handled. Backends disagree on whether these separate path elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EscapedSlashes {
    /// Refuse the path.
    #[default]
    Refuse,
    /// Keep the escape, and do not treat it as a separator.
    Keep,
}

/// The reason why a path is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PathError {
    /// The path does not start with `/`.
    #[error("a path must start with `/`")]
    NotAbsolute,
    /// The path contains a control character, a space, `?`, `#` or a non-ASCII byte.
    #[error("byte 0x{0:02x} must be percent-encoded in a path")]
    Byte(u8),
    /// A `%` is not followed by two hexadecimal digits.
    #[error("`%` must be followed by two hexadecimal digits")]
    Escape,
    /// The path contains `%00`.
    #[error("`%00` is not allowed in a path")]
    Nul,
    /// The path contains `%2f`, `%5c` or `\`.
    #[error("an escaped slash or a backslash is not allowed in a path")]
    EscapedSlash,
}

/// Returns true if clients may send `byte` unescaped in the path (or in the query, if `is_query`),
/// although the HTTP library requires it to be escaped. Such bytes occur in Prometheus queries and
/// JSON parameters, and `curl -g` sends them unchanged.
pub fn is_escaped_for_clients(byte: u8, is_query: bool) -> bool {
    match byte {
        // Browsers escape non-ASCII bytes, but command-line clients often do not.
        0x80.. => true,
        b'<' | b'>' => true,
        b'"' => is_query,
        b'`' => !is_query,
        _ => false,
    }
}

/// Percent-encodes `byte` (RFC 3986 §2.1).
pub fn escape(byte: u8) -> [u8; 3] {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    [
        b'%',
        DIGITS[usize::from(byte >> 4)],
        DIGITS[usize::from(byte & 15)],
    ]
}

/// Escapes every byte of `url` for which [`is_escaped_for_clients`] is true.
pub fn escaped_for_clients(url: &str) -> Cow<'_, str> {
    let query = url.find('?').unwrap_or(url.len());
    let needs_escape = |(index, byte): (usize, u8)| is_escaped_for_clients(byte, index > query);
    if !url.bytes().enumerate().any(needs_escape) {
        return Cow::Borrowed(url);
    }
    let mut escaped = String::with_capacity(url.len() + 16);
    for (index, byte) in url.bytes().enumerate() {
        match needs_escape((index, byte)) {
            true => escaped.extend(escape(byte).map(char::from)),
            false => escaped.push(char::from(byte)),
        }
    }
    Cow::Owned(escaped)
}

/// Returns true for `OPTIONS *`, which targets the whole server instead of a path (RFC 9110
/// §9.3.7).
pub fn is_whole_server(method: &Method, path: &str) -> bool {
    path == "*" && *method == Method::OPTIONS
}

/// Returns the normal form of `path`, which must not include a query. Borrows the input if a quick
/// check shows that it is already normalised. Normalisation is idempotent.
pub fn normalize(path: &str, slashes: EscapedSlashes) -> Result<Cow<'_, str>, PathError> {
    let Some(rest) = path.strip_prefix('/') else {
        return Err(PathError::NotAbsolute);
    };
    if is_normal(path) {
        return Ok(Cow::Borrowed(path));
    }
    let mut normal = String::with_capacity(path.len());
    let mut elements = rest.split('/').peekable();
    while let Some(element) = elements.next() {
        let start = normal.len();
        normal.push('/');
        push_element(&mut normal, element, slashes)?;
        let dots = match &normal[start..] {
            "/." => 0,
            "/.." => 1,
            _ => continue,
        };
        normal.truncate(start);
        if dots == 1 {
            normal.truncate(normal.rfind('/').unwrap_or(0));
        }
        if elements.peek().is_none() {
            normal.push('/');
        }
    }
    Ok(Cow::Owned(normal))
}

/// Returns the normal form of a path, but with its dot segments.
pub fn literal(path: &str) -> Result<String, PathError> {
    let mut literal = String::with_capacity(path.len());
    for element in escaped_for_clients(path).split('/').skip(1) {
        literal.push('/');
        push_element(&mut literal, element, EscapedSlashes::Keep)?;
    }
    Ok(literal)
}

/// The reason why a rule with `preservePath` refuses a path for which [`has_dot_segment`] is true.
pub const PRESERVED_DOTS: &str =
    "the path has a dot segment, which a rule with preservePath refuses without literalPath";

/// Returns true if a backend could read a part of `path` as `.` or `..`.
pub fn has_dot_segment(path: &str) -> bool {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let mut segments = decoded.split(['/', '\\']);
    segments.any(|segment| matches!(segment.split(';').next(), Some("." | "..")))
}

/// The reason why a path with an escaped slash or a backslash is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlashRefusal {
    /// The listener refuses all of them.
    Listener,
    /// The path has a backslash.
    Backslash,
    /// The decoded path has a dot segment.
    DotSegment,
    /// The decoded path belongs to another route, service or guard.
    Elsewhere,
}

impl SlashRefusal {
    /// Returns the text for the client, which names the cause and the setting.
    pub fn detail(self) -> &'static str {
        match self {
            SlashRefusal::Listener => {
                "the path has an escaped slash or a backslash, and the listener has \
                 escaped_slashes = refuse"
            }
            SlashRefusal::Backslash => {
                "the path has a backslash, which needs escaped_slashes = keep or literalPath"
            }
            SlashRefusal::DotSegment => {
                "with %2F decoded, the path has a dot segment, which needs escaped_slashes = keep \
                 or literalPath"
            }
            SlashRefusal::Elsewhere => {
                "with %2F decoded, the path reaches another route, service or guard; \
                 escaped_slashes = keep allows all but the guard"
            }
        }
    }
}

/// Checks a path that was normalised with [`EscapedSlashes::Keep`] for a listener without that
/// setting. The table must still check where the decoded path leads.
pub fn check_slashes(normal: &str) -> Result<(), SlashRefusal> {
    match normal {
        _ if normal.contains("%5C") => Err(SlashRefusal::Backslash),
        _ if has_dot_segment(normal) => Err(SlashRefusal::DotSegment),
        _ => Ok(()),
    }
}

/// Returns true if a path is definitely normalised: it contains no escapes, needs no escaping, and
/// has no element that begins with a dot. This runs for every request, so it uses a single pass.
fn is_normal(path: &str) -> bool {
    let mut begins_element = false;
    path.bytes().all(|byte| {
        let begins = std::mem::replace(&mut begins_element, byte == b'/');
        ALLOWED_UNESCAPED[usize::from(byte)] && !(begins && byte == b'.')
    })
}

fn push_element(
    normal: &mut String,
    element: &str,
    slashes: EscapedSlashes,
) -> Result<(), PathError> {
    let mut bytes = element.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'%' => push_decoded(
                normal,
                hex_digit(bytes.next())? * 16 + hex_digit(bytes.next())?,
                slashes,
            )?,
            b'\\' => push_decoded(normal, byte, slashes)?,
            byte if is_plain(byte) => normal.push(char::from(byte)),
            b'?' | b'#' | 0..=b' ' | 0x7f.. => return Err(PathError::Byte(byte)),
            byte => push_escape(normal, byte),
        }
    }
    Ok(())
}

fn push_decoded(normal: &mut String, byte: u8, slashes: EscapedSlashes) -> Result<(), PathError> {
    match byte {
        0 => return Err(PathError::Nul),
        b'/' | b'\\' if slashes == EscapedSlashes::Refuse => return Err(PathError::EscapedSlash),
        byte if is_unreserved(byte) => normal.push(char::from(byte)),
        byte => push_escape(normal, byte),
    }
    Ok(())
}

fn push_escape(normal: &mut String, byte: u8) {
    normal.extend(escape(byte).map(char::from));
}

fn hex_digit(byte: Option<u8>) -> Result<u8, PathError> {
    match byte {
        Some(byte @ b'0'..=b'9') => Ok(byte - b'0'),
        Some(byte @ b'a'..=b'f') => Ok(byte - b'a' + 10),
        Some(byte @ b'A'..=b'F') => Ok(byte - b'A' + 10),
        _ => Err(PathError::Escape),
    }
}

/// A lookup table of the bytes that may appear unescaped in a path, including `/`.
const ALLOWED_UNESCAPED: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = byte as u8 == b'/' || is_plain(byte as u8);
        byte += 1;
    }
    table
};

/// Returns true for an unreserved character (RFC 3986 §2.3).
const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// Returns true if `byte` may appear unescaped in a path element (`pchar` in RFC 3986 §3.3).
const fn is_plain(byte: u8) -> bool {
    is_unreserved(byte)
        || matches!(
            byte,
            b'!' | b'$'
                | b'&'
                | b'\''
                | b'('
                | b')'
                | b'*'
                | b'+'
                | b','
                | b';'
                | b'='
                | b':'
                | b'@'
        )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_have_one_spelling() {
        let table = [
            ("/", "/"),
            ("/a/b/", "/a/b/"),
            ("/a//b", "/a//b"),
            ("/%61%2D%7e", "/a-~"),
            ("/%c3%a9", "/%C3%A9"),
            ("/a%2521", "/a%2521"),
            ("/a%252e%252e", "/a%252e%252e"),
            ("/a/./b", "/a/b"),
            ("/a/.", "/a/"),
            ("/a/..", "/"),
            ("/a/b/../", "/a/"),
            ("/../../a", "/a"),
            ("/..", "/"),
            ("/a/%2e%2E/b", "/b"),
            ("/a/.%2e", "/"),
            ("/a//../b", "/a/b"),
            ("/...", "/..."),
            ("/.well-known/x", "/.well-known/x"),
            ("/{a}[1]|", "/%7Ba%7D%5B1%5D%7C"),
            ("/a;v=1,2@:", "/a;v=1,2@:"),
        ];
        for (path, normal) in table {
            assert_eq!(
                normalize(path, EscapedSlashes::Refuse).as_deref(),
                Ok(normal),
                "{path}"
            );
        }
        assert!(matches!(
            normalize("/a//b.c", EscapedSlashes::Refuse),
            Ok(Cow::Borrowed(_))
        ));
    }

    #[test]
    fn invalid_and_ambiguous_paths_are_refused() {
        let table = [
            ("", PathError::NotAbsolute),
            ("a", PathError::NotAbsolute),
            ("*", PathError::NotAbsolute),
            ("/%2f", PathError::EscapedSlash),
            ("/%5C", PathError::EscapedSlash),
            ("/a\\b", PathError::EscapedSlash),
            ("/%00", PathError::Nul),
            ("/%", PathError::Escape),
            ("/%4", PathError::Escape),
            ("/%4/", PathError::Escape),
            ("/%+1", PathError::Escape),
            ("/a b", PathError::Byte(b' ')),
            ("/a?b", PathError::Byte(b'?')),
            ("/a#b", PathError::Byte(b'#')),
            ("/é", PathError::Byte(0xc3)),
            ("/\u{7f}", PathError::Byte(0x7f)),
        ];
        for (path, error) in table {
            assert_eq!(
                normalize(path, EscapedSlashes::Refuse),
                Err(error),
                "{path}"
            );
        }
    }

    #[test]
    fn kept_escaped_slashes_do_not_separate() {
        assert_eq!(
            normalize("/a/..%2f..\\b", EscapedSlashes::Keep).as_deref(),
            Ok("/a/..%2F..%5Cb")
        );
        assert_eq!(normalize("/%00", EscapedSlashes::Keep), Err(PathError::Nul));
    }

    proptest! {
        #[test]
        fn normalising_twice_changes_nothing(path in "/[a.%2efF5c/{\\\\;~0-9]{0,24}", keep: bool) {
            let slashes = if keep { EscapedSlashes::Keep } else { EscapedSlashes::Refuse };
            if let Ok(once) = normalize(&path, slashes) {
                prop_assert_eq!(normalize(&once, slashes), Ok(once.clone()));
                prop_assert!(once.split('/').all(|element| element != "." && element != ".."));
            }
        }

        #[test]
        fn no_text_panics(path in "\\PC*") {
            let _ = normalize(&path, EscapedSlashes::Keep);
            let _ = normalize(&format!("/{path}"), EscapedSlashes::Refuse);
        }
    }
}
