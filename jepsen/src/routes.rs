//! Converts between a test's keys and values and the routes that store them.

use serde_json::{Value as Json, json};

use crate::history::{BACKENDS, Key, Value, backend_of};

/// The response header that contains a route's value.
pub(crate) const VALUE_HEADER: &str = "x-test-value";
/// The response header that contains a backend's name.
pub(crate) const BACKEND_HEADER: &str = "x-test-backend";
/// The name prefix of all routes in a test.
pub(crate) const PREFIX: &str = "key-";

/// Returns the name of a key's route. The two routes of a pair share a name prefix, so that one
/// request can read both.
pub(crate) fn name(key: Key) -> String {
    format!("{}{}", pair_prefix(key), key % 2)
}

/// Returns the name prefix that is unique to a key's pair.
pub(crate) fn pair_prefix(key: Key) -> String {
    format!("{PREFIX}{:05}-", key / 2)
}

/// Returns the hostname that a key's route serves.
pub(crate) fn hostname(key: Key) -> String {
    format!("{}.test", name(key))
}

/// Builds the spec of a key's route. The value is added to every response as a header, and also
/// selects the backend.
pub(crate) fn spec(key: Key, value: Value) -> Json {
    json!({
        "hostnames": [hostname(key)],
        "rules": [{
            "matches": [{"path": {"type": "PathPrefix", "value": "/"}}],
            "filters": [{"type": "ResponseHeaderModifier",
                         "responseHeaderModifier": {"set": [{"name": VALUE_HEADER, "value": value.to_string()}]}}],
            "backendRefs": [{"name": backend_of(value)}],
        }],
    })
}

/// Returns the names of the backend services.
pub(crate) fn services() -> impl Iterator<Item = String> {
    (0..BACKENDS).map(backend_of)
}

/// A route as returned by the admin API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) key: Key,
    /// The revision at which the route last changed.
    pub(crate) revision: u64,
    pub(crate) value: Value,
}

/// Parses a route from the admin API. Returns `None` if it is not one of the test's routes.
pub(crate) fn read(resource: &Json) -> Option<Item> {
    let (pair, half) = resource["name"]
        .as_str()?
        .strip_prefix(PREFIX)?
        .split_once('-')?;
    let key = pair.parse::<Key>().ok()? * 2 + half.parse::<Key>().ok()?;
    let set = &resource["spec"]["rules"][0]["filters"][0]["responseHeaderModifier"]["set"][0];
    Some(Item {
        key,
        revision: resource["revision"].as_u64()?,
        value: set["value"].as_str()?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_round_trip() {
        for key in [0, 1, 7, 12_345] {
            let resource = json!({"kind": "Route", "name": name(key), "revision": 9, "spec": spec(key, 4_000_000_002)});
            assert_eq!(
                read(&resource),
                Some(Item {
                    key,
                    revision: 9,
                    value: 4_000_000_002
                })
            );
        }
        assert_eq!(
            read(&json!({"kind": "Route", "name": "other", "revision": 9, "spec": {}})),
            None
        );
    }

    #[test]
    fn a_pair_and_no_other_key_has_its_prefix() {
        let with_prefix: Vec<Key> = (0..100)
            .filter(|&key| name(key).starts_with(&pair_prefix(6)))
            .collect();
        assert_eq!(with_prefix, [6, 7]);
    }
}
