//! Tests policy chains against requests, and the explanation of each step.

mod introspection;
mod namespaces;
mod revoked_keys;
mod tokens;

use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, State, Timestamp, Transaction,
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::*;
use crate::{RequestView, Snapshot};

const KEY: &str = "8SxLpGq4kWn0ZbHyEvUc";

/// Builds a table with one route that has the policies `first` and `second`, and a consumer `acme`
/// with a key, a user and a certificate.
fn table(first: Value, second: Value) -> Arc<Snapshot> {
    let table = table_with_errors(first, second);
    assert_eq!(table.not_compiled().collect::<Vec<_>>(), []);
    table
}

fn table_with_errors(first: Value, second: Value) -> Arc<Snapshot> {
    let hash = hex::encode(Sha256::digest(KEY));
    let password = bcrypt::hash("engine", 4).unwrap();
    let consumer = json!({
        "groups": ["gold"], "apiKeys": [{"name": "ci", "key": {"hash": hash, "secretDigest": "d"}}],
        "passwords": [{"username": "ada", "password": {"hash": password, "secretDigest": "d"}}],
        "certificates": [{"uri": "spiffe://x/a"}],
    });
    let documents = [
        (Kind::Route, "r", json!({"policies": ["first", "second"]})),
        (Kind::Policy, "first", first),
        (Kind::Policy, "second", second),
        (Kind::Consumer, "acme", consumer),
        (
            Kind::Consumer,
            "gone",
            json!({"enabled": false, "certificates": [{"dns": "gone.example"}]}),
        ),
    ];
    snapshot_of(
        documents
            .into_iter()
            .map(|(kind, name, spec)| (kind, name.to_owned(), spec)),
    )
}

fn snapshot_of(documents: impl Iterator<Item = (Kind, String, Value)>) -> Arc<Snapshot> {
    let operations = documents.map(|(kind, name, spec)| Operation::Put {
        key: ResourceKey::new(kind, Name::new(&name).unwrap()),
        spec: spec.to_string().into(),
    });
    let mut state = State::default();
    let body = CommandBody::Transaction(Transaction {
        operations: operations.collect(),
        ..Transaction::default()
    });
    state.apply(&Command {
        proposed_at: Timestamp(1),
        actor: "test".to_owned(),
        body,
    });
    Arc::new(Snapshot::build(&state))
}

/// The headers, query and certificate of a request from 192.0.2.1.
type TestRequest<'a> = (
    Vec<(&'static str, &'a str)>,
    Option<&'a str>,
    Option<ClientCertificate>,
);

async fn ask(
    table: &Arc<Snapshot>,
    method: Method,
    (headers, query, certificate): TestRequest<'_>,
) -> (Result<Passed, Refusal>, Vec<String>) {
    let headers: HeaderMap = headers
        .iter()
        .map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_bytes(value.as_bytes()).unwrap(),
            )
        })
        .collect();
    let view = RequestView {
        listener: "l",
        host: "a",
        path: "/",
        query,
        method: &method,
        headers: &headers,
    };
    let matched = table.find(&view).unwrap();
    let question = Question {
        method: &method,
        headers: &headers,
        query,
        host: "a",
        matched: &matched,
        client: Some("192.0.2.1".parse().unwrap()),
        certificate: certificate.as_ref(),
        consumers: table.consumers(),
    };
    let chain = matched.policies("l", None);
    let checks = Checks::default();
    let decided = decide(&chain, &question, &checks, &NoAuthService).await;
    let steps = explain(&chain, &question, &checks).await;
    let refuses = steps.iter().any(|step| step.verdict.starts_with("refuses"));
    assert_eq!(
        refuses,
        decided.is_err(),
        "the explanation agrees with the decision: {steps:?}"
    );
    let lines = steps.iter().map(|step| {
        format!(
            "{} {}: {}",
            chain[step.policy].name,
            step.section.map_or("missing", Section::as_str),
            step.verdict
        )
    });
    (decided, lines.collect())
}

fn basic(pair: &str) -> String {
    use base64::Engine as _;
    format!(
        "basic {}",
        base64::engine::general_purpose::STANDARD.encode(pair)
    )
}

#[tokio::test]
async fn one_method_suffices_and_a_wrong_credential_never_does() {
    let methods = json!({"apiKey": {"queryParam": "key"}, "basic": {}, "certificate": {}});
    let strict = table(json!({"authentication": methods}), json!({}));
    let mut lax = methods.clone();
    lax["anonymous"] = json!(true);
    let lax = table(json!({"authentication": lax}), json!({}));
    let mut exempt = methods.clone();
    exempt["exemptAddresses"] = json!(["192.0.2.0/24"]);
    let exempt = table(json!({"authentication": exempt}), json!({}));
    let right = basic("ada:engine");
    let wrong = basic("ada:steam");
    let certificate = |uri: &str, host: &str| {
        let names = |name: &str| {
            if name.is_empty() {
                vec![]
            } else {
                vec![name.to_owned()]
            }
        };
        Some(ClientCertificate {
            subject: "CN=a".to_owned(),
            uris: names(uri),
            hosts: names(host),
            ..ClientCertificate::default()
        })
    };
    let by_query = format!("a=1&key={KEY}");
    // Columns: the request, the expected credential, and whether it passes if credentials are
    // optional.
    let cases: Vec<(TestRequest<'_>, Option<&str>, bool)> = vec![
        ((vec![("x-api-key", KEY)], None, None), Some("key ci"), true),
        ((vec![], Some(&by_query), None), Some("key ci"), true),
        (
            (vec![("authorization", &right)], None, None),
            Some("user ada"),
            true,
        ),
        (
            (vec![], None, certificate("spiffe://x/a", "")),
            Some("certificate CN=a"),
            true,
        ),
        (
            (
                vec![("x-api-key", KEY), ("authorization", &right)],
                None,
                None,
            ),
            Some("key ci"),
            true,
        ),
        // A certificate that was issued by the listener's CA but belongs to no consumer.
        (
            (vec![], None, certificate("spiffe://x/b", "")),
            Some("certificate CN=a"),
            true,
        ),
        ((vec![], None, None), None, true),
        (
            (vec![("authorization", "Bearer x")], None, None),
            None,
            true,
        ),
        (
            (vec![("x-api-key", "8SxLpGq4kWn0ZbHyEvUd")], None, None),
            None,
            false,
        ),
        ((vec![("x-api-key", "")], None, None), None, false),
        (
            (
                vec![("x-api-key", KEY), ("authorization", &wrong)],
                None,
                None,
            ),
            None,
            false,
        ),
        (
            (vec![("authorization", "Basic %")], None, None),
            None,
            false,
        ),
        ((vec![], Some("key=x"), None), None, false),
        ((vec![], None, certificate("", "gone.example")), None, false),
    ];
    for (request, known, passes_lax) in cases {
        let (decided, steps) = ask(&strict, Method::GET, request.clone()).await;
        let caller = decided
            .as_ref()
            .ok()
            .and_then(|passed| passed.callers.first())
            .map(|caller| &*caller.credential);
        assert_eq!(caller, known, "{request:?} {steps:?}");
        for table in [&lax, &exempt] {
            assert_eq!(
                ask(table, Method::GET, request.clone()).await.0.is_ok(),
                passes_lax,
                "{request:?}"
            );
        }
        if let Err(Refusal {
            reason: Reason::Unauthenticated { challenges, .. },
            ..
        }) = decided
        {
            let challenges: Vec<_> = challenges
                .iter()
                .map(|value| value.to_str().unwrap())
                .collect();
            assert_eq!(
                challenges,
                [
                    "Basic realm=\"raftgate\", charset=\"UTF-8\"",
                    "Key header=\"x-api-key\""
                ]
            );
        }
    }
}

#[tokio::test]
async fn policies_combine_and_are_evaluated_in_a_fixed_order() {
    let access = json!({"access": {"allow": [{"groups": ["gold"], "methods": ["GET"]}, {"consumers": ["other"]}]}});
    let mut login =
        json!({"authentication": {"apiKey": {}}, "addresses": {"deny": ["198.51.100.0/24"]}});
    let with_key: TestRequest<'_> = (vec![("x-api-key", KEY)], None, None);
    // `access` runs after `authentication`, regardless of the order of the policies.
    let both = table(access.clone(), login.clone());
    let (decided, steps) = ask(&both, Method::GET, with_key.clone()).await;
    assert!(decided.is_ok());
    assert_eq!(
        steps,
        [
            "second addresses: passes: address 192.0.2.1",
            "second authentication: passes: consumer acme, by key ci",
            "first access: passes: consumer acme, by key ci"
        ]
    );
    let (refused, steps) = ask(&both, Method::POST, with_key.clone()).await;
    let refusal = refused.unwrap_err();
    assert!(matches!(
        refusal.reason,
        Reason::Forbidden { is_nobody: false }
    ));
    assert_eq!(
        (refusal.policy.as_str(), refusal.section),
        ("first", Some(Section::Access))
    );
    assert_eq!(
        refusal.caller.unwrap().consumer.unwrap().name.as_str(),
        "acme"
    );
    assert!(steps[2].contains("refuses"), "{steps:?}");
    let (_, steps) = ask(&both, Method::GET, (vec![], None, None)).await;
    assert!(
        steps[1].contains("no credential") && steps[2].ends_with("not reached"),
        "{steps:?}"
    );

    login["enabled"] = json!(false);
    let off = table(json!({"respond": {}}), login);
    let (refused, steps) = ask(&off, Method::GET, with_key).await;
    assert!(
        matches!(refused.unwrap_err().reason, Reason::Responds(response) if response.status_code == 503)
    );
    assert!(
        steps[0].contains("switched off by `enabled: false`")
            && steps[1].contains("responds with 503"),
        "{steps:?}"
    );
}

#[tokio::test]
async fn only_real_preflights_are_exempt() {
    let login = json!({
        "authentication": {"apiKey": {"queryParam": "key"}, "exemptPreflights": true},
        "access": {"allow": [{"groups": ["silver"], "methods": ["GET"]}]},
        "rateLimit": {"requests": 1, "per": "1h", "by": ["consumer"]},
    });
    let preflight = vec![
        ("origin", "https://a.example"),
        ("access-control-request-method", "PUT"),
    ];
    let exempt = table(login.clone(), json!({}));
    let (decided, steps) = ask(
        &exempt,
        Method::OPTIONS,
        (preflight.clone(), Some("key=x"), None),
    )
    .await;
    assert_eq!(
        decided.unwrap(),
        Passed {
            hidden: vec![Hidden::QueryParam("key".into())],
            ..Passed::default()
        }
    );
    assert!(
        steps.len() == 3
            && steps
                .iter()
                .all(|step| step.ends_with("CORS preflights are exempt")),
        "{steps:?}"
    );

    let mut others = vec![
        (Method::PUT, preflight.clone()),
        (Method::from_bytes(b"options").unwrap(), preflight.clone()),
        (Method::OPTIONS, vec![preflight[0]]),
        (Method::OPTIONS, vec![preflight[1]]),
        (
            Method::OPTIONS,
            vec![preflight[0], ("access-control-request-method", "")],
        ),
    ];
    let additions = [
        ("x-api-key", KEY),
        ("authorization", "Bearer x"),
        ("cookie", "a=b"),
        ("content-length", "1"),
        ("transfer-encoding", "chunked"),
        ("x_http_method_override", "DELETE"),
        preflight[0],
    ];
    others.extend(additions.map(|header| (Method::OPTIONS, [&preflight[..], &[header]].concat())));
    for (method, headers) in others {
        assert!(
            ask(&exempt, method.clone(), (headers.clone(), None, None))
                .await
                .0
                .is_err(),
            "{method} {headers:?}"
        );
    }
    for (second, refused_by) in [
        (
            json!({"authentication": {"basic": {}}}),
            Some(Section::Authentication),
        ),
        (
            json!({"addresses": {"deny": ["192.0.2.1"]}}),
            Some(Section::Addresses),
        ),
        (
            json!({"access": {"allow": [{"methods": ["GET"]}]}}),
            Some(Section::Access),
        ),
        (json!({"access": {"allow": [{"methods": ["PUT"]}]}}), None),
    ] {
        let (decided, steps) = ask(
            &table(login.clone(), second),
            Method::OPTIONS,
            (preflight.clone(), None, None),
        )
        .await;
        assert_eq!(
            decided.err().and_then(|refusal| refusal.section),
            refused_by,
            "{steps:?}"
        );
    }
}

#[tokio::test]
async fn a_repeated_header_chooses_no_bucket() {
    let table = table(
        json!({"rateLimit": {"requests": 2, "per": "1h", "by": ["header:x-tenant"]}}),
        json!({}),
    );
    let (_, steps) = ask(
        &table,
        Method::GET,
        (
            vec![("x-tenant", "random"), ("x-tenant", "acme")],
            None,
            None,
        ),
    )
    .await;
    assert!(steps[0].ends_with("for address 192.0.2.1"), "{steps:?}");
}
