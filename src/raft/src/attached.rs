//! The parts that the program attaches to a node after its start.

use std::sync::{Arc, OnceLock};

use raftgate_base::membership::MembershipLease;
use tokio::sync::watch;

use crate::controller::{Reports, Role};
use crate::inspection::Inspector;
use crate::membership::cluster_keys::Keys;
use crate::places::PlaceSharing;
use crate::rate_limits::CountSharing;
use crate::upkeep::Host;

/// The connections between a node and the rest of the program. An ephemeral node keeps them when it
/// joins again.
#[derive(Debug, Default)]
pub(super) struct Attached {
    pub(super) keys: Keys,
    /// The rate limit counts, if this node serves requests.
    pub(super) count_sharing: OnceLock<Arc<CountSharing>>,
    /// The places of services and callers, if this node serves requests.
    pub(super) place_sharing: OnceLock<Arc<PlaceSharing>>,
    pub(super) host: OnceLock<Box<dyn Host>>,
    /// The receiver of the admin API's queries, once that API is running.
    pub(super) inspector: OnceLock<Box<dyn Inspector>>,
    pub(super) proxy_inbox: OnceLock<Box<dyn Inspector>>,
    /// The reports of the controllers that run on this node.
    pub(super) reports: Arc<Reports>,
    /// This node's role for controllers. It is polled, because silence causes no event.
    pub(super) role: watch::Sender<Role>,
    pub(super) membership_lease: MembershipLease,
}
