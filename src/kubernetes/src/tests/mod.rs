//! Tests of the whole controller, between a node and an API server in this process. They cover the
//! watches and the order of writes. The cases in `translation/tests` cover the contents.

pub(crate) mod api_server;
mod definitions;
pub(crate) mod node;

use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_testing::wait::until;
use serde_json::json;

use self::api_server::ApiServer;
use self::node::Leader;

const ROUTE: &str =
    "spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}";
const ACCEPTED: &str = "/status/parents/0/conditions/0/status";

/// Starts a node, and an API server with a Gateway, a route and its backend.
async fn start() -> (ApiServer, Leader) {
    let server = ApiServer::start().await;
    server.put(
        "gatewayclasses/ours",
        "spec: {controllerName: raftgate.internal/test}",
    );
    server.put(
        "gateways/edge",
        "spec: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}",
    );
    server.put("httproutes/app", ROUTE);
    // The Service that is needed is on the second page of its list.
    for name in ["a", "b", "web"] {
        server.put(&format!("services/{name}"), "spec: {ports: [{port: 80}]}");
    }
    put_pod(&server, "web", "192.0.2.1");
    (server, Leader::start().await)
}

fn put_pod(server: &ApiServer, service: &str, address: &str) {
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": [{"port": 8080}],
        "endpoints": [{"addresses": [address]}],
    });
    server.put(&format!("endpointslices/{service}"), &slice.to_string());
}

async fn is_accepted(server: &ApiServer, route: &str) {
    until(route, || server.get(route, ACCEPTED) == "True").await;
}

#[tokio::test]
async fn objects_become_resources_endpoints_and_status() {
    let (server, leader) = start().await;
    leader
        .put(Kind::Route, "own", json!({"hostnames": ["own.test"]}))
        .await;
    leader.follow(&server, "gateway: {}").await;
    is_accepted(&server, "httproutes/app").await;
    let route = || leader.get(Kind::Route, "k8s_shop_app");
    let planned = route();
    assert_eq!(planned["listeners"], json!(["k8s_shop_edge_http"]));
    let has_endpoint = |host| format!("{:?}", leader.node.state().endpoints()).contains(host);
    assert!(has_endpoint("192.0.2.1"), "endpoints come before routes");
    until("no problems", || leader.problems().as_deref() == Some("")).await;

    put_pod(&server, "web", "192.0.2.2");
    until("the pod is replaced", || {
        has_endpoint("192.0.2.2") && !has_endpoint("192.0.2.1")
    })
    .await;
    let mut edited = planned.clone();
    edited["hostnames"] = json!(["edited.test"]);
    leader.put(Kind::Route, "k8s_shop_app", edited).await;
    until("the edit is undone", || route() == planned).await;

    // A policy is an input although it is no object.
    let filter =
        "{type: ExtensionRef, extensionRef: {group: raftgate.internal, kind: Policy, name: login}}";
    server.put(
        "httproutes/app",
        &format!("spec: {{rules: [{{filters: [{filter}]}}]}}"),
    );
    let policy = || route()["rules"][0]["filters"][0]["policy"]["name"].clone();
    until("the policy is missing", || {
        policy() == "k8s_shop_app_unresolved_login"
    })
    .await;
    let spec = json!({"authentication": {"apiKey": {}}, "offeredTo": ["shop"]});
    leader.put(Kind::Policy, "login", spec).await;
    until("the policy is found", || policy() == "login").await;

    server.put("tcproutes/old", ROUTE);
    until("an older API version is read", || {
        server.get("tcproutes/old", ACCEPTED) == "False"
    })
    .await;
    server.delete("httproutes/app");
    until("the route is deleted", || route().is_null()).await;
    assert!(leader.get(Kind::Service, "k8s_shop_web_80").is_null());
    assert!(!leader.get(Kind::Route, "own").is_null());
    server.delete("gatewayclasses/ours");
    leader
        .reports("no GatewayClass has the `controllerName` raftgate.internal/test")
        .await;
}

#[tokio::test]
async fn policies_and_consumers_become_ready_and_survive_a_new_controller_unchanged() {
    let (server, leader) = start().await;
    let secret = "{metadata: {labels: {raftgate.internal/secret: 'true'}}, data: {ada: \
                  ZW5naW5lLXJvb20tMTg0Mw==}}";
    server.put("secrets/keys", secret);
    let password = "{username: ada, password: {secretKeyRef: {name: keys, key: ada}}}";
    server.put(
        "consumers/ada",
        &format!("spec: {{passwords: [{password}]}}"),
    );
    let policy = "spec: {targetRefs: [{kind: HTTPRoute, name: app}], script: {source: 'function \
                  envoy_on_request(h) end'}}";
    server.put("requestpolicies/lua", policy);
    let fields = "gateway: {}, policies: {grants: [{namespaces: [shop], use: [Scripts]}]}";
    leader.follow(&server, &format!("{{{fields}}}")).await;
    let are_ready = || async {
        for key in ["consumers/ada", "requestpolicies/lua"] {
            until(key, || {
                server.get(key, "/status/conditions/0/status") == "True"
            })
            .await;
        }
    };
    are_ready().await;
    assert_eq!(
        leader.get(Kind::Route, "k8s_shop_app")["policies"],
        json!(["k8s_shop_lua"])
    );
    let versions = || {
        let state = leader.node.state();
        let keys = [
            (Kind::Consumer, "k8s_shop_ada"),
            (Kind::Policy, "k8s_shop_lua"),
        ];
        keys.map(|(kind, name)| {
            state
                .get(&ResourceKey::new(kind, Name::new(name).unwrap()))
                .cloned()
        })
    };
    let before = versions();

    leader
        .follow(
            &server,
            &format!("{{{fields}, ignoreFields: [Gateway.spec.later]}}"),
        )
        .await;
    server.put(
        "httproutes/later",
        "spec: {parentRefs: [{name: edge}], later: 1}",
    );
    server.put("gateways/edge", "spec: {later: 1}");
    until("the new controller runs", || {
        !server.get("httproutes/later", ACCEPTED).is_null()
    })
    .await;
    for key in ["consumers/ada", "requestpolicies/lua"] {
        server.put(key, "status: null");
    }
    are_ready().await;
    assert_eq!(versions(), before);
}

#[tokio::test]
async fn a_policy_with_an_opening_becomes_ready_and_gets_an_event() {
    let (server, leader) = start().await;
    server.put(
        "requestpolicies/auth",
        "spec: {targetRefs: [{kind: HTTPRoute, name: app}], externalAuth: {backendRef: {name: 'a:80'}}}",
    );
    leader.follow(&server, "{gateway: {}, policies: {}}").await;
    let ready = |field| {
        server.get(
            "requestpolicies/auth",
            &format!("/status/conditions/0/{field}"),
        )
    };
    until("it is ready", || ready("status") == "True").await;
    assert!(ready("message").to_string().contains("auth-without-path"));
    let has_event = || {
        let contents = server.contents.borrow();
        contents
            .objects
            .values()
            .any(|object| object["reason"] == "Opening")
    };
    until("it has an Event", has_event).await;
}

#[tokio::test]
async fn the_history_names_policies_that_change_break_or_go() {
    let (server, leader) = start().await;
    leader.follow(&server, "{gateway: {}, policies: {}}").await;
    is_accepted(&server, "httproutes/app").await;
    let records = async |expected: &str| {
        until(expected, || leader.last_message().contains(expected)).await;
    };
    let target = "targetRefs: [{kind: Service, name: web}]";
    server.put(
        "backendpolicies/tuned",
        &format!("{{metadata: {{generation: 1}}, spec: {{{target}, connectTimeout: 1s}}}}"),
    );
    records("BackendPolicy shop/tuned (generation 1)").await;
    server.delete("backendpolicies/tuned");
    records("BackendPolicy shop/tuned (generation 1) removed").await;
    server.put(
        "requestpolicies/closed",
        "{metadata: {generation: 1}, spec: {respond: {body: a}}}",
    );
    records("RequestPolicy shop/closed (generation 1)").await;
    server.put(
        "requestpolicies/closed",
        "{metadata: {generation: 2}, spec: {acess: 1}}",
    );
    records("RequestPolicy shop/closed (generation 2) invalid").await;
}

#[tokio::test]
async fn a_gateway_gets_a_service_and_waits_for_its_pods() {
    let (server, leader) = start().await;
    put_pod(&server, "proxies", "192.0.2.9");
    leader
        .follow(&server, "gateway: {pods: shop/proxies}")
        .await;
    let copy = || {
        server.get(
            "endpointslices/edge-raftgate-ipv4",
            "/endpoints/0/addresses/0",
        )
    };
    until("the pods are copied", || copy() == "192.0.2.9").await;
    assert!(
        leader
            .node
            .state()
            .status()
            .get("kubernetes/k8s/ports")
            .is_some()
    );
    assert_ne!(
        server.get("httproutes/app", ACCEPTED),
        "True",
        "the pod is no member"
    );

    put_pod(&server, "proxies", "127.0.0.1");
    is_accepted(&server, "httproutes/app").await;
    until("the new pod is copied", || copy() == "127.0.0.1").await;
    let programmed = || server.get("gateways/edge", "/status/conditions/1/reason");
    until("there is no address", || {
        programmed() == "AddressNotAssigned"
    })
    .await;
    server.put(
        "services/edge-raftgate",
        "status: {loadBalancer: {ingress: [{ip: 192.0.2.7}]}}",
    );
    until("there is an address", || programmed() == "Programmed").await;
    server.put(
        "gateways/edge",
        "spec: {listeners: [{name: busy, port: 81, protocol: HTTP}]}",
    );
    until("the port is in use", || programmed() == "NoResources").await;

    // The assignment of ports outlives the controller.
    leader
        .follow(
            &server,
            "gateway: {pods: shop/proxies, proxyProtocol: true}",
        )
        .await;
    let listener = || leader.get(Kind::Listener, "k8s_shop_edge_busy");
    until("the controller restarts", || {
        listener()["proxyProtocol"] == true
    })
    .await;
    assert_eq!(listener()["bindPort"], 10001);
    server.delete("gateways/edge");
    until("the Service is deleted", || {
        server.get("services/edge-raftgate", "").is_null()
    })
    .await;
}

#[tokio::test]
async fn failures_of_the_api_server_are_reported_and_remove_nothing() {
    let (server, leader) = start().await;
    leader.follow(&server, "gateway: {}").await;
    is_accepted(&server, "httproutes/app").await;
    let route = || leader.get(Kind::Route, "k8s_shop_app");
    let planned = route();

    // The end of a watch's history is no failure, and causes a new list.
    server.break_watches("httproutes", 410);
    server.put("httproutes/listed", "spec: {parentRefs: [{name: edge}]}");
    is_accepted(&server, "httproutes/listed").await;
    assert_eq!(leader.errors(), 0);

    server.fail(Some("/httproutes"));
    server.break_watches("httproutes", 503);
    leader
        .reports("HTTPRoute: the API server responded with 500 Internal Server Error: out of order")
        .await;
    assert!(leader.errors() > 0);
    server.fail(Some("/openapi"));
    server.put(
        "httproutes/app",
        "spec: {scope: None, hostnames: [shop.test]}",
    );
    leader
        .reports("the defaults of unknown fields cannot be read")
        .await;
    assert_eq!(route(), planned);
    server.fail(Some("/status"));
    until("the default is accepted", || route() != planned).await;
    assert_eq!(route()["rules"], planned["rules"]);
    server.put(
        "httproutes/other",
        "spec: {scope: All, parentRefs: [{name: edge}]}",
    );
    leader
        .reports("HTTPRoute shop/other has a rule that is not served")
        .await;
    leader.reports("cannot write ").await;
}

#[tokio::test]
async fn an_overloaded_api_server_gets_no_further_list() {
    let (server, leader) = start().await;
    leader.follow(&server, "gateway: {}").await;
    is_accepted(&server, "httproutes/app").await;
    let watches = server.count("httproutes?watch");
    server.refuse(Some(("httproutes?", 429)));
    server.break_watches("httproutes", 429);
    leader
        .reports("HTTPRoute: the API server is overloaded, and requests a pause of 1 s")
        .await;
    until("the watch is tried again", || {
        server.count("httproutes?watch") > watches
    })
    .await;
    server.put("httproutes/later", ROUTE);
    server.mend_watches();
    server.refuse(None);
    is_accepted(&server, "httproutes/later").await;
    until("no problems", || leader.problems().as_deref() == Some("")).await;
    assert_eq!(server.count("httproutes?limit"), 1);
}

#[tokio::test]
async fn a_list_whose_pages_expire_is_read_whole_or_reported() {
    let (server, leader) = start().await;
    server.refuse(Some(("services?limit", 410)));
    leader.follow(&server, "gateway: {}").await;
    leader
        .reports("cannot read the kind Service: the API server responded with 410")
        .await;
    server.refuse(Some(("continue=2", 410)));
    is_accepted(&server, "httproutes/app").await;
    assert!(!leader.get(Kind::Service, "k8s_shop_web_80").is_null());
}

#[tokio::test]
async fn only_deletions_wait_after_a_loss_of_most_objects() {
    let (server, leader) = start().await;
    leader
        .follow(&server, "gateway: {pods: shop/proxies}")
        .await;
    put_pod(&server, "proxies", "127.0.0.1");
    is_accepted(&server, "httproutes/app").await;
    let restart_after = async |change: &dyn Fn()| {
        leader
            .follow(&server, "{gateway: {pods: shop/proxies}, paused: true}")
            .await;
        leader.reports("it is paused").await;
        change();
        leader
            .follow(&server, "gateway: {pods: shop/proxies}")
            .await;
    };
    let exists = |route| !leader.get(Kind::Route, route).is_null();

    // A route that has a successor is not lost.
    restart_after(&|| {
        server.delete("httproutes/app");
        server.put("httproutes/next", ROUTE);
    })
    .await;
    is_accepted(&server, "httproutes/next").await;
    assert!(!exists("k8s_shop_app"));

    // A route keeps its lost backend, while a new one is written.
    let planned = leader.get(Kind::Route, "k8s_shop_next");
    restart_after(&|| {
        server.delete("services/web");
        server.put(
            "httproutes/other",
            "spec: {parentRefs: [{name: edge}], hostnames: [other.test]}",
        );
    })
    .await;
    is_accepted(&server, "httproutes/other").await;
    leader
        .reports(r#"deletions wait for a minute, such as that of Service "k8s_shop_web_80""#)
        .await;
    assert_eq!(leader.get(Kind::Route, "k8s_shop_next"), planned);

    // A lost Gateway keeps its load balancer.
    restart_after(&|| {
        server.delete("gateways/edge");
        server.put(
            "gateways/second",
            "spec: {gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]}",
        );
    })
    .await;
    until("the new Gateway is served", || {
        server.get("gateways/second", "/status/conditions/0/status") == "True"
    })
    .await;
    assert!(exists("k8s_shop_next") && !server.get("services/edge-raftgate", "").is_null());
}

#[tokio::test]
async fn nothing_is_deleted_during_a_pause_or_after_a_loss_of_most_objects() {
    let (server, leader) = start().await;
    leader.follow(&server, "gateway: {}").await;
    is_accepted(&server, "httproutes/app").await;
    leader.follow(&server, "{gateway: {}, paused: true}").await;
    leader.reports("it is paused").await;
    server.delete("httproutes/app");
    leader.follow(&server, "gateway: {}").await;
    leader.reports("lacks the objects of most resources").await;
    assert!(!leader.get(Kind::Route, "k8s_shop_app").is_null());

    server.put("httproutes/app", ROUTE);
    is_accepted(&server, "httproutes/app").await;
    until("no problems", || leader.problems().as_deref() == Some("")).await;
}

#[tokio::test]
async fn the_loss_of_most_listeners_is_held_although_other_resources_stay() {
    let (server, leader) = start().await;
    let listeners = "[{name: a, port: 81, protocol: HTTP}, {name: b, port: 82, protocol: HTTP}]";
    server.put(
        "gateways/lost",
        &format!("spec: {{gatewayClassName: ours, listeners: {listeners}}}"),
    );
    leader
        .follow(&server, "{gateway: {}, ingress: {httpPort: 8080}}")
        .await;
    is_accepted(&server, "httproutes/app").await;
    leader.follow(&server, "{gateway: {}, paused: true}").await;
    leader.reports("it is paused").await;
    server.delete("gateways/lost");
    // The two listeners for Ingresses stay, but do not count.
    leader
        .follow(&server, "{gateway: {}, ingress: {httpPort: 8080}}")
        .await;
    leader.reports("lacks the objects of most resources").await;
}

#[tokio::test]
async fn an_ingress_gets_its_address_and_its_event() {
    let (server, leader) = start().await;
    server.put(
        "ingresses/app",
        "spec: {ingressClassName: raftgate, defaultBackend: {service: {name: web, port: {number: \
         80}}}}",
    );
    put_pod(&server, "a", "127.0.0.1");
    leader
        .follow(&server, "ingress: {status: Always, service: shop/a}")
        .await;
    until("it is served", || {
        !leader.get(Kind::Route, "k8s_shop_app_ingress").is_null()
    })
    .await;
    assert!(leader.get(Kind::Route, "k8s_shop_app").is_null());
    until("no problems", || leader.problems().as_deref() == Some("")).await;
    // A write that has failed is repeated.
    server.fail(Some("/status"));
    server.put("services/a", "spec: {clusterIPs: [192.0.2.7]}");
    leader.reports("cannot write Ingress shop/app").await;
    server.fail(None);
    let address = || server.get("ingresses/app", "/status/loadBalancer/ingress/0/ip");
    until("it has the address", || address() == "192.0.2.7").await;

    server.put(
        "ingresses/app",
        "metadata: {annotations: {nginx.ingress.kubernetes.io/auth-type: digest}}",
    );
    leader
        .reports("Ingress shop/app is refused (1 in all): `auth-type`")
        .await;
    let has_event = || {
        server
            .contents
            .borrow()
            .objects
            .values()
            .any(|object| object["reason"] == "Refused")
    };
    until("it has an Event", has_event).await;
}
