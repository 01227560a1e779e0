//! Deliberate bugs that the fault-injection suite must detect. If the suite misses one, it has a
//! gap in its coverage.
//!
//! A build with the `known-bugs` feature enables the bug named in `RAFTGATE_KNOWN_BUG`, and logs a
//! warning at startup. Other builds contain none of this code.
//!
//! Each bug needs a case in `jepsen/src/bugs.rs`. A test there reads the names from this file.

/// A deliberate bug. Each one breaks an invariant in docs/internals/fault-testing.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KnownBug {
    /// The log is flushed but not synced, so a power cut loses acknowledged changes (I1).
    FlushWithoutSync,
    /// The vote is written but not synced, so a node can vote twice in a term after a power cut.
    VoteNotSynced,
    /// A linearizable read returns the local state without confirmation (I2).
    StaleRead,
    /// A snapshot claims to cover one more entry than it does (I1, I4).
    SnapshotOneAhead,
    /// A write with an unknown outcome is retried even though it has no idempotency key (I9).
    BlindRetry,
    /// A restarted leader keeps leading in its old term. This has no effect, because openraft 0.10.2
    /// made that behaviour safe.
    LeaderRestore,
    /// A node publishes entries that are appended but not committed (I4, I5).
    PublishOnAppend,
    /// A node whose data directory was wiped can rejoin under its old ID (I1).
    IdReuse,
    /// A routing table reports a revision without containing that revision's changes, until the
    /// background check rebuilds the table (I5).
    StaleTable,
    /// Members do not send each other their rate limit counts (I11).
    CountsNotSent,
    /// Members add each other's rate limit counts twice (I11).
    CountsAddedTwice,
    /// A partitioned node allows the full rate limit (I11).
    SilenceUnnoticed,
    /// A restarted member does not receive the current bucket levels (I11).
    RestartForgets,
    /// A resumed watch skips the revisions that were published while the client was disconnected
    /// (I10).
    WatchSkipsBacklog,
    /// A node trusts its own copy of the accounts, so a lagging node accepts a revoked token.
    RevocationUnchecked,
    /// A cached response counts as fetched when it arrives, so that a purge misses the
    /// fetches in flight.
    PurgeMissesFetches,
    /// A repeated report of usage gets a new ID.
    UsageCountedTwice,
    /// A node does not report that it receives no changes (I13).
    ReceptionUnnoticed,
    /// A drain does not wait for the requests that are still in a guard.
    DrainSkipsGuards,
    /// A node keeps serving a trial without the leader (I14).
    GrantNeverExpires,
    /// A node confirms a change before it has stored that the change is committed (I3).
    ConfirmsEarly,
}

impl KnownBug {
    /// Returns the name that selects this bug in `RAFTGATE_KNOWN_BUG`.
    #[cfg(feature = "known-bugs")]
    fn name(self) -> &'static str {
        match self {
            KnownBug::FlushWithoutSync => "flush-without-sync",
            KnownBug::VoteNotSynced => "vote-not-synced",
            KnownBug::StaleRead => "stale-read",
            KnownBug::SnapshotOneAhead => "snapshot-one-ahead",
            KnownBug::BlindRetry => "blind-retry",
            KnownBug::LeaderRestore => "leader-restore",
            KnownBug::PublishOnAppend => "publish-on-append",
            KnownBug::IdReuse => "id-reuse",
            KnownBug::StaleTable => "stale-table",
            KnownBug::CountsNotSent => "counts-not-sent",
            KnownBug::CountsAddedTwice => "counts-added-twice",
            KnownBug::SilenceUnnoticed => "silence-unnoticed",
            KnownBug::RestartForgets => "restart-forgets",
            KnownBug::WatchSkipsBacklog => "watch-skips-backlog",
            KnownBug::RevocationUnchecked => "revocation-unchecked",
            KnownBug::PurgeMissesFetches => "purge-misses-fetches",
            KnownBug::UsageCountedTwice => "usage-counted-twice",
            KnownBug::ReceptionUnnoticed => "reception-unnoticed",
            KnownBug::DrainSkipsGuards => "drain-skips-guards",
            KnownBug::GrantNeverExpires => "grant-never-expires",
            KnownBug::ConfirmsEarly => "confirms-early",
        }
    }

    /// Returns true if `RAFTGATE_KNOWN_BUG` enables this bug.
    #[cfg(feature = "known-bugs")]
    pub fn is_on(self) -> bool {
        selected() == self.name()
    }

    /// Crashes on a route called `poison`, if the bug `abort-PHASE` or `panic-PHASE` is on. The phases
    /// are `compiling` and `serving`.
    #[inline]
    pub fn crash_on_poison(phase: &str, route: &str) {
        if cfg!(feature = "known-bugs") && route == "poison" {
            match selected().strip_suffix(phase) {
                Some("abort-") => std::process::abort(),
                action => assert!(action != Some("panic-"), "the route is poison"),
            }
        }
    }

    /// Returns false, because this build has no deliberate bugs.
    #[cfg(not(feature = "known-bugs"))]
    pub const fn is_on(self) -> bool {
        false
    }
}

/// Returns the name of the bug that is on.
fn selected() -> &'static str {
    static NAME: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    if !cfg!(feature = "known-bugs") {
        return "";
    }
    NAME.get_or_init(|| {
        let name = std::env::var("RAFTGATE_KNOWN_BUG").unwrap_or_default();
        tracing::warn!(
            name,
            "this program was built with known bugs and is only meant for tests"
        );
        name
    })
}

/// Sleeps for a random time of up to `RAFTGATE_SYNC_DELAY_MS` before the log is synced, to widen
/// the window for a crash between append and sync. This is not a bug: a correct build still passes.
#[cfg(feature = "known-bugs")]
pub fn delay_sync() {
    static DELAY_MAX_MS: std::sync::OnceLock<u64> = std::sync::OnceLock::new();
    let delay_max_ms = *DELAY_MAX_MS.get_or_init(|| {
        std::env::var("RAFTGATE_SYNC_DELAY_MS")
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(0)
    });
    if delay_max_ms > 0 {
        std::thread::sleep(std::time::Duration::from_millis(fastrand::u64(
            ..=delay_max_ms,
        )));
    }
}

/// Does nothing, because this build has no sync delay.
#[cfg(not(feature = "known-bugs"))]
pub const fn delay_sync() {}
