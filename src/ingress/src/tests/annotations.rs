//! Tests the verdict on each annotation, and that only a refused Ingress responds with 500.

use serde_json::{Value, json};

use super::world::{World, ingress};
use crate::MoveEffect::{Differs, Refused, Unchanged};

#[test]
fn annotations_get_their_verdicts() {
    let settings = json!({"ignoreAnnotations": ["stream-snippet"], "authHosts": ["login.test"]});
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
        (
            "proxy-read-timeout=60s & secure-backends=true & no-such-name=1",
            Unchanged,
        ),
        ("proxy-body-size=large", Differs),
        ("custom-http-errors=404", Differs),
        ("proxy-buffering=on", Differs),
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
        ("permanent-redirect=https://$1.test/", Refused),
        ("permanent-redirect=https://new.test/$cookie_a", Refused),
        ("configuration-snippet=add_header X-A b;", Differs),
        ("configuration-snippet=add_header X-A b always", Refused),
        (
            "configuration-snippet=add_header X-A b always; return 403;",
            Refused,
        ),
        (
            "configuration-snippet=add_header X-A b#; deny all;",
            Refused,
        ),
        (
            "configuration-snippet=add_header X-A \"b; deny all;",
            Refused,
        ),
        (
            "configuration-snippet=add_header X-A b;; deny all;",
            Refused,
        ),
        (
            "configuration-snippet=add_header X-A b; } location /x { add_header X-A b;",
            Refused,
        ),
        (
            "configuration-snippet=if ($a) { add_header X-A b; }",
            Refused,
        ),
        (
            "configuration-snippet=more_set_headers -s 404 'X-A: b';",
            Refused,
        ),
        ("configuration-snippet=more_clear_headers X-*;", Refused),
        (
            "configuration-snippet=proxy_set_header X-A $upstream_http_a;",
            Refused,
        ),
        (
            "configuration-snippet=proxy_set_header Content-Length 5;",
            Refused,
        ),
        (
            "auth-url=https://login.test/ & auth-snippet=return 200;",
            Refused,
        ),
        (
            "auth-url=https://login.test/ & auth-snippet=proxy_set_header Content-Length 5;",
            Refused,
        ),
        ("rewrite-target=/$http_x_path", Refused),
        ("backend-protocol=FCGI", Refused),
    ] {
        let pairs = annotations.split(" & ").filter_map(|it| it.split_once('='));
        let mut fields = Value::from_iter(pairs);
        fields["paths"] = json!(["Prefix /admin web"]);
        let world = World::new(&[ingress("web", 0, &fields)], &settings, usize::MAX);
        let findings = &world.findings["web"];
        assert_eq!(
            findings.last().map_or(Unchanged, |it| it.verdict),
            expected,
            "{annotations}: {findings:?}"
        );
        assert_eq!(
            world.send("/admin") == "500",
            expected == Refused,
            "{annotations}"
        );
    }
}
