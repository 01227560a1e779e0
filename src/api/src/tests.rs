//! Tests that responses of older and newer nodes can be read.

use raftgate_model::Revision;
use serde_json::{from_value, json};

use super::*;

#[test]
fn missing_and_unknown_fields_and_values_are_accepted() {
    let status = json!({"nodeId": 2, "later": 1, "members": [{"id": 2, "role": "witness"}]});
    let status: ClusterStatus = from_value(status).unwrap();
    assert_eq!(status.feature_level, 0);
    assert_eq!(status.members[0].role, "witness");
    let endpoint: Endpoint = from_value(json!({"address": "a:1", "zone": "b"})).unwrap();
    assert_eq!(endpoint.health.address, "a:1");
    let problem: Problem = from_value(json!({"outcome": "partial"})).unwrap();
    assert_eq!(problem.outcome, Some(WriteOutcome::Unknown));
}

#[test]
fn a_null_present_revision_differs_from_an_absent_one() {
    for (body, expected) in [
        (json!({}), None),
        (json!({"presentRevision": null}), Some(None)),
        (json!({"presentRevision": 3}), Some(Some(Revision(3)))),
    ] {
        let problem: Problem = from_value(body).unwrap();
        assert_eq!(problem.present_revision, expected);
    }
}

#[test]
fn watch_events_are_distinguished() {
    let gone = from_value(json!({"gone": true, "detail": "d"}));
    assert!(matches!(gone, Ok(WatchEvent::Gone(_))), "{gone:?}");
    let revision = from_value(json!({"revision": 4, "changes": null}));
    assert!(
        matches!(revision, Ok(WatchEvent::Revision(_))),
        "{revision:?}"
    );
}

#[test]
fn field_names_are_in_declaration_order() {
    assert_eq!(field_names::<AddMember>(), ["peerAddress", "id"]);
}
