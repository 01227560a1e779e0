//! Endpoint hostnames and their current addresses.
//!
//! Callers get a name from [`HostNames`], and the monitor keeps the name's addresses up to date
//! while it is in use ([`super::follow()`]). Workers read the addresses, and use a single counter
//! to detect changes to any name.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use crate::dns::LookupError;

/// The longest time for which a failed connection waits for the lookup that may explain it.
const EXPLANATION_TIME: Duration = Duration::from_millis(250);

/// The result of looking up a name.
#[derive(Debug, Clone)]
pub(crate) enum Resolution {
    /// The first lookup has not finished.
    Pending,
    /// A sorted, non-empty list of addresses.
    Addresses(Arc<[IpAddr]>),
    /// The name has no addresses.
    Failed(LookupError),
}

/// A hostname and its current resolution.
#[derive(Debug)]
pub(crate) struct HostName {
    pub(super) host: Box<str>,
    resolution: watch::Sender<Resolution>,
    /// Whether the name no longer exists. Its last addresses stay in use for a while.
    pub(crate) is_missing: AtomicBool,
    /// A signal for an early lookup.
    pub(crate) failed_connections: Arc<Notify>,
    /// Whether that signal would start a lookup immediately. Every finished lookup sets it.
    pub(crate) is_listening: watch::Sender<bool>,
}

impl HostName {
    /// Returns the current addresses, if there are any.
    pub(crate) fn addresses(&self) -> Option<Arc<[IpAddr]>> {
        match &*self.resolution.borrow() {
            Resolution::Addresses(addresses) => Some(Arc::clone(addresses)),
            Resolution::Pending | Resolution::Failed(_) => None,
        }
    }

    /// Waits for the first lookup to finish, then returns the addresses.
    pub(crate) async fn resolved(&self) -> io::Result<Arc<[IpAddr]>> {
        let mut resolution = self.resolution.subscribe();
        // The channel cannot close, because `self` owns the sender.
        let known = resolution
            .wait_for(|resolution| !matches!(resolution, Resolution::Pending))
            .await;
        match known.as_deref() {
            Ok(Resolution::Addresses(addresses)) => Ok(Arc::clone(addresses)),
            Ok(Resolution::Failed(error)) => {
                Err(io::Error::new(io::ErrorKind::NotFound, error.clone()))
            }
            Ok(Resolution::Pending) | Err(_) => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Briefly waits for the lookup that a failed connection has started. Only one failure in each
    /// second starts a lookup, so most failures do not wait.
    pub(crate) async fn await_early_lookup(&self) {
        let mut is_listening = self.is_listening.subscribe();
        if *is_listening.borrow_and_update() {
            // With a slow server, the failure keeps the cause that it has.
            let _ = tokio::time::timeout(EXPLANATION_TIME, is_listening.changed()).await;
        }
    }

    /// Returns true if the first lookup has not finished.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(&*self.resolution.borrow(), Resolution::Pending)
    }
}

/// The hostnames that are in use.
#[derive(Debug)]
pub(crate) struct HostNames {
    known: Mutex<HashMap<Box<str>, Weak<HostName>>>,
    changes: watch::Sender<u64>,
    /// Sends new names to the monitor.
    new: mpsc::UnboundedSender<Weak<HostName>>,
    /// The paths of the Unix sockets that may be endpoints.
    pub(crate) sockets: watch::Sender<BTreeSet<String>>,
}

impl HostNames {
    /// Creates an empty set that reports new names to `new`.
    pub(super) fn new(new: mpsc::UnboundedSender<Weak<HostName>>) -> HostNames {
        HostNames {
            known: Mutex::default(),
            changes: watch::Sender::new(0),
            new,
            sockets: watch::Sender::default(),
        }
    }

    /// Returns the shared entry for `host`. This takes a lock, so do not call it per request.
    pub(crate) fn name(&self, host: &str) -> Arc<HostName> {
        let mut known = self.known.lock();
        if let Some(name) = known.get(host).and_then(Weak::upgrade) {
            return name;
        }
        let name = Arc::new(HostName {
            host: host.into(),
            resolution: watch::Sender::new(Resolution::Pending),
            is_missing: AtomicBool::new(false),
            failed_connections: Arc::default(),
            is_listening: watch::Sender::new(false),
        });
        if known.len() == known.capacity() {
            known.retain(|_, name| name.strong_count() > 0);
        }
        known.insert(host.into(), Arc::downgrade(&name));
        // Sending fails only if the monitor is gone, which means that the node is stopping.
        let _ = self.new.send(Arc::downgrade(&name));
        name
    }

    /// Returns a counter that increases whenever the resolution of any name changes.
    pub(crate) fn changes(&self) -> u64 {
        *self.changes.borrow()
    }

    /// Subscribes to the change counter.
    pub(super) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Stores the result of a lookup. Returns true if it differs from the previous one.
    pub(crate) fn set(&self, name: &HostName, resolution: Resolution) -> bool {
        let is_changed = match (&*name.resolution.borrow(), &resolution) {
            (Resolution::Addresses(known), Resolution::Addresses(found)) => known != found,
            (Resolution::Failed(known), Resolution::Failed(found)) => known != found,
            (Resolution::Pending, Resolution::Pending) => false,
            _ => true,
        };
        if is_changed {
            name.resolution.send_replace(resolution);
            self.changes.send_modify(|changes| *changes += 1);
        }
        is_changed
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn a_name_is_shared_while_it_is_in_use() {
        let (new, mut new_names) = mpsc::unbounded_channel();
        let names = HostNames::new(new);
        let one = names.name("a");
        let other = names.name("a");
        assert!(Arc::ptr_eq(&one, &other) && one.is_pending() && one.addresses().is_none());
        assert!(new_names.recv().await.unwrap().upgrade().is_some() && new_names.is_empty());
        let addresses: Arc<[IpAddr]> = Arc::from([Ipv4Addr::LOCALHOST.into()]);
        assert!(
            names.set(&one, Resolution::Addresses(Arc::clone(&addresses))) && names.changes() == 1
        );
        assert!(
            !names.set(&one, Resolution::Addresses(Arc::clone(&addresses))) && names.changes() == 1
        );
        assert_eq!(
            (other.resolved().await.unwrap(), other.is_pending()),
            (addresses, false)
        );
        assert!(names.set(&one, Resolution::Failed(LookupError::NotFound)));
        assert_eq!(
            one.resolved().await.unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
        drop((one, other));
        assert!(
            names.name("a").is_pending(),
            "an unused name is looked up from scratch"
        );
    }
}
