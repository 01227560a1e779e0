//! The records of single requests that a node keeps in memory.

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
    pub(super) recent_errors: RecentErrors,
    pub(super) consumer_uses: ConsumerUses,
}
