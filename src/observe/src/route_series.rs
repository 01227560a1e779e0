//! Creates and frees the metric series that are labelled with a route or consumer name.
//!
//! Workers and rules cache handles. Freeing a route's series revokes the [`Lease`] of each handle,
//! so that a later request recreates the series instead of incrementing a series that has been
//! removed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::core::Collector as _;

use super::outcome::{RequestOutcome, Side};
use super::request_metrics::Unsuccessful;
use super::traffic::durations::Recorder;
use super::traffic::{Buckets, Counts, Pair};
use super::{
    CountedRoutes, Counter, CounterVec, Histogram, HistogramVec, Metrics, OTHER_ROUTES,
    RequestMetrics,
};

/// The idle time after which a route loses its label, if all labels are in use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The values of `kind`, `route`, `service`, `method` and `code`.
type Labels = [Box<str>; 5];

/// The series of each `route` label.
pub(super) type NamedRoutes = Mutex<HashMap<Box<str>, NamedRoute>>;

#[derive(Debug, Default)]
pub(super) struct NamedRoute {
    counters: HashMap<Labels, Series>,
    /// The histograms by service, each with its buckets at the previous traffic sample.
    durations: HashMap<Box<str>, (Histogram, Buckets, Arc<Recorder>)>,
    leases: Vec<Weak<Lease>>,
    /// The number of requests, and the time at which a sweep first saw that number.
    activity: Option<(u64, Instant)>,
}

/// One series of `raftgate_requests_total`. A success only increments its counter, so the successes are
/// the requests without another outcome.
#[derive(Debug)]
struct Series {
    count: Counter,
    unsuccessful: Arc<Unsuccessful>,
    /// The requests that `raftgate_request_results_total` includes.
    counted: u64,
    /// The counted requests since the previous traffic sample, by class of status.
    unsampled: [u64; 4],
}

impl Series {
    /// Adds the new requests to `results`, and to `unsampled`.
    fn count_results(&mut self, [_, route, service, _, code]: &Labels, results: &CounterVec) {
        let mut unsuccessful = self.unsuccessful.lock();
        let total = self.count.get();
        let increase = total.saturating_sub(std::mem::replace(&mut self.counted, total));
        let outcomes = std::mem::take(&mut *unsuccessful);
        drop(unsuccessful);
        let others = increase.saturating_sub(outcomes.values().sum());
        let of_others = RequestOutcome::of(code.parse().unwrap_or_default(), Side::Endpoint);
        for (outcome, count) in outcomes
            .into_iter()
            .chain((others > 0).then_some((of_others, others)))
        {
            let side = outcome.side.map_or("", Side::as_str);
            results
                .with_label_values(&[&**route, service, outcome.result.as_str(), side])
                .inc_by(count);
            self.unsampled[usize::from(outcome.status / 100).clamp(2, 5) - 2] += count;
        }
    }
}

/// The link from a cached handle to its series.
#[derive(Debug)]
pub(super) struct Lease {
    is_revoked: AtomicBool,
    series: Arc<RouteSeries>,
    labels: Labels,
    /// The replacement handle that records requests after this lease is revoked.
    successor: Mutex<Option<RequestMetrics>>,
}

impl Lease {
    pub(super) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }

    /// Returns the handle that replaces one whose series were freed.
    #[cold]
    pub(super) fn successor(&self) -> RequestMetrics {
        let mut successor = self.successor.lock();
        successor.take_if(|handle| handle.is_freed());
        let create = || {
            self.series
                .handle(self.labels.each_ref().map(|label| &**label))
        };
        successor.get_or_insert_with(create).clone()
    }
}

/// The families of [`Metrics`] that have a `route` label.
#[derive(Debug)]
pub struct RouteSeries {
    requests: CounterVec,
    durations: HistogramVec,
    counted: CountedRoutes,
    timed: CountedRoutes,
    timed_services: CountedRoutes,
    named: Arc<NamedRoutes>,
}

impl RouteSeries {
    /// Creates an empty set of series in `metrics`.
    pub fn new(metrics: &Metrics) -> Arc<RouteSeries> {
        Arc::new(RouteSeries {
            requests: metrics.requests.clone(),
            durations: metrics.route_duration.clone(),
            counted: metrics.counted_routes.clone(),
            timed: metrics.timed_routes.clone(),
            timed_services: metrics.timed_services.clone(),
            named: Arc::clone(&metrics.named_routes),
        })
    }

    /// Returns a handle for the values of `kind`, `route`, `service`, `method` and `code`.
    pub fn handle(
        self: &Arc<Self>,
        [kind, route, service, method, code]: [&str; 5],
    ) -> RequestMetrics {
        // The lock keeps a sweep from freeing the label before the series is registered.
        let mut named = self.named.lock();
        let is_shared = |route: &str| route.is_empty() || route == OTHER_ROUTES;
        let route = if is_shared(route) {
            route
        } else {
            self.counted.label(route)
        };
        let labels = [kind, route, service, method, code];
        let count = self.requests.with_label_values(&labels);
        let labels = labels.map(Box::from);
        let entry = named.entry(route.into()).or_default();
        let counter = entry.counters.entry(labels.clone());
        let series = counter.or_insert_with(|| Series {
            count: count.clone(),
            unsuccessful: Arc::default(),
            counted: 0,
            unsampled: [0; 4],
        });
        let unsuccessful = Arc::clone(&series.unsuccessful);
        let mut recorder = None;
        let duration = (!service.is_empty()).then(|| {
            let timed = if is_shared(route) {
                route
            } else {
                self.timed.label(route)
            };
            let timed_service = if timed == OTHER_ROUTES {
                self.timed_services.label(service)
            } else {
                service
            };
            let histogram = self.durations.with_label_values(&[timed, timed_service]);
            if timed == route && timed_service == service {
                let durations = entry.durations.entry(service.into());
                let (.., own) = durations
                    .or_insert_with(|| (histogram.clone(), Buckets::default(), Arc::default()));
                recorder = Some(Arc::clone(own));
            }
            histogram
        });
        let lease = (!is_shared(route)).then(|| {
            let series = Arc::clone(self);
            let lease = Arc::new(Lease {
                is_revoked: AtomicBool::new(false),
                series,
                labels,
                successor: Mutex::default(),
            });
            entry.leases.retain(|lease| lease.strong_count() > 0);
            entry.leases.push(Arc::downgrade(&lease));
            lease
        });
        RequestMetrics {
            count,
            duration,
            recorder,
            lease,
            unsuccessful,
        }
    }
}

impl NamedRoute {
    /// Samples the request count, and returns the time since it last changed.
    fn idle_time(&mut self, now: Instant) -> Duration {
        let total = self
            .counters
            .values()
            .map(|series| series.count.get())
            .sum();
        let since = self
            .activity
            .filter(|(seen, _)| *seen == total)
            .map_or(now, |(_, since)| since);
        self.activity = Some((total, since));
        now.saturating_duration_since(since)
    }
}

/// The start of the keys in [`Metrics::cache_results`] that count a reason for not storing.
pub const NOT_STORED: &str = "not stored: ";

impl Metrics {
    /// Brings `raftgate_request_results_total` up to date.
    pub(super) fn count_results(&self) {
        for route in self.named_routes.lock().values_mut() {
            for (labels, series) in &mut route.counters {
                series.count_results(labels, &self.request_results);
            }
        }
    }

    /// Returns the requests of each pair since the previous call.
    pub(super) fn take_increases(&self) -> Vec<(Pair, Counts)> {
        let mut named = self.named_routes.lock();
        let mut increases = Vec::new();
        for (name, route) in named.iter_mut() {
            let mut pairs: BTreeMap<(&str, &str), Counts> = BTreeMap::new();
            for (labels @ [kind, _, service, ..], series) in &mut route.counters {
                series.count_results(labels, &self.request_results);
                for (class, increase) in std::mem::take(&mut series.unsampled)
                    .into_iter()
                    .enumerate()
                {
                    if increase > 0 {
                        pairs.entry((kind, service)).or_default().statuses[class] += increase;
                    }
                }
            }
            for ((kind, service), mut counts) in pairs {
                if let Some((histogram, seen, recorder)) = route.durations.get_mut(service) {
                    counts.durations = recorder.take();
                    counts.add_durations(histogram, seen);
                }
                let pair = Pair {
                    kind: kind.to_owned(),
                    route: name.to_string(),
                    service: service.to_owned(),
                };
                increases.push((pair, counts));
            }
        }
        increases
    }

    /// Frees the series of deleted routes. If all labels are in use, also frees the series of idle
    /// routes.
    pub fn free_routes(&self, now: Instant, exists: impl Fn(&str) -> bool) {
        for counters in [&self.cache_requests, &self.cache_not_stored] {
            remove_where(counters, "route", |name| {
                name != OTHER_ROUTES && !exists(name)
            });
        }
        let lacks_counters = self.counted_routes.is_full();
        let lacks_histograms = self.timed_routes.is_full();
        let mut freed = HashSet::new();
        // The lock is acquired separately for each route, so that workers never wait for a whole
        // sweep.
        for name in self.counted_routes.names() {
            let is_deleted = !exists(&name);
            let mut named = self.named_routes.lock();
            let route = named.entry(name.clone()).or_default();
            let is_idle = route.idle_time(now) >= IDLE_TIMEOUT;
            let frees_all = is_deleted || (is_idle && lacks_counters);
            if !(frees_all || (is_idle && lacks_histograms)) {
                continue;
            }
            let was_timed = self.timed_routes.release(&name);
            if frees_all || was_timed {
                for lease in route.leases.drain(..).filter_map(|lease| lease.upgrade()) {
                    lease.is_revoked.store(true, Ordering::Relaxed);
                }
            }
            // Removal fails only for a series that does not exist.
            for labels in route.counters.keys() {
                let _ = self
                    .route_duration
                    .remove_label_values(&[&*name, &*labels[2]]);
                if frees_all {
                    let _ = self.requests.remove_label_values(labels);
                }
            }
            route.durations.clear();
            if frees_all {
                named.remove(&name);
                self.counted_routes.release(&name);
                freed.insert(name);
            }
        }
        if !freed.is_empty() {
            remove_where(&self.request_results, "route", |name| freed.contains(name));
        }
    }

    /// Frees the series of deleted consumers.
    pub fn free_consumers(&self, exists: impl Fn(&str) -> bool) {
        let deleted: HashSet<Box<str>> = self
            .counted_consumers
            .names()
            .into_iter()
            .filter(|name| !exists(name))
            .collect();
        if deleted.is_empty() {
            return;
        }
        for name in &deleted {
            self.counted_consumers.release(name);
        }
        remove_where(&self.policy_refusals, "consumer", |name| {
            deleted.contains(name)
        });
    }

    /// Returns a route's counts of cached requests by result, and by reason after [`NOT_STORED`].
    pub fn cache_results(&self, route: &str) -> HashMap<String, u64> {
        let families = [
            self.cache_requests.collect(),
            self.cache_not_stored.collect(),
        ]
        .concat();
        let counts = families
            .iter()
            .flat_map(|it| it.get_metric())
            .filter_map(|series| {
                let label = |name| {
                    Some(
                        series
                            .get_label()
                            .iter()
                            .find(|it| it.name() == name)?
                            .value(),
                    )
                };
                (label("route")? == route).then_some((
                    label("result")
                        .map(str::to_owned)
                        .or_else(|| Some([NOT_STORED, label("reason")?].concat()))?,
                    series.get_counter().get_value() as u64,
                ))
            });
        counts.collect()
    }

    /// Frees the series of deleted policies' scripts.
    pub fn free_scripts(&self, exists: impl Fn(&str) -> bool) {
        remove_where(&self.script_failures, "policy", |name| !exists(name));
        // This drops the old failures.
        self.failing_scripts();
    }

    /// Frees the series of deleted TCP and TLS routes.
    pub fn free_streams(&self, exists: impl Fn(&str) -> bool) {
        for family in [&self.streams, &self.stream_bytes] {
            remove_where(family, "route", |name| !name.is_empty() && !exists(name));
        }
    }
}

/// Removes the series whose value of `label` is deleted.
fn remove_where(family: &CounterVec, label: &str, is_deleted: impl Fn(&str) -> bool) {
    for series in family.collect().iter().flat_map(|it| it.get_metric()) {
        let labels = series.get_label().iter().map(|it| (it.name(), it.value()));
        let labels: HashMap<&str, &str> = labels.collect();
        if labels.get(label).is_some_and(|name| is_deleted(name)) {
            let _ = family.remove(&labels);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(counted: usize, timed: usize) -> Metrics {
        let mut metrics = Metrics::new();
        metrics.counted_routes = CountedRoutes::with_names(counted);
        metrics.timed_routes = CountedRoutes::with_names(timed);
        metrics
    }

    fn request(metrics: &Metrics, route: &str) -> RequestMetrics {
        let handle = RouteSeries::new(metrics).handle(["Route", route, "s", "GET", "200"]);
        handle.record(0.0);
        handle
    }

    /// Returns `route=count` for each series of a family.
    fn series(metrics: &Metrics, family: &str) -> String {
        let text = metrics.render();
        let lines = text
            .lines()
            .filter(|line| line.starts_with(&format!("raftgate_{family}{{")));
        let entry = |line: &str| {
            let route = line
                .split("route=\"")
                .nth(1)
                .unwrap()
                .split('"')
                .next()
                .unwrap();
            format!("{route}={}", line.rsplit(' ').next().unwrap())
        };
        lines.map(entry).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_deleted_route_makes_room_for_a_new_one() {
        let metrics = limited(2, 2);
        for route in ["a", "b", "c"] {
            request(&metrics, route);
        }
        assert_eq!(series(&metrics, "request_results_total"), "*=1 a=1 b=1");
        metrics.free_routes(Instant::now(), |name| name != "a");
        request(&metrics, "d");
        assert_eq!(series(&metrics, "requests_total"), "*=1 b=1 d=1");
        assert_eq!(series(&metrics, "request_results_total"), "*=1 b=1 d=1");
        assert_eq!(
            series(&metrics, "route_duration_seconds_count"),
            "*=1 b=1 d=1"
        );
    }

    #[test]
    fn an_idle_route_is_freed_only_if_all_labels_are_taken() {
        for (counted, timed, requests, durations) in [
            (3, 3, "busy=2 idle=1", "busy=2 idle=1"),
            (3, 2, "busy=2 idle=1", "busy=2"),
            (2, 2, "busy=2", "busy=2"),
        ] {
            let metrics = limited(counted, timed);
            let start = Instant::now();
            let busy = request(&metrics, "busy");
            let idle = request(&metrics, "idle");
            metrics.free_routes(start, |_| true);
            busy.record(0.0);
            metrics.free_routes(start + IDLE_TIMEOUT / 2, |_| true);
            assert_eq!(series(&metrics, "requests_total"), "busy=2 idle=1");
            metrics.free_routes(start + IDLE_TIMEOUT, |_| true);
            assert_eq!(series(&metrics, "requests_total"), requests);
            assert_eq!(series(&metrics, "route_duration_seconds_count"), durations);

            // Requests recorded through a cached handle still appear in the output.
            idle.record(0.0);
            idle.record(0.0);
            let expected = if counted == 2 {
                "busy=2 idle=2"
            } else {
                "busy=2 idle=3"
            };
            assert_eq!(series(&metrics, "requests_total"), expected);
        }
    }

    #[test]
    fn the_number_of_histograms_is_bounded_if_each_route_has_its_own_service() {
        let metrics = Metrics::new();
        let all = RouteSeries::new(&metrics);
        for name in (0..3_000).map(|number| number.to_string()) {
            all.handle(["Route", &name, &name, "GET", "200"])
                .record(0.0);
        }
        let text = metrics.render();
        assert_eq!(
            text.matches("raftgate_route_duration_seconds_count")
                .count(),
            2_001
        );
        assert!(text.contains("_count{route=\"*\",service=\"*\"} 1000"));
    }

    #[test]
    fn a_deleted_consumer_loses_its_series() {
        let metrics = Metrics::new();
        for name in ["kept", "gone"] {
            metrics
                .policy_refusals
                .with_label_values(&["p", "access", metrics.counted_consumers.label(name)])
                .inc();
        }
        metrics.free_consumers(|name| name == "kept");
        let text = metrics.render();
        assert!(
            text.contains("consumer=\"kept\"") && !text.contains("consumer=\"gone\""),
            "{text}"
        );
    }
}
