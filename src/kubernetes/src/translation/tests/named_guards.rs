//! Tests the property that a rule which names its guard is never open, whatever happens to the guard.

use fastrand::Rng;
use serde_json::{Value, json};

use super::cases::basics;
use super::world::{World, object};
use crate::server::{Event, Object};

/// Returns the objects through which `/admin` of a host is served, with the guard named in one place.
fn guarded_objects(random: &mut Rng) -> Vec<Value> {
    let listeners = json!([{"name": "http", "port": 80, "protocol": "HTTP"}]);
    let rule = json!({"name": "admin", "matches": [{"path": {"value": "/admin"}}],
        "backendRefs": [{"name": "web", "port": 80}]});
    let mut all = vec![
        object(
            "Gateway",
            "edge",
            1,
            json!({"gatewayClassName": "ours", "listeners": listeners}),
        ),
        object(
            "HTTPRoute",
            "app",
            2,
            json!({"parentRefs": [{"name": "edge"}], "rules": [rule]}),
        ),
        object(
            "Service",
            "web",
            3,
            json!({"ports": [{"name": "http", "port": 80}]}),
        ),
    ];
    match all.get_mut(random.usize(..4)) {
        Some(target) => {
            target["metadata"]["annotations"] = json!({"raftgate.internal/policies": "guard"})
        }
        None => {
            let reference =
                json!({"group": "raftgate.internal", "kind": "RequestPolicy", "name": "guard"});
            all[1]["spec"]["rules"][0]["filters"] =
                json!([{"type": "ExtensionRef", "extensionRef": reference}]);
        }
    }
    all
}

/// Returns a version of the guard. Most versions are broken.
fn guard(random: &mut Rng) -> Value {
    let secret = json!({"secretKeyRef": {"name": "keys", "key": "jwt"}});
    let issuer = json!({"issuer": "https://id.test", "audiences": ["a"], "secret": secret});
    let mut spec =
        json!({"authentication": {"jwt": [issuer]}, "access": {"allow": [{"groups": ["a"]}]}});
    let places = [
        "",
        "/authentication",
        "/authentication/jwt/0",
        "/authentication/jwt/0/secret",
        "/access/allow/0",
    ];
    let place = spec.pointer_mut(random.choice(places).unwrap()).unwrap();
    match random.u8(..6) {
        0 => place["misspelt"] = true.into(),
        1 => *place = "text".into(),
        2 => {
            spec["targetRefs"] = json!([{"kind": "HTTPRoute", "name": "app",
                "sectionName": random.choice(["admin", "gone"])}])
        }
        3 => {
            spec["targetRefs"] =
                json!([{"kind": random.choice(["Gateway", "Service", "Pod"]), "name": "other"}])
        }
        _ => {}
    }
    object("RequestPolicy", "guard", 4, spec)
}

#[test]
fn no_order_of_changes_opens_a_named_guard() {
    let mut results = std::collections::BTreeSet::new();
    for seed in 0..raftgate_testing::cases(200) {
        let mut random = Rng::with_seed(seed);
        let mut choices = guarded_objects(&mut random);
        choices.push(object(
            "LabelledSecret",
            "keys",
            5,
            json!({"jwt": "k7Qp2mX9vL4sT8wZ1nB6cR3yH5jD0fGa"}),
        ));
        let mut world = World::new(&json!({"policies": {}}));
        world.put(&basics()[1]);
        for step in 0..25 {
            let chosen = choices
                .get(random.usize(..6))
                .cloned()
                .unwrap_or_else(|| guard(&mut random));
            match random.u8(..5) {
                0 => drop(world.note(Event::Deleted(Object::of(&chosen).id))),
                _ => world.put(&chosen),
            }
            // A stalled controller sees several changes at once.
            if random.bool() {
                world.settle();
            }
            let result = world.send("GET http://shop.test/admin");
            assert!(
                !result.starts_with("to "),
                "seed {seed}, step {step}: {result} after {chosen}"
            );
            results.insert(result);
        }
    }
    assert_eq!(Vec::from_iter(results), ["404", "500", "closed", "guarded"]);
}
