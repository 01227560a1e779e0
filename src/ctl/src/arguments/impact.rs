//! Arguments that predict the effect of a change on recent requests, and that watch its real effect.

use std::time::Duration;

use clap::Args;

/// The flags that `diff` and all dry runs share.
#[derive(Debug, Clone, Default, Args)]
pub struct ImpactArguments {
    /// Show what the change would have done to the requests of this recent period [default: 1h]
    #[arg(long, value_name = "PERIOD", num_args = 0..=1, require_equals = true, default_missing_value =
        "1h", value_parser = ["5m", "1h", "24h"])]
    pub impact: Option<String>,
    /// Exit with status 4 if a larger share would be harmed, or any request would lose a guard;
    /// implies --impact
    #[arg(long, value_name = "PERCENT", value_parser = raftgate_model::trial::parse_share)]
    pub max_harm: Option<f64>,
}

/// The flags that watch a new revision.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "After a change of resources")]
pub struct Verification {
    /// Watch the revision's requests for this long, up to 5m, and exit with status 4 as soon as they are
    /// harmed [default: 10s]
    #[arg(long, global = true, value_name = "DURATION", num_args = 0..=1, require_equals = true,
        default_missing_value = "10s", value_parser = watching_time)]
    pub verify: Option<Duration>,
    /// Undo a harmful revision, unless that would weaken a guard or restore a credential; implies --verify
    #[arg(long, global = true)]
    pub undo_on_harm: bool,
}

impl Verification {
    pub(crate) fn is_wanted(&self) -> bool {
        self.verify.is_some() || self.undo_on_harm
    }
}

fn watching_time(text: &str) -> Result<Duration, &'static str> {
    let time =
        raftgate_model::units::duration(text).filter(|time| (1..=300).contains(&time.as_secs()));
    time.ok_or("expected a duration from 1s to 5m, such as 30s")
}
