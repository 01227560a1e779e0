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
    #[arg(long, value_name = "PERCENT", value_parser = share)]
    pub max_harm: Option<f64>,
}

/// Parses a percentage into a share from 0 to 1. Only 0 may lack the sign, because 0.5 is ambiguous.
fn share(text: &str) -> Result<f64, &'static str> {
    let number = text
        .trim()
        .strip_suffix('%')
        .or((text.trim() == "0").then_some("0"));
    let percent = number.and_then(|number| number.trim().parse::<f64>().ok());
    let percent = percent.filter(|percent| (0.0..=100.0).contains(percent));
    Ok(percent.ok_or("expected a percentage from 0% to 100%, such as 1% or 0.5%")? / 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_needs_its_percent_sign() {
        assert_eq!(
            ["50%", " 50 %", "0"].map(share),
            [Ok(0.5), Ok(0.5), Ok(0.0)]
        );
        for text in ["0.5", "101%", "-1%", "NaN%", "0,5%", ""] {
            assert!(share(text).is_err(), "{text}");
        }
    }
}
