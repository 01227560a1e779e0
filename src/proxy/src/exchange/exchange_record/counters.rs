//! A per-worker cache of handles to labelled counters, so that requests do not lock the metric
//! family.
//!
//! Handles are looked up by name. Short names are stored inline, both in the matched rule and in
//! the cache key.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use http::{Method, StatusCode};
use raftgate_model::{Name, known_method};
use raftgate_observe::{CountedRoutes, Metrics, OTHER_ROUTES, RequestMetrics, RouteSeries};

/// The maximum number of handles in each of a worker's maps. A full map is cleared, because the
/// working set would not fit in it anyway.
const HANDLES_MAX: usize = 65_536;

/// The labels under which a request is counted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Labels<'a> {
    pub(crate) kind: &'static str,
    pub(crate) route: Option<&'a Name>,
    pub(crate) service: Option<&'a Name>,
    pub(crate) method: &'static str,
    pub(crate) status: StatusCode,
}

impl Labels<'_> {
    /// Returns the cache key for these labels.
    fn identity(&self) -> Identity {
        let Labels {
            kind,
            route,
            service,
            method,
            status,
        } = *self;
        Identity {
            kind,
            route: route.cloned(),
            service: service.cloned(),
            method,
            status,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Identity {
    kind: &'static str,
    route: Option<Name>,
    service: Option<Name>,
    method: &'static str,
    status: StatusCode,
}

/// Hashes only the most distinctive labels, because a route has few services and methods.
impl Hash for Identity {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.route.as_ref().or(self.service.as_ref()).hash(state);
        self.status.hash(state);
    }
}

/// The handles of one worker.
#[derive(Debug)]
pub(crate) struct Counters {
    series: Arc<RouteSeries>,
    counted_routes: CountedRoutes,
    /// The handles for routes that are counted by name.
    named: RefCell<Handles>,
    /// The handles shared by all other routes. Their keys do not include the route.
    others: RefCell<Handles>,
}

type Handles = HashMap<Identity, RequestMetrics, foldhash::fast::RandomState>;

impl Counters {
    pub(crate) fn new(metrics: &Metrics) -> Counters {
        Counters {
            series: RouteSeries::new(metrics),
            counted_routes: metrics.counted_routes.clone(),
            named: RefCell::default(),
            others: RefCell::default(),
        }
    }

    /// Returns the handle for requests with these labels.
    pub(crate) fn handle(&self, labels: Labels<'_>) -> RequestMetrics {
        if let Some(handle) = self
            .named
            .borrow()
            .get(&labels.identity())
            .filter(|handle| !handle.is_freed())
        {
            return handle.clone();
        }
        let route = labels
            .route
            .map_or("", |name| self.counted_routes.label(name.as_str()));
        match route == OTHER_ROUTES {
            true => self.handle_in(
                &mut self.others.borrow_mut(),
                Labels {
                    route: None,
                    ..labels
                },
                route,
            ),
            false => self.handle_in(&mut self.named.borrow_mut(), labels, route),
        }
    }

    /// Returns the handle for `labels` from `handles`, or creates it with `route` as the route
    /// label.
    fn handle_in(&self, handles: &mut Handles, labels: Labels<'_>, route: &str) -> RequestMetrics {
        let identity = labels.identity();
        if let Some(handle) = handles.get(&identity).filter(|handle| !handle.is_freed()) {
            return handle.clone();
        }
        let Labels {
            kind,
            service,
            method,
            status,
            ..
        } = labels;
        let service = service.map_or("", Name::as_str);
        let counter = self
            .series
            .handle([kind, route, service, method, status.as_str()]);
        if handles.len() == handles.capacity() {
            handles.retain(|_, handle| !handle.is_freed());
        }
        if handles.len() >= HANDLES_MAX {
            handles.clear();
        }
        handles.insert(identity, counter.clone());
        counter
    }
}

/// Returns the label for a method. All unknown methods share the label `other`.
pub(crate) fn method_label(method: &Method) -> &'static str {
    known_method(method).unwrap_or("other")
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_observe::COUNTED_ROUTES_MAX;

    fn name(number: usize) -> Name {
        Name::new(&format!("r-{number}")).unwrap()
    }

    #[test]
    fn equal_labels_share_a_counter_regardless_of_address() {
        let metrics = Metrics::new();
        let counters = Counters::new(&metrics);
        let count = |route: Option<&Name>, status| {
            counters
                .handle(Labels {
                    kind: "Route",
                    route,
                    service: None,
                    method: "GET",
                    status,
                })
                .record(0.0);
        };
        let one = name(1);
        let same = name(1);
        for name in [&one, &same, &one] {
            count(Some(name), StatusCode::OK);
        }
        count(Some(&one), StatusCode::NOT_FOUND);
        count(None, StatusCode::NOT_FOUND);
        assert_eq!(counters.named.borrow().len(), 3);
        // Short and long names that reuse the same address must not be confused.
        for number in 0..200 {
            let long = Name::new(&format!("{}-{}", "long".repeat(10), number % 100)).unwrap();
            let place = if number % 2 == 0 {
                name(number % 100 + 2)
            } else {
                long
            };
            count(Some(&place), StatusCode::OK);
        }
        let value = |route: &str, status| {
            metrics
                .requests
                .with_label_values(&["Route", route, "", "GET", status])
                .get()
        };
        assert_eq!(
            [value("r-1", "200"), value("r-1", "404"), value("", "404")],
            [3, 1, 1]
        );
        let long = |number| format!("{}-{number}", "long".repeat(10));
        assert!(
            (0..100)
                .step_by(2)
                .all(|number| value(&format!("r-{}", number + 2), "200") == 2)
        );
        assert!(
            (1..100)
                .step_by(2)
                .all(|number| value(&long(number), "200") == 2)
        );
    }

    #[test]
    fn routes_beyond_the_first_are_counted_together() {
        let metrics = Metrics::new();
        let workers = [Counters::new(&metrics), Counters::new(&metrics)];
        for number in 0..COUNTED_ROUTES_MAX + 50 {
            let kind = "Route";
            let status = StatusCode::OK;
            let route = name(number);
            workers[number % 2]
                .handle(Labels {
                    kind,
                    route: Some(&route),
                    service: None,
                    method: "GET",
                    status,
                })
                .record(0.0);
        }
        let again = name(7);
        let labels = Labels {
            kind: "Route",
            route: Some(&again),
            service: None,
            method: "GET",
            status: StatusCode::OK,
        };
        workers
            .iter()
            .for_each(|worker| worker.handle(labels).record(0.0));
        let text = metrics.render();
        assert_eq!(
            text.lines()
                .filter(|line| line.starts_with("raftgate_requests_total{"))
                .count(),
            COUNTED_ROUTES_MAX + 1
        );
        let value = |route: &str| {
            metrics
                .requests
                .with_label_values(&["Route", route, "", "GET", "200"])
                .get()
        };
        assert_eq!([value("*"), value("r-7"), value("r-8")], [50, 3, 1]);
    }
}
