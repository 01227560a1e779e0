//! Tests the budget and the claims of completeness.

use super::*;

const BUDGET: u64 = 64 * 1024;
const NOW: Timestamp = Timestamp(100_000);

fn store() -> KeptRequests {
    let kept = KeptRequests::default();
    kept.set_budget(BUDGET, Timestamp(1));
    kept
}

fn add(kept: &KeptRequests, millis: u64, route: &str, consumer: &str, status: u16) {
    kept.add(&KeptRequest {
        millis,
        route,
        consumer,
        status,
        ..KeptRequest::default()
    });
    let store = kept.lock();
    assert!(store.used <= store.budget);
}

fn find(kept: &KeptRequests, consumer: Option<&str>, millis: u64) -> Option<KeptReport<u16>> {
    let query = KeptQuery {
        filter: TailFilter {
            routes: RouteFilter::default(),
            host: None,
            statuses: (0, 999),
            seconds_min: 0.0,
            team: None,
        },
        requester: RequesterFilter {
            consumer: consumer.map(str::to_owned),
            ..RequesterFilter::default()
        },
        millis,
        limit: 3,
    };
    kept.find(&query, NOW, |request| request.status)
}

#[test]
fn a_flood_displaces_only_itself_and_is_counted() {
    let kept = store();
    add(&kept, 2, "shop", "acme", 502);
    add(&kept, 3, "shop", "", 500);
    (10..5_010).for_each(|millis| add(&kept, millis, "shop", "", 404));
    let all = find(&kept, None, KEPT_MILLIS).unwrap();
    assert_eq!(all.ranked, [(0, 404), (0, 500), (0, 502)]);
    assert_eq!(all.matches as u64 + all.dropped.count, 5_002);
    assert_eq!(all.dropped.until, 9 + all.dropped.count);
    assert_eq!(all.started_at, Some(Timestamp(1)));
    let own = find(&kept, Some("acme"), KEPT_MILLIS).unwrap();
    assert_eq!((own.matches, own.dropped.count), (1, 0));
    let recent = find(&kept, None, NOW.0 - 5_000).unwrap();
    assert_eq!(
        (recent.matches, recent.dropped.count, recent.started_at),
        (10, 0, None)
    );
}

#[test]
fn a_lost_group_makes_every_result_incomplete() {
    let kept = store();
    add(&kept, 2, "shop", "acme", 502);
    add(&kept, 3, "shop", "lost", 403);
    (10..1_010).for_each(|millis| add(&kept, millis, &format!("r{millis}"), "", 404));
    assert_eq!(find(&kept, Some("acme"), KEPT_MILLIS).unwrap().matches, 1);
    let lost = find(&kept, Some("lost"), KEPT_MILLIS).unwrap();
    assert!(lost.matches == 0 && lost.dropped.count > 0);
}

#[test]
fn requests_are_forgotten_after_a_day_or_without_a_budget() {
    let kept = store();
    (0..1_000).for_each(|millis| add(&kept, millis, "shop", "", 404));
    kept.expire(Timestamp(KEPT_MILLIS + 999));
    assert_eq!(find(&kept, None, KEPT_MILLIS).unwrap().matches, 1);
    kept.expire(Timestamp(KEPT_MILLIS + 1_000));
    assert_eq!(kept.lock().used, 0);
    add(&kept, 5, "shop", "", 404);
    kept.set_budget(0, NOW);
    add(&kept, 6, "shop", "", 404);
    assert!(find(&kept, None, KEPT_MILLIS).is_none());
    kept.set_budget(BUDGET, NOW);
    let fresh = find(&kept, None, KEPT_MILLIS).unwrap();
    assert_eq!((fresh.matches, fresh.started_at), (0, Some(NOW)));
}

#[test]
fn packing_keeps_every_field() {
    let request = KeptRequest {
        id: "id",
        listener: "listener",
        scheme: "scheme",
        protocol: "protocol",
        method: "method",
        host: "host",
        path: "path",
        kind: "kind",
        route: "route",
        service: "service",
        endpoint: "endpoint",
        consumer: "consumer",
        detail: "detail",
        policy: "policy",
        refusal: "refusal",
        rule: Some((3, "règle")),
        policies: vec!["a", "b"],
        fault: Fault::Gateway("error"),
        attempts: &[KeptAttempt::default()],
        revision: 7,
        bytes: 9,
        ..KeptRequest::default()
    };
    assert_eq!(
        format!("{:?}", Packed::of(&request).unpack()),
        format!("{request:?}")
    );
}
