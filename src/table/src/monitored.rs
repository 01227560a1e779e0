//! The services whose endpoints a node resolves or health-checks in the background.

use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use raftgate_model::Name;

use super::index::rule::Service;

/// The services that have active health checks or endpoints with hostnames. Other services need no
/// background work. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub struct MonitoredServices(OrdMap<Name, Arc<Service>>);

impl MonitoredServices {
    /// Adds, updates or removes a new or changed service, depending on whether it needs monitoring.
    pub(super) fn set(&mut self, service: &Arc<Service>) {
        if is_monitored(service) {
            self.0.insert(service.id.name.clone(), Arc::clone(service));
        } else {
            self.remove(&service.id.name);
        }
    }

    pub(super) fn remove(&mut self, name: &Name) {
        if !self.0.is_empty() {
            self.0.remove(name);
        }
    }

    /// Returns true if the service is monitored.
    pub fn contains(&self, name: &Name) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the changes since `old`. New and changed services are paired with `Some`, and
    /// removed ones with `None`.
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
