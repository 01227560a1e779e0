//! Value types that TOML lacks: durations and sizes.

use std::time::Duration;

use raftgate_model::units;
use serde::de::{Deserialize, Deserializer, Error};
use toml::Value;

/// A duration such as `"250ms"`, `"1.5s"` or `"1h30m"`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span(pub(super) Duration);

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Span, D::Error> {
        let text = text_of(deserializer)?;
        units::duration(&text).map(Span).ok_or_else(|| {
            D::Error::custom(format!(
                "`{text}` is not a duration; write a number with the unit ms, s, m, h or d, such \
                 as \"30s\" or \"1h30m\""
            ))
        })
    }
}

/// A size in bytes, such as `512`, `"64KiB"` or `"10MB"`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size(pub(super) u64);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Size, D::Error> {
        let text = text_of(deserializer)?;
        units::size(&text).map(Size).ok_or_else(|| {
            D::Error::custom(format!(
                "`{text}` is not a size; write a whole number of bytes, or a number with a unit, \
                 such as \"64KiB\" or \"10MB\""
            ))
        })
    }
}

/// Returns a string without its quotes, or any other value in TOML syntax.
fn text_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(match Value::deserialize(deserializer)? {
        Value::String(text) => text,
        other => other.to_string(),
    })
}
