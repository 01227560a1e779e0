//! `-- scale ROUTES...`: measures the time and memory needed for a configuration of each size.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use http::{Method, Request};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::changes::{HOST, MEASURED, backend, put_configuration};
use super::nodes::Raftgate;

/// The interval at which a starting node is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The number of added routes, of whose times the median is reported.
const ADDITIONS: usize = 101;

pub(crate) async fn measure(sizes: &[usize]) {
    for &size in sizes {
        measure_size(size, backend().await).await;
        measure_additions(size, backend().await).await;
    }
}

async fn measure_size(size: usize, backend: SocketAddr) {
    let mut raftgate = Raftgate::start(&[]).await;
    let before = high_water(&raftgate);
    for (label, weights) in [
        ("sent in one call, live on all three nodes", [1, 1]),
        ("sent again, nothing to do", [1, 1]),
        ("sent again, one change", [2, 1]),
        ("sent again, every route changed", [3, 3]),
    ] {
        print(
            size,
            label,
            timed(put_configuration(&raftgate, size, weights, backend)).await,
        );
    }
    let started = Instant::now();
    let mut response = raftgate
        .client
        .get(raftgate.admin(1, "/v1/config"))
        .send()
        .await
        .unwrap();
    let mut bytes = 0;
    while let Some(chunk) = response.chunk().await.unwrap() {
        bytes += chunk.len();
    }
    print(
        size,
        &format!("read in one call, {} MiB", bytes >> 20),
        started.elapsed(),
    );
    println!(
        "{size:>9} peak node memory in MiB: {} before, {} after",
        before >> 10,
        high_water(&raftgate) >> 10
    );
    let snapshot = snapshot_bytes(&raftgate).await;
    raftgate.processes.kill(MEASURED);
    let started = Instant::now();
    raftgate.processes.restart(MEASURED);
    serves(&raftgate.proxy(MEASURED), size).await;
    print(
        size,
        &format!(
            "start to the first routed request, snapshot of {} MiB and the log after it",
            snapshot >> 20
        ),
        started.elapsed(),
    );
    raftgate.wait_ready(MEASURED).await;
    let stop = Arc::new(AtomicBool::new(false));
    let failed = Arc::new(AtomicU64::new(0));
    let sent = Arc::new(AtomicU64::new(0));
    let traffic = tokio::spawn(traffic(
        raftgate.proxy(MEASURED),
        size,
        Arc::clone(&stop),
        Arc::clone(&sent),
        Arc::clone(&failed),
    ));
    let started = Instant::now();
    let learner = raftgate.join();
    serves(&raftgate.proxy(learner), size).await;
    print(
        size,
        "a learner's start to its first routed request",
        started.elapsed(),
    );
    stop.store(true, Ordering::Relaxed);
    traffic.await.unwrap();
    println!(
        "{size:>9} concurrent requests through another node: {} ({} failed)",
        sent.load(Ordering::Relaxed),
        failed.load(Ordering::Relaxed)
    );
}

/// Measures the addition of one route to tables whose routes all lead to one service.
async fn measure_additions(size: usize, backend: SocketAddr) {
    for (label, has_guards, has_own_hosts) in [
        ("one route added, no guards", false, false),
        ("one route added, half of the paths guarded", true, false),
        ("one route added, half of the hosts guarded", true, true),
    ] {
        let route = |index: usize| {
            let (host, path) = if has_own_hosts {
                (format!("{index}.{HOST}"), "/".to_owned())
            } else {
                (HOST.to_owned(), format!("/svc-{index}/v1"))
            };
            let policies = Vec::from_iter((has_guards && index % 2 == 1).then_some("office"));
            json!({"hostnames": [host], "policies": policies,
                "rules": [{"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "backend"}]}]})
        };
        let mut items = vec![
            json!({"kind": "Service", "name": "backend", "spec": {"endpoints": [{"address": backend.to_string()}]}}),
        ];
        let office = json!({"addresses": {"allow": ["10.0.0.0/8"]}});
        items.extend(
            has_guards.then(|| json!({"kind": "Policy", "name": "office", "spec": office})),
        );
        items.extend((0..size).map(
            |index| json!({"kind": "Route", "name": format!("r{index}"), "spec": route(index)}),
        ));
        let raftgate = Raftgate::start(&[]).await;
        let put = async |path: String, body: Value| {
            let request = raftgate
                .client
                .put(raftgate.admin(MEASURED, &path))
                .header("raftgate-timeout", "30s");
            request
                .json(&body)
                .send()
                .await
                .unwrap()
                .error_for_status()
                .unwrap();
        };
        put("/v1/config?wait=live".to_owned(), json!({"items": items})).await;
        let mut times = Vec::new();
        for index in size..size + ADDITIONS {
            times.push(timed(put(format!("/v1/routes/r{index}"), route(index))).await);
        }
        times.sort();
        println!(
            "{size:>9} {label:<70} {:>8.2} ms",
            times[ADDITIONS / 2].as_secs_f64() * 1000.0
        );
    }
}

fn print(size: usize, label: &str, time: Duration) {
    println!("{size:>9} {label:<70} {:>8.2} s", time.as_secs_f64());
}

async fn timed<T>(work: impl Future<Output = T>) -> Duration {
    let started = Instant::now();
    work.await;
    started.elapsed()
}

/// Returns the measured node's peak resident memory so far, in KiB.
fn high_water(raftgate: &Raftgate) -> u64 {
    let text =
        fs::read_to_string(format!("/proc/{}/status", raftgate.processes.id(MEASURED))).unwrap();
    let line = text
        .lines()
        .find(|line| line.starts_with("VmHWM:"))
        .unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Returns the size of the newest snapshot. The log entries that follow the snapshot may take up
/// just as much space.
async fn snapshot_bytes(raftgate: &Raftgate) -> u64 {
    let text = raftgate
        .client
        .get(raftgate.admin(MEASURED, "/metrics"))
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    let line = text
        .lines()
        .find(|line| line.starts_with("raftgate_raft_snapshot_size_bytes "));
    line.and_then(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok())
        .unwrap_or(0.0) as u64
}

/// Waits until the node at `address` routes requests.
async fn serves(address: &str, size: usize) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !request(address, size).await {
        assert!(
            Instant::now() < deadline,
            "the node is not serving requests"
        );
        sleep(POLL_INTERVAL).await;
    }
}

async fn request(address: &str, size: usize) -> bool {
    let Ok(stream) = TcpStream::connect(address).await else {
        return false;
    };
    let Ok((mut sender, connection)) =
        http1::handshake::<_, Empty<bytes::Bytes>>(TokioIo::new(stream)).await
    else {
        return false;
    };
    tokio::spawn(connection);
    let path = format!("/svc-{}/v1/items", fastrand::usize(..size));
    let request = Request::builder()
        .method(Method::GET)
        .uri(path)
        .header("host", HOST)
        .body(Empty::new())
        .unwrap();
    match sender.send_request(request).await {
        Ok(response) => {
            response.status().is_success() && response.into_body().collect().await.is_ok()
        }
        Err(_) => false,
    }
}

async fn traffic(
    address: String,
    size: usize,
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
) {
    while !stop.load(Ordering::Relaxed) {
        let is_good = request(&address, size).await;
        sent.fetch_add(1, Ordering::Relaxed);
        failed.fetch_add(u64::from(!is_good), Ordering::Relaxed);
    }
}
