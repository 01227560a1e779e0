//! Tests trials on real nodes, under traffic and faults.

mod held;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::routing::get;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::{Backend, Cluster, Load, Provider, eventually};
use crate::policies::blocks;

const PAGE: &str = include_str!("../../../docs/guides/trials.md");
const KEY: &str = "the-key-of-the-partner-0123456789abcdef";

/// The number of responses with each status and body. A request without a response has status 0.
type Seen = BTreeMap<(u16, String), u64>;

/// A route `shop` to the service `shop`, and a route `rare` that gets 1% of the requests.
struct Shop {
    cluster: Cluster,
    old: Backend,
    new: Backend,
    seen: Arc<Mutex<Seen>>,
    traffic: JoinSet<()>,
    /// The limit that keeps a slow machine from being overloaded.
    in_flight_max: usize,
}

fn route(path: &str, filters: Value, service: &str) -> Value {
    json!({"rules": [{"matches": [{"path": {"value": path}}], "filters": filters, "backendRefs": [{"name": service}]}]})
}

impl Shop {
    async fn start(cluster: Cluster) -> Shop {
        let (old, new) = (Backend::start("old").await, Backend::start("new").await);
        cluster.put(0, "/v1/services/shop", &old.service()).await;
        cluster
            .put(0, "/v1/routes/rare", &route("/rare", json!([]), "shop"))
            .await;
        cluster
            .put(
                0,
                "/v1/routes/shop?wait=live",
                &route("/", json!([]), "shop"),
            )
            .await;
        let mut new_service = new.service();
        new_service["healthCheck"] = json!({"active": {"type": "TCP"}});
        cluster.write(
            "new.json",
            &json!({"kind": "Service", "name": "shop", "spec": new_service}).to_string(),
        );
        Shop {
            cluster,
            old,
            new,
            seen: Arc::default(),
            traffic: JoinSet::new(),
            in_flight_max: 4,
        }
    }

    /// Sends `rate` requests per second to each of the nodes, unless `in_flight_max` have not ended.
    fn load(&mut self, nodes: &[usize], rate: u32, header: (&'static str, String)) {
        for &index in nodes {
            let http =
                crate::certificates::builder(&Default::default()).timeout(Duration::from_secs(3));
            let http = http
                .redirect(reqwest::redirect::Policy::none())
                .build()
                .unwrap();
            let (url, seen, header) = (
                self.cluster.nodes[index].proxy(""),
                Arc::clone(&self.seen),
                header.clone(),
            );
            let in_flight_max = self.in_flight_max;
            self.traffic.spawn(async move {
                let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
                ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
                let mut requests = JoinSet::new();
                for number in 0_u64.. {
                    ticks.tick().await;
                    let path = if number % 100 == 0 { "/rare" } else { "/" };
                    let request = http.get(format!("{url}{path}")).header(header.0, &header.1);
                    let seen = Arc::clone(&seen);
                    requests.spawn(async move {
                        let result = match request.send().await {
                            Ok(it) if it.status() == StatusCode::OK => {
                                (200, it.text().await.unwrap_or_default())
                            }
                            other => (other.map_or(0, |it| it.status().as_u16()), String::new()),
                        };
                        *seen.lock().unwrap().entry(result).or_default() += 1;
                    });
                    while requests.try_join_next().is_some() {}
                    if requests.len() >= in_flight_max {
                        requests.join_next().await;
                    }
                }
            });
        }
    }

    fn load_all(&mut self, rate: u32) {
        self.load(&[0, 1, 2], rate, ("x-api-key", KEY.to_owned()));
    }

    fn count(&self, is_wanted: impl Fn(u16, &str) -> bool) -> u64 {
        let seen = self.seen.lock().unwrap();
        seen.iter()
            .filter(|((status, body), _)| is_wanted(*status, body))
            .map(|(_, count)| count)
            .sum()
    }

    async fn run(&self, index: usize, arguments: &str, code: i32) -> String {
        let arguments = arguments.replace("-f ", &format!("-f {}/", self.cluster.path().display()));
        let (status, text) = self.cluster.command(index, &arguments).await;
        assert_eq!(status, Some(code), "{arguments}: {text}");
        text
    }

    /// Starts a trial through the API, and returns its ID.
    async fn try_put(&self, index: usize, path: &str, spec: &Value) -> String {
        let (status, body) = self
            .cluster
            .call(index, Method::PUT, path, spec)
            .await
            .unwrap();
        assert_eq!(status, StatusCode::ACCEPTED, "{body}");
        body["trial"]["id"].as_str().unwrap().to_owned()
    }

    /// Waits until the node at `index` shows a trial that satisfies `is_wanted`.
    async fn until(&self, index: usize, id: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        eventually("the trial's next state", || async {
            let trial = self.cluster.get(index, &format!("/v1/trials/{id}")).await?;
            assert!(is_wanted(&trial) || trial["state"] == "running", "{trial}");
            is_wanted(&trial).then_some(trial)
        })
        .await
    }

    async fn verdict(&self, index: usize, id: &str) -> Value {
        self.until(index, id, |trial| trial["state"] != "running")
            .await
    }

    /// Starts a trial of the new backend, and waits until it serves requests. Returns its ID, and the
    /// index of its first node.
    async fn try_new(&self, index: usize, duration: &str) -> (String, usize) {
        let path = format!("/v1/services/shop?trial={duration}");
        let id = self.try_put(index, &path, &self.new.service()).await;
        let trial = self
            .until(index, &id, |it| {
                it["groups"]["trial"]["requests"].as_u64() > Some(0)
            })
            .await;
        (id, trial["nodes"][0].as_u64().unwrap() as usize - 1)
    }

    /// Waits for a long run of responses that all satisfy `is_wanted`.
    async fn expect_only(&self, is_wanted: impl Fn(u16, &str) -> bool) {
        eventually("only the expected responses", || async {
            let (others, wanted) = (
                self.count(|status, body| !is_wanted(status, body)),
                self.count(&is_wanted),
            );
            eventually("more responses", || async {
                (self.count(|_, _| true) > others + wanted + 300).then_some(())
            })
            .await;
            (self.count(|status, body| !is_wanted(status, body)) == others).then_some(())
        })
        .await;
    }
}

/// Tries a failure, a redirect, a hang and a broken rare route. Returns the seconds and the bad
/// responses of each.
async fn try_bad_changes(rate: u32) -> Vec<(f64, u64)> {
    let mut shop = Shop::start(Cluster::start_steady(Load::Busy).await).await;
    // Requests that hang must not hold the others back.
    shop.in_flight_max = usize::MAX;
    let hanging = Backend::serve(
        "127.0.0.1:0",
        Router::new().fallback(get(std::future::pending::<()>)),
    )
    .await;
    shop.load_all(rate / 3);
    let redirect = json!([{"type": "RequestRedirect", "requestRedirect": {"hostname": "b.test"}}]);
    let mut figures = Vec::new();
    for (path, spec, reason) in [
        (
            "routes/shop?trial=20s",
            route("/", json!([]), "missing"),
            "route shop get 500",
        ),
        (
            "routes/shop?trial=20s",
            json!({"rules": [{"filters": redirect}]}),
            "route shop get 302",
        ),
        (
            "services/shop?trial=20s",
            hanging.service(),
            "route shop get no response within 1s",
        ),
        (
            "routes/rare?trial=20s",
            route("/rare", json!([]), "missing"),
            "route rare get 500",
        ),
    ] {
        let (began, before) = (Instant::now(), shop.count(|status, _| status != 200));
        let id = shop.try_put(1, &format!("/v1/{path}"), &spec).await;
        let trial = shop.verdict(2, &id).await;
        let seconds = began.elapsed().as_secs_f64();
        assert_eq!(
            (&trial["state"], &trial["cause"]),
            (&json!("aborted"), &json!("worse")),
            "{trial}"
        );
        // On a slow machine, the rare route has too few requests for the usual reason.
        assert!(
            path.contains("rare") || trial["reason"].as_str().unwrap().contains(reason),
            "{trial}"
        );
        let control = &trial["groups"]["control"];
        assert!(
            ["serverErrors", "clientErrors", "redirects"]
                .iter()
                .all(|class| control[class] == 0),
            "{trial}"
        );
        if reason.contains("no response") {
            // The clients wait longer than the trial does.
            let cancelled =
                || async { (began.elapsed().as_secs_f64() > seconds + 3.2).then_some(()) };
            eventually("the clients' timeouts", cancelled).await;
        }
        if figures.is_empty() {
            let overview = shop.cluster.get(0, "/v1/status").await.unwrap().to_string();
            assert!(!overview.contains("Began after"), "{overview}");
        }
        shop.expect_only(|_, body| body == "old").await;
        figures.push((seconds, shop.count(|status, _| status != 200) - before));
    }
    assert_eq!(shop.cluster.table(0).await.unwrap().0, 3);
    figures
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn bad_changes_are_aborted_and_never_become_revisions() {
    try_bad_changes(600).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs an idle machine"]
async fn bad_changes_harm_few_of_a_thousand_requests_per_second() {
    let figures = try_bad_changes(1_000).await;
    eprintln!("seconds and bad responses: {figures:?}");
    assert!(
        figures.iter().all(|(_, failures)| *failures < 100),
        "{figures:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_good_change_becomes_one_revision_without_its_client_while_others_write() {
    let mut shop = Shop::start(Cluster::start_steady(Load::Busy).await).await;
    let ephemeral = shop.cluster.prepare_ephemeral("");
    shop.cluster.nodes[ephemeral].start();
    shop.cluster.wait_ready(ephemeral).await;
    shop.load(&[0, 1, 2, ephemeral], 50, ("x-none", String::new()));
    let quiet = shop
        .try_put(
            0,
            "/v1/routes/unused?trial=10s",
            &route("/unused", json!([]), "shop"),
        )
        .await;
    let mut client = crate::harness::bare(crate::harness::PROGRAM);
    client.args([
        "apply",
        "-f",
        "new.json",
        "--trial=10s",
        "-m",
        "Move",
        "--server",
        &shop.cluster.nodes[1].admin(""),
    ]);
    let client = client
        .current_dir(shop.cluster.path())
        .stdout(std::process::Stdio::piped());
    let mut client = client.stdin(std::process::Stdio::null()).spawn().unwrap();
    let mut line = String::new();
    std::io::BufRead::read_line(
        &mut std::io::BufReader::new(client.stdout.as_mut().unwrap()),
        &mut line,
    )
    .unwrap();
    client.kill().unwrap();
    client.wait().unwrap();
    assert!(
        line.ends_with("started for 10s; it continues if you disconnect\n"),
        "{line}"
    );
    let id = &line[6..14];

    let writes = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        for number in 0.. {
            ticks.tick().await;
            shop.cluster
                .put(
                    number % 3,
                    "/v1/routes/other",
                    &route(&format!("/other/{number}"), json!([]), "none"),
                )
                .await;
        }
    };
    let show = format!("trial show {id} --wait");
    let text = tokio::select! {
        () = writes => unreachable!(),
        text = shop.run(2, &show, 0) => text,
    };
    assert!(
        text.contains("step 3 of 3: 50%") && text.contains("promoted as revision"),
        "{text}"
    );
    assert!(text.contains("goes unnoticed"), "{text}");
    let trial = shop.verdict(ephemeral, id).await;
    assert_eq!(trial["nodes"].as_array().unwrap().len(), 4, "{trial}");
    let history = shop
        .cluster
        .get(0, "/v1/revisions?kind=Service&name=shop")
        .await
        .unwrap();
    let newest = &history["items"][0];
    assert_eq!(history["items"].as_array().unwrap().len(), 2);
    assert_eq!(
        (&newest["revision"], &newest["message"]),
        (&trial["revision"], &json!(format!("Trial {id}: Move")))
    );
    shop.expect_only(|_, body| body == "new").await;
    assert_eq!(shop.count(|status, _| status != 200), 0);

    let text = shop.run(0, &format!("trial show {quiet} --wait"), 4).await;
    assert!(
        text.contains("no request was affected") && text.contains("--if-quiet"),
        "{text}"
    );
    let leader = &shop.cluster.nodes[shop.cluster.leader(0).await];
    let metrics = shop
        .cluster
        .client
        .get(leader.admin("/metrics"))
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    for result in ["promoted", "quiet"] {
        assert!(metrics.contains(&format!("raftgate_trials_total{{result=\"{result}\"}} 1")));
    }
    let audit = shop
        .cluster
        .get(0, "/v1/audit?limit=1000")
        .await
        .unwrap()
        .to_string();
    assert!(audit.contains(&format!("POST /v1/trials/{id}/promote")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_aborts_a_trial_but_a_drain_does_not() {
    let mut shop = Shop::start(Cluster::start_steady(Load::Busy).await).await;
    // A trial prefers a node that has had requests.
    for node in &shop.cluster.nodes {
        shop.cluster
            .client
            .get(node.proxy("/"))
            .send()
            .await
            .unwrap();
    }
    shop.load_all(100);
    let leader = shop.cluster.leader(0).await;
    let (id, first) = shop.try_new(leader, "1h").await;
    assert_ne!(first, leader);
    assert_eq!(shop.cluster.nodes[first].stop(), Some(0));
    let next = shop
        .until(leader, &id, |it| {
            it["nodes"][0]
                .as_u64()
                .is_some_and(|it| it as usize != first + 1)
        })
        .await;
    shop.cluster.nodes[first].start();
    shop.cluster.wait_ready(first).await;

    let next = next["nodes"][0].as_u64().unwrap() as usize - 1;
    shop.cluster.nodes[next].kill();
    shop.cluster.nodes[next].start();
    assert_eq!(shop.verdict(leader, &id).await["cause"], "node");
    shop.cluster.wait_ready(next).await;

    // The remaining node cannot learn of an abort, so only the end of its grant stops the trial.
    let (id, first) = shop.try_new(leader, "1h").await;
    shop.traffic.abort_all();
    shop.load(&[first], 300, ("x-none", String::new()));
    let others = Vec::from_iter((0..3).filter(|index| *index != first));
    others
        .iter()
        .for_each(|index| shop.cluster.nodes[*index].kill());
    shop.expect_only(|_, body| body == "old").await;
    others
        .iter()
        .for_each(|index| shop.cluster.nodes[*index].start());
    assert_eq!(shop.verdict(first, &id).await["cause"], "leader");
    assert_eq!(
        shop.cluster.get(first, "/v1/services/shop").await.unwrap()["spec"],
        shop.old.service()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn guards_can_be_tried_and_revocations_reach_both_groups() {
    let logged = Cluster::start_single("[access_log]\npath = \"$DIR/access.log\"\n").await;
    let mut shop = Shop::start(logged).await;
    let provider = Provider::start().await;
    let token = provider.sign("JWT", json!({"sub": "ada"}));
    shop.load(&[0], 300, ("authorization", format!("Bearer {token}")));
    let issuer = json!({"issuer": provider.issuer(), "audiences": ["wiki"]});
    let policy = json!({"listeners": ["*"], "authentication": {"jwt": [issuer]}});
    let id = shop
        .try_put(0, "/v1/policies/tokens?trial=1h", &policy)
        .await;
    let trial = shop
        .until(0, &id, |it| {
            it["groups"]["trial"]["requests"].as_u64() > Some(20)
        })
        .await;
    assert_eq!(
        shop.count(|status, _| status != 200),
        0,
        "503 means late keys, and 0 a timeout: {:?} {trial}",
        shop.seen
    );
    assert!(
        shop.run(0, &format!("trial abort {id}"), 0)
            .await
            .contains("has aborted it")
    );

    let consumer = |keys: Value| json!({"apiKeys": keys});
    shop.cluster
        .put(
            0,
            "/v1/consumers/partner",
            &consumer(json!([{"name": "a", "key": KEY}])),
        )
        .await;
    shop.traffic.abort_all();
    let policy = json!({"listeners": ["*"], "authentication": {"apiKey": {}}});
    shop.cluster.put(0, "/v1/policies/keys", &policy).await;
    shop.load(&[0], 300, ("x-api-key", KEY.to_owned()));
    let (id, _) = shop.try_new(0, "1h").await;
    shop.cluster
        .put(0, "/v1/consumers/partner", &consumer(json!([])))
        .await;
    shop.expect_only(|status, _| status == 401).await;
    let has_401 = |it: &Value| {
        ["trial", "control"]
            .iter()
            .all(|group| it["groups"][group]["clientErrors"].as_u64() > Some(0))
    };
    shop.until(0, &id, has_401).await;

    let field = format!("\"trial\":\"{id}\"");
    let tail = shop.run(0, "tail --limit 400 -o json", 0).await;
    assert!(tail.contains(&field) && tail.lines().any(|line| !line.contains("trial")));
    assert!(
        std::fs::read_to_string(shop.cluster.path().join("access.log"))
            .unwrap()
            .contains(&field)
    );

    // A single node leads again after a restart, and must not resume the trial.
    shop.cluster.nodes[0].kill();
    shop.cluster.nodes[0].start();
    assert_eq!(shop.verdict(0, &id).await["cause"], "leader");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn the_jobs_of_the_manual_work() {
    let mut shop = Shop::start(Cluster::start_single("").await).await;
    shop.load(&[0], 200, ("x-none", String::new()));
    shop.expect_only(|_, body| body == "old").await;
    let workflow: Value = serde_norway::from_str(blocks(PAGE, "yaml")[0]).unwrap();
    let [check, deploy] = ["check", "deploy"].map(|job| {
        let steps = workflow["jobs"][job]["steps"].as_array().unwrap();
        let commands = steps.iter().filter_map(|step| step["run"].as_str());
        format!(
            "(set -e; GITHUB_SHA=abc\n{})",
            Vec::from_iter(commands).join("\n").replace("=5m", "=10s")
        )
    });
    let write = |endpoint: &str, path: &str| {
        let service = json!({"kind": "Service", "name": "shop", "spec": {"endpoints": [endpoint]}});
        let route =
            json!({"kind": "Route", "name": "shop", "spec": route(path, json!([]), "shop")});
        shop.cluster
            .write("shop/all.yaml", &format!("{service}\n---\n{route}"));
    };
    write(&shop.old.address, "/moved");
    shop.cluster.expect(&check, 1, &["would get 404"]).await;
    write("127.0.0.1:1", "/");
    shop.cluster
        .expect(&check, 0, &["Service shop would be updated"])
        .await;
    shop.cluster
        .expect(&deploy, 4, &["aborted after", "nothing was changed"])
        .await;
    write(&shop.new.address, "/");
    shop.cluster
        .expect(&deploy, 0, &["promoted as revision 4"])
        .await;
    shop.cluster.expect(&deploy, 0, &["nothing changed"]).await;
}
