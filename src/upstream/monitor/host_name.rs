//! The host names of endpoints, and what they lead to at present.
//!
//! Anybody who needs a name takes it from [`HostNames`]; the monitor then looks it up again and again until nobody has it any more
//! ([`super::follow()`]). Workers read the addresses, and notice a change of any name by one counter.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{mpsc, watch};

use crate::dns::LookupError;

/// What is known of a name.
#[derive(Debug, Clone)]
pub(in crate::upstream) enum Resolution {
    /// The first look-up has not ended.
    Pending,
    /// Its addresses, sorted, at least one.
    Addresses(Arc<[IpAddr]>),
    /// There are none.
    Failed(LookupError),
}

/// A host name.
#[derive(Debug)]
pub(in crate::upstream) struct HostName {
    pub(super) host: Box<str>,
    resolution: watch::Sender<Resolution>,
}

impl HostName {
    /// Its addresses, if there are any.
    pub(in crate::upstream) fn addresses(&self) -> Option<Arc<[IpAddr]>> {
        match &*self.resolution.borrow() {
            Resolution::Addresses(addresses) => Some(Arc::clone(addresses)),
            Resolution::Pending | Resolution::Failed(_) => None,
        }
    }

    /// The same, once the first look-up has ended.
    pub(in crate::upstream) async fn resolved(&self) -> io::Result<Arc<[IpAddr]>> {
        let mut resolution = self.resolution.subscribe();
        // The sender is in `self`.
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

    /// Whether the first look-up has not ended.
    pub(in crate::upstream) fn is_pending(&self) -> bool {
        matches!(&*self.resolution.borrow(), Resolution::Pending)
    }
}

/// The names that somebody uses.
#[derive(Debug)]
pub(in crate::upstream) struct HostNames {
    known: Mutex<HashMap<Box<str>, Weak<HostName>>>,
    changes: watch::Sender<u64>,
    /// Where the monitor takes names that it does not follow yet.
    new: mpsc::UnboundedSender<Weak<HostName>>,
}

impl HostNames {
    /// None yet. New ones are told to `new`.
    pub(super) fn new(new: mpsc::UnboundedSender<Weak<HostName>>) -> HostNames {
        HostNames {
            known: Mutex::default(),
            changes: watch::Sender::new(0),
            new,
        }
    }

    /// The name `host`. Not for the path of a request: it locks.
    pub(in crate::upstream) fn name(&self, host: &str) -> Arc<HostName> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(name) = known.get(host).and_then(Weak::upgrade) {
            return name;
        }
        let name = Arc::new(HostName {
            host: host.into(),
            resolution: watch::Sender::new(Resolution::Pending),
        });
        if known.len() == known.capacity() {
            known.retain(|_, name| name.strong_count() > 0);
        }
        known.insert(host.into(), Arc::downgrade(&name));
        // Without a monitor the node is stopping.
        let _ = self.new.send(Arc::downgrade(&name));
        name
    }

    /// Grows with every change of a name's addresses.
    pub(in crate::upstream) fn changes(&self) -> u64 {
        *self.changes.borrow()
    }

    /// Tells of these changes.
    pub(super) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Notes what a look-up of `name` found. True if that differs from what was known.
    pub(super) fn set(&self, name: &HostName, resolution: Resolution) -> bool {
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
    async fn a_name_is_shared_as_long_as_somebody_uses_it() {
        let (new, mut told) = mpsc::unbounded_channel();
        let names = HostNames::new(new);
        let one = names.name("a");
        let other = names.name("a");
        assert!(Arc::ptr_eq(&one, &other) && one.is_pending() && one.addresses().is_none());
        assert!(told.recv().await.unwrap().upgrade().is_some() && told.is_empty());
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
            "nobody had it, so it begins anew"
        );
    }
}
