//! Points at which the fault-injection suite can abort the process to simulate a crash.
//!
//! In builds with the `crash-points` feature, the `FAILPOINTS` variable arms these points, using
//! the syntax of the `fail` crate. For example, `FAILPOINTS='append-synced=7*off->return'` aborts
//! the process the eighth time that point is reached. Other builds contain none of this code.

/// The names of all crash points.
pub const CRASH_POINTS: [&str; 23] = [
    "vote-begun",
    "vote-once",
    "vote-synced",
    "append-queued",
    "append-applied",
    "append-synced",
    "append-marked",
    "committed-queued",
    "apply-begun",
    "apply-published",
    "table-built",
    "table-published",
    "snapshot-written",
    "snapshot-renamed",
    "install-begun",
    "install-kept",
    "purge-noted",
    "purge-half",
    "truncate-marked",
    "truncate-half",
    "forward-begun",
    "forward-answered",
    "members-joint",
];

/// Arms the crash points listed in `FAILPOINTS` for the lifetime of the process.
#[cfg(feature = "crash-points")]
pub fn arm_crash_points() {
    tracing::warn!("this program was built with crash points and is only meant for tests");
    std::mem::forget(fail::FailScenario::setup());
}

/// Does nothing, because this build has no crash points.
#[cfg(not(feature = "crash-points"))]
pub const fn arm_crash_points() {}

/// Aborts the process if this crash point is armed.
#[cfg(feature = "crash-points")]
pub fn crash_point(name: &'static str) {
    fail::fail_point!(name, |_| end(name));
}

#[cfg(feature = "crash-points")]
fn end(name: &str) {
    tracing::error!("crash point {name}");
    super::logging::flush();
    std::process::abort();
}

/// Does nothing, because this build has no crash points.
#[cfg(not(feature = "crash-points"))]
#[inline(always)]
pub const fn crash_point(_name: &'static str) {}
