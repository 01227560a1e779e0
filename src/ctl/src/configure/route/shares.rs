//! Splits the requests of a route between services, as in `--to v1=90 --to v2=10`.

use anyhow::{Context as _, ensure};
use itertools::Itertools as _;
use serde_json::{Map, Value, json};

/// A service and its weight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Share<'a> {
    pub(super) service: &'a str,
    weight: u32,
}

/// Parses the values of `--to`. Returns no shares if there is at most one value, without a weight.
pub(super) fn parse(values: &[String]) -> anyhow::Result<Vec<Share<'_>>> {
    if values.len() <= 1 && !values.iter().any(|value| value.contains('=')) {
        return Ok(Vec::new());
    }
    let shares = values.iter().map(|value| {
        ensure!(
            !value.contains(':'),
            "--to {value}: only services can share a route; to balance between addresses, list \
             them as the endpoints of one Service"
        );
        let parts = value.split_once('=').and_then(|(service, weight)| {
            let weight = weight.trim().trim_end_matches('%').parse().ok()?;
            Some(Share {
                service: service.trim(),
                weight,
            })
        });
        parts.with_context(|| {
            format!("--to {value}: each service needs a whole weight, as in --to v1=90 --to v2=10")
        })
    });
    let shares: Vec<Share<'_>> = shares.try_collect()?;
    if let Some(repeated) = shares.iter().map(|share| share.service).duplicates().next() {
        anyhow::bail!("--to: service {repeated} occurs twice");
    }
    ensure!(
        shares.iter().any(|share| share.weight > 0),
        "--to: at least one weight must be above 0"
    );
    Ok(shares)
}

/// Replaces the backends of a rule. A backend that stays keeps its filters.
pub(super) fn apply(shares: &[Share<'_>], rule: &mut Map<String, Value>) {
    let stored = rule.get("backendRefs").and_then(Value::as_array);
    let backends = shares.iter().map(|share| {
        let kept = stored
            .into_iter()
            .flatten()
            .find(|it| it["name"] == share.service);
        let mut backend = kept
            .cloned()
            .unwrap_or_else(|| json!({"name": share.service}));
        backend["weight"] = share.weight.into();
        backend
    });
    let backends = backends.collect();
    rule.insert("backendRefs".to_owned(), backends);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_change_and_filters_stay() {
        let mut rule = json!({"backendRefs": [{"name": "old"}, {"name": "v1", "filters": [1]}]});
        let values = ["v1=90%", " v2 = 10"].map(str::to_owned);
        apply(&parse(&values).unwrap(), rule.as_object_mut().unwrap());
        let expected =
            json!([{"name": "v1", "filters": [1], "weight": 90}, {"name": "v2", "weight": 10}]);
        assert_eq!(rule["backendRefs"], expected);
    }

    #[test]
    fn unclear_splits_are_refused() {
        for (values, expected) in [
            ("v1 v2=10", "--to v1: each service needs a whole weight"),
            ("v1=0.9", "whole weight"),
            ("v1=1 v1=2", "occurs twice"),
            ("v1=0 v2=0", "above 0"),
            ("a:80 b:80", "endpoints of one Service"),
        ] {
            let values = values.split(' ').map(str::to_owned).collect_vec();
            let error = parse(&values).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
