//! The annotations that send some requests of another Ingress to this one's backends.

use regex_syntax::escape;
use serde_json::{Value, json};

use super::{Reader, valid_rule};

const WEIGHT_MAX: u32 = 1_000_000;

pub(crate) struct Canary {
    /// The conditions on a header in order, each with whether it selects the canary.
    pub(crate) conditions: Vec<(Value, bool)>,
    /// The shares of the main backend and of the canary.
    pub(crate) weights: [u32; 2],
}

pub(super) fn read(reader: &mut Reader<'_>) -> Canary {
    const CHOICES: [(&str, bool); 2] = [("always", true), ("never", false)];
    let pattern = |name: &str, value: String| json!({"name": name, "type": "RegularExpression", "value": value});
    let mut conditions = Vec::new();
    if let Some(name) = reader.take("canary-by-header") {
        match (
            reader.take("canary-by-header-value"),
            reader.take("canary-by-header-pattern"),
        ) {
            (Some(value), _) => conditions.push((json!({"name": name, "value": value}), true)),
            (None, Some(text)) => conditions.push((pattern(name, format!(".*(?:{text}).*")), true)),
            (None, None) => conditions.extend(
                CHOICES.map(|(value, selects)| (json!({"name": name, "value": value}), selects)),
            ),
        }
    }
    if let Some(name) = reader.take("canary-by-cookie") {
        let cookie = |value| {
            pattern(
                "Cookie",
                format!("(?:.*; *)?{}={value} *(?:;.*)?", escape(name)),
            )
        };
        conditions.extend(CHOICES.map(|(value, selects)| (cookie(value), selects)));
    }
    conditions.retain(|(it, _)| {
        reader
            .or_ignore(
                "canary-by-header",
                valid_rule(json!({"matches": [{"headers": [it]}]})),
            )
            .is_some()
    });
    let total = reader
        .number("canary-weight-total")
        .unwrap_or(100)
        .clamp(100, WEIGHT_MAX);
    let weight = reader.number("canary-weight").unwrap_or(0).min(total);
    Canary {
        conditions,
        weights: [total - weight, weight],
    }
}
