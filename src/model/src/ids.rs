//! Types for node ids, revisions and timestamps.

use std::borrow::Cow;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::DateTime;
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

    /// Parses a time in RFC 3339 format that is not before 1970.
    pub fn parse(text: &str) -> Option<Timestamp> {
        let time: jiff::Timestamp = text.parse().ok()?;
        time.as_millisecond().try_into().ok().map(Timestamp)
    }

    /// Formats the time as RFC 3339, in whole seconds.
    pub fn rfc3339(self) -> String {
        format!("{:.0}Z", self.in_utc())
    }

    /// Formats the time as RFC 3339, with milliseconds.
    pub fn rfc3339_millis(self) -> String {
        format!("{:.3}Z", self.in_utc())
    }

    /// Returns the date and time, but at most the last second that RFC 3339 can represent.
    fn in_utc(self) -> DateTime {
        const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
        const LAST_MILLIS: u64 = 253_402_300_799_000;
        EPOCH.saturating_add(Duration::from_millis(self.0.min(LAST_MILLIS)))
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
