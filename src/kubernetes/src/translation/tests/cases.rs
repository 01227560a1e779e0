//! Runs the files in `cases`. Each document of a file is a list of steps for a new cluster.
//!
//! | step | meaning |
//! |---|---|
//! | `{settings: FIELDS}` | as the first step, sets fields of the `Discovery` |
//! | `{restart: FIELDS}`, `{release: POLICY}` | replaces those fields, or deletes the resource of a guard that cannot be read |
//! | `{level: N}` | sets the feature level. Unless this is the first step, it starts at the highest |
//! | `{KIND NAME: SPEC}` | stores an object, by default in `shop`. It is younger than those before it. Other keys are `status`, or fields of `metadata` |
//! | `{patch KIND NAME: PATCH}`, `delete KIND NAME` | changes or deletes an object |
//! | `{resource: {kind, name, spec}}` | stores a resource of raftgate |
//! | `{defaults: DOCUMENT}` | sets the API server's OpenAPI document |
//! | `{proxies: {obstacle, failures}}` | stops the proxies at their revision, or makes listeners fail |
//! | `forbid KIND NAME` | makes the writes of an object fail |
//! | `wait SECONDS` | advances the controller's clock |
//! | `SUBJECT == TEXT` | checks that a subject is exactly the text |
//! | `SUBJECT => TEXT` | checks that it contains the text, or lacks it after `no`. A request's result is always exact |
//!
//! | subject | text |
//! |---|---|
//! | `GET URL HEADER:VALUE` | the result of a [request](World::send) |
//! | `status KIND NAME` | the [conditions](text::status) that the controller has written |
//! | `status KIND NAME LISTENER` | the conditions and `attachedRoutes` of a listener |
//! | `object KIND NAME POINTER` | the [JSON](text::flat) of an object in the API server. The pointer is optional |
//! | `resource KIND NAME POINTER` | the same for a resource. It has `managedBy` only if the pointer names that |
//! | `resources KIND` | the names of the controller's resources |
//! | `endpoints NAMESPACE/NAME:PORT`, `pods` | the instances of a Service, or the ready proxies |
//! | `writes` | the objects that the controller has written since the last such check |
//! | `report KIND NAME`, `problems` | the facts for an object's status, or the controller's problems |
//!
//! The class `ours`, the Services `web` and `admin`, the Secret `tls`, the ConfigMap `ca` and the
//! policy `login` always exist. In a spec, `PEM` and `KEY` stand for the entries of that Secret.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_model::CommandBody;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::spec::KubernetesSpec;
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

use super::cluster::Cluster;
use super::text;
use super::world::{World, certificate, discovery, object, settings_for};
use crate::endpoints;
use crate::server::{Defaults, Id, Object, ObjectKind};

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

fn id_of(kind: &str, name: &str) -> Id {
    match kind {
        "Event" => Id::new(ObjectKind::Event, "shop", name),
        _ => Object::of(&object(kind, name, 0, json!({}))).id,
    }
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

fn problems(world: &World) -> String {
    let ingresses = &world.translation.ingresses;
    let failures = ingresses
        .failures
        .iter()
        .map(|(id, problem)| format!("{id} {problem}"));
    let refused = ingresses
        .refused
        .iter()
        .map(|id| format!("{id} is refused"));
    let all = world.translation.problems().chain(failures).chain(refused);
    all.format("; ").to_string()
}

fn resource(world: &World, kind: &str, name: &str, pointer: &str) -> String {
    let mut all = world.written.iter();
    let found = all.find(|(key, _)| key.kind.to_string() == kind && key.name.as_str() == name);
    let mut spec: Value = found.map_or(Value::Null, |(_, spec)| {
        serde_json::from_slice(spec).unwrap()
    });
    if let Some(fields) = spec.as_object_mut().filter(|_| pointer.is_empty()) {
        fields.remove("managedBy");
    }
    text::flat(&spec, pointer)
}

/// The state of one document.
struct Case {
    cluster: Cluster,
    discovery: KubernetesSpec,
    /// The age of each object, by its kind and name.
    ages: BTreeMap<String, usize>,
}

impl Case {
    fn new(steps: &[Value]) -> Case {
        let level = u32::deserialize(&steps[0]["level"]).unwrap_or(FEATURE_LEVEL_MAX);
        let default = settings_for(steps);
        let settings = steps[0].get("settings").unwrap_or(&default);
        let mut cluster = Cluster::new(World::at_level(settings, level));
        for document in basics() {
            match document.get("metadata") {
                Some(_) => cluster.put(document),
                None => cluster.world.put(&document),
            }
        }
        Case {
            cluster,
            discovery: discovery(settings),
            ages: BTreeMap::new(),
        }
    }

    /// Returns the text of a subject.
    fn describe(&mut self, subject: &str) -> String {
        self.cluster.settle();
        let Cluster {
            world,
            writer,
            objects,
            writes,
            ..
        } = &mut self.cluster;
        let stored = |kind, name| objects.get(&id_of(kind, name)).unwrap_or(&Value::Null);
        let found = match Vec::from_iter(subject.split(' '))[..] {
            ["status", kind, name] => text::status(&objects[&id_of(kind, name)]["status"]),
            ["status", kind, name, listener] => {
                text::listener(&stored(kind, name)["status"], listener)
            }
            ["object", kind, name] => text::flat(stored(kind, name), ""),
            ["object", kind, name, pointer] => text::flat(stored(kind, name), pointer),
            ["resource", kind, name] => resource(world, kind, name, ""),
            ["resource", kind, name, pointer] => resource(world, kind, name, pointer),
            ["resources", kind] => {
                let keys = world
                    .written
                    .keys()
                    .filter(|key| key.kind.to_string() == kind);
                keys.map(|key| &key.name).join(" ")
            }
            ["endpoints", name] => endpoints::tests::describe(&world.store, name, &self.discovery),
            ["pods"] => writer.ready_pods(&world.store).replace(['"', ' '], ""),
            ["writes"] => writes.drain(..).sorted().dedup().join(", "),
            ["report", kind, name] => report(world, &id_of(kind, name)),
            ["problems"] => problems(world),
            _ => world.send(subject),
        };
        if found.is_empty() {
            "none".to_owned()
        } else {
            found
        }
    }

    /// Runs a step that is written as a line. Returns the actual text if a check fails.
    fn run_line(&mut self, line: &str) -> Option<String> {
        if let Some((subject, expected)) = line.split_once(" == ") {
            return Some(self.describe(subject)).filter(|found| found != expected);
        }
        if let Some((subject, expected)) = line.split_once(" => ") {
            let is_request = subject.starts_with(char::is_uppercase);
            return Some(self.describe(subject)).filter(|found| {
                match expected.strip_prefix("no ") {
                    _ if is_request => found != expected,
                    Some(unwanted) => found.contains(unwanted),
                    None => !found.contains(expected),
                }
            });
        }
        let cluster = &mut self.cluster;
        match Vec::from_iter(line.split(' '))[..] {
            ["delete", kind, name] => cluster.delete(&id_of(kind, name)),
            ["forbid", kind, name] => drop(
                cluster
                    .writer
                    .errors
                    .insert(id_of(kind, name), "403".into()),
            ),
            ["wait", seconds] => {
                cluster.settle();
                cluster.writer.now += Duration::from_secs(seconds.parse().unwrap());
            }
            _ => panic!("{line:?} is not a step"),
        }
        None
    }

    /// Runs a step that is written as a map.
    fn run_map(&mut self, step: &Map<String, Value>, age: usize) {
        let (key, value) = step
            .iter()
            .max_by_key(|(key, _)| key.contains(' '))
            .unwrap();
        let Cluster {
            world,
            writer,
            objects,
            ..
        } = &mut self.cluster;
        match Vec::from_iter(key.split(' '))[..] {
            ["settings"] => {}
            ["restart"] => world.restart(
                value,
                objects.values().filter(|object| object["kind"] != "Event"),
            ),
            ["release"] => world.release(value.as_str().unwrap()),
            ["level"] => world.commit(CommandBody::RaiseFeatureLevel(
                u32::deserialize(value).unwrap(),
            )),
            ["resource"] => world.put(value),
            ["defaults"] => {
                let mut defaults = Defaults::default();
                defaults.add_document(value);
                world.translation.set_defaults(defaults);
            }
            ["proxies"] => writer.set_proxies(
                value["obstacle"].as_str().map(str::to_owned),
                BTreeMap::deserialize(&value["failures"]).unwrap_or_default(),
            ),
            ["patch", kind, name] => self.cluster.patch(&id_of(kind, name), value),
            [kind, name] => {
                let age = *self.ages.entry(key.clone()).or_insert(age);
                let mut document = object(kind, name, age, with_certificate(value));
                for (field, value) in step.iter().filter(|(field, _)| *field != key) {
                    match field.as_str() {
                        "status" => document[field] = value.clone(),
                        _ => document["metadata"][field] = value.clone(),
                    }
                }
                self.cluster.put(document);
            }
            _ => panic!("{key:?} is not a step"),
        }
    }
}

/// Replaces the values `PEM` and `KEY`.
fn with_certificate(spec: &Value) -> Value {
    let entries = certificate();
    let text = spec
        .to_string()
        .replace(r#""PEM""#, &entries["tls.crt"].to_string());
    serde_json::from_str(&text.replace(r#""KEY""#, &entries["tls.key"].to_string())).unwrap()
}

/// Runs a document, and returns its failures.
fn run(steps: &[Value]) -> Vec<String> {
    let mut case = Case::new(steps);
    let mut failures = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        match step.as_str() {
            Some(line) => {
                let failure = case.run_line(line);
                failures.extend(failure.map(|found| format!("{line}\n    found {found}")));
            }
            None => case.run_map(step.as_object().unwrap(), index + 1),
        }
    }
    failures
}

#[test]
fn all_cases_have_their_results() {
    let folder = raftgate_testing::in_repository("src/kubernetes/src/translation/tests/cases");
    let paths = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut failures = Vec::new();
    let mut count = 0;
    for path in paths.sorted() {
        let text = fs::read_to_string(&path).unwrap();
        for (index, document) in serde_norway::Deserializer::from_str(&text).enumerate() {
            let place = format!(
                "{}, case {}",
                path.file_name().unwrap().display(),
                index + 1
            );
            let steps = Vec::<Value>::deserialize(document);
            let steps = steps.unwrap_or_else(|error| panic!("{place}: {error}"));
            let found =
                std::panic::catch_unwind(|| run(&steps)).unwrap_or(vec!["it panics".into()]);
            failures.extend(found.iter().map(|failure| format!("{place}: {failure}")));
            count += 1;
        }
    }
    assert!(count > 0 && failures.is_empty(), "{}", failures.join("\n"));
}
