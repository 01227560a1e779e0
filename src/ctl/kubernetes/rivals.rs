//! Routes of Kubernetes that match the same requests, and which of them was created first.
//!
//! In Kubernetes the oldest of them gets the requests (`metadata.creationTimestamp`), then the first by namespace and name. Here it is the one
//! with the lowest `createdRevision`, then the first by name, and routes of one `apply` are created in one revision. So traffic may go to
//! another service than in Kubernetes, which [`super::super::apply`] prevents with the [`Rivalry`]s that are found here.
//!
//! Files may be longer than memory, so no more than [`MATCHES_MAX`] matches are remembered.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;
use std::time::SystemTime;

use serde_json::{Value, json};

use super::NAMESPACE_DEFAULT;

/// Matches that are remembered, and with each its host: some 20 MB.
const MATCHES_MAX: usize = 100_000;

/// Pairs of routes that are reported.
const RIVALRIES_MAX: usize = 100;

/// Routes of one match that are remembered: one for each set of listeners.
const OF_ONE_MATCH_MAX: usize = 16;

/// A route that was created in Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::ctl) struct Created {
    /// `HTTPRoute` or `GRPCRoute`.
    pub(in crate::ctl) kind: &'static str,
    /// Its name here.
    pub(in crate::ctl) name: String,
    /// When it was created there.
    pub(in crate::ctl) at: SystemTime,
    /// The listeners that it serves on; none: all.
    listeners: Vec<String>,
}

impl Created {
    /// Namespace and name in Kubernetes.
    pub(in crate::ctl) fn origin(&self) -> (&str, &str) {
        self.name
            .split_once('_')
            .unwrap_or((NAMESPACE_DEFAULT, &self.name))
    }

    /// Whether it comes before `other` in Kubernetes.
    fn is_before(&self, other: &Created) -> bool {
        (self.at, self.origin()) < (other.at, other.origin())
    }

    fn meets(&self, other: &Created) -> bool {
        let is_shared = |listener| other.listeners.contains(listener);
        self.listeners.is_empty()
            || other.listeners.is_empty()
            || self.listeners.iter().any(is_shared)
    }
}

/// Two routes with an equal match for the same host on the same listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::ctl) struct Rivalry {
    /// The one that gets the requests in Kubernetes.
    pub(in crate::ctl) first: Created,
    /// The other one.
    pub(in crate::ctl) second: Created,
}

/// The routes of a call.
#[derive(Debug, Default)]
pub(super) struct Rivals {
    routes: Vec<Created>,
    /// By the hash of a host and a match, the routes that come first there.
    by_match: HashMap<u64, Vec<usize>>,
    hasher: RandomState,
    found: Vec<Rivalry>,
    /// Whether there were more matches than are remembered, or more rivalries than are reported.
    is_cut: bool,
}

impl Rivals {
    /// Adds a route with its spec as this gateway takes it.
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
        let mut is_remembered = false;
        for of_match in spec["rules"]
            .as_array()
            .into_iter()
            .flatten()
            .flat_map(matches_of)
        {
            for host in &hosts {
                let key = self.hasher.hash_one((kind, host, &of_match));
                is_remembered |= self.enter(key, &route, index);
            }
        }
        if is_remembered {
            self.routes.push(route);
        }
    }

    /// Compares a route with those of the same host and match. True: it is the first of them, and remembered under `index`.
    fn enter(&mut self, key: u64, route: &Created, index: usize) -> bool {
        let others = self.by_match.get(&key).map_or(&[][..], Vec::as_slice);
        // Two of its own matches may be equal.
        if others.contains(&index) {
            return true;
        }
        let mut place = None;
        for (position, other) in others
            .iter()
            .enumerate()
            .filter_map(|(position, other)| Some((position, self.routes.get(*other)?)))
        {
            if !route.meets(other) || (other.kind, &other.name) == (route.kind, &route.name) {
                continue;
            }
            let (first, second) = if route.is_before(other) {
                (route, other)
            } else {
                (other, route)
            };
            let rivalry = Rivalry {
                first: first.clone(),
                second: second.clone(),
            };
            if self.found.len() < RIVALRIES_MAX && !self.found.contains(&rivalry) {
                self.found.push(rivalry);
            } else if self.found.len() >= RIVALRIES_MAX {
                self.is_cut = true;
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
            || others.len() >= OF_ONE_MATCH_MAX;
        if is_full {
            self.is_cut = true;
            return false;
        }
        let others = self.by_match.entry(key).or_default();
        match place.and_then(|(position, _)| others.get_mut(position)) {
            Some(other) => *other = index,
            None => others.push(index),
        }
        true
    }

    /// The pairs that were found.
    pub(super) fn found(&self) -> &[Rivalry] {
        &self.found
    }

    /// Whether there may be more of them.
    pub(super) fn is_cut(&self) -> bool {
        self.is_cut
    }
}

fn strings(list: &Value) -> Vec<&str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

/// The matches of a rule in one spelling each: defaults are written out, and the order of headers and parameters does not count.
fn matches_of(rule: &Value) -> Vec<String> {
    let matches = rule["matches"]
        .as_array()
        .filter(|matches| !matches.is_empty());
    matches.map_or_else(
        || vec![spelled(&json!({}))],
        |matches| matches.iter().map(spelled).collect(),
    )
}

fn spelled(of_match: &Value) -> String {
    let text =
        |value: &Value, key: &str, default: &str| value[key].as_str().unwrap_or(default).to_owned();
    let path = &of_match["path"];
    let path_type = text(path, "type", "PathPrefix");
    let mut path = text(path, "value", "/");
    if path_type == "PathPrefix" {
        // Whole elements count: `/a/` is `/a`.
        path.truncate(path.trim_end_matches('/').len());
    }
    let method = match &of_match["method"] {
        // Of a GRPCRoute.
        method @ Value::Object(_) => json!([
            text(method, "type", "Exact"),
            method["service"],
            method["method"]
        ]),
        method => method.clone(),
    };
    let named = |list: &str| {
        let values = of_match[list].as_array().into_iter().flatten();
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

    fn spec(hosts: &[&str], listeners: &[&str], of_match: &Value) -> Value {
        json!({"hostnames": hosts, "listeners": listeners, "rules": [{"matches": [{"path": {"value": "/else"}}, of_match]}]})
    }

    /// Names of the pairs, the first in Kubernetes first.
    fn pairs(rivals: &Rivals) -> Vec<(&str, &str)> {
        rivals
            .found()
            .iter()
            .map(|rivalry| (rivalry.first.name.as_str(), rivalry.second.name.as_str()))
            .collect()
    }

    #[test]
    fn equal_matches_of_one_host_and_listener_meet() {
        let orders = json!({"path": {"type": "PathPrefix", "value": "/orders"}, "headers": [{"name": "A", "value": "1"}, {"name": "b", "value": "2"}]});
        let spelled = json!({"path": {"value": "/orders/"}, "headers": [{"name": "B", "value": "2"}, {"name": "a", "type": "Exact", "value": "1"}]});
        let exact = json!({"path": {"type": "Exact", "value": "/orders"}});
        let old = year(2023);
        let young = year(2026);
        for (other, is_met) in [
            (spec(&["a.com"], &[], &spelled), true),
            (spec(&["b.com", "a.com"], &["public"], &spelled), true),
            (spec(&["a.com"], &["private"], &spelled), false),
            (spec(&["b.com"], &[], &spelled), false),
            (spec(&[], &[], &spelled), false),
            (spec(&["a.com"], &[], &exact), false),
        ] {
            let mut other = other;
            // Only the second match is equal.
            other["rules"][0]["matches"][0] = json!({"path": {"value": "/other"}});
            for (first, second) in [(old, young), (young, old)] {
                let mut rivals = Rivals::default();
                rivals.add(
                    "HTTPRoute",
                    "a",
                    first,
                    &spec(&["a.com"], &["public"], &orders),
                );
                rivals.add("HTTPRoute", "b", second, &other);
                rivals.add("GRPCRoute", "c", second, &spec(&["a.com"], &[], &orders));
                let expected = if first < second {
                    ("a", "b")
                } else {
                    ("b", "a")
                };
                assert_eq!(
                    pairs(&rivals),
                    if is_met { vec![expected] } else { vec![] },
                    "{other}"
                );
            }
        }
    }

    #[test]
    fn each_route_is_compared_with_the_first_one() {
        let mut rivals = Rivals::default();
        let all = json!({"rules": [{}]});
        for (name, at) in [
            ("b", 2024),
            ("c", 2025),
            ("a", 2023),
            ("shop_d", 2026),
            ("d", 2026),
        ] {
            rivals.add("HTTPRoute", name, year(at), &all);
        }
        assert_eq!(
            pairs(&rivals),
            [("b", "c"), ("a", "b"), ("a", "shop_d"), ("a", "d")]
        );
        // Of one second: by namespace and name, as Kubernetes knows them.
        let mut rivals = Rivals::default();
        for name in ["shop_a", "z", "a_a"] {
            rivals.add("HTTPRoute", name, year(2023), &all);
        }
        assert_eq!(pairs(&rivals), [("z", "shop_a"), ("a_a", "z")]);
    }

    #[test]
    fn memory_is_bounded() {
        let mut rivals = Rivals::default();
        for number in 0..MATCHES_MAX + 10 {
            let rule = json!({"rules": [{"matches": [{"path": {"value": format!("/{number}")}}]}]});
            rivals.add("HTTPRoute", "a", year(2023), &rule);
        }
        assert!(rivals.is_cut() && rivals.found().is_empty());
        assert_eq!(
            (rivals.routes.len(), rivals.by_match.len()),
            (MATCHES_MAX, MATCHES_MAX)
        );
        let all = json!({"rules": [{}]});
        let mut rivals = Rivals::default();
        (0..1000)
            .for_each(|number| rivals.add("HTTPRoute", &format!("r{number:04}"), year(2023), &all));
        assert_eq!(
            (rivals.found().len(), rivals.routes.len(), rivals.is_cut()),
            (RIVALRIES_MAX, 1, true)
        );
        // Each is the first one when it comes.
        let mut rivals = Rivals::default();
        for number in 0..MATCHES_MAX as u64 + 10 {
            rivals.add(
                "HTTPRoute",
                &format!("r{number}"),
                year(2026) - Duration::from_secs(number),
                &all,
            );
        }
        assert_eq!(
            (rivals.routes.len(), rivals.by_match.len()),
            (MATCHES_MAX, 1)
        );
    }
}
