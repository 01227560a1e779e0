//! Removes this node's stopped containers from its own table while the cluster has no leader.

use std::collections::{BTreeMap, BTreeSet};

use raftgate_model::docker::Container;
use raftgate_model::spec::Instance;
use raftgate_model::{EndpointChange, EndpointChanges, EndpointSource, Resource, Stored as _};

use crate::discovery::Options;

/// Keeps stopped containers out of this node's endpoints, until this guard is dropped.
pub(super) struct Withdrawal<'a> {
    options: &'a Options,
    is_active: bool,
}

impl Withdrawal<'_> {
    pub(super) fn new(options: &Options) -> Withdrawal<'_> {
        Withdrawal {
            options,
            is_active: false,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Keeps a reported address only while one of `containers` has it, with the same owner, policies and routes.
    pub(super) fn update(
        &mut self,
        discovery: &Resource,
        containers: &BTreeMap<String, Container>,
    ) {
        let Options { node, live, .. } = self.options;
        let state = node.state();
        let identity = |container: Container| {
            (
                container.address,
                container.service,
                container.project,
                container.policies,
                container.hosts,
                container.path,
            )
        };
        let current = BTreeSet::from_iter(containers.values().cloned().map(identity));
        let own = Container::all(state.status())
            .filter(|(_, container)| container.node == node.node_id());
        let changes = own.filter_map(|(_, reported)| {
            let (host, port) = reported.address.clone()?;
            let source = EndpointSource::Discovery {
                discovery: discovery.key.name.clone(),
                created_revision: discovery.created_revision,
                service: reported.service.clone(),
            };
            let id = Instance::new(host, port).id();
            let document = state
                .endpoints()
                .get(&(source.clone(), id.clone()))?
                .clone();
            let (put, remove) = if current.contains(&identity(reported)) {
                (vec![(id, document)], Vec::new())
            } else {
                (Vec::new(), vec![id])
            };
            Some(EndpointChange {
                source,
                base: None,
                put,
                remove,
            })
        });
        let served = live.with_local_endpoints(state.clone());
        let endpoints = served.endpoints().with(&EndpointChanges {
            term: None,
            changes: changes.collect(),
        });
        if endpoints.version() != served.endpoints().version() {
            self.is_active = true;
            live.set_local_endpoints(Some(endpoints));
        }
    }

    pub(super) fn end(&mut self) {
        if std::mem::take(&mut self.is_active) {
            self.options.live.set_local_endpoints(None);
        }
    }
}

impl Drop for Withdrawal<'_> {
    fn drop(&mut self) {
        self.end();
    }
}
