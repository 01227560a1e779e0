//! Checks that each request sees exactly one revision, so a transaction is never partly visible.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::json;

use crate::harness::{Backend, Cluster, Traffic, route, wait_for_responses};

/// The number of successful responses that each node must serve after a move. This ensures that
/// every move is checked, regardless of the machine's speed.
const RESPONSES_PER_MOVE: u64 = 3;

#[tokio::test(flavor = "multi_thread")]
async fn a_path_moves_between_backends_atomically() {
    let a = Backend::start("a").await;
    let b = Backend::start("b").await;
    let cluster = Cluster::start().await;
    cluster.put(0, "/v1/services/a", &a.service()).await;
    cluster.put(0, "/v1/services/b", &b.service()).await;
    let first = cluster
        .put(0, "/v1/routes/old", &route("/moved", "a"))
        .await;
    cluster.wait_agreement(&[0, 1, 2], first).await;

    // The expected backend for each revision. The map is filled as moves are acknowledged, and is
    // checked at the end.
    let expected = Mutex::new(BTreeMap::from([(first, "a")]));
    let seen: Arc<Mutex<BTreeMap<(u64, String), u64>>> = Arc::default();
    let traffic: Vec<Traffic> = (0..3)
        .map(|index| {
            let seen = Arc::clone(&seen);
            Traffic::start_paced(
                cluster.nodes[index].proxy("/moved"),
                Duration::from_millis(1),
                move |status, revision, body| {
                    if status != StatusCode::OK {
                        return Err(format!("{status} {body:?} at {revision:?}"));
                    }
                    let revision = revision.ok_or("no Raftgate-Revision header")?;
                    *seen
                        .lock()
                        .unwrap()
                        .entry((revision, body.to_owned()))
                        .or_default() += 1;
                    Ok(())
                },
            )
        })
        .collect();
    let moves = raftgate_testing::cases(60) as usize;
    let names = ["old", "new"];
    for turn in 0..moves {
        let from = names[turn % 2];
        let to = names[(turn + 1) % 2];
        let service = if turn % 2 == 0 { "b" } else { "a" };
        let move_it = json!({"operations": [
            {"op": "delete", "kind": "Route", "name": from},
            {"op": "put", "kind": "Route", "name": to, "spec": route("/moved", service)},
        ]});
        let (status, body) = cluster
            .call(turn % 3, Method::POST, "/v1/transactions", &move_it)
            .await
            .unwrap();
        assert_eq!(status, StatusCode::OK, "{body}");
        expected
            .lock()
            .unwrap()
            .insert(body["revision"].as_u64().unwrap(), service);
        wait_for_responses(&traffic, RESPONSES_PER_MOVE).await;
    }
    for traffic in traffic {
        let (good, failures) = traffic.finish().await;
        assert!(
            failures.is_empty(),
            "{} failures and {good} successes: {failures:?}",
            failures.len()
        );
    }
    let expected = expected.into_inner().unwrap();
    let seen = seen.lock().unwrap();
    for ((revision, backend), count) in seen.iter() {
        assert_eq!(
            expected.get(revision),
            Some(&backend.as_str()),
            "{count} responses from {backend} at revision {revision}"
        );
    }
    assert!(
        seen.len() > moves / 2,
        "responses were seen at only {} of {moves} revisions",
        seen.len()
    );
}
