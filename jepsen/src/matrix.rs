//! The test matrix, which runs every fault with the workload most likely to expose its effects.

use std::collections::BTreeMap;
use std::fmt;
use std::process::{ExitCode, Termination as _};

use anyhow::Context as _;
use clap::Args;

use crate::check;
use crate::history::{Event, Kind, Op, Process};
use crate::nemesis::Fault;
use crate::request::{self, Request, TIME_MAX};
use crate::runner::{self, TestEnvironment};
use crate::terminal::say;
use crate::test::Outcome;
use crate::verdict;

/// Runs all tests in sequence.
#[derive(Debug, Args)]
pub(crate) struct Matrix {
    /// The number of cluster members.
    #[arg(long, default_value = "3", value_parser = request::nodes, value_name = "3|5")]
    nodes: u32,
    /// The duration of each test, in seconds. A test with a long fault takes at least 40.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=TIME_MAX))]
    time: u64,
    /// The seed of the first test. It increases by one for each test.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only tests whose name contains this string.
    #[arg(long)]
    only: Option<String>,
    /// The number of parts into which the tests are divided.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    parts: u16,
    /// The part to run, starting at 1.
    #[arg(long, default_value_t = 1)]
    part: u16,
}

/// Statistics aggregated over all tests.
#[derive(Debug, Default)]
struct Totals {
    sums: BTreeMap<String, f64>,
    greatest: BTreeMap<String, f64>,
    recoveries: Vec<f64>,
    outcomes: BTreeMap<String, u64>,
}

/// The statistics that are summed over all tests.
const SUMMED: [&str; 8] = [
    "operations",
    "acknowledged",
    "lost",
    "proxied requests",
    "proxied requests failed",
    "proxied requests failed and excused",
    "faults",
    "power cuts",
];
const GREATEST: [&str; 3] = [
    "recovery max s",
    "write gap max s",
    "write gap rolling max s",
];

impl Totals {
    /// Counts a test with this outcome.
    fn count(&mut self, outcome: &str) {
        *self.outcomes.entry(outcome.to_owned()).or_default() += 1;
    }

    fn add(&mut self, numbers: &[(String, f64)]) {
        for (name, number) in numbers {
            if SUMMED.contains(&name.as_str()) {
                *self.sums.entry(name.clone()).or_default() += number;
            }
            if GREATEST.contains(&name.as_str()) {
                let greatest = self.greatest.entry(name.clone()).or_default();
                *greatest = greatest.max(*number);
            }
            if name == "recovery p50 s" {
                self.recoveries.push(*number);
            }
        }
    }
}

impl fmt::Display for Totals {
    /// Formats the summary table of `RESULTS.md`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = |name: &str| self.sums.get(name).copied().unwrap_or(0.0);
        let greatest = |name: &str| {
            self.greatest
                .get(name)
                .map_or_else(|| "-".to_owned(), |seconds| format!("{seconds:.2} s"))
        };
        let mut recoveries = self.recoveries.clone();
        recoveries.sort_by(f64::total_cmp);
        let median = recoveries
            .get(recoveries.len() / 2)
            .map_or_else(|| "-".to_owned(), |median| format!("{median:.2} s"));
        let failed = sum("proxied requests failed");
        let excused = sum("proxied requests failed and excused");
        let outcomes = self
            .outcomes
            .iter()
            .map(|(word, count)| format!("{count} {word}"))
            .collect::<Vec<_>>()
            .join(", ");
        writeln!(f, "| tests | {outcomes} |")?;
        writeln!(f, "| operations | {} |", sum("operations"))?;
        writeln!(
            f,
            "| acknowledged changes, lost | {}, **{}** |",
            sum("acknowledged"),
            sum("lost")
        )?;
        writeln!(
            f,
            "| faults that took effect; of them power cuts | {}; {} |",
            sum("faults"),
            sum("power cuts")
        )?;
        writeln!(
            f,
            "| proxied requests; failed; excused; not excused | {}; {failed}; {excused}; **{}** |",
            sum("proxied requests"),
            failed - excused
        )?;
        let longest = greatest("recovery max s");
        writeln!(
            f,
            "| recovery (healed until a write and a read at every node): median of the tests' \
             medians, longest | {median}, {longest} |"
        )?;
        writeln!(
            f,
            "| longest time without a write | {} |",
            greatest("write gap max s")
        )?;
        write!(
            f,
            "| the same in a rolling restart or upgrade | {} |",
            greatest("write gap rolling max s")
        )
    }
}

/// The workloads. Each is also run with `none` and with `mix`.
const WORKLOADS: [&str; 16] = [
    "register",
    "txn",
    "set",
    "watch",
    "traffic",
    "membership",
    "endpoints",
    "limits",
    "tokens",
    "ephemeral",
    "listeners",
    "cache",
    "deploys",
    "quotas",
    "capacity",
    "trials",
];

/// The minimum duration of a test with a long fault, in seconds.
const LONG_TIME_MIN: u64 = 40;

/// The number of columns in the table of tests.
const COLUMNS: usize = 12;

/// Faults that the nemesis does not inject, each paired with the reason.
const ELSEWHERE: [(&str, &str); 3] = [
    (
        "reorder",
        "packet reordering happens below TCP and requires netem, which this kernel lacks; a \
         proxied stream cannot be reordered, because TCP restores the order",
    ),
    (
        "a sync that fails once and then succeeds",
        "requires a library preloaded ahead of the C library; see tests/processes/disk.rs",
    ),
    (
        "a node of another cluster",
        "its first message is rejected before it can have any effect; see \
         src/raft/src/tests/strangers.rs",
    ),
];

impl Matrix {
    /// Runs the selected tests, and saves the table in the store after each one.
    pub(crate) async fn run(&self, test_env: &TestEnvironment) -> anyhow::Result<ExitCode> {
        let requests = self.requests()?;
        let mut worst = Outcome::Pass;
        let mut broken = 0;
        let mut totals = Totals::default();
        let mut rows = Vec::new();
        std::fs::create_dir_all(&test_env.store)?;
        for request in &requests {
            match runner::run(request, test_env).await {
                Ok(finished) => {
                    verdict::print(&finished.results);
                    let only_refused =
                        !finished.not_injectable.is_empty() && faults(&finished.history) == 0;
                    let outcome = if only_refused {
                        Outcome::NotTested
                    } else {
                        check::overall(&finished.results)
                    };
                    worst = worse(worst, outcome);
                    totals.add(&finished.results.numbers);
                    totals.count(if only_refused {
                        "not injectable"
                    } else {
                        verdict::word(outcome)
                    });
                    rows.push(row(request, outcome, &finished));
                }
                Err(error) => {
                    broken += 1;
                    say!("the suite failed: {error:#}");
                    totals.count("not run: the suite failed");
                    let reason = format!("{error:#}").replace(['\n', '|'], " ");
                    let rest = "| ".repeat(COLUMNS - 3);
                    rows.push(format!(
                        "| {} | {} | the suite failed: {reason} {rest}|",
                        request.name(),
                        request.seed
                    ));
                }
            }
            // Save after every test, so that the results so far survive an interruption.
            let text = self.text(&rows, requests.len(), &totals);
            std::fs::write(test_env.store.join("matrix.md"), text).context("write matrix.md")?;
        }
        say!("{}", self.text(&rows, requests.len(), &totals));
        anyhow::ensure!(broken == 0, "{broken} tests could not be run");
        Ok(worst.report())
    }

    /// Formats the summary, the table of tests, and the list of faults that are not injected.
    fn text(&self, rows: &[String], of: usize, totals: &Totals) -> String {
        let Matrix {
            nodes,
            time,
            seed,
            only,
            part,
            parts,
        } = self;
        let mut only = only
            .as_ref()
            .map(|only| format!(" --only {only}"))
            .unwrap_or_default();
        if *parts > 1 {
            only += &format!(" --part {part} --parts {parts}");
        }
        let so_far = if rows.len() < of {
            format!(" ({} of {of} tests so far)", rows.len())
        } else {
            String::new()
        };
        let mut lines = vec![
            format!(
                "| `matrix --nodes {nodes} --time {time} --seed {seed}{only}`{so_far} | {nodes} \
                 nodes |\n|---|---|\n{totals}\n"
            ),
            "| test | seed | verdict | ok | failed | unknown | faults | proxied | failed | \
             excused | recovery s | write gap s |"
                .to_owned(),
            "|---".repeat(COLUMNS) + "|",
        ];
        lines.extend_from_slice(rows);
        lines.push("\nFaults of the plan that no test here injects:\n".to_owned());
        lines.extend(ELSEWHERE.map(|(fault, reason)| format!("- {fault}: {reason}")));
        lines.join("\n") + "\n"
    }

    fn requests(&self) -> anyhow::Result<Vec<Request>> {
        let mut pairs: Vec<(&str, String)> = Vec::new();
        for workload in WORKLOADS {
            pairs.extend(["none", "mix"].map(|nemesis| (workload, nemesis.to_owned())));
        }
        pairs.extend(
            Fault::ALL
                .iter()
                .map(|&fault| (workload_for(fault), fault.name().to_owned())),
        );
        let requests = pairs
            .into_iter()
            .enumerate()
            .map(|(index, (workload, nemesis))| Request {
                workload: workload.to_owned(),
                nemesis: vec![nemesis],
                nodes: self.nodes,
                time: self.time,
                seed: self.seed + index as u64,
            });
        let requests: Vec<Request> = requests.map(complete).collect();
        let all: Vec<String> = requests.iter().map(Request::name).collect();
        let chosen = part_of(requests, self.part, self.parts)?.filter(|request| {
            self.only
                .as_ref()
                .is_none_or(|only| request.name().contains(only))
        });
        let chosen: Vec<Request> = chosen.collect();
        let only = self.only.as_deref().unwrap_or_default();
        anyhow::ensure!(
            !chosen.is_empty(),
            "no test has {only:?} in its name; valid names are {}",
            all.join(", ")
        );
        Ok(chosen)
    }
}

/// Returns one part of the tests. The parts 1 to `parts` together have each test once.
pub(crate) fn part_of<T>(
    tests: impl IntoIterator<Item = T>,
    part: u16,
    parts: u16,
) -> anyhow::Result<impl Iterator<Item = T>> {
    anyhow::ensure!(
        (1..=parts).contains(&part),
        "--part must be between 1 and --parts"
    );
    let rest = tests.into_iter().skip(usize::from(part) - 1);
    Ok(rest.step_by(parts.into()))
}

/// Adds the leader's death to a lasting fault, and the time that a long fault needs.
pub(crate) fn complete(mut request: Request) -> Request {
    if request.has(Fault::is_lasting) {
        request
            .nemesis
            .push(Fault::KillLeaderOnce.name().to_owned());
    }
    // Nothing succeeds in a total partition, so the evidence comes from the time between two of them.
    if request.has(|fault| fault.runs_once() || fault == Fault::PartitionAll) {
        request.time = request.time.max(LONG_TIME_MIN);
    }
    request
}

/// Returns the workload most likely to expose a fault's effects.
fn workload_for(fault: Fault) -> &'static str {
    match fault {
        Fault::LeaderTransfer
        | Fault::RollingRestart
        | Fault::InPlace
        | Fault::SwapStorm
        | Fault::SnapshotBehind => "traffic",
        Fault::FlappingBackends | Fault::RollingUpgrade | Fault::HugeChange | Fault::DiskError => {
            "traffic"
        }
        Fault::PowerCutOne
        | Fault::TornFile
        | Fault::WipedDisk
        | Fault::OldDisk
        | Fault::OldDiskRestart => "set",
        Fault::PowerCutMajority | Fault::PartitionBridge | Fault::KillMajority => "txn",
        Fault::StuckDisk | Fault::DiskFull => "watch",
        Fault::PartitionAll => "trials",
        // This workload keeps a writer at every node.
        fault if fault.requires_progress() => "traffic",
        _ => "register",
    }
}

fn row(request: &Request, outcome: Outcome, finished: &runner::Finished) -> String {
    let count = |kind| {
        let of_clients = finished
            .history
            .iter()
            .filter(|event| matches!(event.process, Process::Client(_)));
        of_clients.filter(|event| event.kind == kind).count()
    };
    let number = |wanted: &str| {
        finished
            .results
            .numbers
            .iter()
            .find(|(name, _)| name == wanted)
            .map(|(_, number)| *number)
    };
    let seconds = |wanted: &str| {
        number(wanted)
            .map(|seconds| format!("{seconds:.2}"))
            .unwrap_or_default()
    };
    let failed = finished
        .results
        .verdicts
        .iter()
        .filter(|verdict| verdict.outcome == Outcome::Fail);
    let failed: Vec<&str> = failed.map(|verdict| verdict.name.as_str()).collect();
    let refused: Vec<&str> = finished
        .not_injectable
        .iter()
        .map(|(_, reason)| reason.as_str())
        .collect();
    let word = match outcome {
        Outcome::NotTested => format!("not injectable: {}", refused.join("; ")),
        _ => format!("{} {}", verdict::word(outcome), failed.join(" ")),
    };
    format!(
        "| {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} |",
        request.name(),
        request.seed,
        word.trim(),
        count(Kind::Ok),
        count(Kind::Fail),
        count(Kind::Info),
        faults(&finished.history),
        number("proxied requests").unwrap_or(0.0),
        number("proxied requests failed").unwrap_or(0.0),
        number("proxied requests failed and excused").unwrap_or(0.0),
        seconds("final-recovery-seconds"),
        seconds("write gap max s"),
    )
}

/// Counts the faults that took effect.
fn faults(history: &[Event]) -> usize {
    let took_effect = |event: &&Event| {
        event.kind == Kind::Ok && matches!(event.op, Op::Fault { heals: false, .. })
    };
    history.iter().filter(took_effect).count()
}

fn worse(one: Outcome, other: Outcome) -> Outcome {
    let rank = |outcome| match outcome {
        Outcome::Fail => 0,
        Outcome::Unknown => 1,
        // A fault that cannot be injected here is reported, but does not fail the matrix.
        Outcome::Pass | Outcome::NotTested => 2,
    };
    if rank(other) < rank(one) { other } else { one }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_without_matches_lists_all_tests() {
        let matrix = |only: &str| Matrix {
            nodes: 3,
            time: 1,
            seed: 1,
            only: Some(only.to_owned()),
            parts: 1,
            part: 1,
        };
        assert_eq!(matrix("kill-leader-3").requests().unwrap().len(), 1);
        let error = matrix("nosuch").requests().unwrap_err().to_string();
        assert!(
            error.contains("nosuch") && error.contains("register-kill-leader-3"),
            "{error}"
        );
    }

    #[test]
    fn totals_are_sums_or_maximums() {
        let mut totals = Totals::default();
        for (acknowledged, recovery) in [(10.0, 0.5), (5.0, 0.25)] {
            totals.add(&[
                ("acknowledged".to_owned(), acknowledged),
                ("recovery max s".to_owned(), recovery),
            ]);
        }
        totals.count("pass");
        let text = totals.to_string();
        assert!(
            text.starts_with("| tests | 1 pass |\n")
                && text.contains("| 15, **0** |")
                && text.contains("| -, 0.50 s |"),
            "{text}"
        );
    }

    #[test]
    fn incomplete_table_is_marked() {
        let matrix = Matrix {
            nodes: 3,
            time: 9,
            seed: 4,
            only: None,
            parts: 1,
            part: 1,
        };
        let row = "| a ".repeat(COLUMNS) + "|";
        let text = |rows: &[String]| matrix.text(rows, 2, &Totals::default());
        let one = text(std::slice::from_ref(&row));
        assert!(
            one.contains("`matrix --nodes 3 --time 9 --seed 4` (1 of 2 tests so far)")
                && one.contains(&row),
            "{one}"
        );
        assert!(!text(&[row.clone(), row.clone()]).contains("so far"));
        let widths: Vec<usize> = one
            .lines()
            .filter(|line| line.contains("| test |") || *line == row)
            .map(|line| line.matches('|').count())
            .collect();
        assert_eq!(widths, [COLUMNS + 1; 2]);
    }

    #[test]
    fn every_fault_and_every_workload_is_there_once() {
        let matrix = Matrix {
            nodes: 3,
            time: 20,
            seed: 5,
            only: None,
            parts: 1,
            part: 1,
        };
        let requests = matrix.requests().unwrap();
        let names: std::collections::BTreeSet<String> =
            requests.iter().map(Request::name).collect();
        assert_eq!(
            (names.len(), requests.len()),
            (32 + Fault::ALL.len(), 32 + Fault::ALL.len())
        );
        assert!(
            requests
                .iter()
                .all(|request| crate::request::workload(&request.workload).is_ok())
        );
        assert_eq!(
            requests
                .iter()
                .map(|request| request.seed)
                .collect::<std::collections::BTreeSet<_>>()
                .len(),
            requests.len()
        );
        let some = Matrix {
            only: Some("power-cut".to_owned()),
            parts: 1,
            part: 1,
            ..matrix
        };
        assert_eq!(some.requests().unwrap().len(), 3);
    }
}
