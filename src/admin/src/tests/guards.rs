//! Tests the checks that protect the cluster: request origins, retained secrets, placeholders and
//! strict writes.

use raftgate_model::Name;
use raftgate_model::limits::FEATURE_LEVEL_MAX;

use super::api::TestResponse;
use super::certificates::raise;
use super::*;
use crate::check_resources;

/// Writes the resource `x` through each call that accepts a spec.
pub(super) async fn write_each_way(
    api: &Api,
    kind: &str,
    plural: &str,
    spec: &Value,
    query: &str,
) -> [TestResponse; 3] {
    let transaction = json!({"operations": [put_operation(kind, "x", spec)]});
    let config = json!({"items": [{"kind": kind, "name": "x", "spec": spec}]});
    [
        api.send(&format!("PUT /v1/{plural}/x{query}"), &[], spec.to_string())
            .await,
        api.send(
            &format!("POST /v1/transactions{query}"),
            &[],
            transaction.to_string(),
        )
        .await,
        api.send(&format!("PUT /v1/config{query}"), &[], config.to_string())
            .await,
    ]
}

#[tokio::test]
async fn a_page_of_another_origin_cannot_write() {
    let api = Api::open();
    api.put("/v1/services/a", &service(1)).await;
    for (site, origin, status) in [
        (Some("cross-site"), Some("http://other.test"), 403),
        (Some("same-site"), Some("http://gate.test"), 403),
        (None, Some("http://gate.test:8080"), 403),
        (None, Some("http://gate.test.other.test"), 403),
        (None, Some("null"), 403),
        (Some("same-origin"), Some("https://front.test"), 200),
        (Some("none"), None, 200),
        (None, Some("http://GATE.test:80"), 200),
        (None, None, 200),
    ] {
        let mut headers: Vec<_> = site
            .map(|site| ("sec-fetch-site", site))
            .into_iter()
            .collect();
        headers.extend(origin.map(|origin| ("origin", origin)));
        // The host is in the URI, as with HTTP/2.
        let response = api
            .send(
                "POST http://gate.test/v1/rollback",
                &headers,
                r#"{"toRevision":0}"#,
            )
            .await;
        assert_eq!(response.status, status, "{headers:?}: {response:?}");
        assert_eq!(api.cluster.state().len(), usize::from(status == 403));
        assert_eq!(api.send("GET /v1/services", &headers, "").await.status, 200);
    }
}

#[tokio::test]
async fn the_host_check_covers_http2() {
    let api = Api::new(Callers::default().on_loopback());
    let browser = [("user-agent", "Mozilla/5.0")];
    assert_eq!(
        api.send("GET http://rebound.test/v1/services", &browser, "")
            .await
            .status,
        401
    );
    assert_eq!(
        api.send("GET http://localhost/v1/services", &browser, "")
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn a_kept_secret_cannot_be_sent_elsewhere() {
    let etcd = json!({"type": "Etcd", "addresses": ["https://127.0.0.1:1"], "username": "u", "password": "engine"});
    let dns =
        json!({"type": "DNS", "servers": ["127.0.0.1:1"], "keyName": "k", "keySecret": "AAAA"});
    for (original, field, value) in [
        (
            &etcd,
            "addresses",
            json!(["https://127.0.0.1:1", "https://127.0.0.1:2"]),
        ),
        (&etcd, "type", json!("Nacos")),
        (&etcd, "tls", json!({"insecureSkipVerify": true})),
        (&dns, "servers", json!(["127.0.0.1:2"])),
        (&dns, "tls", json!({})),
    ] {
        let api = Api::with_keys(&[1]);
        raise(&api, FEATURE_LEVEL_MAX);
        assert_eq!(api.put("/v1/discoveries/x", original).await.status, 201);
        let mut kept = api.get("/v1/discoveries/x").await.body["spec"].clone();
        kept["guard"] = json!({"hold": "5s"});
        assert_eq!(api.put("/v1/discoveries/x", &kept).await.status, 200);
        kept[field] = value.clone();
        for response in write_each_way(&api, "Discovery", "discoveries", &kept, "").await {
            assert!(
                response.status == 422 && response.text.contains(&format!("`{field}` changes")),
                "{response:?}"
            );
        }
        let mut plain = original.clone();
        plain[field] = value;
        assert_eq!(api.put("/v1/discoveries/x", &plain).await.status, 200);
    }
}

#[tokio::test]
async fn readiness_shows_names_only_to_readers() {
    let tokens = ["reader", "registrar"].map(|name| (name.to_owned(), name.to_owned()));
    let api =
        Api::new(Callers::new(tokens, false).restrict("registrar", vec![Name::new("a").unwrap()]));
    api.live.raise_divergence("routes/payroll");
    for (token, has_names) in [
        (Some("Bearer reader"), true),
        (Some("Bearer registrar"), false),
        (Some("x"), false),
        (None, false),
    ] {
        let headers = token.map(|token| ("authorization", token));
        for (call, list, status) in [
            ("GET /readyz", "warnings", 200),
            ("GET /readyz/control", "reasons", 503),
        ] {
            let response = api.send(call, headers.as_slice(), "").await;
            assert_eq!(
                (response.status, response.text.contains("payroll")),
                (status, has_names),
                "{response:?}"
            );
            assert!(
                response.body[list][0]
                    .as_str()
                    .unwrap()
                    .starts_with("diverged"),
                "{response:?}"
            );
            assert_eq!(response.body.as_object().unwrap().len(), 4);
        }
    }
}

#[tokio::test]
async fn placeholders_are_refused_in_every_secret_field() {
    let api = Api::with_keys(&[1]);
    raise(&api, FEATURE_LEVEL_MAX);
    let text = "${PARTNER_API_KEY_SECRET}";
    let addresses = json!(["http://127.0.0.1:1"]);
    let kept = json!({"name": "old", "key": {"secretDigest": "d"}});
    for (kind, plural, spec) in [
        (
            "Consumer",
            "consumers",
            json!({"apiKeys": [kept, {"name": "a", "key": text}]}),
        ),
        (
            "Consumer",
            "consumers",
            json!({"passwords": [{"username": "a", "password": text}]}),
        ),
        (
            "Discovery",
            "discoveries",
            json!({"type": "Consul", "addresses": addresses, "token": text}),
        ),
        (
            "Discovery",
            "discoveries",
            json!({"type": "Etcd", "addresses": addresses, "username": "u", "password": text}),
        ),
        (
            "Discovery",
            "discoveries",
            json!({"type": "DNS", "keyName": "k", "keySecret": text}),
        ),
        (
            "Certificate",
            "certificates",
            json!({"certificate": "c", "privateKey": text}),
        ),
    ] {
        for response in write_each_way(&api, kind, plural, &spec, "").await {
            assert!(
                response.status == 422 && response.text.contains("is a placeholder"),
                "{response:?}"
            );
            assert!(!response.text.contains("PARTNER"), "{response:?}");
        }
        let errors =
            check_resources(&mut [json!({"kind": kind, "name": "x", "spec": spec})].into_iter())
                .unwrap_err();
        assert!(errors[0].message.contains("is a placeholder"), "{errors:?}");
    }
}

#[tokio::test]
async fn a_strict_write_fails_on_any_warning() {
    let api = Api::open();
    api.put("/v1/services/a", &service(1)).await;
    let pattern = route("/admin/*", "a");
    for response in write_each_way(&api, "Route", "routes", &pattern, "?strict=true").await {
        assert!(
            response.status == 422 && response.text.contains("looks like a pattern"),
            "{response:?}"
        );
    }
    let staged = (0..10_001)
        .map(|number| json!({"kind": "Service", "name": format!("s{number}"), "spec": service(1)}));
    let items: Vec<Value> = staged
        .chain([json!({"kind": "Route", "name": "x", "spec": pattern})])
        .collect();
    let response = api
        .send(
            "PUT /v1/config?strict=true",
            &[],
            json!({"items": items}).to_string(),
        )
        .await;
    assert!(
        response.status == 422 && response.text.contains("looks like a pattern"),
        "{response:?}"
    );
    assert_eq!(api.revision(), 1);

    assert_eq!(
        api.put("/v1/routes/x?strict=true", &route("/admin", "a"))
            .await
            .status,
        201
    );
    assert_eq!(
        api.send("DELETE /v1/services/a?strict=true", &[], "")
            .await
            .status,
        422
    );
    for response in write_each_way(&api, "Route", "routes", &pattern, "").await {
        assert!(
            response.status == 200 && response.text.contains("looks like a pattern"),
            "{response:?}"
        );
    }
}
