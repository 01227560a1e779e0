//! Tests for `Discovery` specs.

use super::*;

#[test]
fn every_type_is_read_with_its_defaults() {
    let consul = json!({"type": "Consul",
        "addresses": ["HTTP://Consul.Internal/", "https://10.0.0.1:8501"], "token": "t"});
    let spec = parse_discovery(&consul).unwrap().spec;
    let shown: Vec<_> = spec
        .registry
        .servers()
        .unwrap()
        .addresses
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        shown,
        ["http://consul.internal:8500", "https://10.0.0.1:8501"]
    );
    assert_eq!(
        (spec.guard, spec.registry.secrets().count()),
        (DropGuard::DEFAULT, 1)
    );
    let nacos = parse_discovery(&json!({"type": "Nacos", "addresses": ["http://[::1]"]}))
        .unwrap()
        .spec
        .registry;
    let Registry::Nacos(nacos) = nacos else {
        panic!("{nacos:?}")
    };
    assert_eq!(
        (
            nacos.servers.addresses[0].to_string().as_str(),
            nacos.group.as_str()
        ),
        ("http://[::1]:8848", "DEFAULT_GROUP")
    );
    let dns = parse_discovery(
        &json!({"type": "DNS", "servers": ["10.0.0.2", "10.0.0.2:5353"], "keep": "5m"}),
    )
    .unwrap()
    .spec;
    assert!(
        matches!(dns.registry, Registry::Dns(dns) if dns.servers[0].port() == 53 && dns.keep ==
            Duration::from_secs(300))
    );
}

#[test]
fn invalid_specs_are_reported() {
    let address = json!(["http://a"]);
    for (document, path, part) in [
        (json!({}), "/type", "is required"),
        (
            json!({"type": "consul", "addresses": address}),
            "/type",
            "valid values are Consul, Etcd, Nacos, DNS",
        ),
        (json!({"type": "Consul"}), "/addresses", "is required"),
        (
            json!({"type": "Consul", "addresses": []}),
            "/addresses",
            "must not be empty",
        ),
        (
            json!({"type": "Consul", "addresses": ["127.0.0.1:8500"]}),
            "/addresses/0",
            "such as \"http://127.0.0.1:8500\"",
        ),
        (
            json!({"type": "Nacos", "addresses": ["http://a:8848/nacos"]}),
            "/addresses/0",
            "without a path",
        ),
        (
            json!({"type": "Consul", "addresses": address, "group": "g"}),
            "/group",
            "applies only to type Nacos, not to Consul",
        ),
        (
            json!({"type": "Consul", "addresses": address, "tls": {}}),
            "/tls",
            "https",
        ),
        (
            json!({"type": "Etcd", "addresses": address, "username": "u"}),
            "/password",
            "is required",
        ),
        (
            json!({"type": "DNS", "servers": ["dns.internal"]}),
            "/servers/0",
            "IP address",
        ),
        (
            json!({"type": "Consul", "addresses": address, "routes": {"path": "/all"}}),
            "/routes",
            "needs {service}",
        ),
        (
            json!({"type": "Consul", "addresses": address, "routes": {"path": "{service}"}}),
            "/routes/path",
            "/",
        ),
        (
            json!({"type": "Consul", "addresses": address, "routes": {"service": {"protocol": "x"}}}),
            "/routes/service/protocol",
            "valid values are",
        ),
        (
            json!({"type": "Etcd", "addresses": address, "routes": {}}),
            "/routes",
            "needs a `prefix`",
        ),
        (
            json!({"type": "DNS", "routes": {}}),
            "/routes",
            "applies only to type Consul, Etcd, Nacos, Eureka, not to DNS",
        ),
        (json!({"type": "DNS", "tls": {}}), "/tls", "needs `servers`"),
        (
            json!({"type": "DNS", "keyName": "k", "keySecret": "AAAA"}),
            "/keyName",
            "needs `servers`",
        ),
        (
            json!({"type": "DNS", "keyName": "k"}),
            "/keySecret",
            "is required",
        ),
        (
            json!({"type": "DNS", "keySecret": "AAAA"}),
            "/keyName",
            "is required",
        ),
        (
            json!({"type": "DNS", "keyName": "a b", "keySecret": "AAAA"}),
            "/keyName",
            "a DNS name",
        ),
        (
            json!({"type": "DNS", "keyName": "k", "keySecret": "no!"}),
            "/keySecret",
            "base64",
        ),
        (
            json!({"type": "DNS", "keyName": "k", "keySecret": "AAAA", "keyAlgorithm": "hmac-md5"}),
            "/keyAlgorithm",
            "sha256",
        ),
        (
            json!({"type": "DNS", "guard": {"hold": 5}}),
            "/guard/hold",
            "expected a string",
        ),
    ] {
        let errors = parse_discovery(&document).unwrap_err();
        assert!(
            errors.len() == 1 && errors[0].path == path && errors[0].message.contains(part),
            "{document} {errors:?}"
        );
    }
}
