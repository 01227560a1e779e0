//! Runs the files in `cases`. Each document of a file is a list of steps for a new cluster.
//!
//! | step | meaning |
//! |---|---|
//! | `{settings: FIELDS}` | as the first step, sets fields of the `Discovery` |
//! | `{level: N}` | sets the feature level. Unless this is the first step, it starts at the highest |
//! | `{KIND NAME: SPEC}` | stores an object, by default in `shop`. It is younger than those before it. Other keys are `metadata` |
//! | `{resource: {kind, name, spec}}` | stores a resource of raftgate |
//! | `{defaults: DOCUMENT}` | sets the API server's OpenAPI document |
//! | `delete KIND NAME` | deletes an object |
//! | `GET URL HEADER:VALUE => RESULT` | checks a [request](World::send) |
//! | `report KIND NAME => TEXT` | checks that the facts for an object's status contain a text, or lack it after `no` |
//! | `resource KIND NAME => TEXT`, `problems => TEXT` | does the same for a resource, or for the controller's problems |
//!
//! The class `ours`, the Services `web` and `admin`, the Secret `tls`, the ConfigMap `ca` and the
//! policy `login` always exist.

use std::collections::BTreeMap;
use std::fs;

use itertools::Itertools as _;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::world::{World, certificate, object, settings_for};
use crate::model::CommandBody;
use crate::model::limits::FEATURE_LEVEL_MAX;
use crate::server::{Defaults, Event, Id, Object, ObjectKind};

/// Returns the objects and resources that every case has.
pub(super) fn basics() -> Vec<Value> {
    let ports = json!({"ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
    vec![
        json!({"kind": "Policy", "name": "login", "spec": {"authentication": {"apiKey": {}}, "offeredTo": ["*"]}}),
        object(
            "GatewayClass",
            "ours",
            0,
            json!({"controllerName": "test/ours"}),
        ),
        object("Service", "web", 0, ports.clone()),
        object("Service", "admin", 0, ports),
        object("Secret", "tls", 0, certificate()),
        object("ConfigMap", "ca", 0, certificate()),
    ]
}

fn id_of(subject: &str) -> Id {
    let (kind, name) = subject.split_once(' ').unwrap();
    Object::of(&object(kind, name, 0, json!({}))).id
}

fn report(world: &World, id: &Id) -> String {
    let translation = &world.translation;
    match id.kind {
        ObjectKind::Gateway | ObjectKind::ListenerSet => {
            format!("{:?}", translation.gateways.parents.get(id))
        }
        ObjectKind::GatewayClass => format!("{:?}", translation.gateways.classes.get(id)),
        ObjectKind::Service => json!(translation.gateways.infrastructure.get(id)).to_string(),
        ObjectKind::BackendTLSPolicy => format!("{:?}", translation.policy(id)),
        ObjectKind::Ingress => format!("{:?}", translation.ingresses.findings(id)),
        _ => format!(
            "{:?}",
            translation
                .routes
                .get(id)
                .map(|it| (&it.parents, &it.resolved, &it.partial))
        ),
    }
}

/// Runs a step that is written as a line, and returns its failure.
fn run_line(world: &mut World, line: &str) -> Option<String> {
    if let Some(subject) = line.strip_prefix("delete ") {
        world.note(Event::Deleted(id_of(subject)));
        return None;
    }
    world.settle();
    let (question, expected) = line.split_once(" => ").unwrap();
    let found = match question.split_once(' ').unwrap_or((question, "")) {
        ("report", subject) => report(world, &id_of(subject)),
        ("problems", _) => world.translation.problems().join("; "),
        ("resource", subject) => {
            let spec = world
                .written
                .iter()
                .find(|(key, _)| format!("{} {}", key.kind, key.name) == subject);
            spec.map_or("absent".into(), |(_, it)| {
                String::from_utf8_lossy(it).replace('"', "")
            })
        }
        _ => return Some(world.send(question)).filter(|it| it != expected),
    };
    let is_met = expected
        .strip_prefix("no ")
        .map_or(found.contains(expected), |it| !found.contains(it));
    (!is_met).then_some(found)
}

fn run(steps: &[Value]) -> Vec<String> {
    let level = u32::deserialize(&steps[0]["level"]).unwrap_or(FEATURE_LEVEL_MAX);
    let mut world = World::at_level(
        steps[0].get("settings").unwrap_or(&settings_for(steps)),
        level,
    );
    basics().iter().for_each(|it| world.put(it));
    let mut ages = BTreeMap::new();
    let mut failures = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        if let Some(line) = step.as_str() {
            failures.extend(
                run_line(&mut world, line).map(|found| format!("{line}\n    found {found}")),
            );
        } else if let Ok(level) = u32::deserialize(&step["level"]) {
            world.commit(CommandBody::RaiseFeatureLevel(level));
        } else if let Some(resource) = step.get("resource") {
            world.put(resource);
        } else if let Some(document) = step.get("defaults") {
            let mut defaults = Defaults::default();
            defaults.add_document(document);
            world.translation.set_defaults(defaults);
        } else if step.get("settings").is_none() {
            let (subject, metadata): (Vec<_>, Vec<_>) = step
                .as_object()
                .unwrap()
                .iter()
                .partition(|(key, _)| key.contains(' '));
            let (subject, spec) = subject[0];
            let (kind, name) = subject.split_once(' ').unwrap();
            let mut document = object(
                kind,
                name,
                *ages.entry(subject).or_insert(index + 1),
                spec.clone(),
            );
            for (key, value) in metadata {
                document["metadata"][key] = value.clone();
            }
            world.put(&document);
        }
    }
    failures
}

#[test]
fn all_cases_have_their_results() {
    let folder = raftgate_testing::in_repository("src/kubernetes/src/translation/tests/cases");
    let mut failures = Vec::new();
    let mut count = 0;
    for path in fs::read_dir(folder)
        .unwrap()
        .map(|it| it.unwrap().path())
        .sorted()
    {
        let text = fs::read_to_string(&path).unwrap();
        for (index, document) in serde_norway::Deserializer::from_str(&text).enumerate() {
            let steps =
                Vec::<Value>::deserialize(document).unwrap_or_else(|it| panic!("{path:?}: {it}"));
            let name = path.file_name().unwrap().display();
            failures.extend(
                run(&steps)
                    .iter()
                    .map(|it| format!("{name}, case {}: {it}", index + 1)),
            );
            count += 1;
        }
    }
    assert!(count > 0 && failures.is_empty(), "{}", failures.join("\n"));
}
