//! Tests authentication with JSON Web Tokens.

use std::time::Duration;

use super::*;

pub(super) const ISSUER: &str = "https://login.example.com";

/// A key pair that signs tokens.
pub(super) struct Signer {
    key: aws_lc_rs::signature::Ed25519KeyPair,
    id: &'static str,
}

impl Signer {
    pub(super) fn new(id: &'static str) -> Signer {
        let key = aws_lc_rs::signature::Ed25519KeyPair::generate_pkcs8(
            &aws_lc_rs::rand::SystemRandom::new(),
        )
        .unwrap();
        Signer {
            key: aws_lc_rs::signature::Ed25519KeyPair::from_pkcs8(key.as_ref()).unwrap(),
            id,
        }
    }

    pub(super) fn jwk(&self) -> Value {
        use aws_lc_rs::signature::KeyPair as _;
        json!({"kty": "OKP", "crv": "Ed25519", "kid": self.id, "use": "sig",
            "x": base64url(self.key.public_key().as_ref())})
    }

    /// Signs a raw header and raw claims.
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

    pub(super) fn token(&self, claims: &Value) -> String {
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

/// Returns claims that are valid for an hour.
fn claims() -> Value {
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_secs();
    json!({
        "iss": ISSUER, "aud": ["orders", "other"], "sub": "a1b2", "exp": now + 3600, "scope":
            "orders:read orders:write",
        "realm_access": {"roles": ["editor", "gold"]}, "email": "a@example.com",
    })
}

pub(super) fn with(name: &str, value: Value) -> Value {
    let mut claims = claims();
    claims[name] = value;
    claims
}

#[tokio::test]
async fn valid_tokens_pass_and_all_invalid_ones_get_the_same_challenge() {
    let signer = Signer::new("k1");
    let stranger = Signer::new("k1");
    let jwt = json!({
        "issuer": ISSUER, "audiences": ["orders"], "keys": {"keys": [signer.jwk()]}, "cookie": "session",
        "groupsClaim": "/realm_access/roles",
            "claimHeaders": {"X-Email": "email", "X-Roles": "/realm_access/roles", "X-None": "none"},
    });
    let access = json!({"allow": [{"claims": {"scope": ["orders:write"],
        "/realm_access/roles": ["editor", "owner"]}}]});
    let table = table(
        json!({"authentication": {"jwt": [jwt]}}),
        json!({"access": access}),
    );
    let good = signer.token(&claims());
    for header in [
        ("authorization", format!("Bearer {good}")),
        ("cookie", format!("a=b; session={good}; c=d")),
    ] {
        let (decided, steps) = ask(
            &table,
            Method::GET,
            (vec![(header.0, &header.1)], None, None),
        )
        .await;
        let passed = decided.unwrap_or_else(|refusal| panic!("{refusal:?} {steps:?}"));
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
        let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, public.as_bytes());
        format!(
            "{message}.{}",
            base64url(aws_lc_rs::hmac::sign(&key, message.as_bytes()).as_ref())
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
    let jwt = ["billing", "orders"].map(|audience| {
        json!({"issuer": ISSUER, "audiences": [audience],
        "keys": {"keys": [signer.jwk()]}, "header": "X-T", "cookie": "s"})
    });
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

#[tokio::test(start_paused = true)]
async fn an_unknown_key_id_triggers_a_fetch() {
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
        decide(&chain, &question, &checks, &NoAuthService)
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
    // Without a fetcher, the gateway reports that it has no keys.
    assert!(matches!(ask(&old).await, Err(Reason::NoKeys)));
    assert!(checks.issuers.take_asked().contains(&source));
    set(&[&old], 25 * 3600);
    assert!(
        matches!(ask(&old).await, Err(Reason::NoKeys)),
        "keys expire after a day"
    );
    // A request that arrives before the keys waits for them.
    let (first, ()) = tokio::join!(ask(&old), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        set(&[&old], 0);
    });
    assert!(first.is_ok(), "{first:?}");
    checks.issuers.take_asked();
    // Concurrent requests with an unknown key also wait for the fetch.
    let (rotated, concurrent, ()) = tokio::join!(ask(&new), ask(&new), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        set(&[&old, &new], 0);
    });
    assert!(rotated.is_ok() && concurrent.is_ok() && ask(&old).await.is_ok());
    // Made-up key ids do not trigger another fetch this soon after the last one.
    checks.issuers.take_asked();
    for _ in 0..2 {
        assert!(matches!(
            ask(&Signer::new("made up")).await,
            Err(Reason::Unauthenticated { .. })
        ));
    }
    assert!(checks.issuers.take_asked().is_empty());
    // Tokens signed with a withdrawn key are rejected, even if they are cached.
    set(&[&new], 0);
    assert!(matches!(
        ask(&old).await,
        Err(Reason::Unauthenticated { .. })
    ));
}

#[tokio::test]
async fn the_backend_sees_only_the_verified_credential() {
    let signer = Signer::new("k1");
    let jwt = json!({"issuer": ISSUER, "keys": {"keys": [signer.jwk()]}, "cookie": "s", "queryParam": "t"});
    let methods = json!({"jwt": [jwt], "apiKey": {"queryParam": "key", "forward": true}, "basic": {},
        "anonymous": true});
    let table = table(json!({"authentication": methods}), json!({}));
    let good = signer.token(&claims());
    let cookie = || Hidden::Cookie("s".into());
    let parameter = |name: &str| Hidden::QueryParam(name.into());
    // Columns: the headers, the query, and the hidden credentials (`None` if the request is
    // rejected).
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
async fn a_secret_that_cannot_be_decrypted_fails_closed() {
    let secret = json!({"sealed": "AAAA", "keyId": "other", "secretDigest": "d"});
    let jwt = json!({"issuer": ISSUER, "secret": secret});
    let table = table_with_errors(json!({"authentication": {"jwt": [jwt]}}), json!({}));
    let reasons: Vec<_> = table.not_compiled().map(|(_, reason)| reason).collect();
    assert!(
        reasons[0].starts_with("/authentication/jwt/0/secret"),
        "{reasons:?}"
    );
    let token = Signer::new("k").sign(r#"{"alg":"HS256"}"#, &claims().to_string());
    let value = format!("Bearer {token}");
    let request = (vec![("authorization", value.as_str())], None, None);
    let refusal = ask(&table, Method::GET, request).await.0.unwrap_err();
    assert!(matches!(refusal.reason, Reason::NoKeys), "{refusal:?}");
}

#[test]
fn keys_outlast_a_clock_that_is_set_back() {
    let keys = crate::policy::IssuerKeys::default();
    let source = raftgate_model::spec::KeySource::Url("https://a.example/keys".into());
    let jwks = json!({"keys": [Signer::new("a").jwk()]}).to_string();
    let later = std::time::SystemTime::now() + Duration::from_secs(600);
    keys.set(
        source.clone(),
        KeySet::parse(jwks.as_bytes(), later).unwrap(),
    );
    assert!(keys.get(&source).is_some());
}
