//! The shared handle from which requests load the current snapshot.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use raftgate_identity::secrets::Keyring;
use raftgate_model::managed::ManagedBy;
use raftgate_model::{Endpoints, Published, Revision, State};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

use super::listeners::NodeListeners;
use super::namespaces::IssuerResults;
use super::snapshot::Snapshot;
use super::trial::Trials;
use crate::quota::Meters;
use crate::troubles::Troubles;

/// The number of recent publications whose time is recorded.
pub const PUBLICATIONS_MAX: usize = 4_096;

/// The time at which a revision went live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Publication {
    /// The published revision. It includes any intermediate revisions that were not published
    /// separately.
    pub revision: Revision,
    /// The `CLOCK_MONOTONIC` time in nanoseconds, which is comparable between processes on one
    /// machine.
    pub monotonic_nanos: u64,
}

/// The live table: an atomic pointer to the current snapshot, and a watch channel for its revision.
///
/// A request calls [`Live::load`] once and uses that snapshot throughout. The method returns an
/// `Arc` instead of a guard, because each thread has only a few guards and they must not be held
/// across an await. `arc_swap::Cache` is not used, because it would keep an old table alive in an
/// idle worker.
#[derive(Debug)]
pub struct Live {
    snapshot: ArcSwap<Snapshot>,
    published: watch::Sender<Published>,
    publications: Mutex<VecDeque<Publication>>,
    diverged: Mutex<Option<Arc<str>>>,
    /// The endpoints that this node discovered itself. If set, they replace the replicated ones.
    local_endpoints: watch::Sender<Option<Endpoints>>,
    listeners: watch::Sender<(Option<Revision>, Arc<NodeListeners>)>,
    trials: Trials,
    harmful_objects: watch::Sender<Vec<(ManagedBy, String)>>,

    issuer_results: IssuerResults,
    troubles: Troubles,
    member_addresses: ArcSwap<BTreeMap<IpAddr, bool>>,
    meters: Meters,
    held: OnceLock<Revision>,
    has_publisher_failed: AtomicBool,
}

impl Live {
    /// Creates a handle with the empty table of revision 0. Tables derived from it cannot decrypt
    /// secrets.
    pub fn new() -> Live {
        Live::with_keyring(Arc::default())
    }

    /// Creates a handle with the empty table of revision 0. Tables derived from it decrypt secrets
    /// with `keyring`.
    pub fn with_keyring(keyring: Arc<Keyring>) -> Live {
        let empty = Snapshot::with_keyring(keyring);
        let published = watch::Sender::new(empty.identity());
        Live {
            snapshot: ArcSwap::from_pointee(empty),
            published,
            publications: Mutex::default(),
            diverged: Mutex::default(),
            local_endpoints: watch::Sender::new(None),
            listeners: watch::Sender::default(),
            trials: Trials::default(),
            harmful_objects: watch::Sender::default(),

            issuer_results: IssuerResults::default(),
            troubles: Troubles::default(),
            member_addresses: ArcSwap::default(),
            meters: Meters::default(),
            held: OnceLock::new(),
            has_publisher_failed: AtomicBool::new(false),
        }
    }

    /// Returns the current snapshot.
    pub fn load(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// Reads the current snapshot, without the cost of a reference to it.
    #[inline]
    pub fn peek<T>(&self, read: impl FnOnce(&Snapshot) -> T) -> T {
        read(&self.snapshot.load())
    }

    /// Returns the channel for this node's listeners, and the revision that they follow. That is
    /// `None` until the proxy runs.
    pub fn listeners(&self) -> &watch::Sender<(Option<Revision>, Arc<NodeListeners>)> {
        &self.listeners
    }

    /// Returns the channel for the Kubernetes objects whose change does harm, each with a description.
    pub fn harmful_objects(&self) -> &watch::Sender<Vec<(ManagedBy, String)>> {
        &self.harmful_objects
    }

    /// Returns the trials that this node takes part in.
    pub fn trials(&self) -> &Trials {
        &self.trials
    }

    /// Makes all tables have the resources of `revision`. Call this before the publisher starts.
    pub fn hold(&self, revision: Revision) {
        self.held.get_or_init(|| revision);
    }

    /// Returns the revision that this node serves instead of the latest one.
    pub fn held(&self) -> Option<Revision> {
        self.held.get().copied()
    }

    /// Returns true if the node compiles no further revision.
    pub fn is_frozen(&self) -> bool {
        self.held().is_some() || self.has_publisher_failed()
    }

    /// Records that no further table will be published.
    pub fn note_publisher_failed(&self) {
        self.has_publisher_failed.store(true, Relaxed);
    }

    /// Returns true if no further table will be published, because the publisher has panicked.
    pub fn has_publisher_failed(&self) -> bool {
        self.has_publisher_failed.load(Relaxed)
    }

    /// Returns the keyring that the tables use to decrypt secrets.
    pub fn keyring(&self) -> Arc<Keyring> {
        Arc::clone(&self.snapshot.load().keyring)
    }

    /// Publishes a snapshot for new requests. Records the publication time and then notifies the
    /// watchers.
    pub fn store(&self, snapshot: Arc<Snapshot>) {
        snapshot.note_published();
        let identity = snapshot.identity();
        self.snapshot.store(snapshot);
        self.note(identity.revision);
        self.published.send_replace(identity);
    }

    /// Sets the endpoints that future tables are built with. `None` restores the replicated
    /// endpoints.
    pub fn set_local_endpoints(&self, endpoints: Option<Endpoints>) {
        self.local_endpoints.send_replace(endpoints);
    }

    /// Subscribes to changes made by [`set_local_endpoints`](Live::set_local_endpoints).
    pub fn local_endpoints(&self) -> watch::Receiver<Option<Endpoints>> {
        self.local_endpoints.subscribe()
    }

    /// Returns `state` with the local endpoints substituted, if any are set.
    pub fn with_local_endpoints(&self, state: State) -> State {
        match &*self.local_endpoints.borrow() {
            Some(endpoints) => state.with_endpoints(endpoints.clone()),
            None => state,
        }
    }

    /// Records that a table differed from the state that it was built from. The alarm stays set
    /// until the process exits, because wrong responses may already have been sent.
    pub fn raise_divergence(&self, difference: &str) {
        *self.diverged.lock() = Some(Arc::from(difference));
    }

    /// Returns the most recently recorded divergence, if any.
    pub fn divergence(&self) -> Option<Arc<str>> {
        self.diverged.lock().clone()
    }

    /// Returns up to `count` recorded publications, starting at revision `from`, oldest first.
    pub fn publications(&self, from: Revision, count: usize) -> Vec<Publication> {
        let publications = self.publications.lock();
        let first = publications.partition_point(|publication| publication.revision < from);
        publications
            .iter()
            .skip(first)
            .take(count)
            .copied()
            .collect()
    }

    fn note(&self, revision: Revision) {
        let now = clock_gettime(ClockId::Monotonic);
        let monotonic_nanos =
            now.tv_sec.unsigned_abs() * 1_000_000_000 + now.tv_nsec.unsigned_abs();
        let mut publications = self.publications.lock();
        // An ephemeral node's revision goes back when it follows a restored cluster.
        if publications
            .back()
            .is_some_and(|last| last.revision > revision)
        {
            publications.clear();
        }
        if publications.len() == PUBLICATIONS_MAX {
            publications.pop_front();
        }
        publications.push_back(Publication {
            revision,
            monotonic_nanos,
        });
    }

    /// Subscribes to publications. Every revision that the receiver sees is already live.
    pub fn published(&self) -> watch::Receiver<Published> {
        self.published.subscribe()
    }

    /// Returns the results of this node's fetches from token issuers.
    pub fn issuer_results(&self) -> &IssuerResults {
        &self.issuer_results
    }

    /// Returns this node's counts for quotas.
    pub fn meters(&self) -> &Meters {
        &self.meters
    }

    /// Returns the IP addresses of the cluster's members, each with whether it is this node's.
    pub fn member_addresses(&self) -> &ArcSwap<BTreeMap<IpAddr, bool>> {
        &self.member_addresses
    }

    /// Returns the problems that the parts of this node have noticed.
    pub fn troubles(&self) -> &Troubles {
        &self.troubles
    }
}

impl Default for Live {
    fn default() -> Live {
        Live::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publications_are_kept_in_order_and_bounded() {
        let live = Live::new();
        for revision in 1..=PUBLICATIONS_MAX as u64 + 10 {
            let mut snapshot = Snapshot::empty();
            // Each odd revision goes live together with the next even one.
            snapshot.revision = Revision(revision * 2);
            live.store(Arc::new(snapshot));
        }
        let all = live.publications(Revision::ZERO, usize::MAX);
        assert_eq!(all.len(), PUBLICATIONS_MAX);
        assert!(
            all.windows(2)
                .all(|pair| pair[0].revision < pair[1].revision
                    && pair[0].monotonic_nanos <= pair[1].monotonic_nanos)
        );
        let found = live.publications(Revision(101), 1);
        assert_eq!(
            found
                .iter()
                .map(|publication| publication.revision)
                .collect::<Vec<_>>(),
            [Revision(102)]
        );
        assert_eq!(live.publications(Revision(u64::MAX), 1), []);
    }
}
