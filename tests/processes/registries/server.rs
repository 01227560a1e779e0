//! Runs registries as processes, and changes their instances.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::{Backend, Cluster, Deadline};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Consul,
    Etcd,
    Nacos,
    Dns,
}

impl Kind {
    /// Returns the registry's `Discovery` type, program name and port.
    fn facts(self) -> (&'static str, &'static str, u16) {
        match self {
            Kind::Consul => ("Consul", "consul", 8500),
            Kind::Etcd => ("Etcd", "etcd", 2379),
            Kind::Nacos => ("Nacos", "rnacos", 8848),
            Kind::Dns => ("DNS", "dnsmasq", 5353),
        }
    }

    /// Returns the name of the service `orders` in this registry.
    pub(super) fn orders(self) -> &'static str {
        if self == Kind::Dns {
            "_orders._tcp.test"
        } else {
            "orders"
        }
    }
}

/// A child process that is killed on drop.
pub(super) struct Process(pub(super) Child);

impl Process {
    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The members of one registry, each at its own address.
pub(super) struct Registry {
    pub(super) kind: Kind,
    pub(super) hosts: Vec<String>,
    /// The running members, by host index. The test sends its API calls to the last member.
    pub(super) running: BTreeMap<usize, Process>,
    /// Extra arguments for the program.
    pub(super) arguments: Vec<String>,
    pub(super) environment: Vec<(&'static str, &'static str)>,
    /// The bearer token for the test's calls.
    pub(super) token: Option<&'static str>,
    dir: PathBuf,
    client: reqwest::Client,
    /// The SRV weights, by address, that dnsmasq is started with.
    records: BTreeMap<String, u32>,
}

impl Registry {
    pub(super) fn new(kind: Kind, members: usize, cluster: &Cluster) -> Registry {
        Registry {
            kind,
            hosts: (0..members).map(|index| cluster.host(11 + index)).collect(),
            running: BTreeMap::new(),
            arguments: Vec::new(),
            environment: Vec::new(),
            token: None,
            dir: cluster.path().join("registry"),
            client: cluster.client.clone(),
            records: BTreeMap::new(),
        }
    }

    /// Creates a single-member registry that is independent of those from [`Registry::new`].
    pub(super) fn apart(kind: Kind, cluster: &Cluster) -> Registry {
        Registry {
            hosts: vec![cluster.host(21)],
            dir: cluster.path().join("other-registry"),
            ..Registry::new(kind, 1, cluster)
        }
    }

    pub(super) fn url(&self, member: usize) -> String {
        format!("http://{}:{}", self.hosts[member], self.kind.facts().2)
    }

    /// Returns the spec of a `Discovery` for this registry.
    pub(super) fn discovery(&self) -> Value {
        let (name, _, port) = self.kind.facts();
        let addresses: Vec<String> = (0..self.hosts.len())
            .map(|member| self.url(member))
            .collect();
        match self.kind {
            Kind::Dns => json!({"type": name, "servers": [format!("{}:{port}", self.hosts[0])]}),
            Kind::Etcd => json!({"type": name, "addresses": addresses, "prefix": "services/"}),
            Kind::Consul | Kind::Nacos => json!({"type": name, "addresses": addresses}),
        }
    }

    fn command(&self, member: usize) -> Command {
        let host = &self.hosts[member];
        let url = self.url(member);
        let for_hosts = |text: fn(&String) -> String, separator| {
            self.hosts
                .iter()
                .map(text)
                .collect::<Vec<_>>()
                .join(separator)
        };
        let mut command = Command::new(self.kind.facts().1);
        let arguments = match self.kind {
            Kind::Consul => format!(
                "agent -server -node m{member} -data-dir data -bind {host} -client {host} \
                 -bootstrap-expect {} {} -retry-interval 1s -hcl performance{{raft_multiplier=1}} \
                 -hcl disable_update_check=true",
                self.hosts.len(),
                for_hosts(|host| format!("-retry-join {host}"), " "),
            ),
            Kind::Etcd => format!(
                "--name {host} --data-dir data --listen-client-urls {url} --advertise-client-urls \
                 {url} --listen-peer-urls http://{host}:2380 --initial-advertise-peer-urls \
                 http://{host}:2380 --initial-cluster {} --max-txn-ops 1000",
                for_hosts(|host| format!("{host}=http://{host}:2380"), ","),
            ),
            Kind::Nacos => {
                command.envs([
                    ("RNACOS_SDK_HOST", host.as_str()),
                    ("RNACOS_CONSOLE_HOST", host),
                    ("RNACOS_DATA_DIR", "data"),
                ]);
                command.env("RNACOS_RAFT_NODE_ADDR", format!("{host}:9848"));
                String::new()
            }
            Kind::Dns => {
                for (address, weight) in &self.records {
                    let (ip, port) = address.rsplit_once(':').unwrap();
                    command.arg(format!("--host-record=p{port}.test,{ip}"));
                    command.arg(format!(
                        "--srv-host={},p{port}.test,{port},0,{weight}",
                        self.kind.orders()
                    ));
                }
                format!(
                    "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces \
                     --listen-address={host} --port=5353 --local=/test/ --local-ttl=1"
                )
            }
        };
        command
            .args(arguments.split_whitespace())
            .args(&self.arguments)
            .envs(self.environment.clone());
        command
    }

    /// Starts the members that are not running.
    pub(super) fn spawn(&mut self) {
        self.running
            .retain(|_, process| process.0.try_wait().unwrap().is_none());
        for member in 0..self.hosts.len() {
            let mut command = self.command(member);
            let dir = self.dir.join(member.to_string());
            self.running.entry(member).or_insert_with(|| {
                fs::create_dir_all(&dir).unwrap();
                let log = fs::File::create(dir.join("log")).unwrap();
                Process(
                    command
                        .current_dir(dir)
                        .stdin(Stdio::null())
                        .stdout(log.try_clone().unwrap())
                        .stderr(log)
                        .spawn()
                        .unwrap(),
                )
            });
        }
    }

    /// Starts the members and waits until the registry accepts writes. Members that exit are
    /// restarted, because r-nacos sometimes fails at startup.
    pub(super) async fn start(&mut self) {
        let deadline = Deadline::default();
        self.spawn();
        while self.kind != Kind::Dns && !self.try_set("probe", "127.0.0.1:1", Some(1)).await {
            let log = fs::read_to_string(self.dir.join("0/log")).unwrap();
            deadline.pause(log).await;
            self.spawn();
        }
    }

    pub(super) fn kill(&mut self) {
        self.running.clear();
    }

    pub(super) fn kill_and_erase(&mut self) {
        self.kill();
        self.records.clear();
        fs::remove_dir_all(&self.dir).unwrap();
    }

    pub(super) async fn add(&mut self, backend: &Backend) {
        self.set("orders", &backend.address, Some(1)).await;
    }

    pub(super) async fn remove(&mut self, backend: &Backend) {
        self.set("orders", &backend.address, None).await;
    }

    /// Sets an instance's weight: 0 drains the instance, and `None` removes it. Retries while the
    /// registry elects a leader.
    pub(super) async fn set(&mut self, service: &str, address: &str, weight: Option<u32>) {
        let deadline = Deadline::default();
        while !self.try_set(service, address, weight).await {
            deadline
                .pause(format!("{:?} does not accept {address}", self.kind))
                .await;
        }
    }

    async fn try_set(&mut self, service: &str, address: &str, weight: Option<u32>) -> bool {
        let (ip, port) = address.rsplit_once(':').unwrap();
        let key = STANDARD.encode(format!("services/{service}/{address}"));
        let in_nacos = format!(
            "/nacos/v1/ns/instance?serviceName={service}&ip={ip}&port={port}&ephemeral=false"
        );
        let (method, path, body) = match (self.kind, weight) {
            (Kind::Consul, Some(weight)) => {
                let port = port.parse::<u16>().unwrap();
                let weights = json!({"Passing": weight.max(1), "Warning": 1});
                let body = json!({
                    "Node": ip, "Address": ip,
                        "Service": {"Service": service, "ID": address, "Port": port, "Weights": weights},
                    "Check": {"Name": address, "ServiceID": address, "Status": if weight ==
                        0 { "critical" } else { "passing" }},
                });
                (Method::PUT, "/v1/catalog/register".into(), body)
            }
            (Kind::Consul, None) => (
                Method::PUT,
                "/v1/catalog/deregister".into(),
                json!({"Node": ip, "ServiceID": address}),
            ),
            (Kind::Etcd, Some(weight)) => {
                let value =
                    STANDARD.encode(json!({"address": address, "weight": weight}).to_string());
                (
                    Method::POST,
                    "/v3/kv/put".into(),
                    json!({"key": key, "value": value}),
                )
            }
            (Kind::Etcd, None) => (
                Method::POST,
                "/v3/kv/deleterange".into(),
                json!({"key": key}),
            ),
            (Kind::Nacos, Some(weight)) => (
                Method::POST,
                format!("{in_nacos}&weight={weight}"),
                Value::Null,
            ),
            (Kind::Nacos, None) => (Method::DELETE, in_nacos, Value::Null),
            (Kind::Dns, _) => {
                self.records.remove(address);
                self.records
                    .extend(weight.map(|weight| (address.to_owned(), weight)));
                self.kill();
                self.spawn();
                return true;
            }
        };
        self.call(method, &path, &body).await.is_some()
    }

    /// Calls the registry's API, and returns the response if the call succeeded.
    pub(super) async fn call(&self, method: Method, path: &str, body: &Value) -> Option<Value> {
        let mut request = self
            .client
            .request(method, self.url(*self.running.keys().last()?) + path)
            .json(body);
        if let Some(token) = self.token {
            request = request.bearer_auth(token);
        }
        Some(
            request
                .send()
                .await
                .ok()?
                .error_for_status()
                .ok()?
                .json()
                .await
                .unwrap_or_default(),
        )
    }
}
