//! Tests predictions against the results of real lookups.

mod samples;

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Method;
use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, State, Timestamp, Transaction,
};
use raftgate_table::samples::*;
use raftgate_testing::headers;
use serde_json::{Value, json};

use super::*;
use raftgate_table::{AcceptedRoutes, RequestView, Snapshot};

const HOUR: Duration = Duration::from_secs(3600);
const ONCE: Amount = Amount {
    requests: 1.0,
    samples: 1.0,
};

/// Applies documents such as `Route/a`. Null deletes one.
pub(crate) fn changed(state: &State, documents: &Value) -> (State, Vec<ResourceKey>) {
    let operations = documents.as_object().unwrap().iter().map(|(id, spec)| {
        let (kind, name) = id.split_once('/').unwrap();
        let key = ResourceKey::new(kind.parse::<Kind>().unwrap(), Name::new(name).unwrap());
        match spec {
            Value::Null => Operation::Delete { key },
            spec => Operation::Put {
                key,
                spec: spec.to_string().into(),
            },
        }
    });
    let operations = Vec::from_iter(operations);
    let keys = operations
        .iter()
        .map(|operation| operation.key().clone())
        .collect();
    let mut state = state.clone();
    let body = CommandBody::Transaction(Transaction {
        operations,
        ..Transaction::default()
    });
    state.apply(&Command {
        proposed_at: Timestamp(1),
        actor: String::new(),
        body,
    });
    (state, keys)
}

pub(crate) fn table(state: &State) -> Arc<Snapshot> {
    let table = Snapshot::build(state);
    assert_eq!(table.not_compiled().collect::<Vec<_>>(), []);
    Arc::new(table)
}

fn route(matches: Value, service: &str) -> Value {
    json!({"hostnames": ["shop.test"], "rules": [{"matches": [matches], "backendRefs": [{"name": service}]}]})
}

fn path(kind: &str, value: &str) -> Value {
    json!({"path": {"type": kind, "value": value}})
}

fn prefix(value: &str, service: &str) -> Value {
    route(path("PathPrefix", value), service)
}

fn with(mut spec: Value, field: &str, value: Value) -> Value {
    spec[field] = value;
    spec
}

fn redirect(host: &str) -> Value {
    let filter = json!({"type": "RequestRedirect", "requestRedirect": {"hostname": host}});
    json!({"rules": [{"matches": [path("PathPrefix", "/moved")], "filters": [filter]}]})
}

fn shop() -> State {
    let service = json!({"endpoints": [{"address": "127.0.0.1:1"}]});
    let beta = with(
        path("PathPrefix", "/api"),
        "headers",
        json!([{"name": "x-beta", "value": "yes"}]),
    );
    let documents = json!({
        "Service/site": service, "Service/api": service, "Service/next": service,
        "Policy/keys": {"authentication": {"apiKey": {}}},
        "Policy/office": {"addresses": {"allow": ["10.0.0.0/16"]}},
        "Consumer/ada": {"apiKeys": [{"name": "k", "key": {"secretDigest": "a", "hash": "0".repeat(64)}}]},
        "Policy/closed": {"respond": {"statusCode": 403}},
        "Route/closed": with(prefix("/closed", "site"), "policies", json!(["closed"])),
        "Route/moved": redirect("new.test"),
        "Route/site": prefix("/site", "site"),
        "Route/api": prefix("/api", "api"),
        "Route/beta": route(beta, "next"),
        "Route/users": route(path("RegularExpression", "/users/[1-9][0-9]*"), "api"),
        "Route/admin": with(prefix("/admin", "site"), "policies", json!(["keys", "office"])),
    });
    changed(&State::default(), &documents).0
}

/// Returns the shape of `TARGET [HEADER]`, and the service that `table` sends it to.
fn request(table: &Arc<Snapshot>, text: &str) -> (Shape, Option<String>) {
    let (target, header) = text.split_once(' ').unwrap_or((text, ""));
    let (path, query) = target
        .split_once('?')
        .map_or((target, None), |(path, query)| (path, Some(query)));
    let headers = &headers::map(header);
    let view = RequestView {
        listener: "public",
        host: "shop.test",
        path,
        query,
        method: &Method::GET,
        headers,
    };
    let matched = table.find(&view);
    let shape = Shape::of_request(table, AcceptedRoutes::All, &view, matched.as_ref());
    let service =
        matched.and_then(|matched| Some(matched.rule.rule.backend_refs.first()?.name.to_string()));
    (
        Shape {
            status: 200,
            ..shape
        },
        service,
    )
}

fn assess(change: &Value, samples: &[Sample]) -> Assessment {
    let (after, keys) = changed(&shop(), change);
    Comparison::new(&table(&shop()), &table(&after), &keys).assess(samples, |_| true)
}

#[test]
fn each_change_has_its_effect() {
    let everywhere = |policy: Value| json!({"Policy/new": with(policy, "listeners", json!(["*"]))});
    let api = |field: &str, value: Value| {
        let mut spec = prefix("/api", "api");
        spec["rules"][0][field] = value;
        json!({"Route/api": spec})
    };
    let header = |name: &str| {
        with(
            path("PathPrefix", "/api"),
            "headers",
            json!([{"name": name, "value": "1"}]),
        )
    };
    let key = "/admin x-api-key: k";
    let limit = api("limits", json!({"maxRequestBody": 100}));
    let mut fixed = api("backendRefs", json!([]));
    fixed["Policy/new"] = json!({"listeners": ["*"], "respond": {"statusCode": 200}});
    let misspelt =
        json!({"Route/moved": with(redirect("new.test"), "hostnames", json!(["shpo.test"]))});
    let retargeted = json!({"Route/moved": redirect("nwe.test")});
    let opened = json!({"Route/closed": prefix("/closed", "site")});
    let emptied = json!({"Service/api": {"endpoints": []}});
    let place = everywhere(json!({"respond": {}, "appliesTo": {"paths": ["/api/a"]}}));
    let cases = [
        (misspelt, "/moved", "NoRoute"),
        (retargeted, "/moved", "Retargeted"),
        (opened, "/closed", "Unguarded"),
        (emptied, "/api", "NoEndpoints"),
        (json!({"Consumer/ada": {"enabled": false}}), key, "Refused"),
        (fixed, "/api", "Responded"),
        (limit.clone(), "/api content-length: 200", "Rejected"),
        (limit.clone(), "/api content-length: 90", "Unknown"),
        (limit, "/api content-length: 60", ""),
        (place.clone(), "/api/a", "Refused"),
        (place, "/api/b", ""),
        (
            json!({"Route/api": null}),
            "/api/x",
            "NoRoute { is_deleted: true }",
        ),
        (json!({"Route/api": null}), "/api/x x-beta: yes", ""),
        (
            json!({"Route/api": prefix("/v2", "api")}),
            "/api/x",
            "NoRoute { is_deleted: false }",
        ),
        (
            json!({"Route/api": null, "Route/renamed": prefix("/api", "api")}),
            "/api",
            "",
        ),
        (json!({"Service/api": null}), "/api", "Fails(Service"),
        (
            json!({"Service/api": {"endpoints": [{"address": "127.0.0.1:2"}]}}),
            "/api",
            "",
        ),
        (json!({"Policy/keys": null}), key, "Fails(Policy"),
        (
            json!({"Route/api": prefix("/api", "next")}),
            "/api",
            "Moved { from: \"api\", to: \"next\"",
        ),
        (
            json!({"Route/new": prefix("/new", "next")}),
            "/new",
            "Served",
        ),
        (
            everywhere(json!({"authentication": {"apiKey": {}}})),
            "/api",
            "Refused(\"new\", 401)",
        ),
        (
            everywhere(json!({"authentication": {"apiKey": {}}})),
            "/api x-api-key: k",
            "Guarded",
        ),
        (
            everywhere(json!({"addresses": {"allow": ["10.0.0.0/8"]}})),
            "/api",
            "Restricted",
        ),
        (
            everywhere(json!({"addresses": {"deny": ["10.0.0.1"]}})),
            "/api",
            "Guarded",
        ),
        (
            everywhere(json!({"addresses": {"deny": ["0.0.0.0/0"]}})),
            "/api",
            "Restricted",
        ),
        (
            everywhere(json!({"respond": {"statusCode": 503}})),
            "/api",
            "Refused(\"new\", 503)",
        ),
        (everywhere(json!({"cache": {}})), "/api", "Cached"),
        (everywhere(json!({"compression": {}})), "/api", ""),
        (
            json!({"Policy/office": {"addresses": {"allow": ["10.0.0.0/8"]}}}),
            key,
            "Guarded",
        ),
        (
            json!({"Policy/office": {"addresses": {"allow": ["10.0.0.0/24"]}}}),
            key,
            "Restricted",
        ),
        (
            json!({"Policy/keys": {"enabled": false, "authentication": {"apiKey": {}}}}),
            key,
            "Unguarded(\"keys\")",
        ),
        (
            json!({"Route/open": prefix("/admin/x", "site")}),
            "/admin/x x-api-key: k",
            "Unguarded(\"keys\")",
        ),
        (json!({"Route/admin": null}), "/admin", ""),
        (
            api(
                "filters",
                json!([{"type": "URLRewrite", "urlRewrite": {"hostname": "a.test"}}]),
            ),
            "/api",
            "Rewritten",
        ),
        (
            json!({"Route/api": {"hostnames": ["shop.test"], "rules": [{"matches": [path("PathPrefix", "/api")],
            "filters": [{"type": "RequestRedirect", "requestRedirect": {"hostname": "a.test"}}]}]}}),
            "/api",
            "Redirected",
        ),
        (
            json!({"Route/new": route(header("x-a"), "next")}),
            "/api x-a: 2",
            "Unknown",
        ),
        (
            json!({"Route/new": route(header("x-a"), "next")}),
            "/api",
            "",
        ),
        (
            json!({"Route/new": route(header("x-beta"), "site")}),
            "/api x-beta: yes",
            "",
        ),
        (json!({"Route/site": null}), "/api x-beta: no", ""),
        (
            json!({"Route/new": prefix("/api/12345", "next")}),
            "/api/54321",
            "Unknown",
        ),
        (
            json!({"Route/new": prefix("/api/12345", "next")}),
            "/api/4321",
            "",
        ),
        (json!({"Route/users": null}), "/users/123", "Unknown"),
    ];
    for (change, text, expected) in cases {
        let assessment = assess(&change, &[(request(&table(&shop()), text).0, ONCE)]);
        let first = assessment
            .lines
            .first()
            .map(|line| format!("{:?}", line.effect));
        let first = first.unwrap_or_default();
        assert!(
            first.starts_with(expected) && first.is_empty() == expected.is_empty(),
            "{change} {text}: {first}"
        );
    }
}

#[test]
fn a_refused_file_is_uncertain_if_a_fallback_serves_missing_ones() {
    let files = json!({"root": "www", "extensions": ["html"], "fallback": {"service": "api"}});
    let guarded = route(path("Exact", "/site/a.html"), "site");
    let change = json!({
        "Service/site": {"files": files},
        "Route/new": with(guarded, "policies", json!(["keys"])),
    });
    let lines = assess(&change, &[(request(&table(&shop()), "/site/a").0, ONCE)]).lines;
    let has = |test: fn(&Effect) -> bool| lines.iter().any(|line| test(&line.effect));
    assert!(has(|effect| matches!(effect, Effect::Rejected(_, 400))));
    assert!(has(|effect| matches!(effect, Effect::Unknown(..))));
}

#[test]
fn a_guard_on_another_path_of_a_file_is_uncertain_if_it_tests_an_unkept_value() {
    let beta = json!([{"name": "x-beta", "value": "yes"}]);
    let guarded = route(with(path("Exact", "/site/a.html"), "headers", beta), "site");
    let change = json!({
        "Service/site": {"files": {"root": "www", "extensions": ["html"]}},
        "Route/new": with(guarded, "policies", json!(["keys"])),
    });
    for (text, is_uncertain) in [("/site/a x-beta: 7", true), ("/site/b x-beta: 7", false)] {
        let lines = assess(&change, &[(request(&table(&shop()), text).0, ONCE)]).lines;
        let is_unknown = |line: &Line| matches!(line.effect, Effect::Unknown(..));
        assert_eq!(lines.iter().any(is_unknown), is_uncertain, "{text}");
    }
}

#[test]
fn a_request_that_failed_anyway_is_not_harmed() {
    let shape = request(&table(&shop()), "/admin x-api-key: wrong").0;
    for (status, source, count) in [
        (200, ResponseOrigin::Backend, 1),
        (404, ResponseOrigin::Backend, 0),
        (401, ResponseOrigin::Policy("keys".into()), 0),
    ] {
        let sample = (
            Shape {
                status,
                source,
                ..shape.clone()
            },
            ONCE,
        );
        assert_eq!(
            assess(&json!({"Route/admin": null}), &[sample]).lines.len(),
            count,
            "{status}"
        );
    }
}

#[test]
fn only_a_route_that_loses_all_requests_to_another_service_is_emptied() {
    let old = table(&shop());
    let samples = ["/api/a", "/api/b"].map(|text| (request(&old, text).0, ONCE));
    let empties = |change| {
        assess(&change, &samples)
            .lines
            .iter()
            .any(|line| line.empties_route)
    };
    let catch_all = json!({"Route/all": route(path("RegularExpression", "/.*"), "site")});
    assert!(empties(catch_all.clone()));
    assert!(empties(
        json!({"Route/api": null, "Route/site": prefix("/", "site")})
    ));
    assert!(!empties(json!({"Route/part": prefix("/api/a", "next")})));
    assert!(!empties(json!({"Route/api": prefix("/api", "next")})));
    // The undo of the catch-all empties it, but is a repair.
    let broken = table(&changed(&shop(), &catch_all).0);
    let all = [samples[0].clone(), (request(&broken, "/api/a").0, ONCE)];
    let undo = Comparison::new(&broken, &old, &[]).assess(&all, |_| true);
    assert!(undo.lines.len() == 1 && !undo.lines[0].empties_route);
}

/// Records 100,000 requests, and compares each prediction with the lookup in the new table.
#[test]
fn predictions_are_right_or_unknown_and_their_shares_are_close() {
    let mut random = fastrand::Rng::with_seed(1);
    let starts = [
        "/api/",
        "/api/v1/",
        "/api/orders/",
        "/site/",
        "/site/img/",
        "/users/",
        "/none/",
    ];
    let kinds = Vec::from_iter((0..400).map(|_| {
        let end = match random.u8(..5) {
            0 => random.u32(1..20_000).to_string(),
            1 => format!("{:x}.js", random.u128(..)),
            2 => "12345".to_owned(),
            _ => random.choice(["a", "b", "c.js"]).unwrap().to_owned(),
        };
        let rest = random
            .choice(["", "", "", "?v=1", "?v=2", " x-beta: yes", " x-beta: no"])
            .unwrap();
        format!("{}{end}{rest}", random.choice(starts).unwrap())
    }));
    let old = table(&shop());
    let known = Vec::from_iter(kinds.iter().map(|text| request(&old, text)));
    let (store, now) = (Shapes::default(), Instant::now());
    store.set_enabled(true, now);
    let mut counts = vec![0.0; kinds.len()];
    for _ in 0..100_000 {
        let index = random.usize(..kinds.len()).min(random.usize(..kinds.len()));
        counts[index] += 1.0;
        if random.u8(..20) == 0 {
            store.record(
                known[index].0.clone().into(),
                Draw {
                    weight: 20,
                    is_rare: false,
                },
                None,
                now,
            );
        }
    }
    let samples = store.all(HOUR, 10_000, |_| true, now).unwrap().all;
    let moved = |matches| json!({"Route/new": route(matches, "next")});
    let mut changes = Vec::from_iter(
        ["api", "site", "beta", "users"].map(|name| json!({format!("Route/{name}"): null})),
    );
    changes.extend(
        ["/", "/api/v1", "/site/img", "/api/12345", "/none"]
            .map(|text| moved(path("PathPrefix", text))),
    );
    changes.extend(["/api/a", "/site/12345"].map(|text| moved(path("Exact", text))));
    changes.extend(["/api/{id}", "/site/{*rest}"].map(|text| moved(path("PathTemplate", text))));
    changes.extend(
        ["/.*", r".*\.js", r"/api/\d+", "/site/1.*", "/api/(a|b)"]
            .map(|text| moved(path("RegularExpression", text))),
    );
    changes.push(moved(with(
        path("PathPrefix", "/site"),
        "queryParams",
        json!([{"name": "v", "value": "1"}]),
    )));
    changes.push(json!({"Route/api": prefix("/api/orders", "api")}));
    assert_eq!(changes.len(), 20);
    for change in changes {
        let (state, keys) = changed(&shop(), &change);
        let new = table(&state);
        let comparison = Comparison::new(&old, &new, &keys);
        let mut actual = 0.0;
        for ((text, (shape, before)), count) in kinds.iter().zip(&known).zip(&counts) {
            let after = request(&new, text).1;
            let predicted = match comparison.difference(shape).effects.pop() {
                Some((Effect::Unknown(..), _)) => continue,
                Some((Effect::NoRoute { .. }, _)) => None,
                Some((Effect::Moved { to, .. }, _)) => Some(to),
                Some((Effect::Served(_), _)) => Some("next".to_owned()),
                Some(other) => panic!("{change} {text}: {other:?}"),
                None => before.clone(),
            };
            assert_eq!(predicted, after, "{change} {text}");
            actual += if after == *before {
                0.0
            } else {
                count / 100_000.0
            };
        }
        let assessment = comparison.assess(&samples, |_| true);
        let certain = assessment
            .lines
            .iter()
            .filter(|line| !matches!(line.effect, Effect::Unknown(..)));
        let predicted: f64 = certain
            .map(|line| line.before.requests / assessment.before.requests)
            .sum();
        assert!(
            (predicted - actual).abs() < 0.02,
            "{change}: {predicted} {actual}"
        );
    }
}

#[test]
fn a_route_behind_a_wide_expression_is_shadowed() {
    use raftgate_model::spec::read_route;
    use raftgate_table::Others;

    let shadowed = |state: &State, spec: Value| {
        let written = (
            ResourceKey::new(Kind::Route, Name::new("new").unwrap()),
            read_route(&(&spec).into()).unwrap().spec,
        );
        let found = table(state).shadowed_by_expressions(&[written], Others::StayBut(&[]));
        Vec::from_iter(found.iter().map(|(key, _)| key.name.to_string())).join(" ")
    };
    let expression = |text| route(path("RegularExpression", text), "site");
    assert_eq!(
        shadowed(&shop(), expression("/.*")),
        "admin api beta closed site"
    );
    assert_eq!(shadowed(&shop(), expression("/api(/.*)?")), "api beta");
    assert_eq!(shadowed(&shop(), expression("/api/.*")), "");
    assert_eq!(
        shadowed(
            &shop(),
            with(expression("/.*"), "hostnames", json!(["other.test"]))
        ),
        ""
    );
    let (state, _) = changed(&shop(), &json!({"Route/all": expression("/.*")}));
    assert_eq!(shadowed(&state, prefix("/new", "site")), "new");
    assert_eq!(shadowed(&state, route(path("Exact", "/new"), "site")), "");
}
