//! Tests Docker with engines that replay a recorded container. `tests/scenarios/packages` has the real engine.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::response::IntoResponse as _;
use axum::routing::get;
use http::{Method, StatusCode, Uri};
use itertools::Itertools as _;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{Backend, Cluster, eventually, route};
use crate::requests::shows;

#[derive(Default)]
struct Listing {
    containers: Option<Vec<Value>>,
    calls: usize,
}

struct Engine {
    listing: Arc<Mutex<Listing>>,
    _server: Backend,
}

impl Engine {
    /// Gives a node an engine behind a proxy that forbids events. Its version changes with each list.
    async fn of(cluster: &Cluster, index: usize) -> Engine {
        let listing = Arc::<Mutex<Listing>>::default();
        let shared = Arc::clone(&listing);
        let respond = async move |uri: Uri| {
            let mut listing = shared.lock().unwrap();
            let version = format!("1.{}", 45 + listing.calls);
            match listing
                .containers
                .as_ref()
                .filter(|_| uri.path() == format!("/v{version}/containers/json"))
            {
                None if uri == "/_ping" => ([("api-version", version)], "OK").into_response(),
                None => StatusCode::FORBIDDEN.into_response(),
                Some(containers) => {
                    let body = serde_json::to_string(containers).unwrap();
                    listing.calls += 1;
                    body.into_response()
                }
            }
        };
        let server =
            Backend::serve("127.0.0.1:0", Router::new().route("/{*path}", get(respond))).await;
        let file = cluster.nodes[index].config_file();
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(
            file,
            format!("docker.socket = \"http://{}\"\n{text}", server.address),
        )
        .unwrap();
        cluster.nodes[index].signal(Signal::HUP);
        Engine {
            listing,
            _server: server,
        }
    }

    fn list(&self, containers: &[&Value]) {
        self.listing.lock().unwrap().containers =
            Some(containers.iter().copied().cloned().collect());
    }

    fn fail(&self) {
        self.listing.lock().unwrap().containers = None;
    }

    /// Waits until the node has read the list several more times.
    async fn is_read(&self) {
        let calls = || self.listing.lock().unwrap().calls;
        let goal = calls() + 3;
        eventually("further lists", || async {
            (calls() >= goal).then_some(())
        })
        .await;
    }
}

/// Returns a container of the service `shop` at `address`, which claims shop.example.com.
fn container(project: &str, address: &str, labels: Value) -> Value {
    let mut entry: Value =
        serde_json::from_str(include_str!("../fixtures/docker-container.json")).unwrap();
    let address: std::net::SocketAddr = address.parse().unwrap();
    entry["Id"] = format!("{:016x}", fastrand::u64(..)).into();
    entry["Names"] = json!([format!("/{project}-shop-1")]);
    entry["Labels"]["com.docker.compose.project"] = project.into();
    entry["Labels"]
        .as_object_mut()
        .unwrap()
        .extend(labels.as_object().unwrap().clone());
    entry["Ports"] = json!([{"IP": "0.0.0.0", "PrivatePort": address.port(),
        "PublicPort": address.port(), "Type": "tcp"}]);
    entry["NetworkSettings"]["Networks"]["site_default"]["IPAddress"] = json!(address.ip());
    entry
}

/// Returns the body of a success, or else the status.
async fn page(cluster: &Cluster, index: usize, name: &str) -> String {
    let request = cluster
        .client
        .get(cluster.nodes[index].proxy("/"))
        .header("host", format!("{name}.example.com"));
    let response = request.send().await.unwrap();
    if response.status().is_success() {
        response.text().await.unwrap()
    } else {
        response.status().as_str().to_owned()
    }
}

async fn becomes(cluster: &Cluster, index: usize, name: &str, expected: &str) {
    eventually(expected, || async {
        let found = page(cluster, index, name).await;
        assert_ne!(found, "stranger");
        (found == expected).then_some(())
    })
    .await;
}

/// Returns the paths and the specs of a policy and the Discovery.
fn resources() -> [(&'static str, Value); 2] {
    [
        (
            "/v1/policies/staff",
            json!({"authentication": {"apiKey": {}}}),
        ),
        (
            "/v1/discoveries/docker",
            json!({"type": "Docker", "hostnames": ["*.example.com"], "allowedPolicies": ["staff", "gone"]}),
        ),
    ]
}

/// Starts a node that serves the returned container.
async fn shop() -> (Cluster, Engine, Backend, Value) {
    let cluster = Cluster::start_single("").await;
    let engine = Engine::of(&cluster, 0).await;
    let backend = Backend::start("shop").await;
    let shop = container("site", &backend.address, json!({}));
    engine.list(&[&shop]);
    for (path, spec) in resources() {
        // An idempotency key would start a clock whose ticks add to the log.
        let request = cluster.client.put(cluster.nodes[0].admin(path)).json(&spec);
        request.send().await.unwrap().error_for_status().unwrap();
    }
    becomes(&cluster, 0, "shop", "shop").await;
    (cluster, engine, backend, shop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_label_fails_closed_and_a_removed_guard_is_a_loss() {
    let (cluster, engine, backend, open) = shop().await;
    for (labels, fix) in [
        (json!({"raftgate.polices": "staff"}), "did you mean"),
        (
            json!({"raftgate.host": "shop.example.com/"}),
            "names such as",
        ),
        (json!({"raftgate.host": "shop.exmaple.com"}), "`hostnames`"),
        (json!({"raftgate.policies": "gone"}), "does not exist"),
        (json!({"raftgate.policies": "other"}), "allowedPolicies"),
    ] {
        engine.list(&[&container("site", &backend.address, labels)]);
        shows(
            &cluster,
            0,
            "status",
            &["container site-shop-1 on node 1", fix],
        )
        .await;
        becomes(&cluster, 0, "shop", "500").await;
    }
    shows(
        &cluster,
        0,
        "requests",
        &["the faults of Docker service site/site-shop"],
    )
    .await;
    engine.list(&[
        &open,
        &container(
            "site",
            &backend.address,
            json!({"raftgate.policies": "staff"}),
        ),
    ]);
    becomes(&cluster, 0, "shop", "401").await;
    shows(&cluster, 0, "status -o json", &["container-exposed"]).await;
    engine.list(&[&open]);
    shows(&cluster, 0, "status -o json", &["guard-was-lost"]).await;
    shows(&cluster, 0, "lint --open", &["docker_shop.example.com"]).await;
    shows(
        &cluster,
        0,
        "explain shop.example.com/",
        &["site/site-shop"],
    )
    .await;
    cluster
        .put(
            0,
            "/v1/acmeissuers/ca",
            &json!({"server": "https://127.0.0.1:1/dir", "agreeToTerms": true, "routes": {}}),
        )
        .await;
    shows(&cluster, 0, "get certificates", &["ca:shop.example.com"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_while_a_container_is_recreated() {
    let (cluster, engine, old, _) = shop().await;
    let waiting = |address: &str| container("site", address, json!({"raftgate.wait": "1m"}));
    engine.list(&[&waiting(&old.address)]);
    shows(
        &cluster,
        0,
        "get service docker_site-shop -o json",
        &["waitForEndpoint"],
    )
    .await;
    cluster
        .put(0, "/v1/services/barrier?wait=live", &json!({}))
        .await;
    let new = Backend::start("new").await;
    let await_waiting = async |count: u64| {
        eventually("the requests wait", || async {
            (cluster
                .get(0, "/v1/services/docker_site-shop/endpoints")
                .await?["waiting"]
                == count)
                .then_some(())
        })
        .await;
    };
    // The process ends before the engine reports that.
    drop(old);
    let recreate = async {
        await_waiting(1).await;
        engine.list(&[]);
        engine.is_read().await;
        let start = async {
            await_waiting(2).await;
            engine.list(&[&waiting(&new.address)]);
        };
        tokio::join!(page(&cluster, 0, "shop"), start).0
    };
    let (first, second) = tokio::join!(page(&cluster, 0, "shop"), recreate);
    assert_eq!([first, second], ["new"; 2]);
    engine.list(&[&container(
        "site",
        &new.address,
        json!({"raftgate.wait": "30"}),
    )]);
    shows(&cluster, 0, "status", &["raftgate.wait needs a duration"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_claim_changes_nothing_and_a_stored_route_wins() {
    let (cluster, engine, backend, shop) = shop().await;
    let stranger = Backend::start("stranger").await;
    cluster
        .put(0, "/v1/services/rest", &stranger.service())
        .await;
    cluster.put(0, "/v1/routes/rest", &route("/", "rest")).await;
    let mut of_host = container(
        "a",
        &stranger.address,
        json!({"raftgate.host": "shop.example.com, bank.test"}),
    );
    of_host["Created"] = 1.into();
    let of_service = container(
        "b",
        &stranger.address,
        json!({"raftgate.service": "site-shop"}),
    );
    let one_off = container(
        "site",
        &stranger.address,
        json!({"com.docker.compose.oneoff": "True"}),
    );
    let mut foreign = container("old", &backend.address, json!({"traefik.enable": "true"}));
    foreign["Labels"]
        .as_object_mut()
        .unwrap()
        .remove("raftgate.host");
    engine.list(&[&shop, &of_host, &of_service, &one_off, &foreign]);
    shows(
        &cluster,
        0,
        "get discovery",
        &[
            "shop.example.com/ belongs to",
            "site-shop belongs to",
            "bank.test is not allowed",
            "no route: old-shop-1",
        ],
    )
    .await;
    shows(
        &cluster,
        0,
        "delete route docker_shop.example.com --yes",
        &["is derived from"],
    )
    .await;
    engine.list(&[&of_host, &of_service, &one_off, &foreign]);
    becomes(&cluster, 0, "shop", "503").await;

    cluster
        .put(0, "/v1/services/old-shop", &json!({"discovery": "docker"}))
        .await;
    shows(
        &cluster,
        0,
        "route set own --host shop.example.com --to old-shop",
        &["host-of-containers"],
    )
    .await;
    becomes(&cluster, 0, "shop", "shop").await;
    shows(&cluster, 0, "status", &["names shop.example.com, and wins"]).await;
    cluster
        .put(
            0,
            "/v1/discoveries/docker",
            &json!({"type": "Docker", "forgetAfter": "0s"}),
        )
        .await;
    shows(
        &cluster,
        0,
        "get service docker_site-shop -o json",
        &["\"namespace\": \"b\""],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_engine_keeps_only_the_addresses_that_cannot_have_changed() {
    let (mut cluster, engine, _backend, shop) = shop().await;
    engine.list(&[
        &shop,
        &container(
            "dead",
            "127.0.0.1:1",
            json!({"raftgate.host": "dead.example.com"}),
        ),
    ]);
    becomes(&cluster, 0, "dead", "502").await;
    engine.fail();
    shows(
        &cluster,
        0,
        "status",
        &["cannot read its Docker engine", "403"],
    )
    .await;
    becomes(&cluster, 0, "dead", "503").await;
    assert_eq!(page(&cluster, 0, "shop").await, "shop");
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    assert_eq!(page(&cluster, 0, "shop").await, "503");
    engine.list(&[&shop]);
    becomes(&cluster, 0, "shop", "shop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_discovery_takes_over_and_a_wrong_path_refuses() {
    let (cluster, engine, backend, shop) = shop().await;
    let admin = container(
        "site",
        &backend.address,
        json!({"raftgate.service": "admin", "raftgate.path": "/admin/*"}),
    );
    engine.list(&[&shop, &admin]);
    shows(
        &cluster,
        0,
        "explain shop.example.com/admin/x",
        &["site/admin", "500"],
    )
    .await;
    cluster
        .put(
            0,
            "/v1/discoveries/new",
            &json!({"type": "Docker", "hostnames": ["*.example.com"]}),
        )
        .await;
    shows(&cluster, 0, "status", &["only one Discovery"]).await;
    cluster
        .call(0, Method::DELETE, "/v1/discoveries/docker", &json!({}))
        .await
        .unwrap();
    shows(
        &cluster,
        0,
        "explain shop.example.com/",
        &["handled by route new_shop"],
    )
    .await;
    becomes(&cluster, 0, "shop", "shop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_containers_cause_no_write() {
    let (cluster, engine, backend, _) = shop().await;
    // Even the smaller number needs several writes.
    let count = 250 + raftgate_testing::cases(750);
    let mut all = Vec::from_iter((1_000 - count..1_000).map(|number| {
        container(
            &format!("p{number}"),
            &backend.address,
            json!({"raftgate.host": format!("p{number}.example.com")}),
        )
    }));
    engine.list(&Vec::from_iter(&all));
    becomes(&cluster, 0, "p999", "shop").await;
    let index = async || {
        engine.is_read().await;
        let metrics = cluster
            .client
            .get(cluster.nodes[0].admin("/metrics"))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        metrics
            .lines()
            .find(|line| line.starts_with("raftgate_raft_applied_index"))
            .unwrap()
            .to_owned()
    };
    let before = index().await;
    all.iter_mut()
        .for_each(|entry| entry["Status"] = "Up 2 hours".into());
    engine.list(&Vec::from_iter(all.iter().rev()));
    assert_eq!(index().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_every_machine_until_that_is_lost() {
    const NAMES: [&str; 3] = ["a", "b", "c"];
    let mut cluster = Cluster::start().await;
    let mut machines = Vec::new();
    for (index, name) in NAMES.into_iter().enumerate() {
        let engine = Engine::of(&cluster, index).await;
        let backend = Backend::start_at(&format!("{}:0", cluster.host(index + 1)), name).await;
        let mut entry = container(
            name,
            &backend.address,
            json!({"raftgate.host": format!("{name}.example.com")}),
        );
        // Only the published port works.
        entry["Ports"][0]["PrivatePort"] = 1.into();
        engine.list(&[&entry]);
        machines.push((engine, backend));
    }
    for (path, spec) in resources() {
        cluster.put(0, path, &spec).await;
    }
    for index in 0..3 {
        for name in NAMES {
            becomes(&cluster, index, name, name).await;
        }
    }
    let lost = cluster.leader(0).await;
    let others = [(lost + 1) % 3, (lost + 2) % 3];
    cluster.nodes[lost].kill();
    eventually("the end of the lease", || async {
        for index in others {
            assert_eq!(page(&cluster, others[0], NAMES[index]).await, NAMES[index]);
        }
        (page(&cluster, others[0], NAMES[lost]).await == "503").then_some(())
    })
    .await;
    cluster.nodes[lost].start();
    cluster.wait_ready(lost).await;
    becomes(&cluster, others[1], NAMES[lost], NAMES[lost]).await;

    // Without a quorum, a node still notices that another container has taken an address.
    others.iter().for_each(|index| cluster.nodes[*index].kill());
    let (engine, backend) = &machines[lost];
    engine.list(&[&container("other", &backend.address, json!({}))]);

    becomes(&cluster, lost, NAMES[lost], "503").await;
    others
        .iter()
        .for_each(|index| cluster.nodes[*index].start());
    becomes(&cluster, lost, "shop", NAMES[lost]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_for_an_unlabelled_container_serves_once_it_is_live() {
    let (cluster, engine, _backend, shop) = shop().await;
    let backend = Backend::start("plain").await;
    let mut plain = container("plain", &backend.address, json!({}));
    plain["Labels"] = json!({});
    engine.list(&[&shop, &plain]);
    engine.is_read().await;
    let operations = json!([
        {"op": "put", "kind": "Service", "name": "plain-shop-1", "spec": {"discovery": "docker"}},
        {"op": "put", "kind": "Route", "name": "own", "spec": route("/", "plain-shop-1")},
    ]);
    cluster
        .call(
            0,
            Method::POST,
            "/v1/transactions?wait=live",
            &json!({"operations": operations}),
        )
        .await
        .unwrap();
    assert_eq!(page(&cluster, 0, "own").await, "plain");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: reports 10,001 containers"]
async fn containers_beyond_the_limit_of_a_service_are_reported() {
    let (cluster, engine, _backend, shop) = shop().await;
    let all = Vec::from_iter((0..=10_000).map(|number| {
        let address = std::net::Ipv4Addr::from(0x7f09_0001 + number);
        json!({"Id": number.to_string(), "Names": ["/many"], "State": "running",
            "NetworkSettings": {"Networks": {"a": {"IPAddress": address}}}})
    }));
    cluster
        .put(
            0,
            "/v1/services/many",
            &json!({"discovery": {"source": "docker", "port": 1}}),
        )
        .await;
    engine.list(&Vec::from_iter(all.iter().chain([&shop])));
    shows(
        &cluster,
        0,
        "get discovery",
        &["its changes are not applied"],
    )
    .await;
    engine.list(&[]);
    becomes(&cluster, 0, "shop", "503").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_container_is_not_blamed_on_the_revision_that_has_added_it() {
    let (cluster, engine, _backend, _) = shop().await;
    for _ in 0..3 {
        assert_eq!(page(&cluster, 0, "shop").await, "shop");
    }
    engine.list(&[]);
    let status = eventually("a cause", || async {
        for _ in 0..10 {
            page(&cluster, 0, "shop").await;
        }
        Some(cluster.command(0, "status -o json").await.1)
            .filter(|text| text.contains("Began after"))
    })
    .await;
    assert!(!status.contains("Began after revision"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_reaches_only_the_containers_that_name_it() {
    let (cluster, engine, _backend, shop) = shop().await;
    let stranger = Backend::start("blog").await;
    let blog = container(
        "site",
        &stranger.address,
        json!({"raftgate.host": "blog.example.com"}),
    );
    engine.list(&[&shop, &blog]);
    eventually("the blog", || async {
        assert_eq!(page(&cluster, 0, "shop").await, "shop");
        (page(&cluster, 0, "blog").await == "blog").then_some(())
    })
    .await;
    for name in ["shop", "blog"].repeat(3).into_iter().sorted() {
        assert_eq!(page(&cluster, 0, name).await, name);
    }
    // The route of a stopped container stays, with its guards.
    engine.list(&[&shop]);
    becomes(&cluster, 0, "blog", "503").await;
    assert_eq!(page(&cluster, 0, "shop").await, "shop");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_gets_no_requests_is_reported_and_the_others_serve() {
    let (cluster, engine, _backend, shop) = shop().await;
    let stranger = Backend::start("stranger").await;
    let replica = |labels| container("site", &stranger.address, labels);
    let mut unhealthy = replica(json!({}));
    unhealthy["Status"] = "Up 1 minute (unhealthy)".into();
    let mut without_host = replica(json!({"raftgate.service": "other"}));
    without_host["Labels"]
        .as_object_mut()
        .unwrap()
        .remove("raftgate.host");
    let hook = replica(json!({"com.docker.compose.hook": "pre_start"}));
    let detached = replica(json!({"raftgate.network": "web"}));
    engine.list(&[&shop, &detached, &unhealthy, &without_host, &hook]);
    let findings = [
        "not in the network",
        "containers are not ready",
        "No route leads to some containers",
    ];
    shows(&cluster, 0, "status", &findings).await;
    for _ in 0..4 {
        assert_eq!(page(&cluster, 0, "shop").await, "shop");
    }
    engine.list(&[&detached]);
    becomes(&cluster, 0, "shop", "500").await;
}
