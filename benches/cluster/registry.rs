//! `-- registry`: from a change in Consul to requests that go to the new instance, at all three nodes, beside three Traefiks.
//!
//! Each time a second instance of a service comes, and the first one goes once it is served everywhere. All proxies follow the same Consul, and are asked every millisecond. Traefik watches Consul's
//! catalog (`watch=true`), which is faster than its default. That watch sees only instances with a check, so each has one. Traefik also gets
//! a default certificate, or it would generate one at each change.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use axum::Router;
use http::Method;
use raftgate::tls::{ClientFiles, client_config};
use reqwest::Client;
use serde_json::json;
use tokio::task::JoinSet;

use crate::nodes::{Raftgate, directory};
use crate::print_times;

/// Longer than Traefik's pause between two changes of its own.
const INTERVAL: Duration = Duration::from_millis(2_500);
/// A proxy that serves the old instance for longer has missed the change; it takes part in the next one.
const PATIENCE: Duration = Duration::from_secs(2);
const CONSUL: &str = "127.212.0.9";
/// Of the first instance; each that follows has the next one, for an address that comes and goes too often is left out.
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
    Command::new(program).args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
}

pub(crate) async fn measure(changes: u64) {
    let port_of = |number: u64| PORT + u16::try_from(number).unwrap();
    for port in (0..=changes).map(port_of) {
        let listener = tokio::net::TcpListener::bind((CONSUL, port)).await.unwrap();
        let router = Router::new().fallback(move || async move { port.to_string() });
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    }
    let words = |text: String| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let consul = start("consul", &words(format!("agent -dev -bind {CONSUL} -client {CONSUL}")));
    let mut programs = Programs(vec![consul.expect("it needs consul")]);
    let tls = client_config(&ClientFiles::default()).unwrap();
    let client = Client::builder().tls_backend_preconfigured(tls).timeout(Duration::from_secs(20)).build().unwrap();
    while !register(&client, PORT).await {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let raftgate = Raftgate::start(&[]).await;
    let discovery = json!({"type": "Consul", "addresses": [format!("http://{CONSUL}:8500")]});
    raftgate.call(0, Method::PUT, "/v1/discoveries/consul", discovery.to_string()).await;
    let service = json!({"discovery": {"source": "consul"}});
    raftgate.call(0, Method::PUT, "/v1/services/web", service.to_string()).await;
    raftgate.call(0, Method::PUT, "/v1/routes/web", json!({"rules": [{"backendRefs": [{"name": "web"}]}]}).to_string()).await;
    let nodes = (0..3).map(|index| format!("http://{}/", raftgate.proxy(index))).collect::<Vec<_>>();
    let mut groups = vec![("raftgate", nodes)];

    let directory = directory("traefik");
    let (issued, tls_file) = (rcgen::generate_simple_self_signed(["bench".to_owned()]).unwrap(), directory.join("tls.yaml"));
    let certificate = json!({"certFile": issued.cert.pem(), "keyFile": issued.signing_key.serialize_pem()});
    fs::write(&tls_file, json!({"tls": {"stores": {"default": {"defaultCertificate": certificate}}}}).to_string()).unwrap();
    let traefiks = (1..=3).map_while(|number| {
        let file = directory.join(format!("{number}.yaml"));
        let text = format!(
            "entryPoints: {{web: {{address: \"127.213.0.{number}:8080\"}}}}\nproviders:\n  consulCatalog:\n    watch: true\n    exposedByDefault: \
             false\n    endpoint: {{address: \"{CONSUL}:8500\"}}\n  file: {{filename: {tls_file:?}}}\nglobal: {{checkNewVersion: false}}\n"
        );
        fs::write(&file, text).unwrap();
        start("traefik", &[format!("--configfile={}", file.display())])
    });
    programs.0.extend(traefiks);
    if programs.0.len() == 4 {
        groups.push(("Traefik", (1..=3).map(|number| format!("http://127.213.0.{number}:8080/")).collect()));
    } else {
        println!("traefik is not installed: only raftgate is measured");
    }

    let started = Instant::now();
    for url in groups.iter().flat_map(|(_, urls)| urls) {
        while served(&client, url, PORT).await.is_none() {
            assert!(started.elapsed() < 15 * PATIENCE, "{url} does not serve the first instance");
        }
    }
    let mut times = vec![Vec::new(); groups.len()];
    for number in 1..=changes {
        tokio::time::sleep(INTERVAL).await;
        let port = port_of(number);
        assert!(register(&client, port).await);
        let changed = Instant::now();
        let mut asked = JoinSet::new();
        for (group, (_, urls)) in groups.iter().enumerate() {
            for url in urls.clone() {
                let client = client.clone();
                asked.spawn(async move { (group, served(&client, &url, port).await) });
            }
        }
        let mut last = vec![Some(changed); groups.len()];
        for (group, at) in asked.join_all().await {
            last[group] = at.zip(last[group]).map(|(at, last)| at.max(last));
        }
        assert!(deregister(&client, port_of(number - 1)).await);
        times.iter_mut().zip(last).for_each(|(times, last)| times.extend(last.map(|last| last - changed)));
    }
    for ((name, _), times) in groups.iter().zip(times) {
        println!(
            "{name:<8} {} of {changes} changes were missed by a node for {}s",
            changes - times.len() as u64,
            PATIENCE.as_secs()
        );
        if !times.is_empty() {
            print_times(&format!("{name:<8} change in Consul to all nodes"), times);
        }
    }
    let _ = fs::remove_dir_all(directory);
}

async fn register(client: &Client, port: u16) -> bool {
    let service = json!({"Name": "web", "ID": format!("web-{port}"), "Address": CONSUL, "Port": port,
        "Check": {"TTL": "1h", "Status": "passing"},
        "Tags": ["traefik.enable=true", "traefik.http.routers.web.rule=PathPrefix(`/`)"]});
    let request = client.put(format!("http://{CONSUL}:8500/v1/agent/service/register")).body(service.to_string());
    request.send().await.is_ok_and(|response| response.status().is_success())
}

async fn deregister(client: &Client, port: u16) -> bool {
    let request = client.put(format!("http://{CONSUL}:8500/v1/agent/service/deregister/web-{port}"));
    request.send().await.is_ok_and(|response| response.status().is_success())
}

/// When the instance at `port` first responded through `url`; `None`: not within [`PATIENCE`].
async fn served(client: &Client, url: &str, port: u16) -> Option<Instant> {
    let asked = Instant::now();
    while asked.elapsed() < PATIENCE {
        let response = client.get(url).send().await;
        if let Ok(response) = response
            && response.text().await.is_ok_and(|text| text == port.to_string())
        {
            return Some(Instant::now());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    None
}
