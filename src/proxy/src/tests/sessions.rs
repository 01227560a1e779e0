//! Tests `sessionPersistence`. `tests/scenarios/console` does so with a browser and three nodes.

use std::net::SocketAddr;

use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_model::Kind::{Route, Service};
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use raftgate_model::spec::SESSION_KEY;
use raftgate_model::{Command, CommandBody, StatusChanges, Timestamp};
use serde_json::{Value, json};

use super::balancing::numbered;
use super::gateway::{Gateway, field, refusing, service};
use crate::ListenerOptions;

pub(super) fn enable_sessions(gateway: &mut Gateway) {
    let documents = vec![(SESSION_KEY.to_owned(), Some(Bytes::from_static(&[7; 16])))];
    let term = None;
    for body in [
        CommandBody::RaiseFeatureLevel(FEATURE_LEVEL_MAX),
        CommandBody::ChangeStatus(StatusChanges { term, documents }),
    ] {
        gateway.state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".into(),
            body,
        });
    }
}

fn gateway(options: ListenerOptions, addresses: &[SocketAddr], rules: &Value) -> Gateway {
    let mut gateway = Gateway::start(options, &[]);
    enable_sessions(&mut gateway);
    gateway.put(&[
        (Service, "s", service(addresses)),
        (Route, "r", json!({"rules": rules})),
    ]);
    gateway
}

fn rule(path: &str, session: &Value) -> Value {
    json!({"matches": [{"path": {"value": path}}], "sessionPersistence": session, "backendRefs": [{"name": "s"}]})
}

fn sticky(addresses: &[SocketAddr]) -> Gateway {
    gateway(
        ListenerOptions::default(),
        addresses,
        &json!([rule("/", &json!({}))]),
    )
}

/// Returns the backend's number, and the new cookie without its attributes.
fn visit(gateway: &Gateway, path: &str, cookie: &str) -> (String, Option<String>) {
    let response = gateway.request(&format!(
        "GET {path} HTTP/1.1\r\nHost: a\r\nCookie: a=1; {cookie}\r\n\r\n"
    ));
    let cookie = field(&response, "set-cookie").and_then(|it| it.split(';').next());
    (
        field(&response, "x-backend").unwrap().to_owned(),
        cookie.map(str::to_owned),
    )
}

fn begin(gateway: &Gateway, path: &str) -> (String, String) {
    let (backend, cookie) = visit(gateway, path, "");
    (backend, cookie.unwrap())
}

#[test]
pub(super) fn a_cookie_is_valid_on_other_nodes_and_cannot_be_altered() {
    let addresses = numbered(3);
    let [first, second] = [(); 2].map(|()| sticky(&addresses));
    let (backend, cookie) = begin(&first, "/");
    for gateway in [&first, &second, &second, &second] {
        assert_eq!(visit(gateway, "/x", &cookie), (backend.clone(), None));
    }
    let start = cookie.find('=').unwrap() + 1;
    let altered = (start..cookie.len()).map(|place| {
        let other = if cookie[place..].starts_with('A') {
            "B"
        } else {
            "A"
        };
        [&cookie[..place], other, &cookie[place + 1..]].concat()
    });
    for altered in altered.chain([cookie[..start].to_owned(), format!("{cookie}AAAA")]) {
        assert!(visit(&first, "/", &altered).1.is_some(), "{altered}");
        assert_eq!(
            visit(&first, "/", &format!("{altered}; {cookie}")),
            (backend.clone(), None)
        );
    }
}

// Traefik 7767: the cookie did not hold across weighted services.
#[test]
pub(super) fn a_session_precedes_the_weights_of_services_and_endpoints() {
    let addresses = numbered(2);
    let mut gateway = sticky(&addresses[..1]);
    let (_, cookie) = begin(&gateway, "/");
    let mut canary = rule("/", &json!({}));
    canary["backendRefs"] = json!([{"name": "new"}, {"name": "s", "weight": 0}]);
    let draining = json!({"endpoints": [{"address": addresses[0].to_string(), "weight": 0}]});
    gateway.put(&[
        (Service, "s", draining),
        (Service, "new", service(&addresses[1..])),
        (Route, "r", json!({"rules": [canary]})),
    ]);
    assert_eq!(visit(&gateway, "/", &cookie), ("0".to_owned(), None));
    assert_eq!(begin(&gateway, "/").0, "1");
    // Traefik 1299: the endpoint is gone.
    gateway.put(&[(Service, "s", service(&[]))]);
    let (backend, replaced) = visit(&gateway, "/", &cookie);
    assert_eq!(visit(&gateway, "/", &replaced.unwrap()), (backend, None));
}

#[test]
pub(super) fn the_cookie_names_the_endpoint_that_responded() {
    let gateway = sticky(&[refusing(), numbered(1)[0]]);
    for _ in 0..2 {
        assert_eq!(
            visit(&gateway, "/", &begin(&gateway, "/").1),
            ("0".to_owned(), None)
        );
    }
}

// Traefik 6023: the cookies of two routes replaced each other.
#[test]
pub(super) fn rules_share_sessions_only_if_they_name_the_same_cookie() {
    let named = json!({"cookie": {"name": "app"}});
    let rules = json!([
        rule("/a", &json!({})),
        rule("/b", &json!({})),
        rule("/c", &named),
        rule("/ws", &named)
    ]);
    let gateway = gateway(ListenerOptions::default(), &numbered(3), &rules);
    let [(_, a), (_, b), (backend, c)] = ["/a", "/b", "/c"].map(|path| begin(&gateway, path));
    let [(name_a, value_a), (name_b, _)] = [&a, &b].map(|it| it.split_once('=').unwrap());
    assert_ne!(name_a, name_b);
    assert!(
        visit(&gateway, "/b", &format!("{name_b}={value_a}"))
            .1
            .is_some()
    );
    assert_eq!(visit(&gateway, "/ws", &c), (backend, None));
}

// Traefik 1744, 6261 and 10009: the attributes were missing.
#[test]
pub(super) fn the_cookie_has_its_attributes() {
    let cookie = json!({"path": "/p", "lifetimeType": "Permanent", "sameSite": "None"});
    let rules = json!([
        rule("/", &json!({})),
        rule("/p", &json!({"absoluteTimeout": "1h", "cookie": cookie}))
    ]);
    let trusted_proxies = vec![([127, 0, 0, 1].into(), 32)];
    let gateway = gateway(
        ListenerOptions {
            trusted_proxies,
            ..ListenerOptions::default()
        },
        &numbered(1),
        &rules,
    );
    for (path, scheme, expected) in [
        ("/deep/x", "http", "Path=/; HttpOnly; SameSite=Lax"),
        (
            "/p",
            "https",
            "Path=/p; HttpOnly; SameSite=None; Max-Age=3600; Secure",
        ),
    ] {
        let response = gateway.request(&format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: {scheme}\r\n\r\n"
        ));
        assert_eq!(
            field(&response, "set-cookie")
                .unwrap()
                .split_once("; ")
                .unwrap()
                .1,
            expected
        );
    }
}

#[test]
pub(super) fn a_header_carries_a_session() {
    let session = json!({"type": "Header", "header": {"name": "X-Session"}});
    let gateway = gateway(
        ListenerOptions::default(),
        &numbered(3),
        &json!([rule("/", &session)]),
    );
    let first = gateway.get("/");
    let token = field(&first, "x-session").unwrap();
    let later = (0..4).map(|_| {
        gateway.request(&format!(
            "GET / HTTP/1.1\r\nHost: a\r\nX-Session: {token}\r\n\r\n"
        ))
    });
    let all = later.chain([first.clone()]).collect_vec();
    assert!(
        all.iter()
            .map(|it| [field(it, "x-backend"), field(it, "x-session")])
            .all_equal()
    );
}

#[test]
pub(super) fn sessions_stay_if_other_rules_move() {
    let [app, other] = ["/app", "/other"].map(|path| rule(path, &json!({})));
    let mut gateway = gateway(ListenerOptions::default(), &numbered(3), &json!([app]));
    let sessions = [(); 6].map(|()| begin(&gateway, "/app"));
    // Clients keep their cookies across upgrades, so this name must never change.
    let (_, first) = &sessions[0];
    assert!(first.starts_with("raftgate-a8ce202a="), "{first}");
    for rules in [json!([app, other]), json!([other, app]), json!([app])] {
        gateway.put(&[(Route, "r", json!({"rules": rules}))]);
        for (backend, cookie) in sessions.iter().rev() {
            assert_eq!(visit(&gateway, "/app", cookie), (backend.clone(), None));
        }
    }
}

#[test]
pub(super) fn a_hit_of_the_cache_starts_a_session_whose_cookie_is_ignored() {
    let addresses = numbered(2);
    let backends = json!([{"name": "s", "weight": 9}, {"name": "canary", "weight": 1}]);
    let rules = json!([{"sessionPersistence": {}, "backendRefs": backends}]);
    let mut gateway = gateway(ListenerOptions::default(), &addresses[..1], &rules);
    gateway.put(&[(Service, "canary", service(&addresses[1..]))]);
    let policy = "{listeners: ['*'], cache: {defaultTtl: 1h, cookies: {ignore: [a]}}}";
    gateway.put_yaml(raftgate_model::Kind::Policy, "cached", policy);
    for _ in 0..30 {
        let (version, cookie) = begin(&gateway, "/");
        for _ in 0..5 {
            assert_eq!(visit(&gateway, "/", &cookie), (version.clone(), None));
        }
    }
    assert!(gateway.has_metric(r#"raftgate_cache_requests_total{result="miss",route="r"} 2"#));
}
