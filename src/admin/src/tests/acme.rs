//! Tests the issuers' documents, and the choice among stored and issued certificates. The orders
//! themselves are tested with real CAs in `tests/scenarios/acme`.

use raftgate_identity::secrets::Keyring;
use raftgate_model::Stored as _;
use raftgate_model::acme::{Issued, certificate_id};
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::{Command, CommandBody, StatusChanges, Timestamp};
use raftgate_table::acme::secret_location;
use rcgen::date_time_ymd;

use super::access::Teams;
use super::certificates::{TestCertificate, raise};
use super::*;
use crate::Cluster as _;

pub(super) const CA: &str = "https://ca.example/dir";

pub(super) fn issuer(fields: Value) -> Value {
    let mut spec = json!({"server": CA, "agreeToTerms": true});
    spec.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    spec
}

/// Returns the spec of a certificate that expires in `year`.
fn until(year: i32, host: &str) -> Value {
    TestCertificate::with(&[host], |it| it.not_after = date_time_ymd(year, 1, 1)).spec()
}

/// Stores a certificate as the leader does after an order.
pub(super) async fn issue(api: &Api, keyring: &Keyring, server: &str, host: &str, year: i32) {
    let spec = until(year, host);
    let hosts = vec![host.to_owned()];
    let id = certificate_id(server, &hosts);
    let key = spec["privateKey"].as_str().unwrap();
    let issued = Issued {
        server: server.to_owned(),
        hosts,
        chain: spec["certificate"].as_str().unwrap().to_owned(),
        private_key: vec![
            keyring
                .seal(secret_location(&Issued::key(&id)), key, None)
                .unwrap(),
        ],
        issued_at: Timestamp(year as u64),
    };
    store(api, vec![issued.put(&id)]).await;
}

/// Writes status documents as the leader.
pub(super) async fn store(api: &Api, documents: Vec<(String, Option<bytes::Bytes>)>) {
    let command = Command {
        proposed_at: Timestamp(1),
        actor: "raftgate".to_owned(),
        body: CommandBody::ChangeStatus(StatusChanges {
            term: Some(1),
            documents,
        }),
    };
    api.cluster
        .propose(command, tokio::time::Instant::now())
        .await
        .unwrap();
}

/// Returns the year in which the certificate for `host` expires. Also checks the table.
fn served(api: &Api, host: &str) -> Option<i64> {
    let (table, state) = (api.live.load(), api.cluster.state());
    assert_eq!(table.check(&state, None, usize::MAX), Ok(None));
    let expiry =
        |table: &raftgate_table::Snapshot| Some(table.certificate_for(Some(host))?.not_after);
    assert_eq!(expiry(&table), expiry(&table.rebuilt(&state)));
    expiry(&table).map(|seconds| 1970 + (seconds + 86_400 * 30) / 31_556_952)
}

#[tokio::test]
async fn a_host_gets_the_best_certificate_that_a_resource_asks_for() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    let keys = api.live.keyring();
    let mut spec = until(2090, "a.example");
    spec["acme"] = json!({"issuer": "ca", "hosts": ["a.example"]});
    api.put("/v1/acmeissuers/ca", &issuer(json!({}))).await;
    api.put("/v1/certificates/a", &spec).await;
    assert_eq!(
        served(&api, "a.example"),
        Some(2090),
        "until the first issuance"
    );
    issue(&api, &keys, "https://other.example/dir", "a.example", 2093).await;
    assert_eq!(
        served(&api, "a.example"),
        Some(2090),
        "a former CA's may not be trusted"
    );
    issue(&api, &keys, CA, "a.example", 2092).await;
    assert_eq!(
        served(&api, "a.example"),
        Some(2092),
        "the issuer's CA wins"
    );
    issue(&api, &keys, CA, "a.example", 2020).await;
    assert_eq!(
        served(&api, "a.example"),
        Some(2090),
        "unless its certificate has expired"
    );
    api.send("DELETE /v1/certificates/a", &[], "").await;
    assert_eq!(served(&api, "a.example"), None);
    api.put(
        "/v1/acmeissuers/ca",
        &issuer(json!({"routes": {"hostnames": ["*.example"]}})),
    )
    .await;
    assert_eq!(served(&api, "a.example"), None, "no route has the host");
    api.put("/v1/routes/a", &json!({"hostnames": ["a.example"]}))
        .await;
    assert_eq!(served(&api, "a.example"), Some(2093));
    let pruned = api
        .put("/v1/config?prune&strict", &json!({"items": []}))
        .await;
    assert!(
        pruned
            .body
            .to_string()
            .contains("get their certificates from it"),
        "{pruned:?}"
    );
}

/// Returns the name, state and message of each certificate, and the text of all problems.
async fn report(api: &Api) -> String {
    let items = api.get("/v1/certificate-states").await.body["items"].take();
    let line = |it: &Value| format!("{} {} {}\n", it["name"], it["state"], it["message"]);
    let lines: String = items.as_array().unwrap().iter().map(line).collect();
    format!("{lines}{}", api.get("/v1/status").await.body).replace('"', "")
}

#[tokio::test]
async fn only_a_valid_certificate_covers_a_host() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    api.put("/v1/acmeissuers/ca", &issuer(json!({"routes": {}})))
        .await;
    api.put("/v1/routes/a", &json!({"hostnames": ["a.example"]}))
        .await;
    issue(&api, &api.live.keyring(), CA, "a.example", 2090).await;
    let wildcard = json!({"acme": {"issuer": "ca", "hosts": ["*.example"]}});
    for (spec, year) in [
        (wildcard, 2090),
        (until(2020, "*.example"), 2090),
        (until(2091, "*.example"), 2091),
    ] {
        api.put("/v1/certificates/other", &spec).await;
        assert_eq!(served(&api, "a.example"), Some(year));
        assert_eq!(
            report(&api).await.contains("ca:a.example Valid"),
            year == 2090
        );
    }
}

#[tokio::test]
async fn a_certificate_from_a_former_ca_is_a_problem() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    api.put("/v1/acmeissuers/ca", &issuer(json!({"routes": {}})))
        .await;
    api.put("/v1/routes/a", &json!({"hostnames": ["a.example"]}))
        .await;
    issue(
        &api,
        &api.live.keyring(),
        "https://staging.example/",
        "a.example",
        2090,
    )
    .await;
    assert!(
        report(&api).await.contains("former CA"),
        "{}",
        report(&api).await
    );
    issue(&api, &api.live.keyring(), CA, "a.example", 2089).await;
    assert!(!report(&api).await.contains("former CA"));
}

#[tokio::test]
async fn a_fallback_that_cannot_help_is_a_problem() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    let dns = json!({"webhook": {"url": "https://dns.example"}});
    api.put(
        "/v1/acmeissuers/other",
        &issuer(json!({"server": "https://other.example/"})),
    )
    .await;
    api.put(
        "/v1/certificates/a",
        &json!({"acme": {"issuer": "ca", "hosts": ["*.example"]}}),
    )
    .await;
    for (name, reason) in [
        ("ca", "it has the same"),
        ("gone", "it does not exist"),
        ("other", "a wildcard needs"),
    ] {
        api.put(
            "/v1/acmeissuers/ca",
            &issuer(json!({"dns": dns, "fallback": name})),
        )
        .await;
        let report = report(&api).await;
        assert!(
            report.contains(&format!("the fallback {name}: {reason}")),
            "{report}"
        );
    }
}

#[tokio::test]
async fn a_public_ca_gets_no_order_for_a_private_name() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    let spec = issuer(json!({"server": "letsencrypt", "routes": {}}));
    api.put("/v1/acmeissuers/ca", &spec).await;
    let hosts = ["localhost", "db.svc.cluster.local"];
    api.put("/v1/routes/a", &json!({"hostnames": hosts})).await;
    let report = report(&api).await;
    for host in hosts {
        let line = format!("ca:{host} Skipped {host} is not a public name");
        assert!(report.contains(&line), "{report}");
    }
    assert!(!report.contains("has not been issued"), "{report}");
}

#[tokio::test]
async fn an_expired_certificate_never_wins_over_a_valid_one() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    for (name, year, host, expected) in [
        ("old", 2020, "a.example", 2020),
        ("wild", 2091, "*.example", 2091),
        ("new", 2092, "a.example", 2092),
    ] {
        api.put(&format!("/v1/certificates/{name}"), &until(year, host))
            .await;
        assert_eq!(served(&api, "a.example"), Some(expected));
    }
}

#[tokio::test]
async fn states_name_each_problem_and_stay_inside_a_scope() {
    let teams = Teams::new().await;
    let put = async |path: &str, spec: Value| {
        teams
            .ok(&teams.admin, &format!("PUT /v1/{path}"), &spec)
            .await
    };
    let acme = |issuer: &str, host: &str| json!({"acme": {"issuer": issuer, "hosts": [host]}});
    put(
        "acmeissuers/ca",
        issuer(json!({"routes": {"maxCertificates": 2}})),
    )
    .await;
    put("certificates/expired", until(2020, "e.example")).await;
    put(
        "certificates/grown",
        json!({"acme": {"issuer": "ca", "hosts": ["g.example", "h.example"]}}),
    )
    .await;
    issue(&teams.api, &teams.api.live.keyring(), CA, "g.example", 2090).await;
    put("certificates/orphan", acme("gone", "o.example")).await;
    put("certificates/sealed", acme("ca", "s.example")).await;
    put("certificates/wild", acme("ca", "*.w.example")).await;
    let hosts = [
        "a.example",
        "b.example",
        "c.example",
        "e.example",
        "x.w.example",
        "z.example",
    ];
    put("routes/r", json!({"hostnames": hosts})).await;
    issue(&teams.api, &Keyring::of_bytes(&[9]), CA, "s.example", 2090).await;
    issue(&teams.api, &teams.api.live.keyring(), CA, "z.example", 2090).await;

    let list = async |token: &str| {
        teams
            .ok(token, "GET /v1/certificate-states", &json!({}))
            .await["items"]
            .take()
    };
    let items = list(&teams.admin).await;
    let expected = [
        ("expired", "Expired", ""),
        ("grown", "Pending", ""),
        ("orphan", "Failed", "\"gone\" does not exist"),
        ("sealed", "Unusable", "cannot be decrypted"),
        ("wild", "Failed", "needs `dns`"),
        ("ca:a.example", "Pending", ""),
        ("ca:b.example", "Failed", "first of 4 beyond"),
        ("ca:z.example", "Valid", ""),
    ];
    assert_eq!(items.as_array().unwrap().len(), expected.len(), "{items}");
    for (item, (name, state, part)) in items.as_array().unwrap().iter().zip(expected) {
        assert_eq!(
            (&item["name"], &item["state"]),
            (&json!(name), &json!(state))
        );
        assert!(
            item["message"].as_str().unwrap_or_default().contains(part),
            "{item}"
        );
    }

    let scope = json!({"prefixes": ["shop-"], "hostnames": ["z.example"]});
    let shop = teams
        .account("shop", &json!({"role": "editor", "scope": scope}))
        .await;
    let own = list(&shop).await;
    assert_eq!(
        (&own[0]["name"], &own[1]),
        (&items[7]["name"], &Value::Null)
    );
    for (token, name, status) in [
        (&shop, "z.example", 403),
        (&teams.admin, "z.example", 202),
        (&teams.admin, "wild", 409),
        (&teams.admin, "expired", 404),
    ] {
        let response = teams
            .call(token, "POST /v1/renewals", &json!({"name": name}))
            .await;
        assert_eq!(response.status, status, "{response:?}");
    }
}

#[tokio::test]
async fn mistakes_in_an_issuer_are_named() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    let hook = |url: &str, token: &Value| json!({"dns": {"webhook": {"url": url, "token": token}}});
    api.put(
        "/v1/acmeissuers/ca",
        &issuer(hook("https://a.example", &json!("secret"))),
    )
    .await;
    let stored = api.get("/v1/acmeissuers/ca").await.body;
    let kept = &stored["spec"]["dns"]["webhook"]["token"];
    assert!(kept["secretDigest"].is_string(), "{stored}");
    for (fields, path, part) in [
        (
            json!({"server": "http://ca.example/dir"}),
            "/server",
            "https://",
        ),
        (
            json!({"server": "https://ca.example:99999/"}),
            "/server",
            "https://",
        ),
        (
            json!({"server": "https://ca example/"}),
            "/server",
            "https://",
        ),
        (
            json!({"agreeToTerms": false}),
            "/agreeToTerms",
            "must be true",
        ),
        (
            json!({"email": "a@b.example, c@d.example"}),
            "/email",
            "one email",
        ),
        (json!({"challenges": []}), "/challenges", "empty"),
        (
            json!({"challenges": ["DNS-01"]}),
            "/challenges",
            "needs the field `dns`",
        ),
        (json!({"dns": {}}), "/dns", "exactly one"),
        (
            json!({"dns": {"cloudflare": {"credentials": "a", "url": "https://b.example"}}}),
            "/dns/cloudflare/url",
            "cannot be combined",
        ),
        (
            json!({"dns": {"route53": {"accessKeyId": "A"}}}),
            "/dns/route53/secretAccessKey",
            "required",
        ),
        (
            json!({"externalAccountBinding": {"keyId": "a", "key": "!"}}),
            "/externalAccountBinding/key",
            "base64",
        ),
        (
            hook("https://b.example", kept),
            "/dns/webhook/token",
            "different server",
        ),
    ] {
        let response = api.put("/v1/acmeissuers/ca", &issuer(fields)).await;
        let error = &response.body["errors"][0];
        let has_part = error["message"]
            .as_str()
            .is_some_and(|it| it.contains(part));
        assert!(error["path"] == path && has_part, "{path}: {response:?}");
    }
}
