//! Tests the claims of the check.

use itertools::Itertools as _;
use serde_json::{Value, json};

use super::world::{checked, ingress, report};
use crate::check::Report;

/// Returns the findings of the object `name`, each with its verdict.
fn findings(report: &Report, name: &str) -> String {
    let (_, all) = report
        .findings
        .iter()
        .find(|(key, _)| key[2] == name)
        .unwrap();
    all.iter()
        .map(|it| format!("{:?} {}", it.verdict, it.message))
        .join("\n")
}

fn web(mut fields: Value) -> Value {
    fields["paths"] = json!(["Prefix / web"]);
    ingress("web", 0, &fields)
}

fn controller(arguments: &[&str]) -> Value {
    let container = json!({"command": ["/nginx-ingress-controller"], "args": arguments});
    json!({"kind": "Deployment", "metadata": {"name": "controller"},
        "spec": {"template": {"spec": {"containers": [container]}}}})
}

#[test]
fn every_key_of_the_config_map_is_named_and_marks_the_ingresses_that_it_affects() {
    for (key, value, verdict, is_affected) in [
        ("ssl-redirect", "false", "Differs", true),
        ("ssl-redirect", "true", "Unchanged", false),
        ("proxy-body-size", "50m", "Differs", true),
        ("proxy-read-timeout", "5", "Differs", false),
        ("global-auth-url", "http://a", "Refused", true),
        ("enable-modsecurity", "false", "Unchanged", false),
        ("hsts-max-age", "1", "Differs", true),
        ("worker-processes", "2", "Unchanged", false),
        ("log-format-upstream", "$status", "Differs", false),
        ("a-later-key", "1", "Differs", false),
    ] {
        let map = json!({"kind": "ConfigMap", "metadata": {"name": "ingress-nginx-controller"}, "data": {key: value}});
        let report = report(&[map, web(json!({"proxy-read-timeout": 9}))], &json!({}));
        let own = findings(&report, "ingress-nginx-controller");
        assert!(own.starts_with(&format!("{verdict} `{key}`: ")), "{own}");
        assert_eq!(findings(&report, "web").contains(key), is_affected, "{key}");
    }
}

#[test]
fn services_secrets_and_classes_are_used_and_other_documents_are_named() {
    let mut app = web(json!({"auth-type": "basic", "auth-secret": "users"}));
    app["spec"]["ingressClassName"].take();
    let alone = report(&[app.clone()], &json!({}));
    assert!(
        findings(&alone, "web").contains("it has no class")
            && findings(&alone, "web").contains("works only if the Secret")
    );
    assert_eq!(alone.missing.len(), 4);

    let metadata = |name| json!({"namespace": "shop", "name": name});
    let class = json!({"name": "nginx", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}});
    let mut foreign = ingress("foreign", 0, &json!({}));
    foreign["spec"]["ingressClassName"] = "other".into();
    let objects = [
        app,
        foreign,
        json!({"kind": "IngressClass", "metadata": class}),
        json!({"kind": "Secret", "metadata": metadata("users"), "data": {"auth": "YWRhOnBsYWlu"}}),
        json!({"kind": "ConfigMap", "metadata": metadata("own"), "data": {"colour": "red"}}),
        json!({"kind": "ingress", "metadata": metadata("misspelt")}),
    ];
    let full = report(&objects, &json!({}));
    assert!(
        findings(&full, "web").contains("has no usable hash")
            && !findings(&full, "web").contains("no class")
    );
    assert_eq!(
        full.skipped.iter().map(|(key, _)| &key[2]).join(" "),
        "own misspelt foreign"
    );

    let external =
        json!({"kind": "Service", "metadata": metadata("web"), "spec": {"type": "ExternalName"}});
    assert!(
        findings(&report(&[web(json!({})), external], &json!({})), "web").contains("ExternalName")
    );
}

#[test]
fn the_controllers_flag_chooses_the_setting_for_passthrough() {
    let dashboard = || web(json!({"ssl-passthrough": true}));
    for (others, settings, expected) in [
        (vec![], json!({}), "only with `--enable-ssl-passthrough`"),
        (vec![], json!({"sslPassthrough": false}), ""),
        (
            vec![controller(&["--enable-ssl-passthrough"])],
            json!({}),
            "",
        ),
        (
            vec![controller(&["--enable-ssl-passthrough=false"])],
            json!({}),
            "set `ingress.sslPassthrough: false`",
        ),
        (vec![controller(&[])], json!({"sslPassthrough": false}), ""),
    ] {
        let text = findings(
            &report(&[others, vec![dashboard()]].concat(), &settings),
            "web",
        );
        assert!(
            text.contains(expected) && text.is_empty() == expected.is_empty(),
            "{text}"
        );
    }
    let flags = report(
        &[
            controller(&["--default-ssl-certificate", "a/b"]),
            dashboard(),
        ],
        &json!({}),
    );
    assert!(findings(&flags, "controller").ends_with("`ingress.defaultCertificate` to a/b"));
}

#[test]
fn an_ingress_with_a_deliberate_difference_is_not_unchanged() {
    let guarded = |path| {
        ingress(
            "admin",
            1,
            &json!({"paths": [path], "whitelist-source-range": "10.0.0.1"}),
        )
    };
    for (path, expected) in [
        ("Specific /admin other", "keepGuardedPrefixes"),
        ("Prefix /admin web", "get 400"),
        ("Prefix /admin other", ""),
    ] {
        let text = findings(
            &report(&[web(json!({})), guarded(path)], &json!({})),
            "admin",
        );
        assert!(
            text.contains(expected) && text.is_empty() == expected.is_empty(),
            "{text}"
        );
    }
}

#[test]
fn an_ingress_that_ingress_nginx_restricts_or_skips_is_not_unchanged() {
    let map = |name, data| json!({"kind": "ConfigMap", "metadata": {"name": name}, "data": data});
    let list = |value| json!({"whitelist-source-range": value});
    let snippet = json!({"configuration-snippet": "proxy_set_header X-Admin yes;"});
    for (others, annotations, expected) in [
        (
            vec![map("one", list("10.0.0.0/8")), map("two", list(""))],
            list(""),
            "would no longer apply",
        ),
        (
            vec![map("one", json!({"allow-snippet-annotations": "false"}))],
            snippet.clone(),
            "forbids them",
        ),
        (
            vec![map(
                "one",
                json!({"annotation-value-word-blocklist": "lua, proxy_set"}),
            )],
            snippet,
            "proxy_set",
        ),
        (
            vec![controller(&["--annotations-prefix=a.test"])],
            json!({"a.test/whitelist-source-range": "::1"}),
            "other annotations",
        ),
        (
            vec![controller(&["--watch-namespace=other"])],
            json!({}),
            "may exclude it",
        ),
        (
            vec![controller(&["--disable-catch-all"])],
            json!({"host": ""}),
            "all hosts",
        ),
    ] {
        let text = findings(
            &report(&[others, vec![web(annotations)]].concat(), &json!({})),
            "web",
        );
        assert!(
            text.starts_with("Differs") && text.contains(expected),
            "{text}"
        );
    }
}

#[test]
fn an_input_with_a_duplicate_or_only_other_classes_is_an_error() {
    let mut foreign = web(json!({}));
    foreign["spec"]["ingressClassName"] = "other".into();
    let error = |objects: &[Value]| {
        checked(objects, &json!({}))
            .err()
            .map(|error| error.to_string())
    };
    assert_eq!(error(&[]), None);
    assert!(error(&[foreign]).unwrap().ends_with("the input has other"));
    assert!(
        error(&[web(json!({})), web(json!({}))])
            .unwrap()
            .contains("shop/web twice")
    );
}
