//! Tests the findings of single writes. `proxy::tests::outcomes` compares them with real requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use itertools::Itertools as _;
use raftgate_model::State;
use serde_json::{Value, json};

use super::changes::{Area, all_areas};
use super::directory::SharedDirectory;
use super::search::examine_with;
use super::{Findings, Monitor, examine};
use crate::impact::tests::{changed, table};
use raftgate_table::Live;

/// Parses a route such as `/admin +keys`. A path can start with `=` or `~`. The other words are
/// `@HOST`, `>SERVICE`, `-POLICY`, `#LISTENER`, `^NEW_PREFIX`, `&MIRROR`, `HEADER:VALUE`, `%NETWORK`, `?MODEL`
/// and a method.
fn route(text: &str) -> Value {
    let mut spec = json!({"hostnames": ["a.test"]});
    let mut rule = json!({"backendRefs": [{"name": "s"}]});
    let mut found = json!({});
    for word in text.split(' ') {
        match word.split_at(1) {
            ("/", _) if word.contains('{') => {
                found["path"] = json!({"type": "PathTemplate", "value": word})
            }
            ("/", _) => found["path"] = json!({"value": word}),
            ("=", path) => found["path"] = json!({"type": "Exact", "value": path}),
            ("~", path) => found["path"] = json!({"type": "RegularExpression", "value": path}),
            ("@", host) => spec["hostnames"] = json!([host]),
            ("#", listener) => spec["listeners"] = json!([listener]),
            ("+", policy) => spec["policies"] = policy.split('+').collect(),
            ("-", policy) => {
                rule["filters"] =
                    json!([{"type": "Policy", "policy": {"name": policy, "enabled": false}}])
            }
            ("^", start) => {
                rule["filters"] = json!([{"type": "URLRewrite",
                    "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": start}}}])
            }
            ("&", mirror) => {
                rule["filters"] = json!([{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": mirror}}}])
            }
            ("%", network) => found["addresses"] = json!([network]),
            ("?", model) => found["body"] = json!([{"field": "model", "value": model}]),
            (">", service) => rule["backendRefs"][0]["name"] = json!(service),
            _ if let Some((name, value)) = word.split_once(':') => {
                found["headers"] =
                    json!([{"type": "RegularExpression", "name": name, "value": value}])
            }
            _ => found["method"] = json!(word),
        }
    }
    rule["matches"] = json!([found]);
    spec["rules"] = json!([rule]);
    spec
}

fn basics() -> State {
    let at = |port: u16| json!([{"address": format!("127.0.0.1:{port}")}]);
    let keys = json!({"apiKey": {}});
    let documents = json!({
        "Service/s": {"endpoints": at(1)}, "Service/twin": {"endpoints": at(1)}, "Service/t": {"endpoints": at(2)},
        "Service/locked": {"endpoints": at(3), "policies": ["keys"]},
        "Service/placed": {"endpoints": at(4), "policies": ["staff"]},
        "Policy/keys": {"authentication": keys}, "Policy/basic": {"authentication": {"basic": {}}},
        "Policy/staff": {"authentication": keys, "appliesTo": {"hostnames": ["a.test"], "paths": ["/staff"]}},
        "Policy/limit": {"rateLimit": {"requests": 1, "per": "1s"}},
        "Policy/closed": {"respond": {"statusCode": 403}},
            "Service/front": {"endpoints": at(5), "fallback": {"service": "s"}},
        "Service/www": {"files": {"root": "www"}},
        "Service/private": {"files": {"root": "www", "path": "private"}},
        "Policy/keys2": {"authentication": {"apiKey": {"header": "x-key"}}},
        "Policy/office": {"addresses": {"allow": ["10.0.0.0/8"]}},
        "Policy/desk": {"addresses": {"allow": ["10.0.0.0/24"]}},
        "Policy/deny": {"addresses": {"deny": ["192.0.2.0/24"]}},
        "Policy/admins": {"authentication": keys, "access": {"allow": [{"groups": ["admins"]}]}},
        "Policy/readers": {"authentication": keys, "access": {"allow": [{"groups": ["admins"], "methods": ["GET"]}]}},
        "Policy/crew": {"authentication": keys, "access": {"allow": [{"groups": ["admins", "staff"]}]}},
        "Policy/pause": {"respond": {}},
        "Policy/members": {"access": {"allow": [{"groups": ["staff"]}]}},
        "Policy/may-key": {"authentication": {"anonymous": true, "apiKey": {}}},
        "Policy/may-basic": {"authentication": {"anonymous": true, "basic": {}}},
        "Service/h2": {"endpoints": at(6), "protocol": "h2c"},
    });
    changed(&State::default(), &documents).0
}

/// Writes routes that `, ` separates. They are named by their positions.
fn with_routes(state: &State, routes: &str) -> State {
    let each = routes
        .split(", ")
        .enumerate()
        .filter(|(_, text)| !text.is_empty());
    let documents = each.map(|(index, text)| (format!("Route/r{index}"), route(text)));
    changed(state, &Value::Object(documents.collect())).0
}

fn summary(findings: &Findings) -> String {
    assert!(!findings.is_incomplete);
    let new = findings.all.iter().filter(|finding| finding.is_new);
    let text = new
        .map(|finding| format!("{:?} {}", finding.class, finding.command))
        .join(", ");
    text.replace("`curl ", "")
        .replace('`', "")
        .replace("http://a.test", "")
}

/// The routes before a write, those after it, and its findings.
const CASES: &str = "\
 | /users/export +keys, /users/{id} | Hole /users/export
 | /users/export +keys, /users/{id} >twin | Hole /users/export
 | /users/export +keys, /users/{id} >t |
 | /admin +keys, ~/.*\\.png | Hole /admin/.png
 | /(x) +closed, ~/.*\\.png | Hole '/(x)/.png'
 | ~/(a|b)/.* +keys, /{x}/c, =/a/c +keys | Hole /b/c
 | /admin +keys, /admin x-canary:v[2-9] | Hole -H 'x-canary: v2' /admin
 | /admin +keys @*.test, / | Hole /admin
 | /admin +keys, /{a}, =/admin GET +keys | Hole -X POST /admin
 | /admin >t, /admin +keys | Shadow /admin
 | /admin +keys, /admin/health, =/admin, /admin GET, /{a} #inner, / |
 | /admin +keys, /{a} +basic, /{a}/b -keys |
 | /admin +limit, /{a} |
 | /admin/{*rest} +keys, / | NearMiss /admin
 | ~/admin/.+ +keys, / | NearMiss /admin
 | /admin x-a:1 +keys, / | NearMiss /admin
 | /admin ?large +keys, / | Hole -X POST --json '{\"model\":\"large \"}' /admin, NearMiss /admin
 | /admin +keys, /{a} %10.0.0.0/8 | Hole /admin from 10.0.0.0
 | /admin +keys, /{a} ?large | Hole -X GET --json '{\"model\":\"large\"}' /admin
 | /admin %10.1.0.0/16 +keys, /{a} %10.0.0.0/8 >t |
 | /admin/{*rest} +keys, / >t |
 | /admin +keys, /api ^/ | Hole /api/admin
 | /admin +keys, /api ^/ >twin | Hole /api/admin
 | /admin POST +keys, /api ^/ | Hole -X POST /api/admin
 | /v2/admin +keys ^/admin, /v1 ^/ | Hole /v1/admin
 | /a +keys ^/admin, / | Hole /admin
 | /admin +keys, /api ^/ >t, /b ^/ @b.test, /c ^/ +keys2, /d ^/public, /e ^/admin/logo |
 | /admin +keys, /api ^/, /api/admin +keys ^/admin |
/api ^/ | , /admin +keys | Hole /api/admin
/admin +keys, /api ^/, /api/admin +keys ^/admin | , , /other | Hole /api/admin, Loss /api/admin
/admin +keys, /api ^/ | , , /b +keys >t |
 | / >placed, / >placed @b.test | OtherHost http://b.test/staff
 | / >placed, /shop >placed @b.test |
/admin +keys | /admin | Loss /admin
/admin +keys | /admin +basic | Loss /admin
/admin +keys | /admin +keys2 |
/admin +office, / +deny | /other +office, / +deny | Loss /admin
/a +office | /a +desk |
/a +desk | /a +office | Loss /a
/a +deny | /a +office |
/a +admins, /b +admins | /a +crew, /b +admins | Loss /a
/a +crew | /a +admins |
/a +members | /a +members+keys | Loss /a
/a +members+may-key | /a +members+may-basic | Loss /a
/a +members+may-key | /a +members+keys |
/a +members+keys | /a +members+keys2 |
/a +readers | /a +admins | Loss -X POST /a
/ >placed | / >placed @b.test | Loss http://b.test/staff
/admin +keys | , / @b.test | Loss http://b.test/admin
/admin +keys | , / @b.test >twin | Loss http://b.test/admin
/admin +keys | , / @b.test >front | Loss http://b.test/admin
/admin +keys | , / @b.test >t &s | Loss http://b.test/admin
/admin +keys | , / @b.test +keys2 |
/admin +keys | , / @b.test >t |
/admin +limit | , / @b.test |
/admin +keys, / @c.test | , , / @b.test |
/admin +keys | , /old ^/ | Hole /old/admin, Loss /old/admin
/a +keys ^/admin | , / | Hole /admin, Loss /admin
/a POST +keys | , / @b.test | Loss -X POST http://b.test/a
/ +keys >private | , / @b.test >www | Loss http://b.test/private/any
/admin +keys | /other +keys |
/admin +keys, / >t | /other +keys, / >t | Loss /admin
/admin +keys | /admin +keys, /admin/health | Loss /admin/health
/admin +keys | /admin +keys, /admin POST | Loss -X POST /admin
/ >locked | / >t | Loss /any
/ >placed | / >t | Loss /staff
/ >placed, /staff >t | / >t | Loss /STAFF
/a +closed | /a | Loss /a
/a +pause | /a |
/a +gone | /a | Loss /a
/a/b +keys, /a/{id} | /a/b +keys, /a/{name} |
/a/b +keys, /a/{id} | /a/b +keys, /a/{*rest} | Hole /a/b/any, Loss /a/b/any";

fn assert_findings_of_cases(base: &State) {
    let mut failures = Vec::new();
    for case in CASES.lines() {
        let line = format!(" {case} ");
        let (before, after, expected) = line.split(" | ").map(str::trim).collect_tuple().unwrap();
        let old = with_routes(base, before);
        let found = summary(&examine(
            &table(&old),
            &table(&with_routes(&old, after)),
            &[],
        ));
        failures.extend((found != expected).then(|| format!("{case}\n  found {found}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Adds the services `PREFIX0`, `PREFIX1` and so on.
fn with_services(state: &State, prefix: &str, count: usize, spec: &Value) -> State {
    let documents = (0..count).map(|index| (format!("Service/{prefix}{index}"), spec.clone()));
    changed(state, &Value::Object(documents.collect())).0
}

#[test]
fn each_write_has_its_findings() {
    assert_findings_of_cases(&basics());
}

#[test]
fn the_findings_are_the_same_if_many_services_share_a_backend() {
    let shared = with_services(
        &basics(),
        "twin",
        10,
        &json!({"endpoints": [{"address": "127.0.0.1:1"}]}),
    );
    let shared = with_services(&shared, "site", 10, &json!({"files": {"root": "www"}}));
    assert_findings_of_cases(&shared);
    // With so many services that move pages, the search indexes the backend's services.
    let moving = json!({"files": {"root": "other", "path": "a"}});
    assert_findings_of_cases(&with_services(&shared, "moving", 300, &moving));
}

#[test]
fn a_connection_can_lose_its_guard() {
    let route = |policies: &[&str]| {
        json!({"listeners": ["db"], "policies": policies,
        "rules": [{"backendRefs": [{"name": "s"}]}]})
    };
    let listener = json!({"port": 5432, "protocol": "TCP"});
    let old = changed(
        &basics(),
        &json!({"Listener/db": listener, "TCPRoute/db": route(&["closed"])}),
    )
    .0;
    let new = changed(&old, &json!({"TCPRoute/db": route(&[])})).0;
    assert_eq!(
        summary(&examine(&table(&old), &table(&new), &[])),
        "Loss a connection to listener db"
    );
}

#[test]
fn a_call_in_another_protocol_can_lose_its_guard() {
    let all = json!({});
    let cart = json!({"method": {"service": "shop.Cart"}});
    // Each case has the other routes, the calls, their service, and the new first route. Without
    // that, the calls lose their guard. Service `s` cannot get gRPC.
    for (routes, found, service, first) in [
        ("/ >h2, ~/a.* >h2", &all, "h2", None),
        ("/", &all, "s", None),
        ("/ GET", &cart, "s", None),
        ("/ >h2", &all, "h2", Some("/ >t")),
        ("/ >h2, / POST >t", &cart, "h2", Some("/ >t")),
        ("/ GET >h2", &cart, "h2", Some("/ GET >t")),
    ] {
        let calls = |policies: &[&str]| {
            let rule = json!({"matches": [found], "backendRefs": [{"name": service}]});
            let spec = json!({"hostnames": ["a.test"], "policies": policies, "rules": [rule]});
            json!({"GRPCRoute/calls": spec})
        };
        let old = changed(&with_routes(&basics(), routes), &calls(&["keys"])).0;
        let new = first.map_or_else(
            || changed(&old, &calls(&[])).0,
            |first| with_routes(&old, first),
        );
        let findings = summary(&examine(&table(&old), &table(&new), &[]));
        assert!(findings.starts_with("Loss"), "{routes}: {findings}");
    }
}

#[test]
fn a_refused_call_is_a_loss_if_it_gets_a_weaker_guard() {
    // The older route makes the gRPC route inactive, so only calls in other protocols show its guard.
    let calls = json!({"policies": ["desk"], "rules": [{"backendRefs": [{"name": "s"}]}]});
    let site = json!({"rules": [{"backendRefs": [{"name": "s"}]}]});
    let older = changed(&basics(), &json!({"Route/site": site})).0;
    let old = changed(&older, &json!({"GRPCRoute/calls": calls})).0;
    for (route, is_loss) in [("/ +office", true), ("/ +desk", false)] {
        let findings = examine(&table(&old), &table(&with_routes(&old, route)), &[]);
        let found = summary(&findings);
        assert_eq!(found.contains("Loss"), is_loss, "{route}: {found}");
    }
}

#[test]
fn a_place_that_no_rule_serves_is_reported() {
    for (routes, expected) in [
        ("/", ""),
        ("/ @b.test", "a.test"),
        ("/shop, /staffs", "/staff"),
    ] {
        let new = table(&with_routes(&basics(), routes));
        let unserved = examine(&table(&State::default()), &new, &[]).unserved;
        assert_eq!(unserved.iter().map(|(_, entry)| entry).join(" "), expected);
    }
}

#[test]
fn a_write_pays_only_for_its_overlaps_and_admits_what_it_has_skipped() {
    let routes = (0..1000)
        .map(|index| format!("/p{index}x{}", if index < 10 { " +keys" } else { "" }))
        .join(", ");
    let old = with_routes(&basics(), &routes);
    let tables = [&basics(), &old, &with_routes(&old, "/new +keys")].map(table);
    let is_incomplete = |index: usize| {
        examine_with(
            [&tables[index], &tables[index + 1]],
            &SharedDirectory::default(),
            &[],
            &BTreeSet::new(),
            1_500,
        )
        .is_incomplete
    };
    assert!(is_incomplete(0) && !is_incomplete(1));
}

#[test]
fn findings_last_until_their_requests_are_guarded() {
    let (live, monitor) = (Live::new(), Monitor::default());
    let mut state = basics();
    let mut write = |steps: &[&str]| {
        state = steps
            .iter()
            .fold(state.clone(), |state, routes| with_routes(&state, routes));
        live.store(Arc::new(live.load().rebuilt(&state)));
        let findings = monitor.follow(&live, &state, None);
        findings
            .all
            .iter()
            .map(|finding| format!("{:?} {}", finding.class, finding.dismissal(&state)))
            .join(", ")
    };
    assert_eq!(write(&["/a +keys, ~/[ab].*"]), "Hole 2");
    assert_eq!(write(&[", , =/a +keys"]), "Hole 2");
    assert_eq!(write(&[", /b"]), "");
    assert_eq!(write(&[", /b +keys", ", /b", ", , /c"]), "Loss 6");
    assert_eq!(write(&[", /b +limit"]), "Loss 6");
    assert_eq!(write(&[", /b +keys"]), "Loss 9");
    let restarted = Monitor::default().follow(&live, &state, None);
    assert_eq!(restarted.all, monitor.findings().all);
}

#[test]
fn a_starting_node_compiles_no_change_that_was_undone() {
    let first_examined = |state: &State| {
        let live = Live::new();
        live.store(table(state));
        Monitor::default().follow(&live, state, None).since.0
    };
    let good = with_routes(&basics(), "/a +keys");
    let edited = with_routes(&with_routes(&good, "/bad"), ", /other");
    assert_eq!(first_examined(&edited), 1);
    assert_eq!(first_examined(&with_routes(&edited, "/a +keys")), 5);
    let created = changed(&good, &json!({"Route/bad": route("/bad")})).0;
    let deleted = changed(&created, &json!({"Route/bad": null})).0;
    assert_eq!(first_examined(&with_routes(&deleted, "/a")), 4);
}

#[test]
fn an_edited_list_is_a_loss_only_if_it_admits_strangers() {
    let old = with_routes(&basics(), "/a +office");
    for (addresses, expected) in [
        (json!({"allow": ["10.0.0.0/8", "172.16.0.0/12"]}), ""),
        (json!({"allow": ["10.0.0.0/8", "::/0"]}), "Loss /a"),
        (json!({"deny": ["10.0.0.0/8"]}), "Loss /a"),
    ] {
        let new = changed(&old, &json!({"Policy/office": {"addresses": addresses}})).0;
        assert_eq!(summary(&examine(&table(&old), &table(&new), &[])), expected);
    }
}

#[test]
fn ten_thousand_prefixes_on_one_host_are_checked_completely() {
    let routes = (1..10_000)
        .map(|index| format!("/p{index}{}", [" +keys", ""][index % 2]))
        .join(", ");
    let state = with_routes(&basics(), &format!("/, {routes}"));
    let tables = [&basics(), &state, &with_routes(&state, "/ >twin, , /p2")].map(table);
    assert_eq!(summary(&examine(&tables[0], &tables[1], &[])), "");
    assert_eq!(summary(&examine(&tables[1], &tables[2], &[])), "Loss /p2");
}

#[test]
fn the_hole_and_the_loss_of_a_page_end_with_its_new_url() {
    let (live, monitor) = (Live::new(), Monitor::default());
    let mut state = basics();
    for (routes, count) in [
        ("/admin +keys, /, /old", 0),
        (", , /old ^/", 2),
        (", , , /x", 2),
        (", , /old", 0),
    ] {
        state = with_routes(&state, routes);
        live.store(Arc::new(live.load().rebuilt(&state)));
        assert_eq!(
            monitor.follow(&live, &state, None).all.len(),
            count,
            "{routes}"
        );
    }
}

#[test]
fn a_new_listener_is_a_loss_only_if_it_lacks_a_guard() {
    for (covered, expected) in [("*", ""), ("one", "Loss :82/any")] {
        let guard = json!({"listeners": [covered], "authentication": {"apiKey": {}}});
        let old = changed(
            &with_routes(&basics(), "/"),
            &json!({"Listener/one": {"port": 81}, "Policy/outer": guard, "Policy/staff": {}}),
        )
        .0;
        let new = changed(&old, &json!({"Listener/two": {"port": 82}})).0;
        assert_eq!(summary(&examine(&table(&old), &table(&new), &[])), expected);
    }
}

#[test]
fn the_work_for_a_new_route_does_not_grow_with_the_table() {
    let limit =
        json!({"Policy/outer": {"listeners": ["*"], "addresses": {"deny": ["192.0.2.0/24"]}}});
    let plain = changed(
        &basics(),
        &json!({"Service/placed": null, "Policy/staff": null}),
    )
    .0;
    for base in [changed(&plain, &limit).0, plain] {
        for (form, added, expected) in [
            ("/pN/x", "/new", ""),
            ("/pN/x", "/new +office", ""),
            ("/pN/x", "/p2/x/y", "Loss /p2/x/y"),
            ("/ @hN.test", "/ @new.test", ""),
            ("/ @hN.test", "/ @new.test +office", ""),
        ] {
            let route =
                |index: usize| form.replace('N', &index.to_string()) + [" +office", ""][index % 2];
            let old = with_routes(&base, &format!(", {}", (1..2000).map(route).join(", ")));
            let new = with_routes(&old, added);
            let findings = examine_with(
                [&table(&old), &table(&new)],
                &SharedDirectory::default(),
                &[],
                &BTreeSet::new(),
                1900,
            );
            assert_eq!(summary(&findings), expected, "{form}, {added}");
        }
    }
}

#[test]
fn the_directory_follows_a_table_in_both_directions() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut pick = |all: &[&'static str]| random.choice(all).copied().unwrap();
    let mut state = basics();
    let mut tables = vec![table(&state)];
    for step in 0..150 {
        let path = [
            pick(&["/a", "/ab", "/b"]),
            pick(&["", "/", "/a", "/{id}", "/ab/b"]),
        ]
        .concat();
        let text = format!("{path} {}", pick(&["@a.test", "@b.test", "@*.test"]));
        let spec = if step % 5 == 4 {
            Value::Null
        } else {
            route(&text)
        };
        let name = if step % 5 == 4 { step - 1 } else { step } % 70;
        let next = changed(&state, &json!({format!("Route/r{name}"): spec})).0;
        tables.push(Arc::new(tables[step].updated(&state, &next)));
        state = next;
    }
    let shared = SharedDirectory::default();
    for table in tables
        .iter()
        .step_by(7)
        .chain(tables.iter().rev().step_by(11))
    {
        let directory = shared.of(table);
        let id = |area: &Area<'_>| area.rule.route.clone();
        for area in all_areas(table) {
            let [own, wildcard] = [area.host, "*.test"];
            let start = area.start.trim_end_matches('/');
            let is_near = |other: &Area<'_>| {
                let theirs = other.start.trim_end_matches('/');
                (own == wildcard || [own, wildcard].contains(&other.host))
                    && (start.starts_with(theirs) || theirs.starts_with(start))
            };
            let expected = all_areas(table)
                .filter(is_near)
                .map(|other| id(&other))
                .sorted()
                .collect_vec();
            assert_eq!(
                directory
                    .neighbours(table, &[area])
                    .iter()
                    .map(id)
                    .sorted()
                    .collect_vec(),
                expected
            );
        }
    }
}
