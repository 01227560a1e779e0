//! The settings of a trial, as the command line and the admin API spell them.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::units;

/// The duration and the thresholds of a trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// The length of all steps together.
    pub duration: Duration,
    /// The intended statuses.
    pub expected: Vec<Expectation>,
    /// The share of its requests by which the trial may be worse.
    pub tolerance: f64,
    /// The time after which a request without response headers is slow.
    pub slow_after: Duration,
    /// Whether a request is also slow if it takes much longer than those of the control group.
    #[serde(default)]
    pub compares_speed: bool,
    /// Whether a trial with too few requests is promoted.
    pub promotes_if_quiet: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            duration: Duration::from_secs(300),
            expected: Vec::new(),
            tolerance: 0.005,
            slow_after: Duration::from_secs(1),
            compares_speed: true,
            promotes_if_quiet: false,
        }
    }
}

impl Settings {
    /// Parses a value of [`Settings::duration`].
    pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
        within(text, Duration::from_secs(10)..=Duration::from_secs(3_600))
            .ok_or("expected a duration from 10s to 1h, such as 5m")
    }

    /// Parses a value of [`Settings::slow_after`].
    pub fn parse_slow_after(text: &str) -> Result<Duration, &'static str> {
        within(text, Duration::from_millis(1)..=Duration::from_secs(600))
            .ok_or("expected a duration from 1ms to 10m, such as 500ms")
    }
}

fn within(text: &str, allowed: RangeInclusive<Duration>) -> Option<Duration> {
    units::duration(text).filter(|duration| allowed.contains(duration))
}

/// Parses a percentage into a share from 0 to 1. Only 0 may lack the sign, because 0.5 is ambiguous.
pub fn parse_share(text: &str) -> Result<f64, &'static str> {
    let text = text.trim();
    let number = text.strip_suffix('%').or((text == "0").then_some("0"));
    let percent = number.and_then(|number| number.trim().parse::<f64>().ok());
    let percent = percent.filter(|percent| (0.0..=100.0).contains(percent));
    Ok(percent.ok_or("expected a percentage from 0% to 100%, such as 1% or 0.5%")? / 100.0)
}

/// Formats a share so that [`parse_share`] accepts it.
pub fn percentage(share: f64) -> String {
    format!("{}%", (share * 1e8).round() / 1e6)
}

/// An intended status or class of statuses, such as `404:20%` or `5xx`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Expectation {
    /// The statuses.
    pub statuses: RangeInclusive<u16>,
    /// The share of the requests that may have them.
    pub share: f64,
}

impl FromStr for Expectation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Expectation, &'static str> {
        let (status, share) = text.split_once(':').unwrap_or((text, "100%"));
        let statuses = match status.trim().to_ascii_lowercase().as_str() {
            "3xx" => 300..=399,
            "4xx" => 400..=499,
            "5xx" => 500..=599,
            status => match status.parse() {
                Ok(status @ 300..=599) => status..=status,
                _ => {
                    return Err("expected a status from 300 to 599 or a class, and \
                                    optionally its share, as in 404, 5xx or 401:20%");
                }
            },
        };
        let share = parse_share(share)?;
        Ok(Expectation { statuses, share })
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, share) = (self.statuses.start(), percentage(self.share));
        match first == self.statuses.end() {
            true => write!(f, "{first}:{share}"),
            false => write!(f, "{}xx:{share}", first / 100),
        }
    }
}
