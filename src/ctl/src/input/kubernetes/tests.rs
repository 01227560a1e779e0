//! Tests the conversion of Kubernetes documents, including warnings and errors.

use clap::Parser as _;
use raftgate_model::spec::{parse_grpc_route, parse_route};

use super::*;
use crate::arguments::{Arguments, ClientCommand, Command};
use crate::input::documents::{Kept, read_file};

fn read(text: &str) -> Result<(Vec<Value>, Vec<String>), String> {
    let kept = Kept::of_text("f.yaml", text).map_err(|error| error.to_string())?;
    Ok((kept.values(), kept.files.warnings().collect()))
}

/// Wraps `rules` in an HTTPRoute and returns the converted spec.
fn spec(rules: &str) -> Result<Value, String> {
    let text = format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: r, \
         namespace: shop}}\nspec: {{rules: {rules}}}"
    );
    read(&text).map(|(operations, _)| operations[0]["spec"].clone())
}

/// Output of `kubectl get httproute -o yaml`, including defaults and status.
const PRINTED: &str = "\
apiVersion: v1
kind: List
metadata: {resourceVersion: \"\"}
items:
- apiVersion: gateway.networking.k8s.io/v1
  kind: HTTPRoute
  metadata:
    annotations: {a: b}
    creationTimestamp: \"2026-01-01T00:00:00Z\"
    generation: 3
    name: orders
    namespace: shop
    resourceVersion: \"77\"
    uid: 0-1
  spec:
    hostnames: [shop.example.com]
    parentRefs:
    - {group: gateway.networking.k8s.io, kind: Gateway, name: edge, namespace: infra, sectionName: public}
    - {group: gateway.networking.k8s.io, kind: Gateway, name: edge, namespace: infra, sectionName: public}
    - {name: edge, namespace: infra, sectionName: internal, port: 8443}
    rules:
    - matches: [{path: {type: PathPrefix, value: /orders}}]
      filters:
      - type: ResponseHeaderModifier
        responseHeaderModifier: {add: [{name: x, value: y}]}
        urlRewrite: null
      backendRefs:
      - {group: \"\", kind: Service, name: orders, port: 8080, weight: 9}
      - {group: \"\", kind: Service, name: orders, namespace: default, port: 80, weight: 1}
      - {name: old.orders, namespace: shop, port: 8080, weight: 0}
  status: {parents: []}
- apiVersion: gateway.networking.k8s.io/v1beta1
  kind: HTTPRoute
  metadata: {name: old.orders, labels: {x: y}, annotations: {z: z}, creationTimestamp: null}
  spec:
    parentRefs: [{name: edge, namespace: infra, sectionName: public}, {name: edge, namespace: infra}]
";

#[test]
fn a_printed_list_becomes_routes() {
    let (operations, _) = read(PRINTED).unwrap();
    let first = json!({
        "hostnames": ["shop.example.com"],
        "listeners": ["public", "internal"],
        "rules": [{
            "matches": [{"path": {"type": "PathPrefix", "value": "/orders"}}],
            "filters": [{"type": "ResponseHeaderModifier",
                "responseHeaderModifier": {"add": [{"name": "x", "value": "y"}]}}],
            "backendRefs": [
                {"name": "shop_orders", "weight": 9}, {"name": "orders", "weight": 1},
                    {"name": "shop_old.orders", "weight": 0}],
        }],
    });
    let put = |name: &str, spec: &Value| json!({"kind": "Route", "name": name, "spec": spec});
    assert_eq!(
        operations,
        [
            put("shop_orders", &first),
            put("old.orders", &json!({"rules": [{}]}))
        ]
    );
    for operation in &operations {
        // A node must accept the converted spec.
        assert!(parse_route(&operation["spec"]).is_ok(), "{operation}");
    }
}

#[test]
fn each_ignored_field_is_reported_once_with_its_location() {
    let (_, warnings) = read(PRINTED).unwrap();
    let expected = [
        "/metadata/annotations is not used here: it is not stored (and in one more place)",
        "/metadata/generation is not used here: it is not stored",
        "/metadata/resourceVersion is not used here: it is not stored",
        "/metadata/uid is not used here: it is not stored",
        "/status is not used here: it is not stored",
        "/spec/parentRefs/2/port is not used here: the named listener has its own port",
        "/spec/rules/0/backendRefs/0/group is not used here: a backend is always a Service (and \
         in one more place)",
        "/spec/rules/0/backendRefs/0/kind is not used here: a backend is always a Service (and in \
         one more place)",
        "/spec/rules/0/backendRefs/0/port is not used here: each endpoint of a Service has its \
         own port (and in 2 more places)",
        "/spec/rules/0/backendRefs/1/namespace: raftgate does not enforce ReferenceGrant",
    ];
    let expected = expected
        .map(|text| format!("f.yaml: document 1, /items/0 (HTTPRoute shop/orders): {text}"));
    let (rest, first): (Vec<_>, Vec<_>) = warnings
        .into_iter()
        .partition(|text| text.contains("default/old.orders"));
    assert_eq!(first, expected);
    assert_eq!(
        rest,
        [
            "f.yaml: document 1, /items/1 (HTTPRoute default/old.orders): /metadata/labels is not \
             used here: it is not stored"
        ]
    );
    let text = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: \
                a}\nspec: {rules: []}";
    let (_, warnings) = read(text).unwrap();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(
        warnings[0].ends_with(
            "/spec/parentRefs: no parents are listed, so the route is served on all listeners"
        ),
        "{warnings:?}"
    );
}

#[test]
fn a_grpc_route_keeps_its_kind() {
    let text = "\
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: orders, namespace: shop}
spec:
  parentRefs: [{name: edge, sectionName: public}]
  hostnames: [grpc.example.com]
  rules:
  - matches: [{method: {type: Exact, service: shop.Orders}}]
    backendRefs: [{name: orders, port: 9000}]
";
    let (operations, warnings) = read(text).unwrap();
    let spec = json!({
        "hostnames": ["grpc.example.com"],
        "listeners": ["public"],
        "rules": [{
            "matches": [{"method": {"type": "Exact", "service": "shop.Orders"}}],
            "backendRefs": [{"name": "shop_orders"}],
        }],
    });
    assert_eq!(
        operations,
        [json!({"kind": "GRPCRoute", "name": "shop_orders", "spec": spec})]
    );
    assert!(parse_grpc_route(&spec).is_ok());
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(
        warnings[0].contains("(GRPCRoute shop/orders)"),
        "{warnings:?}"
    );
}

#[test]
fn mirror_backends_are_mapped_like_other_backends() {
    let mirror =
        "{type: RequestMirror, requestMirror: {backendRef: {name: s, port: 1}, percent: 5}}";
    let spec = spec(&format!(
        "[{{filters: [{mirror}], backendRefs: [{{name: b, filters: [{mirror}]}}]}}]"
    ))
    .unwrap();
    let expected = json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "shop_s"}, "percent": 5}});
    assert_eq!(spec["rules"][0]["filters"][0], expected);
    assert_eq!(
        spec["rules"][0]["backendRefs"][0],
        json!({"name": "shop_b", "filters": [expected]})
    );
}

#[test]
fn unsupported_fields_that_affect_routing_are_rejected() {
    let rules = [
        (
            "[{backendRefs: [{name: a, kind: ServiceImport}]}]",
            "/spec/rules/0/backendRefs/0/kind: \"ServiceImport\"",
        ),
        (
            "[{}, {backendRefs: [{name: a, group: net.gke.io}]}]",
            "/spec/rules/1/backendRefs/0/group: \"net.gke.io\"",
        ),
        (
            "[{backendRefs: [{port: 1}]}]",
            "/spec/rules/0/backendRefs/0/name is missing",
        ),
        (
            "[{backendRefs: [{name: a_b}]}]",
            "/spec/rules/0/backendRefs/0: name \"a_b\": expected letters",
        ),
        (
            "[{backendRefs: [{name: a, namespace: b.c}]}]",
            "/spec/rules/0/backendRefs/0: namespace \"b.c\": expected letters",
        ),
        (
            "[{backendRefs: [{name: a, port: 1}, {name: a, port: 2}]}]",
            "/spec/rules/0/backendRefs/1/port: port 2 conflicts with port 1 at f.yaml",
        ),
        (
            "[{filters: [{requestMirror: {backendRef: {name: a, kind: Pod}}}]}]",
            "/spec/rules/0/filters/0/requestMirror/backendRef/kind: \"Pod\"",
        ),
    ];
    for (rules, expected) in rules {
        let message = spec(rules).unwrap_err();
        assert!(
            message.starts_with(&format!("f.yaml: document 1: HTTPRoute shop/r: {expected}")),
            "{rules}\n  gave {message}"
        );
    }
    let documents = [
        (
            "metadata: {name: r}\nspec: {parentRefs: [{name: g, port: 80}]}",
            "/spec/parentRefs/0/port: listeners cannot be selected",
        ),
        (
            "metadata: {name: r}\nspec: {parentRefs: [{name: s, kind: Service, group: \"\"}]}",
            "/spec/parentRefs/0: a parent of kind",
        ),
        (
            "metadata: {name: r}\nspec: {parentRefs: [{name: g, section: a}]}",
            "/spec/parentRefs/0/section: unknown field",
        ),
        (
            "metadata: {name: r}\nspec: {parentRefs: [{sectionName: -a}]}",
            "/spec/parentRefs/0/sectionName: a name must start",
        ),
        (
            "metadata: {name: r}\nspec: {parentRefs: {name: g}}",
            "/spec/parentRefs: expected an array",
        ),
        (
            "metadata: {name: r}\nspec: {listeners: [a]}",
            "/spec/listeners: unknown field",
        ),
        (
            "metadata: {name: r, nmespace: a}\nspec: {}",
            "/metadata/nmespace: unknown field",
        ),
        (
            "metadata: {name: r}\nspec: {}\nspecs: {}",
            "/specs: unknown field",
        ),
        ("metadata: {name: r}", "/spec is missing"),
        ("metadata: {generateName: r}", "/metadata/name is missing"),
        ("metadata: {name: [r]}", "/metadata/name: expected a string"),
    ];
    for (text, expected) in documents {
        let message = read(&format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\n{text}"
        ))
        .unwrap_err();
        assert!(message.contains(expected), "{text}\n  gave {message}");
    }
    let group = "gateway.networking.k8s.io";
    let others = [
        "v1alpha2\nkind: HTTPRoute",
        "v1beta1\nkind: GRPCRoute",
        "v1\nkind: BackendTLSPolicy",
        "v1\nkind: SCTPRoute",
    ];
    let others = others.map(|kind| format!("{group}/{kind}")).into_iter();
    for kind in others.chain(
        [
            "v1\nkind: List",
            "v1\nkind: HTTPRoute",
            "x.example/v1\nkind: SCTPRoute",
        ]
        .map(str::to_owned),
    ) {
        let message = read(&format!(
            "apiVersion: {kind}\nmetadata: {{name: r}}\nspec: {{}}"
        ))
        .unwrap_err();
        assert!(
            message.contains(
                "supported Kubernetes kinds are HTTPRoute of gateway.networking.k8s.io/v1"
            ),
            "{kind}\n  gave {message}"
        );
    }
}

#[test]
fn other_kinds_are_skipped_with_a_warning() {
    let document = |kind: &str, name: &str| {
        format!("apiVersion: {kind}\nmetadata: {{name: {name}}}\nspec: {{}}\n---\n")
    };
    let other_documents = [
        document("gateway.networking.k8s.io/v1\nkind: GatewayClass", "class"),
        document("gateway.networking.k8s.io/v1\nkind: Gateway", "edge"),
        document("v1\nkind: Service", "orders"),
        document("v1\nkind: Service", "users"),
        document("apps/v1\nkind: Deployment", "orders"),
    ];
    let route = document("gateway.networking.k8s.io/v1\nkind: HTTPRoute", "orders");
    let (operations, warnings) = read(
        &[&other_documents.concat(), &route]
            .map(String::as_str)
            .concat(),
    )
    .unwrap();
    assert_eq!(
        (operations.len(), &operations[0]["name"]),
        (1, &json!("orders"))
    );
    for expected in [
        "f.yaml: document 1: Kubernetes kind GatewayClass is not used here",
        "document 2: Kubernetes kind Gateway is",
        "document 3: Kubernetes kind Service is not used here and was skipped: define its \
         endpoints in a raftgate Service (and in one more place)",
        "document 5: Kubernetes kind Deployment is",
    ] {
        assert!(
            warnings.iter().any(|warning| warning.contains(expected)),
            "{expected} in {warnings:#?}"
        );
    }
    // Input that contains only skipped documents counts as empty, so --prune cannot delete
    // everything.
    let lines = warnings[..4]
        .iter()
        .map(|warning| format!("\n  {warning}"))
        .collect::<String>();
    assert_eq!(
        read(&other_documents.concat()).unwrap_err(),
        format!("f.yaml: no documents{lines}")
    );
}

#[test]
fn kubernetes_names_map_to_unique_resource_names() {
    let cases = [
        ("default", "a.b", Some("a.b")),
        ("a", "b", Some("a_b")),
        ("a", "b.c", Some("a_b.c")),
        ("a-b", "c", Some("a-b_c")),
        ("default", "a_b", None),
        ("a.b", "c", None),
        ("", "c", None),
        ("a", "", None),
        ("default", "-a", None),
    ];
    let mut seen = std::collections::BTreeSet::new();
    for (namespace, name, expected) in cases {
        let found = resource_name(namespace, name).ok();
        assert_eq!(found.as_deref(), expected, "{namespace}/{name}");
        assert!(
            found.is_none_or(|name| seen.insert(name)),
            "{namespace}/{name}"
        );
    }
    let error = resource_name("shop", &"a".repeat(250)).unwrap_err();
    assert!(error.contains("at most 253 characters"), "{error}");
}

/// Reads routes, each given as a namespace, a name and parents. Returns each route's name with its
/// listeners (`-` for all), and the warnings.
fn bound(
    gateways: &[&str],
    routes: &[(&str, &str, &str)],
) -> Result<(Vec<String>, Vec<String>), String> {
    let mut kept = Kept::default();
    let words = ["raftgate", "apply", "-f", "x"]
        .into_iter()
        .chain(gateways.iter().flat_map(|gateway| ["--gateway", gateway]));
    let Command::Client(ClientCommand::Apply(apply)) =
        Arguments::try_parse_from(words).unwrap().command
    else {
        panic!()
    };
    kept.files.select_gateways(apply.gateways);
    for (namespace, name, parents) in routes {
        let text = format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: {name}, \
             namespace: {namespace}}}\nspec: {{parentRefs: [{parents}]}}"
        );
        // Use one file per route, because state is shared across the files of a command.
        read_file(&format!("{name}.yaml"), text.as_bytes(), &mut kept)
            .map_err(|error| error.to_string())?;
    }
    let listeners = |route: &Value| {
        let listeners = route["spec"]["listeners"].as_array().into_iter().flatten();
        let listeners: Vec<&str> = listeners.filter_map(Value::as_str).collect();
        format!(
            "{} {}",
            route["name"].as_str().unwrap(),
            if listeners.is_empty() {
                "-".to_owned()
            } else {
                listeners.join(",")
            }
        )
    };
    Ok((
        kept.values().iter().map(listeners).collect(),
        kept.files.warnings().collect(),
    ))
}

const INTERNAL_AND_EXTERNAL: [(&str, &str, &str); 2] = [
    ("default", "admin", "{name: internal}"),
    ("default", "shop", "{name: external}"),
];

#[test]
fn routes_of_several_gateways_need_a_listener_each() {
    let error = bound(&[], &INTERNAL_AND_EXTERNAL).unwrap_err();
    for part in [
        "shop.yaml: document 1: HTTPRoute default/shop: /spec/parentRefs/0: Gateway \
         default/external conflicts with Gateway default/internal at",
        "admin.yaml: document 1 (HTTPRoute default/admin): /spec/parentRefs/0",
        "`--gateway default/internal=LISTENER,... --gateway default/external=LISTENER,...`",
    ] {
        assert!(error.contains(part), "{part}\n  not in {error}");
    }
    // Two Gateways are also rejected if one route refers to both, or if they share a name but are
    // in different namespaces.
    assert!(bound(&[], &[("a", "r", "{name: x}, {name: y}")]).is_err());
    assert!(bound(&[], &[("a", "r", "{name: x}"), ("b", "s", "{name: x}")]).is_err());
    let (listeners, _) = bound(
        &[],
        &[
            ("a", "r", "{name: x}"),
            ("b", "s", "{name: x, namespace: a, sectionName: l}"),
        ],
    )
    .unwrap();
    assert_eq!(listeners, ["a_r -", "b_s l"]);
}

#[test]
fn selected_gateways_bind_their_routes_to_listeners() {
    let bind =
        |gateways: &[&str], routes: &[(&str, &str, &str)]| bound(gateways, routes).unwrap().0;
    assert_eq!(
        bind(
            &["internal=private", "external=public"],
            &INTERNAL_AND_EXTERNAL
        ),
        ["admin private", "shop public"]
    );
    let (listeners, warnings) = bound(&["external=public"], &INTERNAL_AND_EXTERNAL).unwrap();
    assert_eq!(listeners, ["shop public"]);
    assert!(
        warnings
            .iter()
            .any(|text| text.contains("admin.yaml") && text.contains("the route was skipped")),
        "{warnings:?}"
    );

    // Sections of two Gateways are different listeners, even if they share a name.
    let sections = [
        ("a", "r", "{name: x, sectionName: https}"),
        ("b", "s", "{name: y, sectionName: https}"),
    ];
    assert_eq!(bind(&["x=one", "y=two"], &sections), ["a_r one", "b_s two"]);
    assert_eq!(
        bind(&["x=https,http", "y=two"], &sections),
        ["a_r https", "b_s two"]
    );
    assert_eq!(
        bind(&["x=one,other", "y=two"], &sections),
        ["a_r one,other", "b_s two"]
    );
    for gateways in [["x", "y"], ["x=https", "y"], ["x", "y=https"]] {
        let error = bound(&gateways, &sections)
            .map(|_| ())
            .err()
            .unwrap_or_default();
        assert!(
            error.contains("also has a listener with that name"),
            "{gateways:?}: {error}"
        );
    }

    // Namespaces distinguish Gateways with the same name.
    let namespaces = [
        ("a", "r", "{name: x}"),
        ("b", "s", "{name: x}"),
        ("c", "t", "{name: x, namespace: a}"),
    ];
    assert_eq!(
        bind(&["a/x=one", "b/x=two"], &namespaces),
        ["a_r one", "b_s two", "c_t one"]
    );
    assert_eq!(
        bind(&["a/x=one", "x=two"], &namespaces),
        ["a_r one", "b_s two", "c_t one"]
    );
    assert_eq!(bind(&["a/x=one"], &namespaces), ["a_r one", "c_t one"]);
    assert!(bound(&["x=one"], &namespaces).unwrap_err().contains(
        "matches both Gateway a/x and Gateway b/x; qualify each Gateway with its namespace"
    ));

    // A route has several parents, including one that is not a Gateway.
    let several = [(
        "a",
        "r",
        "{name: x}, {name: y}, {name: s, kind: Service, group: ''}",
    )];
    assert_eq!(bind(&["x=one", "y=two"], &several), ["a_r one,two"]);
    let (listeners, warnings) = bound(&["x", "y=two"], &several).unwrap();
    assert_eq!(listeners, ["a_r -"]);
    assert!(
        warnings
            .iter()
            .any(|text| text
                .contains("is served on all listeners, including those of other Gateways")),
        "{warnings:?}"
    );
}
