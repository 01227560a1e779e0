//! Tests the shares that the policies give to endpoints. `proxy::tests::balancing` sends requests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_base::time;
use raftgate_model::Revision;
use raftgate_model::spec::parse_service;
use raftgate_observe::Metrics;
use raftgate_table::ServiceId;
use serde_json::{Value, json};

use super::*;
use crate::SendFailure;

const PICKS: usize = 20_000;

fn upstreams() -> Upstreams {
    Upstreams::new(
        Arc::default(),
        Arc::default(),
        Metrics::new().upstream_connects,
    )
}

/// Returns a service whose endpoints have the ports from 1 up, and these further fields.
fn service(settings: &Value, endpoints: &[Value]) -> Arc<Service> {
    let endpoints = endpoints
        .iter()
        .cloned()
        .zip(1..)
        .map(|(mut endpoint, port)| {
            endpoint["address"] = json!(format!("127.0.0.1:{port}"));
            endpoint
        });
    let spec = json!({"loadBalancing": settings, "endpoints": endpoints.collect_vec()});
    Arc::new(Service {
        id: ServiceId {
            name: Name::new("s").unwrap(),
            created_revision: Revision(1),
        },
        spec: parse_service(&spec).unwrap().spec,
        all_endpoints: None,
        held: Box::default(),
        awaits_registry: false,
    })
}

fn endpoint(all: &Upstreams, service: &Arc<Service>, index: usize) -> Rc<Endpoint> {
    all.with_runtime(service, None, |runtime| {
        Rc::clone(&runtime.endpoints[index])
    })
}

/// Asserts the percentage of requests that the last endpoint gets in `seconds` from now.
#[track_caller]
fn assert_share(all: &Upstreams, service: &Arc<Service>, seconds: u64, expected: usize) {
    fastrand::seed(1);
    let settings = service.spec.load_balancing.as_deref().unwrap();
    let last = endpoint(all, service, service.endpoints().len() - 1);
    let now = time::now() + Duration::from_secs(seconds);
    let pick = |runtime: &mut Runtime| runtime.choose(settings, &[], now).unwrap();
    let picks = (0..PICKS).map(|_| all.with_runtime(service, None, pick));
    let share = picks.filter(|it| Rc::ptr_eq(it, &last)).count() * 100 / PICKS;
    assert!(share.abs_diff(expected) <= 2, "{share}% after {seconds} s");
}

#[test]
fn a_new_endpoint_starts_slowly_but_not_at_the_start_of_a_node() {
    for (policy, shares) in [("RoundRobin", [3, 15, 25]), ("LeastRequest", [3, 15, 25])] {
        let settings = json!({"policy": policy, "slowStart": "1000s"});
        let [three, four] = [3, 4].map(|count| service(&settings, &vec![json!({}); count]));
        assert_share(&upstreams(), &four, 0, 25);
        let all = upstreams();
        assert_share(&all, &three, 0, 33);
        for (seconds, share) in [0, 500, 1000].into_iter().zip(shares) {
            assert_share(&all, &four, seconds, share);
        }
    }
}

#[test]
fn a_new_endpoint_starts_slowly_on_a_worker_that_has_not_used_the_service() {
    let settings = json!({"slowStart": "1000s"});
    let [three, four] = [3, 4].map(|count| service(&settings, &vec![json!({}); count]));
    let busy = upstreams();
    let quiet = Upstreams {
        registry: Arc::clone(&busy.registry),
        ..upstreams()
    };
    assert_share(&busy, &three, 0, 33);
    assert_share(&quiet, &four, 0, 3);
    assert_share(&busy, &four, 0, 3);
}

#[test]
fn a_recovered_endpoint_starts_slowly() {
    let all = upstreams();
    let service = service(&json!({"slowStart": "1000s"}), &[json!({}), json!({})]);
    let last = endpoint(&all, &service, 1);
    assert!(
        last.health()
            .note_failed(time::now(), time::now(), &"refused")
    );
    assert!(last.health().note_opened(time::now()));
    assert_share(&all, &service, 0, 9);
}

#[test]
fn an_endpoint_that_gets_a_weight_starts_slowly() {
    let all = upstreams();
    for (weight, share) in [(0, 0), (1, 9)] {
        let endpoints = [json!({}), json!({"weight": weight})];
        assert_share(
            &all,
            &service(&json!({"slowStart": "1000s"}), &endpoints),
            0,
            share,
        );
    }
}

// APISIX 12217 and 7301: the counts were lost when the service grew.
#[test]
fn open_requests_still_count_after_the_service_has_grown() {
    let all = upstreams();
    let settings = json!({"policy": "LeastRequest"});
    let [one, two] = [1, 2].map(|count| service(&settings, &vec![json!({}); count]));
    let open = crate::InFlight::new(&endpoint(&all, &one, 0));
    assert_share(&all, &two, 0, 100);
    drop(open);
    assert_share(&all, &two, 0, 50);
}

#[test]
fn an_idle_service_respects_weights_and_priorities() {
    let settings = json!({"policy": "LeastRequest"});
    for (last, share) in [(json!({"weight": 3}), 75), (json!({"priority": 1}), 0)] {
        assert_share(
            &upstreams(),
            &service(&settings, &[json!({}), last]),
            0,
            share,
        );
    }
}

#[test]
fn peak_ewma_avoids_a_slow_endpoint() {
    let all = upstreams();
    let service = service(&json!({"policy": "PeakEwma"}), &[json!({}), json!({})]);
    for (index, millis) in [10, 30].into_iter().enumerate() {
        endpoint(&all, &service, index).note_latency(Duration::from_millis(millis), time::now());
    }
    assert_share(&all, &service, 0, 0);
    let busy = [(); 3].map(|()| crate::InFlight::new(&endpoint(&all, &service, 0)));
    assert_share(&all, &service, 0, 100);
    drop(busy);
}

/// Returns the percentage of requests for each endpoint, if all respond equally fast.
fn shares_under_load(all: &Upstreams, service: &Arc<Service>, concurrency: usize) -> Vec<f64> {
    fastrand::seed(1);
    let mut open = std::collections::VecDeque::new();
    let mut counts = vec![0; service.endpoints().len()];
    for _ in 0..PICKS {
        if open.len() == concurrency {
            open.pop_front();
        }
        let chosen = all.endpoint(service, None, None, &[]).unwrap();
        let port: usize = chosen
            .id()
            .address
            .rsplit(':')
            .next()
            .unwrap()
            .parse()
            .unwrap();
        counts[port - 1] += 1;
        chosen.note_latency(
            Duration::from_micros(fastrand::u64(9_000..11_000)),
            time::now(),
        );
        open.push_back(crate::InFlight::new(&chosen));
    }
    counts
        .iter()
        .map(|it| f64::from(*it) * 100.0 / PICKS as f64)
        .collect()
}

#[test]
fn light_and_starting_endpoints_get_the_share_of_their_weight_at_any_load() {
    for (policy, concurrency) in ["LeastRequest", "PeakEwma"]
        .into_iter()
        .cartesian_product([1, 8, 64])
    {
        let weights = [97, 1, 1, 1].map(|weight| json!({"weight": weight}));
        let weighted = service(&json!({"policy": policy}), &weights);
        let light = 100.0 - shares_under_load(&upstreams(), &weighted, concurrency)[0];
        assert!(
            (1.0..4.0).contains(&light),
            "{policy} {concurrency}: {light}"
        );

        let settings = json!({"policy": policy, "slowStart": "1h"});
        let [three, five] = [3, 5].map(|count| service(&settings, &vec![json!({}); count]));
        let all = upstreams();
        shares_under_load(&all, &three, 1);
        let new: f64 = shares_under_load(&all, &five, concurrency)[3..]
            .iter()
            .sum();
        assert!((2.0..9.0).contains(&new), "{policy} {concurrency}: {new}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_connection_is_blamed_on_a_name_that_has_vanished() {
    let all = upstreams();
    let name = all.registry.names.name("shop.example");
    let addresses = [std::net::Ipv4Addr::LOCALHOST.into()];
    all.registry.names.set(
        &name,
        crate::monitor::host_name::Resolution::Addresses(addresses.into()),
    );
    let spec = parse_service(&json!({"endpoints": [{"address": "shop.example:1"}]}))
        .unwrap()
        .spec;
    let service = Arc::new(Service {
        spec,
        ..Service::clone(&service(&json!({}), &[]))
    });
    let endpoint = endpoint(&all, &service, 0);
    let refused = std::io::ErrorKind::ConnectionRefused;
    let failure = || endpoint.explained(endpoint.not_connected(refused.into()));
    let start = tokio::time::Instant::now();
    assert!(matches!(failure().await, SendFailure::Refused { .. }));
    assert_eq!(start.elapsed(), Duration::ZERO, "no lookup was due");

    name.is_listening.send_replace(true);
    assert!(matches!(failure().await, SendFailure::Refused { .. }));
    assert_eq!(start.elapsed(), Duration::from_millis(250), "a slow server");

    let lookup = async {
        name.failed_connections.notified().await;
        name.is_missing.store(true, Ordering::Relaxed);
        name.is_listening.send_replace(false);
    };
    let (first, ()) = tokio::join!(failure(), lookup);
    assert!(matches!(first, SendFailure::Resolve { .. }));
}
