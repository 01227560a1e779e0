//! Tests for the matches of a rule.

use super::*;

#[test]
fn invalid_matches_are_reported() {
    let header =
        |name: &str, value: &str| with_match(json!({"headers": [{"name": name, "value": value}]}));
    let seventeen = vec![json!({"name": "a", "value": "b"}); 17];
    let table: Vec<(Value, Vec<(&str, &str)>)> = vec![
        (
            with_path("RegularExpression", "/a(.*"),
            vec![("/rules/0/matches/0/path/value", "unclosed group at byte 2")],
        ),
        (
            with_path("RegularExpression", ""),
            vec![("/rules/0/matches/0/path/value", "must not be empty")],
        ),
        (
            with_path("RegularExpression", &"a".repeat(1025)),
            vec![("/rules/0/matches/0/path/value", "at most 1024 bytes")],
        ),
        (
            with_path("RegularExpression", r"[\w]{1000}{100}"),
            vec![("/rules/0/matches/0/path/value", "compiles to more than")],
        ),
        (
            with_match(json!({"path": {"type": "RegularExpression"}})),
            vec![("/rules/0/matches/0/path/value", "is required")],
        ),
        (
            with_path("Prefix", "/a"),
            vec![(
                "/rules/0/matches/0/path/type",
                "valid values are Exact, PathPrefix, PathTemplate",
            )],
        ),
        (
            with_match(json!({"path": "/a"})),
            vec![("/rules/0/matches/0/path", "expected an object")],
        ),
        (
            with_match(json!({"path": {"val": "/a"}})),
            vec![("/rules/0/matches/0/path/val", "did you mean \"value\"?")],
        ),
        (
            with_match(json!({"method": "get"})),
            vec![("/rules/0/matches/0/method", "valid values are GET, HEAD")],
        ),
        (
            with_match(json!({"headers": {}})),
            vec![("/rules/0/matches/0/headers", "expected an array")],
        ),
        (
            with_match(json!({"headers": seventeen})),
            vec![("/rules/0/matches/0/headers", "at most 16")],
        ),
        (
            with_match(json!({"queryParams": seventeen})),
            vec![("/rules/0/matches/0/queryParams", "at most 16")],
        ),
        (
            with_match(json!({"headers": [{}]})),
            vec![
                ("/rules/0/matches/0/headers/0/name", "is required"),
                ("/rules/0/matches/0/headers/0/value", "is required"),
            ],
        ),
        (
            header("a b", "c"),
            vec![("/rules/0/matches/0/headers/0/name", "RFC 9110")],
        ),
        (
            header(":path", "c"),
            vec![("/rules/0/matches/0/headers/0/name", "RFC 9110")],
        ),
        (
            header("a", ""),
            vec![("/rules/0/matches/0/headers/0/value", "must not be empty")],
        ),
        (
            header("a", &"v".repeat(4097)),
            vec![(
                "/rules/0/matches/0/headers/0/value",
                "at most 4096 bytes, found 4097",
            )],
        ),
        (
            with_match(
                json!({"headers": [{"type": "RegularExpression", "name": "a", "value": "[b"}]}),
            ),
            vec![(
                "/rules/0/matches/0/headers/0/value",
                "unclosed character class",
            )],
        ),
        (
            with_match(
                json!({"queryParams": [{"type": "RegularExpression", "name": "a", "value": "(?=b)"}]}),
            ),
            vec![("/rules/0/matches/0/queryParams/0/value", "look-around")],
        ),
        (
            with_match(json!({"queryParams": [{"type": "Regex", "name": "a", "value": "b"}]})),
            vec![(
                "/rules/0/matches/0/queryParams/0/type",
                "valid values are Exact, RegularExpression",
            )],
        ),
    ];
    for (document, expected) in table {
        assert_bad_route(&document, &expected);
    }
}

#[test]
fn path_values_are_checked_and_normalised() {
    let bad = [
        ("Exact", "", "must not be empty"),
        ("Exact", "a", "start with `/`"),
        ("PathPrefix", "/a//b", "`//`"),
        ("PathPrefix", "/a/./b", "`/./`"),
        ("PathPrefix", "/a/../b", "`/../`"),
        ("Exact", "/a/%2e%2E/b", "`/../`"),
        ("Exact", "/a%2fb", "`%2f`"),
        ("Exact", "/a%2Fb", "`%2f`"),
        ("Exact", "/a#b", "`#`"),
        ("Exact", "/a?b", "`?`"),
        ("Exact", "/a/..", "end in `/..`"),
        ("Exact", "/a/.", "end in `/.`"),
        ("Exact", "/a/%2e", "end in `/.`"),
        ("Exact", "/a b", "percent-encoded"),
        ("Exact", "/é", "percent-encoded"),
        ("Exact", "/%zz", "hexadecimal"),
        ("Exact", "/%00", "%00"),
        ("PathTemplate", "/{a}/{a}", "twice"),
        ("PathTemplate", "/{*a}/b", "last"),
        ("PathTemplate", "/x{a}", "whole element"),
    ];
    for (match_type, value, part) in bad {
        assert_bad_route(
            &with_path(match_type, value),
            &[("/rules/0/matches/0/path/value", part)],
        );
    }
    let long = format!("/{}", "a".repeat(1024));
    assert_bad_route(
        &with_path("Exact", &long),
        &[("/rules/0/matches/0/path/value", "at most 1024 bytes")],
    );
    let good = [
        ("Exact", "/", "/"),
        ("Exact", "/a/", "/a/"),
        ("Exact", "/%61%c3", "/a%C3"),
        ("PathPrefix", "/", "/"),
        ("PathPrefix", "/a/", "/a"),
        ("PathPrefix", "/a/.b", "/a/.b"),
        ("PathTemplate", "/%61/{x}/{*y}", "/a/{x}/{*y}"),
    ];
    for (match_type, value, normal) in good {
        assert_eq!(
            path_of(&with_path(match_type, value)).value,
            normal,
            "{match_type} {value}"
        );
    }
}

#[test]
fn matches_are_counted_over_all_rules() {
    let matches = |rule: usize, count: usize| -> Vec<Value> {
        (0..count)
            .map(|n| json!({"path": {"type": "Exact", "value": format!("/{rule}/{n}")}}))
            .collect()
    };
    let rules = |counts: &[usize]| -> Value {
        let rules: Vec<_> = counts
            .iter()
            .enumerate()
            .map(|(rule, count)| json!({"matches": matches(rule, *count)}))
            .collect();
        json!({"rules": rules})
    };
    good_route(&rules(&[64, 64]));
    assert_bad_route(
        &rules(&[64, 64, 1]),
        &[("/rules", "at most 128 matches across all rules, found 129")],
    );
    assert_bad_route(
        &rules(&[65]),
        &[("/rules/0/matches", "at most 64 elements, found 65")],
    );
    good_route(&rules(&[1; 16]));
    assert_bad_route(
        &rules(&[1; 17]),
        &[("/rules", "at most 16 elements, found 17")],
    );
}
