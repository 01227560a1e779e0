//! Table-driven tests of documents and the specs or errors that they produce.

mod backends;
mod cors;
mod declarations;
mod discovery;
mod edge;
mod filters;
mod health_check;
mod levels;
mod limits;
mod logins;
mod manual;
mod matches;
mod mirror;
mod overload;
mod policies;
mod reach;
mod retry;
mod services;
mod sites;
mod spellings;
mod tls;

use std::time::Duration;

use http::{Method, StatusCode};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::Name;
use crate::schema::report::ERRORS_MAX;
use crate::spec::*;

/// Checks that `errors` match `expected`, a list of pointers and message substrings.
fn assert_errors(document: &Value, errors: &[FieldError], expected: &[(&str, &str)]) {
    let found: Vec<_> = errors
        .iter()
        .map(|error| (error.path.as_str(), error.message.as_str()))
        .collect();
    let agrees = found.len() == expected.len()
        && found
            .iter()
            .zip(expected)
            .all(|((path, message), (at, part))| path == at && message.contains(part));
    assert!(
        agrees,
        "{document}\nfound {found:#?}\nexpected {expected:#?}"
    );
}

fn assert_bad_route(document: &Value, expected: &[(&str, &str)]) {
    assert_errors(
        document,
        &parse_route(document).expect_err(&document.to_string()),
        expected,
    );
}

fn assert_bad_service(document: &Value, expected: &[(&str, &str)]) {
    assert_errors(
        document,
        &parse_service(document).expect_err(&document.to_string()),
        expected,
    );
}

/// Builds a route with one rule that has these fields and a backend.
fn with_rule(fields: Value) -> Value {
    let mut rule = json!({"backendRefs": [{"name": "a"}]});
    let (Value::Object(rule_fields), Value::Object(fields)) = (&mut rule, fields) else {
        panic!("objects only")
    };
    rule_fields.extend(fields);
    json!({"rules": [rule]})
}

fn with_match(route_match: Value) -> Value {
    with_rule(json!({"matches": [route_match]}))
}

fn with_path(match_type: &str, value: &str) -> Value {
    with_match(json!({"path": {"type": match_type, "value": value}}))
}

fn with_filter(filter: Value) -> Value {
    with_rule(json!({"filters": [filter]}))
}

fn with_modifier(modifier: Value) -> Value {
    with_filter(json!({"type": "RequestHeaderModifier", "requestHeaderModifier": modifier}))
}

fn with_redirect(redirect: Value) -> Value {
    json!({"rules": [{"filters": [{"type": "RequestRedirect", "requestRedirect": redirect}]}]})
}

fn with_rewrite(template: &str, path: Value) -> Value {
    with_rule(json!({
        "matches": [{"path": {"type": "PathTemplate", "value": template}}],
        "filters": [{"type": "URLRewrite", "urlRewrite": {"path": path}}],
    }))
}

fn good_route(document: &Value) -> Parsed<RouteSpec> {
    parse_route(document).unwrap_or_else(|errors| panic!("{document}\n{errors:#?}"))
}

fn path_of(document: &Value) -> PathMatch {
    good_route(document).spec.rules[0].matches[0].path.clone()
}

#[test]
fn invalid_route_structure_is_reported() {
    let backend = json!([{"name": "a"}]);
    let seventeen: Vec<String> = (0..17).map(|n| format!("a{n}.b")).collect();
    let table: Vec<(Value, Vec<(&str, &str)>)> = vec![
        (json!(null), vec![("", "expected an object, found null")]),
        (json!([]), vec![("", "expected an object, found an array")]),
        (json!({"rules": []}), vec![("/rules", "at least one rule")]),
        (
            json!({"rules": {}}),
            vec![("/rules", "expected an array, found an object")],
        ),
        (
            json!({"rules": [1]}),
            vec![("/rules/0", "expected an object, found a number")],
        ),
        (
            json!({"rules": [{}], "hostname": "a"}),
            vec![("/hostname", "did you mean \"hostnames\"?")],
        ),
        (
            json!({"rules": [{"matchs": [], "backendRefs": backend}]}),
            vec![("/rules/0/matchs", "did you mean \"matches\"?")],
        ),
        (
            json!({"rules": [{"a/b~c": 1}]}),
            vec![("/rules/0/a~1b~0c", "unknown field \"a/b~c\"")],
        ),
        (
            with_rule(json!({"sessionPersistence": {"idleTimeout": "1m"}})),
            vec![(
                "/rules/0/sessionPersistence/idleTimeout",
                "not supported yet",
            )],
        ),
        (
            with_rule(json!({"name": "A"})),
            vec![("/rules/0/name", "a-z 0-9")],
        ),
        (
            with_rule(json!({"name": ""})),
            vec![("/rules/0/name", "empty")],
        ),
        (
            json!({"rules": [{"name": "x"}, {"name": "x", "matches": [{"method": "GET"}]}]}),
            vec![("/rules/1/name", "/rules/0/name already has this name")],
        ),
        (
            json!({"rules": [{}], "hostnames": "a"}),
            vec![("/hostnames", "expected an array, found a string")],
        ),
        (
            json!({"rules": [{}], "hostnames": seventeen}),
            vec![("/hostnames", "at most 16 elements, found 17")],
        ),
        (
            json!({"rules": [{}], "listeners": ["a", "B"]}),
            vec![("/listeners/1", "a-z 0-9")],
        ),
        (
            json!({"rules": [{}], "listeners": [true]}),
            vec![("/listeners/0", "expected a string, found a boolean")],
        ),
    ];
    for (document, expected) in table {
        assert_bad_route(&document, &expected);
    }
}

#[test]
fn host_names_are_checked() {
    let table = [
        ("", "must not be empty"),
        ("10.0.0.1", "not an IP address"),
        ("[::1]", "not an IP address"),
        ("a.example:80", "without a port"),
        ("*", "wildcard"),
        ("a.*.com", "wildcard"),
        ("*a.com", "wildcard"),
        ("*.*.com", "wildcard"),
        ("*.10.0.0.1", "not an IP address"),
        ("a..b", "dot-separated labels"),
        (".a", "dot-separated labels"),
        ("a.", "dot-separated labels"),
        ("-a.b", "dot-separated labels"),
        ("a b.c", "dot-separated labels"),
        ("bücher.example", "dot-separated labels"),
        ("1.2.3", "must not be a number"),
    ];
    for (name, part) in table {
        assert_bad_route(
            &json!({"rules": [{}], "hostnames": [name]}),
            &[("/hostnames/0", part)],
        );
    }
    let long_label = format!("{}.com", "a".repeat(64));
    assert_bad_route(
        &json!({"rules": [{}], "hostnames": [long_label]}),
        &[("/hostnames/0", "1 to 63")],
    );
    let long = ["a"; 128].join(".");
    assert_bad_route(
        &json!({"rules": [{}], "hostnames": [long]}),
        &[("/hostnames/0", "1 to 253")],
    );
    let parsed =
        good_route(&json!({"rules": [{}], "hostnames": ["a.example.com", "*.b.c", "localhost"]}));
    assert_eq!(
        parsed.spec.hostnames,
        ["a.example.com", "*.b.c", "localhost"]
    );
    assert_bad_route(
        &json!({"rules": [{}], "hostnames": ["A.Example.com", "a.b", "*.B.c", "a.b", "*.c", "*.c"]}),
        &[
            ("/hostnames/0", "lower case: \"a.example.com\""),
            ("/hostnames/2", "lower case: \"*.b.c\""),
        ],
    );
}

#[test]
fn duplicates_are_ignored_with_a_warning() {
    let matches = json!([{"path": {"value": "/a"}}, {"path": {"value": "/a/"}}]);
    let parsed = good_route(&json!({
        "hostnames": ["a.b", "*.c", "a.b"], "listeners": ["a", "b", "a"],
        "rules": [{"matches": matches, "retry": {"codes": [503, 500, 503]}, "backendRefs": [{"name": "s"}]}],
    }));
    assert_eq!(
        (parsed.spec.hostnames, parsed.spec.listeners),
        (
            vec!["a.b".into(), "*.c".into()],
            vec!["a".into(), "b".into()]
        )
    );
    assert_eq!(parsed.spec.rules[0].retry.as_ref().unwrap().codes.len(), 2);
    let expected = [
        "/hostnames/2: \"a.b\" occurs twice in the list",
        "/listeners/2: \"a\" occurs twice in the list",
        "/rules/0/matches/1: matches exactly the same requests as /rules/0/matches/0, so it is \
         never used",
        "/rules/0/retry/codes/2: 503 occurs twice in the list",
    ];
    assert_eq!(parsed.warnings, expected);
    let parsed = good_route(
        &json!({"rules": [{"backendRefs": [{"name": "s"}]}, {"backendRefs": [{"name": "s"}]}]}),
    );
    assert_eq!(
        parsed.warnings,
        ["/rules/1: matches exactly the same requests as /rules/0, so it is never used"]
    );
    // Parameter names and the order of headers do not make matches different.
    let matches = [("{a}", ["X", "y"]), ("{b}", ["Y", "x"])].map(|(name, [first, second])| {
        let headers = [first, second].map(|name| json!({"name": name, "value": "1"}));
        json!({"path": {"type": "PathTemplate", "value": format!("/{name}")}, "headers": headers})
    });
    let parsed = good_route(&with_rule(
        json!({"matches": matches, "backendRefs": [{"name": "s"}]}),
    ));
    assert_eq!(
        parsed.warnings,
        [
            "/rules/0/matches/1: matches exactly the same requests as /rules/0/matches/0, so it \
             is never used"
        ]
    );
}

#[test]
fn a_route_without_rules_has_one_that_matches_every_path() {
    let parsed = good_route(&json!({"hostnames": ["a.b"]}));
    assert_eq!(
        parsed.spec.rules,
        good_route(&json!({"hostnames": ["a.b"], "rules": [{}]}))
            .spec
            .rules
    );
    assert_bad_route(&json!({"rules": []}), &[("/rules", "at least one rule")]);
}

#[test]
fn invalid_backends_and_timeouts_are_reported() {
    let at = "/rules/0/backendRefs/0";
    let table = [
        (json!({}), format!("{at}/name"), "is required"),
        (json!({"name": "A"}), format!("{at}/name"), "a-z 0-9"),
        (
            json!({"name": "a", "weight": 1_000_001}),
            format!("{at}/weight"),
            "from 0 to 1000000",
        ),
        (
            json!({"name": "a", "weight": -1}),
            format!("{at}/weight"),
            "found -1",
        ),
        (
            json!({"name": "a", "weight": 1.5}),
            format!("{at}/weight"),
            "found 1.5",
        ),
        (
            json!({"name": "a", "wieght": 1}),
            format!("{at}/wieght"),
            "did you mean \"weight\"?",
        ),
    ];
    for (backend, path, part) in table {
        assert_bad_route(
            &json!({"rules": [{"backendRefs": [backend]}]}),
            &[(&path, part)],
        );
    }
    let many = vec![json!({"name": "a"}); 17];
    assert_bad_route(
        &json!({"rules": [{"backendRefs": many}]}),
        &[("/rules/0/backendRefs", "at most 16")],
    );
    let table = [
        (json!({"request": "1"}), "/request", "duration"),
        (json!({"request": 1}), "/request", "expected a string"),
        (json!({"request": "1.5s"}), "/request", "duration"),
        (
            json!({"request": "1s", "backendRequest": "1001ms"}),
            "/backendRequest",
            "longer than `request`",
        ),
        (json!({"backend": "1s"}), "/backend", "unknown field"),
    ];
    for (timeouts, path, part) in table {
        assert_bad_route(
            &with_rule(json!({"timeouts": timeouts})),
            &[(&format!("/rules/0/timeouts{path}"), part)],
        );
    }
    let parsed = good_route(&with_rule(
        json!({"timeouts": {"request": "0s", "backendRequest": "2s"}}),
    ));
    assert_eq!(
        parsed.spec.rules[0].timeouts(),
        Timeouts {
            idle: None,
            request: None,
            backend_request: Some(Duration::from_secs(2))
        }
    );
}

#[test]
fn a_good_route_is_resolved() {
    let document = json!({
        "hostnames": ["shop.example.com", "*.shop.example.com"],
        "listeners": ["public"],
        "rules": [{
            "name": "checkout",
            "matches": [{
                "path": {"type": "PathTemplate", "value": "/orders/{id}/{*rest}"},
                "method": "GET",
                "headers": [{"type": "Exact", "name": "X-Env", "value": "canary"}, {"name": "x-env", "value": "other"}],
                "queryParams": [{"name": "debug", "value": "1"}]
            }],
            "filters": [
                {"type": "RequestHeaderModifier",
                    "requestHeaderModifier": {"set": [{"name": "A", "value": "b c"}], "remove": ["X-B"]}},
                {"type": "ResponseHeaderModifier", "responseHeaderModifier": {"add": [{"name": "c", "value": "d"}]}},
                {"type": "URLRewrite", "urlRewrite": {"hostname": "in.ternal", "path":
                    {"type": "ReplaceFullPath", "replaceFullPath": "/v%32/{id}.x/{rest}"}}}
            ],
            "backendRefs": [{"name": "orders-v1", "weight": 9}, {"name": "orders-v2"}],
            "timeouts": {"request": "10s", "backendRequest": "2s"}
        }]
    });
    let parsed = good_route(&document);
    assert_eq!(parsed.warnings.len(), 1, "{:?}", parsed.warnings);
    assert!(
        parsed.warnings[0].starts_with("/rules/0/matches/0/headers/1: "),
        "{:?}",
        parsed.warnings
    );
    assert_eq!(parsed.spec.listeners, ["public"]);
    let rule = &parsed.spec.rules[0];
    assert_eq!(rule.name.as_deref().map(Name::as_str), Some("checkout"));
    let found = &rule.matches[0];
    assert_eq!(found.method, Some(&Method::GET));
    assert_eq!(
        *found.headers,
        [HeaderMatch {
            name: http::HeaderName::from_static("x-env"),
            value: ValueMatch::Exact("canary".into())
        }]
    );
    assert_eq!(
        *found.query_params,
        [QueryMatch {
            name: "debug".into(),
            value: ValueMatch::Exact("1".into())
        }]
    );
    let Filter::UrlRewrite(rewrite) = &rule.filters[2] else {
        panic!("{:?}", rule.filters)
    };
    assert_eq!(rewrite.hostname.as_deref(), Some("in.ternal"));
    assert_eq!(
        rewrite.path,
        Some(PathModifier::ReplaceFullPath("/v2/{id}.x/{rest}".into()))
    );
    assert_eq!(
        rule.backend_refs
            .iter()
            .map(|backend| backend.weight)
            .collect::<Vec<_>>(),
        [9, 1]
    );
    assert_eq!(rule.timeouts().request, Some(Duration::from_secs(10)));
}

#[test]
fn redirects_are_resolved_and_useless_rules_get_a_warning() {
    let redirect = good_route(&with_redirect(
        json!({"scheme": "https", "port": 8443, "statusCode": 308, "hostname": "b.example",
        "path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/%6eew/"}}),
    ));
    assert_eq!(redirect.warnings, Vec::<String>::new());
    let expected = RequestRedirect {
        url: None,
        scheme: Some(RedirectScheme::Https),
        hostname: Some("b.example".into()),
        path: Some(PathModifier::ReplacePrefixMatch("/new/".into())),
        port: Some(8443),
        status_code: StatusCode::PERMANENT_REDIRECT,
    };
    assert_eq!(
        *redirect.spec.rules[0].filters,
        [Filter::RequestRedirect(expected)]
    );
    let table = [
        (json!({"rules": [{}]}), "neither backendRefs nor a redirect"),
        (
            json!({"rules": [{"backendRefs": [{"name": "a", "weight": 0}]}]}),
            "weight 0",
        ),
        (with_redirect(json!({})), "changes nothing"),
    ];
    for (document, part) in table {
        let parsed = good_route(&document);
        assert!(
            parsed.warnings.len() == 1 && parsed.warnings[0].contains(part),
            "{document} {:?}",
            parsed.warnings
        );
        let expected = PathMatch {
            match_type: PathMatchType::PathPrefix,
            value: "/".into(),
            pattern: None,
        };
        assert_eq!(parsed.spec.rules[0].matches[0].path, expected);
    }
}

#[test]
fn expressions_are_counted_and_compiled() {
    let header = |index: usize| {
        json!({"headers": [{"type": "RegularExpression", "name": "x",
        "value": format!("v{index}.*")}]})
    };
    let matches: Vec<Value> = (0..64).map(header).collect();
    let mut document = with_rule(json!({"matches": matches}));
    let found = good_route(&document).spec.rules.remove(0).matches[7].clone();
    assert!(found.headers[0].value.matches(b"v7-beta") && !found.headers[0].value.matches(b"v6"));
    document["rules"][0]["matches"][63]["path"] =
        json!({"type": "RegularExpression", "value": "/a"});
    assert_bad_route(
        &document,
        &[(
            "/rules/0/matches/63/headers/0/value",
            "at most 64 regular expressions",
        )],
    );

    let parsed = good_route(&with_path("RegularExpression", "orders/.*"));
    assert!(
        parsed
            .warnings
            .iter()
            .any(|warning| warning.contains("matches nothing")),
        "{:?}",
        parsed.warnings
    );
    let path = path_of(&with_path("RegularExpression", "/a//b%2f[^/]+"));
    assert_eq!(path.value, "/a//b%2f[^/]+");
    assert!(
        path.pattern
            .is_some_and(|pattern| pattern.matches(b"/a//b%2fc"))
    );
}

#[test]
fn all_errors_are_collected_up_to_a_limit() {
    let document = json!({"hostnames": ["a b"],
        "rules": [{"matches": [{"method": "X"}], "timeouts": {"request": "x"}, "backendRefs": [{}]}]});
    let paths: Vec<_> = parse_route(&document)
        .expect_err("four errors")
        .into_iter()
        .map(|error| error.path)
        .collect();
    assert_eq!(
        paths,
        [
            "/hostnames/0",
            "/rules/0/matches/0/method",
            "/rules/0/backendRefs/0/name",
            "/rules/0/timeouts/request"
        ]
    );
    let many: serde_json::Map<String, Value> = (0..10_000)
        .map(|n| (format!("field{n}"), Value::Null))
        .collect();
    assert_eq!(
        parse_route(&Value::Object(many))
            .expect_err("unknown fields")
            .len(),
        ERRORS_MAX
    );
    let long = "x".repeat(100_000);
    let errors = parse_service(&json!({"protocol": long})).expect_err("unknown protocol");
    assert!(errors[0].message.len() < 200, "{}", errors[0].message.len());
}

#[test]
fn documents_have_one_canonical_form() {
    let document = json!({"rules": [{"name": "é", "backendRefs": [{"weight": 10, "name": "a"}]}], "hostnames": []});
    let bytes = canonical(&document).expect("canonical");
    let expected =
        r#"{"hostnames":[],"rules":[{"backendRefs":[{"name":"a","weight":10}],"name":"é"}]}"#;
    assert_eq!(std::str::from_utf8(&bytes), Ok(expected));
    let again: Value = serde_json::from_slice(&bytes).expect("canonical JSON is JSON");
    assert_eq!(canonical(&again).expect("canonical"), bytes);
}

fn any_json() -> impl Strategy<Value = Value> {
    let names = [
        "rules",
        "matches",
        "path",
        "type",
        "value",
        "filters",
        "backendRefs",
        "name",
        "urlRewrite",
        "endpoints",
        "address",
    ];
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        "\\PC{0,8}".prop_map(Value::from),
        "/[a{}*%./]{0,8}".prop_map(Value::from),
        prop::sample::select(vec![
            "PathTemplate",
            "URLRewrite",
            "ReplaceFullPath",
            "Exact"
        ])
        .prop_map(Value::from),
    ];
    leaf.prop_recursive(6, 64, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map(prop::sample::select(names.to_vec()), inner, 0..6)
                .prop_map(|map| map
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), value))
                    .collect::<Value>()),
        ]
    })
}

proptest! {
    #[test]
    fn no_document_panics_and_every_rejection_has_an_error(document in any_json()) {
        prop_assert!(parse_route(&document).map_or_else(|errors| !errors.is_empty(), |_| true), "{}", document);
        prop_assert!(parse_service(&document).map_or_else(|errors| !errors.is_empty(), |_| true), "{}", document);
    }

    #[test]
    fn canonical_documents_parse_to_the_same_spec(value in "/[a-c%2eE.]{0,6}", weight in 0u32..=1_000_000) {
        let document = json!({"rules": [{"matches": [{"path": {"value": value}}],
            "backendRefs": [{"name": "a", "weight": weight}]}]});
        let again: Value = serde_json::from_slice(&canonical(&document).expect("canonical")).expect("JSON");
        prop_assert_eq!(parse_route(&again), parse_route(&document));
    }
}
