//! Computes the status of objects. It reports what is served, not what was read.

mod conditions;
mod ingresses;
mod parents;
mod policies;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use raftgate_checks::openings::shared_in_namespaces;
use raftgate_model::managed::ManagedBy;
use raftgate_model::{Kind, Name, ResourceKey, Revision, State};
use raftgate_table::Snapshot;
use serde_json::{Value, json};
use tokio::time::Instant;

pub(super) use self::ingresses::affects_ingresses;

use super::findings::{ByObject, SKIPPED};
use super::served::Served;
use crate::server::{Call, Id, Object, ObjectKind, Store};
use crate::translation::{Fault, Translation, is_parent};

/// The time after which the status says that a change is not served yet.
const PENDING_AFTER: Duration = Duration::from_secs(5);

/// Everything that a status depends on.
pub(super) struct View<'a> {
    pub(super) translation: &'a Translation,
    pub(super) store: &'a Store,
    pub(super) state: &'a State,
    pub(super) table: &'a Snapshot,
    pub(super) served: &'a Served,
    /// The result of [`Statuses::findings`].
    pub(super) findings: &'a Rc<ByObject>,
    /// The failures of writes to the API server.
    pub(super) errors: &'a BTreeMap<Id, String>,
    pub(super) now: Instant,
}

#[derive(Default)]
pub(super) struct Statuses {
    /// The objects whose resources are not served yet.
    waiting: BTreeMap<Id, Waiting>,
    /// The facts that [`Statuses::due`] last saw.
    served: Served,
    findings: Rc<ByObject>,
    /// The routes that have lost a conflict, and the consumers that have lost a credential.
    inactive: BTreeSet<ResourceKey>,
    next_check: Option<Instant>,
    /// The message of each policy and consumer that is not ready.
    unready: BTreeMap<Id, String>,
}

struct Waiting {
    revision: Revision,
    pending_at: Instant,
    is_reported: bool,
}

impl View<'_> {
    /// Returns the finding about a policy or a route, if it has this reason.
    fn finding(&self, id: &Id, reason: &str) -> Option<&Fault> {
        self.findings
            .guards
            .get(id)
            .filter(|fault| fault.reason == reason)
    }

    /// Returns the revision from which on the object's resources are as planned.
    fn revision_of(&self, object: &Object) -> Revision {
        let id = &object.id;
        let listeners = self
            .translation
            .gateways
            .parents
            .get(id)
            .into_iter()
            .flat_map(|it| &it.listeners);
        let mut keys = self.translation.enforcing(id);
        // The policies of a Gateway may concern thousands of routes, so they count only if they are new.
        if policies::affected(self, id)
            .is_some_and(|it| !object.status().to_string().contains(&it.message))
        {
            let policies = self.translation.policies_of(id).into_iter();
            keys.extend(policies.flat_map(|policy| self.translation.enforcing(policy)));
        }
        for listener in listeners {
            keys.extend(listener.resource.clone());
            keys.extend(
                listener
                    .certificates
                    .iter()
                    .map(|it| ResourceKey::new(Kind::Certificate, it.clone())),
            );
        }
        let revision = |key: &ResourceKey| {
            let stored = self
                .state
                .get(key)
                .filter(|it| Some(&it.spec) == self.translation.planned(key));
            stored.map_or(self.state.revision().next(), |it| it.revision)
        };
        keys.iter().map(revision).max().unwrap_or(Revision::ZERO)
    }

    /// Returns the fields of the status that differ. `pending` is the reason why it is not served.
    fn differences(&self, object: &Object, pending: Option<&Fault>) -> Option<Value> {
        let stored = object.status();
        let mut fields = match object.id.kind {
            ObjectKind::GatewayClass => parents::class(self, &object.id, &stored)?,
            ObjectKind::BackendTLSPolicy => routes::policy(self, &object.id, &stored)?,
            ObjectKind::Ingress => {
                ingresses::status(self, &object.id, &stored).filter(|_| pending.is_none())?
            }
            kind if kind.own_type().is_some() => policies::status(self, object, &stored, pending)?,
            kind if is_parent(kind) => parents::parent(self, &object.id, &stored, pending)?,
            kind => kind
                .route()
                .and_then(|_| routes::route(self, &object.id, &stored, pending))?,
        };
        fields
            .as_object_mut()?
            .retain(|name, value| stored[name] != *value);
        (fields != json!({})).then_some(fields)
    }
}

impl Statuses {
    /// Returns the findings about guards and openings by their objects.
    pub(super) fn findings(
        &self,
        served: &Served,
        state: &State,
        discovery: &Name,
    ) -> Rc<ByObject> {
        if self.served.findings == served.findings
            && self.served.blocks == served.blocks
            && self.served.openings.all == served.openings.all
        {
            return Rc::clone(&self.findings);
        }
        Rc::new(ByObject::of(served, state, discovery))
    }

    /// Returns the objects whose status may have changed because of the proxies or the time.
    pub(super) fn due(&mut self, view: &View<'_>) -> Vec<Id> {
        let now = view.now;
        if self.served == *view.served && self.next_check.is_some_and(|at| now < at) {
            return Vec::new();
        }
        self.next_check = Some(now + Duration::from_millis(500));

        let is_due = |id: &Id, waiting: &Waiting| {
            let [former, delay] =
                [&self.served, view.served].map(|served| served.delay(id.kind, waiting.revision));
            delay.is_none()
                || (now >= waiting.pending_at && (!waiting.is_reported || delay != former))
        };
        let mut due: Vec<Id> = self
            .waiting
            .iter()
            .filter(|(id, waiting)| is_due(id, waiting))
            .map(|(id, _)| id.clone())
            .collect();
        if self.served.failures != view.served.failures {
            due.extend(view.translation.gateways.parents.keys().cloned());
        }
        if self.served.issuers != view.served.issuers {
            let names = self.served.issuers.keys().chain(view.served.issuers.keys());
            let owners = names.filter_map(|name| {
                ManagedBy::of(
                    &view
                        .state
                        .get(&ResourceKey::new(Kind::Policy, name.clone()))?
                        .spec,
                )
            });
            due.extend(
                owners.map(|it| Id::new(ObjectKind::RequestPolicy, &it.namespace, &it.name)),
            );
        }
        let former = std::mem::replace(&mut self.findings, Rc::clone(view.findings));
        // The status of a Service is not ours, so only an Event reports its openings.
        let changed = view.findings.differences(&former);
        due.extend(changed.filter(|id| id.kind != ObjectKind::Service).cloned());
        let shadowed = shared_in_namespaces(view.state, view.table).into_iter();
        let consumers = shadowed.map(|(name, _)| ResourceKey::new(Kind::Consumer, name.clone()));
        let routes = view.table.waiting().map(|(key, _)| key);
        let inactive: BTreeSet<ResourceKey> = routes.chain(consumers).collect();
        for owner in inactive
            .symmetric_difference(&self.inactive)
            .filter_map(|it| ManagedBy::of(&view.state.get(it)?.spec))
        {
            due.extend(
                [
                    ObjectKind::HTTPRoute,
                    ObjectKind::GRPCRoute,
                    ObjectKind::Consumer,
                ]
                .map(|kind| Id::new(kind, &owner.namespace, &owner.name)),
            );
        }
        self.inactive = inactive;
        self.served.clone_from(view.served);
        due
    }

    /// Describes the first policy or consumer that is not ready.
    pub(super) fn problem(&self) -> Option<String> {
        let (id, message) = self.unready.first_key_value()?;
        Some(format!(
            "{id} is not ready ({} in all): {message}",
            self.unready.len()
        ))
    }

    fn note_readiness(&mut self, object: &Object, differences: Option<&Value>) {
        let stored = object.status();
        let changed = differences.and_then(|it| it.get("conditions"));
        let mut all = conditions::elements(changed.unwrap_or(&stored["conditions"])).iter();
        let ready = all.find(|it| it["type"] == "Ready" && it["status"] == "False");
        // `status` has a notice for a hole, which can be dismissed.
        let ready = ready.filter(|condition| condition["reason"] != SKIPPED);
        let message = ready.and_then(|it| it["message"].as_str());
        self.unready
            .extend(message.map(|it| (object.id.clone(), it.to_owned())));
    }

    /// Returns the write that an object needs now.
    pub(super) fn call(&mut self, id: &Id, view: &View<'_>) -> Option<Call> {
        let known = self.waiting.remove(id);
        self.unready.remove(id);
        let object = view.store.get(id)?;
        let mut fields = view.differences(object, None);
        // A policy can change without a new generation, for example with its Secret.
        if id.kind.own_type().is_some() {
            self.note_readiness(object, fields.as_ref());
        } else {
            fields.as_ref()?;
        }
        let revision = view.revision_of(object);
        if let Some(reason) = view.served.delay(id.kind, revision) {
            let pending_at = known.map_or(view.now + PENDING_AFTER, |known| known.pending_at);
            let is_reported = view.now >= pending_at;
            self.waiting.insert(
                id.clone(),
                Waiting {
                    revision,
                    pending_at,
                    is_reported,
                },
            );
            let pending = Fault::new("Pending", reason);
            fields = is_reported.then(|| view.differences(object, Some(&pending)))?;
        }
        let fields = fields?;
        let patch = json!({"metadata": {"resourceVersion": object.metadata.resource_version}, "status": fields});
        Some(Call::merge(
            format!("{}/status", view.store.path(id)),
            &patch,
        ))
    }
}
