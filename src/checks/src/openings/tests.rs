use std::collections::BTreeMap;
use std::sync::Arc;

use raftgate_admission::{Sealer, document};
use raftgate_identity::secrets::Keyring;
use raftgate_model::{Operation, State};
use raftgate_table::Snapshot;
use serde::Deserialize;
use serde_json::Value;

use super::*;
use crate::change::apply;
use crate::{Class, Effect, Place, Written, codes, examine};

/// A write, and the codes of its openings.
#[derive(Debug, Deserialize)]
struct Step {
    #[serde(default)]
    opens: Vec<String>,
    #[serde(flatten)]
    resources: BTreeMap<String, Value>,
}

fn own_ports() -> OwnPorts {
    let port = |node, purpose, address: &str, is_wildcard| OwnPort {
        node,
        purpose,
        address: address.to_owned(),
        is_wildcard,
    };
    OwnPorts(vec![
        port(1, "admin", "127.0.0.1:7080", false),
        port(2, "peer", "two.test:7081", true),
    ])
}

/// Applies a write whatever its findings are, and returns its openings.
fn write(state: &mut State, resources: &BTreeMap<String, Value>) -> Vec<Finding> {
    let keyring = Arc::new(Keyring::for_dry_runs());
    let table = Snapshot::with_keyring(Arc::clone(&keyring)).rebuilt(state);
    let sealer = Sealer::new(keyring, state.clone());
    let mut written = Written::default();
    let mut operations = Vec::new();
    let mut removed = Vec::new();
    for (id, spec) in resources {
        let (kind, name) = id.split_once('/').unwrap();
        let key = ResourceKey::new(kind.parse().unwrap(), Name::new(name).unwrap());
        if spec.is_null() {
            removed.push(key.clone());
            operations.push(Operation::Delete { key });
            continue;
        }
        let document =
            document(&sealer, &key, spec, "").unwrap_or_else(|errors| panic!("{spec}: {errors:?}"));
        let spec = written.add(&key, document, "");
        operations.push(Operation::Put { key, spec });
    }
    let effect = Effect {
        operations: operations.clone(),
        removed: Some(removed),
        ..Effect::default()
    };
    let place = Place {
        node: Some(Arc::default()),
        own_ports: own_ports(),
        ..Place::default()
    };
    let change = Change::new(table.into(), state.clone(), written, effect, place);
    apply(state, operations).unwrap();
    let found = examine(&change);
    let openings = found.list().filter(|one| one.code.class == Class::Opening);
    openings.collect()
}

fn cases() -> BTreeMap<String, Vec<Step>> {
    serde_norway::from_str(include_str!("cases.yaml")).unwrap()
}

#[test]
fn a_write_has_only_the_openings_that_it_causes() {
    let mut failures = Vec::new();
    for (name, steps) in cases() {
        let mut state = State::default();
        let mut monitor = Monitor::default();
        for (index, step) in steps.iter().enumerate() {
            let found = write(&mut state, &step.resources);
            let texts = Vec::from_iter(found.iter().map(Finding::text));
            let codes = Vec::from_iter(found.iter().map(|finding| finding.code.name()));
            if codes != step.opens {
                failures.push(format!("{name}, step {index}: {texts:#?}"));
            }
            let table = Arc::new(Snapshot::build(&state));
            let stored = all(&Site::new(&state, &table, &[]), &own_ports());
            let followed = monitor.follow(&Site::new(&state, &table, &[]), &own_ports());
            let is_same = followed.len() == stored.len()
                && followed.iter().all(|(_, one)| stored.contains(one));
            assert!(is_same, "{name}, step {index}: {followed:?}");
            for finding in &found {
                let is_hole = ["-hole", "-other-host"]
                    .iter()
                    .any(|end| finding.code.name().ends_with(end));
                let is_listed = stored.iter().any(|one| one.code == finding.code);
                assert!(is_hole || is_listed, "{name}, step {index}: {stored:?}");
            }
            let mut again = step.resources.clone();
            again.retain(|_, spec| !spec.is_null());
            let repeated = write(&mut state, &again);
            assert!(repeated.is_empty(), "{name}, step {index}: {repeated:?}");
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_resolved_name_counts_as_the_port_that_it_reaches() {
    let mut own = own_ports();
    assert!(!own.needs_lookup("machine:80") && !own.needs_lookup("10.0.0.1:7080"));
    let key = ResourceKey::new(Kind::Service, Name::new("a").unwrap());
    for (name, resolved, is_own) in [
        ("machine:7080", "127.0.0.1:7080", true),
        ("other:7080", "10.0.0.1:7080", false),
    ] {
        assert!(own.needs_lookup(name));
        own.add_name(name, resolved.parse().into_iter());
        let found = own.of_new_endpoint(&State::default(), &Snapshot::empty(), &key, name);
        assert_eq!(found.is_some(), is_own, "{name}");
    }
}

#[test]
fn each_opening_has_a_case_and_both_ways_out() {
    let steps = Vec::from_iter(cases().into_values().flatten());
    let openings = codes::ALL
        .iter()
        .filter(|code| code.class == Class::Opening && code.name() != "more-openings");
    for code in openings {
        assert!(
            steps.iter().any(|step| step.opens.contains(&code.name())),
            "{code:?}"
        );
        let outline = code.outline();
        assert!(outline.contains("; if "), "{outline}");
        assert!(outline.to_lowercase().contains("request"), "{outline}");
    }
}
