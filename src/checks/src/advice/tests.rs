use std::collections::BTreeMap;
use std::sync::Arc;

use raftgate_admission::{Sealer, document};
use raftgate_identity::secrets::Keyring;
use raftgate_model::Name;
use serde_json::Value;

use super::*;
use crate::{Class, Effect, Place, codes, examine};

type Resources = BTreeMap<String, Value>;

fn is_advice(code: &Code) -> bool {
    matches!(code.class, Class::Advice | Class::Hint) || code.name() == "exception-admits-nothing"
}

/// Applies a write, and returns its advice and then that of `lint`, each as `CODE NAME`.
fn write(state: &mut State, resources: &Resources) -> [Vec<String>; 2] {
    let keyring = Arc::new(Keyring::for_dry_runs());
    let empty = Snapshot::with_keyring(Arc::clone(&keyring));
    let sealer = Sealer::new(keyring, state.clone());
    let mut written = Written::default();
    let mut effect = Effect::default();
    for (id, spec) in resources {
        let (kind, name) = id.split_once('/').unwrap();
        let key = ResourceKey::new(kind.parse().unwrap(), Name::new(name).unwrap());
        effect.operations.push(if spec.is_null() {
            Operation::Delete { key }
        } else {
            let document = document(&sealer, &key, spec, "")
                .unwrap_or_else(|errors| panic!("{spec}: {errors:?}"));
            Operation::Put {
                spec: written.add(&key, document, ""),
                key,
            }
        });
    }
    let change = Change::new(
        Arc::new(empty.rebuilt(state)),
        state.clone(),
        written,
        effect,
        Place::default(),
    );
    apply(state, change.effect.operations.clone());
    let of_write = examine(&change)
        .list()
        .filter(|finding| is_advice(finding.code))
        .collect();
    let of_lint = Site::new(state, &empty.rebuilt(state).into(), &[]).lint();
    let line = |finding: Finding| {
        format!(
            "{} {}",
            finding.code.name(),
            finding.resource.unwrap().split_once('/').unwrap().1
        )
    };
    [of_write, of_lint].map(|all| all.into_iter().map(line).collect())
}

#[test]
fn each_rule_advises_once() {
    let cases: BTreeMap<String, Vec<Resources>> =
        serde_norway::from_str(include_str!("cases.yaml")).unwrap();
    for code in codes::ALL.iter().filter(|code| is_advice(code)) {
        let expected = format!("{} a", code.name());
        for case in cases[&code.name()].chunks(2) {
            let mut state = State::default();
            let [of_write, of_lint] = write(&mut state, &case[0]);
            assert!(
                of_write.is_empty() && !of_lint.contains(&expected),
                "{of_write:?}: {case:?}"
            );
            let [of_write, of_lint] = write(&mut state, &case[1]);
            assert!(
                of_write
                    .iter()
                    .eq((code.name() != "unused-guard").then_some(&expected)),
                "{of_write:?}: {case:?}"
            );
            assert_eq!(
                of_lint.contains(&expected),
                code.name() != "still-accepted",
                "{case:?}"
            );
            assert!(write(&mut state, &case[1])[0].is_empty(), "{case:?}");
        }
    }
}
