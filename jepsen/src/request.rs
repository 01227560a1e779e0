//! The parameters of a test, as given on the command line and saved in `test.json`.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::builder::PossibleValuesParser;
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::cluster::isolation::Isolation;
use crate::nemesis::{Fault, MIX, NONE};
use crate::test::Workload;

/// The file from which a test is replayed.
pub(crate) const FILE: &str = "test.json";

/// The maximum duration of a test in seconds. It is limited because the plan and history are kept
/// in memory.
pub(crate) const TIME_MAX: u64 = 24 * 3600;

/// The parameters of one test.
#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
pub(crate) struct Request {
    /// The workload: register, txn, set, watch, traffic, membership, endpoints, limits, tokens,
    /// ephemeral, listeners, cache, deploys, quotas, capacity or trials.
    #[arg(long, default_value = "register", value_parser = |text: &str| workload(text).map(|_| text.to_owned()))]
    pub(crate) workload: String,
    /// The faults to inject, separated by commas. `none` injects nothing, and `mix` runs two to
    /// four concurrent lanes of faults.
    #[arg(long, value_delimiter = ',', default_value = "none", value_parser = nemeses())]
    pub(crate) nemesis: Vec<String>,
    /// The number of cluster members.
    #[arg(long, default_value = "3", value_parser = nodes, value_name = "3|5")]
    pub(crate) nodes: u32,
    /// How long to run operations and faults, in seconds, before healing all faults.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=TIME_MAX))]
    pub(crate) time: u64,
    /// The random seed. The same seed produces the same fault schedule and client choices.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
}

/// The other settings of a run, which `replay` reuses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Circumstances {
    pub(crate) binary: Option<PathBuf>,
    pub(crate) other_binary: Option<PathBuf>,
    pub(crate) isolation: Option<Kept>,
    /// Environment variables for the nodes, such as one that enables a known bug.
    pub(crate) environment: Vec<(String, String)>,
}

/// The contents of `test.json`.
#[derive(Debug, Serialize, Deserialize)]
struct Saved {
    #[serde(flatten)]
    request: Request,
    #[serde(default)]
    circumstances: Circumstances,
}

/// Options for file locations and node isolation.
#[derive(Debug, Clone, Args)]
pub(crate) struct Places {
    /// The raftgate executable to test. Defaults to the executable next to this program, which is
    /// built if it is missing.
    #[arg(long, global = true, overrides_with = "binary")]
    pub(crate) binary: Option<PathBuf>,
    /// A second build of raftgate. A rolling upgrade switches to this build and then back to the
    /// original.
    #[arg(long, global = true)]
    pub(crate) other_binary: Option<PathBuf>,
    /// The directory for results.
    #[arg(long, global = true, default_value = "store")]
    pub(crate) store: PathBuf,
    /// How to isolate the nodes. Defaults to the best method that the machine supports.
    #[arg(long, global = true, value_enum)]
    pub(crate) isolation: Option<Kept>,
    /// Additional environment variables for the nodes, restored for a replay.
    #[arg(skip)]
    pub(crate) environment: Vec<(String, String)>,
}

impl Places {
    /// Copies any options that were not set on the command line from an earlier run.
    pub(crate) fn take_over(&mut self, earlier: Circumstances) {
        let Circumstances {
            binary,
            other_binary,
            isolation,
            environment,
        } = earlier;
        self.binary = self.binary.take().or(binary);
        self.other_binary = self.other_binary.take().or(other_binary);
        self.isolation = self.isolation.or(isolation);
        self.environment = environment;
    }
}

/// The isolation method, as a command-line value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kept {
    /// Network namespaces and disk images; needs root.
    Namespaces,
    /// Loopback addresses and proxies.
    Loopback,
}

impl From<Isolation> for Kept {
    fn from(isolation: Isolation) -> Kept {
        match isolation {
            Isolation::Namespaces => Kept::Namespaces,
            Isolation::Loopback => Kept::Loopback,
        }
    }
}

impl From<Kept> for Isolation {
    fn from(kept: Kept) -> Isolation {
        match kept {
            Kept::Namespaces => Isolation::Namespaces,
            Kept::Loopback => Isolation::Loopback,
        }
    }
}

/// Returns a parser that accepts every nemesis name and lists them in the help.
fn nemeses() -> PossibleValuesParser {
    PossibleValuesParser::new(
        [NONE, MIX]
            .into_iter()
            .chain(Fault::ALL.iter().map(|fault| fault.name())),
    )
}

/// Parses the cluster size, which must be 3 or 5. An even size tolerates no more failures than the
/// odd size below it, and no fault requires any other size.
pub(crate) fn nodes(text: &str) -> Result<u32, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("a cluster must have 3 or 5 nodes".to_owned()),
    }
}

/// Looks up a workload by name.
pub(crate) fn workload(name: &str) -> Result<Workload, String> {
    let known = [
        ("register", Workload::Register),
        ("txn", Workload::Txn),
        ("set", Workload::Set),
        ("watch", Workload::Watch),
        ("traffic", Workload::Traffic),
        ("membership", Workload::Membership),
        ("endpoints", Workload::Endpoints),
        ("limits", Workload::Limits),
        ("tokens", Workload::Tokens),
        ("ephemeral", Workload::Ephemeral),
        ("listeners", Workload::Listeners),
        ("cache", Workload::Cache),
        ("deploys", Workload::Deploys),
        ("quotas", Workload::Quotas),
        ("capacity", Workload::Capacity),
        ("trials", Workload::Trials),
    ];
    let found = known
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, workload)| *workload);
    found.ok_or_else(|| {
        format!(
            "unknown workload {name:?}; valid values are {}",
            known.map(|(name, _)| name).join(", ")
        )
    })
}

impl Request {
    /// Returns the test's name, which is also its directory name in the store.
    pub(crate) fn name(&self) -> String {
        format!(
            "{}-{}-{}",
            self.workload,
            self.nemesis.join("+"),
            self.nodes
        )
    }

    /// Returns true if the test needs loopback isolation, because its lasting fault or all of its
    /// faults act on TCP connections.
    pub(crate) fn acts_on_connections(&self) -> bool {
        self.has_only(Fault::acts_on_connections) || self.has(|fault| fault == Fault::LastingDelay)
    }

    /// Returns true if all requested faults are rolling restarts or upgrades.
    pub(crate) fn is_rolling(&self) -> bool {
        self.has_only(Fault::is_rolling)
    }

    /// Returns true if any requested fault is of this kind.
    pub(crate) fn has(&self, is_of_kind: fn(Fault) -> bool) -> bool {
        self.nemesis
            .iter()
            .filter_map(|name| Fault::by_name(name))
            .any(is_of_kind)
    }

    fn has_only(&self, is_of_kind: fn(Fault) -> bool) -> bool {
        let matches = |name: &String| Fault::by_name(name).is_some_and(is_of_kind);
        !self.nemesis.is_empty() && self.nemesis.iter().all(matches)
    }

    /// Returns the command-line arguments for this test.
    pub(crate) fn arguments(&self) -> String {
        let Request {
            workload,
            nemesis,
            nodes,
            time,
            seed,
        } = self;
        let nemesis = nemesis.join(",");
        format!(
            "test --workload {workload} --nemesis {nemesis} --nodes {nodes} --time {time} --seed \
             {seed}"
        )
    }

    /// Saves the test for `replay`.
    pub(crate) fn save(
        &self,
        directory: &Path,
        circumstances: Circumstances,
    ) -> anyhow::Result<()> {
        let saved = Saved {
            request: self.clone(),
            circumstances,
        };
        std::fs::write(
            directory.join(FILE),
            serde_json::to_string_pretty(&saved)? + "\n",
        )
        .context("write test.json")
    }

    /// Loads a saved test.
    pub(crate) fn load(directory: &Path) -> anyhow::Result<(Request, Circumstances)> {
        let path = directory.join(FILE);
        let text =
            std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let saved: Saved = serde_json::from_str(&text)
            .with_context(|| format!("{} is not a valid test file", path.display()))?;
        // Validate the values, because the file may have been edited.
        let checked =
            nodes(&saved.request.nodes.to_string()).and_then(|_| workload(&saved.request.workload));
        checked.map_err(|wrong| anyhow::anyhow!("{}: {wrong}", path.display()))?;
        Ok((saved.request, saved.circumstances))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_with_any_other_fault_is_not_rolling() {
        for (nemesis, expected) in [
            ("rolling-restart", true),
            ("rolling-upgrade,rolling-restart", true),
            ("rolling-restart,kill-leader", false),
            ("rolling-upgrade,mix", false),
            ("none", false),
        ] {
            let request = Request {
                workload: "traffic".to_owned(),
                nemesis: nemesis.split(',').map(str::to_owned).collect(),
                nodes: 3,
                time: 15,
                seed: 1,
            };
            assert_eq!(request.is_rolling(), expected, "{nemesis}");
        }
    }

    #[test]
    fn saved_test_round_trips() {
        let directory = tempfile::tempdir().unwrap();
        let nemesis = vec!["kill-leader".to_owned(), "mix".to_owned()];
        let request = Request {
            workload: "txn".to_owned(),
            nemesis,
            nodes: 5,
            time: 30,
            seed: u64::MAX,
        };
        let circumstances = Circumstances {
            binary: Some("/b".into()),
            other_binary: None,
            isolation: Some(Kept::Loopback),
            environment: vec![("BUG".to_owned(), "stale-read".to_owned())],
        };
        request
            .save(directory.path(), circumstances.clone())
            .unwrap();
        assert_eq!(
            Request::load(directory.path()).unwrap(),
            (request.clone(), circumstances.clone())
        );
        // The command line takes precedence.
        let mut places = Places {
            binary: None,
            other_binary: None,
            store: "store".into(),
            isolation: Some(Kept::Namespaces),
            environment: Vec::new(),
        };
        places.take_over(circumstances);
        assert_eq!(
            (places.binary, places.isolation, places.environment.len()),
            (Some("/b".into()), Some(Kept::Namespaces), 1)
        );
        // Files from older versions have no `circumstances`.
        std::fs::write(
            directory.path().join(FILE),
            serde_json::to_string(&request).unwrap(),
        )
        .unwrap();
        assert_eq!(
            Request::load(directory.path()).unwrap(),
            (request.clone(), Circumstances::default())
        );
        assert_eq!(request.name(), "txn-kill-leader+mix-5");
        for (nemesis, is) in [
            ("half-open,delay", true),
            ("slow-link", true),
            ("cut-mid-frame,loss", false),
            ("none", false),
        ] {
            let nemesis = nemesis.split(',').map(str::to_owned).collect();
            assert_eq!(
                Request {
                    nemesis,
                    ..request.clone()
                }
                .acts_on_connections(),
                is
            );
        }
        for refused in [0, 4, 7] {
            let even = Request {
                nodes: refused,
                ..request.clone()
            };
            std::fs::write(
                directory.path().join(FILE),
                serde_json::to_string(&even).unwrap(),
            )
            .unwrap();
            let error = format!("{:#}", Request::load(directory.path()).unwrap_err());
            assert!(
                error.contains("a cluster must have 3 or 5 nodes"),
                "{error}"
            );
            assert!(nodes(&refused.to_string()).is_err());
        }
        assert_eq!((nodes("3"), nodes("5")), (Ok(3), Ok(5)));
        assert!(workload("regster").unwrap_err().contains("register, txn"));
    }
}
