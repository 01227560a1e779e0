//! Tests what applications and operators learn about the domains of customers.

use raftgate_base::clock::now;
use raftgate_model::acme::{DnsCheck, DnsFault, HOUR, Schedule, certificate_id};
use raftgate_model::{Stored as _, Timestamp};

use super::access::{Teams, assert_problem};
use super::acme::{CA, issue, issuer, store};
use super::*;
use crate::protocol::render::time;

fn id(host: &str) -> String {
    certificate_id(CA, &[host.to_owned()])
}

async fn with_hosts(settings: Value, hosts: &[&str]) -> Teams {
    let teams = Teams::new().await;
    teams.put("acmeissuers/ca", &issuer(settings)).await;
    teams
        .put("routes/sites", &json!({"hostnames": hosts}))
        .await;
    teams
}

async fn get(teams: &Teams, path: &str) -> Value {
    teams
        .ok(&teams.admin, &format!("GET /v1/{path}"), &Value::Null)
        .await
}

async fn fail_check(teams: &Teams, host: &str, is_own: bool) {
    let fault = DnsFault {
        message: format!("{host} has no address."),
        is_own,
        ..DnsFault::default()
    };
    let check = DnsCheck {
        since: now(),
        issuer_revision: 1,
        fault: Some(fault),
        probe: None,
    };
    store(&teams.api, vec![check.put(&id(host))]).await;
}

/// Returns the level and code of each finding about certificates.
async fn findings(teams: &Teams) -> Vec<String> {
    let status = get(teams, "status").await;
    let all = status["findings"].as_array().unwrap().iter();
    let own = all.filter(|finding| finding.to_string().contains("CertificateNotRenewed"));
    own.map(|finding| format!("{} {}", finding["level"], finding["code"]).replace('"', ""))
        .collect()
}

#[tokio::test]
async fn waiting_hosts_are_one_notice_and_a_lost_certificate_is_a_problem() {
    let hosts = [
        "a.example",
        "b.example",
        "c.example",
        "xn--bcher-kva.example",
    ];
    let teams = with_hosts(json!({"routes": {"pointsTo": ["edge.example"]}}), &hosts).await;
    assert_eq!(get(&teams, "domains/a.example").await["state"], "Ordering");
    assert_eq!(findings(&teams).await, ["notice first-certificates"]);
    for host in hosts {
        fail_check(&teams, host, false).await;
    }
    let domain = get(&teams, "domains/B%C3%BCcher.example.").await;
    assert_eq!(domain["state"], "WaitingForDns");
    assert_eq!(domain["message"], "xn--bcher-kva.example has no address.");
    assert_eq!(domain["waitsFor"], "the next check of its DNS records");
    assert_eq!(findings(&teams).await, ["notice waiting-for-dns"]);

    let keys = teams.api.live.keyring();
    issue(&teams.api, &keys, CA, "a.example", 2090).await;
    assert_eq!(get(&teams, "domains/a.example").await["state"], "Served");
    issue(&teams.api, &keys, CA, "a.example", 2020).await;
    assert_eq!(get(&teams, "domains/a.example").await["state"], "Failed");
    fail_check(&teams, "b.example", true).await;
    assert_eq!(get(&teams, "domains/b.example").await["state"], "Failed");
    assert_eq!(
        findings(&teams).await,
        [
            "critical renewal-missed",
            "notice waiting-for-dns",
            "warning dns-check-failing"
        ]
    );
    assert_problem(
        &teams
            .call(&teams.admin, "GET /v1/domains/d.example", &Value::Null)
            .await,
        404,
        "no route",
    );
}

#[tokio::test]
async fn failed_hosts_have_their_reason_and_do_not_fill_the_list() {
    let hosts = Vec::from_iter((0..16).map(|number| format!("h{number}.example")));
    let teams = with_hosts(
        json!({"routes": {}}),
        &Vec::from_iter(hosts.iter().map(String::as_str)),
    )
    .await;
    let failed = Schedule {
        refusals: 1,
        message: Some("no such name".to_owned()),
        ..Schedule::default()
    };
    store(
        &teams.api,
        hosts.iter().map(|host| failed.put(&id(host))).collect(),
    )
    .await;
    assert_eq!(findings(&teams).await.len(), 6);
    let status = get(&teams, "status").await.to_string();
    assert!(
        status.contains("Reason: no such name") && status.contains("without a certificate: 11"),
        "{status}"
    );
}

#[tokio::test]
async fn a_stated_time_includes_the_budget_and_the_orders_ahead() {
    let hosts = ["a.example", "b.example", "c.example"];
    let teams = with_hosts(json!({"routes": {}, "maxOrdersPerHour": 2}), &hosts).await;
    let placed = [2_000, 1_000].map(|age| Timestamp(now().0 - age));
    let spent = Schedule {
        server: CA.to_owned(),
        orders: placed.into(),
        ..Schedule::default()
    };
    store(&teams.api, vec![spent.put("other")]).await;
    let expected = [
        placed[0].plus_millis(HOUR),
        placed[1].plus_millis(HOUR),
        placed[0].plus_millis(2 * HOUR),
    ];
    for (host, at) in hosts.into_iter().zip(expected) {
        let renewal = teams
            .ok(&teams.admin, "POST /v1/renewals", &json!({"name": host}))
            .await;
        for stated in [renewal, get(&teams, &format!("domains/{host}")).await] {
            assert_eq!(stated["nextAttemptAt"], time(at), "{host}");
            assert_eq!(
                stated["waitsFor"],
                "its share of the issuer's `maxOrdersPerHour`"
            );
        }
    }
}

#[tokio::test]
async fn a_wait_for_a_host_without_a_certificate_ends_in_time() {
    let teams = with_hosts(json!({"routes": {}}), &["a.example"]).await;
    let bearer = format!("Bearer {}", teams.admin);
    let headers = [
        ("authorization", bearer.as_str()),
        ("raftgate-timeout", "200ms"),
    ];
    let response = teams
        .api
        .send("GET /v1/domains/a.example?wait=live", &headers, "")
        .await;
    assert_eq!(
        (response.status, &response.body["live"]),
        (200, &json!(false))
    );
}

#[tokio::test]
async fn a_star_allows_only_routes_for_free_hosts() {
    let teams = with_hosts(
        json!({"routes": {"pointsTo": ["edge.example"]}}),
        &["app.example", "*.own.example"],
    )
    .await;
    teams
        .put(
            "certificates/mail",
            &json!({"acme": {"issuer": "ca", "hosts": ["mail.example"]}}),
        )
        .await;
    let shop = json!({"prefixes": ["shop-"], "hostnames": ["shop.example/x"]});
    teams
        .account("shop", &json!({"role": "editor", "scope": shop}))
        .await;
    let scope = json!({"prefixes": ["domain-"], "hostnames": ["*"], "use": ["Service/app"]});
    let token = teams
        .account("domains", &json!({"role": "editor", "scope": scope}))
        .await;
    let route =
        |host: &str| json!({"hostnames": [host], "rules": [{"backendRefs": [{"name": "app"}]}]});
    for _ in 0..2 {
        teams
            .ok(&token, "PUT /v1/routes/domain-a", &route("a.example"))
            .await;
    }
    for host in [
        "app.example",
        "x.y.own.example",
        "mail.example",
        "edge.example",
        "shop.example",
        "*.a.example",
        "localhost",
        "a_b.example",
    ] {
        assert_problem(
            &teams
                .call(&token, "PUT /v1/routes/domain-a", &route(host))
                .await,
            403,
            host,
        );
    }
    assert_problem(
        &teams
            .call(
                &token,
                "PUT /v1/policies/domain-p",
                &json!({"compression": {}}),
            )
            .await,
        403,
        "only Routes",
    );
    assert_eq!(
        teams
            .call(&token, "PUT /v1/grpcroutes/domain-g", &route("g.example"))
            .await
            .status,
        403
    );
    assert_eq!(
        teams
            .call(&token, "PUT /v1/routes/domain-all", &json!({}))
            .await
            .status,
        403
    );

    teams
        .ok(&token, "GET /v1/domains/a.example", &Value::Null)
        .await;
    assert_eq!(
        teams
            .call(&token, "GET /v1/domains/app.example", &Value::Null)
            .await
            .status,
        404
    );
    let renew = async |host: &str| {
        teams
            .call(&token, "POST /v1/renewals", &json!({"name": host}))
            .await
            .status
    };
    assert_eq!(renew("a.example").await, 403);
    for host in ["a.example", "app.example"] {
        fail_check(&teams, host, false).await;
    }
    assert_eq!(
        [renew("a.example").await, renew("app.example").await],
        [202, 403]
    );
    assert!(
        !teams
            .ok(&token, "GET /v1/status", &Value::Null)
            .await
            .to_string()
            .contains("app.example")
    );
}

#[tokio::test]
async fn wrong_settings_are_refused() {
    let api = Api::with_keys(&[1]);
    for (routes, expected) in [
        (json!({"pointsTo": []}), "must not be empty"),
        (json!({"pointsTo": ["edge.example:443"]}), "without a port"),
        (json!({"pointsTo": ["*.example"]}), "one name or IP address"),
        (json!({"resolvers": ["10.0.0.1"]}), "needs `pointsTo`"),
    ] {
        let response = api
            .put(
                "/v1/acmeissuers/ca?dryRun",
                &issuer(json!({"routes": routes})),
            )
            .await;
        assert!(
            response.status >= 400 && response.body.to_string().contains(expected),
            "{routes}: {response:?}"
        );
    }
}

#[tokio::test]
async fn the_times_of_failed_hosts_count_each_other() {
    let hosts = ["a.example", "b.example"];
    let teams = with_hosts(json!({"routes": {}, "maxOrdersPerHour": 10}), &hosts).await;
    let due = now().plus_millis(120_000);
    let failed = Schedule {
        server: CA.to_owned(),
        issuer_revision: 1,
        refusals: 1,
        orders: vec![now()],
        next_attempt: due,
        message: Some("no such name".to_owned()),
        ..Schedule::default()
    };
    store(
        &teams.api,
        hosts.iter().map(|host| failed.put(&id(host))).collect(),
    )
    .await;
    for (host, at) in hosts.into_iter().zip([due, due.plus_millis(HOUR)]) {
        assert_eq!(
            get(&teams, &format!("domains/{host}")).await["nextAttemptAt"],
            time(at)
        );
    }
}
