//! Tests that a team cannot harm a service to which it routes, but which it does not own.

use std::io::Write as _;

use raftgate_model::Kind::{Route, Service};
use raftgate_model::access::{AccessChange, Token};
use raftgate_model::{Command, CommandBody, Digest, Name, Timestamp};
use serde_json::{Value, json};

use super::clock::{pass, passing};
use super::gateway::{Backend, Gateway, OK, block_until, service, status};
use crate::ListenerOptions;

/// Starts a backend that fails requests for `/*/fail`, and never responds to `/*/slow`.
fn backend() -> Backend {
    backend_with_delay(0)
}

/// Starts a backend at which these milliseconds pass during a slow request.
fn backend_with_delay(millis: u64) -> Backend {
    Backend::with(move |_, request, stream| {
        let response = match request.bytes.split(' ').nth(1).unwrap() {
            path if path.ends_with("/slow") => {
                pass(millis);
                ""
            }
            path if path.ends_with("/fail") => "HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n",
            _ => OK,
        };
        stream.write_all(response.as_bytes()).is_ok()
    })
}

/// Routes `/shop` and `/owner` to a shared service, both with the settings of `rule`.
pub(super) fn gateway(backends: &[&Backend], mut settings: Value, mut rule: Value) -> Gateway {
    let mut gateway = Gateway::start(ListenerOptions::default(), &[]);
    let token = Token::new("0123456789abcdef", Digest([0; 32]), Timestamp(1), None);
    let document = r#"{"role":"editor","scope":{"prefixes":["shop-"]}}"#.into();
    let team = AccessChange::Put {
        document,
        expected: None,
    };
    for (name, change) in [("admin", AccessChange::Initialize(token)), ("shop", team)] {
        gateway.state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".into(),
            body: CommandBody::ChangeAccess {
                account: Name::new(name).unwrap(),
                change,
                idempotency: None,
            },
        });
    }
    let addresses: Vec<_> = backends.iter().map(|it| it.address).collect();
    settings["endpoints"] = service(&addresses)["endpoints"].take();
    rule["backendRefs"] = json!([{"name": "shared"}]);
    let mut route = |path: &str| {
        rule["matches"] = json!([{"path": {"value": path}}]);
        json!({"rules": [rule]})
    };
    gateway.put(&[
        (Service, "shared", settings),
        (Route, "shop-r", route("/shop")),
        (Route, "owner", route("/owner")),
    ]);
    gateway
}

#[test]
fn only_the_owners_timeouts_count_as_failures() {
    for timeout in ["request", "backendRequest"] {
        let passive = json!({"passive": {"consecutiveErrors": 1}});
        let settings = json!({"breaker": {"minRequests": 1, "errorPercent": 1, "openFor": "1m"},
            "healthCheck": passive});
        let gateway = gateway(
            &[&backend_with_delay(200), &backend_with_delay(200)],
            settings,
            json!({"timeouts": {timeout: "200ms"}}),
        );
        let harm = || {
            let excluded = gateway.endpoints.excluded(&gateway.live.load());
            (excluded.len(), gateway.endpoints.open_breakers().len())
        };
        for _ in 0..3 {
            assert_eq!(status(&gateway.get("/shop/slow")), 504);
        }
        assert_eq!(harm(), (0, 0));
        assert_eq!(status(&gateway.get("/owner/slow")), 504);
        assert_eq!(harm(), (1, 1));
    }
}

#[test]
fn slow_requests_of_a_foreign_team_use_half_of_the_limits() {
    for limit in ["maxRequests", "maxConnections"] {
        let backend = backend();
        let settings = json!({"limits": {limit: 4}, "connectTimeout": "500ms"});
        let gateway = gateway(&[&backend], settings, json!({}));
        let _open = [(); 2].map(|()| {
            let mut client = gateway.connect();
            client.send("GET /shop/slow HTTP/1.1\r\nHost: a\r\n\r\n");
            client
        });
        block_until("the requests arrive", || backend.seen().len() == 2);
        assert_eq!(
            ["/shop", "/owner"].map(|path| status(&passing(|| gateway.get(path)))),
            [503, 200]
        );
    }
}

#[test]
fn a_foreign_team_has_its_own_budget_for_retries_which_includes_its_timeouts() {
    for (path, timeout) in [("/shop/fail", "0s"), ("/shop/slow", "50ms")] {
        let backend = backend_with_delay(50);
        let retry = json!({"codes": [503], "attempts": 30, "backoff": "0s"});
        let rule = json!({"retry": retry, "timeouts": {"backendRequest": timeout}});
        let gateway = gateway(
            &[&backend],
            json!({"limits": {"retryBudgetPercent": 10}}),
            rule,
        );
        let count = |path: &str| {
            backend
                .seen()
                .iter()
                .filter(|it| it.bytes.contains(path))
                .count()
        };
        gateway.get(path);
        gateway.get("/owner/fail");
        assert!((2..=11).contains(&count(path)), "{}", count(path));
        assert!(count("/owner") > 11);
    }
}
