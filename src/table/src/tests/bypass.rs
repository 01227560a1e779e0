//! Tests that alternative spellings of a guarded path cannot bypass its guard.

use std::sync::Arc;

use fastrand::Rng;
use http::{HeaderMap, Method};
use itertools::Itertools as _;
use raftgate_model::path::{EscapedSlashes, normalize};
use raftgate_model::{Kind, Name, Operation, ResourceKey, State};
use serde_json::{Value, json};

use super::documents::{apply, put};
use crate::{Matched, RequestView, Snapshot};

/// Builds a rule from a string such as `+=/admin`.
///
/// A leading `+` adds the guard. `=` marks an exact path, `~` marks a regular expression, and
/// braces mark a template.
fn rule(text: &str) -> Value {
    let path = text.trim_start_matches('+');
    let match_type = match path.as_bytes()[0] {
        b'=' => "Exact",
        b'~' => "RegularExpression",
        _ if path.contains('{') => "PathTemplate",
        _ => "PathPrefix",
    };
    let filters = if text.starts_with('+') {
        json!([{"type": "Policy", "policy": {"name": "login"}}])
    } else {
        json!([])
    };
    let path = json!({"type": match_type, "value": path.trim_start_matches(['=', '~'])});
    json!({"matches": [{"path": path}], "filters": filters, "backendRefs": [{"name": "s"}]})
}

fn login() -> Value {
    json!({"authentication": {"basic": {}}})
}

fn table(rules: &str) -> Arc<Snapshot> {
    let rules: Vec<Value> = rules.split(' ').map(rule).collect();
    let mut state = State::default();
    apply(
        &mut state,
        vec![
            put(Kind::Policy, "login", &login()),
            put(Kind::Route, "r", &json!({"rules": rules})),
        ],
    );
    let table = Snapshot::build(&state);
    assert_eq!(table.not_compiled().next(), None);
    Arc::new(table)
}

/// Returns the matched rule, and whether the request is refused as ambiguous.
fn route(table: &Arc<Snapshot>, host: &str, path: &str) -> Option<(Matched, bool)> {
    let headers = HeaderMap::new();
    let request = RequestView {
        listener: "l",
        host,
        path,
        query: None,
        method: &Method::GET,
        headers: &headers,
    };
    let matched = table.find(&request)?;
    let is_refused = matched.bypass(&request).is_some();
    Some((matched, is_refused))
}

fn is_refused(table: &Arc<Snapshot>, host: &str, path: &str) -> bool {
    route(table, host, path).unwrap().1
}

#[test]
fn other_spellings_of_a_guarded_path_are_refused() {
    let cases = [
        (
            "/ +/admin",
            "//admin/x /admin;v=1/x /ADMIN/x /;/admin /x/..;/admin /x/..%2Fadmin /admin%3Bv \
             /Admin;v//x /admin%5Cx",
            "/admin/X //x /X;y /administrator /admin//x /admin/..;/admin /x//admin /",
        ),
        ("/ +/Admin", "/admin /ADMIN/x //Admin", "/Admin/x /other"),
        (
            "+/ /public",
            "/public/..;/admin /public/..%2Fx /public/..;/PUBLIC /public//..;/x",
            "/public/A//b;c /public/a/..;/b //public",
        ),
        (
            "+/ /Public =/login ~/static/.*",
            "/static/..;/x",
            "/Public/X /login /static/ /static/A;b",
        ),
        ("/ +=/admin", "/admin/ /Admin/ /admin;x", "/admin/x"),
        ("/ +=/Admin/", "/admin /Admin", "/Admin/"),
        (
            "/ +/users/{id}/keys",
            "/users/1/keys/ /Users/1/KEYS /users//1/keys",
            "/users/A /users/A/keys",
        ),
        (
            "/ +~/admin/.* +~/Ops/[A-Z]+",
            "/admin /ADMIN/x /ops/a /Ops/a",
            "/ops/1",
        ),
        (
            "/ +=/jobs:cancel +=/a%40b +/%C3%A4",
            "/jobs%3Acancel /a@b /%C3%84",
            "/jobs%3Alist",
        ),
        (
            "/ +/admin /admin/public",
            "//admin/PUBLIC",
            "//admin/public /admin/public/X",
        ),
        // A rule that names a spelling explicitly still handles requests with that spelling, except
        // for paths under a more specific guard.
        (
            "/ +/admin /ADMIN /admin;v=1 +/admin/keys",
            "/Admin /ADMIN/keys /admin;v=2",
            "/ADMIN/x /admin;v=1/x",
        ),
        (
            "+/ =/admin/ +=/admin ~/a;v=[0-9]/.*",
            "/a;v=1/..;/x",
            "/admin/ /a;v=1/x",
        ),
    ];
    for (rules, refused, passed) in cases {
        let table = table(rules);
        for path in refused.split(' ') {
            assert!(is_refused(&table, "a", path), "{rules}: {path} passes");
        }
        for path in passed.split(' ') {
            assert!(!is_refused(&table, "a", path), "{rules}: {path} is refused");
        }
    }
}

#[test]
fn guards_count_wherever_they_are_attached_and_follow_changes() {
    let mut state = State::default();
    let mut table = Arc::new(Snapshot::empty());
    let mut change = |operations: Vec<Operation>| {
        let before = state.clone();
        apply(&mut state, operations);
        table = Arc::new(table.updated(&before, &state));
        let results = [&table, &Arc::new(Snapshot::build(&state))]
            .map(|table| is_refused(table, "a", "/admin"));
        assert_eq!(results[0], results[1]);
        assert!(!route(&table, "b", "/").unwrap().0.is_on_guarded_host("b"));
        results[0]
    };
    let admin = |rule: Value| {
        put(
            Kind::Route,
            "admin",
            &json!({"hostnames": ["a"], "rules": [rule]}),
        )
    };
    let mut to_inner = rule("/Admin");
    to_inner["backendRefs"] = json!([{"name": "inner"}]);
    let open = put(Kind::Route, "open", &json!({"rules": [rule("/")]}));
    assert!(!change(vec![
        open,
        admin(to_inner.clone()),
        put(Kind::Policy, "login", &login())
    ]));
    assert!(change(vec![put(
        Kind::Service,
        "inner",
        &json!({"policies": ["login"]})
    )]));
    assert!(
        !change(vec![put(
            Kind::Policy,
            "login",
            &json!({"securityHeaders": {}})
        )]),
        "no guard"
    );
    let key = ResourceKey::new(Kind::Policy, Name::new("login").unwrap());
    assert!(
        change(vec![Operation::Delete { key }]),
        "a missing policy fails closed"
    );
    assert!(!change(vec![put(Kind::Service, "inner", &json!({}))]));
    assert!(change(vec![
        admin(rule("+/Admin")),
        put(Kind::Policy, "login", &login())
    ]));
    assert!(!change(vec![admin(rule("/Admin"))]));

    let mut exempt = rule("/");
    exempt["filters"] = json!([{"type": "Policy", "policy": {"name": "login", "enabled": false}}]);
    assert!(!change(vec![put(
        Kind::Route,
        "exempt",
        &json!({"hostnames": ["a"], "rules": [exempt]})
    )]));
    let mut everywhere = login();
    everywhere["listeners"] = json!(["*"]);
    assert!(change(vec![put(Kind::Policy, "login", &everywhere)]));
}

#[test]
fn neither_a_rewrite_nor_head_bypasses_a_guard() {
    let mut rewriting = rule("/a/b");
    let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/public"});
    rewriting["filters"] = json!([{"type": "URLRewrite", "urlRewrite": {"path": path}}]);
    let mut only_get = rule("+/admin");
    only_get["matches"][0]["method"] = json!("GET");
    let mut state = State::default();
    let rules = json!({"rules": [rewriting, only_get, rule("/")]});
    apply(
        &mut state,
        vec![
            put(Kind::Policy, "login", &login()),
            put(Kind::Route, "r", &rules),
        ],
    );
    let table = Arc::new(Snapshot::build(&state));
    let headers = HeaderMap::new();
    for (method, path, expected) in [
        (Method::GET, "/a/b/..;/admin", true),
        (Method::GET, "/a/b/c;v=1", false),
        (Method::HEAD, "/admin", true),
        (Method::HEAD, "/ADMIN", true),
        (Method::HEAD, "/other", false),
        (Method::POST, "/admin", false),
    ] {
        let request = RequestView {
            listener: "l",
            host: "a",
            path,
            query: None,
            method: &method,
            headers: &headers,
        };
        assert_eq!(
            table.find(&request).unwrap().bypass(&request).is_some(),
            expected,
            "{method} {path}"
        );
    }
}

/// Interprets a path like a backend whose quirks are the bits set in `quirks`. This is implemented
/// independently of `folding`.
fn as_backend_reads(path: &str, quirks: u8) -> String {
    let has = |bit: u8| quirks & (1 << bit) != 0;
    let without_parameters = |path: &str| {
        path.split('/')
            .map(|element| element.split(';').next().unwrap())
            .join("/")
    };
    let mut path = path.to_owned();
    if has(0) {
        path = without_parameters(&path);
    }
    if has(1) {
        path = percent_encoding::percent_decode_str(&path)
            .decode_utf8_lossy()
            .into_owned();
    }
    if has(2) {
        path = without_parameters(&path);
    }
    while has(3) && path.contains("//") {
        path = path.replace("//", "/");
    }
    if has(4) {
        path = normalize(&path, EscapedSlashes::Keep).unwrap().into_owned();
    }
    if has(5) && path.len() > 1 && path.ends_with('/') {
        path.pop();
    }
    path
}

#[test]
fn no_random_path_reaches_a_guarded_path_without_its_guard() {
    const ELEMENTS: [&str; 14] = [
        "a", "b", "A", "B", "c:d", "c%3Ad", "", "a;x", ";", "..;", ".;x", "..%3B", "..%2Fa", "b%2F",
    ];
    let mut refusals = 0;
    let count = raftgate_testing::cases(60);
    for seed in 0..count {
        let mut rng = Rng::with_seed(seed);
        let random_rule = |rng: &mut Rng| {
            let path: String = (0..rng.usize(1..3))
                .map(|_| format!("/{}", rng.choice(["a", "b", "B", "c:d"]).unwrap()))
                .collect();
            match rng.u8(..4) {
                0 => format!("={path}"),
                1 => format!("{path}/{{id}}"),
                _ => path,
            }
        };
        let paths: Vec<String> = (0..5)
            .map(|_| random_rule(&mut rng))
            .chain(["/".to_owned()])
            .collect();
        let distinct = paths.into_iter().unique_by(|path| path.to_lowercase());
        let rules = distinct
            .map(|path| if rng.bool() { format!("+{path}") } else { path })
            .join(" ");
        let written = table(&rules);
        let caseless = table(&rules.to_lowercase());
        for _ in 0..100 {
            let path: String = (0..rng.usize(1..5))
                .map(|_| format!("/{}", rng.choice(ELEMENTS).unwrap()))
                .collect();
            let (matched, is_refused) = route(&written, "a", &path).unwrap();
            refusals += usize::from(is_refused);
            if is_refused || matched.has_policies() {
                continue;
            }
            for quirks in 0..64 {
                let read = as_backend_reads(&path, quirks);
                for (table, read) in [(&written, read.clone()), (&caseless, read.to_lowercase())] {
                    let is_guarded = route(table, "a", &read).unwrap().0.has_policies();
                    assert!(
                        !is_guarded,
                        "seed {seed}, rules {rules}: {path} reaches {read}"
                    );
                }
            }
        }
    }
    assert!(refusals as u64 > count * 5 / 3, "{refusals}");
}
