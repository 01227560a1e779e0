//! `-- registry`: measures the time from a change in Consul until all three nodes route to the new
//! instance, and compares it with three Traefik instances.
//!
//! Each change adds a second instance of a service, and removes the first once the new instance is
//! receiving traffic. The proxies are polled every millisecond. All groups of proxies watch the
//! same Consul agent, but only one group runs at a time so that the groups do not interfere with
//! each other.
//!
//! Traefik is configured to watch Consul's catalog (`watch=true`), which is faster than its
//! default. The watch only detects instances that have a health check, so every instance has one.
//! Traefik is also given a default certificate, because it would otherwise generate one on each
//! change. Traefik is measured both with and without its default 2 s pause after each change.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use axum::Router;
use futures_util::future::join_all;
use http::Method;
use raftgate_identity::tls::{ClientFiles, client_config};
use reqwest::Client;
use serde_json::json;

use crate::nodes::{Raftgate, directory};
use crate::print_times;

/// The interval between changes. It is longer than Traefik's pause.
const INTERVAL: Duration = Duration::from_millis(2_500);
/// The time after which a proxy counts as having missed a change. The proxy is still measured for
/// the next change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The name of each Traefik group, and its `providersThrottleDuration`.
const TRAEFIKS: [(&str, &str); 2] = [("Traefik", "2s"), ("Traefik, no pause", "1ms")];
const ROUNDS: u64 = 3;
const CONSUL: &str = "127.212.0.9";
/// The port of the first instance. Each later instance uses the next port, because the gateway
/// would treat a reused address as flapping and exclude it.
const PORT: u16 = 9000;

struct Programs(Vec<Child>);

impl Drop for Programs {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn start(program: &str, arguments: &[String]) -> Option<Child> {
    Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .ok()
}

fn start_traefik(address: &str, throttle: &str, tls_file: &Path) -> Option<Child> {
    let file = tls_file.with_file_name(format!("{address}.yaml"));
    let consul = json!({"watch": true, "exposedByDefault": false, "endpoint": {"address": format!("{CONSUL}:8500")}});
    let config = json!({
        "entryPoints": {"web": {"address": address}},
        "providers": {"providersThrottleDuration": throttle, "consulCatalog": consul, "file": {"filename": tls_file}},
        "global": {"checkNewVersion": false},
    });
    fs::write(&file, config.to_string()).unwrap();
    start("traefik", &[format!("--configfile={}", file.display())])
}

/// Three proxies that watch Consul. They are stopped on drop.
struct Group {
    urls: Vec<String>,
    _nodes: Option<Raftgate>,
    _traefiks: Programs,
}

impl Group {
    async fn of_nodes() -> Group {
        let raftgate = Raftgate::start(&[]).await;
        // Disable the guard, because it would retain removed instances and they would divert
        // requests from the new instance.
        let guard = json!({"hold": "0s"});
        for (path, spec) in [
            (
                "/v1/discoveries/consul",
                json!({"type": "Consul", "addresses": [format!("http://{CONSUL}:8500")], "guard": guard}),
            ),
            (
                "/v1/services/web",
                json!({"discovery": {"source": "consul"}}),
            ),
            (
                "/v1/routes/web",
                json!({"rules": [{"backendRefs": [{"name": "web"}]}]}),
            ),
        ] {
            raftgate.call(0, Method::PUT, path, spec.to_string()).await;
        }
        let urls = (0..3)
            .map(|index| format!("http://{}/", raftgate.proxy(index)))
            .collect();
        Group {
            urls,
            _nodes: Some(raftgate),
            _traefiks: Programs(Vec::new()),
        }
    }

    /// Starts three Traefik instances, or returns `None` if Traefik is not installed.
    fn of_traefiks(throttle: &str, tls_file: &Path) -> Option<Group> {
        let addresses = [1, 2, 3].map(|number| format!("127.213.0.{number}:8080"));
        let traefiks = addresses
            .iter()
            .map(|address| start_traefik(address, throttle, tls_file))
            .collect::<Option<_>>()?;
        let urls = addresses
            .iter()
            .map(|address| format!("http://{address}/"))
            .collect();
        Some(Group {
            urls,
            _nodes: None,
            _traefiks: Programs(traefiks),
        })
    }

    /// Replaces the instance at `port`, repeating this `changes` times. Returns how long it took
    /// for all proxies to route to each new instance, omitting any change that a proxy missed.
    async fn measure(&self, client: &Client, port: &mut u16, changes: u64) -> Vec<Duration> {
        let started = Instant::now();
        for url in &self.urls {
            while served(client, url, *port).await.is_none() {
                assert!(
                    started.elapsed() < 15 * CHANGE_TIMEOUT,
                    "{url} is not routing to the first instance"
                );
            }
        }
        let mut times = Vec::new();
        for _ in 0..changes {
            tokio::time::sleep(INTERVAL).await;
            *port += 1;
            start_instance(*port).await;
            assert!(register(client, *port).await);
            let changed = Instant::now();
            let served_at = join_all(self.urls.iter().map(|url| served(client, url, *port))).await;
            times.extend(
                served_at
                    .into_iter()
                    .try_fold(Duration::ZERO, |longest, at| {
                        Some(longest.max(at? - changed))
                    }),
            );
            assert!(deregister(client, *port - 1).await);
        }
        times
    }
}

pub(crate) async fn measure(changes: u64) {
    let arguments: Vec<String> = format!("agent -dev -bind {CONSUL} -client {CONSUL}")
        .split(' ')
        .map(str::to_owned)
        .collect();
    let _consul = Programs(vec![
        start("consul", &arguments).expect("consul must be installed"),
    ]);
    let tls = client_config(&ClientFiles::default()).unwrap();
    let client = Client::builder()
        .tls_backend_preconfigured(tls)
        .timeout(Duration::from_secs(20))
        .build()
        .unwrap();
    let mut port = PORT;
    start_instance(port).await;
    while !register(&client, port).await {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let directory = directory("traefik");
    let issued = rcgen::generate_simple_self_signed(["bench".to_owned()]).unwrap();
    let tls_file = directory.join("tls.yaml");
    let certificate =
        json!({"certFile": issued.cert.pem(), "keyFile": issued.signing_key.serialize_pem()});
    fs::write(
        &tls_file,
        json!({"tls": {"stores": {"default": {"defaultCertificate": certificate}}}}).to_string(),
    )
    .unwrap();

    let per_round = changes.div_ceil(ROUNDS);
    let mut times: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    for _ in 0..ROUNDS {
        times.entry("raftgate").or_default().extend(
            Group::of_nodes()
                .await
                .measure(&client, &mut port, per_round)
                .await,
        );
        for (name, throttle) in TRAEFIKS {
            let Some(group) = Group::of_traefiks(throttle, &tls_file) else {
                break;
            };
            times
                .entry(name)
                .or_default()
                .extend(group.measure(&client, &mut port, per_round).await);
        }
    }
    if times.len() == 1 {
        println!("traefik is not installed, so only raftgate will be measured");
    }
    for (name, times) in times {
        let all = ROUNDS * per_round;
        println!(
            "{name:<17} {} of {all} changes did not reach every node within {}s",
            all - times.len() as u64,
            CHANGE_TIMEOUT.as_secs()
        );
        if !times.is_empty() {
            print_times(&format!("{name:<17} to all nodes"), times);
        }
    }
    let _ = fs::remove_dir_all(directory);
}

/// Starts an instance that responds with its own port number.
async fn start_instance(port: u16) {
    let listener = tokio::net::TcpListener::bind((CONSUL, port)).await.unwrap();
    let router = Router::new().fallback(move || async move { port.to_string() });
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
}

async fn register(client: &Client, port: u16) -> bool {
    let service = json!({"Name": "web", "ID": format!("web-{port}"), "Address": CONSUL, "Port": port,
        "Check": {"TTL": "1h", "Status": "passing"},
        "Tags": ["traefik.enable=true", "traefik.http.routers.web.rule=PathPrefix(`/`)"]});
    let request = client
        .put(format!("http://{CONSUL}:8500/v1/agent/service/register"))
        .body(service.to_string());
    request
        .send()
        .await
        .is_ok_and(|response| response.status().is_success())
}

async fn deregister(client: &Client, port: u16) -> bool {
    let request = client.put(format!(
        "http://{CONSUL}:8500/v1/agent/service/deregister/web-{port}"
    ));
    request
        .send()
        .await
        .is_ok_and(|response| response.status().is_success())
}

/// Returns the time at which the instance at `port` first responded through `url`, or `None` after
/// [`CHANGE_TIMEOUT`].
async fn served(client: &Client, url: &str, port: u16) -> Option<Instant> {
    let started = Instant::now();
    while started.elapsed() < CHANGE_TIMEOUT {
        let response = client.get(url).send().await;
        if let Ok(response) = response
            && response
                .text()
                .await
                .is_ok_and(|text| text == port.to_string())
        {
            return Some(Instant::now());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    None
}
