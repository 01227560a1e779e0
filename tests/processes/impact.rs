//! Tests the prediction of changes, and the report of harmful ones, under traffic.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;

use crate::harness::{Backend, Cluster, Deadline, eventually};

const SHOP: &str = "
{kind: Route, name: site, spec: {hostnames: [shop.test], rules: [{backendRefs: [site]}]}}
---
{kind: Route, name: api, spec: {hostnames: [shop.test], rules: [{matches: [{path: /api}], backendRefs: [api]}]}}
---
{kind: Policy, name: keys, spec: {authentication: {apiKey: {}}}}
---
{kind: Route, name: admin, spec: {hostnames: [shop.test], policies: [keys], rules: [{matches: \
    [{path: /admin}], backendRefs: [api]}]}}
";

/// The dangerous changes, each with its command, its warning and its problem.
const MISTAKES: [(&str, &str, &str); 6] = [
    (
        "delete route api",
        "Route api would get no more requests",
        "go to Route site instead of Route api",
    ),
    (
        "apply -f all.yaml",
        "Route api would get no more requests",
        "go to Route all instead of Route api",
    ),
    (
        "apply -f office.yaml",
        "may be refused by Policy office",
        "get 403 from Policy office",
    ),
    (
        "apply -f everywhere.yaml",
        "would get 401 from Policy everywhere",
        "get 401 from Policy everywhere",
    ),
    (
        "apply -f typo.yaml",
        "would get 404: Route site no longer matches",
        "get 404, because no route matches",
    ),
    (
        "apply -f wrong.yaml --prune",
        "would get 404: Route api is deleted",
        "get 404, because no route matches",
    ),
];

const TCP_MISTAKE: (&str, &str, &str) = (
    "delete tcproute db",
    "of the connections to listener db would be closed",
    "are closed",
);

/// A shop under traffic, which includes a scanner and a client with a wrong key.
pub(crate) struct Shop {
    pub(crate) cluster: Cluster,
    _backend: Backend,
    traffic: JoinSet<()>,
}

impl Shop {
    /// Starts the traffic, with this pause after each request.
    pub(crate) async fn start(cluster: Cluster, pause: Duration) -> Shop {
        let backend = Backend::start("shop").await;
        for name in ["site", "api", "next"] {
            cluster
                .put(0, &format!("/v1/services/{name}"), &backend.service())
                .await;
        }
        let everywhere = |name, spec| {
            format!("{{kind: Policy, name: {name}, spec: {{listeners: ['*'], {spec}}}}}")
        };
        let all = "{kind: Route, name: all, spec: {hostnames: [shop.test], rules: [{matches: \
                   [{path: {type: RegularExpression, value: /.*}}], backendRefs: [site], \
                   bypasses: [keys]}]}}";
        for (name, text) in [
            ("shop", SHOP),
            ("all", all),
            (
                "office",
                &everywhere("office", "addresses: {allow: [10.0.0.0/8]}"),
            ),
            (
                "everywhere",
                &everywhere("everywhere", "authentication: {apiKey: {}}"),
            ),
            (
                "typo",
                &SHOP
                    .split_inclusive("---\n")
                    .filter(|document| !document.contains("kind: Policy"))
                    .collect::<String>()
                    .replace("shop.test", "shop.tset"),
            ),
            (
                "wrong",
                "{kind: Service, name: other, spec: {endpoints: ['127.0.0.1:1']}}",
            ),
        ] {
            cluster.write(&format!("{name}.yaml"), text);
        }
        let mut shop = Shop {
            cluster,
            _backend: backend,
            traffic: JoinSet::new(),
        };
        shop.succeed("apply -f shop.yaml --wait").await;
        let running = shop
            .cluster
            .nodes
            .iter()
            .filter(|node| node.data_dir().exists());
        let proxies = Vec::from_iter(running.map(|node| node.proxy("")));
        let http = shop.cluster.client.clone();
        shop.traffic.spawn(async move {
            for number in 0_usize.. {
                let (host, path, key) = match number % 10 {
                    0 => (format!("{number}.test"), format!("/scan{number}"), None),
                    1 => ("shop.test".into(), "/admin".into(), Some("SECRET")),
                    2..5 => ("shop.test".into(), "/?token=SECRET".into(), None),
                    5 => ("shop.test".into(), "/api/search".into(), None),
                    _ => (
                        "shop.test".into(),
                        format!("/api/orders/{}", 10_000 + number % 1_000),
                        None,
                    ),
                };
                let request = http
                    .get(format!("{}{path}", proxies[number % proxies.len()]))
                    .header("host", host);
                let _ = key
                    .into_iter()
                    .fold(request, |request, key| request.header("x-api-key", key))
                    .send()
                    .await;
                tokio::time::sleep(pause).await;
            }
        });
        eventually("enough requests", || async {
            let impact = shop.impact("/v1/routes/api").await?;
            (impact["requests"].as_u64()? >= 100).then_some(())
        })
        .await;
        shop
    }

    /// Adds a TCP route, and opens one connection to its listeners after each `pause`.
    async fn connect(&mut self, pause: Duration) {
        let route = json!({"listeners": ["db"], "rules": [{"backendRefs": [{"name": "api"}]}]});
        self.cluster.put(0, "/v1/tcproutes/db", &route).await;
        let running = self
            .cluster
            .nodes
            .iter()
            .filter(|node| node.data_dir().exists());
        let addresses = Vec::from_iter(running.map(|node| format!("{}:{TCP_PORT}", node.host)));
        self.traffic.spawn(async move {
            for address in addresses.iter().cycle() {
                let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
                let _ = tokio::time::timeout(pause / 2, socket.read(&mut [0])).await;
                tokio::time::sleep(pause / 2).await;
            }
        });
        eventually("the route is busy", || async {
            let impact = self.impact("/v1/tcproutes/db").await?;
            (impact["requests"].as_u64()? >= 80).then_some(())
        })
        .await;
    }

    pub(crate) async fn run(&self, command: &str) -> (Option<i32>, String) {
        let command = command.replace("-f ", &format!("-f {}/", self.cluster.path().display()));
        self.cluster.command(0, &command).await
    }

    pub(crate) async fn succeed(&self, command: &str) -> String {
        let (code, output) = self.run(command).await;
        assert_eq!(code, Some(0), "{command}: {output}");
        output
    }

    /// Waits until a command prints `part`, and returns its output.
    pub(crate) async fn prints(&self, command: &str, part: &str) -> String {
        let deadline = Deadline::after(Duration::from_secs(60));
        loop {
            let (_, output) = self.run(command).await;
            if output.contains(part) {
                return output;
            }
            deadline
                .pause(format!("{command} prints {part:?}: {output}"))
                .await;
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }

    /// Returns the impact of deleting a resource.
    async fn impact(&self, path: &str) -> Option<Value> {
        let url = self.cluster.nodes[0].admin(&format!("{path}?dryRun=true&impact=5m"));
        let body: Value = self
            .cluster
            .client
            .delete(url)
            .send()
            .await
            .ok()?
            .json()
            .await
            .ok()?;
        Some(body["impact"].clone())
    }

    pub(crate) async fn revision(&self) -> u64 {
        self.cluster.table(0).await.unwrap().0
    }

    /// Makes a mistake, which must be announced and reported, and undoes it.
    async fn make(&self, (command, warning, problem): (&str, &str, &str)) {
        let output = self.succeed(&format!("{command} --yes")).await;
        // A slow machine can exceed the time for the prediction.
        assert!(
            output.contains(warning) || output.contains("took over a second"),
            "{command}: {output}"
        );
        let revision = self.revision().await;
        let status = self.prints("status", problem).await;
        assert!(
            status.contains(&format!("notice: Since revision {revision}, ")),
            "{status}"
        );
        assert_eq!(status.matches("notice: Since").count(), 1, "{status}");
        if self
            .succeed(&format!("undo {revision} --yes"))
            .await
            .contains("loses a guard")
        {
            let status = self.prints("status", "have lost a guard").await;
            assert_eq!(status.matches("have lost a guard").count(), 1, "{status}");
            self.succeed(&format!("dismiss {}", revision + 1)).await;
        }
        self.prints("status", "no problems").await;
        self.prints("history", &format!("Undo revision {revision}"))
            .await;
    }

    /// Makes one of several kinds of ordinary changes, which must raise no warning.
    async fn work(&self, number: usize) {
        let command = match number % 4 {
            0 => format!(
                "route set api --to api={} --to next={}",
                100 - number % 100,
                number % 100 + 1
            ),
            1 => "route set search --host shop.test --path /api/search --to next".to_owned(),
            2 => format!("route set new{number} --host new{number}.example --path /new --to site"),
            _ => {
                let rules = format!(
                    "{{apiKey: {{}}}}, addresses: {{deny: [192.0.2.{}]}}",
                    number % 256
                );
                self.cluster.write(
                    "keys.yaml",
                    &format!("{{kind: Policy, name: keys, spec: {{authentication: {rules}}}}}"),
                );
                "apply -f keys.yaml".to_owned()
            }
        };
        let output = self.succeed(&command).await;
        assert!(!output.contains("warning"), "{command}: {output}");
    }
}

pub(crate) const BRISK: Duration = Duration::from_millis(20);
/// The port of the TCP listener. Each node has an address of its own.
const TCP_PORT: u16 = 5432;

async fn with_tcp_listeners(count: usize) -> Cluster {
    let mut cluster = Cluster::prepare();
    if count == 1 {
        cluster.prepare_single("single", "");
    }
    for node in &mut cluster.nodes[..count] {
        let text = std::fs::read_to_string(node.config_file()).unwrap();
        let listener = format!(
            "[[listener]]\nname = 'db'\nprotocol = 'tcp'\naddress = '{}:{TCP_PORT}'\n",
            node.host
        );
        std::fs::write(node.config_file(), format!("{text}\n{listener}")).unwrap();
        node.start();
    }
    for index in 0..count {
        cluster.wait_ready(index).await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_is_predicted_reported_and_dismissed() {
    let mut shop = Shop::start(Cluster::start().await, BRISK).await;
    for (command, warning, _) in MISTAKES {
        let output = shop.succeed(&format!("{command} --dry-run --impact")).await;
        let effect = warning.replace(
            "Route api would get no more requests",
            "takes them from Route api",
        );
        assert!(
            output.contains(&effect)
                && output.contains("3 of 3 nodes")
                && !output.contains("SECRET"),
            "{command}: {output}"
        );
    }
    for (command, code, part) in [
        (
            "diff -f typo.yaml --max-harm 1%",
            4,
            "GET shop.test/api/orders/00000",
        ),
        ("diff -f typo.yaml --max-harm 100%", 3, "would get 404"),
        (
            "diff -f all.yaml --max-harm 100%",
            4,
            "would lose a guard of Policy keys: Route admin",
        ),
        (
            "diff -f all.yaml",
            3,
            "Route \"api\": gets no request: Route \"all\" matches all its paths",
        ),
        ("diff -f wrong.yaml --max-harm 0", 3, "+ endpoints:"),
        ("apply -f typo.yaml --impact", 1, "need --dry-run"),
    ] {
        let (found, output) = shop.run(command).await;
        assert!(
            found == Some(code) && output.contains(part),
            "{command}: {found:?} {output}"
        );
    }
    shop.make(MISTAKES[1]).await;

    // A write through the API is noticed too, and a dismissal holds on every node.
    let office = json!({"listeners": ["*"], "addresses": {"allow": ["10.0.0.0/8"]}});
    let revision = shop.cluster.put(1, "/v1/policies/office", &office).await;
    shop.prints(
        "status",
        "of the requests to shop.test get 403 from Policy office",
    )
    .await;
    shop.prints("top", "% gateway").await;
    assert_eq!(shop.run("status --check").await.0, Some(0));
    assert_eq!(shop.run("status --check --notices").await.0, Some(1));
    let harmed = async |shop: &Shop| {
        let metrics = shop
            .cluster
            .client
            .get(shop.cluster.nodes[2].admin("/metrics"))
            .send()
            .await;
        !metrics
            .unwrap()
            .text()
            .await
            .unwrap()
            .contains("raftgate_harmed_requests 0")
    };
    eventually("the alert's metric rises", async || {
        harmed(&shop).await.then_some(())
    })
    .await;
    let too_little = json!({"revision": revision, "expectedShare": 0.1});
    assert_eq!(
        shop.cluster
            .call(0, Method::POST, "/v1/dismissals", &too_little)
            .await
            .unwrap()
            .0,
        200
    );
    shop.prints("status", "notice:").await;
    shop.succeed(&format!("dismiss {revision}")).await;
    shop.prints("status", "no problems").await;
    eventually("the alert's metric falls", async || {
        (!harmed(&shop).await).then_some(())
    })
    .await;

    shop.cluster.nodes[2].kill();
    shop.prints("diff -f typo.yaml --impact", "node 3 is not included")
        .await;
    shop.prints(
        "diff -f typo.yaml --max-harm 100%",
        "cannot be checked: node 3",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_work_raises_nothing_and_shapes_can_be_switched_off() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    for number in 0..8 {
        shop.work(number).await;
    }
    // This is reported after all earlier revisions have been checked.
    shop.make(MISTAKES[4]).await;
    shop.cluster.write(
        "unused.yaml",
        "{kind: Policy, name: unused, spec: {appliesTo: {paths: [/admin]}, authentication: \
         {apiKey: {}}}}",
    );
    let output = shop.succeed("apply --strict -f unused.yaml").await;
    assert!(output.contains("applies to nothing yet"), "{output}");

    let file = shop.cluster.nodes[0].config_file();
    std::fs::write(
        &file,
        format!(
            "shapes = false\n{}",
            std::fs::read_to_string(&file).unwrap()
        ),
    )
    .unwrap();
    shop.cluster.nodes[0].signal(rustix::process::Signal::HUP);
    shop.prints(
        "diff -f typo.yaml --max-harm 1%",
        "--max-harm cannot be checked: node 1: its file has `shapes = false`",
    )
    .await;
    assert!(
        shop.succeed("apply -f typo.yaml")
            .await
            .contains("was not fully predicted")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_repeated_mistake_is_reported_and_each_revision_has_its_own_hosts() {
    let mut shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    shop.succeed("route set blog --host blog.test --path /blog --to site")
        .await;
    let (http, url) = (
        shop.cluster.client.clone(),
        shop.cluster.nodes[0].proxy("/blog"),
    );
    shop.traffic.spawn(async move {
        loop {
            let _ = http.get(&url).header("host", "blog.test").send().await;
            tokio::time::sleep(BRISK).await;
        }
    });
    let blog_requests = async || shop.impact("/v1/routes/blog").await?["requests"].as_u64();
    eventually("the blog is busy", async || {
        blog_requests().await.filter(|count| *count >= 100)
    })
    .await;
    // The share in a warning is that of the hosts which it names.
    shop.prints(
        "apply -f wrong.yaml --prune --dry-run --impact",
        "Route blog is deleted",
    )
    .await;
    let url = shop.cluster.nodes[0].admin("/v1/config?prune=true&dryRun=true&impact=5m");
    let pruned = shop
        .cluster
        .client
        .put(url)
        .json(&json!({"items": [{"kind": "Service", "name": "other", "spec": {}}]}))
        .send()
        .await;
    let pruned = pruned.unwrap().text().await.unwrap();
    assert!(
        pruned.contains("100% of the requests to blog.test would get 404"),
        "{pruned}"
    );

    shop.make(MISTAKES[2]).await;
    shop.make(MISTAKES[2]).await;

    shop.succeed("delete route blog --yes").await;
    let of_blog = format!(
        "Since revision {}, 100% of the requests to blog.test get 404",
        shop.revision().await
    );
    shop.prints("status", &of_blog).await;
    shop.succeed("delete route site --yes").await;
    let status = shop.prints("status", "to shop.test get 404").await;
    assert!(status.contains(&of_blog), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_count_like_requests() {
    let cluster = with_tcp_listeners(1).await;
    let mut shop = Shop::start(cluster, BRISK).await;
    shop.connect(BRISK).await;
    shop.prints("top", "TCP db").await;
    shop.prints("describe tcproute db", "in use").await;
    shop.make(TCP_MISTAKE).await;
    let ports = shop.cluster.get(0, "/v1/ports").await.unwrap();
    assert_eq!(
        ports["nodes"][0]["fileListeners"][1]["protocol"], "TCP",
        "{ports}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn some_mistakes_need_no_traffic_and_a_team_sees_only_its_own() {
    let mut shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    shop.cluster.write(
        "files.yaml",
        "{kind: Service, name: files, spec: {files: {root: www}}}",
    );
    shop.prints(
        "apply -f files.yaml --dry-run",
        "no node has `files.roots.www`",
    )
    .await;
    let rest = "{kind: Route, name: rest, spec: {hostnames: [shop.test], rules: [{matches: \
                [{path: {type: PathTemplate, value: '/{*rest}'}}], backendRefs: [site], bypasses: [keys]}]}}";
    shop.cluster.write("rest.yaml", rest);
    let output = shop
        .prints(
            "apply -f rest.yaml --dry-run",
            r#"Route "api": gets no request: Route "rest""#,
        )
        .await;
    assert!(!output.contains(r#"Route "site": gets no"#), "{output}");
    shop.cluster
        .put(0, "/v1/listeners/web", &json!({"port": 8000}))
        .await;
    shop.prints("status", "Listener web is NotAllowed on all nodes")
        .await;
    assert!(
        !shop
            .succeed("apply -f wrong.yaml --prune --dry-run")
            .await
            .contains("the prune deletes")
    );
    shop.succeed("route set more --host more.test --to 127.0.0.1:1")
        .await;
    let (code, output) = shop.run("apply -f wrong.yaml --prune --strict").await;
    assert!(
        code == Some(1) && output.contains("the prune deletes 10 of 10 resources"),
        "{output}"
    );

    let token = |output: String| {
        output
            .split_whitespace()
            .find(|word| word.starts_with("rgt_"))
            .unwrap()
            .into()
    };
    shop.cluster.environment = vec![("RAFTGATE_TOKEN", token(shop.succeed("access init").await))];
    shop.succeed(
        "account set team --role editor --prefix team- --host shop.test/api/orders --network \
         127.0.0.0/8",
    )
    .await;
    shop.cluster.environment = vec![(
        "RAFTGATE_TOKEN",
        token(shop.succeed("token create team").await),
    )];
    let team = "{kind: Service, name: team-s, spec: {endpoints: ['127.0.0.1:1']}}\n---\n{kind: \
                Route, name: team-r, spec: {hostnames: [shop.test], rules: [{matches: [{path: \
                /api/orders}], backendRefs: [team-s]}]}}";
    shop.cluster.write("team.yaml", team);
    let (_, output) = shop.run("apply -f team.yaml --dry-run --impact").await;
    assert!(
        output.contains("100%  would move from a Service outside your scope to Service team-s"),
        "{output}"
    );
    assert!(
        !output.contains("api") && !output.contains("GET"),
        "{output}"
    );
    assert!(shop.run("dismiss 4").await.1.contains("403"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and script"]
async fn a_terminal_asks_and_a_confirmed_change_raises_nothing() {
    let shop = Shop::start(Cluster::start_single("").await, BRISK).await;
    let typed = |word, command| format!("echo {word} | on_terminal raftgate {command}");
    let asked = ["would get no more requests", "Type \"yes\""];
    shop.cluster
        .expect(&typed("no", "delete route api"), 1, &asked)
        .await;
    shop.cluster
        .expect(&typed("no", "route set api --to next"), 0, &["!Type"])
        .await;
    shop.cluster
        .expect(&typed("yes", "delete route api"), 0, &asked)
        .await;
    shop.make(MISTAKES[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn each_mistake_is_reported_at_ten_requests_a_second() {
    let pause = Duration::from_millis(98);
    let mut shop = Shop::start(with_tcp_listeners(3).await, pause).await;
    shop.connect(pause).await;
    for mistake in [TCP_MISTAKE].into_iter().chain(MISTAKES) {
        shop.make(mistake).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_mistake_is_still_reported_without_a_quorum() {
    let mut shop = Shop::start(Cluster::start().await, BRISK).await;
    shop.succeed("apply -f office.yaml --yes --wait").await;
    shop.prints("status", MISTAKES[2].2).await;
    shop.cluster.nodes[1..]
        .iter_mut()
        .for_each(|node| node.kill());
    shop.prints("status", "has no quorum").await;
    shop.prints("status", MISTAKES[2].2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn fifteen_minutes_of_ordinary_work_raise_nothing() {
    let shop = Shop::start(Cluster::start().await, Duration::from_millis(9)).await;
    let mut interval = tokio::time::interval(Duration::from_millis(4_500));
    for number in 0..200 {
        interval.tick().await;
        shop.work(number).await;
        let status = shop.succeed("status").await;
        assert!(!status.contains("notice:"), "{status}");
    }
}
