//! Protocol limits and feature levels. All nodes of a cluster must use the same values, because
//! `apply` refuses commands based on them.

use std::time::Duration;

/// The highest feature level that this version supports. The level determines the allowed content
/// of commands, state and snapshots. Each release has one level. A cluster can be raised to a level
/// once every member supports it; after that, older versions cannot join.
pub const FEATURE_LEVEL_MAX: u32 = if cfg!(feature = "next-format") {
    LEVEL_OF_0_8 + 1
} else {
    LEVEL_OF_0_8
};

/// The feature level required for everything that a member of version 0.7.0 cannot read.
pub const LEVEL_OF_0_8: u32 = 53;

/// The feature level of the previous release, 0.7.0. Members that lack it are refused, and a cluster
/// below it raises itself.
pub const FEATURE_LEVEL_MIN: u32 = 52;

/// The two ways to upgrade a cluster that has a member from before the previous release.
pub const UPGRADE_PATHS: &str =
    "upgrade all nodes to 0.7.0 first, or stop all nodes and start them with the new version";

/// The feature level from which the state's clock ignores the times of commands.
pub(crate) const CLOCK_LEVEL: u32 = 30;

/// The feature level from which teams have their own shares of the history.
pub const SHARES_LEVEL: u32 = 19;

/// The feature level from which a range of IDs is reserved for ephemeral nodes.
pub(crate) const SCALE_LEVEL: u32 = 18;

/// The default silence after which the leader removes an ephemeral node.
pub const EPHEMERAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of ephemeral members. Every change of members stores the whole list.
pub const EPHEMERAL_NODES_MAX: usize = 500;

/// The maximum number of operations in one transaction.
pub const TRANSACTION_OPERATIONS_MAX: usize = 10_000;

/// The maximum size of one transaction, counting the names and documents of its operations.
pub const TRANSACTION_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of uploads that can be staged at the same time.
pub(crate) const UPLOADS_MAX: usize = 8;

/// The maximum number of operations across all staged uploads.
pub(crate) const STAGED_OPERATIONS_MAX: usize = 2_000_000;

/// The maximum total size of all staged uploads, counting names and documents.
pub(crate) const STAGED_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The minimum time that a staged upload is kept after its last chunk, measured by the state's
/// clock.
pub(crate) const UPLOAD_RETENTION: Duration = Duration::from_secs(600);

/// The maximum size of one document (a resource's canonical spec).
pub const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;

/// The maximum length of a resource's name.
pub(crate) const NAME_CHARS_MAX: usize = 253;

/// The maximum length of an idempotency key, including the caller's scope.
pub(crate) const IDEMPOTENCY_KEY_BYTES_MAX: usize = 512;

/// The minimum time that an idempotency key is remembered, measured by the state's clock.
pub(crate) const IDEMPOTENCY_RETENTION: Duration = Duration::from_secs(600);

/// The maximum number of remembered idempotency keys.
pub(crate) const IDEMPOTENCY_KEYS_MAX: usize = 100_000;

/// The maximum size of the idempotency memory.
pub(crate) const IDEMPOTENCY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum number of revisions in the history.
pub const HISTORY_REVISIONS_MAX: usize = 10_000;

/// The maximum size of the history. The newest revision is always kept.
pub(crate) const HISTORY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The maximum amount by which one command can advance the state's clock below feature level 30.
pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_secs(60);

/// The maximum number of accounts.
pub(crate) const ACCOUNTS_MAX: usize = 10_000;

/// The maximum number of tokens of one account.
pub(crate) const TOKENS_PER_ACCOUNT_MAX: usize = 16;

/// The number of changes of accounts that are retained.
pub(crate) const ACCESS_EVENTS_MAX: usize = 1_000;

/// The maximum length of the reason for a change.
pub const MESSAGE_BYTES_MAX: usize = 256;
