//! Tests for header modifiers, redirects and rewrites.

use super::*;

#[test]
fn invalid_filters_are_reported() {
    let redirect = json!({"type": "RequestRedirect", "requestRedirect": {"hostname": "a.example"}});
    let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"hostname": "a.example"}});
    let at = "/rules/0/filters/0";
    let under = |rest: &str| format!("{at}{rest}");
    let mut table: Vec<(Value, Vec<(String, &str)>)> = vec![
        (
            with_filter(json!({})),
            vec![(under("/type"), "is required")],
        ),
        (
            with_filter(json!({"type": "Redirect"})),
            vec![(under("/type"), "valid values are RequestHeaderModifier")],
        ),
        (
            with_filter(json!({"type": "URLRewrite"})),
            vec![(under("/urlRewrite"), "is required")],
        ),
        (
            with_filter(json!({"type": "URLRewrite", "urlRewrite": {}, "requestRedirect": {}})),
            vec![(
                under("/requestRedirect"),
                "does not belong to type URLRewrite",
            )],
        ),
        (
            with_rule(json!({"filters": [rewrite, rewrite]})),
            vec![(
                "/rules/0/filters/1".into(),
                "once in a list; the other filter is /rules/0/filters/0",
            )],
        ),
        (
            json!({"rules": [{"filters": [redirect, rewrite]}]}),
            vec![("/rules/0/filters/1".into(), "cannot be combined")],
        ),
        (
            with_filter(redirect.clone()),
            vec![("/rules/0/backendRefs".into(), "cannot have backendRefs")],
        ),
        (
            with_modifier(json!({"replace": []})),
            vec![(under("/requestHeaderModifier/replace"), "unknown field")],
        ),
    ];
    for (filter_type, field) in [
        ("ExternalAuth", "externalAuth"),
        ("ExtensionRef", "extensionRef"),
    ] {
        let expected = vec![
            (under(&format!("/{field}")), "not supported yet"),
            (under("/type"), "not supported yet"),
        ];
        table.push((
            with_filter(json!({"type": filter_type, field: {}})),
            expected,
        ));
    }
    for (document, expected) in table {
        let expected: Vec<_> = expected
            .iter()
            .map(|(path, part)| (path.as_str(), *part))
            .collect();
        assert_bad_route(&document, &expected);
    }
}

#[test]
fn invalid_header_modifiers_are_reported() {
    let set = |name: &str, value: &str| json!({"set": [{"name": name, "value": value}]});
    let table = [
        (
            set("Connection", "close"),
            "/set/0/name",
            "managed by the gateway",
        ),
        (
            set("transfer-encoding", "x"),
            "/set/0/name",
            "managed by the gateway",
        ),
        (
            set("Content-Length", "1"),
            "/set/0/name",
            "managed by the gateway",
        ),
        (
            set("Raftgate-Revision", "1"),
            "/set/0/name",
            "managed by the gateway",
        ),
        (
            json!({"remove": ["Upgrade"]}),
            "/remove/0",
            "managed by the gateway",
        ),
        (
            json!({"remove": ["TE"]}),
            "/remove/0",
            "managed by the gateway",
        ),
        (
            json!({"remove": ["Host"]}),
            "/remove/0",
            "exactly one `host`",
        ),
        (
            json!({"add": [{"name": "Host", "value": "a"}]}),
            "/add/0/name",
            "exactly one `host`",
        ),
        (set("a b", "c"), "/set/0/name", "RFC 9110"),
        (set("", "c"), "/set/0/name", "must not be empty"),
        (set("a", "x\r\ny: z"), "/set/0/value", "control characters"),
        (set("a", "\u{0}"), "/set/0/value", "control characters"),
        (set("a", " b"), "/set/0/value", "whitespace"),
        (set("a", ""), "/set/0/value", "must not be empty"),
        (
            json!({"set": [{"name": "a"}]}),
            "/set/0/value",
            "is required",
        ),
        (
            json!({"set": [{"name": "a", "value": "1"}], "remove": ["A"]}),
            "/remove/0",
            "occurs twice",
        ),
        (
            json!({"add": [{"name": "a", "value": "1"}, {"name": "A", "value": "2"}]}),
            "/add/1/name",
            "occurs twice",
        ),
        (
            json!({"remove": (0..17).map(|n| format!("x-{n}")).collect::<Vec<_>>()}),
            "/remove",
            "at most 16",
        ),
    ];
    for (modifier, path, part) in table {
        let path = format!("/rules/0/filters/0/requestHeaderModifier{path}");
        assert_bad_route(&with_modifier(modifier), &[(&path, part)]);
    }
    for host in ["a.example", "a.example:8080", "[::1]:80", "10.0.0.1"] {
        good_route(&with_modifier(set("Host", host)));
    }
    for host in ["a b/c", "@", "x/y", "[::1", "x.org:99999", "u@a.example"] {
        let path = "/rules/0/filters/0/requestHeaderModifier/set/0/value";
        assert_bad_route(
            &with_modifier(set("Host", host)),
            &[(path, "a `host` must be a name or an address")],
        );
    }
}

#[test]
fn invalid_redirects_and_rewrites_are_reported() {
    let table = [
        (
            json!({"scheme": "ftp"}),
            "/scheme",
            "valid values are http, https",
        ),
        (json!({"hostname": "*.a"}), "/hostname", "wildcard"),
        (json!({"hostname": ""}), "/hostname", "must not be empty"),
        (json!({"hostname": "10.1.1.1"}), "/hostname", "IP address"),
        (
            json!({"hostname": "B.example"}),
            "/hostname",
            "lower case: \"b.example\"",
        ),
        (json!({"port": 0}), "/port", "from 1 to 65535, found 0"),
        (json!({"port": 65536}), "/port", "from 1 to 65535"),
        (
            json!({"port": "80"}),
            "/port",
            "expected an integer, found a string",
        ),
        (json!({"port": 80.5}), "/port", "found 80.5"),
        (json!({"port": -1}), "/port", "found -1"),
        (
            json!({"statusCode": 304}),
            "/statusCode",
            "must be 301, 302, 303, 307 or 308, found 304",
        ),
        (json!({"path": {}}), "/path/type", "is required"),
        (
            json!({"path": {"type": "Replace"}}),
            "/path/type",
            "valid values are ReplaceFullPath, ReplacePrefixMatch",
        ),
        (
            json!({"path": {"type": "ReplaceFullPath"}}),
            "/path/replaceFullPath",
            "is required",
        ),
        (
            json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": "x"}}),
            "/path/replaceFullPath",
            "start with `/`",
        ),
        (
            json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": "/a?b"}}),
            "/path/replaceFullPath",
            "cannot have a query; write the whole target in the redirect's `url`",
        ),
        (
            json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": "/{id}"}}),
            "/path/replaceFullPath",
            "`{id}` must be a parameter",
        ),
        (
            json!({"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/", "replaceFullPath": "/"}}),
            "/path/replaceFullPath",
            "does not belong",
        ),
    ];
    for (redirect, path, part) in table {
        let path = format!("/rules/0/filters/0/requestRedirect{path}");
        assert_bad_route(&with_redirect(redirect), &[(&path, part)]);
    }
    let at = "/rules/0/filters/0/urlRewrite/path";
    let full = |path: &str| json!({"type": "ReplaceFullPath", "replaceFullPath": path});
    let table = [
        ("/a/{id}", "/{other}", "`{other}` must be a parameter"),
        ("/a/{id}", "/{id", "%7B"),
        ("/a/{id}", "/id}", "%7B"),
        ("/a/{id}", "/{*id}", "letters, digits"),
        ("/a/{id}", "/../{id}", "`.` or `..`"),
        ("/a/{id}", "/%2e/{id}", "`.` or `..`"),
    ];
    for (template, path, part) in table {
        assert_bad_route(
            &with_rewrite(template, full(path)),
            &[(&format!("{at}/replaceFullPath"), part)],
        );
    }
    let prefix = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/x"});
    assert_bad_route(
        &with_rewrite("/a/{id}", prefix),
        &[(at, "exactly one match")],
    );
}
