//! The status of routes and BackendTLSPolicies, which has one entry for each parent and controller.

use serde_json::{Value, json};

use super::conditions::{Conditions, elements};
use super::{View, policies};
use crate::controller::findings::{BLOCKED, SKIPPED};
use crate::server::{GATEWAY_GROUP, Id};
use crate::translation::Fault;

/// The maximum number of ancestors in the status of a policy.
const ANCESTORS_MAX: usize = 16;

/// The entries in one list of a status. Those of other controllers stay as they are.
pub(super) struct Entries<'a> {
    controller: &'a str,
    /// The field of an entry that has the reference.
    field: &'static str,
    stored: &'a [Value],
    own: Vec<Value>,
}

impl<'a> Entries<'a> {
    /// Starts from the ancestors in the status of a policy.
    pub(super) fn of_ancestors(view: &'a View<'_>, stored: &'a Value) -> Entries<'a> {
        Entries {
            controller: &view.translation.settings.controller_name,
            field: "ancestorRef",
            stored: elements(&stored["ancestors"]),
            own: Vec::new(),
        }
    }

    pub(super) fn add(
        &mut self,
        reference: Value,
        generation: u64,
        fill: impl FnOnce(&mut Conditions),
    ) {
        let is_same =
            |it: &&Value| it["controllerName"] == self.controller && it[self.field] == reference;
        let mut conditions = Conditions::new(
            self.stored.iter().find(is_same).unwrap_or(&Value::Null),
            generation,
        );
        fill(&mut conditions);
        self.own.push(
            json!({self.field: reference, "controllerName": self.controller,
            "conditions": conditions.finish()}),
        );
    }

    /// Returns the list in its stored order, so that two controllers do not reorder it in turn.
    /// Returns `None` if it has not changed.
    pub(super) fn finish(mut self) -> Option<Vec<Value>> {
        let mut all = Vec::new();
        for entry in self.stored {
            match entry["controllerName"] == self.controller {
                true => all.extend(
                    self.own
                        .extract_if(.., |it| it[self.field] == entry[self.field])
                        .next(),
                ),
                false => all.push(entry.clone()),
            }
        }
        all.append(&mut self.own);
        (all != self.stored).then_some(all)
    }
}

pub(super) fn route(
    view: &View<'_>,
    id: &Id,
    stored: &Value,
    pending: Option<&Fault>,
) -> Option<Value> {
    let mut entries = Entries {
        field: "parentRef",
        stored: elements(&stored["parents"]),
        ..Entries::of_ancestors(view, stored)
    };
    if let Some(report) = view.translation.routes.get(id) {
        let inactive = view
            .translation
            .resources_of(id)
            .iter()
            .find_map(|it| view.table.reason_waiting(it));
        let active = inactive.map_or(Ok(()), |reason| Err(Fault::new("Conflicted", reason)));
        let partial = report.partial.as_ref().map(Fault::unsupported);
        for (reference, accepted) in &report.parents {
            entries.add(
                serde_json::from_str(reference).ok()?,
                report.generation,
                |conditions| {
                    let accepted = accepted.clone().and(active.clone());
                    // external-dns removes the records of a route that is not accepted. The condition
                    // keeps the generation that all proxies serve.
                    let lag =
                        pending.filter(|_| accepted.is_ok() && conditions.was_met("Accepted"));
                    if lag.is_none() {
                        conditions.check_served("Accepted", &accepted, pending);
                    }
                    conditions.flag("raftgate.internal/Lagging", lag);
                    conditions.check(
                        "ResolvedRefs",
                        &report
                            .resolved
                            .clone()
                            .and(policies::check_valid(view, id))
                            .and(policies::check_inherited(view, id)),
                    );
                    policies::flag_affected(view, id, pending, conditions);
                    let skipped = view.finding(id, SKIPPED).or(view.findings.openings.get(id));
                    conditions.flag("raftgate.internal/GuardSkipped", skipped);
                    conditions.flag("raftgate.internal/Blocked", view.finding(id, BLOCKED));
                    conditions.flag(
                        "PartiallyInvalid",
                        partial.as_ref().filter(|_| accepted.is_ok()),
                    );
                    // Argo CD waits only for this condition.
                    let is_served = lag.is_none() && conditions.was_met("Accepted");
                    conditions.wait_for(
                        "Programmed",
                        pending.filter(|_| accepted.is_ok() && !is_served),
                    );
                },
            );
        }
    }
    Some(json!({"parents": entries.finish()?}))
}

pub(super) fn policy(view: &View<'_>, id: &Id, stored: &Value) -> Option<Value> {
    let controller = &view.translation.settings.controller_name;
    let mut entries = Entries::of_ancestors(view, stored);
    let others = entries
        .stored
        .iter()
        .filter(|it| it["controllerName"] != **controller)
        .count();
    for (gateway, report) in view
        .translation
        .policy(id)
        .into_iter()
        .take(ANCESTORS_MAX.saturating_sub(others))
    {
        let reference = json!({"group": GATEWAY_GROUP, "kind": "Gateway",
            "namespace": gateway.namespace, "name": gateway.name});
        entries.add(reference, report.generation, |conditions| {
            conditions.check("Accepted", &report.accepted);
            conditions.check("ResolvedRefs", &report.resolved);
        });
    }
    Some(json!({"ancestors": entries.finish()?}))
}
