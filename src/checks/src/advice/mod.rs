//! Advice about settings that are valid, but probably unintended.
//!
//! `lint` checks every resource of a table. A write checks those that it may affect, in the tables before and
//! after, and reports the difference. Advice never fails a write.

mod places;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use raftgate_model::spec::{Filter, Rule};
use raftgate_model::{Kind, Operation, ResourceKey, Revision, State, Stored};
use raftgate_table::Snapshot;
use serde::{Deserialize, Serialize};

use crate::change::{Change, Check, apply};
use crate::findings::Findings;
use crate::site::Site;
use crate::written::Written;
use crate::{Code, Finding};

pub(crate) const CHECKS: &[Check] = &[new];

/// The status document of a dismissal.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dismissed {
    /// The revision that created the resource. A later one with the same name gets the advice again.
    pub created_revision: Revision,
}

impl Stored for Dismissed {
    const PREFIX: &'static str = "advice/";
}

impl Dismissed {
    /// Returns the document's ID.
    pub fn id(code: &Code, key: &ResourceKey) -> String {
        format!("{}/{}/{}", code.name(), key.kind, key.name)
    }
}

impl Site<'_> {
    /// Returns the advice about a resource, including the dismissed.
    pub fn advise(&self, key: &ResourceKey) -> Vec<Finding> {
        rules::about(self, key)
    }

    fn undismissed(&self, key: &ResourceKey) -> impl Iterator<Item = Finding> {
        self.advise(key).into_iter().filter(|finding| {
            let dismissed = Dismissed::read(self.state.status(), &Dismissed::id(finding.code, key));
            dismissed
                .zip(self.state.get(key))
                .is_none_or(|(dismissed, stored)| {
                    dismissed.created_revision != stored.created_revision
                })
        })
    }

    /// Returns all advice that is not dismissed, in the order of the codes.
    pub fn lint(&self) -> Vec<Finding> {
        let mut all = Vec::from_iter(
            self.state
                .resources()
                .flat_map(|resource| self.undismissed(&resource.key)),
        );
        all.sort_by_key(|finding| std::ptr::from_ref(finding.code));
        all
    }
}

/// Returns the advice about resources, as if a cluster had no others.
pub fn of_files(operations: Vec<Operation>) -> Vec<Finding> {
    let mut state = State::default();
    for operation in operations {
        apply(&mut state, vec![operation]);
    }
    Site::new(&state, &Snapshot::build(&state).into(), &[]).lint()
}

fn has_templates(rule: &Rule) -> bool {
    let of_backends = rule
        .backend_refs
        .iter()
        .flat_map(|backend| &backend.filters);
    rule.filters
        .iter()
        .chain(of_backends)
        .any(rules::has_templates)
}

/// Returns false if the write certainly causes no advice, which spares most writes a compilation.
pub(crate) fn may_arise(change: &Change) -> bool {
    let written = &change.written;
    let is_sticky = |rule: &Rule| rule.session_persistence().is_some();
    // A rollback has no documents.
    let is_unknown =
        |operation: &Operation| operation.spec().is_some() && written.documents.is_empty();
    change.may_have_guards()
        || change
            .effect
            .operations
            .iter()
            .any(|operation| !Written::is_numerous(operation.key().kind) || is_unknown(operation))
        || written
            .services()
            .any(|(_, spec)| spec.endpoints.iter().any(|endpoint| endpoint.weight == 0))
        || written.routes().any(|(key, spec)| {
            spec.rules
                .iter()
                .any(|rule| is_sticky(rule) || has_templates(rule))
                || !rules::of_route(
                    key,
                    spec.hostnames.iter().map(String::as_str),
                    spec.rules.iter(),
                )
                .is_empty()
        })
}

fn new(change: &Change, found: &mut Findings) -> Option<()> {
    (!change.effect.is_partial && !change.written.is_large() && may_arise(change)).then_some(())?;
    let versions = change.versions()?.each_ref();
    let [before, after] = versions.map(|version| {
        Site::new(&version.state, &version.table, &change.place.listeners).of_write()
    });
    let mut keys = BTreeSet::from_iter(change.keys().cloned());
    let mut affects_policies = false;
    for key in change.keys() {
        affects_policies |= matches!(
            key.kind,
            Kind::Policy | Kind::Consumer | Kind::Service | Kind::Listener
        );
        affects_policies |= key.kind.is_stream_route();
        found.add(rules::still_accepted(&before, &after, key));
        for rule in [&before, &after]
            .into_iter()
            .flat_map(|site| site.table.rules_of(key))
            .flatten()
        {
            affects_policies |= rule
                .rule
                .filters
                .iter()
                .any(|filter| matches!(filter, Filter::Policy(_)));
            affects_policies |= has_templates(&rule.rule);
            affects_policies |= after.table.has_places() && places::has_rewrite(rule);
            let sticky = rule
                .rule
                .backend_refs
                .iter()
                .filter(|_| rule.rule.session_persistence().is_some());
            keys.extend(
                sticky.map(|backend| ResourceKey::new(Kind::Service, backend.name.clone())),
            );
        }
    }
    if affects_policies {
        let fronts = after
            .table
            .services()
            .filter(|service| service.spec.failover.is_some());
        keys.extend(fronts.map(|service| ResourceKey::new(Kind::Service, service.id.name.clone())));
        keys.extend(
            after
                .state
                .resources_after(Kind::Policy, None)
                .map(|policy| policy.key.clone()),
        );
    }
    let scope = change.place.scope.as_ref();
    let had_rules = change
        .keys()
        .any(|key| before.table.rules_of(key).is_some());
    for policy in after
        .state
        .resources_after(Kind::Policy, None)
        .take_while(|_| had_rules && after.table.has_places())
    {
        let key = &policy.key;
        let unserved =
            |site: &Site<'_>| places::unserved_hosts(site, key, site.table.policy_spec(&key.name)?);
        found.add(unserved(&after).filter(|_| {
            unserved(&before).is_none() && scope.is_none_or(|scope| scope.owns(key.name.as_str()))
        }));
    }
    for key in keys
        .iter()
        .filter(|key| scope.is_none_or(|scope| scope.owns(key.name.as_str())))
    {
        found.add(
            after
                .undismissed(key)
                .filter(|new| before.advise(key).iter().all(|old| old.code != new.code)),
        );
    }
    Some(())
}
