//! Tests that the rings follow the counters.

use super::*;
use crate::RouteSeries;

const NOON: u64 = 1_800_000_000;

fn at(seconds: u64) -> Timestamp {
    Timestamp((NOON + seconds) * 1000)
}

fn request(metrics: &Metrics, route: &str, code: &str, duration: f64) {
    let service = if route.is_empty() { "" } else { "s" };
    let handle = RouteSeries::new(metrics).handle(["Route", route, service, "GET", code]);
    handle.record(duration);
    metrics.observe_request(duration);
}

fn only(route: &str) -> RouteFilter {
    RouteFilter {
        route: Some(route.to_owned()),
        ..RouteFilter::default()
    }
}

#[test]
fn the_sums_of_all_ranges_equal_the_counters() {
    let metrics = Metrics::new();
    drop(metrics.sample_traffic(at(0)));
    for second in 1..=200 {
        for (route, code) in [("a", "200"), ("a", "503"), ("b", "302"), ("", "404")] {
            request(&metrics, route, code, 0.02);
        }
        if second % 10 == 0 || second % 7 == 0 {
            drop(metrics.sample_traffic(at(second)));
        }
    }
    let traffic = metrics.sample_traffic(at(200));
    for range in [Range::FiveMinutes, Range::Hour, Range::Day] {
        for (filter, expected) in [
            (RouteFilter::default(), [200; 4]),
            (only("a"), [200, 0, 0, 200]),
        ] {
            let mut sum = Counts::default();
            let series = traffic.series(&filter, range);
            series.iter().for_each(|(_, counts)| sum += counts);
            assert_eq!(sum.statuses, expected, "{range:?}");
            assert_eq!(sum.buckets[3], sum.requests(), "{range:?}");
        }
    }
    let recent = traffic.recent();
    assert_eq!((recent.all.rate(), recent.all.error_share()), (4.0, 0.25));
    assert_eq!(recent.all.durations.quantile(0.5), Some(0.021_484_375));
    assert_eq!(
        recent.pairs[0].counts.durations.quantile(0.5),
        Some(0.021_484_375)
    );
    assert_eq!(traffic.series(&only("a"), Range::FiveMinutes).len(), 20);
}

#[test]
fn a_failure_keeps_its_start_until_a_minute_has_passed_without_one() {
    let metrics = Metrics::new();
    drop(metrics.sample_traffic(at(0)));
    let mut since = Vec::new();
    for (slot, class) in "2552522222225".chars().enumerate() {
        request(&metrics, "a", &format!("{class}00"), 0.001);
        let recent = metrics.sample_traffic(at(10 * slot as u64 + 10)).recent();
        since.push(recent.pairs[0].failing_since.map(|start| start - NOON));
    }
    since.dedup();
    assert_eq!(since, [None, Some(10), None, Some(120)]);
}

#[test]
fn a_pair_loses_its_ring_only_if_it_is_idle_or_another_fails() {
    let metrics = Metrics::new();
    drop(metrics.sample_traffic(at(0)));
    for number in 0..PAIRS_MAX {
        request(&metrics, &format!("r{number}"), "200", 0.001);
    }
    drop(metrics.sample_traffic(at(10)));
    for (second, route, code, expected) in [
        (20, "late", "200", 0),
        (30, "bad", "500", 1),
        (900, "late", "200", 1),
    ] {
        request(&metrics, route, code, 0.001);
        let traffic = metrics.sample_traffic(at(second));
        let series = traffic.series(&only(route), Range::Hour);
        let requests: u64 = series.iter().map(|(_, counts)| counts.requests()).sum();
        assert_eq!((requests, traffic.pairs.len()), (expected, PAIRS_MAX));
    }
}

#[test]
fn long_requests_keep_their_buckets_and_older_members_can_read_them() {
    let mut counts = Counts::default();
    counts = counts.with_buckets(std::array::from_fn(|index| 2 * u64::from(index == 13)));
    assert_eq!(counts.all_buckets()[13], 2);
    let sent = serde_json::to_value(&counts).unwrap();
    assert_eq!(sent["buckets"].as_array().unwrap()[11..], [2]);
    assert_eq!(serde_json::from_value::<Counts>(sent).unwrap(), counts);
}
