//! Tests of objects that are too large for one resource.

use raftgate_model::Kind;
use serde_json::{Value, json};

use super::cases::basics;
use super::world::{World, object};

fn world_with(rules: impl Iterator<Item = Value>) -> World {
    let mut world = World::new(&json!({}));
    basics().iter().for_each(|document| world.put(document));
    let listeners = json!([{"name": "http", "port": 80, "protocol": "HTTP"}]);
    let gateway = json!({"gatewayClassName": "ours", "listeners": listeners});
    let route = json!({"parentRefs": [{"name": "edge"}], "rules": Value::from_iter(rules)});
    world.put(&object("Gateway", "edge", 1, gateway));
    world.put(&object("HTTPRoute", "app", 2, route));
    world.settle();
    world
}

#[test]
fn a_route_with_many_expressions_is_split_in_the_order_of_its_rules() {
    let rule = |service| {
        let matches = vec![json!({"path": {"type": "RegularExpression", "value": "/a+"}}); 40];
        json!({"matches": matches, "backendRefs": [{"name": service, "port": 80}]})
    };
    let world = world_with(["admin", "web"].into_iter().map(rule));
    let routes = world.written.keys().filter(|key| key.kind == Kind::Route);
    let names = Vec::from_iter(routes.map(|key| key.name.as_str()));
    assert_eq!(names, ["k8s_shop_app", "k8s_shop_app--_0001"]);
    assert_eq!(world.send("GET http://shop.test/a"), "to admin");
}

#[test]
fn a_route_that_exceeds_the_size_of_a_resource_refuses_its_requests() {
    let header = |index| json!({"name": format!("x-{index}"), "value": "a".repeat(4000)});
    let modifier = json!({"set": Value::from_iter((0..16).map(header)), "add": [header(16)]});
    let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": modifier});
    let rule = json!({"filters": [filter], "backendRefs": [{"name": "web", "port": 80}]});
    let world = world_with(std::iter::repeat_n(rule, 16));
    assert_eq!(world.send("GET http://shop.test/"), "500");
    assert!(
        world
            .translation
            .problems()
            .any(|problem| problem.contains("would exceed"))
    );
}
