//! Runs the cases in `cases/*.yaml`. Each YAML document is one case, and has these steps:
//!
//! | step | meaning |
//! |---|---|
//! | `Ingress NAME: {…}` | Adds an Ingress, one second after the previous one. See [`ingress`]. |
//! | `Service NAME: SPEC`, `Secret NAME: ENTRIES` | Adds an object to the namespace `shop`. |
//! | `settings: {…}`, `level: N` | Changes the controller's settings, or the feature level. |
//! | `REQUEST => RESULT` | Checks a request. See [`World::send`]. |
//! | `event NAME => TEXT` | Checks that the controller's findings contain the text, or are `none`. |
//! | `has => TEXT`, `lacks => TEXT` | Searches the JSON of all resources, without its quotes. |

use itertools::Itertools as _;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::world::{World, ingress};
use crate::model::limits::FEATURE_LEVEL_MAX;

fn run(file: &str) {
    let mut failures = Vec::new();
    for (number, document) in serde_norway::Deserializer::from_str(file).enumerate() {
        let (mut objects, mut settings, mut level) = (Vec::new(), json!({}), FEATURE_LEVEL_MAX);
        let steps = Vec::<Value>::deserialize(document).unwrap();
        assert!(
            steps.last().unwrap().is_string(),
            "case {number} ends without a check"
        );
        for step in steps {
            let Some((name, value)) = step.as_object().and_then(|it| it.iter().next()) else {
                let (subject, expected) = step.as_str().unwrap().split_once(" => ").unwrap();
                let found = failure(&World::new(&objects, &settings, level), subject, expected);
                failures.extend(found.map(|it| format!("case {number}: {step}, but found {it}")));
                continue;
            };
            match name.split_once(' ') {
                Some(("Ingress", name)) => objects.push(ingress(name, objects.len(), value)),
                Some((kind, name)) => {
                    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
                    objects.push(json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}, "spec": value, "stringData": value}));
                }
                None if name == "level" => level = u32::deserialize(value).unwrap(),
                None => settings = value.clone(),
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Returns the actual result, unless it is the expected one.
fn failure(world: &World, subject: &str, expected: &str) -> Option<String> {
    let resources = || world.resources.values().join("\n").replace('"', "");
    match subject.split_once(' ').unwrap_or((subject, "")) {
        ("event", name) => {
            let all = world.findings[name]
                .iter()
                .map(|it| format!("{:?} {}", it.verdict, it.message))
                .join("; ");
            Some(all).filter(|it| {
                if expected == "none" {
                    !it.is_empty()
                } else {
                    !it.contains(expected)
                }
            })
        }
        ("has", _) => Some(resources()).filter(|it| !it.contains(expected)),
        ("lacks", _) => Some(resources()).filter(|it| it.contains(expected)),
        _ => Some(world.send(subject)).filter(|it| it != expected),
    }
}

#[test]
fn paths_are_matched_as_in_ingress_nginx() {
    run(include_str!("cases/paths.yaml"));
}

#[test]
fn every_host_has_a_root() {
    run(include_str!("cases/roots.yaml"));
}

#[test]
fn redirects_have_the_targets_of_ingress_nginx() {
    run(include_str!("cases/redirects.yaml"));
}

#[test]
fn backends_canaries_and_headers_follow_ingress_nginx() {
    run(include_str!("cases/backends.yaml"));
}

#[test]
fn logins_work_or_refuse() {
    run(include_str!("cases/logins.yaml"));
}
