//! Tests of the matches that replace those of a rule, and of the expressions behind them.

use regex::bytes::RegexBuilder;
use serde_json::{Value, json};

use crate::Kind;
use crate::managed::validated;
use crate::refusal::{
    Unserved, covering_expression, pattern_count, respelled_expression, routes_of,
};
use crate::spec::Pattern;

#[test]
fn a_cover_has_the_literal_start_of_any_expression() {
    for (expression, expected) in [
        ("/admin/(?!public).*", "/admin/.*"),
        ("^(?!/public)/admin", "/admin.*"),
        (r"/a\.b/(\w+)/\1", r"/a\.b/.*"),
        ("/admins?(?=x)", "/admin.*"),
        ("/admin/a|/admin/b(?!c)", "/admin/.*"),
        ("/admin(?!x)|/other", "/.*"),
        ("/(admin|adm)(?!x)", "/adm.*"),
        ("(?i)(?:/a/b|/a/c)(?!x).*", "(?i)/a/.*"),
        ("/admin(/x|/y", "/.*"),
        ("/admin/[a-", "/admin/.*"),
        (r"/a\Q|\E(?!x)", r"/a\|.*"),
        ("(?x)/a ?", ".*"),
        ("(?<=a)é", ".*"),
    ] {
        assert_eq!(covering_expression(expression), expected, "{expression}");
    }
}

#[test]
fn a_cover_matches_all_that_its_expression_matches_and_a_string_prefix_nothing_else() {
    let parts = [
        "/", "a", "a", "b", "A", ".*", ".*", ".", "?", "*", "+", "|", "(", ")", "(?:", "(?i)",
        "(?s)", "^", "$", "[ab]", "[Aa]", "[|]", "[]a]", "{0}", "{1,2}", r"\.", r"\|", "(?i:",
        "(?-i)",
    ];
    let mut random = fastrand::Rng::with_seed(1);
    let (mut matched, mut prefixes) = (0, 0);
    for _ in 0..4_000 {
        let text: String = (0..random.usize(1..7))
            .map(|_| parts[random.usize(..parts.len())])
            .collect();
        let Ok(pattern) = Pattern::new(&text) else {
            continue;
        };
        let regex = RegexBuilder::new(&format!("^(?:{text})$"))
            .unicode(false)
            .build()
            .unwrap();
        let cover = Pattern::new(&format!("(?s){}", covering_expression(&text))).unwrap();
        assert!(cover.is_string_prefix(), "{text}");
        prefixes += usize::from(pattern.is_string_prefix());
        for _ in 0..60 {
            let value =
                Vec::from_iter((0..random.usize(..4)).map(|_| b"/aabA.|\n"[random.usize(..8)]));
            assert_eq!(
                pattern.matches(&value),
                regex.is_match(&value),
                "{text} {value:?}"
            );
            assert!(
                !pattern.matches(&value) || cover.matches(&value),
                "{text} {value:?}"
            );
            matched += usize::from(pattern.matches(&value));
        }
    }
    assert!(matched > 5_000 && prefixes > 50, "{matched} {prefixes}");
}

#[test]
fn expressions_of_go_are_accepted() {
    for (expression, matching, other) in [
        (r"/admin/[\w-.]+", "/admin/a-b.c", "/admin/a,b"),
        (r"/[\d-z]", "/-", "/y"),
        (r"/\Qa.b\E+", "/a.bb", "/axb"),
        ("/[[]a]", "/[a]", "/a"),
        (r"/[^]\w-&]", "/.", "/]"),
        (r"/[[:alpha:]-.]{2}\101", "/a-A", "/a0A"),
        (r"/\p{Greek}[é-ü]", "/βö", "/bo"),
    ] {
        let spec = json!({"rules": [{"matches": [{"path": {"type": "RegularExpression", "value": expression}}]}]});
        let spec = validated(Kind::Route, spec).unwrap();
        let pattern = Pattern::new(
            spec["rules"][0]["matches"][0]["path"]["value"]
                .as_str()
                .unwrap(),
        )
        .unwrap();
        assert!(
            pattern.matches(matching.as_bytes()) && !pattern.matches(other.as_bytes()),
            "{pattern:?}"
        );
    }
    for unchanged in ["/[a-z.]+", "/users/{id}", "/(?!a)", r"(a)\1", "[", r"\"] {
        assert_eq!(respelled_expression(unchanged), unchanged);
    }
    assert_eq!(respelled_expression("[a&&b]"), r"[a\&\&b]");
}

#[test]
fn a_brace_is_a_literal_except_in_a_path() {
    let condition = json!({"type": "RegularExpression", "value": "/users/{id}"});
    let path = json!({"rules": [{"matches": [{"path": condition}]}]});
    assert!(validated(Kind::Route, path).is_err());
    let mut header = condition;
    header["name"] = "x-target".into();
    let spec = validated(
        Kind::Route,
        json!({"rules": [{"matches": [{"headers": [header]}]}]}),
    );
    assert_eq!(
        spec.unwrap()["rules"][0]["matches"][0]["headers"][0]["value"],
        r"/users/\{id}"
    );
}

/// Describes the replacement of one match. `FIRST` stands for the padding that precedes all rules.
fn replaced(kind: Kind, written: &str, has_room: bool) -> String {
    let rule = json!({"matches": [serde_json::from_str::<Value>(written).unwrap()]});
    let rules = Unserved {
        kind,
        is_guarded: true,
        has_room,
    }
    .rules(&rule);
    let parsed = kind.route_reader().unwrap()(&(&json!({"rules": rules})).into()).unwrap();
    assert_eq!(parsed.spec.pattern_count(), pattern_count(&rules[0]));
    assert!(has_room || pattern_count(&rules[0]) == 0);
    let text = rules[0]["matches"][0]
        .to_string()
        .replace('"', "")
        .replace("type:RegularExpression,", "~");
    regex::Regex::new(r"\^{500,}")
        .unwrap()
        .replace(&text, "FIRST")
        .into_owned()
}

#[test]
fn a_match_is_widened_only_as_far_as_necessary() {
    let expression = r#"{"path": {"type": "RegularExpression", "value": "/a/[0-9]+"}}"#;
    assert_eq!(
        replaced(Kind::Route, expression, true),
        "{path:{~value:/a/[0-9]+}}"
    );
    assert_eq!(
        replaced(Kind::Route, expression, false),
        "{path:{~value:^^^^/a/.*}}"
    );
    for (written, expected) in [
        (
            r#"{"path": {"value": "/a"}, "later": 1}"#,
            "{path:{value:/a}}",
        ),
        (r#"{"path": {"value": "/a//b"}}"#, "{path:{~value:^/a.*}}"),
        (
            r#"{"path": {"type": "PathTemplate", "value": "/a/{b"}}"#,
            "{path:{~value:FIRST/a.*}}",
        ),
        (
            r#"{"path": {"type": "Glob", "value": "/a"}}"#,
            "{path:{~value:FIRST.*}}",
        ),
        (
            r#"{"path": {"value": "/a"}, "method": "ASK"}"#,
            "{path:{~value:FIRST/a.*}}",
        ),
        (
            r#"{"headers": [{"name": "a", "type": "RegularExpression", "value": "x(?!y)"}]}"#,
            "{headers:[{name:a,~value:(?s)x.*}]}",
        ),
        (
            r#"{"headers": [{"name": "a", "value": "x", "invert": true}]}"#,
            "{path:{~value:FIRST.*}}",
        ),
        ("7", "{path:{~value:FIRST.*}}"),
    ] {
        assert_eq!(replaced(Kind::Route, written, true), expected, "{written}");
    }
    for (written, expected) in [
        (
            r#"{"method": {"type": "RegularExpression", "method": "Get(?!x)"}}"#,
            "{method:{method:^^^Get.*,type:RegularExpression}}",
        ),
        (
            r#"{"method": {"service": "shop/x"}}"#,
            "{method:{service:FIRSTshop/x.*,type:RegularExpression}}",
        ),
        (
            r#"{"method": {}}"#,
            "{method:{service:FIRST.*,type:RegularExpression}}",
        ),
    ] {
        assert_eq!(
            replaced(Kind::GrpcRoute, written, true),
            expected,
            "{written}"
        );
    }
}

#[test]
fn an_open_rule_refuses_no_more_than_it_matched() {
    let rule = json!({"matches": [{"path": {"type": "RegularExpression", "value": "/(?!api).*"}},
        {"path": {"value": "/a"}}]});
    let open = Unserved {
        kind: Kind::Route,
        is_guarded: false,
        has_room: true,
    };
    assert_eq!(open.matches(&rule), [json!({"path": {"value": "/a"}})]);
}

#[test]
fn the_refusals_of_the_largest_rule_fit_into_valid_routes() {
    let condition =
        |index| json!({"name": format!("h{index}"), "type": "RegularExpression", "value": "[0-9]"});
    let conditions = Vec::from_iter((0..16).map(condition));
    let rule =
        json!({"matches": vec![json!({"headers": conditions, "queryParams": conditions}); 64]});
    let rules = Unserved {
        kind: Kind::Route,
        is_guarded: true,
        has_room: false,
    }
    .rules(&rule);
    let routes = routes_of(rules);
    assert_eq!(routes.len(), 32);
    for rules in routes {
        validated(Kind::Route, json!({"rules": rules})).unwrap();
    }
}
