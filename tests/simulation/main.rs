//! Runs three nodes on a simulated network, clock and disk. Consensus, storage, the state machine,
//! forwarding and the publisher run as in production, and a seed is the only source of randomness.
//!
//! The real parts are [`raftgate_raft::Node`] with openraft and gRPC over HTTP/2, the log store
//! and its writer, snapshots, the state, and the publisher with its table. TCP and time are
//! simulated by turmoil, which uses one thread and one runtime per node. A simulated log file
//! replaces sled, and loses unsynced data in a crash ([`disk`]). Metadata files and snapshots are
//! real files in a temporary directory, written and synced within one simulation step.
//!
//! A seed determines the faults ([`plan`]: crashes of any number of nodes, partitions, slow disks
//! and slow links) and the clients of every node ([`client`]). [`judge`] then checks everything
//! that the clients observed against the state's history. Each seed also runs with one fault that
//! never heals ([`lasting`]).
//!
//! Two runs of one seed produce the same trace, and a test checks this. openraft's random numbers
//! come from fastrand's thread-local generator. System randomness (Tokio's wake order, hash map
//! keys) comes from a generator that mad-turmoil substitutes for `getrandom`. That generator is
//! global to the process, so parallel seeds run in separate processes ([`work`]).
//!
//! ```sh
//! cargo test --test simulation                                    # a few seeds; .ci/long runs 400
//! RAFTGATE_SIMULATION_SEEDS=0..5000 cargo test --test simulation  # more seeds
//! RAFTGATE_SIMULATION_SEEDS=17..18 cargo test --test simulation   # replay one seed
//! ```

#![expect(
    clippy::unwrap_used,
    reason = "an unexpected result should fail the test"
)]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this is a custom test harness"
)]

mod client;
mod disk;
mod judge;
mod lasting;
mod node;
mod plan;
mod record;
mod work;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;

use clap::Parser;

use self::disk::Honesty;
use self::work::{Work, run_all};

const SEEDS: Range<u64> = 0..lasting::FAULTS.len() as u64;
const SEEDS_VARIABLE: &str = "RAFTGATE_SIMULATION_SEEDS";
/// The exit status that libtest uses for a failed test.
const FAILED: u8 = 101;
/// The exit status that clap uses for invalid arguments.
const USAGE_ERROR: u8 = 2;

/// Returns the configured seeds, or an error if the variable is not a non-empty range.
fn seeds() -> Result<Range<u64>, String> {
    let Some(text) = std::env::var_os(SEEDS_VARIABLE) else {
        return Ok(SEEDS);
    };
    let range = text.to_str().and_then(|text| text.split_once(".."));
    let range = range.and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
    range
        .filter(|range: &Range<u64>| !range.is_empty())
        .ok_or_else(|| {
            format!("{SEEDS_VARIABLE} must be a non-empty range such as 0..5000, found {text:?}")
        })
}

/// The libtest arguments that users and cargo pass to a test binary.
#[derive(Debug, Parser)]
struct Arguments {
    /// Run only the tests whose name contains one of these filters.
    filters: Vec<String>,
    /// List the tests instead of running them.
    #[arg(long)]
    list: bool,
    /// Match filters against the whole name.
    #[arg(long)]
    exact: bool,
    /// Skip the tests whose name contains this filter.
    #[arg(long, value_name = "FILTER")]
    skip: Vec<String>,
    /// Run only ignored tests. There are none.
    #[arg(long)]
    ignored: bool,
    /// Has no effect, because no test is ignored.
    #[arg(long)]
    include_ignored: bool,
    /// Has no effect, because output is never captured.
    #[arg(long, visible_alias = "no-capture")]
    nocapture: bool,
    /// The format of the list. `terse` omits the count.
    #[arg(long, value_parser = ["pretty", "terse"], default_value = "pretty")]
    format: String,
    /// Has no effect. Tests run one at a time, and each uses all processors.
    #[arg(long, value_name = "COUNT")]
    test_threads: Option<usize>,
}

impl Arguments {
    fn choose(&self, name: &str) -> bool {
        let fits = |filter: &String| {
            if self.exact {
                name == filter
            } else {
                name.contains(filter.as_str())
            }
        };
        !self.ignored
            && (self.filters.is_empty() || self.filters.iter().any(fits))
            && !self.skip.iter().any(fits)
    }
}

/// The tests, by name.
const CHECKS: [(&str, fn()); 4] = [
    (
        "writes_succeed_or_are_reported_during_lasting_faults",
        writes_succeed_or_are_reported_during_lasting_faults,
    ),
    (
        "every_seed_preserves_the_invariants",
        every_seed_preserves_the_invariants,
    ),
    ("a_seed_reproduces_its_trace", a_seed_reproduces_its_trace),
    (
        "a_disk_that_loses_synced_data_is_detected",
        a_disk_that_loses_synced_data_is_detected,
    ),
];

/// Behaves like a libtest binary: exits with 0 if all selected tests pass, 101 if one fails, and 2
/// on invalid arguments. libtest itself cannot be used, because it waits on a clock and this
/// process has only the simulated one.
fn main() -> ExitCode {
    if work::serve() {
        return ExitCode::SUCCESS;
    }
    let arguments = Arguments::parse();
    let chosen: Vec<_> = CHECKS
        .into_iter()
        .filter(|(name, _)| arguments.choose(name))
        .collect();
    if arguments.list {
        chosen.iter().for_each(|(name, _)| println!("{name}: test"));
        if arguments.format == "pretty" {
            println!("\n{} tests, 0 benchmarks", chosen.len());
        }
        return ExitCode::SUCCESS;
    }
    if let Err(error) = seeds() {
        eprintln!("error: {error}");
        return ExitCode::from(USAGE_ERROR);
    }
    println!("running {} tests", chosen.len());
    let mut failed = 0;
    for (name, check) in &chosen {
        let passed = std::panic::catch_unwind(check).is_ok();
        println!("test {name} ... {}", if passed { "ok" } else { "FAILED" });
        failed += usize::from(!passed);
    }
    let word = if failed == 0 { "ok" } else { "FAILED" };
    let passed = chosen.len() - failed;
    let filtered_out = CHECKS.len() - chosen.len();
    println!("test result: {word}. {passed} passed; {failed} failed; {filtered_out} filtered out");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(FAILED)
    }
}

fn every_seed_preserves_the_invariants() {
    let seeds = raftgate_testing::seeds(SEEDS_VARIABLE, SEEDS.end);
    let count = seeds.end - seeds.start;
    let (failed, report) = run_all(&Work {
        seeds,
        is_lasting: false,
        honesty: Honesty::Honest,
        trace: None,
    });
    println!("{count} seeds: {report:?}");
    assert_passed(&failed);
    // The run proves little unless enough operations succeeded.
    assert!(
        report.acknowledged > 50 * count && report.reads > 20 * count,
        "{report:?}"
    );
    if count >= 50 {
        let seen = [
            report.crashes,
            report.partitions,
            report.slow_disks,
            report.lost_batches,
            report.snapshots,
            report.unknown,
        ];
        assert!(seen.iter().all(|&seen| seen > 0), "{report:?}");
    }
}

fn assert_passed(failed: &BTreeMap<u64, String>) {
    for (seed, reason) in failed {
        println!(
            "seed {seed}: {reason}\n  again: {SEEDS_VARIABLE}={seed}..{} cargo test --test \
             simulation",
            seed + 1
        );
    }
    assert!(failed.is_empty(), "{} seeds failed", failed.len());
}

fn writes_succeed_or_are_reported_during_lasting_faults() {
    let (failed, _) = run_all(&Work {
        seeds: seeds().unwrap(),
        is_lasting: true,
        honesty: Honesty::Honest,
        trace: None,
    });
    assert_passed(&failed);
}

fn a_seed_reproduces_its_trace() {
    let directory = tempfile::tempdir().unwrap();
    let seeds = seeds().unwrap();
    // Check one seed per hundred.
    for seed in seeds.clone().take(seeds.count().div_ceil(100)) {
        let [first, second] = ["first", "second"].map(|name| {
            let path = directory.path().join(name);
            let (failed, _) = run_all(&Work {
                seeds: seed..seed + 1,
                is_lasting: false,
                honesty: Honesty::Honest,
                trace: Some(path.clone()),
            });
            assert!(failed.is_empty(), "{failed:?}");
            std::fs::read_to_string(path).unwrap()
        });
        let differs = first
            .lines()
            .zip(second.lines())
            .position(|(one, other)| one != other);
        if let Some(at) = differs {
            let around = |trace: &str| {
                trace
                    .lines()
                    .skip(at.saturating_sub(3))
                    .take(5)
                    .collect::<Vec<_>>()
                    .join("\n")
            };
            panic!(
                "seed {seed}, line {at}:\n{}\n--- and\n{}",
                around(&first),
                around(&second)
            );
        }
        assert_eq!(first.len(), second.len(), "seed {seed}");
        assert!(
            first.lines().count() > 1000,
            "seed {seed}: {}",
            first.lines().count()
        );
    }
}

fn a_disk_that_loses_synced_data_is_detected() {
    let finds = |seed| {
        !run_all(&Work {
            seeds: seed..seed + 2,
            is_lasting: false,
            honesty: Honesty::Forgetful,
            trace: None,
        })
        .0
        .is_empty()
    };
    assert!(
        (0..20).step_by(2).any(finds),
        "no seed detected the data loss"
    );
}
