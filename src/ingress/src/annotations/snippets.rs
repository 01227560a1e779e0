//! Reads snippets that only set or remove headers. Any other directive may guard access, so it
//! refuses the Ingress.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

use serde_json::json;

use super::headers::{HeaderEdit, Side, Statics, modifier};
use super::urls::with_placeholders;
use super::{Reader, valid_rule};
use crate::object::Path;

/// The maximum size of a snippet.
const BYTES_MAX: usize = 16 * 1024;

/// Reads one word. nginx treats a backslash as an escape only before some characters.
fn word(text: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let quote = text.next_if(|it| matches!(it, '"' | '\''));
    let ends = |it: char| it.is_ascii_whitespace() || it == ';';
    let mut word = String::new();
    while let Some(next) = text.next_if(|it| quote.is_some() || !ends(*it)) {
        match next {
            _ if Some(next) == quote && text.peek().is_none_or(|it| ends(*it)) => return Ok(word),
            _ if Some(next) == quote => return Err("has no space after a closing quote".to_owned()),
            '{' if quote.is_none() && !word.ends_with('$') => return Err("has a block".to_owned()),
            '\\' => match text.next() {
                Some(escaped @ ('"' | '\'' | '\\')) => word.push(escaped),
                Some('t') => word.push('\t'),
                Some('r' | 'n') => return Err("has a line break in a value".to_owned()),
                other => word.extend(['\\'].into_iter().chain(other)),
            },
            _ => word.push(next),
        }
    }
    quote.map_or(Ok(word), |_| {
        Err("has a quote that is not closed".to_owned())
    })
}

/// Returns the words of the next directive, or none at the end of the snippet.
fn directive(text: &mut Peekable<Chars<'_>>) -> Result<Vec<String>, String> {
    const KNOWN: [&str; 4] = [
        "add_header",
        "more_clear_headers",
        "more_set_headers",
        "proxy_set_header",
    ];
    let mut words: Vec<String> = Vec::new();
    loop {
        match (text.peek().copied(), words.first()) {
            (_, Some(name)) if !KNOWN.contains(&name.as_str()) => {
                return Err(format!(
                    "has the directive {name:.40?}, which may guard access"
                ));
            }
            (None, None) => return Ok(words),
            (None, Some(name)) => return Err(format!("lacks the `;` after `{name}`")),
            (Some(';'), Some(_)) => {
                text.next();
                return Ok(words);
            }
            (Some('#'), _) => drop(text.find(|it| *it == '\n')),
            (Some(next), _) if next.is_ascii_whitespace() => drop(text.next()),
            (Some(_), _) => words.push(word(text)?),
        }
    }
}

/// Returns the edits, and whether nginx would apply one only to successful responses.
fn parse(snippet: &str) -> Result<(Vec<HeaderEdit>, bool), String> {
    if snippet.len() > BYTES_MAX {
        return Err(format!("is longer than {BYTES_MAX} bytes"));
    }
    let mut text = snippet.chars().peekable();
    let mut edits: Vec<HeaderEdit> = Vec::new();
    let mut skips_errors = false;
    loop {
        let words = directive(&mut text)?;
        let words = Vec::from_iter(words.iter().map(String::as_str));
        let is_plain = |it: &&str| {
            !it.starts_with('-') && !it.split(':').next().is_some_and(|name| name.contains('*'))
        };
        match words[..] {
            [] => return Ok((edits, skips_errors)),
            ["proxy_set_header", name, value] => {
                edits.push(HeaderEdit::set(Side::Request, name, value))
            }
            ["add_header", name, value] | ["add_header", name, value, "always"] => {
                skips_errors |= words.len() == 3;
                // A filter names each header once. Cookies cannot be joined, so a second one is refused.
                let is_same = |it: &&mut HeaderEdit| {
                    it.is_added
                        && it.name.eq_ignore_ascii_case(name)
                        && !name.eq_ignore_ascii_case("set-cookie")
                };
                match edits.iter_mut().find(is_same) {
                    Some(earlier) => earlier.value += &format!(", {value}"),
                    None => edits.push(HeaderEdit {
                        is_added: true,
                        ..HeaderEdit::set(Side::Response, name, value)
                    }),
                }
            }
            [
                verb @ ("more_set_headers" | "more_clear_headers"),
                ref lines @ ..,
            ] if !lines.is_empty() && lines.iter().all(is_plain) => {
                for line in lines {
                    let (name, value) = line.split_once(':').unwrap_or((line, ""));
                    let value = if verb == "more_set_headers" {
                        value.trim()
                    } else {
                        ""
                    };
                    edits.push(HeaderEdit::set(Side::Response, name, value));
                }
            }
            [name, ..] => {
                return Err(format!(
                    "has `{name}` with options, wildcards or arguments that are not supported"
                ));
            }
        }
    }
}

/// Returns the value, or refuses the Ingress and names the setting that accepts the loss.
fn or_refuse<T: Default>(reader: &mut Reader<'_>, annotation: &str, value: Result<T, String>) -> T {
    let entry = format!(
        "{}/{}:{annotation}",
        reader.owner.namespace, reader.owner.name
    );
    let value = value.map_err(|it| {
        format!(
            "{it} (to serve the Ingress without it, add {entry} to `ingress.ignoreAnnotations`)"
        )
    });
    reader.or_refuse(annotation, value).unwrap_or_default()
}

/// Returns the edits of a snippet for locations or servers.
pub(super) fn read(reader: &mut Reader<'_>, annotation: &str) -> Vec<HeaderEdit> {
    let statics = Statics {
        owner: reader.owner,
        path: &Path::default(),
    };
    let checked =
        parse(reader.take(annotation).unwrap_or_default()).and_then(|(mut edits, skips_errors)| {
            edits.retain(|it| !it.is_implied());
            for side in [Side::Request, Side::Response] {
                if let Some(filter) = modifier(side, edits.iter(), statics)? {
                    valid_rule(json!({"filters": [filter]}))
                        .map_err(|it| format!("is not supported: {it}"))?;
                }
            }
            Ok((edits, skips_errors))
        });
    let (edits, skips_errors) = or_refuse(reader, annotation, checked);
    if skips_errors {
        reader.differs(
            annotation,
            "has `add_header` without `always`, and the header is also added to a backend's errors",
        );
    }
    edits
}

/// Returns `setHeaders` for `auth-snippet`. Its changes of the response never reach the client.
pub(super) fn for_auth(reader: &mut Reader<'_>) -> BTreeMap<String, String> {
    let is_needed = |it: &HeaderEdit| {
        // The gateway always sends these values, and no body.
        let is_ours = matches!(
            (it.name.to_ascii_lowercase().as_str(), it.value.as_str()),
            ("x-forwarded-host", "$http_host")
                | ("x-forwarded-method", "$request_method")
                | ("x-forwarded-uri", "$request_uri")
                | ("content-length", "")
        );
        it.side == Side::Request && !it.is_implied() && !is_ours
    };
    let entry = |it: HeaderEdit| {
        let value = with_placeholders(&it.value, |name| {
            (name == "remote_addr").then(|| "{address}".to_owned())
        })?;
        Ok((it.name.to_ascii_lowercase(), value))
    };
    let parsed = parse(reader.take("auth-snippet").unwrap_or_default());
    let headers =
        parsed.and_then(|(edits, _)| edits.into_iter().filter(is_needed).map(entry).collect());
    or_refuse(reader, "auth-snippet", headers)
}
