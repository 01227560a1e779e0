//! Checks that an edit is a loss if a caller gains a page. Every caller sends every URL of a small site, and
//! the backend says which page it has served.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use itertools::iproduct;
use raftgate_checks::witness::examine;
use raftgate_model::{Digest, Kind};
use raftgate_testing::seeds;
use serde_json::json;

use super::request::recorder;
use crate::ListenerOptions;
use crate::tests::gateway::{Gateway, field, service, status};

/// The policies of each round: places, lists of addresses, and groups.
const POLICIES: [[&str; 2]; 3] = [
    ["{authentication: {apiKey: {}}, appliesTo: {hostnames: [a.example], paths: [/admin]}}"; 2],
    [
        "{addresses: {allow: [10.0.0.0/8]}}",
        "{addresses: {deny: [192.0.2.0/24]}}",
    ],
    [
        "{authentication: {apiKey: {}}, access: {allow: [{groups: [ada]}]}}",
        "{authentication: {apiKey: {}}, access: {allow: [{groups: [ada, bob]}]}}",
    ],
];
/// The headers of each caller. The first passes all guards.
const CALLERS: [&str; 3] = [
    "X-Forwarded-For: 10.0.0.1\r\nX-API-Key: ada",
    "X-Forwarded-For: 172.16.0.1\r\nX-API-Key: bob",
    "X-Forwarded-For: 192.0.2.1",
];

fn route(random: &mut Rng) -> String {
    let host = ["a", "b"][random.usize(..2)];
    let policy = ["p0", "p1"][random.usize(..2)];
    let name = random.u64(..);
    let strips =
        "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}";
    let (path, filter) = [("/", ""), ("/admin", ""), ("/old", strips)][random.usize(..3)];
    format!(
        "{{hostnames: [{host}.example], policies: [{policy}], rules: [{{name: n{name}, matches: \
         [{{path: {{value: {path}}}}}], filters: [{filter}], backendRefs: [{{name: s}}]}}]}}"
    )
}

/// Returns the status and the page for each caller and URL.
fn crawl(gateway: &Gateway) -> BTreeMap<(usize, String), (u16, Option<String>)> {
    let all = iproduct!(0..CALLERS.len(), ["a", "b"], ["", "/old"], ["/x", "/admin"]).map(
        |(caller, host, start, path)| {
            let url = format!("GET {start}{path} HTTP/1.1\r\nHost: {host}.example");
            let response = gateway.request(&format!("{url}\r\n{}\r\n\r\n", CALLERS[caller]));
            let page = field(&response, "x-target").filter(|page| !page.starts_with("/old"));
            ((caller, url), (status(&response), page.map(str::to_owned)))
        },
    );
    all.collect()
}

#[test]
fn a_caller_who_gains_a_page_is_a_loss() {
    let backend = recorder("s", "no-store");
    let mut failures = Vec::new();
    for (round, policies) in POLICIES.iter().enumerate() {
        let options = ListenerOptions {
            trusted_proxies: vec![([127, 0, 0, 0].into(), 8)],
            ..ListenerOptions::default()
        };
        let mut gateway = Gateway::start(
            options,
            &[(Kind::Service, "s", service(&[backend.address]))],
        );
        for (index, name) in ["ada", "bob"].into_iter().enumerate() {
            let hash = Digest(<sha2::Sha256 as sha2::Digest>::digest(name).into()).to_string();
            gateway.put(&[(
                Kind::Consumer,
                name,
                json!({"groups": [name],
                "apiKeys": [{"name": "k", "key": {"secretDigest": name, "hash": hash}}]}),
            )]);
            gateway.put_yaml(Kind::Policy, &format!("p{index}"), policies[index]);
        }
        let mut before = crawl(&gateway);
        let mut gains = 0;
        for seed in seeds("RAFTGATE_PAGE_SEEDS", 400) {
            let mut random = Rng::with_seed(seed);
            let old = gateway.live.load();
            gateway.put_yaml(
                Kind::Route,
                ["r0", "r1"][random.usize(..2)],
                &route(&mut random),
            );
            let after = crawl(&gateway);
            let known = BTreeSet::from_iter(
                before
                    .iter()
                    .filter_map(|((caller, _), (_, page))| Some((*caller, page.as_ref()?))),
            );
            let has_gained = after.iter().any(|(request, (status, page))| {
                (*status == 200 && matches!(before[request].0, 401 | 403))
                    || page.as_ref().is_some_and(|page| {
                        known.contains(&(0, page)) && !known.contains(&(request.0, page))
                    })
            });
            let is_reported = examine(&old, &gateway.live.load(), &[])
                .all
                .iter()
                .any(|finding| {
                    finding.class.is_loss()
                        && finding
                            .page
                            .as_ref()
                            .is_none_or(|(_, page)| !page.starts_with("/old"))
                });
            gains += usize::from(has_gained);
            failures.extend((has_gained != is_reported).then_some((round, seed, has_gained)));
            before = after;
        }
        assert!(gains > 0, "round {round}");
    }
    assert_eq!(failures, []);
}
