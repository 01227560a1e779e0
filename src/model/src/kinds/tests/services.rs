//! Tests for services and their endpoints.

use super::*;

#[test]
fn invalid_services_are_reported() {
    let endpoint = |address: &str| json!({"endpoints": [{"address": address}]});
    let table = [
        (json!("x"), "", "expected an object"),
        (
            json!({"endpoint": []}),
            "/endpoint",
            "did you mean \"endpoints\"?",
        ),
        (json!({"discovery": {}}), "/discovery/source", "is required"),
        (
            json!({"protocol": "HTTP1"}),
            "/protocol",
            "valid values are http1, h2c, https, h2",
        ),
        (
            json!({"loadBalancing": {"policy": "Random"}}),
            "/loadBalancing/policy",
            "valid values are LeastOpen, RoundRobin, LeastRequest, PeakEwma, ConsistentHash",
        ),
        (
            json!({"loadBalancing": {"policy": "Best"}}),
            "/loadBalancing/policy",
            "valid values are LeastOpen",
        ),
        (
            json!({"loadBalancing": {"hashOn": {}}}),
            "/loadBalancing/hashOn",
            "applies only to",
        ),
        (
            json!({"connectTimeout": "0s"}),
            "/connectTimeout",
            "from 1ms to 10m",
        ),
        (
            json!({"connectTimeout": "11m"}),
            "/connectTimeout",
            "from 1ms to 10m",
        ),
        (
            json!({"endpoints": [{"address": "a:1", "zone": []}]}),
            "/endpoints/0/zone",
            "string",
        ),
        (
            json!({"endpoints": [{}]}),
            "/endpoints/0/address",
            "is required",
        ),
        (
            json!({"endpoints": [{"address": "a:1", "weight": "1"}]}),
            "/endpoints/0/weight",
            "expected an integer",
        ),
        (
            json!({"endpoints": [{"address": "A:1"}, {"address": "a:01"}]}),
            "/endpoints/1/address",
            "/endpoints/0/address already has this address",
        ),
        (endpoint(""), "/endpoints/0/address", "must not be empty"),
        (endpoint("a"), "/endpoints/0/address", "host:port"),
        (endpoint("a:"), "/endpoints/0/address", "1 to 65535"),
        (endpoint("a:0"), "/endpoints/0/address", "1 to 65535"),
        (endpoint("a:65536"), "/endpoints/0/address", "1 to 65535"),
        (endpoint("a:+80"), "/endpoints/0/address", "1 to 65535"),
        (endpoint("::1:80"), "/endpoints/0/address", "brackets"),
        (endpoint("[::1]"), "/endpoints/0/address", "1 to 65535"),
        (endpoint("[::g]:80"), "/endpoints/0/address", "host:port"),
        (
            endpoint("[fe80::1%eth0]:80"),
            "/endpoints/0/address",
            "host:port",
        ),
        (endpoint(":80"), "/endpoints/0/address", "1 to 253"),
        (
            endpoint("10.0.0.300:80"),
            "/endpoints/0/address",
            "must not be a number",
        ),
        (
            endpoint("http://a:80"),
            "/endpoints/0/address",
            "host:port, ip:port or [ip6]:port, without the scheme \"http://\"",
        ),
        (
            endpoint("https://[::1]:80/"),
            "/endpoints/0/address",
            "contradicts `protocol` http1",
        ),
        (
            endpoint("a b:80"),
            "/endpoints/0/address",
            "dot-separated labels",
        ),
    ];
    for (document, path, part) in table {
        assert_bad_service(&document, &[(path, part)]);
    }
}

#[test]
fn good_services_are_resolved() {
    let empty = parse_service(&json!({}))
        .expect("a service may be empty")
        .spec;
    let protocol = Protocol::Http1;
    let connect_timeout = Duration::from_secs(1);
    assert_eq!(
        empty,
        ServiceSpec {
            load_balancing: None,
            policies: Box::default(),
            endpoints: vec![],
            protocol,
            tls: None,
            connect_timeout,
            health_check: None,
            discovery: None,
            overload: None,
            ..ServiceSpec::default()
        }
    );
    let document = json!({
        "endpoints": [
            {"address": "127.0.0.1:9001"}, {"address": "Backend.Local:080", "weight": 0},
                {"address": "[0:0::1]:80", "weight": 5}
        ],
        "protocol": "http1", "loadBalancing": {"policy": "RoundRobin"}, "connectTimeout": "250ms",
    });
    let spec = parse_service(&document).expect("a good service").spec;
    let endpoints: Vec<_> = spec
        .endpoints
        .iter()
        .map(|endpoint| (endpoint.address.as_str(), endpoint.weight))
        .collect();
    assert_eq!(
        endpoints,
        [
            ("127.0.0.1:9001", 1),
            ("backend.local:80", 0),
            ("[::1]:80", 5)
        ]
    );
    assert_eq!(spec.connect_timeout, Duration::from_millis(250));
}
