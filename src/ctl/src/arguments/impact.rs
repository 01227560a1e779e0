//! Arguments that predict the effect of a change on recent requests.

use clap::Args;

/// The flags that `diff` and all dry runs share.
#[derive(Debug, Clone, Default, Args)]
pub struct ImpactArguments {
    /// Show what the change would have done to the requests of this recent period [default: 1h]
    #[arg(long, value_name = "PERIOD", num_args = 0..=1, require_equals = true, default_missing_value = "1h", value_parser = ["5m", "1h", "24h"])]
    pub impact: Option<String>,
    /// Exit with status 4 if a larger share would be harmed, or any request would lose a guard;
    /// implies --impact
    #[arg(long, value_name = "PERCENT", value_parser = crate::model::trial::parse_share)]
    pub max_harm: Option<f64>,
}
