//! Runs the cases in `cases/*.yaml`. Each YAML document is one case, and has these steps:
//!
//! | step | meaning |
//! |---|---|
//! | `Ingress NAME: {…}` | Adds or replaces an Ingress, one second after the previous one. See [`ingress`]. |
//! | `Service NAME: SPEC`, `Secret NAME: ENTRIES` | Adds or replaces an object in the namespace `shop`. `PEM` stands for a certificate. |
//! | `object: {…}` | Adds or replaces an object as it is written. |
//! | `settings: {…}` | Changes the controller's settings. |
//! | `room: N` | Limits the regular expressions of each Ingress on each host. |
//! | `SUBJECT == TEXT` | Checks that a subject is exactly the text. An empty subject is `none`. |
//! | `SUBJECT => TEXT` | Checks that it contains the text. `none` and a request's result are always exact. |
//! | `has => TEXT`, `lacks => TEXT` | Searches the JSON of all resources, without its quotes. |
//!
//! | subject | text |
//! |---|---|
//! | `REQUEST` | The result of a request. See [`World::send`]. |
//! | `event NAME` | The controller's findings for an Ingress. |
//! | `resources KIND` | The names of the resources. |
//! | `resource KIND NAME POINTER` | The JSON of a resource without `managedBy`, or `absent`. The pointer is optional. |
//! | `certificates` | The Secret that each host has selected. |
//! | `check NAME` | The findings of `ingress check` for an object. |
//! | `skipped`, `missing` | The other parts of that report. |

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use itertools::Itertools as _;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::world::{World, ingress, report};
use crate::Finding;

/// A certificate for `shop.test` and `*.shop.test`, which is also a CA. It is valid for 100 years.
const PEM: &str = "-----BEGIN CERTIFICATE-----
MIIBoTCCAUigAwIBAgIUc1fjN+/aPTzBP0oiqzLxFNjFh20wCgYIKoZIzj0EAwIw
FDESMBAGA1UEAwwJc2hvcC50ZXN0MCAXDTI2MTIyOTE2NTAyN1oYDzIxMjYxMjA1
MTY1MDI3WjAUMRIwEAYDVQQDDAlzaG9wLnRlc3QwWTATBgcqhkjOPQIBBggqhkjO
PQMBBwNCAARN3fBuKIKj6k72hoTsXkvhQd/MMG4UBNMb6woAEDbtYhYbfTiDXknC
ySOg8SoQm490bmLHSxQJ2y5EdG+hBPVSo3YwdDAdBgNVHQ4EFgQUmt1nnqnH8RGu
pudynWckJlIOW2owHwYDVR0jBBgwFoAUmt1nnqnH8RGupudynWckJlIOW2owDwYD
VR0TAQH/BAUwAwEB/zAhBgNVHREEGjAYgglzaG9wLnRlc3SCCyouc2hvcC50ZXN0
MAoGCCqGSM49BAMCA0cAMEQCIFgjZd8hQjjwYnSgp69ieQL2WhCcDWvEcRKNujxJ
lLfYAiBuScsaJOE4Va9gTe1Clnfjz+qHvlAtrZwM+bttKpj/Ug==
-----END CERTIFICATE-----
";

/// The state of one document.
struct Case {
    objects: Vec<Value>,
    settings: Value,
    room: usize,
    /// The translation, if no step has changed its inputs.
    world: Option<World>,
}

fn flat(value: &Value) -> String {
    let text = value.to_string().replace(&PEM.replace('\n', "\\n"), "PEM");
    text.replace('"', "")
}

fn findings(all: &BTreeSet<Finding>) -> String {
    let texts = all
        .iter()
        .map(|finding| format!("{:?} {}", finding.verdict, finding.message));
    texts.format("; ").to_string()
}

fn resource(world: &World, kind: &str, name: &str, pointer: &str) -> String {
    let mut all = world.resources.iter();
    let found = all.find(|(key, _)| key.kind.to_string() == kind && key.name.as_str() == name);
    let found = found.and_then(|(_, spec)| {
        let mut spec = spec.clone();
        spec.as_object_mut()?.remove("managedBy")?;
        spec.pointer(pointer).map(flat)
    });
    found.unwrap_or("absent".to_owned())
}

impl Case {
    fn change(&mut self, key: &str, value: &Value) {
        self.world = None;
        let object = match key.split_once(' ').unwrap_or((key, "")) {
            ("room", _) => return self.room = usize::deserialize(value).unwrap(),
            ("settings", _) => return self.settings.clone_from(value),
            ("object", _) => value.clone(),
            ("Ingress", name) => ingress(name, self.objects.len(), value),
            (kind, name) => {
                let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
                let text = value
                    .to_string()
                    .replace(r#""PEM""#, &json!(PEM).to_string());
                let value: Value = serde_json::from_str(&text).unwrap();
                json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}, "spec": value,
                    "stringData": value})
            }
        };
        let identity = |object: &Value| {
            json!([
                object["kind"],
                object["metadata"]["namespace"],
                object["metadata"]["name"]
            ])
        };
        self.objects
            .retain(|other| identity(other) != identity(&object));
        self.objects.push(object);
    }

    /// Returns the text of a subject.
    fn describe(&mut self, subject: &str) -> String {
        let report = || report(&self.objects, &self.settings);
        let words = Vec::from_iter(subject.split(' '));
        match words[..] {
            ["check", name] => {
                let mut all = report().findings.into_iter();
                findings(&all.find(|(key, _)| key[2] == name).unwrap().1)
            }
            ["skipped"] => {
                let all = report().skipped.into_iter();
                all.map(|(key, reason)| format!("{} ({reason})", key.join("/")))
                    .join(", ")
            }
            ["missing"] => report().missing.join(", "),
            _ => self.describe_translation(&words),
        }
    }

    fn describe_translation(&mut self, subject: &[&str]) -> String {
        let translate = || World::new(&self.objects, &self.settings, self.room);
        let world = self.world.get_or_insert_with(translate);
        match *subject {
            ["event", name] => findings(&world.findings[name]),
            ["has" | "lacks"] => world.resources.values().map(flat).join("\n"),
            ["resource", kind, name] => resource(world, kind, name, ""),
            ["resource", kind, name, pointer] => resource(world, kind, name, pointer),
            ["resources", kind] => {
                let keys = world
                    .resources
                    .keys()
                    .filter(|key| key.kind.to_string() == kind);
                keys.map(|key| &key.name).join(" ")
            }
            ["certificates"] => world.certificates.join(" "),
            _ => world.send(&subject.join(" ")),
        }
    }

    /// Returns the actual text, unless it is the expected one.
    fn failure(&mut self, line: &str) -> Option<String> {
        let exact = line.split_once(" == ");
        let (subject, expected) = exact.or(line.split_once(" => ")).unwrap();
        let found = Some(self.describe(subject)).filter(|found| !found.is_empty());
        let found = found.unwrap_or("none".to_owned());
        let is_request = subject.starts_with('/') || subject.starts_with("http");
        let is_met = match exact.is_some() || is_request || expected == "none" {
            true => found == expected,
            false => found.contains(expected) != (subject == "lacks"),
        };
        (!is_met).then_some(found)
    }
}

/// Runs a document, and returns its failures.
fn run(steps: &[Value]) -> Vec<String> {
    assert!(steps.last().unwrap().is_string(), "it ends without a check");
    let mut case = Case {
        objects: Vec::new(),
        settings: json!({}),
        room: usize::MAX,
        world: None,
    };
    let mut failures = Vec::new();
    for step in steps {
        match step.as_str() {
            Some(line) => {
                let failure = case.failure(line);
                failures.extend(failure.map(|found| format!("{line}\n    found {found}")));
            }
            None => {
                let (key, value) = step.as_object().unwrap().iter().exactly_one().ok().unwrap();
                case.change(key, value);
            }
        }
    }
    failures
}

#[test]
fn all_cases_have_their_results() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests/cases");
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
