//! Tests the fields for balancing, sessions, error pages, templates and sub-paths.

use serde_json::{Value, json};

use crate::Kind;
use crate::schema::respell::respelled;

fn rule(fields: &Value) -> (Kind, Value) {
    (Kind::Route, json!({"rules": [fields]}))
}

fn session(fields: &Value) -> (Kind, Value) {
    rule(&json!({"sessionPersistence": fields}))
}

fn balancing(fields: &Value) -> (Kind, Value) {
    (Kind::Service, json!({"loadBalancing": fields}))
}

fn header(fields: &Value) -> (Kind, Value) {
    rule(
        &json!({"filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [fields]}}]}),
    )
}

fn template(text: &str) -> (Kind, Value) {
    header(&json!({"name": "a", "template": text}))
}

fn rewrite(path_type: &str, value: &str, fields: &Value) -> (Kind, Value) {
    let matches = json!([{"path": {"type": path_type, "value": value}}]);
    rule(&json!({"matches": matches, "filters": [{"type": "URLRewrite", "urlRewrite": fields}]}))
}

fn full_path(text: &str) -> Value {
    json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": text}})
}

fn page(statuses: &Value) -> (Kind, Value) {
    (
        Kind::Policy,
        json!({"errorPages": [{"statusCodes": statuses, "body": "a"}]}),
    )
}

fn registry(routes: &Value) -> (Kind, Value) {
    (
        Kind::Discovery,
        json!({"type": "Consul", "addresses": ["http://a:8500"], "routes": routes}),
    )
}

#[test]
fn correct_settings_are_accepted() {
    let prefix = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"});
    for (kind, spec) in [
        balancing(&json!({"policy": "RoundRobin"})),
        balancing(&json!({"policy": "PeakEwma"})),
        balancing(&json!({"slowStart": "1s"})),
        session(&json!({})),
        template("{claim:/a/b} {time.unixMillis}"),
        page(&json!([404, "500-599"])),
        rewrite(
            "PathPrefix",
            "/a",
            &json!({"path": prefix, "sendPrefix": false}),
        ),
        rewrite("RegularExpression", "/(?<a>.*)", &full_path("/{a}")),
        rewrite("RegularExpression", "/(.*){2}", &full_path("/a")),
        rewrite("PathTemplate", "/{a}", &full_path("/{a}")),
        registry(&json!({"restorePrefix": true})),
        registry(&json!({"service": {"loadBalancing": {"policy": "LeastRequest"}}})),
    ] {
        assert_eq!((kind.info().validate)(&spec).err(), None);
    }
}

#[test]
fn a_setting_without_an_effect_is_refused() {
    let hashed = json!({"policy": "ConsistentHash", "hashOn": "path", "slowStart": "1s"});
    for ((kind, spec), expected) in [
        (
            balancing(&json!({"policy": "ConsistentHash"})),
            "/hashOn: is required",
        ),
        (
            balancing(&json!({"hashOn": "path"})),
            "/hashOn: applies only to",
        ),
        (balancing(&hashed), "/slowStart: cannot be combined"),
        (session(&json!({"type": "Header"})), "/header: is required"),
        (
            session(&json!({"header": {"name": "a"}})),
            "/header: applies only to type Header",
        ),
        (
            session(&json!({"type": "Header", "header": {"name": "Upgrade"}})),
            "managed by the gateway",
        ),
        (
            session(&json!({"cookie": {"lifetimeType": "Permanent"}})),
            "needs an `absoluteTimeout`",
        ),
        (
            session(&json!({"cookie": {"name": "a=b"}})),
            "not a cookie name",
        ),
        (
            session(&json!({"cookie": {"path": "/;Domain=a"}})),
            "/path: must start",
        ),
        (
            template("{remote_addr}"),
            "unknown variable \"remote_addr\"; valid values are address,",
        ),
        (template("{address"), "must enclose a variable"),
        (template("a\r\nb: {host}"), "control characters"),
        (template("{capture:id}"), "parameter of every match"),
        (
            header(&json!({"name": "a", "value": "b", "template": "{host}"})),
            "cannot be combined with `value`",
        ),
        (
            header(&json!({"name": "Host", "template": "{host}"})),
            "cannot have a template",
        ),
        (
            rewrite("RegularExpression", "/(.*)", &full_path("/{2}")),
            "a group of its RegularExpression",
        ),
        (
            rewrite("PathPrefix", "/a", &json!({"restorePrefix": true})),
            "needs a `path` of type",
        ),
        (
            registry(&json!({"keepPrefix": true, "sendPrefix": true})),
            "without `keepPrefix`",
        ),
        (template("$remote_addr"), "has no variable"),
        (
            balancing(&json!({"policy": "ConsistentHash", "hashOn": "requestId"})),
            "differs for every request",
        ),
        (
            session(&json!({"cookie": {"name": "__Host-a", "path": "/a"}})),
            "only with the path",
        ),
        (
            rule(&json!({"sessionPersistence": {}, "backendRefs": [{"name": "a"}, {"name": "a"}]})),
            "may occur only once",
        ),
        (
            rewrite("RegularExpression", "/(.*)", &full_path("/a?b={1}")),
            "cannot change the query",
        ),
        (page(&json!([302])), "from 400 to 599"),
        (page(&json!([])), "from 400 to 599"),
    ] {
        let errors = (kind.info().validate)(&spec).unwrap_err();
        let text = format!("{}: {}", errors[0].path, errors[0].message);
        assert!(
            errors.len() == 1 && text.contains(expected),
            "{spec}: {errors:?}"
        );
    }
}

#[test]
fn sessions_of_gateway_api_1_6_are_converted() {
    let stored = |fields| respelled(Kind::Route.info().spec(), &session(&fields).1);
    let old = json!({"sessionName": "a", "cookieConfig": {"lifetimeType": "Session"}});
    let new = json!({"cookie": {"name": "a", "lifetimeType": "Session"}});
    assert_eq!(stored(old), Some(session(&new).1));
    let new = json!({"type": "Header", "header": {"name": "a"}});
    assert_eq!(
        stored(json!({"sessionName": "a", "type": "header"})),
        Some(session(&new).1)
    );
    assert_eq!(
        stored(json!({"sessionName": "a", "cookie": {"name": "b"}})),
        None
    );
}

#[test]
fn an_error_lists_only_supported_values() {
    for name in ["ExtensionRef", "Other"] {
        let (kind, spec) = rule(&json!({"filters": [{"type": name}]}));
        let message = &(kind.info().validate)(&spec).unwrap_err()[0].message;
        assert!(
            message.ends_with("CORS, RequestMirror, Policy, QueryModifier"),
            "{message}"
        );
    }
}
