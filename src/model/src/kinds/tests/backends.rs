//! Tests for the filters of a `backendRef`.

use super::*;

fn with_filters(rule: Value, filters: Value) -> Value {
    let mut document = with_rule(rule);
    document["rules"][0]["backendRefs"][0]["filters"] = filters;
    document
}

fn rewrite(path: Value) -> Value {
    json!({"type": "URLRewrite", "urlRewrite": {"path": path}})
}

fn replace_prefix() -> Value {
    rewrite(json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/x"}))
}

#[test]
fn a_backend_has_filters_of_its_own() {
    let set = json!({"type": "RequestHeaderModifier",
        "requestHeaderModifier": {"set": [{"name": "X-A", "value": "1"}]}});
    let add = json!({"type": "ResponseHeaderModifier",
        "responseHeaderModifier": {"add": [{"name": "X-B", "value": "2"}]}});
    let document = with_filters(
        json!({"filters": [set]}),
        json!([add, replace_prefix(), set]),
    );
    let rule = good_route(&document).spec.rules.remove(0);
    assert_eq!(
        rule.filters.len(),
        1,
        "the rule's filters are kept separately"
    );
    let [
        Filter::ResponseHeaderModifier(add),
        Filter::UrlRewrite(rewrite),
        Filter::RequestHeaderModifier(set),
    ] = &*rule.backend_refs[0].filters
    else {
        panic!("{:?}", rule.backend_refs)
    };
    assert_eq!(
        (add.add[0].name.as_str(), set.set[0].name.as_str()),
        ("x-b", "x-a")
    );
    assert_eq!(
        rewrite.path,
        Some(PathModifier::ReplacePrefixMatch("/x".into()))
    );
    assert!(
        good_route(&with_filters(json!({}), json!([]))).spec.rules[0].backend_refs[0]
            .filters
            .is_empty()
    );
}

#[test]
fn a_backend_may_be_a_redirect() {
    let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/x"});
    let redirect =
        json!({"type": "RequestRedirect", "requestRedirect": {"path": path, "statusCode": 301}});
    let document = with_filters(json!({}), json!([redirect]));
    let rule = good_route(&document).spec.rules.remove(0);
    let [Filter::RequestRedirect(redirect)] = &*rule.backend_refs[0].filters else {
        panic!("{:?}", rule.backend_refs)
    };
    assert_eq!(
        redirect.path,
        Some(PathModifier::ReplacePrefixMatch("/x".into()))
    );
}

#[test]
fn invalid_backend_filters_are_reported() {
    let at = "/rules/0/backendRefs/0/filters";
    let redirect = json!({"type": "RequestRedirect", "requestRedirect": {"hostname": "a.example"}});
    let table = [
        (json!({}), json!({}), String::new(), "expected an array"),
        (json!({}), json!([{}]), "/0/type".to_owned(), "is required"),
        (
            json!({}),
            json!([redirect, replace_prefix()]),
            "/1".to_owned(),
            "cannot be combined",
        ),
        (
            json!({}),
            json!([redirect, redirect]),
            "/1".to_owned(),
            "this filter type may occur only once in a list",
        ),
        (
            json!({}),
            json!([replace_prefix(), replace_prefix()]),
            "/1".to_owned(),
            "once in a list; the other filter is /rules/0/backendRefs/0/filters/0",
        ),
        (
            json!({"matches": [{"path": {"type": "Exact", "value": "/a"}}]}),
            json!([replace_prefix()]),
            "/0/urlRewrite/path".to_owned(),
            "exactly one match in the rule",
        ),
        (
            json!({}),
            json!([rewrite(
                json!({"type": "ReplaceFullPath", "replaceFullPath": "/{id}"})
            )]),
            "/0/urlRewrite/path/replaceFullPath".to_owned(),
            "`{id}` must be a parameter",
        ),
        (
            json!({}),
            json!([{"type": "RequestHeaderModifier",
                "requestHeaderModifier": {"set": [{"name": "Host ", "value": "a"}]}}]),
            "/0/requestHeaderModifier/set/0/name".to_owned(),
            "RFC 9110",
        ),
        (
            json!({}),
            json!(vec![replace_prefix(); 17]),
            String::new(),
            "at most 16",
        ),
    ];
    for (rule, filters, path, part) in table {
        let document = with_filters(rule, filters);
        let errors = parse_route(&document).expect_err(&document.to_string());
        assert_errors(&document, &errors[..1], &[(&format!("{at}{path}"), part)]);
    }
}
