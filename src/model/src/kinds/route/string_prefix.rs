//! Expressions that only require a value to start with a text, such as `/api.*` and `(?i)/api.*`.
//!
//! They are compared directly, so they need no compiled expression. In a
//! [refusal](crate::refusal), they do not count towards the cluster's limit.

use regex_syntax::hir::{Class, Hir, HirKind, Look};

use super::pattern::parse;

/// An expression that consists of a text and `.*`.
#[derive(Clone)]
pub(super) struct StringPrefix {
    text: Box<[u8]>,
    ignores_case: bool,
    /// Whether the rest of the value may contain line feeds, as with `(?s)`.
    accepts_line_feeds: bool,
}

/// Returns the ranges of bytes that `tree` matches, if it is a class of bytes.
fn ranges(tree: &Hir) -> Option<Vec<(u8, u8)>> {
    match tree.kind() {
        HirKind::Class(Class::Bytes(class)) => {
            Some(class.iter().map(|it| (it.start(), it.end())).collect())
        }
        _ => None,
    }
}

/// Returns the letter that `tree` matches in both cases, if it matches nothing else.
fn letter_in_both_cases(tree: &Hir) -> Option<u8> {
    let ranges = ranges(tree)?;
    let upper = ranges.first()?.0;
    let lower = upper.to_ascii_lowercase();
    (ranges == [(upper, upper), (lower, lower)]).then_some(lower)
}

impl StringPrefix {
    /// Returns the prefix that an expression describes, or `None` if it describes anything else.
    pub(super) fn of(source: &str, tree: &Hir) -> Option<StringPrefix> {
        // The compiler decides whether a comment at the end is valid.
        if source.contains('#') {
            return None;
        }
        let (rest, parts) = match tree.kind() {
            HirKind::Concat(parts) => parts.split_last()?,
            _ => (tree, &[][..]),
        };
        let accepts_line_feeds = match rest.kind() {
            HirKind::Repetition(it) if it.min == 0 && it.max.is_none() => {
                match ranges(&it.sub)?[..] {
                    [(0, 255)] => true,
                    [(0, 9), (11, 255)] => false,
                    _ => return None,
                }
            }
            _ => return None,
        };
        let mut text = Vec::new();
        let mut ignores_case = false;
        let mut has_fixed_case = false;
        for part in parts
            .iter()
            .skip_while(|it| *it.kind() == HirKind::Look(Look::Start))
        {
            if let HirKind::Literal(literal) = part.kind() {
                has_fixed_case |= literal.0.iter().any(u8::is_ascii_alphabetic);
                text.extend_from_slice(&literal.0);
            } else {
                ignores_case = true;
                text.push(letter_in_both_cases(part)?);
            }
        }
        (!(ignores_case && has_fixed_case)).then(|| StringPrefix {
            text: text.into(),
            ignores_case,
            accepts_line_feeds,
        })
    }

    pub(super) fn ignoring_case(&self) -> StringPrefix {
        StringPrefix {
            ignores_case: true,
            ..self.clone()
        }
    }

    pub(super) fn matches(&self, value: &[u8]) -> bool {
        let Some((start, rest)) = value.split_at_checked(self.text.len()) else {
            return false;
        };
        let has_start = match self.ignores_case {
            true => start.eq_ignore_ascii_case(&self.text),
            false => *start == *self.text,
        };
        has_start && (self.accepts_line_feeds || !rest.contains(&b'\n'))
    }
}

/// Returns true if `expression` is valid, and needs no compiled form.
pub(crate) fn is_string_prefix(expression: &str) -> bool {
    parse(expression).is_ok_and(|tree| StringPrefix::of(expression, &tree).is_some())
}
