//! Keeps the openings of a changing configuration, and examines only the resources that a change affects.

use std::collections::{BTreeMap, BTreeSet};

use raftgate_model::schema::walk::references_in;
use raftgate_model::{Kind, Name, ResourceKey, State};

use super::{OwnPorts, affected, credentials, of_resource, ports};
use crate::Finding;
use crate::site::Site;

/// The openings of the configuration that was examined last.
#[derive(Debug, Default)]
pub struct Monitor {
    state: State,
    by_resource: BTreeMap<ResourceKey, Vec<Finding>>,
    /// The endpoints version and the ports from which `of_ports` is derived.
    ports_input: Option<(u64, OwnPorts)>,
    of_ports: Vec<Finding>,
}

/// Returns the resource that has an opening.
fn subject(finding: &Finding) -> Option<ResourceKey> {
    let (kind, name) = finding.resource.as_ref()?.split_once('/')?;
    Some(ResourceKey::new(
        kind.parse().ok()?,
        Name::in_effect(name).ok()?,
    ))
}

impl Monitor {
    /// Returns the result of [`all`](super::all), each finding with its resource. This may block.
    pub fn follow(&mut self, site: &Site<'_>, own: &OwnPorts) -> Vec<(ResourceKey, Finding)> {
        let old = std::mem::replace(&mut self.state, site.state.clone());
        let mut changed = BTreeSet::new();
        let mut outdated = BTreeSet::new();
        let changes = site.state.changes_since(&old);
        for version in changes.flat_map(|(before, after)| before.into_iter().chain(after)) {
            changed.insert(version.key.clone());
            // The request that illustrates a policy's opening comes from a route that uses the policy.
            if !self.by_resource.is_empty() {
                let targets = references_in(version.key.kind, &version.spec);
                let targets = targets.map(|reference| reference.target);
                outdated.extend(targets.filter(|key| self.by_resource.contains_key(key)));
            }
        }
        let ports_input = Some((site.table.identity().endpoints_version, own.clone()));
        if self.ports_input != ports_input || changed.iter().any(|key| key.kind == Kind::Service) {
            self.ports_input = ports_input;
            self.of_ports = ports::all(site, own);
        }
        if !changed.is_empty() {
            outdated.extend(affected(site, changed));
        }
        for key in outdated {
            let found = of_resource(site, &key);
            if found.is_empty() {
                self.by_resource.remove(&key);
            } else {
                self.by_resource.insert(key, found);
            }
        }
        let own = self
            .by_resource
            .iter()
            .flat_map(|(key, found)| found.iter().map(|finding| (key.clone(), finding.clone())));
        let others = credentials::all(site)
            .into_iter()
            .chain(self.of_ports.clone());
        own.chain(others.filter_map(|finding| Some((subject(&finding)?, finding))))
            .collect()
    }
}
