//! Converts expressions from the syntax of Go's `regexp`, which most Kubernetes controllers use, to
//! that of the `regex` crate. A route's expression is converted only if the crate refuses it.

use regex_syntax::escape;
use serde_json::{Map, Value};

use super::pattern::{PATTERN_BYTES_MAX, parse};

/// Converts the expressions in a condition on a path, a header, a parameter or a gRPC method.
pub(crate) fn respell_condition(condition: &mut Map<String, Value>) {
    if condition
        .get("type")
        .is_none_or(|it| it != "RegularExpression")
    {
        return;
    }
    // In a path, `{id}` is a template by mistake, which would match no request.
    let allows_braces = condition.contains_key("name");
    for name in ["value", "service", "method"] {
        if let Some(Value::String(text)) = condition.get_mut(name)
            && text.len() <= PATTERN_BYTES_MAX
            && parse(text).is_err()
            && let Some(valid) = valid_conversion(text, allows_braces)
        {
            *text = valid;
        }
    }
}

/// Converts an expression for a path that was written for Go or PCRE. It stays unchanged if the
/// conversion has the same meaning, or does not help.
pub fn respelled_expression(text: &str) -> String {
    let converted = (text.len() <= PATTERN_BYTES_MAX).then(|| valid_conversion(text, false));
    let differs = |converted: &String| parse(converted) != parse(text);
    (converted.flatten().filter(differs)).unwrap_or_else(|| text.to_owned())
}

fn valid_conversion(text: &str, allows_braces: bool) -> Option<String> {
    Some(converted(text, allows_braces)).filter(|it| parse(it).is_ok())
}

/// Converts `text`. With `allows_braces`, a brace that starts no repetition becomes a literal.
pub(super) fn converted(text: &str, allows_braces: bool) -> String {
    let mut result = String::new();
    let mut rest = text;
    while let Some(next) = take_char(&mut rest) {
        match next {
            '\\' if rest.starts_with('Q') => {
                let quoted;
                (quoted, rest) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                result += &escape(quoted);
            }
            '\\' if rest.starts_with(['p', 'P']) => {
                result += &format!("(?u:{})", take_escape(&mut rest));
            }
            '\\' => result += &take_escape(&mut rest),
            '[' => result += &take_class(&mut rest),
            '{' if allows_braces && !starts_with_count(rest) => result += r"\{",
            other => result.push(other),
        }
    }
    result
}

fn take_char(rest: &mut &str) -> Option<char> {
    let next = rest.chars().next()?;
    *rest = &rest[next.len_utf8()..];
    Some(next)
}

/// Returns true if the text after a `{` makes it a repetition. Go reads any other brace literally.
fn starts_with_count(rest: &str) -> bool {
    let count = rest.split_once('}').map_or("", |(count, _)| count);
    let (min, max) = count.split_once(',').unwrap_or((count, ""));
    !min.is_empty() && min.bytes().chain(max.bytes()).all(|it| it.is_ascii_digit())
}

/// Converts the escape that `rest` starts with, after its backslash.
fn take_escape(rest: &mut &str) -> String {
    let digits = rest
        .bytes()
        .take(3)
        .take_while(|it| (b'0'..=b'7').contains(it))
        .count();
    // A single digit other than 0 is a back-reference.
    if (digits > 1 || rest.starts_with('0'))
        && let Ok(byte) = u8::from_str_radix(&rest[..digits], 8)
    {
        *rest = &rest[digits..];
        return format!(r"\x{byte:02X}");
    }
    let arguments = match rest.as_bytes() {
        [b'x' | b'p' | b'P', b'{', ..] => rest.chars().position(|it| it == '}').unwrap_or(0),
        [b'x', ..] => 2,
        [b'p' | b'P', ..] => 1,
        _ => 0,
    };
    let body: String = (0..=arguments).filter_map(|_| take_char(rest)).collect();
    match body.as_str() {
        // These would be word boundaries.
        "<" | ">" => body,
        _ => format!(r"\{}", body.replace("p{^", "P{")),
    }
}

/// Converts one member of a class, and returns whether it is a single character.
fn take_member(rest: &mut &str) -> Option<(String, bool)> {
    if rest.starts_with("[:")
        && let Some(end) = rest.find(":]")
    {
        let named;
        (named, *rest) = rest.split_at(end + 2);
        return Some((named.to_owned(), false));
    }
    Some(match take_char(rest)? {
        '\\' => {
            let is_class = rest.starts_with(['d', 'D', 's', 'S', 'w', 'W', 'p', 'P']);
            (take_escape(rest), !is_class)
        }
        // Go has neither nested classes nor operators such as `&&`.
        literal => (escape(literal.encode_utf8(&mut [0; 4])), true),
    })
}

/// Converts the class that `rest` starts with, after its `[`.
fn take_class(rest: &mut &str) -> String {
    let mut class = String::from("[");
    if let Some(after) = rest.strip_prefix('^') {
        class.push('^');
        *rest = after;
    }
    while let Some((member, is_single)) = take_member(rest) {
        class += &member;
        if is_single && rest.starts_with('-') && !rest.starts_with("-]") {
            *rest = &rest[1..];
            class.push('-');
            class.extend(take_member(rest).map(|(end, _)| end));
        }
        if let Some(after) = rest.strip_prefix(']') {
            class.push(']');
            *rest = after;
            break;
        }
    }
    match !class.is_ascii() || class.contains(r"\p") || class.contains(r"\P") {
        true => format!("(?u:{class})"),
        false => class,
    }
}
