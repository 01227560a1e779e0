//! Applies the `Discovery` that a node's file names, so that an installation needs no client.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use raftgate_controllers::discovery::Options;
use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::canonical;
use raftgate_model::text;
use raftgate_model::{
    Kind, Name, Operation, Precondition, ResourceKey, Revision, State, Transaction,
};
use serde_json::{Value, json};

use crate::Leadership;
use crate::translation::validated;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn apply(leader: Leadership, options: Options) {
    let mut problems = BTreeMap::new();
    loop {
        for (name, connection) in &options.settings.get().local.kubernetes {
            let Some(path) = &connection.discovery else {
                continue;
            };
            let problem = apply_one(&leader, name, path).await.err();
            if let Some(problem) = problem
                .as_ref()
                .filter(|_| problems.get(name) != Some(&problem))
            {
                tracing::error!(discovery = name, file = %path.display(), problem,
                    "cannot apply the file of a Discovery");
            }
            problems.insert(name.clone(), problem);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn apply_one(leader: &Leadership, name: &str, path: &Path) -> Result<(), String> {
    let file = path.to_owned();
    let text =
        tokio::task::spawn_blocking(move || std::fs::File::open(file).and_then(text::read)).await;
    let text = text
        .map_err(|it| it.to_string())?
        .map_err(|it| it.to_string())?;
    let state = leader.states().borrow().clone();
    let Some(transaction) = transaction(name, path, &text, &state)? else {
        return Ok(());
    };
    let written = leader.write_resources(
        transaction,
        "raftgate".to_owned(),
        "The file in `kubernetes` has changed".to_owned(),
        POLL_INTERVAL,
    );
    written.await.map_err(|it| it.to_string())
}

/// Returns the transaction that makes the `Discovery` match the spec in `text`, except for `paused`.
fn transaction(
    name: &str,
    path: &Path,
    text: &str,
    state: &State,
) -> Result<Option<Transaction>, String> {
    let key = ResourceKey::new(
        Kind::Discovery,
        Name::new(name).map_err(|it| it.to_string())?,
    );
    let fields: Option<serde_json::Map<String, Value>> =
        serde_norway::from_str(text.trim_start_matches('\u{feff}')).map_err(|it| it.to_string())?;
    let mut spec = Value::Object(
        fields.ok_or("the file is empty; write {} for a registry with the default settings")?,
    );
    spec["type"] = "Kubernetes".into();
    spec["connection"] = name.into();
    spec["managedBy"] = json!({"discovery": name, "kind": "File", "name": path.to_string_lossy()});
    let stored = state.get(&key);
    if let Some(stored) = stored {
        ManagedBy::of(&stored.spec)
            .ok_or_else(|| format!("{key} already exists; delete it, or rename the table"))?;
        let stored: Value = serde_json::from_slice(&stored.spec).unwrap_or_default();
        if let Some(paused) = stored
            .get("paused")
            .filter(|_| spec.get("gateway").or(spec.get("ingress")).is_some())
        {
            spec["paused"] = paused.clone();
        }
    }
    let spec = validated(Kind::Discovery, spec).map_err(|error| error.to_string())?;
    let spec = canonical(&spec).map_err(|error| error.message)?;
    if let Some(raise) = state.raise_needed_for(Kind::Discovery, &spec) {
        return Err(format!("the settings need `{raise}`"));
    }
    let revision = stored.map_or(Revision::ZERO, |it| it.revision);
    Ok(stored
        .is_none_or(|it| it.spec != spec)
        .then(|| Transaction {
            preconditions: vec![Precondition::Revision {
                key: key.clone(),
                revision,
            }],
            operations: vec![Operation::Put { key, spec }],
            idempotency: None,
        }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_model::{Command, CommandBody, Timestamp};

    fn commit(state: &mut State, body: CommandBody) {
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        });
    }

    #[test]
    fn the_discovery_follows_its_file_except_for_a_pause() {
        let plan = |text, state: &State| transaction("k8s", Path::new("k8s.yaml"), text, state);
        let mut state = State::default();
        assert!(plan("", &state).unwrap_err().contains("is empty"));
        assert!(plan("via: Air", &state).unwrap_err().starts_with("/via: "));

        let key = ResourceKey::new(Kind::Discovery, Name::new("k8s").unwrap());
        let is_paused = |state: &State| {
            let spec: Value = serde_json::from_slice(&state.get(&key).unwrap().spec).unwrap();
            spec["paused"] == true
        };
        for (text, stays_paused) in [
            ("\u{feff}{gateway: {}, paused: true}", true),
            ("ingress: {}", true),
            ("{}", false),
        ] {
            let change = plan(text, &state).unwrap().unwrap();
            commit(&mut state, CommandBody::Transaction(change));
            assert_eq!(is_paused(&state), stays_paused, "{text}");
            assert!(plan(text, &state).unwrap().is_none(), "{text}");
        }

        let spec = canonical(&json!({"type": "Kubernetes", "connection": "k8s"})).unwrap();
        let operations = vec![Operation::Put { key, spec }];
        let by_hand = Transaction {
            operations,
            ..Transaction::default()
        };
        commit(&mut state, CommandBody::Transaction(by_hand));
        assert!(plan("{}", &state).unwrap_err().contains("already exists"));
    }
}
