//! Tests the verdicts, and the resources that matter for guards.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use serde_json::{Value, json};

use crate::model::managed::ManagedBy;
use crate::model::refusal::MARK;
use crate::model::spec::{IngressSettings, parse_kubernetes};
use crate::model::{Kind, Name};
use crate::{Context, Ingress, Verdict, plan_host};

fn settings() -> IngressSettings {
    let own = json!({"ignoreAnnotations": ["stream-snippet"], "authHosts": ["login.test"]});
    let spec = json!({"type": "Kubernetes", "connection": "k8s", "ingress": own});
    parse_kubernetes(&spec)
        .unwrap()
        .unwrap()
        .spec
        .ingress
        .unwrap()
}

/// Reads an Ingress with one path. The annotations are separated by ` & `.
fn ingress(name: &str, path: &str, annotations: &str) -> Ingress {
    let pairs = annotations.split(" & ").filter_map(|it| it.split_once('='));
    let full = |key: &str| {
        if key.contains('/') {
            key.to_owned()
        } else {
            format!("nginx.ingress.kubernetes.io/{key}")
        }
    };
    let annotations: BTreeMap<_, _> = pairs
        .map(|(key, value)| (full(key), value.to_owned()))
        .collect();
    let path =
        json!({"path": path, "backend": {"service": {"name": name, "port": {"name": "http"}}}});
    let spec = json!({"rules": [{"host": "shop.test", "http": {"paths": [path]}}]});
    let owner = ManagedBy::new(&Name::new("k8s").unwrap(), "Ingress", "shop", name);
    Ingress::read(owner, &annotations, &spec, &settings())
}

/// Returns the worst verdict, the messages, and the rules of all routes.
fn refusal(path_type: &str, path: &str) -> Value {
    json!({"matches": [{"path": {"type": path_type, "value": path}}], "filters": [{"type": "Policy", "policy": {"name": MARK}}]})
}

fn translate(ingresses: &[Ingress]) -> (Verdict, String, Vec<Value>) {
    translate_host("shop.test", ingresses)
}

fn translate_host(host: &str, ingresses: &[Ingress]) -> (Verdict, String, Vec<Value>) {
    let context = Context {
        discovery: &Name::new("k8s").unwrap(),
        settings: &settings(),
        cluster: None,
        room: &|_, wanted| wanted.min(100),
    };
    let plan = plan_host(context, host, |host| {
        ingresses
            .iter()
            .filter(|it| it.hosts().contains(host))
            .collect()
    });
    let findings = ingresses
        .iter()
        .flat_map(|it| &it.findings)
        .chain(plan.findings.iter().map(|(_, it)| it));
    let verdict = findings
        .clone()
        .map(|it| it.verdict)
        .max()
        .unwrap_or(Verdict::Unchanged);
    let routes = plan
        .resources
        .iter()
        .filter(|(key, _)| key.kind == Kind::Route);
    let rules = routes.flat_map(|(_, it)| it["rules"].as_array().unwrap().clone());
    (
        verdict,
        findings.map(|it| &it.message).join("; "),
        rules.collect(),
    )
}

#[test]
fn annotations_get_their_verdicts() {
    use Verdict::{Differs, Refused, Unchanged};
    for (annotations, expected) in [
        (
            "cert-manager.io/cluster-issuer=a & proxy-buffering=off & proxy-body-size=0",
            Unchanged,
        ),
        (
            "proxy-body-size=50m & proxy-read-timeout=3600 & backend-protocol=https",
            Unchanged,
        ),
        (
            "enable-cors=true & affinity=cookie & session-cookie-max-age=172800 & upstream-vhost=a.test:81",
            Unchanged,
        ),
        (
            "whitelist-source-range=10.0.0.0/8, 192.0.2.1 & enable-modsecurity=false & stream-snippet=x",
            Unchanged,
        ),
        (
            "auth-url=http://login.auth.svc.cluster.local:4180/check & auth-signin=https://login.test?rd=$request_uri",
            Unchanged,
        ),
        (
            "auth-url=https://login.test/check?group=a & auth-response-headers=X-User",
            Unchanged,
        ),
        (
            "permanent-redirect=https://new.test$request_uri & app-root=/app & configuration-snippet=",
            Unchanged,
        ),
        ("ssl-passthrough=true", Unchanged),
        ("proxy-read-timeout=60s", Differs),
        ("proxy-body-size=large", Differs),
        ("custom-http-errors=404", Differs),
        ("upstream-vhost=$http_x_target", Differs),
        ("limit-rps=5", Differs),
        ("auth-type=basic & auth-secret=shop/users", Differs),
        ("auth-tls-secret=shop/ca", Differs),
        ("configuration-snippet=deny all;", Refused),
        ("server-snippet=deny all;", Refused),
        ("enable-modsecurity=true", Refused),
        ("whitelist-source-ranges=10.0.0.0/8", Refused),
        ("whitelist-source-range=10.0.0.0/33", Refused),
        ("whitelist-source-range=,", Refused),
        ("ingress.kubernetes.io/auth-type=basic", Refused),
        ("auth-type=digest & auth-secret=users", Refused),
        ("auth-type=basic", Refused),
        ("auth-secret=users", Refused),
        ("auth-type=basic & auth-secret=other/users", Refused),
        ("auth-url=http://192.0.2.1/check", Refused),
        ("auth-url=http://login.test@other.test/check", Refused),
        ("auth-url=http://$http_x_login/check", Refused),
        ("auth-url=https://$host/oauth2/auth", Refused),
        ("auth-url=https://login.test/$request_uri", Refused),
        (
            "auth-url=https://login.test/ & auth-signin=https://login.test/?a=$cookie_session",
            Refused,
        ),
        (
            "auth-url=https://login.test/ & auth-signin=$request_uri",
            Refused,
        ),
        ("auth-url=https://login.test/ & auth-method=POST", Refused),
        ("auth-tls-secret=ca & auth-tls-match-cn=CN=a", Refused),
        (
            "ssl-passthrough=true & whitelist-source-range=10.0.0.0/8",
            Refused,
        ),
        ("proxy-ssl-verify=on", Refused),
        ("permanent-redirect=https://new.test/?a=b", Refused),
        ("rewrite-target=/$http_x_path", Refused),
        ("backend-protocol=FCGI", Refused),
    ] {
        let (verdict, messages, rules) = translate(&[ingress("web", "/admin", annotations)]);
        assert_eq!(verdict, expected, "{annotations}: {messages}");
        let is_served = |rule: &Value| rule["filters"][0]["policy"]["name"] != MARK;
        assert!(
            !rules.is_empty() && rules.iter().any(is_served) == (expected != Refused),
            "{annotations}: {rules:?}"
        );
    }
}

#[test]
fn an_expression_that_is_not_understood_keeps_its_guard() {
    let path = "/admin/(?!health)";
    let (verdict, _, rules) = translate(&[ingress("web", path, "use-regex=true")]);
    assert_eq!((verdict, rules), (Verdict::Refused, Vec::new()));
    let (_, _, rules) = translate(&[ingress(
        "web",
        path,
        "use-regex=true & whitelist-source-range=10.0.0.1",
    )]);
    assert_eq!(rules, [refusal("RegularExpression", "(?i)/admin/.*")]);
}

#[test]
fn the_longer_path_has_the_longer_expression() {
    let (_, _, rules) = translate(&[
        ingress("a", "/a.b.c.", ""),
        ingress("b", "/a.b.c.d", ""),
        ingress("c", "/abcdefghi", ""),
    ]);
    let values = rules
        .iter()
        .map(|it| it["matches"][0]["path"]["value"].as_str().unwrap());
    assert_eq!(
        values.collect_vec(),
        [r"/a\.b\.c\..*", r"/a\.b\.c\.d.*", "^^/abcdefghi.*"]
    );
}

#[test]
fn the_text_of_an_annotation_stays_literal() {
    let annotations = "rewrite-target=/{1}/$1$2 & x-forwarded-prefix=/{header:cookie}";
    let (verdict, messages, rules) = translate(&[ingress("web", "/a/(.*)", annotations)]);
    assert_eq!(verdict, Verdict::Unchanged, "{messages}");
    let filters = &rules[0]["filters"];
    assert_eq!(
        filters[0]["requestHeaderModifier"]["set"][0]["value"],
        "/{header:cookie}"
    );
    assert_eq!(
        filters[1]["urlRewrite"]["path"]["replaceFullPath"],
        "/%7B1%7D/{1}"
    );
}

#[test]
fn an_alias_has_the_guards_of_the_whole_host() {
    let alias = || ingress("a", "/", "server-alias=www.shop.test");
    for guard in [
        "whitelist-source-range=10.0.0.1",
        "server-snippet=deny all;",
        "auth-tls-secret=ca",
    ] {
        let both = [alias(), ingress("b", "/admin", guard)];
        assert_eq!(
            translate_host("www.shop.test", &both).2,
            translate(&both).2,
            "{guard}"
        );
    }
    let mut other = ingress("c", "/other", "");
    other.paths = other
        .paths
        .into_values()
        .map(|it| ("www.shop.test".to_owned(), it))
        .collect();
    let (_, _, rules) = translate_host("www.shop.test", &[alias(), other]);
    assert_eq!(rules.len(), 1, "a host is not an alias: {rules:?}");
}

#[test]
fn a_guarded_path_that_loses_to_another_spelling_is_blocked() {
    let mut both = [
        ingress("a", "/admin/", ""),
        ingress("b", "/admin", "whitelist-source-range=10.0.0.1"),
    ];
    for path in both
        .iter_mut()
        .flat_map(|it| it.paths.values_mut().flatten())
    {
        path.path_type = crate::object::PathType::Prefix;
    }
    let (verdict, _, rules) = translate(&both);
    assert_eq!(verdict, Verdict::Refused);
    assert_eq!(rules[1], refusal("Exact", "/admin"));
}
