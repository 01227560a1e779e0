//! Tests which failures a harm explains once it has ended.

use raftgate_model::Revision;
use serde_json::json;

use super::{FAILS, shop};
use crate::Cluster as _;

#[tokio::test]
async fn an_undone_revision_is_not_blamed_for_a_later_failure() {
    let mut world = shop(1, 0.0).await;
    let to = |service| json!({"Route/a-api": {"rule": {"backendRefs": [{"name": service}]}}});
    let harmful = world.change(&to("a-green")).await;
    world.run(15.0, "", FAILS, 1.0);
    let explains = |world: &super::World, minutes: u64, last: Revision| {
        let state = world.api.cluster.state();
        let since = state
            .history_at(harmful)
            .unwrap()
            .at
            .plus_millis(minutes * 60_000);
        let harms = world.all_harms();
        let harm = harms.iter().find(|harm| harm.revision == harmful).unwrap();
        harm.explains("a-api", Some(since), last, &state)
    };
    assert!(explains(&world, 0, harmful));

    let unrelated = world
        .change(&json!({"Service/other": {"endpoints": []}}))
        .await;
    let undo = world.change(&to("a-api")).await;
    world.run(15.0, "", "", 0.0);
    for (minutes, last, expected) in [
        (0, harmful, true),
        (0, unrelated, true),
        // These requests have failed after the undo, for example in a trial.
        (1, undo, false),
        (20, undo, false),
        (20, harmful, false),
    ] {
        assert_eq!(
            explains(&world, minutes, last),
            expected,
            "{minutes} {last}"
        );
    }
}
