//! Tests what teams and the authors of consumers learn about revoked keys.

use raftgate_model::revoked_keys::RevokedKey;
use raftgate_model::{Command, CommandBody, StatusChanges, Stored as _, Timestamp};

use super::*;

const KEY: &str = "a-key-that-is-long-enough-0123456789";

#[tokio::test]
async fn a_team_can_neither_revoke_a_key_nor_learn_that_it_was_revoked() {
    let teams = Teams::new().await;
    let team = teams.shop("editor").await;
    let with = |key: &Value| json!({"apiKeys": [{"name": "a", "key": key}]});
    let without = json!({"apiKeys": []});
    teams.put("consumers/shop-ada", &with(&json!(KEY))).await;
    let read = "GET /v1/consumers/shop-ada";
    let stored = teams.ok(&teams.admin, read, &json!({})).await;
    let copy = with(&stored["spec"]["apiKeys"][0]["key"]);
    for (call, body) in [
        ("PUT /v1/consumers/shop-ada?revoke", &without),
        ("PUT /v1/consumers/shop-copy", &copy),
    ] {
        assert_eq!(teams.call(&team, call, body).await.status, 403, "{call}");
    }
    let state = teams.api.cluster.state();
    assert_eq!(RevokedKey::all(state.status()).count(), 0);

    let attempt = async || {
        let call = "PUT /v1/consumers/shop-copy?dryRun";
        let response = teams.call(&team, call, &with(&json!(KEY))).await;
        (response.status, response.body["detail"].clone())
    };
    let before = attempt().await;
    teams.put("consumers/shop-ada?revoke", &without).await;
    assert_eq!(attempt().await, before);
}

#[tokio::test]
async fn a_consumer_that_still_has_a_revoked_key_is_written_with_a_warning() {
    let teams = Teams::new().await;
    let spec = json!({"apiKeys": [{"name": "a", "key": KEY}]});
    teams.put("consumers/ada", &spec).await;
    let state = teams.api.cluster.state();
    let stored: Value = serde_json::from_slice(&state.resources().next().unwrap().spec).unwrap();
    let hash = stored["apiKeys"][0]["key"]["hash"].as_str().unwrap();
    teams.api.cluster.state.lock().unwrap().apply(&Command {
        proposed_at: Timestamp(1),
        actor: "test".to_owned(),
        body: CommandBody::ChangeStatus(StatusChanges {
            term: None,
            documents: vec![RevokedKey {}.put(hash)],
        }),
    });
    let result = teams.ok(&teams.admin, "PUT /v1/consumers/ada", &spec).await;
    let warnings = result["warnings"].to_string();
    assert!(warnings.contains("because it was revoked"), "{result}");
}
