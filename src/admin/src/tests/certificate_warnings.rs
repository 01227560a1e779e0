//! Tests the warnings about certificates.

use super::api::TestResponse;
use super::certificates::{TestCertificate, item};
use super::*;

#[tokio::test]
async fn likely_mistakes_produce_warnings() {
    let api = Api::with_keys(&[1]);
    let warnings = |response: &TestResponse| {
        response.body["warnings"]
            .as_array()
            .expect("warnings")
            .clone()
    };
    let old = TestCertificate::with(&["a.com", "*.a.com"], |parameters| {
        parameters.not_after = rcgen::date_time_ymd(2001, 2, 3)
    });
    let reported = warnings(&api.put("/v1/certificates/old", &old.spec()).await);
    assert_eq!(
        reported,
        [json!(
            "Certificate \"old\": /certificate: expired at 2001-02-03T00:00:00.000Z, so clients \
             will reject it"
        )]
    );
    let early = TestCertificate::with(&["e.com"], |parameters| {
        parameters.not_before = rcgen::date_time_ymd(3001, 2, 3)
    });
    let reported = warnings(&api.put("/v1/certificates/early", &early.spec()).await);
    assert!(
        reported.len() == 1
            && reported[0]
                .to_string()
                .contains("not valid before 3001-02-03"),
        "{reported:?}"
    );
    let twin = TestCertificate::new(&["b.com", "*.a.com"]);
    let reported = warnings(&api.put("/v1/certificates/twin", &twin.spec()).await);
    let shared = "Certificate \"twin\": host \"*.a.com\" is also covered by certificate \"old\"; \
                  the oldest certificate is used";
    assert_eq!(reported, [json!(shared)]);
    // A certificate does not conflict with one that the same write replaces or deletes.
    let reported = warnings(
        &api.put(
            "/v1/certificates/old",
            &TestCertificate::new(&["a.com"]).spec(),
        )
        .await,
    );
    assert_eq!(
        reported,
        [json!(
            "Certificate \"old\": no longer covers the host \"*.a.com\""
        )]
    );
    // A certificate without hosts causes no warning if it is only used for client authentication to
    // backends.
    let mut nameless = TestCertificate::new(&["*"]);
    let reported = warnings(&api.put("/v1/certificates/nameless", &nameless.spec()).await);
    assert!(
        reported.len() == 1
            && reported[0]
                .to_string()
                .contains("no listener will present this certificate"),
        "{reported:?}"
    );
    nameless = TestCertificate::with(&[], |parameters| {
        parameters.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth]
    });
    assert_eq!(
        warnings(&api.put("/v1/certificates/nameless", &nameless.spec()).await),
        [] as [Value; 0]
    );
    let operations = json!([put_operation("Certificate", "heir", &twin.spec()),
        {"op": "delete", "kind": "Certificate", "name": "twin"}]);
    let heir = api
        .send(
            "POST /v1/transactions",
            &[],
            json!({"operations": operations}).to_string(),
        )
        .await;
    assert_eq!((heir.status, warnings(&heir)), (200, vec![]), "{heir:?}");
    let mut first = TestCertificate::new(&["f.com"]).spec();
    first["default"] = json!(true);
    assert_eq!(
        warnings(&api.put("/v1/certificates/first", &first).await),
        [] as [Value; 0]
    );
    let reported = warnings(&api.put("/v1/certificates/second", &first).await);
    assert!(
        reported[0].to_string().contains("is also covered by")
            && reported[1]
                .to_string()
                .contains("is also marked as default"),
        "{reported:?}"
    );
    let items = json!({"items": [item("x", &first), item("y", &first)]});
    let reported = warnings(&api.put("/v1/config?prune=true", &items).await);
    let is_loss = |warning: &&Value| warning.to_string().contains("this deletes it");
    let losses = reported.iter().filter(is_loss).count();
    assert_eq!((losses, reported.len() - losses), (5, 4), "{reported:?}");
}

#[tokio::test]
async fn lists_that_revoke_less_than_they_should_produce_warnings() {
    let api = Api::with_keys(&[1]);
    super::certificates::raise(&api, raftgate_model::limits::FEATURE_LEVEL_MAX);
    let [ours, namesake] = [(); 2].map(|()| {
        let mut parameters = rcgen::CertificateParams::default();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        rcgen::CertifiedIssuer::self_signed(parameters, rcgen::KeyPair::generate().unwrap())
            .unwrap()
    });
    let put = async |signer, [start, end]: [i32; 2], count: u64| {
        let entry = |serial: u64| rcgen::RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: rcgen::date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(start, 1, 1),
            next_update: rcgen::date_time_ymd(end, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: (1..=count).map(entry).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let tls = json!({"clientCA": ours.pem(), "clientCRL": list.signed_by(signer).unwrap().pem().unwrap()});
        let response = api
            .put(
                "/v1/listeners/l",
                &json!({"protocol": "HTTPS", "port": 8443, "tls": tls}),
            )
            .await;
        assert!(response.status < 300, "{response:?}");
        response.body["warnings"].to_string()
    };
    assert!(!put(&ours, [2020, 3000], 0).await.contains(" list "));
    let without_any = api.revision();
    assert!(!put(&ours, [2021, 3000], 2).await.contains(" list "));
    let back = json!({"toRevision": without_any}).to_string();
    let undone = api.send("POST /v1/rollback?dryRun=true", &[], back).await;
    assert!(
        undone
            .body
            .to_string()
            .contains("accepts revoked certificates again"),
        "{undone:?}"
    );
    assert!(
        put(&ours, [2020, 3000], 1)
            .await
            .contains("accepts revoked certificates again")
    );
    assert!(
        !put(&ours, [2022, 3000], 0).await.contains(" list "),
        "a newer list may be shorter"
    );
    assert!(
        put(&ours, [2023, 2024], 0)
            .await
            .contains("has expired at 2024")
    );
    assert!(
        put(&namesake, [2025, 3000], 0)
            .await
            .contains("is not signed by that CA's key")
    );
}
