//! Warnings for match values that look like patterns but are compared literally.
//!
//! A rule with such a value matches almost nothing, so the requests meant for it go to another rule
//! and bypass its policies.

use crate::spec::PathMatchType;
use crate::template::parameter_name;

/// Returns a warning that suggests a replacement match if the syntax of `path` does not suit its
/// match type.
pub fn path_warning(match_type: PathMatchType, path: &str) -> Option<String> {
    if !path.contains(['*', ':', '{', '<', '[', '|', '\\', '^', '$', '+']) {
        return None;
    }
    // In nginx and Traefik this matches a prefix, but here an expression matches the whole path.
    if let Some(prefix) = path.strip_prefix('^').filter(|rest| {
        !rest.contains(['|', '(', '?']) && path_warning(PathMatchType::Exact, rest).is_none()
    }) && match_type == PathMatchType::RegularExpression
    {
        let instead = written("PathPrefix", prefix);
        return Some(format!(
            "{path:?} matches only {prefix:?}, because an expression must match the whole path; \
             write {instead}"
        ));
    }
    if match_type == PathMatchType::RegularExpression && is_anchored_only_at_start(path) {
        let whole = if has_outer_alternatives(path) {
            format!("({path}).*")
        } else {
            format!("{path}.*")
        };
        let instead = written("RegularExpression", &whole);
        return Some(format!(
            "{path:?} does not match longer paths, because an expression must match the whole \
             path; write {instead}, or end it with `$`"
        ));
    }
    let has_parameter = |prefix: &str| {
        path.split('/')
            .any(|part| part.starts_with(prefix) && parameter(part).is_some())
    };
    let is_suspect = match match_type {
        PathMatchType::Exact | PathMatchType::PathPrefix => {
            is_regex(path) || path.contains(['*', '{', '[']) || has_parameter("")
        }
        PathMatchType::PathTemplate => path.split('/').any(|part| {
            !part.starts_with('{') && path_warning(PathMatchType::Exact, part).is_some()
        }),
        PathMatchType::RegularExpression => {
            !is_regex(path) && (path.ends_with("/*") || path.ends_with("/**") || has_parameter(":"))
        }
    };
    is_suspect.then(|| {
        let instead = replacement(match_type, path);
        format!(
            "{path:?} looks like a pattern that type {match_type:?} does not support, so it will \
             not match the intended paths; write {instead}"
        )
    })
}

/// Returns a warning if the `Exact` value of the header or query parameter `name` is a pattern.
pub(crate) fn value_warning(name: &str, value: &str) -> Option<String> {
    let name = name.to_ascii_lowercase();
    // `Accept: */*` and `If-Match: *` are literal values.
    let has_literal_stars = name.starts_with("accept") || name.starts_with("if-");
    let expression = if is_regex(value) {
        value.to_owned()
    } else if value.contains('*') && !has_literal_stars {
        glob(value)
    } else {
        return None;
    };
    Some(format!(
        "looks like a pattern, but type Exact compares it literally; write {}",
        written("RegularExpression", &expression)
    ))
}

/// Returns true if an expression starts with `^`, and nothing shows where its author expects it to end.
fn is_anchored_only_at_start(expression: &str) -> bool {
    let start = expression
        .trim_start_matches("(?i)")
        .trim_start_matches('(');
    let end = expression.trim_end_matches([')', '?']);
    // `(/|$)` accepts a longer path in nginx.
    let has_end = [".*", ".+", "$", r"\z"]
        .iter()
        .any(|ending| end.ends_with(ending))
        && !end.ends_with("/|$");
    start.starts_with('^') && !has_end
}

fn has_outer_alternatives(expression: &str) -> bool {
    let is_outer = |before: &str| before.matches('(').count() == before.matches(')').count();
    expression
        .match_indices('|')
        .any(|(index, _)| is_outer(&expression[..index]))
}

fn is_regex(text: &str) -> bool {
    let has_operator = [
        ".*", ".+", "]+", "]*", "]{", "[^", "\\d", "\\w", "\\.", "(?",
    ]
    .iter()
    .any(|part| text.contains(part));
    let has_range = ["[0-9", "[a-z", "[A-Z"]
        .iter()
        .any(|part| text.contains(part));
    let has_alternatives = text.contains('|') && (text.contains('(') || text.contains("|/"));
    has_operator || has_range || has_alternatives || text.starts_with('^') || text.ends_with('$')
}

/// Returns the name in `:id`, `{id}`, `{id:int}`, `<id>` or `[id]`.
fn parameter(segment: &str) -> Option<String> {
    let brackets = [(":", ""), ("{", "}"), ("<", ">"), ("[", "]")];
    let inner = brackets
        .iter()
        .find_map(|(open, close)| segment.strip_prefix(open)?.strip_suffix(close))?;
    parameter_name(&inner.split(':').next()?.replace('-', "_")).ok()
}

/// Returns the match that the author of `path` probably meant.
fn replacement(match_type: PathMatchType, path: &str) -> String {
    let segments: Vec<&str> = path.split('/').collect();
    let is_rest =
        |segment: &&&str| matches!(**segment, "*" | "**" | ".*") || segment.starts_with("{*");
    let has_rest = segments.last().filter(is_rest).is_some();
    let fixed = &segments[..segments.len() - usize::from(has_rest)];
    let convert = |(index, segment): (usize, &&str)| match parameter(segment) {
        Some(name) => Some(format!("{{{name}}}")),
        None if *segment == "*" => Some(format!("{{part{index}}}")),
        None => (!is_regex(segment) && !segment.contains(['*', '{', '[', '|']))
            .then(|| (*segment).to_owned()),
    };
    let Some(converted) = fixed
        .iter()
        .enumerate()
        .map(convert)
        .collect::<Option<Vec<_>>>()
    else {
        let convert = |segment: &&str| match parameter(segment) {
            Some(_) => "[^/]+".to_owned(),
            None if is_regex(path) => (*segment).to_owned(),
            None => glob(segment),
        };
        return written(
            "RegularExpression",
            &segments.iter().map(convert).collect::<Vec<_>>().join("/"),
        );
    };
    let base = converted.join("/");
    let below = written(
        "PathTemplate",
        &format!("{}/{{*rest}}", base.trim_end_matches('/')),
    );
    match (base.contains('{'), has_rest) {
        (false, _) => written("PathPrefix", if base.is_empty() { "/" } else { &base }),
        (true, true) => below,
        (true, false) if match_type == PathMatchType::PathPrefix => {
            format!(
                "{}, and {below} for the paths below it",
                written("PathTemplate", &base)
            )
        }
        (true, false) => written("PathTemplate", &base),
    }
}

/// Converts `*`, `{name}` and `{a,b}` to a regular expression.
fn glob(text: &str) -> String {
    let literal = |text: &str| {
        text.split('*')
            .map(regex::escape)
            .collect::<Vec<_>>()
            .join(".*")
    };
    let braces = text
        .split_once('{')
        .and_then(|(before, rest)| Some((before, rest.split_once('}')?)));
    let Some((before, (inner, after))) = braces else {
        return literal(text);
    };
    let group = if inner.contains(',') {
        format!("({})", literal(inner).replace(',', "|"))
    } else {
        "[^/]+".to_owned()
    };
    format!("{}{group}{}", literal(before), glob(after))
}

fn written(match_type: &str, value: &str) -> String {
    format!("{{type: {match_type}, value: {value:?}}}")
}

#[cfg(test)]
mod tests {
    use super::PathMatchType::{Exact, PathPrefix, PathTemplate, RegularExpression};
    use super::*;

    #[test]
    fn paths_that_look_like_patterns_get_a_replacement() {
        for (match_type, path, expected_type, expected) in [
            (PathPrefix, "/admin/*", "PathPrefix", "/admin"),
            (Exact, "/**", "PathPrefix", "/"),
            (PathPrefix, "/admin/.*", "PathPrefix", "/admin"),
            (PathPrefix, "/admin/:id", "PathTemplate", "/admin/{id}"),
            (
                PathPrefix,
                "/admin/{id}",
                "PathTemplate",
                "/admin/{id}/{*rest}",
            ),
            (Exact, "/a/*/<id>", "PathTemplate", "/a/{part2}/{id}"),
            (Exact, "/v[0-9]+/a", "RegularExpression", "/v[0-9]+/a"),
            (PathPrefix, "/(a|b)", "RegularExpression", "/(a|b)"),
            (
                PathPrefix,
                "/*.{js,css}",
                "RegularExpression",
                r"/.*\.(js|css)",
            ),
            (
                PathTemplate,
                "/{team}/:id/*",
                "PathTemplate",
                "/{team}/{id}/{*rest}",
            ),
            (RegularExpression, "/admin/*", "PathPrefix", "/admin"),
            (RegularExpression, "/admin/**", "PathPrefix", "/admin"),
            (RegularExpression, "^/admin", "PathPrefix", "/admin"),
            (
                RegularExpression,
                "^/api/(pay|users)/",
                "RegularExpression",
                "^/api/(pay|users)/.*",
            ),
            (
                RegularExpression,
                "(?i)^/a(/|$)",
                "RegularExpression",
                "(?i)^/a(/|$).*",
            ),
            (
                RegularExpression,
                "^/a|^/b",
                "RegularExpression",
                "(^/a|^/b).*",
            ),
        ] {
            let warning = path_warning(match_type, path).unwrap_or_default();
            assert!(
                warning.contains(&written(expected_type, expected)),
                "{path}: {warning}"
            );
        }
    }

    #[test]
    fn literal_values_get_no_warning() {
        for path in [
            "/",
            "/v1/jobs:cancel",
            "/odata/$metadata",
            "/Products(1)",
            "/c++",
            "/a.b",
            "/@ada",
        ] {
            assert_eq!(path_warning(PathPrefix, path), None, "{path}");
        }
        assert_eq!(path_warning(PathTemplate, "/a/{id}/{*rest}"), None);
        assert_eq!(path_warning(RegularExpression, "/a/.*"), None);
        for (name, value) in [
            ("Accept", "*/*"),
            ("if-match", "*"),
            ("x-user", "auth0|7"),
            ("v", "1.2"),
        ] {
            assert_eq!(value_warning(name, value), None, "{value}");
        }
    }

    #[test]
    fn header_and_query_values_get_a_regular_expression() {
        for (value, expected) in [
            ("*", ".*"),
            ("Bearer *", "Bearer .*"),
            ("^v[12]$", "^v[12]$"),
        ] {
            let warning = value_warning("x", value).unwrap_or_default();
            assert!(
                warning.ends_with(&written("RegularExpression", expected)),
                "{value}: {warning}"
            );
        }
    }
}
