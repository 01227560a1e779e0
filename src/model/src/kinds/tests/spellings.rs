//! Tests the other spellings of values, and the messages for those that are refused.

use serde_json::{Value, json};

use crate::Kind;
use crate::schema::respell::respelled;

fn yaml(text: &str) -> Value {
    serde_norway::from_str(text).unwrap()
}

/// Returns the stored form and the warnings, or the errors.
fn admit(kind: Kind, text: &str) -> Result<(Value, Vec<String>), String> {
    let spec = yaml(text);
    let spec = respelled(kind.info().spec(), &spec).unwrap_or(spec);
    let warnings = (kind.info().validate)(&spec).map_err(|errors| json!(errors).to_string())?;
    Ok((spec, warnings))
}

#[test]
fn values_with_one_meaning_are_converted() {
    let table = [
        (
            Kind::Consumer,
            "apiKeys: [{name: a, key: abcdefghijklmnopqrstuvwx, expiresAt: \
             '2030-01-31T12:00:00+0100'}]",
            "apiKeys: [{name: a, key: abcdefghijklmnopqrstuvwx, expiresAt: \
             '2030-01-31T12:00:00+01:00'}]",
        ),
        (
            Kind::Route,
            "{hostnames: Shop.Example., rules: {matches: {path: /api, method: get}, backendRefs: \
             web}}",
            "{hostnames: [shop.example], rules: [{matches: [{path: {value: /api}, method: GET}], \
             backendRefs: [{name: web}]}]}",
        ),
        (
            Kind::Route,
            "rules: [{timeouts: {request: 1d, backendRequest: 1.5s}, retry: {backoff: 1min, \
             codes: '503'}}]",
            "rules: [{timeouts: {request: 24h, backendRequest: 1s500ms}, retry: {backoff: 1m, \
             codes: [503]}}]",
        ),
        (
            Kind::Route,
            "rules: [{timeouts: {request: 0, backendRequest: 90s}, limits: {maxRequestBody: \
             10Mi}}]",
            "rules: [{timeouts: {request: 0s, backendRequest: 90s}, limits: {maxRequestBody: \
             10MiB}}]",
        ),
        (
            Kind::Route,
            "rules: [{filters: [{type: policy, policy: login}, {type: requestredirect, \
             requestRedirect: {scheme: HTTPS, port: 443.0}}]}]",
            "rules: [{filters: [{type: Policy, policy: {name: login}}, {type: RequestRedirect, \
             requestRedirect: {scheme: https, port: 443}}]}]",
        ),
        (
            Kind::Service,
            "{endpoints: ['a:80', 'http://b:81/', 'HTTP://[::1]', {address: 'c:1', weight: '5'}]}",
            "{endpoints: [{address: 'a:80'}, {address: 'b:81'}, {address: '[::1]:80'}, {address: \
             'c:1', weight: 5}]}",
        ),
        (
            Kind::Service,
            "{endpoints: ['https://a'], tls: {minVersion: 1.3, hostname: bücher.example}}",
            "{endpoints: [{address: 'a:443'}], protocol: https, tls: {minVersion: '1.3', \
             hostname: xn--bcher-kva.example}}",
        ),
        (
            Kind::Service,
            "{endpoints: ['https://a:8443'], protocol: H2, discovery: {source: c, port: '9001'}}",
            "{endpoints: [{address: 'a:8443'}], protocol: h2, discovery: {source: c, port: 9001}}",
        ),
        (
            Kind::Discovery,
            "{type: consul, addresses: 'http://c', routes: {keepPrefix: 'yes', service: \
             {connectTimeout: 2 sec}}}",
            "{type: Consul, addresses: ['http://c'], routes: {keepPrefix: true, service: \
             {connectTimeout: 2s}}}",
        ),
        (
            Kind::Policy,
            "{rateLimit: {requests: 1, per: 1day, groups: {gold: {requests: '9'}}}, cors: \
             {allowMethods: [get], maxAge: 1h}}",
            "{rateLimit: {requests: 1, per: 24h, groups: {gold: {requests: 9}}}, cors: \
             {allowMethods: [GET], maxAge: 3600}}",
        ),
        (
            Kind::Route,
            "rules: [{matches: [{path: {type: prefix}}]}]",
            "rules: [{matches: [{path: {type: PathPrefix}}]}]",
        ),
    ];
    for (kind, typed, stored) in table {
        assert_eq!(admit(kind, typed).unwrap().0, yaml(stored), "{typed}");
        assert_eq!(
            respelled(kind.info().spec(), &yaml(stored)),
            None,
            "{stored}"
        );
    }
}

#[test]
fn other_values_are_refused_with_the_cause() {
    let table = [
        (Kind::Service, "connectTimeout: 5", "such as \\\"5s\\\""),
        (Kind::Service, "connectTimeout: 1M", "must be a duration"),
        (
            Kind::Service,
            "connectTimeout: 1500us",
            "whole milliseconds",
        ),
        (
            Kind::Service,
            "connectTimeout: 1d",
            "must be from 1ms to 10m, found 24h",
        ),
        (
            Kind::Service,
            "endpoints: [{address: 'a:1', weight: '010'}]",
            "expected an integer",
        ),
        (
            Kind::Service,
            "{endpoints: ['https://a'], protocol: h2c}",
            "contradicts `protocol` h2c",
        ),
        (
            Kind::Service,
            "{endpoints: ['http://a'], protocol: https}",
            "contradicts `protocol` https",
        ),
        (
            Kind::Service,
            "endpoints: ['https://a', 'b:80']",
            "contradicts `protocol` http1",
        ),
        (Kind::Service, "endpoints: ['http://a/api']", "URLRewrite"),
        (
            Kind::Route,
            "hostnames: ['https://a.example/x']",
            "not a URL: write \\\"a.example\\\"",
        ),
        (
            Kind::Route,
            "hostnames: 'a.example, b.example'",
            "expected an array",
        ),
        (Kind::Route, "hostnames:", "expected an array, found null"),
        (
            Kind::Route,
            "rules: [{matches: [{headers: [{name: a, value: 1.10}]}]}]",
            "put it in quotes",
        ),
        (
            Kind::Certificate,
            "{certificate: c, privateKey: {fromEnv: KEY}}",
            "only by `raftgate apply`",
        ),
        (
            Kind::Consumer,
            "apiKeys: [{name: a, key: {fromFile: k}}]",
            "only by `raftgate apply`",
        ),
        (
            Kind::Consumer,
            "passwords: [{username: a, hash: {fromEnv: H}}]",
            "only by `raftgate apply`",
        ),
        (
            Kind::Route,
            "hostnames: ['a.example:8080']",
            "without a port: write",
        ),
        (
            Kind::Discovery,
            "{type: Consul, addresses: 'http://c', token: {fromenv: A}}",
            "write `fromEnv`",
        ),
        (
            Kind::Discovery,
            "{type: Consul, addresses: 'http://c', token:hunter2}",
            r#"[{"message":"needs a space after the colon","path":"/token"}]"#,
        ),
    ];
    for (kind, typed, part) in table {
        let errors = admit(kind, typed).unwrap_err();
        assert!(errors.contains(part), "{typed}: {errors}");
    }
}

#[test]
fn warnings_are_true() {
    let warnings = |kind, text| admit(kind, text).unwrap().1;
    let zero = warnings(
        Kind::Route,
        "rules: [{backendRefs: a, limits: {maxRequestBody: 0}}]",
    );
    assert!(zero[0].contains("0 does not mean unlimited"), "{zero:?}");
    for kind in [Kind::Route, Kind::GrpcRoute] {
        assert_eq!(warnings(kind, "rules: [{}]").len(), 1);
        assert_eq!(warnings(kind, "{policies: [down], rules: [{}]}"), [""; 0]);
        assert_eq!(
            warnings(kind, "rules: [{filters: [{type: Policy, policy: down}]}]"),
            [""; 0]
        );
    }
}

#[test]
fn host_names_may_have_underscores() {
    let table = [
        (Kind::Service, "endpoints: ['shop_web_1:80']"),
        (Kind::Service, "healthCheck: {active: {host: a_b}}"),
        (Kind::Service, "{protocol: h2, tls: {hostname: a_b}}"),
        (Kind::Service, "healthCheck: {active: {path: /a_b}}"),
        (Kind::Route, "hostnames: [a_b.example]"),
        (Kind::Route, "rules: [{backendRefs: shop_web}]"),
        (
            Kind::Route,
            "rules: [{filters: [{type: URLRewrite, urlRewrite: {hostname: a_b}}]}]",
        ),
        (Kind::Policy, "cors: {allowOrigins: ['http://my_app:3000']}"),
        (
            Kind::Discovery,
            "{type: Consul, addresses: ['http://my_consul_1']}",
        ),
        (
            Kind::Discovery,
            "{type: Consul, addresses: ['http://c'], routes: {hostnames: ['{service}.a_b']}}",
        ),
    ];
    for (kind, typed) in table {
        assert_eq!(admit(kind, typed).err(), None, "{typed}");
    }
}
