//! Finds Kubernetes routes that match the same requests, and determines which was created first.
//!
//! In Kubernetes, the oldest route (by `metadata.creationTimestamp`) wins, and ties are broken by
//! namespace and name. In raftgate, the route with the lowest `createdRevision` wins, and ties are
//! broken by name. Because all routes in one `apply` share a revision, traffic could go to a
//! different service than in Kubernetes. [`crate::configure::apply`] prevents this by checking each
//! [`Conflict`] found here.
//!
//! The files may not fit in memory, so at most [`MATCHES_MAX`] matches are tracked.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;
use std::time::SystemTime;

use serde_json::{Value, json};

use super::NAMESPACE_DEFAULT;

/// The maximum number of `(host, match)` pairs that are tracked. At this limit, they use about 20
/// MB.
const MATCHES_MAX: usize = 100_000;

/// The maximum number of conflicts to report.
const CONFLICTS_MAX: usize = 100;

/// The maximum number of routes tracked per match. One route is kept for each set of listeners.
const ROUTES_PER_MATCH_MAX: usize = 16;

/// A Kubernetes route with a creation timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Created {
    /// The Kubernetes kind: `HTTPRoute` or `GRPCRoute`.
    pub(crate) kind: &'static str,
    /// The resource name in raftgate.
    pub(crate) name: String,
    /// The creation time in Kubernetes.
    pub(crate) at: SystemTime,
    /// The listeners that serve the route, or empty for all listeners.
    listeners: Vec<String>,
}

impl Created {
    /// Returns the route's namespace and name in Kubernetes.
    pub(crate) fn origin(&self) -> (&str, &str) {
        self.name
            .split_once('_')
            .unwrap_or((NAMESPACE_DEFAULT, &self.name))
    }

    /// Returns true if this route takes precedence over `other` in Kubernetes.
    fn is_before(&self, other: &Created) -> bool {
        (self.at, self.origin()) < (other.at, other.origin())
    }

    fn shares_listener_with(&self, other: &Created) -> bool {
        let is_shared = |listener| other.listeners.contains(listener);
        self.listeners.is_empty()
            || other.listeners.is_empty()
            || self.listeners.iter().any(is_shared)
    }
}

/// Two routes with an identical match for the same host on the same listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Conflict {
    /// The route that wins in Kubernetes.
    pub(crate) first: Created,
    /// The route that loses in Kubernetes.
    pub(crate) second: Created,
}

/// An index of a command's routes, used to find conflicts.
#[derive(Debug, Default)]
pub(super) struct ConflictFinder {
    routes: Vec<Created>,
    /// The winning routes, keyed by the hash of a host and a match.
    by_match: HashMap<u64, Vec<usize>>,
    hasher: RandomState,
    found: Vec<Conflict>,
    /// Whether a limit on tracked matches or reported conflicts was reached.
    is_truncated: bool,
}

impl ConflictFinder {
    /// Adds a route. `spec` must already be converted to this gateway's format.
    pub(super) fn add(&mut self, kind: &'static str, name: &str, at: SystemTime, spec: &Value) {
        let listeners = strings(&spec["listeners"])
            .into_iter()
            .map(str::to_owned)
            .collect();
        let route = Created {
            kind,
            name: name.to_owned(),
            at,
            listeners,
        };
        let mut hosts = strings(&spec["hostnames"]);
        if hosts.is_empty() {
            hosts.push("");
        }
        let index = self.routes.len();
        let mut is_tracked = false;
        for route_match in spec["rules"]
            .as_array()
            .into_iter()
            .flatten()
            .flat_map(matches_of)
        {
            for host in &hosts {
                let key = self.hasher.hash_one((kind, host, &route_match));
                is_tracked |= self.enter(key, &route, index);
            }
        }
        if is_tracked {
            self.routes.push(route);
        }
    }

    /// Compares a route with others that have the same host and match. Returns true if the route
    /// wins for its listeners and is now tracked under `index`.
    fn enter(&mut self, key: u64, route: &Created, index: usize) -> bool {
        let others = self.by_match.get(&key).map_or(&[][..], Vec::as_slice);
        // A route may contain the same match twice.
        if others.contains(&index) {
            return true;
        }
        let mut place = None;
        for (position, other) in others
            .iter()
            .enumerate()
            .filter_map(|(position, other)| Some((position, self.routes.get(*other)?)))
        {
            if !route.shares_listener_with(other)
                || (other.kind, &other.name) == (route.kind, &route.name)
            {
                continue;
            }
            let (first, second) = if route.is_before(other) {
                (route, other)
            } else {
                (other, route)
            };
            let conflict = Conflict {
                first: first.clone(),
                second: second.clone(),
            };
            if self.found.len() < CONFLICTS_MAX && !self.found.contains(&conflict) {
                self.found.push(conflict);
            } else if self.found.len() >= CONFLICTS_MAX {
                self.is_truncated = true;
            }
            if route.listeners == other.listeners {
                place = Some((position, route.is_before(other)));
            }
        }
        if matches!(place, Some((_, false))) {
            return false;
        }
        let is_full = index >= MATCHES_MAX
            || self.by_match.len() >= MATCHES_MAX
            || others.len() >= ROUTES_PER_MATCH_MAX;
        if is_full {
            self.is_truncated = true;
            return false;
        }
        let others = self.by_match.entry(key).or_default();
        match place.and_then(|(position, _)| others.get_mut(position)) {
            Some(other) => *other = index,
            None => others.push(index),
        }
        true
    }

    /// Returns the conflicts found so far.
    pub(super) fn found(&self) -> &[Conflict] {
        &self.found
    }

    /// Returns true if a limit was reached, so more conflicts may exist.
    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated
    }
}

fn strings(list: &Value) -> Vec<&str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

/// Returns a rule's matches in canonical form, with defaults filled in and headers and query
/// parameters sorted.
fn matches_of(rule: &Value) -> Vec<String> {
    let matches = rule["matches"]
        .as_array()
        .filter(|matches| !matches.is_empty());
    matches.map_or_else(
        || vec![canonical(&json!({}))],
        |matches| matches.iter().map(canonical).collect(),
    )
}

fn canonical(route_match: &Value) -> String {
    let text =
        |value: &Value, key: &str, default: &str| value[key].as_str().unwrap_or(default).to_owned();
    let path = &route_match["path"];
    let path_type = text(path, "type", "PathPrefix");
    let mut path = text(path, "value", "/");
    if path_type == "PathPrefix" {
        // Prefixes match whole segments, so `/a/` equals `/a`.
        path.truncate(path.trim_end_matches('/').len());
    }
    let method = match &route_match["method"] {
        // In a GRPCRoute, `method` is an object.
        method @ Value::Object(_) => json!([
            text(method, "type", "Exact"),
            method["service"],
            method["method"]
        ]),
        method => method.clone(),
    };
    let named = |list: &str| {
        let values = route_match[list].as_array().into_iter().flatten();
        let mut values: Vec<_> = values
            .map(|value| {
                let name = text(value, "name", "");
                let name = if list == "headers" {
                    name.to_ascii_lowercase()
                } else {
                    name
                };
                [name, text(value, "type", "Exact"), text(value, "value", "")]
            })
            .collect();
        values.sort();
        values
    };
    json!([
        path_type,
        path,
        method,
        named("headers"),
        named("queryParams")
    ])
    .to_string()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn year(year: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs((year - 1970) * 31_556_952)
    }

    fn spec(hosts: &[&str], listeners: &[&str], route_match: &Value) -> Value {
        json!({"hostnames": hosts, "listeners": listeners,
            "rules": [{"matches": [{"path": {"value": "/else"}}, route_match]}]})
    }

    /// Returns the names in each conflict, with the Kubernetes winner first.
    fn pairs(finder: &ConflictFinder) -> Vec<(&str, &str)> {
        finder
            .found()
            .iter()
            .map(|conflict| (conflict.first.name.as_str(), conflict.second.name.as_str()))
            .collect()
    }

    #[test]
    fn equal_matches_on_the_same_host_and_listener_conflict() {
        let orders = json!({"path": {"type": "PathPrefix", "value": "/orders"},
            "headers": [{"name": "A", "value": "1"}, {"name": "b", "value": "2"}]});
        let canonical = json!({"path": {"value": "/orders/"},
            "headers": [{"name": "B", "value": "2"}, {"name": "a", "type": "Exact", "value": "1"}]});
        let exact = json!({"path": {"type": "Exact", "value": "/orders"}});
        let old = year(2023);
        let young = year(2026);
        for (other, expects_conflict) in [
            (spec(&["a.com"], &[], &canonical), true),
            (spec(&["b.com", "a.com"], &["public"], &canonical), true),
            (spec(&["a.com"], &["private"], &canonical), false),
            (spec(&["b.com"], &[], &canonical), false),
            (spec(&[], &[], &canonical), false),
            (spec(&["a.com"], &[], &exact), false),
        ] {
            let mut other = other;
            // Only the second match is identical.
            other["rules"][0]["matches"][0] = json!({"path": {"value": "/other"}});
            for (first, second) in [(old, young), (young, old)] {
                let mut finder = ConflictFinder::default();
                finder.add(
                    "HTTPRoute",
                    "a",
                    first,
                    &spec(&["a.com"], &["public"], &orders),
                );
                finder.add("HTTPRoute", "b", second, &other);
                finder.add("GRPCRoute", "c", second, &spec(&["a.com"], &[], &orders));
                let expected = if first < second {
                    ("a", "b")
                } else {
                    ("b", "a")
                };
                assert_eq!(
                    pairs(&finder),
                    if expects_conflict {
                        vec![expected]
                    } else {
                        vec![]
                    },
                    "{other}"
                );
            }
        }
    }

    #[test]
    fn each_route_is_compared_with_the_current_winner() {
        let mut finder = ConflictFinder::default();
        let all = json!({"rules": [{}]});
        for (name, at) in [
            ("b", 2024),
            ("c", 2025),
            ("a", 2023),
            ("shop_d", 2026),
            ("d", 2026),
        ] {
            finder.add("HTTPRoute", name, year(at), &all);
        }
        assert_eq!(
            pairs(&finder),
            [("b", "c"), ("a", "b"), ("a", "shop_d"), ("a", "d")]
        );
        // Routes with equal timestamps are ordered by Kubernetes namespace and name.
        let mut finder = ConflictFinder::default();
        for name in ["shop_a", "z", "a_a"] {
            finder.add("HTTPRoute", name, year(2023), &all);
        }
        assert_eq!(pairs(&finder), [("z", "shop_a"), ("a_a", "z")]);
    }

    #[test]
    fn memory_is_bounded() {
        let mut finder = ConflictFinder::default();
        for number in 0..MATCHES_MAX + 10 {
            let rule = json!({"rules": [{"matches": [{"path": {"value": format!("/{number}")}}]}]});
            finder.add("HTTPRoute", "a", year(2023), &rule);
        }
        assert!(finder.is_truncated() && finder.found().is_empty());
        assert_eq!(
            (finder.routes.len(), finder.by_match.len()),
            (MATCHES_MAX, MATCHES_MAX)
        );
        let all = json!({"rules": [{}]});
        let mut finder = ConflictFinder::default();
        (0..1000)
            .for_each(|number| finder.add("HTTPRoute", &format!("r{number:04}"), year(2023), &all));
        assert_eq!(
            (
                finder.found().len(),
                finder.routes.len(),
                finder.is_truncated()
            ),
            (CONFLICTS_MAX, 1, true)
        );
        // Each new route is older than all previous ones, so it becomes the winner.
        let mut finder = ConflictFinder::default();
        for number in 0..MATCHES_MAX as u64 + 10 {
            finder.add(
                "HTTPRoute",
                &format!("r{number}"),
                year(2026) - Duration::from_secs(number),
                &all,
            );
        }
        assert_eq!(
            (finder.routes.len(), finder.by_match.len()),
            (MATCHES_MAX, 1)
        );
    }
}
