//! Reports the findings of each Ingress in one Event, because its status has no conditions. A
//! RequestPolicy gets an Event if requests skip or lose its guard, and any object if its change does harm.
//! An opening gets an Event too, unless its object is a route, which has a condition for it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use itertools::Itertools as _;
use raftgate_ingress::MoveEffect;
use raftgate_model::Timestamp;
use raftgate_model::managed::ManagedBy;
use serde_json::json;
use tokio::time::Instant;

use super::findings::{ByObject, SKIPPED};
use super::status::View;
use crate::server::{Call, Id, Object, ObjectKind};
use crate::translation::{Fault, digest};

/// The time after which Events are written again. The API server keeps them for an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);
const MESSAGE_CHARS_MAX: usize = 1024;
/// The start of the name in the ID of a RequestPolicy's Event.
const OF_POLICY: &str = "RequestPolicy/";
/// The reason of an Event about harm, and the start of the name in its ID.
const HARMFUL: &str = "ChangeHarmful";

#[derive(Default)]
pub(super) struct Events {
    /// The message of each Event, and its time.
    reported: BTreeMap<Id, (String, SystemTime)>,
    repeat_at: Option<Instant>,
    /// The findings that [`Events::due`] last saw.
    findings: Rc<ByObject>,
    /// The object and the description of each Event about harm.
    harms: BTreeMap<Id, (Id, Fault)>,
    /// The same for the Events about openings, which are repeated while those last.
    openings: BTreeMap<Id, (Id, Fault)>,
}

/// Returns the Events about the openings of objects, and about the holes in the guards of Ingresses.
fn of_openings(findings: &ByObject) -> BTreeMap<Id, (Id, Fault)> {
    let holes = findings.guards.iter();
    let holes =
        holes.filter(|(id, fault)| id.kind == ObjectKind::Ingress && fault.reason == SKIPPED);
    let others = findings.openings.iter();
    let others = others.filter(|(id, _)| id.kind.route().is_none());
    let event = |(id, fault): (&Id, &Fault)| {
        let name = format!("{}/{}/{}", fault.reason, id.kind, id.name);
        let event = Id::new(ObjectKind::Event, &id.namespace, &name);
        (event, (id.clone(), fault.clone()))
    };
    holes.chain(others).map(event).collect()
}

impl Events {
    /// Notes the objects whose change does harm, and returns the Events that are new.
    pub(super) fn due_for_harm(
        &mut self,
        objects: &[(ManagedBy, String)],
        view: &View<'_>,
    ) -> Vec<Id> {
        let own = objects
            .iter()
            .rev()
            .filter(|(object, _)| object.discovery == view.translation.settings.discovery);
        let harms = own.filter_map(
            |(
                ManagedBy {
                    kind,
                    namespace,
                    name,
                    ..
                },
                message,
            )| {
                let others = ObjectKind::OF_POLICIES
                    .into_iter()
                    .chain([ObjectKind::Secret]);
                let known = others
                    .chain(ObjectKind::of_target(kind))
                    .find(|known| known.to_string() == *kind)?;
                let event = Id::new(
                    ObjectKind::Event,
                    namespace,
                    &format!("{HARMFUL}/{kind}/{name}"),
                );
                Some((
                    event,
                    (
                        Id::new(known, namespace, name),
                        Fault::new(HARMFUL, message.clone()),
                    ),
                ))
            },
        );
        let former = std::mem::replace(&mut self.harms, harms.collect());
        let new = self
            .harms
            .iter()
            .filter(|(id, harm)| former.get(id) != Some(harm));
        new.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the Events that are new, or about to expire. That of a loss is not repeated.
    pub(super) fn due(&mut self, view: &View<'_>) -> Vec<Id> {
        let is_repeated = view.now >= *self.repeat_at.get_or_insert(view.now + REPEAT_INTERVAL);
        let former = std::mem::replace(&mut self.findings, Rc::clone(view.findings));
        let is_due = |(id, fault): &(&Id, &Fault)| {
            id.kind == ObjectKind::RequestPolicy
                && (former.guards.get(id) != Some(fault)
                    || (is_repeated && fault.reason == SKIPPED))
        };
        let policies = view.findings.guards.iter().filter(is_due);
        let mut due = Vec::from_iter(policies.map(|(id, _)| {
            Id::new(
                ObjectKind::Event,
                &id.namespace,
                &format!("{OF_POLICY}{}", id.name),
            )
        }));
        if !Rc::ptr_eq(&former, view.findings) {
            let former = std::mem::replace(&mut self.openings, of_openings(view.findings));
            let all = self.openings.iter();
            let new = all.filter(|(id, opening)| former.get(id) != Some(opening));
            due.extend(new.map(|(id, _)| id.clone()));
        }
        if is_repeated {
            self.repeat_at = None;
            let reported = std::mem::take(&mut self.reported).into_keys();
            due.extend(reported.filter(|id| !id.name.starts_with(OF_POLICY)));
        }
        due
    }

    /// Returns the write of an Event, whose ID has the name of its object. It is the same until the findings change.
    pub(super) fn call(&mut self, id: &Id, view: &View<'_>) -> Option<Call> {
        let View {
            translation, store, ..
        } = view;
        if let Some((object, fault)) = self.harms.get(id).or(self.openings.get(id)).cloned() {
            return Some(self.write(id, view, store.get(&object)?, "Warning", &fault));
        }
        if let Some(name) = id.name.strip_prefix(OF_POLICY) {
            let policy = store.get(&Id::new(ObjectKind::RequestPolicy, &id.namespace, name))?;
            let fault = view.findings.guards.get(&policy.id)?;
            return Some(self.write(id, view, policy, "Warning", fault));
        }
        let ingress = store
            .get(&Id {
                kind: ObjectKind::Ingress,
                ..id.clone()
            })
            .filter(|ingress| translation.ingresses.contains(&ingress.id))?;
        let findings = translation.ingresses.findings(&ingress.id);
        let (kind, reason) = match findings.last().map(|it| it.verdict) {
            Some(MoveEffect::Refused) => ("Warning", "Refused"),
            Some(MoveEffect::Differs) => ("Warning", "Differs"),
            Some(MoveEffect::Unchanged) => ("Warning", "Served"),
            None => self.reported.get(id).map(|_| ("Normal", "Served"))?,
        };
        let all = findings.iter().rev().map(|it| &it.message).join(". ");
        let message = if all.is_empty() {
            "all paths are served as written".to_owned()
        } else {
            all
        };
        Some(self.write(id, view, ingress, kind, &Fault { reason, message }))
    }

    fn write(
        &mut self,
        id: &Id,
        view: &View<'_>,
        object: &Object,
        kind: &str,
        fault: &Fault,
    ) -> Call {
        let View {
            translation, store, ..
        } = view;
        let message: String = fault.message.chars().take(MESSAGE_CHARS_MAX).collect();
        let version = format!("{}/v1", object.id.kind.group());
        let version = version.trim_start_matches('/');
        let known = self.reported.get(id).filter(|(known, _)| *known == message);
        let at = known.map_or_else(SystemTime::now, |(_, at)| *at);
        let time = Timestamp::of(at).rfc3339();
        let uid = &object.metadata.uid;
        // The Events of one object must not replace each other.
        let has_own_topic = fault.reason == HARMFUL || self.openings.contains_key(id);
        let topic = if has_own_topic { fault.reason } else { "" };
        let name = format!(
            "raftgate.{}",
            digest(&format!(
                "{uid}{topic}{}",
                translation.settings.cluster_label
            ))
        );
        let event = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": name, "namespace": id.namespace},
            "involvedObject": {"apiVersion": version, "kind": object.id.kind.to_string(),
                "namespace": id.namespace, "name": object.id.name, "uid": uid},
            "source": {"component": "raftgate"},
            "type": kind,
            "reason": fault.reason,
            "message": message,
            "firstTimestamp": time,
            "lastTimestamp": time,
        });
        self.reported.insert(id.clone(), (message, at));
        Call::apply(&store.path(&Id { name, ..id.clone() }), &event)
    }
}
