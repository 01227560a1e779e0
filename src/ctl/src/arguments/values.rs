//! Parsers for the values of arguments.

use std::time::Duration;

use raftgate_model::spec::{format_duration, parse_duration};
use raftgate_model::spelling::suggestion;
use raftgate_model::{Kind, units};

/// The resource kinds that `get` shows.
#[derive(Debug, Clone, Copy)]
pub enum Kinds {
    /// Every kind.
    All,
    /// A single kind.
    One(Kind),
}

/// Parses a kind, or `all`.
pub fn kinds(text: &str) -> Result<Kinds, String> {
    if text.eq_ignore_ascii_case("all") {
        Ok(Kinds::All)
    } else {
        kind(text)
            .map(Kinds::One)
            .map_err(|error| error.replacen("expected ", "expected all, ", 1))
    }
}

/// Parses the name, plural or short name of a kind, ignoring case: `Service`, `services`, `svc`.
pub fn kind(text: &str) -> Result<Kind, String> {
    Kind::from_typed(text).ok_or_else(|| {
        let names = Kind::ALL.map(Kind::as_str);
        let plurals = Kind::ALL.map(Kind::plural);
        let close = suggestion(text, names.into_iter().chain(plurals));
        format!("expected {}{close}", kind_names())
    })
}

/// Returns the names of all kinds, for a help text.
pub(crate) fn kind_names() -> String {
    Kind::ALL.map(Kind::as_str).join(", ")
}

/// Validates a revision (`7`) or a range of revisions (`3..7`).
pub fn revisions(text: &str) -> Result<String, String> {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let is_valid = text.split_once("..").map_or_else(
        || is_number(text),
        |(from, to)| is_number(from) && is_number(to),
    );
    if is_valid {
        Ok(text.to_owned())
    } else {
        Err("expected a revision (7) or a range (3..7)".to_owned())
    }
}

/// Parses `Name: value`.
pub fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once(':').ok_or("expected `Name: value`")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

const DURATION_EXPECTED: &str =
    "expected a number with the unit ms, s, m, h or d, such as 30s or 1h30m";

/// Converts a duration to the spelling that is stored.
pub(crate) fn stored_duration(text: &str) -> Result<String, String> {
    if parse_duration(text).is_ok() {
        return Ok(text.to_owned());
    }
    let duration = units::duration(text).ok_or(DURATION_EXPECTED)?;
    let stored = format_duration(duration);
    if parse_duration(&stored) == Ok(duration) {
        Ok(stored)
    } else {
        Err("expected a whole number of milliseconds, below 100000h".to_owned())
    }
}

/// Parses the value of `--timeout`.
pub fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = units::duration(text).ok_or(DURATION_EXPECTED)?;
    let allowed = Duration::from_millis(1)..=Duration::from_secs(30);
    if allowed.contains(&timeout) {
        Ok(timeout)
    } else {
        Err("expected a duration between 1ms and 30s".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_headers_revisions_and_timeouts_are_parsed() {
        for text in ["Route", "route", "routes", "ROUTES"] {
            assert_eq!(kind(text).unwrap().plural(), "routes", "{text}");
        }
        assert_eq!(kind("GRPCRoute").unwrap().plural(), "grpcroutes");
        assert_eq!(kind("certificate").unwrap().plural(), "certificates");
        assert_eq!(kind("svc"), Ok(Kind::Service));
        assert!(kind("pod").is_err());
        assert_eq!(
            header("X-Env: a:b").unwrap(),
            ("X-Env".to_owned(), "a:b".to_owned())
        );
        assert!(header("X-Env").is_err());
        assert!(
            ["7", "3..7", "7..3"]
                .into_iter()
                .all(|text| revisions(text).as_deref() == Ok(text))
        );
        assert!(
            ["", "x", "3..", "..7", "3...7", "-1"]
                .into_iter()
                .all(|text| revisions(text).is_err())
        );
        assert!(timeout("31s").is_err() && timeout("250ms").is_ok());
    }

    #[test]
    fn flags_accept_all_spellings_of_a_duration() {
        for text in ["1.5s", "1500 ms", "1.5 Seconds", "1s 500000000ns"] {
            assert_eq!(timeout(text), Ok(Duration::from_millis(1_500)), "{text}");
        }
        for (text, stored) in [("90s", "90s"), ("1d", "24h"), ("1.5min", "1m30s")] {
            assert_eq!(stored_duration(text).as_deref(), Ok(stored));
        }
        for text in ["30", "1M", "1.5ms", "100000h"] {
            assert!(stored_duration(text).is_err(), "{text}");
        }
    }
}
