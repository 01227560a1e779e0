//! Tests the property that no single edit of an object or of the Discovery opens a guarded request
//! without a finding. `RAFTGATE_OUTCOME_SEEDS=0..1000` runs other seeds.

use std::sync::Arc;

use fastrand::Rng;
use itertools::{Itertools as _, iproduct};
use raftgate_checks::witness::examine;
use raftgate_testing::seeds;
use serde_json::{Value, json};

use super::cases::basics;
use super::world::{World, object};
use crate::server::{Event, Object};

const GATEWAY: usize = 0;
const NAMESPACE: usize = 1;
const POLICY: usize = 2;
const SERVICE: usize = 3;
const SITE: usize = 4;
const OBJECT_COUNT: usize = 7;

fn pick(random: &mut Rng, choices: Value) -> Value {
    random.choice(choices.as_array().unwrap()).unwrap().clone()
}

/// Returns a version of the object in a slot.
fn version(random: &mut Rng, slot: usize) -> Value {
    let parent = json!({"name": "edge", "namespace": "infra"});
    let mut new = match slot {
        GATEWAY => {
            let namespaces = pick(
                random,
                json!([{"from": "All"}, {"from": "Selector", "selector": {"matchLabels": {"in": "yes"}}}]),
            );
            let mut listeners = vec![
                json!({"name": pick(random, json!(["http", "http", "renamed"])), "port": 80,
                    "protocol": "HTTP", "allowedRoutes": {"namespaces": namespaces}}),
            ];
            if random.u8(..4) == 0 {
                listeners.push(
                    json!({"name": "host", "hostname": "a.test", "port": 80, "protocol":
                    "HTTP", "allowedRoutes": {"namespaces": {"from": "All"}}}),
                );
            }
            return object(
                "Gateway",
                "infra/edge",
                1,
                json!({"gatewayClassName": "ours", "listeners": listeners}),
            );
        }
        NAMESPACE => {
            let mut namespace = object("Namespace", "shop", 1, json!({}));
            namespace["metadata"]["labels"] =
                json!({"in": pick(random, json!(["yes", "yes", "no"]))});
            return namespace;
        }
        POLICY => {
            let target = pick(
                random,
                json!([{"kind": "Service", "name": "admin"}, {"kind": "HTTPRoute", "name": "r5"},
                    {"kind": "HTTPRoute", "name": "r6", "sectionName": "one"}]),
            );
            let mut spec = json!({"targetRefs": [target], "authentication": {"apiKey": {}}});
            if random.u8(..3) == 0 {
                spec["appliesTo"] = pick(
                    random,
                    json!([{"paths": ["/a"]}, {"exceptPaths": ["/a/b"]}, {"hostnames": ["a.test"]}]),
                );
            }
            return object("RequestPolicy", "key", 1, spec);
        }
        SITE => {
            return object(
                "HTTPRoute",
                "site",
                9,
                json!({"parentRefs": [parent], "rules": [{"backendRefs": [{"name": "web", "port": 80}]}]}),
            );
        }
        SERVICE => object("Service", "admin", 1, json!({"ports": [{"port": 80}]})),
        _ => {
            let found = pick(
                random,
                json!([{"path": {"value": "/a"}}, {"path": {"value": "/a/b"}},
                    {"path": {"type": "RegularExpression", "value": "/[ab]/b"}},
                        {"path": {"value": "/a"}, "headers": [{"name": "x", "value": "1"}]}]),
            );
            let rule = json!({"name": pick(random, json!(["one", "two"])), "matches": [found],
                "backendRefs": [{"name": pick(random, json!(["web", "admin"])), "port": 80}]});
            let mut spec = json!({"parentRefs": [parent],
                "hostnames": pick(random, json!([[], [], ["a.test"]])), "rules": [rule]});
            if random.bool() {
                spec["parentRefs"][0]["sectionName"] = "http".into();
            }
            object("HTTPRoute", &format!("r{slot}"), slot, spec)
        }
    };
    new["metadata"]["annotations"] = pick(
        random,
        json!([{}, {}, {"raftgate.internal/policies": "key"}]),
    );
    new
}

#[test]
fn no_edit_opens_a_guarded_request_without_a_finding() {
    let targets = iproduct!(
        ["a.test", "b.test"],
        ["/", "/a", "/a/b", "/a/c", "/b/b"],
        ["x:0", "x:1"]
    );
    let requests = targets
        .map(|(host, path, header)| format!("GET http://{host}{path} {header}"))
        .collect_vec();
    let mut opened = 0;
    for seed in seeds("RAFTGATE_OUTCOME_SEEDS", 25) {
        let mut random = Rng::with_seed(seed);
        let mut objects = (0..OBJECT_COUNT)
            .map(|slot| version(&mut random, slot))
            .chain(basics().drain(1..3))
            .collect_vec();
        let mut world = World::new(&json!({"policies": {}}));
        objects.iter().for_each(|object| world.put(object));
        world.settle();
        for step in 0..30 {
            let old = Arc::clone(&world.table);
            let guarded = requests
                .iter()
                .filter(|request| world.send(request) == "guarded")
                .collect_vec();
            let former = objects.clone();
            let slot = random.usize(..=OBJECT_COUNT);
            let is_deletion = slot < OBJECT_COUNT && random.u8(..6) == 0;
            if slot == OBJECT_COUNT {
                world.restart(&json!({}), objects.iter());
            } else if is_deletion {
                world.note(Event::Deleted(Object::of(&objects[slot]).id));
            } else {
                objects[slot] = version(&mut random, slot);
                world.put(&objects[slot]);
            }
            world.settle();
            let findings = examine(&old, &world.table, &[]);
            let is_plain = |gateway: &Value| gateway["spec"]["listeners"][1].is_null();
            let has_one_backend = objects[SITE..OBJECT_COUNT]
                .iter()
                .all(|route| route["spec"]["rules"][0]["backendRefs"][0]["name"] == "web");
            let is_renaming = slot == GATEWAY
                && is_plain(&former[slot])
                && is_plain(&objects[slot])
                && former[slot]["spec"]["listeners"][0]["name"] == "http";
            for request in guarded
                .iter()
                .filter(|request| world.send(request).starts_with("to "))
            {
                let context = format!(
                    "seed {seed}, step {step}, slot {slot}: {request}\n{}\nwas {}",
                    objects.iter().join("\n"),
                    former[slot]
                );
                assert!(
                    slot != OBJECT_COUNT,
                    "the Discovery has opened a guard; {context}"
                );
                assert!(
                    !(is_renaming && has_one_backend),
                    "a detached route has lost its guard; {context}"
                );
                assert!(
                    findings.all.iter().any(|finding| finding.class.is_loss()),
                    "no finding; {context}"
                );
                opened += 1;
            }
            if slot == OBJECT_COUNT || is_deletion {
                world.restart(&json!({"policies": {}}), objects.iter());
                world.settle();
            }
        }
    }
    assert!(opened > 0);
}
