//! The differences between a node under test and a real one.
//!
//! Under test, no thread lowers its priority, every request is sampled, and scripts are charged by
//! their steps. A result then does not depend on the machine's speed or load. Without the feature
//! `testing`, as in the installed program, none of this is compiled.

#[cfg(feature = "testing")]
mod clock;

use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(feature = "testing")]
pub use self::clock::TestClock;

/// The variable with which a test starts the program.
pub const VARIABLE: &str = "TESTING_RAFTGATE";

static IS_ACTIVE: AtomicBool = AtomicBool::new(true);

/// Returns true in a test, and in a program that a test has started.
#[inline]
pub fn is_active() -> bool {
    cfg!(feature = "testing") && IS_ACTIVE.load(Ordering::Relaxed)
}

/// Makes the program behave normally unless [`VARIABLE`] is set. The demo and the scenarios use
/// the same build as the tests.
pub fn follow_environment() {
    IS_ACTIVE.store(std::env::var_os(VARIABLE).is_some(), Ordering::Relaxed);
}
