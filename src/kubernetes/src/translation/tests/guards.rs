//! Tests the property that no request that was refused reaches a backend after one thing has broken.
//!
//! Each seed generates guarded rules with open neighbours, and writes them as resources, as objects of
//! Gateway API, or as Ingresses. `RAFTGATE_GUARD_SEEDS=0..1000` selects other seeds.

use fastrand::Rng;
use itertools::iproduct;
use raftgate_model::spec::Pattern;
use serde_json::{Value, json};

use super::cases::basics;
use super::world::{World, object, settings_for};

const HOSTS: [&str; 3] = ["admin.shop.test", "www.shop.test", "other.test"];
const PATHS: [&str; 12] = [
    "/",
    "/admin",
    "/admin/",
    "/admin/7",
    "/admin/7/keys",
    "/admin.php",
    "/api/7",
    "//admin/7",
    "/ADMIN/7",
    "/admin;a/7",
    "/api;a",
    "/other",
];
const MATCHES: [(&str, &str); 11] = [
    ("PathPrefix", "/"),
    ("PathPrefix", "/admin"),
    ("PathPrefix", "/admin/7"),
    ("Exact", "/admin/7"),
    ("Exact", "/admin"),
    ("RegularExpression", "/[a-z]+/[0-9]+"),
    ("RegularExpression", "/admin/[0-9]+(/.*)?"),
    ("RegularExpression", "/(admin|api)/.+"),
    ("RegularExpression", "/(.*)"),
    ("PathTemplate", "/admin/{id}/keys"),
    ("PathTemplate", "/{a}/{*rest}"),
];
/// The expression that uses up the budget.
const FILLER: &str = "/filler/[0-9]";
/// A bcrypt hash with the lowest cost.
const USERS: &str = "ada:$2y$04$abcdefghijklmnopqrstuuabcdefghijklmnopqrstuvwxyzabcde";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Source {
    Resources,
    Gateway,
    Ingress,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    InvalidExpression,
    InvalidField,
    UnknownField,
    /// Older objects use up the expressions.
    Budget,
    MissingSecret,
    MissingPolicy,
    /// An older GRPCRoute deactivates the routes that share a host with it.
    Conflict,
    /// Younger objects use up the expressions, and the controller reads all in another order.
    Restart,
}

fn pick<T: Clone>(random: &mut Rng, values: &[T]) -> T {
    values[random.usize(..values.len())].clone()
}

fn route(random: &mut Rng, source: Source, index: usize) -> Value {
    let is_guarded = index == 0 || random.u8(..3) == 0;
    let choices = if source == Source::Resources {
        MATCHES.len()
    } else {
        MATCHES.len() - 2
    };
    let (path_type, path) = pick(random, &MATCHES[..choices]);
    let mut condition = json!({"path": {"type": path_type, "value": path}});
    match random.u8(..6) {
        0 => condition["method"] = "POST".into(),
        1 => {
            condition["headers"] =
                json!([{"name": "x-a", "type": "RegularExpression", "value": "[0-9]"}])
        }
        _ => {}
    }
    let host = pick(random, &[HOSTS[0], HOSTS[0], "*.shop.test", ""]);
    let hostnames = Vec::from_iter((!host.is_empty()).then_some(host));
    let name = format!("r{index}");
    let age = 1_000 + random.usize(..3);
    let mut rule = json!({"matches": [condition]});
    match source {
        Source::Resources => {
            let (policies, service) = match is_guarded {
                true => pick(random, &[(&["login"][..], "web"), (&[], "admin")]),
                false => (&[][..], "web"),
            };
            rule["backendRefs"] = json!([{"name": service}]);
            json!({"kind": "Route", "name": name,
                "spec": {"hostnames": hostnames, "policies": policies, "rules": [rule]}})
        }
        Source::Gateway => {
            let filter = json!({"type": "ExtensionRef",
                "extensionRef": {"group": "raftgate.internal", "kind": "Policy", "name": "login"}});
            rule["filters"] = Vec::from_iter(is_guarded.then_some(filter)).into();
            rule["backendRefs"] = json!([{"name": "web", "port": 80}]);
            let mut parent = json!({"name": "edge"});
            if random.bool() {
                parent["sectionName"] = pick(random, &["admin-443", "any-443", "admin-80"]).into();
            }
            object(
                "HTTPRoute",
                &name,
                age,
                json!({"parentRefs": [parent], "hostnames": hostnames, "rules": [rule]}),
            )
        }
        Source::Ingress => {
            let is_expression = path_type == "RegularExpression";
            let path_type = if is_expression {
                "ImplementationSpecific"
            } else {
                path_type.trim_start_matches("Path")
            };
            let path = json!({"path": path, "pathType": path_type,
                "backend": {"service": {"name": "web", "port": {"number": 80}}}});
            let mut ingress = object(
                "Ingress",
                &name,
                age,
                json!({"ingressClassName": "x", "rules": [{"host": host, "http": {"paths": [path]}}]}),
            );
            annotate(&mut ingress, "use-regex", &is_expression.to_string());
            if is_guarded {
                annotate(&mut ingress, "auth-type", "basic");
                annotate(&mut ingress, "auth-secret", "users");
            }
            ingress
        }
    }
}

fn annotate(ingress: &mut Value, name: &str, value: &str) {
    ingress["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] =
        value.into();
}

fn configuration(random: &mut Rng, source: Source) -> Vec<Value> {
    let mut all = basics();
    match source {
        Source::Resources => all.extend([
            json!({"kind": "Service", "name": "web", "spec": {}}),
            json!({"kind": "Service", "name": "admin", "spec": {"policies": ["login"]}}),
            json!({"kind": "Policy", "name": "office",
                "spec": {"listeners": ["admin"], "authentication": {"apiKey": {}}}}),
            json!({"kind": "Listener", "name": "plain", "spec": {"port": 80}}),
            json!({"kind": "Listener", "name": "any", "spec": {"port": 443, "protocol": "HTTPS"}}),
            json!({"kind": "Listener", "name": "admin",
                "spec": {"port": 443, "protocol": "HTTPS", "hostname": HOSTS[0]}}),
        ]),
        Source::Gateway => {
            let listeners = iproduct!([80, 443], ["any", "admin"]).map(|(port, name)| {
                let mut listener = json!({"name": format!("{name}-{port}"), "port": port, "protocol":
                    "HTTP", "allowedRoutes": {"namespaces": {"from": "All"}}});
                if name == "admin" {
                    listener["hostname"] = HOSTS[0].into();
                }
                if port == 443 {
                    listener["protocol"] = "HTTPS".into();
                    listener["tls"] = json!({"certificateRefs": [{"name": if name ==
                        "admin" { "users" } else { "tls" }}]});
                }
                listener
            });
            all.push(object("Secret", "users", 0, super::world::certificate()));
            all.push(object(
                "Gateway",
                "edge",
                0,
                json!({"gatewayClassName": "ours",
                "listeners": Vec::from_iter(listeners)}),
            ));
        }
        Source::Ingress => all.push(object("Secret", "users", 0, json!({"auth": USERS}))),
    }
    all.extend((0..random.usize(2..7)).map(|index| route(random, source, index)));
    all
}

/// Returns objects in two namespaces that together need more than the whole budget.
fn fillers(source: Source, age: usize) -> impl Iterator<Item = Value> {
    (0..80).map(move |index| {
        let name = format!("{}/filler{index}", ["dev", "lab"][index % 2]);
        let host = format!("filler{index}.test");
        let matches = vec![
            json!({"path": {"type": "RegularExpression",
            "value": FILLER}});
            if index < 78 { 64 } else { 4 }
        ];
        if source == Source::Resources {
            return json!({"kind": "Route", "name": format!("filler{index}"),
                "spec": {"hostnames": [host], "rules": [{"matches": matches}]}});
        }
        if source == Source::Gateway {
            let parents = json!([{"name": "edge", "namespace": "shop"}]);
            return object(
                "HTTPRoute",
                &name,
                age,
                json!({"parentRefs": parents, "hostnames": [host],
                "rules": [{"matches": matches}]}),
            );
        }
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let paths = (0..if index < 78 { 64 } else { 4 })
            .map(|number| json!({"path": format!("/{number}+"), "backend": backend}));
        let mut ingress = object(
            "Ingress",
            &name,
            age,
            json!({"ingressClassName": "x",
            "rules": [{"host": host, "http": {"paths": Vec::from_iter(paths)}}]}),
        );
        annotate(&mut ingress, "use-regex", "true");
        ingress
    })
}

/// Returns the JSON pointers of all objects in `value`.
fn places(value: &Value, own: &str) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(fields) => fields.iter().map(|(key, it)| (key.clone(), it)).collect(),
        Value::Array(all) => all
            .iter()
            .enumerate()
            .map(|(index, it)| (index.to_string(), it))
            .collect(),
        _ => Vec::new(),
    };
    let below = children
        .into_iter()
        .flat_map(|(key, it)| places(it, &format!("{own}/{key}")));
    below
        .chain(value.is_object().then(|| own.to_owned()))
        .collect()
}

fn break_one(random: &mut Rng, source: Source, fault: Fault, all: &mut Vec<Value>) {
    let is_of = |it: &Value, kinds: &[&str]| kinds.iter().any(|kind| it["kind"] == *kind);
    let mut kinds = vec!["Route", "HTTPRoute", "Ingress"];
    if fault == Fault::UnknownField {
        kinds.extend(["Gateway", "Listener"]);
        kinds.extend(
            ["Policy", "Service"]
                .into_iter()
                .filter(|_| source == Source::Resources),
        );
    }
    let candidates = Vec::from_iter((0..all.len()).filter(|at| is_of(&all[*at], &kinds)));
    let target = &mut all[pick(random, &candidates)];
    match (fault, source) {
        (Fault::InvalidExpression, _) => {
            for place in places(&target["spec"], "/spec") {
                let part = target.pointer_mut(&place).unwrap();
                let name = if source == Source::Ingress {
                    "path"
                } else {
                    "value"
                };
                if part["type"] == "RegularExpression"
                    || part["pathType"] == "ImplementationSpecific"
                {
                    part[name] = format!("{}(?!never)", part[name].as_str().unwrap()).into();
                }
            }
        }
        (Fault::InvalidField, Source::Ingress) => match random.u8(..3) {
            0 => annotate(target, "whitelist-source-range", "office"),
            1 => target["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "Glob".into(),
            _ => target["spec"]["rules"][0]["http"] = 1.into(),
        },
        (Fault::InvalidField, _) => {
            let rule = &mut target["spec"]["rules"][0];
            match random.u8(..5) {
                0 => rule["timeouts"] = json!({"request": "soon"}),
                1 => rule["matches"][0]["path"]["type"] = "Glob".into(),
                2 => rule["matches"][0]["method"] = "ASK".into(),
                3 => rule["matches"] = 1.into(),
                _ => rule["filters"] = json!([{"type": "ExternalAuth"}]),
            }
        }
        (Fault::UnknownField, _) => {
            let place = pick(random, &places(&target["spec"], "/spec"));
            target.pointer_mut(&place).unwrap()["later"] = true.into();
        }
        (Fault::Budget, _) => all.extend(fillers(source, 0)),
        (Fault::MissingSecret, Source::Resources) => {
            let login = all.iter_mut().find(|it| it["name"] == "login").unwrap();
            let secret = json!({"sealed": "AAAA", "keyId": "other", "secretDigest": "d"});
            login["spec"] = json!({"authentication": {"jwt": [{"issuer": "https://id.test", "secret": secret}]}});
        }
        (Fault::Conflict, _) => {
            let hostnames = target["spec"]["hostnames"].as_array_mut().unwrap();
            hostnames.extend(hostnames.first().map(|_| "calls.test".into()));
            let spec =
                json!({"hostnames": ["calls.test"], "rules": [{"backendRefs": [{"name": "web"}]}]});
            all.insert(
                0,
                json!({"kind": "GRPCRoute", "name": "calls", "spec": spec}),
            );
        }
        (Fault::MissingSecret, _) => all.retain(|it| it["metadata"]["name"] != "users"),
        (Fault::MissingPolicy, _) => all.retain(|it| it["name"] != "login"),
        (Fault::Restart, _) => random.shuffle(all),
    }
}

/// Reads `all` one at a time, or all together as after a restart.
fn world_of(all: &[Value], is_gradual: bool) -> World {
    let mut world = World::new(&settings_for(all));
    for document in all {
        world.put(document);
        if is_gradual {
            world.settle();
        }
    }
    world.settle();
    world
}

fn check(source: Source, fault: Fault, count: u64) {
    // This keeps the filler compiled.
    let _filler = Pattern::new(FILLER).unwrap();
    let requests = iproduct!(
        ["GET", "POST"],
        ["http", "https"],
        HOSTS,
        PATHS,
        ["", " x-a:1"]
    );
    let requests = Vec::from_iter(requests.map(|(method, scheme, host, path, header)| {
        format!("{method} {scheme}://{host}{path}{header}")
    }));
    let mut guarded = 0;
    for seed in raftgate_testing::seeds("RAFTGATE_GUARD_SEEDS", count) {
        let mut random = Rng::with_seed(seed);
        let mut all = configuration(&mut random, source);
        let is_restart = fault == Fault::Restart;
        all.extend(fillers(source, 2_000).filter(|_| is_restart));
        let before = world_of(&all, is_restart);
        break_one(&mut random, source, fault, &mut all);
        let after = world_of(&all, false);
        for request in &requests {
            let [old, new] = [&before, &after].map(|it| it.send(request));
            guarded += usize::from(old == "guarded");
            let is_lost = !old.starts_with("to ") && new.starts_with("to ");
            assert!(
                !(is_lost || (is_restart && old != new)),
                "{source:?}, {fault:?}: {request} was {old}, and is {new}; replay with \
                 RAFTGATE_GUARD_SEEDS={seed}..{}\n{:#}",
                seed + 1,
                Value::from_iter(
                    all.iter()
                        .filter(|it| !it["spec"]["rules"].is_null()
                            && !it.to_string().contains("filler"))
                        .map(Value::to_string)
                ),
            );
        }
    }
    assert!(guarded > 0, "{source:?}, {fault:?}: no request was guarded");
}

const SOURCES: [Source; 3] = [Source::Resources, Source::Gateway, Source::Ingress];

#[test]
fn an_invalid_expression_opens_nothing() {
    SOURCES
        .into_iter()
        .for_each(|it| check(it, Fault::InvalidExpression, 40));
}

#[test]
fn an_invalid_field_opens_nothing() {
    SOURCES
        .into_iter()
        .for_each(|it| check(it, Fault::InvalidField, 40));
}

#[test]
fn an_unknown_field_opens_nothing() {
    SOURCES
        .into_iter()
        .for_each(|it| check(it, Fault::UnknownField, 60));
}

#[test]
fn a_missing_secret_or_policy_opens_nothing() {
    check(Source::Resources, Fault::MissingSecret, 20);
    check(Source::Gateway, Fault::MissingSecret, 20);
    check(Source::Ingress, Fault::MissingSecret, 20);
    check(Source::Gateway, Fault::MissingPolicy, 20);
    check(Source::Resources, Fault::MissingPolicy, 20);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn an_exhausted_budget_opens_nothing() {
    check(Source::Resources, Fault::Budget, 2);

    check(Source::Ingress, Fault::Budget, 2);
}

#[test]
fn a_lost_conflict_opens_nothing() {
    check(Source::Resources, Fault::Conflict, 60);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_restart_changes_no_response() {
    check(Source::Gateway, Fault::Restart, 3);
    check(Source::Ingress, Fault::Restart, 1);
}

#[test]
fn one_namespace_cannot_take_all_expressions() {
    let _filler = Pattern::new(FILLER).unwrap();
    let mut all = configuration(&mut Rng::with_seed(0), Source::Gateway);
    all.retain(|it| it["kind"] != "HTTPRoute");
    for mut filler in fillers(Source::Gateway, 0) {
        filler["metadata"]["namespace"] = "dev".into();
        all.push(filler);
    }
    let rule = json!({"matches": [{"path": {"type": "RegularExpression", "value": "/[a-z]+"}}],
        "backendRefs": [{"name": "web", "port": 80}]});
    all.push(object(
        "HTTPRoute",
        "young",
        9,
        json!({"parentRefs": [{"name": "edge"}], "rules": [rule]}),
    ));
    let world = world_of(&all, false);
    assert_eq!(world.send("GET http://other.test/admin"), "to web");
    assert!(
        world
            .translation
            .problems()
            .any(|it| it.contains("dev/filler") && it.contains("no room"))
    );
}

#[test]
fn an_exhausted_budget_opens_no_route_of_a_gateway() {
    check(Source::Gateway, Fault::Budget, 4);
}
