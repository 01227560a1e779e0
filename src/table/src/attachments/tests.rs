use raftgate_model::{Kind, State};
use serde_json::json;

use super::*;
use crate::RequestView;
use crate::tests::documents::{apply, put};

#[test]
fn policies_from_all_attachments_are_combined() {
    let mut state = State::default();
    let off = |name: &str| json!({"type": "Policy", "policy": {"name": name, "enabled": false}});
    let on = |name: &str| json!({"type": "Policy", "policy": {"name": name}});
    let rule =
        json!({"filters": [on("a"), off("e"), on("missing")], "backendRefs": [{"name": "s"}]});
    let policy =
        |listeners: &[&str]| json!({"listeners": listeners, "addresses": {"deny": ["10.0.0.1"]}});
    apply(
        &mut state,
        vec![
            put(
                Kind::Route,
                "r",
                &json!({"policies": ["b", "a"], "rules": [rule]}),
            ),
            put(Kind::Service, "s", &json!({"policies": ["c"]})),
            put(Kind::Policy, "a", &policy(&[])),
            put(Kind::Policy, "b", &policy(&["public"])),
            put(Kind::Policy, "c", &policy(&[])),
            put(Kind::Policy, "d", &policy(&["inner"])),
            put(Kind::Policy, "e", &policy(&["*"])),
            put(Kind::Policy, "f", &policy(&["public"])),
        ],
    );
    let table = Arc::new(Snapshot::build(&state));
    assert_eq!(table.check(&state, None, 100), Ok(None));
    let headers = http::HeaderMap::new();
    let view = RequestView {
        listener: "l",
        host: "a.com",
        path: "/",
        query: None,
        method: &http::Method::GET,
        headers: &headers,
    };
    let matched = table.find(&view).unwrap();
    let service = table.service(&Name::new("s").unwrap()).unwrap();
    let found = matched.policies("public", Some(service));
    let shown: Vec<_> = found
        .iter()
        .map(|policy| {
            (
                policy.name.as_str(),
                policy.from,
                policy.spec().is_some(),
                policy.is_missing(),
            )
        })
        .collect();
    use Attachment::{Listener, Route, Rule};
    assert_eq!(
        shown,
        [
            ("a", Rule(0), true, false),
            ("missing", Rule(2), false, true),
            ("b", Route, true, false),
            ("c", Attachment::Service, true, false),
            ("e", Listener, false, false),
            ("f", Listener, true, false),
        ]
    );
    assert_eq!(found[4].switched_off_by, Some(1));
    assert!(matched.has_policies() && !table.has_authentication());
}
