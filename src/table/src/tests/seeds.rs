//! Seeds for the randomized table tests.
//!
//! To reproduce a failure, run its seed with
//! `RAFTGATE_TABLE_SEEDS=17..18 cargo test -p raftgate-table`. `.ci/long` runs hundreds of seeds.

use std::ops::Range;

const SEEDS_VARIABLE: &str = "RAFTGATE_TABLE_SEEDS";

/// Returns the range from the environment variable, or the first `count` seeds if it is not set.
pub(super) fn seeds(count: u64) -> Range<u64> {
    raftgate_testing::seeds(SEEDS_VARIABLE, count)
}
