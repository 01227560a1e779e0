//! A cluster under traffic, on which tests make ordinary and harmful changes.

use std::time::Duration;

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

/// A shop under traffic, which includes a scanner and a client with a wrong key.
pub(crate) struct Shop {
    pub(crate) cluster: Cluster,
    _backend: Backend,
    pub(super) traffic: JoinSet<()>,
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
    pub(super) async fn connect(&mut self, pause: Duration) {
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
    pub(super) async fn impact(&self, path: &str) -> Option<Value> {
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
    pub(super) async fn make(&self, (command, warning, problem): (&str, &str, &str)) {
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
    pub(super) async fn work(&self, number: usize) {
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

pub(super) async fn with_tcp_listeners(count: usize) -> Cluster {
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
