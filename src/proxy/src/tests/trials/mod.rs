//! Tests the groups of a trial, and the state that its table shares with the current one.

mod groups;

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::time;
use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_model::access::Credential;
use raftgate_model::purge::Selector;
use raftgate_model::spec::SESSION_KEY;
use raftgate_model::trial::{Counts, Record, Response, Running, Settings, TrialId};
use raftgate_model::{
    Chunk, Command, CommandBody, Kind, Name, Operation, ResourceKey, State, StatusChanges,
    Stored as _, Timestamp,
};
use raftgate_table::trial::Trial;
use serde_json::{Value, json};
use tokio::sync::{oneshot, watch};

use super::clock::pass_until;
use super::gateway::{Backend, Gateway, block_until, field, route_to, service, status};
use crate::{ListenerOptions, Publisher};

const ID: TrialId = TrialId(7);
const SLOW_AFTER: Duration = Duration::from_secs(5);

/// A gateway whose publisher follows its state, with one trial.
struct Tried {
    gateway: Gateway,
    states: watch::Sender<State>,
    trial: Arc<Trial>,
    _publisher: Publisher,
}

fn apply(state: &mut State, body: CommandBody) {
    state.apply(&Command {
        proposed_at: Timestamp(1),
        actor: "test".into(),
        body,
    });
}

impl Tried {
    fn start(current: &[(Kind, &str, Value)], changes: &[(Kind, &str, Value)]) -> Tried {
        Tried::with(SLOW_AFTER, current, changes)
    }

    /// Starts a trial of `changes`, in which null deletes a resource.
    fn with(
        slow_after: Duration,
        current: &[(Kind, &str, Value)],
        changes: &[(Kind, &str, Value)],
    ) -> Tried {
        let options = ListenerOptions {
            trusted_proxies: vec![([127, 0, 0, 1].into(), 32)],
            ..ListenerOptions::default()
        };
        let mut gateway = Gateway::start(options, current);
        let operations = changes.iter().map(|(kind, name, spec)| {
            let key = ResourceKey::new(*kind, Name::new(name).unwrap());
            match spec {
                Value::Null => Operation::Delete { key },
                spec => Operation::Put {
                    key,
                    spec: spec.to_string().into(),
                },
            }
        });
        let running = Running {
            record: Record {
                id: ID,
                actor: "test".into(),
                team: None,
                message: None,
                started_at: Timestamp(1),
                changes: Vec::new(),
                changes_omitted: 0,
                settings: Settings::default(),
                request: None,
            },
            credential: Credential::Node,
            term: 1,
            preconditions: Vec::new(),
        };
        let chunk = Chunk {
            upload: ID.upload(None),
            sequence: 0,
            operations: operations.collect(),
        };
        let session_key = (SESSION_KEY.to_owned(), Some(vec![7; 16].into()));
        let documents = vec![running.put(&ID.to_string()), session_key];
        apply(&mut gateway.state, CommandBody::Stage(chunk));
        apply(
            &mut gateway.state,
            CommandBody::ChangeStatus(StatusChanges {
                term: None,
                documents,
            }),
        );
        let (states, followed) = watch::channel(gateway.state.clone());
        let (begin, gate) = oneshot::channel();
        // The publisher builds its first table from the empty one.
        gateway
            .live
            .store(Arc::new(gateway.live.load().rebuilt(&State::default())));
        let publisher = Publisher::start(
            followed,
            gate,
            Arc::clone(&gateway.live),
            gateway.metrics.clone(),
        );
        begin.send(()).unwrap();
        let trial = gateway.live.trials().request(ID, slow_after, time::now());
        pass_until("the trial's table", || trial.report() != Ok(None));
        Tried {
            gateway,
            states,
            trial,
            _publisher: publisher.unwrap(),
        }
    }

    /// Changes the state, and waits for its table.
    fn change(&mut self, change: impl FnOnce(&mut State)) {
        change(&mut self.gateway.state);
        let mut published = self.gateway.live.published();
        published.mark_unchanged();
        self.states.send_replace(self.gateway.state.clone());
        block_until("the next table", || published.has_changed().unwrap());
    }

    /// Sends `count` requests with the `headers` while each group gets half of them.
    fn send(&self, count: usize, target: &str, headers: &str) -> Vec<String> {
        self.send_at(50, count, target, headers)
    }

    fn grant(&self, share: u8) {
        let now = time::now();
        let trials = self.gateway.live.trials();
        trials
            .request(ID, SLOW_AFTER, now)
            .grant(share, u64::MAX, now);
    }

    fn send_at(&self, share: u8, count: usize, target: &str, headers: &str) -> Vec<String> {
        let send = |_| {
            self.grant(share);
            self.gateway.request(&format!(
                "GET {target} HTTP/1.1\r\nHost: a.example\r\n{headers}\r\n"
            ))
        };
        (0..count).map(send).collect()
    }

    /// Waits until the groups have `requests` together, and returns their counts.
    fn groups(&self, requests: u64) -> [Counts; 2] {
        let groups = || self.trial.report().unwrap().unwrap().1.groups;
        let mut rounds = 0;
        let mut seen = 0;
        // A body ends after its headers were counted.
        pass_until("the workers' reports", || {
            let time = self.trial.report().unwrap().unwrap().0;
            rounds += usize::from(std::mem::replace(&mut seen, time) != time);
            rounds > 2 && groups().iter().map(Counts::requests).sum::<u64>() >= requests
        });
        assert_eq!(groups().iter().map(Counts::requests).sum::<u64>(), requests);
        groups()
    }
}

fn responding(body: &str, headers: &str) -> Backend {
    Backend::responding(&format!(
        "HTTP/1.1 200 OK\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    ))
}

fn count(responses: &[String], end: &str) -> u64 {
    responses.iter().filter(|it| it.ends_with(end)).count() as u64
}

fn at(path: &str, service: &str) -> Value {
    json!({"matches": [{"path": {"type": "PathPrefix", "value": path}}], "backendRefs": [{"name": service}]})
}

/// Returns true if all requests of a group have had `response`, and there were any.
fn are_all(counts: &Counts, response: Response) -> bool {
    counts.requests() > 0 && counts.sum(|it| it == response) == counts.requests()
}

#[test]
pub(super) fn only_affected_requests_take_part_and_only_with_a_grant() {
    let old = responding("old", "");
    let mut tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (
                Route,
                "r",
                json!({"rules": [at("/same", "s"), at("/changed", "s")]}),
            ),
            (Route, "gone", json!({"rules": [at("/gone", "s")]})),
        ],
        &[
            (
                Route,
                "r",
                json!({"rules": [at("/same", "s"), at("/changed", "missing")]}),
            ),
            (Route, "gone", Value::Null),
        ],
    );
    assert!((0..30).all(|_| tried.gateway.get("/changed").ends_with("old")));
    assert_eq!(count(&tried.send(30, "/same", ""), "old"), 30);
    tried.send(5, "/never", "");
    tried.groups(0);

    let responses = [tried.send(40, "/changed", ""), tried.send(40, "/gone", "")].concat();
    let [trial, control] = tried.groups(80);
    assert!(are_all(&control, Response::GOOD) && control.requests() == count(&responses, "old"));
    for code in [404, 500] {
        let seen = responses.iter().filter(|it| status(it) == code).count() as u64;
        assert!(seen > 0 && trial.sum(|it| it == Response(code)) == seen);
    }

    tried.change(|state| apply(state, CommandBody::Discard(ID.upload(None))));
    assert_eq!(count(&tried.send(30, "/changed", ""), "old"), 30);
    assert!(tried.trial.report().is_err());
}

#[test]
fn both_versions_of_a_service_share_the_capacity_of_the_same_workers() {
    let workers = super::capacity::Workers::start();
    let endpoints = json!([{"address": workers.backend.address}]);
    let spec = |timeout| json!({"endpoints": endpoints, "capacity": {"total": 1}, "connectTimeout": timeout});
    let tried = Tried::start(
        &[(Service, "s", spec("1s")), (Route, "r", route_to("s"))],
        &[(Service, "s", spec("2s"))],
    );
    tried.grant(50);
    let send = |number| {
        tried.gateway.sent(&format!(
            "GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 10.0.0.{number}\r\n\r\n"
        ))
    };
    let mut clients = Vec::from_iter((0..60).map(send));
    block_until("all but two wait", || {
        tried.gateway.usage("s").waiting == 58
    });
    workers.finish("*");
    assert!(
        clients
            .iter_mut()
            .all(|client| status(&client.response()) == 200)
    );
    assert!(tried.groups(60)[0].requests() > 0);
}

#[test]
pub(super) fn each_version_of_a_service_keeps_its_connections_and_follows_other_writes() {
    let (old, new) = (responding("old", ""), responding("new", ""));
    let mut tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (Route, "r", route_to("s")),
        ],
        &[(Service, "s", service(&[new.address]))],
    );
    let responses = tried.send(60, "/", "");
    assert_eq!(count(&responses, "new"), tried.groups(60)[0].requests());
    let closed = json!({"listeners": ["*"], "addresses": {"deny": ["127.0.0.1"]}});
    tried.change(|state| {
        super::gateway::put(
            state,
            &[(Route, "other", json!({"rules": [at("/other", "s")]}))],
        )
    });
    assert!(count(&tried.send(40, "/other", ""), "new") > 0);
    assert_eq!((old.connections(), new.connections()), (1, 1));
    tried.change(|state| super::gateway::put(state, &[(Policy, "closed", closed)]));
    assert!(tried.send(40, "/", "").iter().all(|it| status(it) == 403));
}

#[test]
pub(super) fn the_groups_have_separate_cached_responses_and_a_purge_reaches_both() {
    let old = responding("old", "Cache-Control: max-age=600\r\n");
    let policy = |value| {
        json!({"listeners": ["*"], "cache": {},
        "responseHeaderModifier": {"set": [{"name": "x-version", "value": value}]}})
    };
    let mut tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (Route, "r", route_to("s")),
            (Policy, "p", policy("old")),
        ],
        &[(Policy, "p", policy("new"))],
    );
    tried.send(40, "/", "");
    assert_eq!(old.seen().len(), 2);
    tried.change(|state| {
        let documents =
            raftgate_model::purge::Purge::changes(state.status(), "r", vec![Selector::All], |_| {
                true
            });
        apply(
            state,
            CommandBody::ChangeStatus(StatusChanges {
                term: None,
                documents,
            }),
        );
    });
    tried.send(40, "/", "");
    assert_eq!(old.seen().len(), 4);
}

#[test]
pub(super) fn a_session_keeps_its_table_and_all_its_requests_count() {
    let (old, new) = (responding("old", ""), responding("new", ""));
    let route = json!({"rules": [{"backendRefs": [{"name": "s"}], "sessionPersistence": {}}]});
    let mut tried = Tried::start(
        &[(Service, "s", service(&[old.address])), (Route, "r", route)],
        &[(Service, "s", service(&[new.address]))],
    );
    let first = tried.send(40, "/", "");
    let [_, of_trial] = ["old", "new"].map(|version| {
        let response = first.iter().find(|it| it.ends_with(version)).unwrap();
        let cookie = field(response, "set-cookie")
            .unwrap()
            .split(';')
            .next()
            .unwrap();
        let header = format!("Cookie: {cookie}\r\n");
        assert_eq!(count(&tried.send(30, "/", &header), version), 30);
        header
    });
    tried.groups(100);
    tried.change(|state| apply(state, CommandBody::Discard(ID.upload(None))));
    assert_eq!(count(&tried.send(30, "/", &of_trial), "old"), 30);
}

#[test]
fn a_websocket_counts_by_its_handshake_and_outlives_the_trial() {
    let echo = || {
        Backend::raw(|mut stream| {
            super::gateway::read_message(&mut stream, &mut Vec::new());
            drop(stream.write_all(
                b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
                    Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n",
            ));
            drop(std::io::copy(&mut &stream, &mut &stream));
        })
    };
    let (old, new) = (echo(), echo());
    let mut tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (Route, "r", route_to("s")),
        ],
        &[(Service, "s", service(&[new.address]))],
    );
    tried.trial.grant(50, u64::MAX, time::now());
    let mut clients = Vec::from_iter((0..30).map(|_| tried.gateway.connect()));
    for client in &mut clients {
        client.send(
            "GET / HTTP/1.1\r\nHost: a.example\r\nConnection: upgrade\r\nUpgrade: \
             websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: \
             dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
        );
        assert_eq!(status(&client.until("\r\n\r\n")), 101);
    }
    assert!(
        tried
            .groups(30)
            .iter()
            .all(|it| are_all(it, Response::GOOD))
    );
    tried.change(|state| apply(state, CommandBody::Discard(ID.upload(None))));
    for client in &mut clients {
        client.send("ping");
        client.until("ping");
    }
}

#[test]
pub(super) fn a_trial_neither_opens_the_breaker_nor_ejects_an_endpoint_of_a_shared_service() {
    let failing = || {
        Backend::with(|_, request, stream| {
            let code = if request.bytes.contains("/broken") {
                "502 Bad"
            } else {
                "200 OK"
            };
            write!(stream, "HTTP/1.1 {code}\r\nContent-Length: 0\r\n\r\n").is_ok()
        })
    };
    let backends = [failing(), failing()];
    let mut shared = service(&[backends[0].address, backends[1].address]);
    shared["breaker"] = json!({"errorPercent": 10});
    shared["healthCheck"] = json!({"passive": {"consecutiveErrors": 1, "statuses": [502]}});
    let rewrite = json!({"type": "URLRewrite",
        "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/broken"}}});
    let tried = Tried::start(
        &[(Service, "s", shared), (Route, "r", route_to("s"))],
        &[(
            Route,
            "r",
            json!({"rules": [{"filters": [rewrite], "backendRefs": [{"name": "s"}]}]}),
        )],
    );
    tried.send(100, "/", "");
    let [trial, control] = tried.groups(100);
    assert!(
        are_all(&trial, Response(502)) && are_all(&control, Response::GOOD),
        "{trial:?} {control:?}"
    );
    assert_eq!(
        tried.gateway.endpoints.excluded(&tried.gateway.live.load()),
        []
    );
    // The same responses do open the breaker outside the trial.
    assert!(
        tried
            .send(100, "/broken", "")
            .iter()
            .any(|it| status(it) == 503)
    );
}

#[test]
pub(super) fn a_rate_limit_that_stays_is_shared_and_a_failing_script_is_not() {
    let old = responding("old", "");
    let script =
        |code| json!({"script": {"source": format!("function envoy_on_request(h) {code} end")}});
    let mut route = route_to("s");
    route["policies"] = json!(["limit", "script"]);
    let tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (Route, "r", route),
            (
                Policy,
                "limit",
                json!({"rateLimit": {"requests": 50, "per": "1h"}}),
            ),
            (Policy, "script", script("")),
        ],
        &[(Policy, "script", script("error('no')"))],
    );
    let responses = tried.send(70, "/", "");
    assert!(responses[50..].iter().all(|it| status(it) == 429));
    let [trial, control] = tried.groups(70);
    let failed = |counts: &Counts| counts.sum(|it| it == Response(500));
    assert_eq!(
        (failed(&trial) + count(&responses, "old"), failed(&control)),
        (50, 0)
    );
    assert!(
        !tried
            .gateway
            .metrics
            .render()
            .contains("raftgate_script_failures_total{")
    );
}

#[test]
pub(super) fn late_broken_and_grpc_responses_count_by_their_real_result() {
    let old = responding("old", "");
    for (response, expected) in [
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut",
            Response::BROKEN,
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 0\r\ngrpc-status: 13\r\n\r\n",
            Response(500),
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\ngrpc-status: 16\r\n\r\n",
            Response(401),
        ),
        ("HTTP/1.1 304 Not Modified\r\n\r\n", Response::GOOD),
        ("", Response::MISSING),
    ] {
        let new = Backend::raw(move |mut stream| {
            super::gateway::read_message(&mut stream, &mut Vec::new());
            drop(stream.write_all(response.as_bytes()));
            if response.is_empty() {
                drop(stream.read(&mut [0]));
            }
        });
        let slow_after = if response.is_empty() {
            Duration::from_millis(1)
        } else {
            SLOW_AFTER
        };
        let tried = Tried::with(
            slow_after,
            &[
                (Service, "s", service(&[old.address])),
                (Route, "r", route_to("s")),
            ],
            &[(Service, "s", service(&[new.address]))],
        );
        tried.trial.grant(50, u64::MAX, time::now());
        let before = old.seen().len();
        // The clients stay connected, so a missing response is counted while it is awaited.
        let mut clients = Vec::from_iter((0..30).map(|_| tried.gateway.connect()));
        for client in &mut clients {
            client.send("POST / HTTP/1.1\r\nHost: a.example\r\nTE: trailers\r\n\r\n");
        }
        block_until("the requests", || {
            old.seen().len() - before + new.connections() >= 30
        });
        pass_until(&format!("only {expected:?}"), || {
            let [trial, control] = tried.trial.report().unwrap().unwrap().1.groups;
            trial.requests() + control.requests() == 30 && are_all(&trial, expected)
        });
    }
}

#[test]
pub(super) fn a_change_that_does_not_compile_fails_the_trial() {
    let tried = Tried::start(
        &[(Route, "r", route_to("s"))],
        &[(Route, "r", json!({"rules": 7}))],
    );
    assert!(
        tried
            .trial
            .report()
            .unwrap_err()
            .starts_with("Route \"r\" does not compile")
    );
    assert!(tried.gateway.live.load().trial_tables().is_empty());
}

#[test]
fn a_websocket_that_its_backend_drops_is_broken() {
    let old = responding("old", "");
    let new = Backend::with(|_, _, stream| {
        drop(stream.write_all(
            b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\n\
            Upgrade: websocket\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n",
        ));
        false
    });
    let tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (Route, "r", route_to("s")),
        ],
        &[(Service, "s", service(&[new.address]))],
    );
    tried.trial.grant(50, u64::MAX, time::now());
    let mut client = tried.gateway.connect();
    client.send(
        "GET / HTTP/1.1\r\nHost: a.example\r\nCookie: raftgate-trial-00000007=0.50\r\nConnection: \
         upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: \
         dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
    );
    assert!(status(&client.response()) == 101 && client.is_closed());
    drop(client);
    block_until("the broken WebSocket", || {
        are_all(&tried.groups(1)[0], Response::BROKEN)
    });
}
