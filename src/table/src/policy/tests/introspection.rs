use std::cell::Cell;

use futures_util::future::join_all;
use serde_json::{Map, Value, json};

use crate::policy::authentication::{Context, CredentialError};
use crate::policy::introspection::verify;
use crate::policy::{AuthAnswer, AuthService, Checks, Hidden, IntrospectionCall};
use raftgate_model::Name;
use raftgate_model::spec::{ExternalAuth, parse_policy};

/// A provider for which the tokens that start with `good` are active. It counts its calls.
#[derive(Default)]
struct Provider(Cell<usize>);

impl AuthService for Provider {
    async fn ask(&self, _: &ExternalAuth, _: &[Hidden]) -> AuthAnswer {
        AuthAnswer::NotAsked
    }

    async fn introspect(&self, call: &IntrospectionCall<'_>) -> Option<Map<String, Value>> {
        self.0.update(|count| count + 1);
        tokio::task::yield_now().await;
        json!({"active": call.token.starts_with("good"), "nbf": call.token.ends_with("later").then_some(u32::MAX)})
            .as_object()
            .cloned()
    }
}

#[tokio::test]
async fn requests_share_a_call_and_random_tokens_are_limited() {
    let provider = json!({"url": "https://id.test/", "clientId": "a", "clientSecret": "b"});
    let spec = parse_policy(&json!({"authentication": {"introspection": provider}}))
        .unwrap()
        .spec;
    let method = &spec.authentication.as_ref().unwrap().jwt[0];
    let settings = spec.tokens.introspection.as_ref().unwrap();
    let provider = Provider::default();
    let policy = &Name::new("p").unwrap();
    let context = Context {
        policy,
        spec: None,
        checks: &Checks::default(),
        is_upgraded: false,
        services: Some(&provider),
    };
    let all = async |count: usize, request: fn(usize) -> (String, u8)| {
        let one = async |(token, client): (String, u8)| {
            verify(
                &token,
                method,
                settings,
                Some([10, 0, 0, client].into()),
                &context,
            )
            .await
        };
        let results = join_all((0..count).map(request).map(one)).await;
        let is_limited = |result: &&_| {
            matches!(
                result,
                Err(CredentialError::Unchecked(_) | CredentialError::NoProvider)
            )
        };
        (
            results.iter().flatten().count(),
            results.iter().filter(is_limited).count(),
            provider.0.take(),
        )
    };
    assert_eq!(all(1, |_| ("good later".to_owned(), 3)).await, (0, 0, 1));
    assert_eq!(all(500, |_| ("good".to_owned(), 1)).await, (500, 0, 1));
    assert_eq!(
        all(500, |index| (format!("good {index}"), 1)).await,
        (500, 0, 500)
    );
    let (_, limited, calls) = all(1000, |index| (format!("bad {index}"), 1)).await;
    assert!(
        limited > 800 && calls == 1000 - limited,
        "{limited} {calls}"
    );
    assert_eq!(all(1, |_| ("good".to_owned(), 1)).await, (1, 0, 0));
    assert_eq!(
        all(1, |_| ("good elsewhere".to_owned(), 2)).await,
        (1, 0, 1)
    );
}
