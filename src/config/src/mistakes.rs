//! Explains common mistakes in a node's configuration, for which the TOML parser and serde report
//! only a symptom. No explanation quotes a value, because it could be a token.

use raftgate_model::spelling::suggestion;
use raftgate_model::typography;
use serde::Deserialize as _;
use toml::{Table, Value};

use super::file::NodeFile;

/// The top-level sections.
pub(super) const SECTIONS: [&str; 10] = [
    "buffers",
    "backup",
    "cluster",
    "admin",
    "listener",
    "access_log",
    "tracing",
    "secrets",
    "acme",
    "files",
];

const ONE_LISTENER: &str = "a node can have several listeners, so each needs double brackets: \
                            write [[listener]] instead of [listener]";

/// Returns the cause and the fix of a syntax error in `text`, if the mistake is a common one.
pub(super) fn explain_syntax(text: &str, error: &toml::de::Error) -> Option<String> {
    let before = text.get(..error.span()?.start)?;
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    let line = text[line_start..].lines().next()?;
    if let Some(advice) = typography::advice(line) {
        return Some(advice);
    }
    let line = line.trim();
    let separator = line.chars().find(|c| matches!(c, '=' | ':'));
    let advice = if line.starts_with("[listener]") || line.starts_with("[[listener]]") {
        ONE_LISTENER
    } else if error.message().starts_with("carriage return") {
        "save the file with Unix (LF) or Windows (CRLF) line endings"
    } else if line.starts_with(';') || line.starts_with("//") || line.starts_with("/*") {
        "a comment in TOML starts with #"
    } else if separator == Some(':') || line == "{" || line == "---" {
        "a node's configuration is TOML, not YAML or JSON: write key = \"value\""
    } else if error.message().contains("duplicate key") {
        "a key or section may appear only once; remove one, or merge the two sections"
    } else if line.contains('\\') {
        "a backslash starts an escape in double quotes; put the value in single quotes"
    } else if separator == Some('=') && !line.contains(['"', '\'']) {
        "text, addresses, durations and sizes need quotes, as in \"30s\"; booleans are true and \
         false"
    } else {
        return None;
    };
    Some(advice.to_owned())
}

/// Returns the key and the explanation if a section has the wrong number of brackets.
pub(super) fn wrong_brackets(root: &Table) -> Option<(&'static str, String)> {
    SECTIONS.into_iter().find_map(|section| {
        let message = match (section, root.get(section)?) {
            ("listener", Value::Table(_)) => ONE_LISTENER.to_owned(),
            ("listener", _) => return None,
            (_, Value::Array(_)) => format!(
                "there is only one such section: write [{section}] instead of [[{section}]]"
            ),
            _ => return None,
        };
        Some((section, message))
    })
}

/// Adds the fix to serde's `message` about the key at `path`.
pub(super) fn explain_key(path: &str, message: &str) -> String {
    // A type error would quote the value.
    if path == "tracing.headers" {
        return "invalid type: write headers = { NAME = \"VALUE\" }".to_owned();
    }
    if path.starts_with("admin.tokens") && message.starts_with("invalid ") {
        return "invalid type: write tokens = [{ name = \"NAME\", token = \"SECRET\" }], with all \
                values in quotes"
            .to_owned();
    }
    if message.starts_with("unknown ") {
        return explain_unknown(path, message);
    }
    let Some((found, expected)) = message.rsplit_once(", expected ") else {
        return message.to_owned();
    };
    let key = path.rsplit('.').next().unwrap_or(path);
    match expected {
        "a boolean" => format!("{message}; write true or false, without quotes"),
        "u64" | "usize" => format!("{message}; write a whole number, without quotes"),
        "f64" => format!("{message}; write a number, without quotes"),
        "a string" if key.ends_with("address") => {
            format!("{message}; write an IP address and a port, such as \"127.0.0.1:8080\"")
        }
        "a string" | "path string" => format!("{message}; write one value in quotes"),
        "a map" if key == "roots" => {
            format!("{found}; write a table, such as {{ www = \"/srv/www\" }}")
        }
        "a map" => format!("{found}; write a table, such as {{ 1 = \"HOST:PORT\" }}"),
        "a sequence" if key != "listener" => {
            format!("{found}; write a list in brackets, such as [\"a\", \"b\"]")
        }
        _ if path.starts_with("listener") && !path.contains('.') => {
            format!("{found}; write a [[listener]] section with an `address`")
        }
        _ if expected.starts_with("struct ") => {
            format!("{found}; write a [{path}] section with its keys below it")
        }
        _ => message.to_owned(),
    }
}

/// Explains a message of the form ``unknown field `a`, expected one of `b`, `c` ``, or the same for
/// a variant.
fn explain_unknown(path: &str, message: &str) -> String {
    let mut names = message.split('`').skip(1).step_by(2);
    let name = names.next().unwrap_or_default();
    let start = message.split(", expected").next().unwrap_or(message);
    let homes: Vec<&str> = SECTIONS
        .into_iter()
        .filter(|section| is_key_of(Some(section), name))
        .collect();
    // The keys of nested sections, such as `tls`, are rarely misplaced.
    let may_be_misplaced = message.starts_with("unknown field") && path.matches('.').count() <= 1;
    match homes[..] {
        _ if may_be_misplaced && is_key_of(None, name) && !SECTIONS.contains(&name) => format!(
            "{start}; this is a top-level key, so move it above the first [section] of the file"
        ),
        ["listener"] if may_be_misplaced => format!("{start}; move it below [[listener]]"),
        [section] if may_be_misplaced => format!("{start}; move it below [{section}]"),
        _ => match suggestion(name, names) {
            close if close.is_empty() => message.to_owned(),
            close => format!("{start}{close}"),
        },
    }
}

/// Returns true if `section`, or the top level, has the key `name`. This tries to deserialise the
/// key, which avoids a second list of keys.
fn is_key_of(section: Option<&str>, name: &str) -> bool {
    let table = |key: &str, value| Value::Table(Table::from_iter([(key.to_owned(), value)]));
    let probe = table(name, Value::Boolean(true));
    let root = match section {
        None => probe,
        Some("listener") => table("listener", Value::Array(vec![probe])),
        Some(section) => table(section, probe),
    };
    !NodeFile::deserialize(root).is_err_and(|error| error.message().starts_with("unknown field"))
}
