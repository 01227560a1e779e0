//! Tests the reports about the openings of generated resources.

use raftgate_model::docker::OWNER_KIND;
use raftgate_model::limits::{FEATURE_LEVEL_MAX, LEVEL_OF_0_8};

use super::certificates::raise;
use super::*;

#[tokio::test]
async fn the_openings_of_labels_are_listed_with_their_discovery() {
    let api = Api::with_keys(&[1]);
    // Below this level, the API stores openings, as the leader does for labels.
    raise(&api, LEVEL_OF_0_8 - 1);
    let generated = |name: &str, mut spec: Value| {
        spec["managedBy"] =
            json!({"discovery": "docker", "kind": OWNER_KIND, "namespace": "shop", "name": name});
        spec
    };
    let members = api.get("/v1/cluster").await.body;
    let own = json!({"endpoints": [{"address": members["members"][0]["adminAddress"]}]});
    let mut users = route("/users/:id", "docker_web");
    users["policies"] = json!(["staff"]);
    let mut admin = route("/admin", "docker_web");
    admin["policies"] = json!(["staff"]);
    let mut site = route("/", "docker_web");
    site["hostnames"] = json!(["shop.test"]);
    let audience = json!({"authentication": {"jwt": [{"issuer": "https://127.0.0.1:1"}]}});
    for (path, spec) in [
        ("policies/staff", json!({"authentication": {"apiKey": {}}})),
        ("policies/unrelated", audience),
        ("services/docker_web", generated("web", service(1))),
        ("services/docker_own", generated("own", own)),
        ("routes/docker_users", generated("web", users)),
        ("routes/admin", admin),
        ("routes/docker_site", generated("web", site)),
        ("discoveries/docker", json!({"type": "Docker"})),
    ] {
        let path = format!("/v1/{path}?allowGuardLoss=true");
        let response = api.put(&path, &spec).await;
        assert_eq!(response.status, 201, "{response:?}");
    }
    raise(&api, FEATURE_LEVEL_MAX);

    let status = api.get("/v1/status").await.body["findings"].to_string();
    let registries = api.get("/v1/registries").await.body;
    let problems = registries["registries"][0]["problems"].to_string();
    for part in [
        "rule 0 of Docker service shop/web takes it",
        "end `raftgate.path` before the pattern",
        "Docker service shop/own: ",
    ] {
        assert!(problems.contains(part), "{part}: {problems}");
    }
    for part in ["docker_", "unrelated"] {
        assert!(!problems.contains(part), "{part}: {problems}");
    }
    assert!(status.contains("generated-own-port"), "{status}");
    for part in ["bypasses", "intended: [own-port]"] {
        assert!(
            !problems.contains(part) && !status.contains(part),
            "{part}: {status}"
        );
    }
}

#[test]
fn objects_for_kubernetes_are_not_advised_a_field_that_routes_lack() {
    let source =
        json!({"discovery": "k8s", "kind": "RequestPolicy", "namespace": "shop", "name": "staff"});
    let policy = json!({"authentication": {"apiKey": {}}, "managedBy": source});
    let mut admin = route("/admin", "app");
    admin["policies"] = json!(["staff"]);
    let mut images = route("/", "app");
    images["rules"][0]["matches"][0]["path"] =
        json!({"type": "RegularExpression", "value": ".*png"});
    let resources = [
        ("Policy", "staff", policy),
        ("Service", "app", service(1)),
        ("Route", "admin", admin),
        ("Route", "images", images),
    ];
    let mut resources = resources
        .into_iter()
        .map(|(kind, name, spec)| json!({"kind": kind, "name": name, "spec": spec}));
    let errors = format!("{:?}", crate::check_resources(&mut resources).unwrap_err());
    assert!(
        errors.contains("generated-hole") && !errors.contains("bypasses"),
        "{errors}"
    );
}
