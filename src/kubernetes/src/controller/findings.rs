//! Assigns the [holes and losses](raftgate_checks::witness) and the [openings](raftgate_checks::openings) of the
//! live table to objects.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_checks::Finding;
use raftgate_checks::openings::generated;
use raftgate_checks::witness::Class;
use raftgate_model::managed::namespace_prefix;
use raftgate_model::{Kind, Name, State};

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
/// The reason for an object that lets in more than it states.
const OPENING: &str = "Opening";
/// The number of openings in one object's message.
const OPENINGS_MAX: usize = 3;

/// The findings of the objects of one `Discovery`.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ByObject {
    /// The first hole, loss or block of each RequestPolicy, route and Ingress.
    pub(super) guards: BTreeMap<Id, Fault>,
    /// The other openings of each object. They change no object's readiness.
    pub(super) openings: BTreeMap<Id, Fault>,
}

impl ByObject {
    pub(super) fn of(served: &Served, state: &State, discovery: &Name) -> ByObject {
        ByObject {
            guards: of_guards(served, state, discovery),
            openings: of_openings(served, state, discovery),
        }
    }

    /// Returns the objects whose findings differ from those in `other`.
    pub(super) fn differences<'a>(&'a self, other: &'a ByObject) -> impl Iterator<Item = &'a Id> {
        let pairs = [
            (&self.guards, &other.guards),
            (&self.openings, &other.openings),
        ];
        pairs.into_iter().flat_map(|(new, old)| {
            let ids = new.keys().chain(old.keys());
            ids.filter(|id| new.get(id) != old.get(id))
        })
    }
}

/// Returns the object of `discovery` from which a resource is generated.
fn object_of(state: &State, discovery: &Name, kind: Kind, name: &str) -> Option<Id> {
    let source =
        generated::source(state, kind, name).filter(|source| source.discovery == *discovery)?;
    let mut own_kinds = ObjectKind::OF_POLICIES.into_iter();
    let own = own_kinds.find(|own| own.to_string() == source.kind);
    let kind = own.or_else(|| ObjectKind::of_target(&source.kind))?;
    Some(Id::new(kind, &source.namespace, &source.name))
}

/// Describes a finding to a namespace. It names that namespace's objects, and hides all other resources.
pub(super) fn message(
    mut finding: Finding,
    state: &State,
    discovery: &Name,
    namespace: &str,
) -> String {
    let prefix = namespace_prefix(discovery, namespace);
    let name_of = |kind, name: &str| {
        let own = name.strip_prefix(&prefix)?;
        // The former route of a loss may be gone.
        let Some(mut source) = generated::source(state, kind, name) else {
            return Some(format!("{kind} {namespace}/{own}"));
        };
        source.generation = None;
        Some(generated::name_of(kind, &source))
    };
    for fact in &mut finding.facts {
        fact.rename(name_of);
    }
    finding.render(&|_, _| false).text
}

fn of_openings(served: &Served, state: &State, discovery: &Name) -> BTreeMap<Id, Fault> {
    let messages = served.openings.all.iter().filter_map(|(key, finding)| {
        let id = object_of(state, discovery, key.kind, key.name.as_str())?;
        let text = message(finding.clone(), state, discovery, &id.namespace);
        Some((id, text))
    });
    let mut by_object: BTreeMap<Id, Vec<String>> = BTreeMap::new();
    for (id, text) in messages {
        by_object.entry(id).or_default().push(text);
    }
    let fault = |(id, texts): (Id, Vec<String>)| {
        let mut distinct = texts.into_iter().unique();
        let mut text = distinct.by_ref().take(OPENINGS_MAX).join(". ");
        if let more @ 1.. = distinct.count() {
            text.push_str(&format!(" (and {more} more)"));
        }
        (id, Fault::new(OPENING, text))
    };
    by_object.into_iter().map(fault).collect()
}

fn of_guards(served: &Served, state: &State, discovery: &Name) -> BTreeMap<Id, Fault> {
    let owner = |kind, name: &str| object_of(state, discovery, kind, name);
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
            let reason = if finding.class.is_loss() {
                LOST
            } else {
                SKIPPED
            };
            let described = raftgate_checks::guards::describe(finding, state);
            let fault = Fault::new(reason, message(described, state, discovery, &id.namespace));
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
