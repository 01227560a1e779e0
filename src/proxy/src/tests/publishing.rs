//! Tests how a `State` is published as the table that serves requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raftgate_identity::secrets::{Keyring, SecretLocation};
use raftgate_model::Kind::{Certificate, Route, Service};
use raftgate_model::{Name, Revision, State};
use raftgate_observe::Metrics;
use raftgate_table::{Live, Snapshot};
use serde_json::json;
use tokio::sync::{oneshot, watch};

use super::gateway::{Backend, Gateway, block_until, field, put, route_to, service, status};
use crate::{ListenerOptions, Publisher};

#[test]
fn publishes_after_the_gate_and_follows() {
    let mut state = State::default();
    put(&mut state, &[(Route, "r", route_to("s"))]);
    let (states, followed) = watch::channel(state.clone());
    let (begin, gate) = oneshot::channel();
    let live = Arc::new(Live::new());
    let metrics = Metrics::new();
    let publisher = Publisher::start(followed, gate, Arc::clone(&live), metrics.clone()).unwrap();
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(
        live.load().revision,
        Revision(0),
        "published before the gate opened"
    );
    begin.send(()).unwrap();
    block_until("the first table", || live.load().revision == Revision(1));
    let held = live.load();
    for number in 0..50 {
        put(
            &mut state,
            &[(Service, &format!("s{number}"), json!({"endpoints": []}))],
        );
        states.send_replace(state.clone());
    }
    block_until("the last table", || live.load().revision == Revision(51));
    assert_eq!(
        (live.load().counts().routes, live.load().counts().services),
        (1, 50)
    );
    assert_eq!(live.load().digest, state.digest());
    assert_eq!(held.revision, Revision(1), "a held snapshot changed");
    block_until("the gauge", || {
        metrics.table_revision.get() == 51 && metrics.table_services.get() == 50
    });
    block_until("retired snapshots to be freed but for the held one", || {
        Arc::strong_count(&held) <= 2
    });
    drop(publisher);
    assert_eq!(
        Arc::strong_count(&held),
        1,
        "the publisher freed what it kept"
    );
}

#[tokio::test(start_paused = true)]
async fn a_slow_start_is_no_divergence() {
    let mut state = State::default();
    put(&mut state, &[(Route, "r", route_to("s"))]);
    let (_states, followed) = watch::channel(state);
    let (begin, gate) = oneshot::channel();
    let live = Arc::new(Live::new());
    let metrics = Metrics::new();
    tokio::spawn(Publisher::follow(
        followed,
        gate,
        Arc::clone(&live),
        metrics.clone(),
    ));
    // After this sleep, the first check of the table is overdue.
    tokio::time::sleep(Duration::from_secs(10)).await;
    begin.send(()).unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(
        (live.load().revision, metrics.table_diverged.get()),
        (Revision(1), 0)
    );
}

#[test]
fn a_state_that_changes_no_more_is_still_published() {
    let mut state = State::default();
    put(&mut state, &[(Route, "r", route_to("s"))]);
    let (states, followed) = watch::channel(state);
    drop(states);
    let (begin, gate) = oneshot::channel();
    let live = Arc::new(Live::new());
    let _publisher = Publisher::start(followed, gate, Arc::clone(&live), Metrics::new()).unwrap();
    // Give the publisher time to notice the closed channel, which it does before it checks the
    // gate.
    std::thread::sleep(Duration::from_millis(50));
    begin.send(()).unwrap();
    block_until("the first table", || live.load().revision == Revision(1));
}

#[test]
fn changes_before_the_gate_opens_are_in_the_first_table() {
    let mut state = State::default();
    put(
        &mut state,
        &[
            (Service, "s", json!({"endpoints": []})),
            (Route, "r0", route_to("s")),
            (Route, "r1", route_to("s")),
        ],
    );
    let (states, followed) = watch::channel(state.clone());
    let (begin, gate) = oneshot::channel();
    let live = Arc::new(Live::new());
    let metrics = Metrics::new();
    let _publisher = Publisher::start(followed, gate, Arc::clone(&live), metrics.clone()).unwrap();
    for number in 0..20 {
        put(
            &mut state,
            &[(
                Route,
                &format!("r{number}"),
                route_to(&format!("s{number}")),
            )],
        );
        states.send_replace(state.clone());
    }
    assert_eq!(
        live.load().revision,
        Revision(0),
        "published before the gate opened"
    );
    begin.send(()).unwrap();
    block_until("the first table", || {
        live.load().revision == state.revision()
    });
    let table = live.load();
    assert_eq!(
        (table.counts(), table.digest),
        (Snapshot::build(&state).counts(), state.digest())
    );
    assert_eq!(table.check(&state, None, usize::MAX), Ok(None));
}

/// The paused clock advances only when all tasks are idle.
#[tokio::test(start_paused = true)]
async fn only_the_change_after_a_burst_waits() {
    let mut state = State::default();
    let (states, followed) = watch::channel(state.clone());
    let (begin, gate) = oneshot::channel();
    let live = Arc::new(Live::new());
    tokio::spawn(Publisher::follow(
        followed,
        gate,
        Arc::clone(&live),
        Metrics::new(),
    ));
    begin.send(()).unwrap();
    let mut published = live.published();
    let mut publish = async |revisions: u64| {
        for _ in 0..revisions {
            let name = format!("s{}", state.revision());
            put(&mut state, &[(Service, &name, json!({"endpoints": []}))]);
        }
        states.send_replace(state.clone());
        let sent = tokio::time::Instant::now();
        published
            .wait_for(|published| published.revision == state.revision())
            .await
            .unwrap();
        sent.elapsed()
    };
    for number in 0..50 {
        assert_eq!(
            publish(1).await,
            Duration::ZERO,
            "change {number}, which comes alone right after another"
        );
    }
    assert_eq!(
        publish(100).await,
        Duration::ZERO,
        "a burst itself is published at once"
    );
    assert_ne!(
        publish(1).await,
        Duration::ZERO,
        "what comes right after it shares a table with others"
    );
    assert_eq!(publish(1).await, Duration::ZERO);
}

#[test]
fn a_diverged_table_raises_the_alarm_and_is_rebuilt() {
    let mut state = State::default();
    put(
        &mut state,
        &[
            (Service, "s", json!({"endpoints": []})),
            (Route, "r", route_to("s")),
        ],
    );
    let (_states, followed) = watch::channel(state.clone());
    let (begin, gate) = oneshot::channel();
    let live = Arc::new(Live::new());
    let metrics = Metrics::new();
    let _publisher = Publisher::start(followed, gate, Arc::clone(&live), metrics.clone()).unwrap();
    begin.send(()).unwrap();
    block_until("the first table", || {
        live.load().revision == state.revision()
    });
    assert_eq!((live.divergence(), live.load().counts().routes), (None, 1));
    // Build a table with the same revision but without the route.
    let mut other = State::default();
    put(&mut other, &[(Service, "s", json!({"endpoints": []}))]);
    let mut wrong = Snapshot::build(&other);
    wrong.revision = state.revision();
    wrong.digest = state.digest();
    live.store(Arc::new(wrong));
    block_until("the alarm", || {
        live.divergence()
            .is_some_and(|what| what.contains("the route is missing"))
    });
    block_until("the table to be rebuilt", || {
        live.load().counts().routes == 1
    });
    assert_eq!(
        (
            metrics.table_diverged.get(),
            metrics.divergences.with_label_values(&["table"]).get()
        ),
        (1, 1)
    );
}

#[test]
fn the_expiry_of_each_served_certificate_is_exported() {
    let keyring = Arc::new(Keyring::of_bytes(&[1]));
    let certificate = |name: &str, year: i32| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut parameters = rcgen::CertificateParams::new(vec!["a.com".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
        let name = Name::new(name).unwrap();
        let place = SecretLocation {
            kind: Certificate,
            name: &name,
            field: "privateKey",
        };
        let sealed = keyring
            .seal(place, &key.serialize_pem(), None)
            .unwrap()
            .document();
        json!({"certificate": parameters.self_signed(&key).unwrap().pem(), "privateKey": sealed})
    };
    let mut state = State::default();
    put(
        &mut state,
        &[
            (Certificate, "a", certificate("a", 2001)),
            (Certificate, "b", certificate("b", 2002)),
        ],
    );
    let (states, followed) = watch::channel(state.clone());
    let (begin, gate) = oneshot::channel();
    let live = Arc::new(Live::with_keyring(Arc::clone(&keyring)));
    let metrics = Metrics::new();
    let _publisher = Publisher::start(followed, gate, Arc::clone(&live), metrics.clone()).unwrap();
    begin.send(()).unwrap();
    let expiries = || -> Vec<String> {
        let text = metrics.render();
        let lines = text
            .lines()
            .filter(|line| line.starts_with("raftgate_certificate_expiry_seconds{"));
        lines
            .map(|line| line.split_once('{').unwrap().1.to_owned())
            .collect()
    };
    block_until("both", || {
        expiries()
            == [
                "certificate=\"a\"} 978307200",
                "certificate=\"b\"} 1009843200",
            ]
    });
    // `a` is renewed, and `b` can no longer be decrypted.
    put(
        &mut state,
        &[
            (Certificate, "a", certificate("a", 2003)),
            (Certificate, "b", certificate("c", 2004)),
        ],
    );
    states.send_replace(state.clone());
    block_until("the one that is served", || {
        expiries() == ["certificate=\"a\"} 1041379200"]
    });
    assert_eq!(live.load().counts().not_compiled, 1);
}

/// Revision n routes to a service named after n, with filters that set headers to n. If the three
/// numbers in a response differ, the request was served by a mix of two tables.
#[test]
fn no_request_is_served_by_parts_of_two_tables() {
    let backend = Backend::with(|_, seen, stream| {
        let echo = field(&seen.bytes, "x-revision")
            .unwrap_or("none")
            .to_owned();
        // Otherwise each of the 200 services would keep its connections.
        let response = format!(
            "HTTP/1.1 200 OK\r\nX-Echo: {echo}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
        );
        std::io::Write::write_all(stream, response.as_bytes()).is_ok()
    });
    let address = backend.address;
    let documents = |revision: u64| {
        let filters = json!([
            {"type": "RequestHeaderModifier",
                "requestHeaderModifier": {"set": [{"name": "X-Revision", "value": revision.to_string()}]}},
            {"type": "ResponseHeaderModifier",
                "responseHeaderModifier": {"set": [{"name": "X-Answer", "value": revision.to_string()}]}}
        ]);
        let name = format!("s{revision}");
        let route = json!({"rules": [{"filters": filters, "backendRefs": [{"name": name}]}]});
        (name, service(&[address]), route)
    };
    let (name, first_service, first_route) = documents(1);
    let options = ListenerOptions {
        debug_headers: true,
        ..ListenerOptions::default()
    };
    let mut gateway = Gateway::start(
        options,
        &[(Service, &name, first_service), (Route, "r", first_route)],
    );
    let done = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..2)
        .map(|_| {
            let mut client = gateway.connect();
            let done = Arc::clone(&done);
            std::thread::spawn(move || {
                let mut count = 0_u32;
                while !done.load(Ordering::SeqCst) {
                    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
                    let response = client.response();
                    assert_eq!(status(&response), 200, "{response}");
                    let revision = field(&response, "raftgate-revision");
                    assert_eq!(field(&response, "x-echo"), revision, "{response}");
                    assert_eq!(field(&response, "x-answer"), revision, "{response}");
                    count += 1;
                }
                count
            })
        })
        .collect();
    for revision in 2..=200 {
        let (name, new_service, new_route) = documents(revision);
        gateway.put(&[(Service, &name, new_service), (Route, "r", new_route)]);
    }
    block_until("some requests by the last table", || {
        gateway.metrics.requests_active.get() >= 0 && backend.seen().len() > 300
    });
    done.store(true, Ordering::SeqCst);
    for thread in clients {
        assert!(thread.join().unwrap() > 0);
    }
}
