//! Tests which entries a full store keeps.

use std::time::Duration;

use http::{HeaderMap, Response, StatusCode};
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::CacheSettings;
use raftgate_table::policy::Audience;

use super::*;
use crate::cache::entry::Origin;
use crate::cache::rules::Terms;

const MIB: usize = 1024 * 1024;

fn team(name: &str) -> Owner {
    Some(Name::new(name).unwrap())
}

fn key(owner: &str, number: usize) -> Key {
    Key {
        route: Name::new(owner).unwrap(),
        host: "a".into(),
        target: format!("/{number}").into(),
        parts: None,
        caller: None,
    }
}

/// Requests an object, and stores it after a miss. Returns true for a hit.
fn request(store: &Store, owner: &str, number: usize, size: usize) -> bool {
    static BODY: [u8; MIB] = [0; MIB];
    if store.get(&key(owner, number)).is_some() {
        return true;
    }
    let headers = HeaderMap::new();
    let settings = CacheSettings {
        default_ttl: Duration::from_secs(60),
        ..CacheSettings::default()
    };
    let terms = Terms::of(
        StatusCode::OK,
        &headers,
        Audience::Anonymous,
        &settings,
        time::wall(),
    );
    let origin = Origin {
        owner: &team(owner),
        context: b"",
        headers: &headers,
        requested_at: time::now(),
        status_version: 0,
    };
    let mut entry = Entry::new(&Response::new(()), terms.unwrap(), &origin);
    entry.body = BODY[..size].into();
    store.insert(key(owner, number), &Arc::new(entry));
    assert!(store.used_bytes() <= store.bytes);
    false
}

#[test]
fn a_large_response_enters_a_store_full_of_once_popular_ones() {
    let store = Store::new(16 * MIB as u64);
    for number in (0..2000).flat_map(|it| [it; 5]) {
        request(&store, "a", number, 10_000);
    }
    assert_eq!(
        (0..60)
            .filter(|_| request(&store, "a", 9999, 200_000))
            .count(),
        59
    );
}

#[test]
fn a_team_keeps_its_share_and_can_use_the_rest() {
    let store = Store::new(16 * MIB as u64);
    let hits = |owner, count| {
        (0..count)
            .filter(|it| store.get(&key(owner, *it)).is_some())
            .count()
    };
    for number in 0..100 {
        request(&store, "small", number, 10_000);
    }
    for number in (0..1000).flat_map(|it| [it; 2]) {
        request(&store, "large", number, 100_000);
    }
    assert!(hits("small", 100) == 100 && hits("large", 1000) > 120);
    for number in 0..1000 {
        request(&store, "third", number, 100_000);
    }
    assert_eq!(hits("small", 100), 100);
    assert!(hits("large", 1000).abs_diff(hits("third", 1000)) <= 2);
}

#[test]
fn a_slow_download_leaves_room_for_other_teams() {
    let store = Arc::new(Store::new(128 * MIB as u64));
    let mut reservations = ["slow", "slow", "other"].map(|it| Reservation::new(&store, team(it)));
    let [download, second, other] = &mut reservations;
    assert!(download.grow_to(16 * MIB) && !second.grow_to(1));
    assert!(other.grow_to(8 * MIB) && !other.grow_to(8 * MIB + 1));
    drop(reservations);
    assert!(store.ledger().filling.is_empty());
}

#[test]
fn popular_entries_survive_a_scan() {
    let store = Store::new(16 * MIB as u64);
    let popular = || {
        (0..500)
            .filter(|it| request(&store, "a", *it, 10_000))
            .count()
    };
    assert_eq!([popular(), popular()], [0, 500]);
    for number in 1000..11_000 {
        request(&store, "a", number, 10_000);
    }
    assert_eq!(popular(), 500);
}

#[test]
fn the_books_agree_after_random_changes() {
    let store = Store::new(MIB as u64);
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..20_000 {
        let (owner, number) = (random.choice(["a", "b"]).unwrap(), random.usize(..60));
        request(&store, owner, number, random.usize(..60_000));
        let other = key(owner, random.usize(..60));
        match (store.get(&key(owner, number)), random.u8(..8)) {
            (Some(variants), 0) => store.insert(other, &variants[0]),
            (Some(variants), 1) => store.insert(
                Key {
                    caller: Some([random.u8(..2); 32]),
                    ..other
                },
                &variants[0],
            ),
            (_, 2) => store.remove_url(&other),
            _ => {}
        }
        assert!(store.used_bytes() <= store.bytes);
    }
    for (owner, number) in (0..60).flat_map(|it| [("a", it), ("b", it)]) {
        store.remove_url(&key(owner, number));
    }
    assert!(store.used_bytes() == 0 && store.ledger().of_urls.is_empty());
    assert!(store.shards.iter().all(|it| it.read().is_empty()));
}
