//! Finds the settings that let in somebody whom the resource does not mean to admit.
//!
//! A write is refused if it causes an [opening](crate::Class::Opening) that was not there before. Stored openings
//! keep serving, and [`all`] lists them. Holes are openings too, and [`crate::guards`] finds those.
//!
//! | module | purpose |
//! |---|---|
//! | `policies` | the sections that admit more callers than they seem to |
//! | `routes` | the guards on paths that look like patterns, and the registries that publish every service |
//! | `credentials` | the credentials that several consumers have |
//! | `ports` | the services that lead to a node itself |
//! | [`generated`] | the advice for resources from Kubernetes or Docker |
//! | `monitor` | the openings of a changing configuration, for a controller |

pub(crate) mod credentials;
pub mod generated;
mod monitor;
mod policies;
mod ports;
mod routes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use raftgate_model::{Kind, Name, ResourceKey};

pub use self::credentials::in_namespaces as shared_in_namespaces;
pub use self::monitor::Monitor;
pub use self::ports::{OwnPort, OwnPorts};
use crate::change::{Change, Check};
use crate::findings::Findings;
use crate::site::Site;
use crate::{Fact, Finding};

pub(crate) const CHECKS: &[Check] = &[new, credentials::new, ports::new];

/// The facts that only illustrate an opening, and so may change while it stays the same.
const INCIDENTAL: [&str; 3] = ["request", "pointer", "line"];

/// Returns the openings of a configuration, except for its holes. This may block.
pub fn all(site: &Site<'_>, own: &OwnPorts) -> Vec<Finding> {
    let guarded = site
        .table
        .all_rules()
        .filter(|rule| routes::may_be_literal(rule))
        .map(|rule| ResourceKey::new(rule.kind(), rule.route.clone()));
    let keys = keys_of(site, Kind::Policy)
        .chain(keys_of(site, Kind::Discovery))
        .chain(BTreeSet::from_iter(guarded));
    keys.flat_map(|key| of_resource(site, &key))
        .chain(credentials::all(site))
        .chain(ports::all(site, own))
        .collect()
}

fn keys_of(site: &Site<'_>, kind: Kind) -> impl Iterator<Item = ResourceKey> {
    let all = site.state.resources_after(kind, None);
    all.map(|stored| stored.key.clone())
}

fn of_resource(site: &Site<'_>, key: &ResourceKey) -> Vec<Finding> {
    let found = match key.kind {
        Kind::Policy => policies::of(site, key),
        Kind::Discovery => routes::every_service(site, key).map(|finding| vec![finding]),
        Kind::Route => routes::literal_guards(site, key),
        _ => None,
    };
    found.unwrap_or_default()
}

fn essence(finding: &Finding) -> impl Iterator<Item = &Fact> {
    let facts = finding.code.facts.iter().zip(&finding.facts);
    facts
        .filter(|(name, _)| !INCIDENTAL.contains(name))
        .map(|(_, fact)| fact)
}

/// Adds the resources whose openings may depend on the changed ones in `keys`.
fn affected(site: &Site<'_>, mut keys: BTreeSet<ResourceKey>) -> BTreeSet<ResourceKey> {
    let has_policy = keys.iter().any(|key| key.kind == Kind::Policy);
    // Other resources decide whether a login's users are checked.
    keys.extend(keys_of(site, Kind::Policy).filter(|key| policies::is_public(site, key)));
    // A policy that becomes a guard can make a path that looks like a pattern matter.
    if has_policy {
        let is_changed = |name: &Name| keys.contains(&ResourceKey::new(Kind::Policy, name.clone()));
        let users = site.table.all_rules().filter(|rule| {
            routes::may_be_literal(rule) && routes::own_policies(rule).any(is_changed)
        });
        keys.extend(Vec::from_iter(
            users.map(|rule| ResourceKey::new(rule.kind(), rule.route.clone())),
        ));
    }
    keys
}

fn new(change: &Change, found: &mut Findings) -> Option<()> {
    let has_registry = change.keys().any(|key| key.kind == Kind::Discovery);
    let has_more_than_consumers = change.keys().any(|key| key.kind != Kind::Consumer);
    (has_registry || (change.may_have_guards() && has_more_than_consumers)).then_some(())?;
    let [before, after] = change
        .versions()?
        .each_ref()
        .map(|version| Site::new(&version.state, &version.table, &change.place.listeners));
    let keys = affected(&after, change.keys().cloned().collect());
    for key in &keys {
        let mut openings = of_resource(&after, key);
        if !openings.is_empty() {
            let former = of_resource(&before, key);
            openings.retain(|new| {
                !former
                    .iter()
                    .any(|old| old.code == new.code && essence(old).eq(essence(new)))
            });
        }
        found.add(openings);
    }
    Some(())
}
