//! Types for node ids, revisions and timestamps.

use std::borrow::Cow;
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

/// The id of a Raft node within its cluster. The id of a removed member is never reused.
pub type NodeId = u64;

/// The IDs that a cluster gives to ephemeral nodes.
pub const EPHEMERAL_IDS: std::ops::Range<NodeId> = 1 << 32..1 << 33;

/// The number of transactions that changed something: 1, 2, 3 and so on, without gaps. Zero is the
/// empty state.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision of the empty state.
    pub const ZERO: Revision = Revision(0);

    /// Returns the revision that the next change creates.
    #[must_use]
    pub fn next(self) -> Revision {
        Revision(self.0 + 1)
    }
}

impl JsonSchema for Revision {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Revision".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        u64::json_schema(generator)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Milliseconds since the Unix epoch, according to a proposer's wall clock.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Converts a time of the system's clock.
    pub fn of(time: SystemTime) -> Timestamp {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    /// Converts seconds since the Unix epoch, as in a certificate.
    pub fn of_seconds(seconds: i64) -> Timestamp {
        Timestamp(seconds.max(0).cast_unsigned().saturating_mul(1000))
    }

    /// Returns the whole seconds since the Unix epoch.
    pub fn seconds(self) -> i64 {
        (self.0 / 1000).cast_signed()
    }

    /// Adds `milliseconds`, saturating on overflow.
    #[must_use]
    pub fn plus_millis(self, milliseconds: u64) -> Timestamp {
        Timestamp(self.0.saturating_add(milliseconds))
    }
}
