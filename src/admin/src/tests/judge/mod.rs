//! Tests the judge of revisions in simulated time. The scenario `catalogue` has real nodes and clients.

mod ended;
mod world;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

use raftgate_checks::judge::evidence::{self, Coverage};
use raftgate_checks::judge::suspect::undo_risk;
use raftgate_checks::judge::watch::Watch;
use raftgate_checks::judge::{harm, outcomes};
use raftgate_model::trial::Symptom;
use raftgate_table::samples::Observation;
use serde_json::{Value, json};

use self::world::{World, catalogue, outcome};
use crate::Cluster as _;

const FAILS: &str = "500 backend";

/// Returns an edit that changes the backend's requests.
fn edit(number: u32) -> Value {
    let modifier = json!({"remove": [format!("x-{number}")]});
    json!({"Route/a-api": {"rule": {"filters": [{"type": "RequestHeaderModifier",
        "requestHeaderModifier": modifier}]}}})
}

fn canary(weight: u32) -> Value {
    json!({"Route/a-api": {"rule": {"backendRefs": [{"name": "a-api", "weight": 10 - weight},
        {"name": "a-green", "weight": weight}]}}})
}

async fn shop(nodes: usize, errors: f64) -> World {
    let mut world = World::new(&catalogue()["base"], nodes).await;
    world.run(30.0, "", FAILS, errors);
    world
}

#[tokio::test]
async fn each_mistake_is_named_within_15_seconds_and_no_harmless_change_is() {
    let catalogue = catalogue();
    for (list, count, rate) in [
        ("mistakes", 42, 10.0),
        ("harmless", 45, 10.0),
        ("harmless", 45, 1.0),
    ] {
        let cases = catalogue[list].as_object().unwrap();
        assert_eq!(cases.len(), count);
        for (name, case) in cases {
            let [client, effect, event] =
                ["client", "effect", "event"].map(|field| case[field].as_str().unwrap_or_default());
            let errors = if client == "flaky" { 0.2 } else { 0.0 };
            let mut world = World::new(&catalogue["base"], 3).await;
            world.rate = rate;
            if case["setup"].is_object() {
                world.change(&case["setup"]).await;
            }
            world.run(100.0 / rate, client, FAILS, errors);
            let revision = world.change(&case["change"]).await;
            if matches!(event, "deploy" | "registration") {
                world.register().await;
            }
            if event == "dismissal" {
                world
                    .api
                    .send(
                        "POST /v1/dismissals",
                        &[],
                        json!({"revision": revision}).to_string(),
                    )
                    .await;
            }
            world.run(case["delay"].as_f64().unwrap_or(0.0), client, "", 0.0);
            let (effect, share) = if effect.is_empty() {
                (FAILS, errors)
            } else {
                (effect, case["share"].as_f64().unwrap_or(1.0))
            };
            let mut blamed = BTreeSet::new();
            for second in 0..15 {
                for number in (0..30).filter(|_| event == "scanner") {
                    world.send(&format!("/api/s{second}/n{number}"), "404 backend");
                }
                if event == "steps" && second < 7 {
                    world.change(&canary(second + 2)).await;
                }
                let is_over = case["lasts"]
                    .as_u64()
                    .is_some_and(|end| u64::from(second) >= end);
                world.run(1.0, client, effect, if is_over { 0.0 } else { share });
                blamed.extend(world.blamed());
            }
            assert_eq!(
                blamed,
                BTreeSet::from_iter((list == "mistakes").then_some(revision)),
                "{name} at {rate}"
            );
        }
    }
}

#[tokio::test]
async fn the_revision_at_which_the_harm_began_is_named_until_its_repair() {
    for (errors, gap) in [(0.05, 60.0), (0.05, 1.0), (0.0, 0.3)] {
        let mut world = shop(3, errors).await;
        assert_eq!(world.blamed(), []);
        world.change(&edit(1)).await;
        world.run(gap, "", FAILS, errors);
        let breaking = world.change(&edit(2)).await;
        world.run(gap, "", FAILS, 1.0);
        world.change(&edit(3)).await;
        world.run(5.0, "", FAILS, 1.0);
        assert_eq!(world.blamed(), [breaking], "{gap}");
        world.change(&edit(4)).await;
        world.run(3.0, "", FAILS, errors);
        assert_eq!(world.blamed(), [], "{gap}");
        let again = world.change(&edit(5)).await;
        world.run(0.2, "", FAILS, 1.0);
        assert_eq!(world.blamed(), [], "{gap}");
        world.run(3.0, "", FAILS, 1.0);
        assert_eq!(world.blamed(), [again], "{gap}");
    }
}

/// `status` collects the suspects up to a second before the evidence.
#[tokio::test]
async fn an_earlier_suspect_is_not_blamed_for_a_revision_that_has_followed_it() {
    let mut world = shop(3, 0.0).await;
    let harmless = world.change(&edit(1)).await;
    let breaking = world.change(&json!({"Route/a-api": null})).await;
    world.run(3.0, "", "404 gateway", 1.0);
    let harms = harm::find(&world.cases(&[harmless].into()), &world.api.cluster.state());
    let blamed = harms.iter().filter(|harm| harm.is_reported());
    assert_eq!(Vec::from_iter(blamed.map(|harm| harm.revision)), [breaking]);
}

#[tokio::test]
async fn a_change_during_an_outage_is_not_its_cause() {
    let mut world = shop(3, 0.0).await;
    world.run(2.0, "", FAILS, 1.0);
    world.change(&edit(1)).await;
    world.run(10.0, "", FAILS, 1.0);
    assert_eq!(world.blamed(), []);
}

#[tokio::test]
async fn thirty_nodes_notice_as_quickly_as_one_and_retries_are_no_harm() {
    for nodes in [1, 30] {
        let mut world = shop(nodes, 0.0).await;
        world.change(&edit(1)).await;
        world.run(1.2, "", "retried", 1.0);
        assert_eq!(
            Vec::from_iter(
                world
                    .harms()
                    .iter()
                    .map(|harm| (harm.symptom, harm.symptom.is_harm()))
            ),
            [(Symptom::Retried, false)]
        );
    }
}

#[tokio::test]
async fn paths_that_never_repeat_are_compared_in_bounded_memory() {
    let mut world = shop(1, 0.0).await;
    let mut revisions = Vec::new();
    for (count, effect) in [(8_000, ""), (20, "404 backend")] {
        revisions.push(world.change(&edit(count)).await);
        for _ in 0..count {
            let word = String::from_iter((0..12).map(|_| world.random.lowercase()));
            world.now += Duration::from_millis(10);
            world.send(&format!("/api/{word}"), effect);
        }
        world.tick();
    }
    assert_eq!(world.blamed(), revisions[1..]);
    assert!(world.nodes[0].0.byte_count() <= 2 << 20);
}

#[tokio::test]
#[ignore = "long: .ci/run runs it"]
async fn a_revision_among_too_many_says_that_it_was_not_judged() {
    let mut world = shop(1, 0.0).await;
    let mut revisions = BTreeSet::new();
    for number in 1..=500 {
        revisions.insert(world.change(&edit(number)).await);
    }
    world.run(2.0, "", FAILS, 1.0);
    let cases = world.cases(&revisions);
    assert_eq!(
        cases
            .values()
            .filter(|evidence| evidence.coverage == Coverage::Partial)
            .count(),
        494
    );
    assert_eq!(world.blamed(), [*revisions.last().unwrap()]);
}

#[tokio::test]
async fn an_undo_that_weakens_a_guard_or_restores_a_credential_is_marked() {
    let catalogue = catalogue();
    for (name, is_risky) in [
        ("a wrong network", true),
        ("a misspelt path", true),
        ("a misspelt host", false),
        ("a limit per hour for one per second", true),
        ("a guard for all routes", true),
        ("a failing script", true),
        ("a key replaced too early", true),
        ("TLS 1.3 for old clients", true),
        ("the PROXY protocol without a balancer", true),
        ("a missing intermediate", false),
        ("a wrong port of a listener", false),
        ("a misspelt origin", false),
        ("a lost rewrite", false),
        ("a deleted service", false),
    ] {
        let mut world = World::new(&catalogue["base"], 0).await;
        let revision = world.change(&catalogue["mistakes"][name]["change"]).await;
        assert_eq!(
            undo_risk(&world.api.cluster.state(), revision).is_some(),
            is_risky,
            "{name}"
        );
    }
}

/// The traffic changes its rate every second. The backend has steady errors, and an outage of up to five
/// seconds every ten minutes on average. `RAFTGATE_JUDGE_SEEDS` sets the number of revisions.
#[tokio::test]
async fn harmless_revisions_are_rarely_blamed() {
    let seeds = std::env::var("RAFTGATE_JUDGE_SEEDS")
        .map_or(raftgate_testing::cases(1_000), |text| text.parse().unwrap());
    let mut world = World::new(&catalogue()["base"], 0).await;
    let era = |world: &World| {
        (
            world.api.live.load(),
            ["/api/a", "/api/b", "/api/c"].map(|path| Observation {
                uses: world.request(path).uses[1..2].to_vec(),
                ..world.request(path)
            }),
        )
    };
    let before = era(&world);
    let revision = world.change(&edit(1)).await;
    let eras = [before, era(&world)];
    let state = world.api.cluster.state();
    let is_blamed = |seed: &u64| {
        let mut random = fastrand::Rng::with_seed(*seed);
        let errors = [0.0, 0.01, 0.05, 0.2][*seed as usize % 4];
        let mut watch = Watch::default();
        let mut outage = (0, 0.0);
        (0..60).any(|second| {
            let (table, requests) = &eras[usize::from(second >= 30)];
            if random.u32(..600) == 0 {
                outage = (second + random.u64(1..=5), 0.3 + random.f64());
            }
            let count = [0, 2, 5, 10, 40][random.usize(..5)];
            let now = world.now + Duration::from_secs(second + 1);
            let observations = (0..count).map(|_| {
                let path = random.usize(..3);
                let share = if second < outage.0 {
                    outage.1
                } else {
                    errors * path as f64
                };
                Observation {
                    at: now - Duration::from_millis(random.u64(..1000)),
                    outcome: outcome(if random.f64() < share { FAILS } else { "" }),
                    ..requests[path].clone()
                }
            });
            watch.advance(table, &state, observations.collect(), now);
            let harms = || {
                harm::find(
                    &evidence::sum(vec![(1, watch.evidence(&[revision].into(), table, now))]),
                    &state,
                )
            };
            second >= 30 && harms().iter().any(|harm| harm.is_reported())
        })
    };
    let blamed = (0..seeds).filter(is_blamed).count() as u64;
    writeln!(
        std::io::stderr(),
        "{blamed} of {seeds} harmless revisions got a notice"
    )
    .unwrap();
    assert!(200 * blamed < seeds);
}

#[tokio::test]
async fn a_port_may_lag_behind_its_table() {
    for (change, effect) in [
        (json!({"port": 9}), "absent"),
        (json!({"bodyBytesMax": "1KiB"}), "413 gateway"),
    ] {
        let mut world = shop(1, 0.0).await;
        let revision = world.change(&json!({"Listener/a": change})).await;
        world.run(1.5, "", "", 0.0);
        world.run(2.0, "", effect, 1.0);
        assert_eq!(world.blamed(), [revision], "{effect}");
    }
}

#[tokio::test]
async fn a_mistake_is_named_however_often_it_is_repeated() {
    let mut world = shop(1, 0.0).await;
    for round in 1..=12 {
        let broken = world.change(&edit(2 * round)).await;
        world.run(12.0, "", FAILS, 1.0);
        assert_eq!(world.blamed(), [broken], "round {round}");
        world.change(&edit(2 * round + 1)).await;
        world.run(5.0, "", "", 0.0);
    }
}

#[tokio::test]
async fn a_mistake_right_after_an_undo_is_named() {
    let deletion = (json!({"Route/a-api": null}), "404 gateway");
    let mistakes = [deletion, (edit(3), FAILS)];
    // After 25 seconds, a node has forgotten the requests from before the first mistake.
    for (outage, gap, (mistake, effect)) in itertools::iproduct!([5.0, 25.0], [0.0, 0.1], &mistakes)
    {
        let mut world = World::new(&catalogue()["base"], 1).await;
        world.change(&edit(1)).await;
        world.run(10.0, "", "", 0.0);
        for _ in 0..2 {
            let broken = world.change(&edit(2)).await;
            world.run(outage, "", FAILS, 1.0);
            assert_eq!(world.blamed(), [broken], "{outage} {gap}");
            world.change(&edit(1)).await;
            world.run(gap, "", "", 0.0);
        }
        let next = world.change(mistake).await;
        world.run(10.0, "", effect, 1.0);
        assert_eq!(world.reported(), [(next, true)], "{outage} {gap} {effect}");
    }
}

#[tokio::test]
async fn deleting_a_broken_route_moves_its_requests_only_if_their_former_service_differs() {
    for (former, is_moved) in [("a-site", false), ("a-api", true)] {
        let mut world = World::new(&catalogue()["base"], 3).await;
        let send_to = |service| json!({"Route/a-api": {"rule": {"backendRefs": [service]}}});
        world.change(&send_to("a-green")).await;
        world.change(&send_to(former)).await;
        world.run(10.0, "", "", 0.0);
        let broken = world.change(&send_to("a-dead")).await;
        world.run(3.0, "", "502 gateway", 1.0);
        assert_eq!(world.reported(), [(broken, true)], "{former}");
        // The route `a-site` takes over.
        let deletion = world.change(&json!({"Route/a-api": null})).await;
        world.run(5.0, "", "", 0.0);
        assert_eq!(
            world.reported().contains(&(deletion, true)),
            is_moved,
            "{former}"
        );
        assert!(is_moved || world.reported().is_empty());
    }
}

#[tokio::test]
async fn an_outage_that_outlasts_an_undo_is_not_blamed_on_the_next_change() {
    let mut world = shop(1, 0.0).await;
    for (seconds, length, errors) in [(1, 10.0, 0.0), (2, 5.0, 1.0), (1, 0.5, 1.0), (3, 5.0, 1.0)] {
        world.change(&edit(seconds)).await;
        world.run(length, "", FAILS, errors);
    }
    assert_eq!(world.blamed(), []);
}

#[tokio::test]
async fn eight_failures_are_harm_unless_one_client_can_cause_them() {
    for (others, effect) in itertools::iproduct!([0.0, 0.9], [FAILS, "404 backend"]) {
        let mut world = World::new(&catalogue()["base"], 3).await;
        let checkouts = |world: &mut World, effect| {
            for _ in 0..8 {
                world.now += Duration::from_millis(300);
                world.send("post", effect);
                world.run(others, "", "", 0.0);
            }
        };
        checkouts(&mut world, "");
        checkouts(&mut world, "");
        let revision = world.change(&edit(1)).await;
        checkouts(&mut world, effect);
        assert_eq!(
            world.blamed(),
            Vec::from_iter((effect == FAILS).then_some(revision)),
            "{others} {effect}"
        );
        let rows = outcomes::count(world.cases(&[revision].into())[&revision].cohorts.iter());
        assert_eq!(
            (rows[1].before, rows[1].after, rows[1].is_new_failure),
            (0, 8, true),
            "{rows:?}"
        );
    }
}

#[tokio::test]
async fn a_registration_is_named_unless_the_harm_began_before_it() {
    for errors in [0.0, 1.0] {
        let mut world = shop(3, 0.0).await;
        world.change(&edit(1)).await;
        world.run(0.5, "", FAILS, errors);
        world.register().await;
        world.run(5.0, "", FAILS, 1.0);
        let harm = world.all_harms().remove(0);
        assert_eq!(harm.is_blamed, errors > 0.0);
        assert_eq!(
            harm.endpoints.map(|(_, change)| change).as_deref(),
            (errors == 0.0).then_some("gained 127.0.0.1:7")
        );
    }
}

#[tokio::test]
async fn without_requests_between_two_revisions_the_one_that_has_brought_the_sender_is_named() {
    let switch = json!({"Route/a-api": {"rule": {"backendRefs": ["a-green"]}}});
    for (service, next, culprit) in [
        ("Service/a-green", switch, 1),
        ("Service/a-api", edit(1), 0),
    ] {
        let mut world = shop(1, 0.0).await;
        let first = json!({service: {"endpoints": ["127.0.0.1:7"]}});
        let revisions = [world.change(&first).await, world.change(&next).await];
        world.run(5.0, "", FAILS, 1.0);
        assert_eq!(world.blamed(), [revisions[culprit]], "{service}");
    }
}

#[tokio::test]
async fn the_steps_of_a_canary_are_judged_together() {
    for (errors, seed) in itertools::iproduct!([0.0, 0.1], 0..10) {
        let mut world = shop(3, 0.0).await;
        world.random.seed(seed);
        let mut steps = BTreeSet::new();
        for weight in 1..=8 {
            steps.insert(world.change(&canary(weight)).await);
            world.run(1.0, "", FAILS, errors * f64::from(weight));
        }
        world.run(5.0, "", FAILS, errors * 8.0);
        assert!(
            world
                .cases(&steps)
                .values()
                .all(|evidence| evidence.coverage == Coverage::Complete
                    && !evidence.cohorts.is_empty()),
            "{errors} {seed}"
        );
        let (_, last) = world.cases(&steps).pop_last().unwrap();
        assert_eq!(
            outcomes::count(last.cohorts.iter())
                .iter()
                .any(|row| row.is_new_failure && row.before == 0),
            errors > 0.0,
            "{seed}"
        );
        assert_eq!(world.blamed().len(), usize::from(errors > 0.0), "{seed}");
    }
}

#[tokio::test]
async fn an_undo_that_restores_a_replaced_secret_is_marked() {
    let mut world = World::new(&catalogue()["base"], 0).await;
    for (secret, port, is_risky) in [("old", 1, false), ("new", 1, true), ("new", 2, false)] {
        let service = json!({"endpoints": [format!("127.0.0.1:{port}")],
            "credentials": {"headers": {"x-key": secret}}});
        let revision = world.change(&json!({"Service/a-api": service})).await;
        assert_eq!(
            undo_risk(&world.api.cluster.state(), revision).is_some(),
            is_risky,
            "{service}"
        );
    }
}

#[tokio::test]
async fn a_registration_does_not_hide_the_failures_of_the_former_endpoints() {
    let mut world = shop(1, 0.0).await;
    let revision = world.change(&edit(1)).await;
    world.register().await;
    for address in ["127.0.0.1:7", "127.0.0.1:9000"].repeat(5) {
        let request = Observation {
            outcome: outcome(FAILS),
            endpoint: Some(address.to_owned()),
            ..world.request("")
        };
        world.nodes[0].1.push(request);
    }
    world.tick();
    assert_eq!(world.blamed(), [revision]);
}

#[tokio::test]
async fn a_single_earlier_visit_does_not_hide_an_outage() {
    let mut world = World::new(&catalogue()["base"], 1).await;
    world.run(0.1, "", "", 0.0);
    let revision = world.change(&edit(1)).await;
    world.run(2.0, "", FAILS, 1.0);
    assert_eq!(world.blamed(), [revision]);
}

#[tokio::test]
async fn a_node_without_earlier_requests_does_not_blame_a_revision_for_a_new_endpoint() {
    let mut world = shop(2, 0.0).await;
    world.nodes.push(Default::default());
    world.tick();
    world.change(&edit(1)).await;
    world.register().await;
    world.run(10.0, "", FAILS, 0.5);
    assert!(world.all_harms()[0].endpoints.is_some());
    assert_eq!(world.blamed(), []);
}

#[tokio::test]
async fn the_slow_failures_of_a_new_endpoint_are_not_blamed_on_a_revision() {
    let mut world = shop(1, 0.0).await;
    world.change(&edit(1)).await;
    world.register().await;
    for _ in 0..20 {
        world.now += std::time::Duration::from_millis(100);
        let mut waiting = world.request("");
        waiting.outcome.response = raftgate_model::trial::Response::MISSING;
        let failed = Observation {
            outcome: outcome(FAILS),
            replaces: Some(waiting.outcome),
            endpoint: Some("127.0.0.1:7".to_owned()),
            service: waiting.service.take(),
            ..waiting.clone()
        };
        world.nodes[0].1.extend([waiting, failed]);
    }
    world.tick();
    assert!(world.all_harms()[0].endpoints.is_some());
    assert_eq!(world.blamed(), []);
}

#[tokio::test]
async fn writes_to_other_resources_do_not_end_a_verdict() {
    let mut world = shop(1, 0.0).await;
    let broken = world.change(&edit(1)).await;
    let mut unrelated = Vec::new();
    for batch in 0..5 {
        let service = json!({"endpoints": [{"address": "127.0.0.1:7"}]});
        let ids = (0..1_000).map(|index| format!("Service/other-{batch}-{index}"));
        let services = Value::from_iter(ids.map(|id| (id, service.clone())));
        unrelated.push(world.change(&services).await);
        world.run(3.0, "", FAILS, 1.0);
    }
    let coverage = |world: &World, revision| world.cases(&[revision].into())[&revision].coverage;
    assert_eq!(coverage(&world, broken), Coverage::Complete);
    assert_eq!(world.blamed(), [broken]);
    // The memory stays bounded, because revisions without requests still make room.
    assert_eq!(coverage(&world, unrelated[0]), Coverage::Unknown);
    assert_eq!(coverage(&world, unrelated[1]), Coverage::Complete);

    world.now += Duration::from_secs(3_600);
    world.tick();
    assert_eq!(coverage(&world, broken), Coverage::Unknown);
}
