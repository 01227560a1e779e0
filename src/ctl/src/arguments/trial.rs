//! Arguments that try a change on a share of the requests, and that manage such trials.

use std::time::Duration;

use clap::{Args, Subcommand};
use raftgate_model::trial::{Expectation, Settings, TrialId, parse_share};

use super::Output;

/// The flags that turn a write into a trial.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Trial options")]
pub struct TrialArguments {
    /// Serve the change to a share of the requests for this long, from 10s to 1h, and apply it only
    /// if they are not clearly worse than the others; exit with status 4 if it is not applied [default: 5m]
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true,
        default_missing_value = "5m", value_parser = Settings::parse_duration)]
    pub trial: Option<Duration>,
    /// A status that the change is meant to cause, such as 404, 5xx or 401:20%; may be repeated
    #[arg(
        long,
        value_name = "STATUS[:SHARE]",
        requires = "trial",
        value_delimiter = ','
    )]
    pub expect: Vec<Expectation>,
    /// The share of its requests by which the change may be worse [default: 0.5%]
    #[arg(long, value_name = "PERCENT", requires = "trial", value_parser = parse_share)]
    pub tolerance: Option<f64>,
    /// The time after which a response counts as slow [default: 1s]
    #[arg(long, value_name = "DURATION", requires = "trial", value_parser = Settings::parse_slow_after)]
    pub slow_after: Option<Duration>,
    /// The end of a trial that has too few requests for a verdict [default: abort]
    #[arg(long, value_name = "ACTION", requires = "trial", value_parser = ["abort", "promote"])]
    pub if_quiet: Option<String>,
    /// Print the trial's ID, and do not wait for its verdict
    #[arg(long, requires = "trial")]
    pub detach: bool,
}

/// Commands under `trial`.
#[derive(Debug, Subcommand)]
pub enum TrialCommand {
    /// List the running trials and the last 100 others
    List {
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Show the changes, the figures and the verdict of a trial
    Show {
        /// The trial's ID
        id: TrialId,
        /// Wait for the verdict, and exit with status 4 if the trial is aborted
        #[arg(long, conflicts_with = "output")]
        wait: bool,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Apply a trial's change now, without a verdict
    Promote {
        /// The trial's ID
        id: TrialId,
    },
    /// End a trial without applying its change
    Abort {
        /// The trial's ID
        id: TrialId,
    },
}
