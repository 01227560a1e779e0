//! Tests that errors in policies and consumers are reported along with a suggested fix.

use serde_json::{Value, json};

use crate::spec::{FieldError, parse_consumer, parse_policy, parse_route, parse_service};

#[track_caller]
fn assert_error(errors: Vec<FieldError>, path: &str, part: &str) {
    assert!(
        errors.len() == 1 && errors[0].path == path && errors[0].message.contains(part),
        "{path} {part}: {errors:?}"
    );
}

#[test]
fn invalid_policies_are_reported() {
    for (document, path, part) in [
        (
            json!({"adresses": {}}),
            "/adresses",
            "did you mean \"addresses\"",
        ),
        (
            json!({"rateLimit": {"requests": 1}}),
            "/rateLimit/per",
            "is required",
        ),
        (
            json!({"rateLimit": {"per": "1m"}}),
            "/rateLimit/requests",
            "is required",
        ),
        (
            json!({"rateLimit": {"requests": 0, "per": "1m"}}),
            "/rateLimit/requests",
            "from 1",
        ),
        (
            json!({"rateLimit": {"requests": 1, "per": "30d"}}),
            "/rateLimit/per",
            "1h30m",
        ),
        (
            json!({"rateLimit": {"requests": 1, "per": "25h"}}),
            "/rateLimit/per",
            "from 1s to 24h",
        ),
        (
            json!({"rateLimit": {"requests": 1, "per": "1500ms"}}),
            "/rateLimit/per",
            "whole number of seconds",
        ),
        (
            json!({"rateLimit": {"requests": 1, "per": "24h", "burst": 400}}),
            "/rateLimit/burst",
            "over a year",
        ),
        (
            json!({"rateLimit": {"requests": 1, "per": "1s", "by": ["ip"]}}),
            "/rateLimit/by/0",
            "valid values are address",
        ),
        (
            json!({"rateLimit": {"requests": 1, "per": "1s", "by": ["header:"]}}),
            "/rateLimit/by/0",
            "header:NAME",
        ),
        (
            json!({"rateLimit": {"requests": 1, "per": "1s", "groups": {"a": {}}}}),
            "/rateLimit/groups/a/requests",
            "is required",
        ),
        (
            json!({"plugins": {}}),
            "/plugins",
            "valid fields are enabled, listeners, appliesTo",
        ),
        (
            json!({"addresses": {"allow": ["10.0.0.1/8"]}}),
            "/addresses/allow/0",
            "use 10.0.0.0/8",
        ),
        (
            json!({"respond": {"statusCode": 100}}),
            "/respond/statusCode",
            "from 200 to 599",
        ),
        (
            json!({"respond": {"statusCode": 204, "body": "a"}}),
            "/respond/body",
            "must not have a body",
        ),
        (
            json!({"respond": {"contentType": "html"}}),
            "/respond/contentType",
            "text/html",
        ),
        (
            json!({"authentication": {}}),
            "/authentication",
            "every request would be refused",
        ),
        (
            json!({"authentication": {"basic": {"realm": "a\"b"}}}),
            "/authentication/basic/realm",
            "without quotes",
        ),
        (
            json!({"access": {"allow": []}}),
            "/access/allow",
            "every request would be refused",
        ),
        (
            json!({"access": {"allow": [{}]}}),
            "/access/allow/0",
            "must name",
        ),
        (
            json!({"access": {"allow": [{"groups": []}]}}),
            "/access/allow/0/groups",
            "must not be empty",
        ),
        (
            json!({"access": {"allow": [{"groups": ["a,b"]}]}}),
            "/access/allow/0/groups/0",
            "without commas",
        ),
        (
            json!({"securityHeaders": {"strictTransportSecurity": "1y"}}),
            "/securityHeaders/strictTransportSecurity",
            "1h30m",
        ),
        (json!({"listeners": ["Public"]}), "/listeners/0", "a-z"),
    ] {
        assert_error(parse_policy(&document).unwrap_err(), path, part);
    }
    assert!(parse_policy(&json!({"enabled": false})).unwrap().warnings[0].contains("does nothing"));
    let policy =
        |settings: Value| json!({"rules": [{"filters": [{"type": "Policy", "policy": settings}]}]});
    assert_error(
        parse_route(&policy(json!({}))).unwrap_err(),
        "/rules/0/filters/0/policy/name",
        "is required",
    );
    assert_eq!(
        parse_route(&policy(json!({"name": "a"}))).unwrap().warnings,
        [""; 0],
        "the policy may send the response"
    );
    assert!(
        parse_service(&json!({"policies": ["a", "a"]}))
            .unwrap()
            .warnings[0]
            .contains("occurs twice")
    );
}

#[test]
fn invalid_consumers_are_reported() {
    let key = |key: &str| json!({"apiKeys": [{"name": "a", "key": key}]});
    let hash = |hash: &str| json!({"passwords": [{"username": "a", "hash": hash}]});
    let bcrypt = "$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC";
    for (document, path, part) in [
        (
            key("short"),
            "/apiKeys/0/key",
            "is only 5 characters long and could be guessed",
        ),
        (
            key("has spaces in it, which no header"),
            "/apiKeys/0/key",
            "without spaces",
        ),
        (
            json!({"apiKeys": [{"name": "a", "key": "x".repeat(20)}, {"name": "a", "key": "y".repeat(20)}]}),
            "/apiKeys/1",
            "already named",
        ),
        (
            json!({"passwords": [{"username": "a:b", "password": "x"}]}),
            "/passwords/0/username",
            "colons",
        ),
        (
            json!({"passwords": [{"username": "a", "password": bcrypt}]}),
            "/passwords/0/password",
            "given as `hash`",
        ),
        (
            json!({"passwords": [{"username": "a", "password": 123456}]}),
            "/passwords/0/password",
            "put it in quotes",
        ),
        (
            json!({"passwords": [{"username": "a"}]}),
            "/passwords/0",
            "needs either `password`",
        ),
        (
            json!({"passwords": [{"username": "a", "password": "x", "hash": bcrypt}]}),
            "/passwords/0/hash",
            "are mutually exclusive",
        ),
        (
            hash("$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/"),
            "/passwords/0/hash",
            "is an MD5 hash",
        ),
        (
            hash("{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE="),
            "/passwords/0/hash",
            "is an unsalted SHA-1 hash",
        ),
        (hash("secret"), "/passwords/0/hash", "is not a bcrypt hash"),
        (
            hash(&bcrypt.replace("$05$", "$31$")),
            "/passwords/0/hash",
            "has cost 31",
        ),
        (
            json!({"certificates": [{}]}),
            "/certificates/0",
            "exactly one of",
        ),
        (
            json!({"certificates": [{"sha256": "ab"}]}),
            "/certificates/0/sha256",
            "openssl",
        ),
        (
            json!({"subjects": [{"issuer": "a"}]}),
            "/subjects/0/subject",
            "is required",
        ),
    ] {
        assert_error(parse_consumer(&document).unwrap_err(), path, part);
    }
    // The output of `htpasswd` and `openssl` is accepted unchanged.
    for text in [bcrypt.to_owned(), format!("a:{bcrypt}\n\n")] {
        assert!(parse_consumer(&hash(&text)).is_ok(), "{text}");
    }
    let fingerprint = format!("sha256 Fingerprint={}", ["AB"; 32].join(":"));
    let one = parse_consumer(&json!({"certificates": [{"sha256": fingerprint}]}))
        .unwrap()
        .spec;
    assert_eq!(
        one,
        parse_consumer(&json!({"certificates": [{"sha256": "ab".repeat(32)}]}))
            .unwrap()
            .spec
    );
}

#[test]
fn invalid_issuers_are_reported() {
    let issuer = "https://login.example.com";
    for (settings, path, part) in [
        (json!({}), "/issuer", "is required"),
        (
            json!({"issuer": "login.example.com"}),
            "/issuer",
            "begins with https://",
        ),
        (
            json!({"issuer": "http://login.example.com"}),
            "/issuer",
            "an attacker could substitute their own keys",
        ),
        (
            json!({"issuer": issuer, "algorithms": ["none"]}),
            "/algorithms/0",
            "never accepted",
        ),
        (
            json!({"issuer": issuer, "algorithms": ["HS256"]}),
            "/algorithms/0",
            "needs `secret`",
        ),
        (
            json!({"issuer": issuer, "algorithms": ["RS265"]}),
            "/algorithms/0",
            "valid values are RS256",
        ),
        (
            json!({"issuer": issuer, "keys": {"keys": []}}),
            "/keys/keys",
            "must not be empty",
        ),
        (
            json!({"issuer": issuer, "jwksUrl": "ftp://a"}),
            "/jwksUrl",
            "https://",
        ),
        (
            json!({"issuer": issuer, "claimHeaders": {"Host": "sub"}}),
            "/claimHeaders",
            "choose another header",
        ),
    ] {
        let path = format!("/authentication/jwt/0{path}");
        assert_error(
            parse_policy(&json!({"authentication": {"jwt": [settings]}})).unwrap_err(),
            &path,
            part,
        );
    }
    // Plain HTTP is safe on loopback, and the issuer need not be a URL if `jwksUrl` is set.
    for settings in [
        json!({"issuer": "http://localhost:1"}),
        json!({"issuer": "acme", "jwksUrl": "https://a/keys"}),
    ] {
        let parsed = parse_policy(&json!({"authentication": {"jwt": [settings]}})).unwrap();
        assert!(parsed.warnings.is_empty(), "{parsed:?}");
    }
}

#[test]
fn only_the_external_auth_prefix_loses_its_trailing_slash() {
    for (written, prefix, whole) in [
        ("", "", "/"),
        ("/", "", "/"),
        ("/check/", "/check", "/check/"),
        ("/a", "/a", "/a"),
    ] {
        let settings = json!({"backendRef": {"name": "a"}, "http": {"path": written, "pathOverride": written}});
        let parsed = parse_policy(&json!({"externalAuth": settings}))
            .unwrap()
            .spec
            .external_auth
            .unwrap();
        assert_eq!(
            (&*parsed.path, parsed.path_override.as_deref()),
            (prefix, Some(whole))
        );
    }
}

#[test]
fn inline_keys_without_a_usable_one_get_a_warning() {
    let warnings = |keys: Value, algorithm: &str| {
        let jwt = json!({"issuer": "a", "audiences": ["b"], "algorithms": [algorithm], "keys": {"keys": keys}});
        parse_policy(&json!({"authentication": {"jwt": [jwt]}}))
            .unwrap()
            .warnings
    };
    let good = json!({"kty": "OKP", "crv": "Ed25519", "x": "A".repeat(43)});
    assert_eq!(warnings(json!([{"kty": "oct"}, good]), "EdDSA"), [""; 0]);
    for (key, problem) in [
        (json!({"kty": "oct", "k": "c2VjcmV0"}), "`kty` must be"),
        (
            json!({"kty": "RSA", "n": "AQAB", "e": "AQAB"}),
            "2048 to 8192 bits",
        ),
        (json!({"kty": "RSA", "use": "enc"}), "`use` must be"),
        (good, "`algorithms` must include"),
    ] {
        let found = warnings(json!([key]), "RS256");
        assert!(
            found.len() == 1
                && found[0].starts_with("/authentication/jwt/0/keys: ")
                && found[0].contains(problem),
            "{found:?}"
        );
    }
}

#[test]
fn tls_of_an_issuer_needs_https() {
    let jwt = json!({"issuer": "http://localhost", "audiences": ["b"], "tls": {}});
    assert_error(
        parse_policy(&json!({"authentication": {"jwt": [jwt]}})).unwrap_err(),
        "/authentication/jwt/0/tls",
        "no effect",
    );
}
