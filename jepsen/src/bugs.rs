//! Tests the suite itself. The suite must catch each known bug within a limited number of seeds,
//! and the bug-free program must pass with the seed that caught the bug.
//!
//! The program under test must be built with the `known-bugs` feature. It behaves correctly unless
//! `RAFTGATE_KNOWN_BUG` is set.
//!
//! A bug counts as caught only if one of the verdicts that the bug can affect fails. A run also
//! fails if its fault never took effect, but that does not count as catching the bug.

use std::fmt::Write as _;
use std::process::{ExitCode, Termination as _};

use anyhow::Context as _;
use clap::Args;

use crate::check;
use crate::matrix::part_of;
use crate::request::Request;
use crate::runner::{self, TestEnvironment};
use crate::terminal::say;
use crate::test::{Outcome, Results};
use crate::verdict;

/// The environment variable that enables a known bug in a node.
const BUG_VARIABLE: &str = "RAFTGATE_KNOWN_BUG";
const DELAY_VARIABLE: &str = "RAFTGATE_SYNC_DELAY_MS";

/// Checks that the suite catches each known bug.
#[derive(Debug, Args)]
pub(crate) struct Bugs {
    /// Run only the bug with this name.
    #[arg(long, conflicts_with = "parts")]
    only: Option<String>,
    /// The maximum number of seeds to try per bug. The seed that catches a bug can vary between
    /// runs.
    #[arg(long, default_value_t = 10)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The duration of each test, in seconds.
    #[arg(long, default_value_t = 20)]
    time: u64,
    /// The number of parts into which the bugs are divided.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    parts: u16,
    /// The part to run, starting at 1.
    #[arg(long, default_value_t = 1)]
    part: u16,
}

/// A known bug and the test that exposes it.
struct Case {
    bug: &'static str,
    breaks: &'static str,
    workload: &'static str,
    nemesis: &'static str,
    /// The verdicts whose failure counts as catching the bug.
    by: &'static [&'static str],
    /// The maximum delay added to each disk sync, in milliseconds. The delay also applies to the
    /// bug-free run.
    delay_ms: u32,
}

const CASES: [Case; 20] = [
    // The delay keeps the next write from storing the commit before the power is cut.
    case(
        "confirms-early",
        "I3",
        "register",
        "power-cut-all",
        &["final"],
        100,
    ),
    case(
        "drain-skips-guards",
        "final",
        "deploys",
        "kill-leader",
        &["final"],
        0,
    ),
    case(
        "reception-unnoticed",
        "I13",
        "register",
        "clone",
        &["I13"],
        0,
    ),
    case(
        "flush-without-sync",
        "I1",
        "set",
        "power-cut-all",
        &["I1", "nodes"],
        0,
    ),
    case(
        "vote-not-synced",
        "vote never lower",
        "register",
        "power-cut-majority",
        &["I1", "I4", "nodes"],
        0,
    ),
    case(
        "stale-read",
        "I2",
        "register",
        "partition-leader-minority",
        &["I2"],
        0,
    ),
    case(
        "publish-on-append",
        "I4, I5",
        "txn",
        "partition-leader-minority",
        &["I1", "I3", "I4", "I5"],
        0,
    ),
    case(
        "snapshot-one-ahead",
        "I1, I4",
        "register",
        "snapshot-behind",
        &["I1", "I2", "I4"],
        0,
    ),
    case(
        "blind-retry",
        "I2, I9",
        "register",
        "kill-leader",
        &["I2", "I9"],
        100,
    ),
    case("id-reuse", "I1", "set", "wiped-disk", &["I1", "final"], 0),
    case("stale-table", "I5", "txn", "kill-leader", &["I5"], 0),
    case(
        "watch-skips-backlog",
        "I10",
        "watch",
        "kill-leader",
        &["I10"],
        0,
    ),
    case(
        "counts-not-sent",
        "I11",
        "limits",
        "leader-transfer",
        &["I11"],
        0,
    ),
    case(
        "counts-added-twice",
        "I11",
        "limits",
        "leader-transfer",
        &["I11"],
        0,
    ),
    case(
        "silence-unnoticed",
        "I11",
        "limits",
        "partition-leader-minority",
        &["I11"],
        0,
    ),
    case(
        "restart-forgets",
        "I11",
        "limits",
        "kill-follower",
        &["I11"],
        0,
    ),
    case(
        "revocation-unchecked",
        "I12",
        "tokens",
        "partition-leader-minority",
        &["I12"],
        0,
    ),
    // A report is repeated only if its write times out, and is committed nevertheless.
    case(
        "usage-counted-twice",
        "final",
        "quotas",
        "hung-disk-majority,leader-transfer",
        &["final"],
        0,
    ),
    case(
        "purge-misses-fetches",
        "final",
        "cache",
        "kill-leader",
        &["final"],
        0,
    ),
    case(
        "grant-never-expires",
        "I14",
        "trials",
        "partition-all",
        &["I14"],
        0,
    ),
];

const fn case(
    bug: &'static str,
    breaks: &'static str,
    workload: &'static str,
    nemesis: &'static str,
    by: &'static [&'static str],
    delay_ms: u32,
) -> Case {
    Case {
        bug,
        breaks,
        workload,
        nemesis,
        by,
        delay_ms,
    }
}

impl Case {
    /// Returns the failed verdicts that count as catching the bug.
    fn caught<'a>(&self, results: &'a Results) -> Vec<&'a str> {
        let failed = results
            .verdicts
            .iter()
            .filter(|verdict| verdict.outcome == Outcome::Fail);
        failed
            .map(|verdict| verdict.name.as_str())
            .filter(|name| self.by.contains(name))
            .collect()
    }
}

impl Bugs {
    /// Runs the selected cases, prints a table of results, and saves the table in the store.
    pub(crate) async fn run(&self, test_env: &TestEnvironment) -> anyhow::Result<ExitCode> {
        let cases: Vec<&Case> = part_of(&CASES, self.part, self.parts)?
            .filter(|case| self.only.as_ref().is_none_or(|only| only == case.bug))
            .collect();
        let names = || CASES.map(|case| case.bug).join(", ");
        anyhow::ensure!(
            !cases.is_empty(),
            "unknown bug; valid values are {}",
            names()
        );
        let mut worst = Outcome::Pass;
        let mut table = "| bug | breaks | workload, fault | caught with seed | by | the sound \
                         program |\n|---|---|---|---|---|---|\n"
            .to_owned();
        for case in cases {
            let (line, outcome) = self.try_to_catch(case, test_env).await?;
            writeln!(table, "{line}")?;
            if outcome != Outcome::Pass {
                worst = Outcome::Fail;
            }
        }
        std::fs::create_dir_all(&test_env.store)?;
        std::fs::write(test_env.store.join("bugs.md"), &table).context("write bugs.md")?;
        say!("{table}");
        Ok(worst.report())
    }

    async fn try_to_catch(
        &self,
        case: &Case,
        test_env: &TestEnvironment,
    ) -> anyhow::Result<(String, Outcome)> {
        let begin = format!(
            "| `{}` | {} | {}, {} |",
            case.bug, case.breaks, case.workload, case.nemesis
        );
        for seed in self.seed..self.seed + self.seeds {
            say!("known bug {}", case.bug);
            let results = self.run_one(case, seed, Some(case.bug), test_env).await?;
            let caught = case.caught(&results);
            if caught.is_empty() {
                continue;
            }
            say!("the sound program");
            let sound = check::overall(&self.run_one(case, seed, None, test_env).await?);
            let word = verdict::word(sound);
            return Ok((
                format!("{begin} {seed} | {} | {word} |", caught.join(", ")),
                sound,
            ));
        }
        Ok((
            format!("{begin} **not in {} seeds** | | |", self.seeds),
            Outcome::Fail,
        ))
    }

    async fn run_one(
        &self,
        case: &Case,
        seed: u64,
        bug: Option<&str>,
        test_env: &TestEnvironment,
    ) -> anyhow::Result<Results> {
        let request = crate::matrix::complete(Request {
            workload: case.workload.to_owned(),
            nemesis: case.nemesis.split(',').map(str::to_owned).collect(),
            nodes: 3,
            time: self.time,
            seed,
        });
        let mut test_env = test_env.clone();
        test_env.store = test_env
            .store
            .join(bug.map_or_else(|| format!("sound-{}", case.bug), |bug| format!("bug-{bug}")));
        let variables = [
            (BUG_VARIABLE, bug.map(str::to_owned)),
            (
                DELAY_VARIABLE,
                (case.delay_ms > 0).then(|| case.delay_ms.to_string()),
            ),
        ];
        let set = variables
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)));
        test_env.settings.environment = set.collect();
        let finished = runner::run(&request, &test_env).await?;
        verdict::print(&finished.results);
        if let Some(bug) = bug {
            let log =
                std::fs::read_to_string(finished.directory.join("node1.log")).unwrap_or_default();
            let is_built = log.contains("built with known bugs") && log.contains(bug);
            anyhow::ensure!(
                is_built,
                "the program was built without the bug {bug}; build it with --features known-bugs \
                 and pass its path with --binary"
            );
        }
        Ok(finished.results)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::nemesis::Fault;
    use crate::test::Verdict;

    #[test]
    fn only_a_related_verdict_catches_a_bug() {
        let failed = |names: &[&str]| {
            let verdict = |name: &&str| Verdict {
                name: (*name).to_owned(),
                outcome: Outcome::Fail,
                detail: String::new(),
            };
            Results {
                verdicts: names.iter().map(verdict).collect(),
                numbers: Vec::new(),
            }
        };
        for case in CASES {
            assert!(
                case.caught(&failed(&["coverage", "operations", "phases", "history"]))
                    .is_empty(),
                "{}",
                case.bug
            );
            assert_eq!(
                case.caught(&failed(&["coverage", case.by[0]])),
                [case.by[0]]
            );
        }
    }

    #[test]
    fn every_bug_of_the_gateway_has_a_case() {
        let source = include_str!("../../src/observe/src/known_bugs.rs");
        // `leader-restore` has no effect, and the tests of the processes cover the two crashes.
        let others = ["known-bugs", "leader-restore", "abort-", "panic-"];
        let is_name = |text: &&str| text.contains('-') && !text.contains(' ');
        let literals = source.split('"').skip(1).step_by(2);
        let names = literals
            .filter(is_name)
            .filter(|name| !others.contains(name));
        assert_eq!(
            BTreeSet::from_iter(names),
            BTreeSet::from(CASES.map(|case| case.bug))
        );
    }

    #[test]
    fn every_case_can_be_run() {
        for case in CASES {
            assert!(
                crate::request::workload(case.workload).is_ok()
                    && case
                        .nemesis
                        .split(',')
                        .all(|name| Fault::by_name(name).is_some()),
                "{}",
                case.bug
            );
        }
    }
}
