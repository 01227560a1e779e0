//! Tests the status, traffic, tail and audit of one node. `tests/scenarios/console` uses several.

use std::time::SystemTime;

use raftgate_model::Timestamp;
use raftgate_observe::kept::{KeptAttempt, KeptRequest};
use raftgate_observe::{AccessEntry, Completed, RouteSeries};

use super::access::{Teams, assert_problem};
use super::certificates::TestCertificate;
use super::*;

/// Counts requests as the proxy would.
fn count(api: &Api, route: &str, code: &str, requests: usize) {
    let handle = RouteSeries::new(&api.metrics).handle(["Route", route, "s", "GET", code]);
    (0..requests).for_each(|_| handle.record(0.02));
}

fn column(list: &Value, field: &str) -> Vec<Value> {
    let items = list.as_array().expect("a list").iter();
    items.map(|item| item[field].clone()).collect()
}

/// Returns two failing routes of different teams, and the token of an editor of `shop-`.
async fn two_teams() -> (Teams, String) {
    let teams = Teams::new().await;
    teams.put("routes/bank-web", &route("/bank", "gone")).await;
    teams.put("routes/shop-web", &route("/shop", "s")).await;
    teams.put("services/s", &service(1)).await;
    teams.put("services/unrelated", &service(1)).await;
    // Two samples put the requests into the current slot, which ends after the changes.
    let now = Timestamp::of(SystemTime::now());
    drop(teams.api.metrics.sample_traffic(now));
    count(&teams.api, "bank-web", "500", 300);
    count(&teams.api, "shop-web", "200", 90);
    count(&teams.api, "shop-web", "502", 10);
    drop(teams.api.metrics.sample_traffic(now.plus_millis(1)));
    let scope = json!({"prefixes": ["shop-"], "hostnames": ["shop.example"]});
    let account = json!({"role": "editor", "scope": scope});
    let token = teams.account("shop", &account).await;
    (teams, token)
}

#[tokio::test]
async fn a_failing_route_names_no_revision_without_evidence() {
    let (teams, _) = two_teams().await;
    let expired = TestCertificate::with(&["a.example"], |parameters| {
        parameters.not_after = rcgen::date_time_ymd(2001, 2, 3)
    });
    teams.put("certificates/old", &expired.spec()).await;
    let status = teams.ok(&teams.admin, "GET /v1/status", &json!({})).await;
    assert_eq!(
        column(&status["problems"], "text"),
        [
            "Route bank-web fails 100.0% of requests",
            "Route shop-web fails 10.0% of requests",
            "Certificate old has expired"
        ]
    );
    let detail = "No revision is known to have caused this.";
    assert_eq!(status["problems"][1]["detail"], detail);
    assert_eq!(status["problems"][1]["revision"], Value::Null);
    assert_eq!(status["counts"]["Service"], 2);
}

#[tokio::test]
async fn status_and_traffic_show_only_the_scope() {
    let (teams, shop) = two_teams().await;
    let status = teams.ok(&shop, "GET /v1/status", &json!({})).await;
    assert_eq!(column(&status["problems"], "resource"), ["Route/shop-web"]);
    let detail = "No revision is known to have caused this.";
    assert_eq!(status["problems"][0]["detail"], detail);
    assert_eq!(status["problems"][0]["revision"], Value::Null);
    assert_eq!(status["counts"]["Route"], 1);
    assert_eq!(status["nodes"][0]["traffic"]["errorShare"], 0.1);
    for (token, routes, errors) in [
        (&shop, vec!["shop-web"], 10),
        (&teams.admin, vec!["bank-web", "shop-web"], 310),
    ] {
        let call = "GET /v1/traffic?service=s&order=errors";
        let traffic = teams.ok(token, call, &json!({})).await;
        assert_eq!(column(&traffic["routes"], "name"), routes);
        let slots = column(&traffic["slots"], "statuses");
        let sum: u64 = slots.iter().filter_map(|it| it[3].as_u64()).sum();
        assert_eq!(sum, errors);
    }
    for path in ["traffic?route=bank-web", "routes/bank-web/path"] {
        let call = format!("GET /v1/{path}");
        assert_problem(&teams.call(&shop, &call, &json!({})).await, 403, "prefixes");
    }
}

#[tokio::test]
async fn a_tail_is_filtered_censored_and_audited() {
    let (teams, shop) = two_teams().await;
    let tails = &teams.api.records.tails;
    let requests = async {
        let call = json!({"call": "GET /v1/tail", "account": "shop"});
        teams.api.expect_audit(&call).await;
        for (route, status) in [
            ("bank-web", 403),
            ("", 404),
            ("shop-web", 200),
            ("shop-web", 403),
        ] {
            let entry = AccessEntry {
                route: route.to_owned(),
                status,
                policy: Some("bank-guard".to_owned()),
                service: "s".to_owned(),
                endpoint: "10.0.0.1:80".to_owned(),
                consumer: Some("bank-partner".to_owned()),
                user_agent: Some("curl".to_owned()),
                ..AccessEntry::default()
            };
            let request = Completed {
                route,
                service: "",
                host: "shop.example",
                status,
                seconds: 0.0,
            };
            tails.reserve(&request).iter().for_each(|it| {
                it.push(raftgate_observe::Tailed {
                    entry: entry.clone(),
                    ..Default::default()
                })
            });
        }
    };
    let call = "GET /v1/tail?status=4XX&host=Shop.Example:80&limit=1";
    let nothing = json!({});
    let (tail, ()) = tokio::join!(teams.call(&shop, call, &nothing), requests);
    let lines: Vec<Value> = tail.text.lines().flat_map(serde_json::from_str).collect();
    let [request, end] = &lines[..] else {
        panic!("{tail:?}");
    };
    assert_eq!(
        json!([request["route"], request["status"], request["policy"]]),
        json!(["shop-web", 403, "[hidden]"])
    );
    assert_eq!(
        [&request["endpoint"], &request["consumer"]],
        ["[hidden]"; 2]
    );
    assert!(request.get("userAgent").is_none());
    assert_eq!(end["notice"], "ended");
    assert!(!tails.is_active());
}

#[tokio::test]
async fn without_a_leader_an_account_gets_the_status_but_no_tail() {
    let teams = Teams::new().await;
    teams.api.fail(Fault::NoLeader);
    let status = teams.ok(&teams.admin, "GET /v1/status", &json!({})).await;
    assert_eq!(column(&status["problems"], "name"), ["RaftgateNoQuorum"]);
    let tail = teams.call(&teams.admin, "GET /v1/tail", &json!({})).await;
    assert_problem(&tail, 503, "admin.tokens");
}

#[tokio::test]
async fn the_audit_call_lists_writes_newest_first_without_dry_runs() {
    let api = Api::open();
    for path in ["a", "b?dryRun", "c"] {
        api.put(&format!("/v1/services/{path}"), &service(1)).await;
    }
    let lines = api.get("/v1/audit").await.body;
    assert_eq!(
        column(&lines["items"], "created"),
        [json!(["Service/c"]), json!(["Service/a"])]
    );
}

#[tokio::test]
async fn a_path_lists_policies_in_the_order_of_their_checks() {
    let teams = Teams::new().await;
    let key = json!({"authentication": {"apiKey": {}}});
    teams.put("policies/key", &key).await;
    let office = json!({"listeners": ["public"], "addresses": {"allow": ["10.0.0.0/8"]}});
    teams.put("policies/office", &office).await;
    let mut spec = route("/a", "none");
    spec["policies"] = json!(["key", "later"]);
    spec["hostnames"] = json!(["a.example"]);
    teams.put("routes/a", &spec).await;
    let call = "GET /v1/routes/a/path";
    let path = teams.ok(&teams.admin, call, &json!({})).await;
    assert_eq!(column(&path["listeners"], "name"), ["public"]);
    let rule = &path["rules"][0];
    assert_eq!(
        column(&rule["policies"], "name"),
        ["office", "key", "later"]
    );
    assert_eq!(rule["policies"][2]["state"], "missing");
    assert_eq!(rule["backends"][0]["exists"], false);
}

#[tokio::test]
async fn kept_requests_are_scoped_censored_and_audited() {
    let (teams, shop) = two_teams().await;
    let now = Timestamp::of(SystemTime::now());
    let kept = &teams.api.records.kept;
    kept.set_budget(1 << 20, now);
    let attempt = KeptAttempt {
        service: "bank-db".to_owned(),
        endpoint: "bank:80".to_owned(),
        result: "bank".to_owned(),
        ..KeptAttempt::default()
    };
    for (route, policy, service) in [
        ("bank-web", "", ""),
        ("", "", ""),
        ("shop-web", "bank-guard", ""),
        ("shop-web", "", "bank-db"),
        ("shop-web", "", "shop-spare"),
    ] {
        kept.add(&KeptRequest {
            millis: now.0,
            route,
            policy,
            service,
            refusal: "bank",
            endpoint: "bank:80",
            consumer: "bank-partner",
            policies: vec!["bank-guard"],
            attempts: std::slice::from_ref(&attempt),
            ..KeptRequest::default()
        });
    }
    let nothing = json!({});
    let text = teams.call(&shop, "GET /v1/requests", &nothing).await.text;
    assert!(
        text.contains(r#""matches":3"#) && !text.contains("bank"),
        "{text}"
    );
    teams
        .api
        .expect_audit(&json!({"call": "GET /v1/requests", "account": "shop"}))
        .await;
    for (query, status, part) in [
        ("consumer=bank-partner", 403, "prefixes"),
        ("client=x", 400, "an IP address"),
        ("since=10", 400, "such as 10m"),
    ] {
        assert_problem(
            &teams
                .call(&shop, &format!("GET /v1/requests?{query}"), &nothing)
                .await,
            status,
            part,
        );
    }
}
