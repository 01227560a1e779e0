//! Seeds for the randomized table tests.
//!
//! To reproduce a failure, run its seed with
//! `RAFTGATE_TABLE_SEEDS=17..18 cargo test -p raftgate-table`. `.ci/long` runs hundreds of seeds.

use std::ops::Range;

const SEEDS_VARIABLE: &str = "RAFTGATE_TABLE_SEEDS";

/// Returns the range from the environment variable, or the first `count` seeds if it is not set.
pub(super) fn seeds(count: u64) -> Range<u64> {
    let Ok(text) = std::env::var(SEEDS_VARIABLE) else {
        return 0..count;
    };
    let range = text
        .split_once("..")
        .and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    range
        .filter(|range| !range.is_empty())
        .unwrap_or_else(|| panic!("{SEEDS_VARIABLE} is a range such as 0..5000, found {text:?}"))
}
