//! The records of single requests that a node keeps in memory.

use crate::callers::Callers;
use crate::callers::unrefused::Unrefused;
use crate::consumer_use::ConsumerUses;
use crate::kept::KeptRequests;
use crate::recent_errors::RecentErrors;
use crate::tail::Tails;

/// The recorders to which all workers write, and which the admin API reads.
#[derive(Debug, Default)]
pub struct RequestRecords {
    /// The clients that follow this node's requests.
    pub tails: Tails,
    /// The failed and slow requests.
    pub kept: KeptRequests,
    /// The largest callers.
    pub callers: Callers,
    /// The requests that limits with `reportOnly` would have refused.
    pub unrefused: Unrefused,
    pub(super) recent_errors: RecentErrors,
    pub(super) consumer_uses: ConsumerUses,
}
