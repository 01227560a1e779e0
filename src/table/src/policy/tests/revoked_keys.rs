//! Tests that a revoked API key is refused, whichever consumer has it.

use raftgate_model::revoked_keys::RevokedKey;
use raftgate_model::{StatusChanges, Stored as _};

use super::*;
use crate::tests::documents::{apply, put};

#[tokio::test]
async fn a_revoked_key_stops_working_although_a_consumer_still_has_it() {
    let hash = hex::encode(Sha256::digest(KEY));
    let with_key = json!({"apiKeys": [{"name": "ci", "key": {"hash": hash, "secretDigest": "d"}}]});
    let policy = json!({"authentication": {"apiKey": {}}});
    let decide = async |table: &Arc<Snapshot>| {
        let request = (vec![("x-api-key", KEY)], None, None);
        ask(table, Method::GET, request).await
    };
    // The key is with a second consumer, or a write that was in flight gives it back to the first.
    for holder in ["second", "first"] {
        let mut state = State::default();
        let resources = vec![
            put(Kind::Route, "r", &json!({"policies": ["keys"]})),
            put(Kind::Policy, "keys", &policy),
            put(Kind::Consumer, "first", &with_key),
        ];
        apply(&mut state, resources);
        let mut table = Arc::new(Snapshot::build(&state));
        assert!(decide(&table).await.0.is_ok());
        let consumer = table.consumers().get(&Name::new("first").unwrap()).cloned();
        let stream = Grant::of_caller(&table, &Caller::of(consumer, "key ci".to_owned())).unwrap();
        assert!(!stream.is_revoked(&table, None));

        let before = state.clone();
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body: CommandBody::ChangeStatus(StatusChanges {
                term: None,
                documents: vec![RevokedKey {}.put(&hash)],
            }),
        });
        apply(&mut state, vec![put(Kind::Consumer, "first", &json!({}))]);
        apply(&mut state, vec![put(Kind::Consumer, holder, &with_key)]);
        table = Arc::new(table.updated(&before, &state));
        let (result, steps) = decide(&table).await;
        assert!(result.is_err(), "{holder}: {steps:?}");
        assert!(steps.concat().contains("revoked"), "{holder}: {steps:?}");
        assert!(stream.is_revoked(&table, None), "{holder}");
    }
}
