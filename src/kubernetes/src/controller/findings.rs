//! Assigns the [holes and losses](raftgate_table::witness) of the live table to objects.

use std::collections::BTreeMap;

use raftgate_model::managed::{ManagedBy, namespace_prefix};
use raftgate_model::{Kind, Name, ResourceKey, State};
use raftgate_table::witness::Class;

use super::served::Served;
use crate::server::{Id, ObjectKind};
use crate::translation::Fault;

/// The reason for requests that get around a guard.
pub(super) const SKIPPED: &str = "GuardSkipped";
/// The reason for a [block](super::blocks).
pub(super) const BLOCKED: &str = "RouteBlocked";
/// The reason for a block in another namespace, which must not make the policy unready.
pub(super) const OTHER_BLOCKED: &str = "OtherNamespaceBlocked";
const LOST: &str = "GuardLost";

/// Returns the first finding of each RequestPolicy and guarded route of `discovery`.
pub(super) fn by_object(served: &Served, state: &State, discovery: &Name) -> BTreeMap<Id, Fault> {
    let owner = |kind, name: &str| {
        let stored = state.get(&ResourceKey::new(kind, Name::new(name).ok()?))?;
        let owner = ManagedBy::of(&stored.spec).filter(|owner| owner.discovery == *discovery)?;
        let kind = match owner.kind.as_str() {
            "RequestPolicy" => ObjectKind::RequestPolicy,
            other => ObjectKind::of_target(other)?,
        };
        Some(Id::new(kind, &owner.namespace, &owner.name))
    };
    let mut faults = BTreeMap::new();
    for finding in &served.findings.all {
        let route = owner(finding.guarded.kind, &finding.guarded.name);
        let mut policy = owner(Kind::Policy, finding.policy.as_str());
        // Another namespace must not make an offered policy unready by its own routes.
        policy.take_if(|policy| {
            finding.class != Class::OtherHost
                && route
                    .as_ref()
                    .is_some_and(|route| route.namespace != policy.namespace)
        });
        for id in policy.into_iter().chain(route) {
            // The former route of a loss may be gone.
            let prefix = namespace_prefix(discovery, &id.namespace);
            let name_of = |kind, name: &str| {
                let own = name.strip_prefix(&prefix)?;
                Some(
                    owner(kind, name).map_or(format!("{kind} {}/{own}", id.namespace), |owner| {
                        owner.to_string()
                    }),
                )
            };
            let reason = if finding.class.is_loss() {
                LOST
            } else {
                SKIPPED
            };
            let mut described = raftgate_checks::guards::describe(finding);
            described
                .facts
                .iter_mut()
                .for_each(|fact| fact.rename(name_of));
            let fault = Fault::new(reason, described.render(&|_, _| false).text);
            faults.entry(id).or_insert(fault);
        }
    }
    for block in served.blocks.iter() {
        let Some(route) = owner(block.route.kind, block.route.name.as_str()) else {
            continue;
        };
        let policy = owner(Kind::Policy, block.policy.as_str());
        let name = policy
            .as_ref()
            .map_or(format!("Policy {}", block.policy), Id::to_string);
        for id in policy.into_iter().chain([route.clone()]) {
            let reason = if id.namespace == route.namespace {
                BLOCKED
            } else {
                OTHER_BLOCKED
            };
            if faults
                .get(&id)
                .is_none_or(|known| matches!(known.reason, LOST | OTHER_BLOCKED))
            {
                faults.insert(
                    id,
                    Fault::new(reason, format!("for {route}, {name} {}", block.effect)),
                );
            }
        }
    }
    faults
}
