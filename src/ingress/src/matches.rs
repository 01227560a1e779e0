//! The conditions on a path that stand for nginx's locations.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use raftgate_model::refusal::{covering_expression, respelled_expression};
use raftgate_model::spec::Pattern;
use regex_syntax::escape;
use serde_json::{Value, json};

use crate::annotations::valid_rule;

/// The characters that nginx decodes before it matches, besides those outside ASCII.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ');

/// A condition on a path. A later variant wins against an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Match {
    Prefix(String),
    Expression(String),
    Exact(String),
}

pub(crate) fn encoded(path: &str) -> String {
    utf8_percent_encode(path, ENCODED).to_string()
}

impl Match {
    pub(crate) fn exact(path: &str) -> Match {
        Match::Exact(encoded(path))
    }

    pub(crate) fn prefix(path: &str) -> Match {
        match path.trim_end_matches('/') {
            "" => Match::Prefix("/".to_owned()),
            elements => Match::Prefix(encoded(elements)),
        }
    }

    /// Returns the match for one of nginx's expressions, which ignores case and has no end.
    pub(crate) fn expression(text: &str) -> Match {
        let text = encoded(text);
        Match::Expression(respelled_expression(&match text.contains('|') {
            true => format!("(?i)(?:{text}).*"),
            false => format!("(?i){text}.*"),
        }))
    }

    /// Returns the match for the literal `start`, followed by the expression `rest`.
    pub(crate) fn starting(start: &str, rest: &str) -> Match {
        Match::Expression(escape(&encoded(start)) + rest)
    }

    /// Returns a match for all that a path may mean, although it is not valid.
    pub(crate) fn covering(path: &str) -> Match {
        Match::Expression(covering_expression(&format!("(?i){path}")))
    }

    pub(crate) fn is_prefix(&self) -> bool {
        matches!(self, Match::Prefix(_))
    }

    pub(crate) fn to_json(&self) -> Value {
        match self {
            Match::Prefix(value) => json!({"type": "PathPrefix", "value": value}),
            Match::Expression(value) => json!({"type": "RegularExpression", "value": value}),
            Match::Exact(value) => json!({"type": "Exact", "value": value}),
        }
    }

    /// Returns the reason why a route cannot have this match.
    pub(crate) fn problem(&self) -> Option<String> {
        valid_rule(json!({"matches": [{"path": self.to_json()}]})).err()
    }

    /// Returns the number of groups that a rewrite can refer to.
    pub(crate) fn groups(&self) -> usize {
        let Match::Expression(text) = self else {
            return 0;
        };
        let mut parser = regex_syntax::ParserBuilder::new()
            .utf8(false)
            .unicode(false)
            .build();
        parser
            .parse(text)
            .map_or(0, |it| it.properties().explicit_captures_len())
    }

    /// Returns the precedence of the match if it accepts `path`. The greater value wins.
    pub(crate) fn rank_for(&self, path: &str) -> Option<(u8, usize)> {
        let (kind, text, is_match) = match self {
            Match::Prefix(text) => {
                let rest = path.strip_prefix(text.trim_end_matches('/'));
                (
                    0,
                    text,
                    rest.is_some_and(|it| it.is_empty() || it.starts_with('/')),
                )
            }
            Match::Expression(text) => (
                1,
                text,
                Pattern::new(text).is_ok_and(|it| it.matches(path.as_bytes())),
            ),
            Match::Exact(text) => (2, text, text == path),
        };
        is_match.then_some((kind, text.len()))
    }

    /// Returns a text in lower case with which all paths of an expression start.
    fn literal_start(&self) -> Option<String> {
        let Match::Expression(text) = self else {
            return None;
        };
        let cover = covering_expression(text).to_ascii_lowercase();
        let start = cover.strip_suffix(".*").unwrap_or_default();
        Some(start.trim_start_matches("(?i)").to_owned())
    }
}

/// Pads expressions so that each wins against the earlier ones, because a route prefers the longer
/// expression. Those that cannot match the same path need no order, which keeps the padding short.
pub(crate) fn keep_order<'m>(matches: impl Iterator<Item = &'m mut Match>) {
    let mut longest: BTreeMap<String, usize> = BTreeMap::new();
    for condition in matches {
        let (Some(start), Match::Expression(text)) = (condition.literal_start(), condition) else {
            continue;
        };
        let shorter = start
            .char_indices()
            .filter_map(|(end, _)| longest.get(&start[..end]));
        let longer = longest
            .range(start.clone()..)
            .take_while(|(other, _)| other.starts_with(&start));
        let minimum = shorter
            .chain(longer.map(|(_, it)| it))
            .max()
            .map_or(0, |it| it + 1);
        text.insert_str(0, &"^".repeat(minimum.saturating_sub(text.len())));
        longest.insert(start, text.len());
    }
}
