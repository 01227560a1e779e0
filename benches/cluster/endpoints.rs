//! `-- endpoints`: measures the effect on clients when one of three endpoints fails, and compares
//! it with HAProxy using typical health checks.
//!
//! Three nodes and three HAProxy instances are measured in separate runs. Each receives [`RATE`]
//! requests per second. After two seconds, an endpoint is killed, frozen, made to respond with 500,
//! or cut off from the network. Both proxies use the same timeouts, retries and health-check
//! interval. The benchmark runs in its own network namespace, so it requires root, iproute2 and
//! nftables.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use axum::routing::{get, post};
use http::{Method, StatusCode};
use raftgate_identity::tls::{ClientFiles, client_config};
use reqwest::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::task::JoinSet;

use crate::nodes::{Raftgate, directory};

/// The number of requests per second to each proxy.
const RATE: u64 = 100;
const BEFORE: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(10);
const SLOW: Duration = Duration::from_millis(100);
const BACKENDS: [&str; 3] = ["127.210.0.1:8000", "127.210.0.2:8000", "127.210.0.3:8000"];
/// The environment variable that tells the process that it is running inside the network namespace.
const INSIDE: &str = "BENCH_HAS_NAMESPACE";

#[derive(Debug, Clone, Copy)]
enum Fault {
    Killed,
    Frozen,
    Answers500,
    CutOff,
}

/// Serves as an endpoint until the process is killed. After `POST /fail`, it responds with 500.
pub(crate) async fn serve(address: &str) {
    let fails = Arc::new(AtomicBool::new(false));
    let switch = Arc::clone(&fails);
    let respond = move || async move {
        if fails.load(Ordering::Relaxed) {
            StatusCode::INTERNAL_SERVER_ERROR
        } else {
            StatusCode::OK
        }
    };
    let fail = move || async move { switch.store(true, Ordering::Relaxed) };
    let listener = tokio::net::TcpListener::bind(address).await.unwrap();
    axum::serve(
        listener,
        Router::new()
            .route("/fail", post(fail))
            .fallback(get(respond)),
    )
    .await
    .unwrap();
}

pub(crate) async fn measure() {
    if std::env::var_os(INSIDE).is_none() {
        let program = std::env::current_exe().unwrap();
        let inner = "ip link set lo up && exec \"$@\"";
        let mut command = Command::new("unshare");
        command
            .args(["--net", "sh", "-c", inner, "sh"])
            .arg(program)
            .args(["--", "endpoints"])
            .env(INSIDE, "1");
        assert!(
            command.status().unwrap().success(),
            "this benchmark needs root, `unshare`, `ip` and `nft`"
        );
        return;
    }
    println!(
        "{:<12} {:<9} {:>9} {:>7} {:>13} {:>9}",
        "endpoint", "proxy", "requests", "failed", "over 100 ms", "slowest"
    );
    for fault in [
        Fault::Killed,
        Fault::Frozen,
        Fault::Answers500,
        Fault::CutOff,
    ] {
        for is_haproxy in [false, true] {
            measure_fault(fault, is_haproxy).await;
        }
    }
}

async fn measure_fault(fault: Fault, is_haproxy: bool) {
    let mut backends: Vec<Child> = BACKENDS.iter().map(|address| backend(address)).collect();
    let client = client_config(&ClientFiles::default())
        .map(|tls| Client::builder().tls_backend_preconfigured(tls))
        .unwrap();
    let client = client.timeout(Duration::from_secs(20)).build().unwrap();
    let (urls, _proxies) = if is_haproxy {
        haproxies()
    } else {
        nodes().await
    };
    for url in &urls {
        while !client
            .get(url)
            .send()
            .await
            .is_ok_and(|response| response.status().is_success())
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    let failed = Arc::new(AtomicU64::new(0));
    let slow = Arc::new(AtomicU64::new(0));
    let slowest = Arc::new(AtomicU64::new(0));
    let mut requests = JoinSet::new();
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / (RATE as u32 * 3));
    let begun = Instant::now();
    let mut is_broken = false;
    let mut count = 0;
    while begun.elapsed() < BEFORE + AFTER {
        ticks.tick().await;
        if !is_broken && begun.elapsed() >= BEFORE {
            is_broken = true;
            fail(fault, &mut backends[0], &client).await;
        }
        let client = client.clone();
        let url = urls[count % urls.len()].clone();
        let failed = Arc::clone(&failed);
        let slow = Arc::clone(&slow);
        let slowest = Arc::clone(&slowest);
        count += 1;
        requests.spawn(async move {
            let begun = Instant::now();
            let is_good = client
                .get(url)
                .send()
                .await
                .is_ok_and(|response| response.status().is_success());
            let time = begun.elapsed();
            failed.fetch_add(u64::from(!is_good), Ordering::Relaxed);
            slow.fetch_add(u64::from(time > SLOW), Ordering::Relaxed);
            slowest.fetch_max(time.as_millis() as u64, Ordering::Relaxed);
        });
    }
    requests.join_all().await;
    let get = |number: &AtomicU64| number.load(Ordering::Relaxed);
    println!(
        "{:<12} {:<9} {count:>9} {:>7} {:>13} {:>6} ms",
        format!("{fault:?}"),
        if is_haproxy { "HAProxy" } else { "raftgate" },
        get(&failed),
        get(&slow),
        get(&slowest)
    );
    if matches!(fault, Fault::CutOff) {
        nft("delete table ip cut");
    }
    for mut backend in backends {
        let _ = backend.kill();
        let _ = backend.wait();
    }
}

fn backend(address: &str) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--", "backend", address])
        .spawn()
        .unwrap()
}

async fn fail(fault: Fault, backend: &mut Child, client: &Client) {
    match fault {
        Fault::Killed => backend.kill().unwrap(),
        Fault::Frozen => kill_process(Pid::from_child(backend), Signal::STOP).unwrap(),
        Fault::Answers500 => drop(
            client
                .post(format!("http://{}/fail", BACKENDS[0]))
                .send()
                .await
                .unwrap(),
        ),
        Fault::CutOff => {
            let address = BACKENDS[0].split(':').next().unwrap();
            nft("add table ip cut");
            nft("add chain ip cut out { type filter hook output priority 0; }");
            nft(&format!("add rule ip cut out ip daddr {address} drop"));
            nft(&format!("add rule ip cut out ip saddr {address} drop"));
        }
    }
}

fn nft(rule: &str) {
    assert!(
        Command::new("nft").arg(rule).status().unwrap().success(),
        "nft {rule}"
    );
}

/// The proxy processes for one measurement. They are stopped on drop.
enum Proxies {
    Nodes(#[expect(dead_code, reason = "held")] Box<Raftgate>),
    Haproxies(Vec<Child>, PathBuf),
}

impl Drop for Proxies {
    fn drop(&mut self) {
        if let Proxies::Haproxies(children, directory) = self {
            for child in children {
                let _ = child.kill();
                let _ = child.wait();
            }
            let _ = fs::remove_dir_all(directory);
        }
    }
}

async fn nodes() -> (Vec<String>, Proxies) {
    let raftgate = Raftgate::start(&[]).await;
    let endpoints: Vec<_> = BACKENDS
        .iter()
        .map(|address| json!({"address": address}))
        .collect();
    let service = json!({"endpoints": endpoints, "healthCheck": {"active": {"interval": "2s"}}});
    raftgate
        .call(0, Method::PUT, "/v1/services/s", service.to_string())
        .await;
    let retry = json!({"codes": [500, 502, 503, 504], "attempts": 2, "backoff": "0s"});
    let rule = json!({"backendRefs": [{"name": "s"}], "timeouts": {"backendRequest": "1s"}, "retry": retry});
    raftgate
        .call(
            0,
            Method::PUT,
            "/v1/routes/r?wait=live",
            json!({"rules": [rule]}).to_string(),
        )
        .await;
    (
        (0..3)
            .map(|index| format!("http://{}/", raftgate.proxy(index)))
            .collect(),
        Proxies::Nodes(Box::new(raftgate)),
    )
}

fn haproxies() -> (Vec<String>, Proxies) {
    let directory = directory("haproxy");
    let servers: String = BACKENDS
        .iter()
        .enumerate()
        .map(|(number, address)| format!("  server s{number} {address} check\n"))
        .collect();
    let start = |number: usize| {
        let file = directory.join(format!("{number}.cfg"));
        let text = format!(
            "global\n  nbthread 1\ndefaults\n  mode http\n  http-reuse always\n  timeout connect \
             1s\n  timeout client 30s\n  timeout server 1s\n  retries 2\n  option redispatch 1\n  \
             retry-on all-retryable-errors\nfrontend f\n  bind 127.211.0.{number}:8080\n  \
             default_backend b\nbackend b\n  option httpchk GET /\n{servers}"
        );
        fs::write(&file, text).unwrap();
        Command::new("haproxy")
            .arg("-db")
            .arg("-f")
            .arg(file)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap()
    };
    let children = (1..=3).map(start).collect();
    (
        (1..=3)
            .map(|number| format!("http://127.211.0.{number}:8080/"))
            .collect(),
        Proxies::Haproxies(children, directory),
    )
}
