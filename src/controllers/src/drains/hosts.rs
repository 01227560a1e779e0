//! Finds the `Host` that real requests have at a service, because many applications refuse all others.
//!
//! The rules that lead to the service give the candidates, and the recent successful requests of all members choose
//! among them. A failed request does not count, because any client can send any host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use http::header::HOST;
use http::uri::Authority;
use raftgate_model::NodeId;
use raftgate_model::hostname::intersect;
use raftgate_model::spec::Filter;
use raftgate_table::samples::{ResponseOrigin, Shape, Shapes, Transport};
use raftgate_table::{CompiledRule, Service, Snapshot};
use raftgate_upstream::census::Place;
use serde::{Deserialize, Serialize};

use crate::members::Members;

/// The age up to which a request counts.
const PERIOD: Duration = Duration::from_secs(24 * 3600);
/// The number of shapes that a member looks at.
const SHAPES_MAX: usize = 2000;

/// The way in which a real request names a service's endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Host {
    /// The `Host`, or `None` for the endpoint's address.
    pub name: Option<String>,
    /// Whether the client uses HTTPS.
    pub is_https: bool,
}

/// The host of each service, by its name.
pub type HostsByService = BTreeMap<String, Host>;

/// The successful requests of one route for one host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Seen {
    route: String,
    host: String,
    is_https: bool,
    requests: f64,
}

/// Returns the hosts for which `routes` have recently got a successful response from a backend on this node.
pub fn seen(shapes: &Shapes, routes: &[String]) -> Vec<Seen> {
    let routes = BTreeSet::from_iter(routes);
    let is_wanted = |shape: &Shape| {
        shape.status < 400
            && shape.source == ResponseOrigin::Backend
            && shape
                .route
                .as_ref()
                .is_some_and(|route| routes.contains(&route.name))
    };
    let samples = shapes.all(PERIOD, SHAPES_MAX, is_wanted, Instant::now());
    let mut sums = BTreeMap::<_, f64>::new();
    for (shape, amount) in samples.unwrap_or_default().all {
        // An application may redirect all other hosts to its own. A rare shape has no number of requests.
        let weight = if shape.status < 300 { 1.0 } else { 0.001 };
        let route = shape.route.map(|route| route.name).unwrap_or_default();
        let key = (route, shape.host, shape.transport != Transport::Http);
        *sums.entry(key).or_default() += weight * amount.requests.max(1.0);
    }
    let seen = |((route, host, is_https), requests)| Seen {
        route,
        host,
        is_https,
        requests,
    };
    sums.into_iter().map(seen).collect()
}

/// The `Host` that a rule gives to a service.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sent {
    Client,
    Filter(String),
    Address,
}

/// A way from a route to a service.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    route: String,
    hostnames: Vec<String>,
    sent: Sent,
}

impl Way {
    /// `filters` are those of the rule and of its backend, in the order in which they apply.
    fn new(rule: &CompiledRule, service: &Service, filters: [&[Filter]; 2]) -> Way {
        let set = filters
            .into_iter()
            .flatten()
            .rev()
            .find_map(|filter| match filter {
                Filter::UrlRewrite(rewrite) => rewrite.hostname.as_deref(),
                Filter::RequestHeaderModifier(modifier) => {
                    let header = modifier.set.iter().find(|header| header.name == HOST)?;
                    header.value.to_str().ok()
                }
                _ => None,
            });
        // A value with variables is no valid host.
        let sent = match set.filter(|host| is_valid(host)) {
            Some(host) if service.spec.credentials.is_none() => Sent::Filter(host.to_owned()),
            _ if service.spec.sends_endpoint_host => Sent::Address,
            _ => Sent::Client,
        };
        Way {
            route: rule.route.to_string(),
            hostnames: rule
                .scope
                .hostnames
                .iter()
                .map(ToString::to_string)
                .collect(),
            sent,
        }
    }

    fn accepts(&self, seen: &Seen) -> bool {
        let matches = |hostname: &String| hostname == "*" || intersect(hostname, &seen.host);
        self.route == seen.route && is_valid(&seen.host) && self.hostnames.iter().any(matches)
    }

    /// Returns the `Host` that the service gets if the client sends `host`.
    fn name_for(&self, host: Option<String>) -> Option<String> {
        match &self.sent {
            Sent::Client => host,
            Sent::Filter(set) => Some(set.clone()),
            Sent::Address => None,
        }
    }
}

fn is_valid(host: &str) -> bool {
    host.parse::<Authority>().is_ok() && !host.contains(['*', '@'])
}

/// The ways from the routes of a table to some of its services.
#[derive(Debug)]
pub struct Ways(BTreeMap<String, BTreeSet<Way>>);

impl Ways {
    /// Finds the ways to the services of `places`. This reads all routes.
    pub fn to(places: &[Place], table: &Snapshot) -> Ways {
        let empty = |place: &Place| (place.service.clone(), BTreeSet::new());
        let mut ways = BTreeMap::from_iter(places.iter().map(empty));
        for rule in table.all_rules() {
            let of_rule = &*rule.rule.filters;
            let mut add = |service: &Service, filters: [&[Filter]; 2]| {
                if let Some(ways) = ways.get_mut(service.id.name.as_str()) {
                    ways.insert(Way::new(rule, service, filters));
                }
            };
            for backend in &*rule.rule.backend_refs {
                let first = table.service(&backend.name).into_iter();
                let chain = first.flat_map(|first| table.with_fallbacks(first));
                for (index, service) in chain.enumerate() {
                    // A filter's host is meant for the first service.
                    if index > 0 && service.spec.sends_endpoint_host {
                        add(service, [&[], &[]]);
                    } else {
                        add(service, [of_rule, &backend.filters]);
                    }
                }
            }
            for filter in of_rule {
                if let Filter::RequestMirror(mirror) = filter
                    && let Some(service) = table.service(&mirror.service)
                {
                    add(service, [of_rule, &[]]);
                }
            }
        }
        Ways(ways)
    }

    /// Queries the members for their recent requests, and returns the host of each service.
    pub async fn hosts(&self, members: &Members, skipped: &[NodeId]) -> HostsByService {
        let routes = BTreeSet::from_iter(self.0.values().flatten().map(|way| way.route.clone()));
        if routes.is_empty() {
            return HostsByService::new();
        }
        let query = super::Hosts(routes.into_iter().collect());
        let reports = members.except(&query, skipped).await.received;
        let seen = Vec::from_iter(reports.into_iter().flat_map(|(_, seen)| seen));
        let of_service = |(service, ways): (&String, _)| (service.clone(), choose(ways, &seen));
        self.0.iter().map(of_service).collect()
    }
}

/// Returns the host with the most requests, or else one that the routes name.
fn choose(ways: &BTreeSet<Way>, seen: &[Seen]) -> Host {
    let mut sums = BTreeMap::<Host, f64>::new();
    for way in ways {
        for seen in seen.iter().filter(|seen| way.accepts(seen)) {
            let host = Host {
                name: way.name_for(Some(seen.host.clone())),
                is_https: seen.is_https,
            };
            *sums.entry(host).or_default() += seen.requests;
        }
    }
    let busiest = sums
        .into_iter()
        .max_by(|one, other| one.1.total_cmp(&other.1));
    let exact = |way: &Way| {
        way.name_for(
            way.hostnames
                .iter()
                .find(|hostname| is_valid(hostname))
                .cloned(),
        )
    };
    let below_wildcard = |way: &Way| {
        let domain = way
            .hostnames
            .iter()
            .find_map(|hostname| hostname.strip_prefix("*."))?;
        way.name_for(Some(format!("www.{domain}")))
    };
    let named = || Host {
        name: ways
            .iter()
            .find_map(exact)
            .or_else(|| ways.iter().find_map(below_wildcard)),
        is_https: false,
    };
    busiest.map_or_else(named, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_host_of_the_routes_wins() {
        let seen = [
            ("r", "a.example", false, 2.0),
            ("r", "b.example", true, 5.0),
            ("r", "not a host", false, 50.0),
            ("other", "c.example", false, 100.0),
        ];
        let seen = seen.map(|(route, host, is_https, requests)| Seen {
            route: route.to_owned(),
            host: host.to_owned(),
            is_https,
            requests,
        });
        let inner = Sent::Filter("inner".to_owned());
        for (hostnames, sent, name, is_https) in [
            ("*", Sent::Client, Some("b.example"), true),
            ("*.example", Sent::Client, Some("b.example"), true),
            (
                "c.example a.example",
                Sent::Client,
                Some("a.example"),
                false,
            ),
            ("*.test new.test", Sent::Client, Some("new.test"), false),
            ("*.test", Sent::Client, Some("www.test"), false),
            ("*", inner, Some("inner"), true),
            ("*", Sent::Address, None, true),
            ("new.test", Sent::Address, None, false),
        ] {
            let way = Way {
                route: "r".to_owned(),
                hostnames: hostnames.split(' ').map(str::to_owned).collect(),
                sent,
            };
            let host = choose(&BTreeSet::from([way]), &seen);
            assert_eq!(
                (host.name.as_deref(), host.is_https),
                (name, is_https),
                "{hostnames}"
            );
        }
    }
}
