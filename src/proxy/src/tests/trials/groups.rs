//! Tests how a request gets its group, and that a trial reaches no request outside its own.

use raftgate_base::time;
use raftgate_model::CommandBody;
use raftgate_model::Kind::{Policy, Route, Service};
use raftgate_model::limits::LEVEL_OF_0_8;
use raftgate_model::trial::{Response, Tally};
use raftgate_table::trial::FIRST_SHARE;
use serde_json::json;

use super::{ID, SLOW_AFTER, Tried, apply, are_all, count, responding};
use crate::tests::clock::pass_until;
use crate::tests::gateway::{Backend, field, read_until, route_to, service, status};

const PAGE: &str = "Accept: text/html\r\n";

/// Tries a new backend in an upgraded cluster. Both backends respond with `headers`.
fn new_backend(headers: &str) -> (Tried, [Backend; 2]) {
    let [old, new] = ["old", "new"].map(|body| responding(body, headers));
    let mut tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (Route, "r", route_to("s")),
        ],
        &[(Service, "s", service(&[new.address]))],
    );
    tried.change(|state| apply(state, CommandBody::RaiseFeatureLevel(LEVEL_OF_0_8)));
    (tried, [old, new])
}

/// Loads pages until one has this version, and returns the header with its cookie.
fn cookie_for(tried: &Tried, version: &str) -> String {
    let mut pages = (0..100).flat_map(|_| tried.send(1, "/", PAGE));
    let page = pages.find(|page| page.ends_with(version)).unwrap();
    let (cookie, _) = field(&page, "set-cookie").unwrap().split_once(';').unwrap();
    format!("Cookie: {cookie}\r\n")
}

#[test]
fn a_client_that_loads_a_page_stays_in_its_group_and_still_uses_the_cache() {
    let [old, new] = ["old", "new"].map(|body| responding(body, ""));
    let cache = json!({"listeners": ["*"], "cache": {"defaultTtl": "1h"}});
    let tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (Route, "r", route_to("s")),
            (Policy, "p", cache),
        ],
        &[(Service, "s", service(&[new.address]))],
    );
    let pages = tried.send(40, "/", "Accept: text/html\r\n");
    for version in ["old", "new"] {
        let page = pages.iter().find(|page| page.ends_with(version)).unwrap();
        assert_eq!(field(page, "cache-control"), Some("no-store"));
        let (cookie, _) = field(page, "set-cookie").unwrap().split_once(';').unwrap();
        let files = tried.send(20, "/app.js", &format!("Cookie: {cookie}\r\n"));
        assert!(count(&files, version) == 20 && !files.concat().contains("set-cookie"));
    }
    assert_eq!([old.seen().len(), new.seen().len()], [2, 2]);
    // The group has grown since this client's page.
    let outside = "Cookie: raftgate-trial-00000007=20.10\r\n";
    assert_eq!(count(&tried.send(1, "/app.js", outside), "old"), 1);
    let page = tried
        .send(1, "/", &format!("{outside}Accept: text/html\r\n"))
        .concat();
    assert!(page.ends_with("new") && page.contains("=20.50;"), "{page}");
}

#[test]
fn a_page_from_before_step_2_gets_its_files_from_the_current_version() {
    let [old, new] = ["old", "new"].map(|body| responding(body, ""));
    let other = json!({"rules": [{
        "matches": [{"path": {"type": "PathPrefix", "value": "/other"}}],
        "backendRefs": [{"name": "other"}],
    }]});
    let tried = Tried::start(
        &[
            (Service, "s", service(&[old.address])),
            (Service, "other", service(&[old.address])),
            (Route, "r", route_to("s")),
            (Route, "other", other),
        ],
        &[(Service, "s", service(&[new.address]))],
    );
    for (headers, takes_part) in [
        ("", [true, true]),
        ("Accept: text/html\r\n", [false, true]),
        (
            "Accept: text/html\r\nReferer: http://a.example/\r\n",
            [false, true],
        ),
        ("Referer: http://a.example:81/a?b\r\n", [false, false]),
        ("Sec-Fetch-Site: same-origin\r\n", [false, false]),
        (
            "Sec-Fetch-Site: same-origin\r\nReferer: https://cdn.example/\r\n",
            [false, false],
        ),
        // These pages never get a cookie, so their files would never be tried.
        ("Referer: http://a.example/other\r\n", [true, true]),
        ("Referer: http://b.example/\r\n", [true, true]),
        ("Referer: no address\r\n", [true, true]),
        (
            "Referer: http://a.example/\r\nSec-Fetch-Dest: empty\r\n",
            [true, true],
        ),
        // This page came from a node that has got the larger share first.
        (
            "Referer: http://a.example/\r\nCookie: raftgate-trial-00000007=0.10\r\n",
            [true, true],
        ),
    ] {
        let is_tried = |share| {
            let mut responses = (0..500).flat_map(|_| tried.send_at(share, 1, "/", headers));
            responses.any(|response| response.ends_with("new"))
        };
        assert_eq!([FIRST_SHARE, 10].map(is_tried), takes_part, "{headers}");
    }
}

#[test]
fn no_cache_may_store_a_response_of_the_trials_table() {
    let public = "public, no-transform, s-maxage=600";
    let of_cdns = [
        "CDN-Cache-Control",
        "Vercel-CDN-Cache-Control",
        "Surrogate-Control",
        "Edge-Control",
    ];
    let lines = of_cdns
        .map(|name| format!("{name}: max-age=600\r\n"))
        .concat();
    let (tried, _backends) = new_backend(&format!("Cache-Control: {public}\r\n{lines}"));
    for (version, expected) in [("old", public), ("new", "no-store, no-transform")] {
        let cookie = cookie_for(&tried, version);
        for (path, accept) in [("/second", PAGE), ("/app.js", "")] {
            let response = tried.send(1, path, &format!("{cookie}{accept}")).concat();
            assert!(response.ends_with(version) && field(&response, "set-cookie").is_none());
            assert_eq!(field(&response, "cache-control"), Some(expected));
            for name in of_cdns {
                let is_kept = field(&response, &name.to_lowercase()).is_some();
                assert_eq!(is_kept, version == "old", "{name}");
            }
        }
    }
}

#[test]
fn a_cookie_that_the_cluster_has_not_issued_selects_no_group() {
    let (tried, _backends) = new_backend("");
    let issued = cookie_for(&tried, "new");
    assert_eq!(count(&tried.send(40, "/", &issued), "new"), 40);
    let (_, tag) = issued.trim_end().rsplit_once('.').unwrap();
    for cookie in [
        "Cookie: raftgate-trial-00000007=0.50\r\n".to_owned(),
        format!("Cookie: raftgate-trial-00000007=0.50.{tag}\r\n"),
        issued.replace(".50.", ".100."),
    ] {
        let responses = tried.send(40, "/", &format!("{cookie}{PAGE}"));
        assert!((1..40).contains(&count(&responses, "new")), "{cookie}");
        assert!(
            responses
                .iter()
                .all(|page| field(page, "set-cookie").is_some())
        );
    }
}

#[test]
fn the_requests_of_one_address_count_together_whatever_their_cookies() {
    let (tried, _backends) = new_backend("");
    let cookies = Vec::from_iter((0..20).map(|_| cookie_for(&tried, "new")));
    for (number, cookie) in cookies.iter().enumerate() {
        tried.send(
            10,
            "/",
            &format!("{cookie}X-Forwarded-For: 2001:db8::{number}\r\n"),
        );
    }
    let tally = || tried.trial.report().unwrap().unwrap().1;
    let size = |tally: Tally| tally.groups[0].requests();
    pass_until("the workers' reports", || size(tally()) == 220);
    assert_eq!(tally().without_each_client().map(size).min(), Some(20));
}

#[test]
fn only_the_trial_group_waits_for_a_body_that_only_the_trial_tests() {
    // Like a two-way stream, this backend responds before the request has ended.
    let early = Backend::raw(|mut stream| {
        use std::io::Write as _;
        read_until(&mut stream, &mut Vec::new(), "\r\n\r\n");
        drop(
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 3\r\n\r\nold"),
        );
        drop(std::io::copy(&mut stream, &mut std::io::sink()));
    });
    let large = responding("new", "");
    let by_body = json!({"rules": [{
        "matches": [{"body": [{"field": "model", "value": "large"}]}],
        "backendRefs": [{"name": "large"}],
    }]});
    let tried = Tried::start(
        &[
            (Service, "s", service(&[early.address])),
            (Service, "large", service(&[large.address])),
            (Route, "r", route_to("s")),
        ],
        &[(Route, "large", by_body)],
    );
    let post = |share, number: u32, length: usize, body: &str| {
        let now = time::now();
        let trial = tried.gateway.live.trials().request(ID, SLOW_AFTER, now);
        trial.grant(share, u64::MAX, now);
        let mut client = tried.gateway.connect();
        client.send(&format!(
            "POST / HTTP/1.1\r\nHost: a.example\r\nCookie: raftgate-trial-00000007={number}.5\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        ));
        client
    };
    // These requests have no grant, no group, and the control group.
    for (share, number) in [(0, 0), (5, 50), (5, 99)] {
        assert!(post(share, number, 99, "{").response().ends_with("old"));
    }
    let _stream = post(5, 0, 99, "{");
    pass_until("the stalled request", || {
        tried
            .gateway
            .live
            .trials()
            .request(ID, SLOW_AFTER, time::now());
        let [trial, control] = tried.trial.report().unwrap().unwrap().1.groups;
        are_all(&trial, Response::MISSING) && are_all(&control, Response::GOOD)
    });
    for (body, end) in [
        (r#"{"model":"large"}"#, "new"),
        (r#"{"model":"small"}"#, "old"),
    ] {
        assert!(post(5, 0, body.len(), body).response().ends_with(end));
    }
    assert_eq!(
        [0, 99].map(|number| status(&post(5, number, 1, "x").response())),
        [400, 200]
    );
}
