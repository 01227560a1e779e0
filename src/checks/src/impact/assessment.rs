//! Sums the effects of a change on many shapes.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::comparison::Comparison;
use super::effect::Effect;
use raftgate_table::samples::{Amount, Sample};
use raftgate_table::samples::{RouteId, Shape};

/// The share of the affected hosts' requests above which harm counts.
pub const HARM_SHARE_MIN: f64 = 0.01;
/// The number of requests from which harm counts, and a route is busy.
pub const REQUESTS_MIN: f64 = 20.0;
/// The number of hosts that a line names.
const HOSTS_MAX: usize = 4;

/// One effect on the requests of one former route.
#[derive(Debug, Clone)]
pub struct Line {
    /// The effect.
    pub effect: Effect,
    /// The route that had the requests.
    pub route: Option<RouteId>,
    /// Whether the effect takes requests from a route that keeps none.
    pub empties_route: bool,
    /// The requests.
    pub before: Amount,
    /// The first hosts, or listeners of connections.
    pub hosts: BTreeSet<String>,
    /// The most frequent shape.
    pub example: Shape,
    example_requests: f64,
}

/// The effects of a change.
#[derive(Debug, Default)]
pub struct Assessment {
    /// The effects, ordered by kind.
    pub lines: Vec<Line>,
    /// The requests to the affected hosts.
    pub before: Amount,
    /// The part of `before` for each affected host.
    pub hosts: BTreeMap<String, f64>,
}

/// The requests of one route.
#[derive(Default)]
struct Use {
    has_served: bool,
    in_old_table: f64,
    in_new_table: f64,
}

impl Comparison<'_> {
    /// Sums the effects on the samples whose old or new route `is_visible`.
    pub fn assess<'s>(
        &self,
        samples: impl IntoIterator<Item = &'s Sample>,
        is_visible: impl Fn(Option<&RouteId>) -> bool,
    ) -> Assessment {
        let mut lines = BTreeMap::new();
        let mut uses: HashMap<RouteId, Use> = HashMap::new();
        let mut hosts: HashMap<_, (bool, Amount)> = HashMap::new();
        for (shape, amount) in samples {
            let difference = self.difference(shape);
            let mut note = |route: &Option<RouteId>, change: &dyn Fn(&mut Use)| {
                route
                    .iter()
                    .for_each(|route| change(uses.entry(route.clone()).or_default()));
            };
            note(&shape.route, &|route| route.has_served = true);
            note(&difference.old_route, &|route| {
                route.in_old_table += amount.requests
            });
            note(&difference.new_route, &|route| {
                route.in_new_table += amount.requests
            });
            if !is_visible(difference.old_route.as_ref())
                && !is_visible(difference.new_route.as_ref())
            {
                continue;
            }
            let (is_affected, totals) = hosts.entry(shape.destination()).or_default();
            *is_affected |= !difference.effects.is_empty();
            *totals += *amount;
            for (effect, share) in difference.effects {
                let entry = lines.entry((effect.clone(), difference.old_route.clone()));
                let line =
                    entry.or_insert_with(|| Line::new(effect, difference.old_route.clone(), shape));
                line.add(shape, *amount, share);
            }
        }
        let mut assessment = Assessment {
            lines: lines.into_values().collect(),
            ..Assessment::default()
        };
        for (host, (_, before)) in hosts
            .into_iter()
            .filter(|(_, (is_affected, _))| *is_affected)
        {
            assessment.hosts.insert(host.into_owned(), before.requests);
            assessment.before += before;
        }
        for line in &mut assessment.lines {
            line.empties_route = line.empties(&uses);
        }
        assessment
    }
}

impl Line {
    /// Returns true if `hosts` lists all hosts of the line.
    pub fn names_all_hosts(&self) -> bool {
        self.hosts.len() < HOSTS_MAX
    }

    fn new(effect: Effect, route: Option<RouteId>, example: &Shape) -> Line {
        Line {
            effect,
            route,
            empties_route: false,
            before: Amount::default(),

            hosts: BTreeSet::new(),
            example: example.clone(),
            example_requests: 0.0,
        }
    }

    /// Adds a shape. The effect applies to `share` of its requests.
    fn add(&mut self, shape: &Shape, amount: Amount, share: f64) {
        self.before += Amount {
            requests: amount.requests * share,
            samples: amount.samples * share,
        };
        if self.hosts.len() < HOSTS_MAX {
            self.hosts.insert(shape.destination().into_owned());
        }
        if amount.requests > self.example_requests {
            self.example = shape.clone();
            self.example_requests = amount.requests;
        }
    }

    fn empties(&self, uses: &HashMap<RouteId, Use>) -> bool {
        let is_empty = self
            .route
            .as_ref()
            .and_then(|route| uses.get(route))
            .is_some_and(|route| route.in_new_table == 0.0);
        match &self.effect {
            Effect::Moved { route, .. } => {
                // Requests that return to a route that had lost them all are being repaired.
                let returns = uses
                    .get(route)
                    .is_some_and(|route| route.has_served && route.in_old_table == 0.0);
                is_empty && !returns
            }
            Effect::NoRoute { .. } => is_empty,
            _ => false,
        }
    }
}
