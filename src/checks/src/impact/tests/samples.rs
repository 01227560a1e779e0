//! Tests the contents of shapes, and their store.

use std::time::{Duration, Instant};

use super::{request, shop, table};
use raftgate_table::samples::{Draw, Sample, Shape, Shapes};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn no_secret_appears_in_a_shape() {
    let old = table(&shop());
    for text in [
        "/api?token=SECRET",
        "/api?SECRETSECRETSECRETSECRETSECRET",
        "/api cookie: session=SECRET",
        "/api authorization: Bearer SECRET",
        "/api x-beta: SECRET",
        "/api x-forwarded-for: 192.0.2.7",
        "/api/192.0.2.7",
        "/api/SECRET@example.com",
        "/api/SECRET%40a",
        "/api/SECRET123",
        "/none/SECRETSECRETSECRETSECRETSECRET.js",
    ] {
        let kept = serde_json::to_string(&request(&old, text).0).unwrap();
        assert!(
            !kept.contains("SECRET") && !kept.contains("192") && !kept.contains("example"),
            "{kept}"
        );
    }
    assert_eq!(
        request(&old, "/api/alice/12345.png").0.example(),
        "GET shop.test/api/alice/00000.png"
    );
}

#[test]
fn a_scanner_displaces_neither_a_rare_request_nor_the_shares() {
    let (old, store, start) = (table(&shop()), Shapes::default(), Instant::now());
    store.set_enabled(true, start);
    let [rare, usual, unmatched] = ["/site", "/api", "/none"].map(|text| request(&old, text).0);
    store.record(
        rare.clone().into(),
        Draw {
            weight: 0,
            is_rare: true,
        },
        None,
        start,
    );
    let mut now = start;
    // These stand for 1,000,000 requests in 100 minutes.
    for number in 0..20_000 {
        now = start + Duration::from_millis(number * 300);
        let scanned = Shape {
            host: format!("{number}.test"),
            path: format!("/{number:0200}"),
            ..unmatched.clone()
        };
        for shape in [usual.clone(), scanned] {
            store.record(
                shape.into(),
                Draw {
                    weight: 25,
                    is_rare: true,
                },
                None,
                now,
            );
        }
        if number % 200 == 0 {
            store.expire(now);
        }
    }
    assert!(
        (4 << 20..=8 << 20).contains(&store.byte_count()),
        "{}",
        store.byte_count()
    );
    let all = |period, now| store.all(period, 1_000, |_| true, now).unwrap().all;
    let has_rare = |samples: &[Sample]| samples.iter().any(|(shape, _)| shape.route == rare.route);
    let day = all(24 * HOUR, now);
    assert!(has_rare(&day) && day.len() <= 1_000 && !has_rare(&all(HOUR, now)));
    let scanned = day.iter().filter(|(shape, _)| shape.route.is_none());
    let scanned: f64 = scanned.map(|(_, amount)| amount.requests).sum();
    assert!((scanned - 500_000.0).abs() < 10_000.0, "{scanned}");
    store.expire(now + 24 * HOUR);
    assert_eq!(store.byte_count(), 0);
    store.set_enabled(false, now);
    store.record(
        rare.into(),
        Draw {
            weight: 1,
            is_rare: true,
        },
        None,
        now,
    );
    assert!(store.all(HOUR, 1, |_| true, now).is_none());
}
