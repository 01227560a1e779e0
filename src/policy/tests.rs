//! Chains of policies against requests, and what is said of each step.

use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, State, Timestamp, Transaction,
};
use crate::policy::authentication::hexadecimal;
use crate::table::{RequestView, Snapshot};
use sha2::{Digest as _, Sha256};

const KEY: &str = "8SxLpGq4kWn0ZbHyEvUc";

/// A table with these policies on every route, `first` before `second`; and the consumer `acme` with a key, a user and a certificate.
fn table(first: Value, second: Value) -> Arc<Snapshot> {
    let hash = hexadecimal(&Sha256::digest(KEY));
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
    let operations = documents
        .into_iter()
        .map(|(kind, name, spec)| Operation::Put {
            key: ResourceKey::new(kind, Name::new(name).unwrap()),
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
    let table = Snapshot::build(&state);
    assert_eq!(table.not_compiled().collect::<Vec<_>>(), []);
    Arc::new(table)
}

/// A request from 192.0.2.1: its header, query and certificate.
type Asked<'a> = (
    Vec<(&'static str, &'a str)>,
    Option<&'a str>,
    Option<ClientCertificate>,
);

async fn ask(
    table: &Arc<Snapshot>,
    method: Method,
    (headers, query, certificate): Asked<'_>,
) -> (Result<Passed, Refusal>, Vec<String>) {
    let headers: HeaderMap = headers
        .iter()
        .map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_str(value).unwrap(),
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
    let decided = decide(&chain, &question, &checks, &NobodyAsked).await;
    let steps = explain(&chain, &question, &checks).await;
    let refuses = steps.iter().any(|step| step.verdict.starts_with("refuses"));
    assert_eq!(
        refuses,
        decided.is_err(),
        "an explanation says what is done: {steps:?}"
    );
    let told = steps.iter().map(|step| {
        format!(
            "{} {}: {}",
            chain[step.policy].name,
            step.section.map_or("missing", Section::as_str),
            step.verdict
        )
    });
    (decided, told.collect())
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
    // What is shown, who that is, and whether it passes where nothing has to be shown.
    let cases: Vec<(Asked<'_>, Option<&str>, bool)> = vec![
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
        // A certificate of the listener's CA that no consumer has.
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
    for (asked, known, passes_lax) in cases {
        let (decided, told) = ask(&strict, Method::GET, asked.clone()).await;
        let caller = decided
            .as_ref()
            .ok()
            .and_then(|passed| passed.callers.first())
            .map(|caller| &*caller.credential);
        assert_eq!(caller, known, "{asked:?} {told:?}");
        for table in [&lax, &exempt] {
            assert_eq!(
                ask(table, Method::GET, asked.clone()).await.0.is_ok(),
                passes_lax,
                "{asked:?}"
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
async fn policies_add_up_and_are_asked_in_one_order() {
    let access = json!({"access": {"allow": [{"groups": ["gold"], "methods": ["GET"]}, {"consumers": ["other"]}]}});
    let mut login =
        json!({"authentication": {"apiKey": {}}, "addresses": {"deny": ["198.51.100.0/24"]}});
    let with_key: Asked<'_> = (vec![("x-api-key", KEY)], None, None);
    // `access` comes after `authentication`, whichever policy is first.
    let both = table(access.clone(), login.clone());
    let (decided, told) = ask(&both, Method::GET, with_key.clone()).await;
    assert!(decided.is_ok());
    assert_eq!(
        told,
        [
            "second addresses: passes: address 192.0.2.1",
            "second authentication: passes: consumer acme, by key ci",
            "first access: passes: consumer acme, by key ci"
        ]
    );
    let (refused, told) = ask(&both, Method::POST, with_key.clone()).await;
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
    assert!(told[2].contains("refuses"), "{told:?}");
    let (_, told) = ask(&both, Method::GET, (vec![], None, None)).await;
    assert!(
        told[1].contains("no credential") && told[2].ends_with("not reached"),
        "{told:?}"
    );

    login["enabled"] = json!(false);
    let off = table(json!({"respond": {}}), login);
    let (refused, told) = ask(&off, Method::GET, with_key).await;
    assert!(
        matches!(refused.unwrap_err().reason, Reason::Responds(response) if response.status_code == 503)
    );
    assert!(
        told[0].contains("switched off by `enabled: false`")
            && told[1].contains("responds with 503"),
        "{told:?}"
    );
}

const ISSUER: &str = "https://login.example.com";

/// A signer, and the JWKS with its public key.
struct Signer {
    key: ring::signature::Ed25519KeyPair,
    id: &'static str,
}

impl Signer {
    fn new(id: &'static str) -> Signer {
        let key = ring::signature::Ed25519KeyPair::generate_pkcs8(&ring::rand::SystemRandom::new())
            .unwrap();
        Signer {
            key: ring::signature::Ed25519KeyPair::from_pkcs8(key.as_ref()).unwrap(),
            id,
        }
    }

    fn jwk(&self) -> Value {
        use ring::signature::KeyPair as _;
        json!({"kty": "OKP", "crv": "Ed25519", "kid": self.id, "use": "sig", "x": base64url(self.key.public_key().as_ref())})
    }

    /// With a header and claims as they are written.
    fn sign(&self, header: &str, claims: &str) -> String {
        let message = format!(
            "{}.{}",
            base64url(header.as_bytes()),
            base64url(claims.as_bytes())
        );
        format!(
            "{message}.{}",
            base64url(self.key.sign(message.as_bytes()).as_ref())
        )
    }

    fn token(&self, claims: &Value) -> String {
        self.sign(
            &json!({"alg": "EdDSA", "typ": "at+jwt", "kid": self.id}).to_string(),
            &claims.to_string(),
        )
    }
}

fn base64url(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
}

/// Good for an hour.
fn claims() -> Value {
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_secs();
    json!({
        "iss": ISSUER, "aud": ["orders", "other"], "sub": "a1b2", "exp": now + 3600, "scope": "orders:read orders:write",
        "realm_access": {"roles": ["editor", "gold"]}, "email": "a@example.com",
    })
}

fn with(name: &str, value: Value) -> Value {
    let mut claims = claims();
    claims[name] = value;
    claims
}

#[tokio::test]
async fn good_tokens_pass_and_bad_ones_get_one_answer() {
    let signer = Signer::new("k1");
    let stranger = Signer::new("k1");
    let jwt = json!({
        "issuer": ISSUER, "audiences": ["orders"], "keys": {"keys": [signer.jwk()]}, "cookie": "session",
        "groupsClaim": "/realm_access/roles", "claimHeaders": {"X-Email": "email", "X-Roles": "/realm_access/roles", "X-None": "none"},
    });
    let access = json!({"allow": [{"claims": {"scope": ["orders:write"], "/realm_access/roles": ["editor", "owner"]}}]});
    let table = table(
        json!({"authentication": {"jwt": [jwt]}}),
        json!({"access": access}),
    );
    let good = signer.token(&claims());
    for header in [
        ("authorization", format!("Bearer {good}")),
        ("cookie", format!("a=b; session={good}; c=d")),
    ] {
        let (decided, told) = ask(
            &table,
            Method::GET,
            (vec![(header.0, &header.1)], None, None),
        )
        .await;
        let passed = decided.unwrap_or_else(|refusal| panic!("{refusal:?} {told:?}"));
        let caller = &passed.callers[0];
        assert_eq!(
            (&*caller.credential, caller.groups.join(",")),
            ("token of a1b2", "editor,gold".to_owned())
        );
        let shown: Vec<_> = passed
            .claim_headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
            .collect();
        let expected = [("x-email", "a@example.com"), ("x-roles", "editor,gold")];
        assert_eq!(shown, expected);
    }
    let now = claims()["exp"].as_u64().unwrap() - 3600;
    let header = |header: Value| signer.sign(&header.to_string(), &claims().to_string());
    let public = signer.jwk()["x"].as_str().unwrap().to_owned();
    let by_secret = {
        let message = format!(
            "{}.{}",
            base64url(br#"{"alg":"HS256","kid":"k1"}"#),
            base64url(claims().to_string().as_bytes())
        );
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, public.as_bytes());
        format!(
            "{message}.{}",
            base64url(ring::hmac::sign(&key, message.as_bytes()).as_ref())
        )
    };
    let unsigned = format!(
        "{}.{}.",
        base64url(br#"{"alg":"none"}"#),
        base64url(claims().to_string().as_bytes())
    );
    let twice = claims()
        .to_string()
        .replace("\"aud\"", "\"aud\":\"orders\",\"aud\"");
    let bad = [
        ("unsigned", unsigned),
        ("a shared secret", by_secret),
        ("another's signature", stranger.token(&claims())),
        (
            "an unknown key",
            header(json!({"alg": "EdDSA", "kid": "k2"})),
        ),
        (
            "a key of its own",
            header(json!({"alg": "EdDSA", "kid": "k9", "jwk": stranger.jwk()})),
        ),
        (
            "an unknown extension",
            header(json!({"alg": "EdDSA", "kid": "k1", "crit": ["x"], "x": 1})),
        ),
        (
            "another audience",
            signer.token(&with("aud", json!("billing"))),
        ),
        ("no audience", signer.token(&with("aud", Value::Null))),
        (
            "another issuer",
            signer.token(&with("iss", json!("https://other.example"))),
        ),
        ("expired", signer.token(&with("exp", json!(now - 61)))),
        ("without an end", signer.token(&with("exp", Value::Null))),
        ("not yet", signer.token(&with("nbf", json!(now + 3600)))),
        (
            "one claim twice",
            signer.sign(r#"{"alg":"EdDSA","kid":"k1"}"#, &twice),
        ),
        (
            "too long",
            signer.token(&with("x", json!("x".repeat(25 * 1024)))),
        ),
        ("no token", "abc".to_owned()),
        ("changed", good.replace('.', ".e")),
    ];
    let mut challenges = Vec::new();
    for (what, token) in &bad {
        let value = format!("Bearer {token}");
        let (decided, _) = ask(
            &table,
            Method::GET,
            (vec![("authorization", &value)], None, None),
        )
        .await;
        match decided {
            Err(Refusal {
                reason:
                    Reason::Unauthenticated {
                        challenges: found, ..
                    },
                ..
            }) => challenges.push(found),
            other => panic!("{what}: {other:?}"),
        }
    }
    assert!(
        challenges
            .iter()
            .all(|found| found == &["Bearer error=\"invalid_token\""]),
        "{challenges:?}"
    );
    let reader = format!(
        "Bearer {}",
        signer.token(&with("scope", json!("orders:read")))
    );
    let (decided, _) = ask(
        &table,
        Method::GET,
        (vec![("authorization", &reader)], None, None),
    )
    .await;
    assert_eq!(decided.unwrap_err().section, Some(Section::Access));
}

#[tokio::test]
async fn tokens_in_other_places_and_for_a_second_audience() {
    let signer = Signer::new("k1");
    let jwt = ["billing", "orders"].map(|audience| json!({"issuer": ISSUER, "audiences": [audience], "keys": {"keys": [signer.jwk()]}, "header": "X-T", "cookie": "s"}));
    let access = json!({"allow": [{"groups": ["Admins"]}, {"claims": {"groups": ["Admins"]}}]});
    let table = table(
        json!({"authentication": {"jwt": jwt}}),
        json!({"access": access}),
    );
    for (group, refused_by) in [("Admins", None), ("Former Admins", Some(Section::Access))] {
        let cookies = format!("a=é; s={}", signer.token(&with("groups", json!(group))));
        let (decided, steps) = ask(
            &table,
            Method::GET,
            (vec![("cookie", &cookies)], None, None),
        )
        .await;
        assert_eq!(
            decided.err().and_then(|refusal| refusal.section),
            refused_by,
            "{steps:?}"
        );
    }
    let reason = ask(&table, Method::GET, (vec![], None, None))
        .await
        .0
        .unwrap_err()
        .reason;
    assert!(
        matches!(&reason, Reason::Unauthenticated { challenges, .. } if challenges == &["Bearer"]),
        "{reason:?}"
    );
}

#[tokio::test]
async fn keys_are_asked_for_when_a_token_names_a_new_one() {
    let old = Signer::new("old");
    let new = Signer::new("new");
    let table = table(
        json!({"authentication": {"jwt": [{"issuer": ISSUER, "audiences": ["orders"]}]}}),
        json!({}),
    );
    let source = table.token_issuers().next().unwrap().clone();
    let checks = Arc::new(Checks::default());
    let headers = HeaderMap::new();
    let method = Method::GET;
    let view = RequestView {
        listener: "l",
        host: "a",
        path: "/",
        query: None,
        method: &method,
        headers: &headers,
    };
    let matched = table.find(&view).unwrap();
    let chain = matched.policies("l", None);
    let ask = async |signer: &Signer| {
        let value = HeaderValue::try_from(format!("Bearer {}", signer.token(&claims()))).unwrap();
        let headers = HeaderMap::from_iter([(http::header::AUTHORIZATION, value)]);
        let question = Question {
            method: &method,
            headers: &headers,
            query: None,
            host: "a",
            matched: &matched,
            client: None,
            certificate: None,
            consumers: table.consumers(),
        };
        decide(&chain, &question, &checks, &NobodyAsked)
            .await
            .map_err(|refusal| refusal.reason)
    };
    let set = |signers: &[&Signer], age: u64| {
        let jwks = json!({"keys": signers.iter().map(|signer| signer.jwk()).collect::<Vec<_>>()})
            .to_string();
        let fetched_at = std::time::SystemTime::now() - Duration::from_secs(age);
        checks.issuers.set(
            source.clone(),
            KeySet::parse(jwks.as_bytes(), fetched_at).unwrap(),
        );
    };
    // Nobody fetches: the gateway cannot tell, and says so.
    assert!(matches!(ask(&old).await, Err(Reason::NoKeys)));
    assert!(checks.issuers.take_asked().contains(&source));
    set(&[&old], 25 * 3600);
    assert!(
        matches!(ask(&old).await, Err(Reason::NoKeys)),
        "keys are good for a day"
    );
    // A request that came first waits for them.
    let (first, ()) = tokio::join!(ask(&old), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        set(&[&old], 0);
    });
    assert!(first.is_ok(), "{first:?}");
    checks.issuers.take_asked();
    // As does one with a key that was not known, and those that come with it.
    let (rotated, beside, ()) = tokio::join!(ask(&new), ask(&new), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        set(&[&old, &new], 0);
    });
    assert!(rotated.is_ok() && beside.is_ok() && ask(&old).await.is_ok());
    // Whoever makes up keys has them fetched no more than now and then.
    checks.issuers.take_asked();
    for _ in 0..2 {
        assert!(matches!(
            ask(&Signer::new("made up")).await,
            Err(Reason::Unauthenticated { .. })
        ));
    }
    assert!(checks.issuers.take_asked().is_empty());
    // A key that is withdrawn verifies nothing more, remembered or not.
    set(&[&new], 0);
    assert!(matches!(
        ask(&old).await,
        Err(Reason::Unauthenticated { .. })
    ));
}

#[tokio::test]
async fn the_backend_sees_no_credential_but_the_verified_one() {
    let signer = Signer::new("k1");
    let jwt = json!({"issuer": ISSUER, "keys": {"keys": [signer.jwk()]}, "cookie": "s", "queryParam": "t"});
    let methods = json!({"jwt": [jwt], "apiKey": {"queryParam": "key", "forward": true}, "basic": {}, "anonymous": true});
    let table = table(json!({"authentication": methods}), json!({}));
    let good = signer.token(&claims());
    let cookie = || Hidden::Cookie("s".into());
    let parameter = |name: &str| Hidden::QueryParam(name.into());
    // The headers, the query, and the removed places; `None` if the request is refused.
    let cases = [
        (vec![], "t=GOOD&t=GOOD", Some(vec![])),
        (vec![("cookie", "s=\"GOOD\"")], "", Some(vec![])),
        (
            vec![("authorization", "bearer  GOOD"), ("cookie", "s=GOOD")],
            "",
            Some(vec![]),
        ),
        (
            vec![("authorization", "Bearer GOOD"), ("cookie", "s=forged")],
            "t=forged",
            Some(vec![parameter("t"), cookie()]),
        ),
        (vec![("cookie", "s=a; s=b")], "t=GOOD", Some(vec![cookie()])),
        (
            vec![("x-api-key", KEY)],
            "key=forged",
            Some(vec![parameter("key")]),
        ),
        (vec![], "t=GOOD&%74=forged", None),
        (vec![], "key=8SxLpGq4kWn0ZbHyEvUc&key=forged", None),
        (
            vec![("cookie", "s=GOOD"), ("cookie", "s =forged")],
            "",
            None,
        ),
        (vec![("cookie", "s=forgé")], "", None),
        (vec![("authorization", "Bearer\tforged")], "", None),
        (vec![("authorization", "Basic forgé")], "", None),
        (
            vec![
                ("authorization", "Other x"),
                ("authorization", "Bearer forged"),
            ],
            "",
            None,
        ),
    ];
    for (headers, query, expected) in cases {
        let values: Vec<String> = headers
            .iter()
            .map(|(_, value)| value.replace("GOOD", &good))
            .collect();
        let sent = headers
            .iter()
            .zip(&values)
            .map(|((name, _), value)| (*name, value.as_str()))
            .collect();
        let (decided, steps) = ask(
            &table,
            Method::GET,
            (sent, Some(&query.replace("GOOD", &good)), None),
        )
        .await;
        assert!(
            decided.iter().all(|passed| passed.callers.len() == 1),
            "{headers:?} {query}"
        );
        assert_eq!(
            decided.ok().map(|passed| passed.hidden),
            expected,
            "{headers:?} {query}: {steps:?}"
        );
    }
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
