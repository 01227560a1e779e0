//! The patterns for the subjects of an account.

/// The characters that `*` in a subject pattern does not match.
const SEPARATORS: [char; 2] = [':', '/'];

/// Returns the problem of a pattern, if it has one.
pub(super) fn mistake(pattern: &str) -> Option<&'static str> {
    if pattern.trim() != pattern || pattern.contains(char::is_control) {
        Some("must be one line of text without surrounding spaces")
    } else if pattern.contains("**") {
        Some("`*` does not match `:` or `/`, and there is no `**`; write one `*` for each part")
    } else if !pattern.contains(char::is_alphanumeric) {
        Some(
            "would match any user of the provider; write a pattern such as \
             \"repo:acme/*:ref:refs/heads/main\"",
        )
    } else {
        None
    }
}

/// Returns true if `pattern` matches all of `subject`.
pub fn matches_pattern(pattern: &str, subject: &str) -> bool {
    let mut parts = pattern.split(SEPARATORS).zip(subject.split(SEPARATORS));
    pattern.matches(SEPARATORS).eq(subject.matches(SEPARATORS))
        && parts.all(|(pattern, part)| matches_part(pattern, part))
}

fn matches_part(pattern: &str, part: &str) -> bool {
    let mut texts = pattern.split('*');
    let Some(rest) = texts.next().and_then(|first| part.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = texts.next_back() else {
        return rest.is_empty();
    };
    let rest = texts.try_fold(rest, |rest, text| Some(rest.split_once(text)?.1));
    rest.is_some_and(|rest| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_anchored_and_its_star_stays_in_one_part() {
        for (pattern, subject, expected) in [
            ("repo:acme/*", "repo:acme/shop", true),
            ("repo:acme/*", "repo:acme/shop:ref:main", false),
            ("repo:acme/*", "repo:acme/shop/x", false),
            ("repo:acme/*", "repo:acme:shop", false),
            ("repo:acme/*", "repo:acme2/shop", false),
            ("repo:acme/*", "xrepo:acme/shop", false),
            ("repo:acme/*:ref:main", "repo:acme/shop:ref:main", true),
            ("*@acme.com", "ada@acme.com", true),
            ("*@acme.com", "ada@acme.com.evil", false),
            ("*@acme.com", "ada@acmeXcom", false),
            ("a*b*b", "abb", true),
            ("a*b*b", "ab", false),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(
                matches_pattern(pattern, subject),
                expected,
                "{pattern} {subject}"
            );
        }
    }
}
