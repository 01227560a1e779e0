//! Says what the changes of a revision can cause, and what their undo would open.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use raftgate_model::managed::ManagedBy;
use raftgate_model::schema::walk::{references_in, secrets};
use raftgate_model::trial::{Class, Outcome, Sender, Symptom};
use raftgate_model::{Change, HistoryEntry, Kind, ResourceKey, Revision, State};
use serde_json::Value;

use super::changes::{EVERYTHING, id_of};
use super::handling::Difference;

/// The sections of a policy that do nothing but refuse clients.
const REFUSING: [&str; 8] = [
    "concurrency",
    "quota",
    "addresses",
    "respond",
    "rateLimit",
    "authentication",
    "externalAuth",
    "access",
];
/// The sections of a policy that only change a response, and so cause no 5xx.
const OF_RESPONSES: [&str; 5] = [
    "cors",
    "securityHeaders",
    "compression",
    "errorPages",
    "responseHeaderModifier",
];
/// The fields of a policy that say which requests it applies to.
const REACH: [&str; 3] = ["enabled", "listeners", "appliesTo"];
/// The fields whose effect waits for a bucket, a check or a registry.
const GRADUAL: [&str; 8] = [
    "capacity",
    "concurrency",
    "rateLimit",
    "healthCheck",
    "discovery",
    "breaker",
    "limits",
    "policies",
];

/// The time by which the ports of a busy node may lag behind its table.
const LISTENER_SECONDS: f64 = 4.0;

/// Returns true if a controller has written a revision, and would revert its undo.
pub fn is_managed(entry: &HistoryEntry) -> bool {
    entry.actor.starts_with("kubernetes:") || entry.actor.starts_with("docker:")
}

/// The two versions of a resource. One that does not exist is null.
struct Edit<'s> {
    change: &'s Change,
    before: Value,
    after: Value,
}

impl<'s> Edit<'s> {
    fn of(change: &'s Change) -> Edit<'s> {
        let [before, after] = [&change.before, &change.after].map(|version| {
            version
                .as_ref()
                .and_then(|version| serde_json::from_slice(&version.spec).ok())
                .unwrap_or_default()
        });
        Edit {
            change,
            before,
            after,
        }
    }

    /// Returns the fields whose effect has changed.
    fn fields(&self) -> impl Iterator<Item = &str> {
        let is_policy = self.change.key.kind == Kind::Policy;
        let has_moved = is_policy
            && REACH
                .iter()
                .any(|field| self.before[field] != self.after[field]);
        let all = [&self.before, &self.after]
            .into_iter()
            .filter_map(Value::as_object)
            .flat_map(|fields| fields.keys().map(String::as_str));
        all.filter(move |field| {
            *field != "managedBy"
                && !(is_policy && REACH.contains(field))
                && (has_moved || self.before[field] != self.after[field])
        })
    }

    /// Returns the specs of the policies that some requests have gained through the resource or its services.
    fn attached(&self, state: &State) -> Vec<Value> {
        let used = |kind, spec: &[u8]| {
            references_in(kind, spec)
                .map(|reference| reference.target)
                .collect_vec()
        };
        let [before, after] = [&self.change.before, &self.change.after].map(|version| {
            let direct = version
                .iter()
                .flat_map(|version| used(self.change.key.kind, &version.spec))
                .collect_vec();
            let services = direct
                .iter()
                .filter(|key| key.kind == Kind::Service)
                .filter_map(|key| state.get(key));
            let all = services
                .flat_map(|service| used(Kind::Service, &service.spec))
                .chain(direct.clone());
            BTreeSet::from_iter(all.filter(|key| key.kind == Kind::Policy))
        });
        let [old_reach, new_reach] = [&self.before, &self.after].map(|spec| {
            let matches = spec["rules"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|rule| &rule["matches"]);
            matches
                .chain([&spec["hostnames"], &spec["listeners"]])
                .collect_vec()
        });
        let gained = after
            .iter()
            .filter(|key| old_reach != new_reach || !before.contains(key));
        gained
            .map(|key| {
                state
                    .get(key)
                    .and_then(|policy| serde_json::from_slice(&policy.spec).ok())
                    .unwrap_or_default()
            })
            .collect()
    }

    fn only_refuses(&self, state: &State) -> bool {
        let is_refusing = |field: &str| {
            REFUSING.contains(&field) || REACH.contains(&field) || field == "managedBy"
        };
        match self.change.key.kind {
            Kind::Consumer => true,
            Kind::Policy => self.fields().all(is_refusing),
            _ => {
                let attached = self.attached(state);
                let mut sections = attached
                    .iter()
                    .filter_map(Value::as_object)
                    .flat_map(|spec| spec.keys());
                !attached.is_empty()
                    && self.fields().all(|field| field == "policies")
                    && sections.all(|field| is_refusing(field))
            }
        }
    }

    /// Returns what an undo would do to the resource's protection, if it may lessen it.
    fn undo_risk(&self, state: &State) -> Option<&'static str> {
        let is_guard = |field: &str| REFUSING.contains(&field) || field == "script";
        let differs = |pointer: &&str| self.before.pointer(pointer) != self.after.pointer(pointer);
        let tightens = |pointer: &&str| differs(pointer) && self.after.pointer(pointer).is_some();
        let has_both = !self.before.is_null() && !self.after.is_null();
        let has_guard = |spec: &Value| {
            spec.as_object()
                .is_none_or(|spec| spec.keys().any(|field| is_guard(field)))
        };
        let weakens = match self.change.key.kind {
            Kind::Consumer => {
                return (!self.before.is_null() || self.after["enabled"] == false)
                    .then_some("restore a credential or a group of");
            }
            Kind::Policy => self.fields().any(|field| {
                is_guard(field) && (field == "authentication" || !self.after[field].is_null())
            }),
            Kind::Listener => {
                has_both
                    && (["/tls/clientCA", "/tls/minVersion", "/tls/cipherSuites"]
                        .iter()
                        .any(tightens)
                        || ["/tls/clientAuth", "/trustedProxies"].iter().any(differs))
            }
            _ => {
                (has_both && !self.before["tls"].is_null() && differs(&"/tls"))
                    || (has_both && tightens(&"/tls"))
                    || self.attached(state).iter().any(has_guard)
            }
        };
        weakens
            .then_some("remove or weaken a guard of")
            .or_else(|| (has_both && self.replaces_secret()).then_some("restore a secret of"))
    }

    /// Returns true if the former version has a secret that the new one lacks. A certificate's key does not count,
    /// because only an undo repairs its handshakes.
    fn replaces_secret(&self) -> bool {
        let kind = self.change.key.kind;
        let [old, new] = [&self.before, &self.after].map(|spec| {
            let values = secrets(kind, spec)
                .into_iter()
                .filter_map(|secret| spec.pointer(&secret.pointer));
            values
                .map(|value| value.get("secretDigest").unwrap_or(value))
                .collect_vec()
        });
        kind != Kind::Certificate && old.iter().any(|secret| !new.contains(secret))
    }
}

/// Returns the first resource whose protection an undo may lessen, with a phrase that says how.
pub fn undo_risk(state: &State, revision: Revision) -> Option<(&'static str, &ResourceKey)> {
    let mut changes = state.history_at(revision)?.changes.iter();
    changes.find_map(|change| Some((Edit::of(change).undo_risk(state)?, &change.key)))
}

/// Returns the first later revision that has restored the resource of a change.
fn restored_by(state: &State, revision: Revision, change: &Change) -> Option<Revision> {
    let restores = |other: &Change| {
        other.key == change.key
            && other.after.as_ref().map(|version| &version.spec)
                == change.before.as_ref().map(|version| &version.spec)
    };
    let later = state
        .history()
        .rev()
        .take_while(|entry| entry.revision > revision);
    later
        .filter(|entry| entry.changes.iter().any(restores))
        .map(|entry| entry.revision)
        .min()
}

/// Returns the revision by which all changes of `revision` were undone.
pub fn undone_by(state: &State, revision: Revision) -> Option<Revision> {
    let each = state
        .history_at(revision)?
        .changes
        .iter()
        .map(|change| restored_by(state, revision, change));
    each.collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// The changes of a revision that some cohorts depend on. There are none if the history lacks them.
pub(super) struct Suspect<'s> {
    state: &'s State,
    revision: Revision,
    edits: Vec<Edit<'s>>,
}

impl<'s> Suspect<'s> {
    pub(super) fn of(state: &'s State, revision: Revision, causes: &BTreeSet<u64>) -> Suspect<'s> {
        let changes = state
            .history_at(revision)
            .filter(|_| !causes.contains(&EVERYTHING))
            .into_iter()
            .flat_map(|entry| &entry.changes);
        Suspect {
            state,
            revision,
            edits: changes
                .filter(|change| causes.contains(&id_of(&change.key)))
                .map(Edit::of)
                .collect(),
        }
    }

    /// Returns false if the changes have left alone all that can lead to this outcome.
    pub(super) fn can_cause(
        &self,
        outcome: &Outcome,
        symptom: Symptom,
        of_rule: Difference,
    ) -> bool {
        // A guard can also delay a request, or remove the credential that the backend expects.
        let waits = outcome.response.status().is_none() && self.changes_any(&["externalAuth"]);
        let is_refusal =
            outcome.sender == Sender::Policy || matches!(outcome.response.0, 401 | 403);
        let is_timeout =
            outcome.sender == Sender::Gateway && matches!(outcome.response.0, 408 | 504);
        let can_cause = |edit: &Edit<'_>| match (edit.change.key.kind, of_rule) {
            (kind, Difference::Nothing) if kind.is_route() || kind.is_stream_route() => false,
            (kind, Difference::Slight) if kind.is_route() => {
                is_timeout || !matches!(symptom, Symptom::Status(_) | Symptom::Slow)
            }
            (Kind::Policy, _)
                if !is_refusal
                    && edit.change.after.is_some()
                    && edit.fields().all(|field| OF_RESPONSES.contains(&field)) =>
            {
                symptom != Symptom::Status(Class::ServerError)
            }
            _ => is_refusal || waits || !edit.only_refuses(self.state),
        };
        self.edits.is_empty() || self.edits.iter().any(can_cause)
    }

    /// Returns true if the changes can still take endpoints away after requests have succeeded. A new
    /// resource has no earlier list to hold, and Docker's lists are never held.
    pub(super) fn may_hold_endpoints(&self) -> bool {
        self.edits.iter().any(|edit| {
            let is_of_registry =
                edit.change.key.kind == Kind::Discovery || edit.fields().contains(&"discovery");
            is_of_registry && !edit.before.is_null() && edit.after["type"] != "Docker"
        })
    }

    /// Returns true if the changes can make a registry report other endpoints.
    pub(super) fn changes_registry(&self) -> bool {
        self.changes_any(&["discovery"]) || self.keys().any(|key| key.kind == Kind::Discovery)
    }

    /// Returns the seconds that the changes may take to cause the outcome.
    pub(super) fn delay_max(&self, outcome: &Outcome) -> f64 {
        let is_gradual = self.changes_any(&GRADUAL) || self.changes_registry();
        if is_gradual
            && outcome.sender != Sender::Backend
            && matches!(outcome.response.0, 429 | 503)
        {
            f64::INFINITY
        } else if self.keys().any(|key| key.kind == Kind::Listener) {
            LISTENER_SECONDS
        } else {
            0.0
        }
    }

    /// Returns true if a resource has changed, or has gained a reference.
    pub(super) fn changes_or_attaches(&self, kind: Kind, name: &str) -> bool {
        let is_wanted = |key: &ResourceKey| key.kind == kind && key.name.as_str() == name;
        self.edits.iter().any(|edit| {
            let key = &edit.change.key;
            let [before, after] = [&edit.change.before, &edit.change.after].map(|version| {
                let all = version
                    .iter()
                    .flat_map(|version| references_in(key.kind, &version.spec));
                all.filter(|reference| is_wanted(&reference.target)).count()
            });
            is_wanted(key) || after > before
        })
    }

    fn changes_any(&self, fields: &[&str]) -> bool {
        self.edits
            .iter()
            .flat_map(Edit::fields)
            .any(|field| fields.contains(&field))
    }

    /// Returns true if later revisions have restored all resources, even if they have changed again since.
    pub(super) fn is_undone(&self) -> bool {
        !self.edits.is_empty()
            && self
                .edits
                .iter()
                .all(|edit| restored_by(self.state, self.revision, edit.change).is_some())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ResourceKey> {
        self.edits.iter().map(|edit| &edit.change.key)
    }

    /// Returns the Kubernetes objects behind the changes. A service that comes or goes only follows its route.
    pub(super) fn objects(&self) -> Vec<ManagedBy> {
        let changes = self.edits.iter().map(|edit| edit.change);
        let direct = changes.max_set_by_key(|change| {
            change.key.kind != Kind::Service || (change.before.is_some() && change.after.is_some())
        });
        let owners = direct.into_iter().filter_map(|change| {
            ManagedBy::of(&change.after.as_ref().or(change.before.as_ref())?.spec)
        });
        owners.unique_by(ToString::to_string).take(8).collect()
    }
}
