//! This node's listeners, from its file and from resources.

use std::sync::Arc;

use raftgate_checks::witness::FileListener;
use raftgate_table::NodeListeners;

use crate::{AdminState, Listener};

impl AdminState {
    /// Returns the current HTTP and HTTPS listeners.
    pub(crate) fn listeners(&self) -> Arc<[Listener]> {
        Arc::clone(&self.listeners.borrow())
    }

    /// Works like [`AdminState::listeners`], with only the settings that checks need.
    pub(crate) fn http_listeners(&self) -> Vec<FileListener> {
        let reduced = |listener: &Listener| FileListener {
            open: listener.open.clone(),
            is_secured: listener.tls,
            redirects: listener.redirect_to_https.is_some(),
        };
        self.listeners().iter().map(reduced).collect()
    }

    /// Returns the listeners of all protocols, and the resources that failed.
    pub(crate) fn node_listeners(&self) -> Arc<NodeListeners> {
        Arc::clone(&self.live.listeners().borrow().1)
    }

    /// Returns this node's zone, if it has listeners.
    pub(crate) fn served_zone(&self) -> Option<String> {
        let zone = self.settings.get().local.zone.clone();
        zone.filter(|_| !self.listeners().is_empty())
    }

    /// Returns a warning if `preferZone` has no effect on this node.
    pub(crate) fn zone_warning(&self) -> Option<String> {
        let table = self.live.load();
        let (first, _) = table
            .zones()
            .get_min()
            .filter(|_| !self.listeners().is_empty())?;
        if self.served_zone().is_none() {
            return Some(format!(
                "Service {first} has `preferZone`, but the node has no zone; set `zone` in its \
                 file"
            ));
        }
        let (name, _) = table.zones().iter().find(|(name, zones)| {
            zones.is_empty()
                && table
                    .service(name)
                    .is_some_and(|service| !service.endpoints().is_empty())
        })?;
        Some(format!(
            "Service {name} has `preferZone`, but none of its endpoints has a `zone`"
        ))
    }
}
