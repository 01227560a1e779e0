//! Generated routes and services. A `Discovery` with `routes` generates one route and one service
//! for every name in its registry.
//!
//! They are derived only from the replicated state, so they are identical on all nodes. They are
//! not stored resources, so replacing or rolling back the configuration does not affect them
//! directly. Their names contain a colon, which is not allowed in resource names. They count as
//! newer than all other routes, so a user-defined route wins if the matches are equal.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_model::spec::{
    BackendRef, Instance, MostlyOne, RouteSpec, RouteTemplate, canonical, parse_route,
    route_template_of,
};
use raftgate_model::{
    EndpointSource, Kind, Name, Resource, ResourceKey, Revision, State, Timestamp,
};
use serde_json::{Value, json};

use super::compile::reason;

/// The creation revision of generated resources, which makes them newer than all others.
const CREATED: Revision = Revision(u64::MAX);

/// The characters to percent-encode in a path: all except the unreserved ones (RFC 3986 §2.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The generated routes and services, by key.
pub(super) type Generated = OrdMap<ResourceKey, Arc<Resource>>;

/// The names of routes that could not be generated, with the reason.
pub(super) type Rejected = OrdMap<Name, String>;

/// Points a generated route at its generated service. Other routes are left unchanged.
pub(super) fn set_backends(route: &Resource, spec: &mut RouteSpec) {
    if route.created_revision == CREATED {
        for rule in &mut spec.rules {
            let backend = rule.backend_refs.first().map(|backend| BackendRef {
                name: route.key.name.clone(),
                ..backend.clone()
            });
            rule.backend_refs = backend.map_or_else(MostlyOne::default, MostlyOne::One);
        }
    }
}

/// Returns true if `new` may generate different resources than `old`.
pub(super) fn may_differ(old: &State, new: &State, has_changed_discovery: bool) -> bool {
    let versions = |state: &State| -> Vec<u64> {
        let names = state
            .resources_after(Kind::Discovery, None)
            .map(|discovery| names_of(discovery));
        names
            .map(|source| state.endpoints().source_version(&source))
            .collect()
    };
    has_changed_discovery
        || (old.endpoints().version() != new.endpoints().version()
            && versions(old) != versions(new))
}

/// Returns all generated routes and services of `state`, and the routes that were rejected.
pub(super) fn generated(state: &State) -> (Generated, Rejected) {
    let mut resources = Generated::new();
    let mut rejected = Rejected::new();
    for discovery in state.resources_after(Kind::Discovery, None) {
        let Some(template) = route_template_of(&discovery.spec) else {
            continue;
        };
        let source = names_of(discovery);
        let opts_in = |document: &Bytes| {
            !template.is_opt_in()
                || Instance::read(document)
                    .is_some_and(|name| name.has_all(&template.tags, &template.metadata))
        };
        for (service, entry) in state
            .endpoints()
            .of(&source)
            .filter(|(service, document)| template.includes(service) && opts_in(document))
        {
            let name = Name::generated(&discovery.key.name, service);
            let route = route_spec(&template, service);
            if let Err(reason) = check_route(&template, service, &route) {
                rejected.insert(name, reason);
                continue;
            }
            for (kind, spec) in [
                (
                    Kind::Service,
                    service_spec(discovery, &template, service, entry),
                ),
                (Kind::Route, route),
            ] {
                let key = ResourceKey::new(kind, name.clone());
                let spec = canonical(&spec).unwrap_or_else(|_| Bytes::from_static(b"{}"));
                let resource = Resource {
                    key: key.clone(),
                    created_revision: CREATED,
                    revision: CREATED,
                    updated_at: Timestamp(0),
                    spec,
                };
                resources.insert(key, Arc::new(resource));
            }
        }
    }
    (resources, rejected)
}

/// Checks that a service name produces a valid route that claims only its own host and path.
///
/// Without this check, a route that fails to compile would respond with 500 for every path on its
/// hosts.
fn check_route(template: &RouteTemplate, service: &str, route: &Value) -> Result<(), String> {
    if template.path.contains("{service}")
        && (service.contains(['/', '\\']) || matches!(service, "." | ".."))
    {
        return Err(
            "the name is not a single path element; rename the service or add it to `exclude`"
                .to_owned(),
        );
    }
    let mut hostnames = template.hostnames.iter();
    let is_in_host = hostnames.any(|hostname| hostname.contains("{service}"));
    if service.contains('*') && is_in_host {
        return Err(
            "the name would make a wildcard host; rename the service or add it to `exclude`"
                .to_owned(),
        );
    }
    // The previous release generates no such route, and all members must agree.
    if service.contains('_') && is_in_host {
        return Err(
            "the name has a `_`, which a generated host cannot contain; rename the service or add \
             it to `exclude`"
                .to_owned(),
        );
    }
    parse_route(route)
        .map(|_| ())
        .map_err(|errors| reason(&errors))
}

fn names_of(discovery: &Resource) -> EndpointSource {
    EndpointSource::names(discovery.key.name.clone(), discovery.created_revision)
}

fn service_spec(
    discovery: &Resource,
    template: &RouteTemplate,
    service: &str,
    entry: &[u8],
) -> Value {
    let mut spec = template.service.clone();
    let scheme = Instance::read(entry).and_then(|name| name.scheme);
    if scheme.as_deref() == Some(Instance::TLS) && spec.get("protocol").is_none() {
        spec["protocol"] = json!("https");
    }
    spec["discovery"] = json!({"source": discovery.key.name, "service": service});
    if template.is_opt_in() {
        spec["discovery"]["tags"] = json!(template.tags);
        spec["discovery"]["metadata"] = json!(template.metadata);
    }
    spec
}

/// Builds the document of a generated route. The backend name is a placeholder that
/// [`set_backends`] replaces, because a document cannot contain a generated name.
fn route_spec(template: &RouteTemplate, service: &str) -> Value {
    let path = template.path.replace(
        "{service}",
        &utf8_percent_encode(service, ESCAPED).to_string(),
    );
    let lower = service.to_ascii_lowercase();
    let hostnames: Vec<String> = template
        .hostnames
        .iter()
        .map(|hostname| hostname.replace("{service}", &lower))
        .collect();
    let mut rule = json!({"matches": [{"path": {"type": "PathPrefix", "value": path}}],
        "backendRefs": [{"name": "generated"}]});
    if !template.keep_prefix && path != "/" {
        let mut rewrite =
            json!({"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}});
        for (name, is_set) in [
            ("sendPrefix", template.send_prefix),
            ("restorePrefix", template.restore_prefix),
        ] {
            if is_set {
                rewrite[name] = true.into();
            }
        }
        rule["filters"] = json!([{"type": "URLRewrite", "urlRewrite": rewrite}]);
    }
    json!({"hostnames": hostnames, "rules": [rule]})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RequestView;
    use crate::Snapshot;
    use crate::tests::documents::{apply, put};
    use raftgate_model::{Command, CommandBody, EndpointChange, EndpointChanges};

    fn view(path: &str) -> RequestView<'_> {
        let headers = Box::leak(Box::default());
        RequestView {
            listener: "l",
            host: "a.com",
            path,
            query: None,
            method: &http::Method::GET,
            headers,
        }
    }

    fn list(state: &mut State, put: &[&str], remove: &[&str]) {
        let discovery = Name::new("c").unwrap();
        let put = put
            .iter()
            .map(|name| ((*name).to_owned(), Bytes::from_static(b"{}")))
            .collect();
        let remove = remove.iter().map(|name| (*name).to_owned()).collect();
        let change = EndpointChange {
            source: EndpointSource::names(discovery, Revision(1)),
            base: None,
            put,
            remove,
        };
        let body = CommandBody::ChangeEndpoints(EndpointChanges {
            term: None,
            changes: vec![change],
        });
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        });
    }

    #[test]
    fn an_unusable_name_is_reported_and_affects_nothing_else() {
        for (routes, names) in [
            (json!({}), &["dev/planner", "a\\b", "..", ".", "a\0"][..]),
            (
                json!({"hostnames": ["{service}.com"], "path": "/"}),
                &["*", "a b", "a/b"],
            ),
        ] {
            let mut state = State::default();
            apply(
                &mut state,
                vec![put(
                    Kind::Discovery,
                    "c",
                    &json!({"type": "Consul", "addresses": ["http://a"], "routes": routes}),
                )],
            );
            list(&mut state, names, &[]);
            let table = Arc::new(Snapshot::build(&state));
            assert!(table.find(&view("/other")).is_none(), "{names:?}");
            let discovery = Name::new("c").unwrap();
            assert_eq!(
                table
                    .generated_routes(&discovery)
                    .filter(|(_, reason)| reason.is_some())
                    .count(),
                names.len()
            );
            assert_eq!(table.check(&state, None, 100), Ok(None));
        }
    }

    #[test]
    fn registry_names_become_routes_and_user_routes_take_precedence() {
        let mut state = State::default();
        let routes = json!({"include": ["orders-*"], "path": "/x/{service}", "service": {"connectTimeout": "3s"}});
        let discovery = json!({"type": "Consul", "addresses": ["http://a"], "routes": routes});
        apply(&mut state, vec![put(Kind::Discovery, "c", &discovery)]);
        let mut table = Snapshot::build(&state);
        let mut follow = |state: &State, before: &State| {
            table = table.updated(before, state);
            let rebuilt = Snapshot::build(state);
            assert_eq!(
                (table.counts(), table.check(state, None, 100)),
                (rebuilt.counts(), Ok(None))
            );
            let table = Arc::new(table.clone());
            let rebuilt = Arc::new(rebuilt);
            move |path: &str| {
                let found = table
                    .find(&view(path))
                    .map(|found| found.rule.route.to_string());
                assert_eq!(
                    found,
                    rebuilt
                        .find(&view(path))
                        .map(|found| found.rule.route.to_string())
                );
                found
            }
        };
        let before = state.clone();
        list(
            &mut state,
            &["orders-a", "Orders b", "orders-b c", "other"],
            &[],
        );
        let find = follow(&state, &before);
        assert_eq!(find("/x/orders-a/1").as_deref(), Some("c:orders-a"));
        assert_eq!(find("/x/orders-b%20c").as_deref(), Some("c:orders-b c"));
        assert_eq!((find("/x/other"), find("/x/Orders%20b")), (None, None));

        let before = state.clone();
        let written = json!({"rules": [{"matches": [{"path": {"value": "/x/orders-a"}}],
            "backendRefs": [{"name": "s"}]}]});
        apply(&mut state, vec![put(Kind::Route, "mine", &written)]);
        assert_eq!(
            follow(&state, &before)("/x/orders-a/1").as_deref(),
            Some("mine")
        );
        let before = state.clone();
        list(&mut state, &[], &["orders-a", "orders-b c"]);
        assert_eq!(follow(&state, &before)("/x/orders-b%20c"), None);
    }
}
