//! The services whose endpoints a node follows beside the traffic.

use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::index::rule::Service;
use crate::model::Name;

/// Services with host names among their endpoints, or with active health checks. All others cost nothing. A clone costs O(1).
#[derive(Debug, Clone, Default)]
pub struct MonitoredServices(OrdMap<Name, Arc<Service>>);

impl MonitoredServices {
    /// Takes in a service that is new or changed.
    pub(super) fn set(&mut self, service: &Arc<Service>) {
        match is_monitored(service) {
            true => drop(self.0.insert(service.id.name.clone(), Arc::clone(service))),
            false => self.remove(&service.id.name),
        }
    }

    pub(super) fn remove(&mut self, name: &Name) {
        if !self.0.is_empty() {
            self.0.remove(name);
        }
    }

    /// What is not as in `old`: services that are new or changed, and the names of those that are gone.
    pub fn changes_since<'a>(
        &'a self,
        old: &'a MonitoredServices,
    ) -> impl Iterator<Item = (&'a Name, Option<&'a Arc<Service>>)> {
        old.0.diff(&self.0).map(|item| match item {
            DiffItem::Add(name, service)
            | DiffItem::Update {
                new: (name, service),
                ..
            } => (name, Some(service)),
            DiffItem::Remove(name, _) => (name, None),
        })
    }
}

fn is_monitored(service: &Service) -> bool {
    service.spec.health_check().active.is_some()
        || service
            .endpoints()
            .iter()
            .any(|endpoint| endpoint.address.parse::<SocketAddr>().is_err())
}
