//! Compares one node with HAProxy under attack: `cargo bench --bench attacks`.
//!
//! The attacks are slowhttptest's slow clients (slow headers, slow bodies, ranges and slow reads)
//! and HTTP/2 frame floods. Each attack runs against one target at a time. Meanwhile, a
//! well-behaved client sends 100 requests per second over keep-alive connections and 20 per second
//! over new connections. The client is open-loop, so latency is measured from each request's
//! scheduled send time.
//!
//! The output shows the client's median and 99th-percentile latency and its failure count. It also
//! shows the target's memory usage (PSS) before the attack, at its peak, and ten seconds after the
//! attack. The target runs one worker on core 0, and everything else runs on core 1.
//!
//! `-- NAME ...` runs only the named attacks. `-- idle [COUNT]` measures the memory used by a
//! connection that is idle after one request, averaged over `COUNT` connections (default 10,000;
//! `ulimit -n` must be at least twice `COUNT`).
//!
//! `SECONDS_PER_ATTACK` sets the duration of each attack (default 60). The benchmark requires
//! slowhttptest, and also HAProxy for the comparison (Debian packages: slowhttptest, haproxy).

#![expect(clippy::print_stdout, reason = "a benchmark prints its table")]
#![expect(clippy::unwrap_used, reason = "a benchmark should stop on any error")]

mod client;
mod floods;
#[expect(dead_code, reason = "only the proxy tests use the rest of this module")]
#[path = "../../src/proxy/src/tests/frames.rs"]
mod frames;
mod idle;
mod slow;
mod targets;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use client::{Report, Schedule};
use floods::FLOODS;
use slow::SLOW;
use targets::Target;

/// How long to wait after an attack before measuring the target's memory usage again.
const RECOVERY: Duration = Duration::from_secs(10);

/// The parameters and shared state of a running attack.
#[derive(Clone)]
struct Attack {
    address: std::net::SocketAddr,
    length: Duration,
    stop: Arc<AtomicBool>,
    /// The number of connections that the attack opened.
    connections: Arc<AtomicU64>,
}

fn print_header() {
    println!(
        "{:<18} {:<9} {:>9} {:>9} {:>9} {:>9} {:>13} {:>22} {:>8}",
        "attack",
        "target",
        "kept p50",
        "p99 us",
        "new p50",
        "p99 us",
        "failed",
        "MiB before, most, then",
        "opened"
    );
}

fn print_row(name: &str, target: &Target, [kept, new]: [Report; 2], memory: [u64; 3], opened: u64) {
    let [before, peak, after] = memory.map(|kib| kib as f64 / 1024.0);
    println!(
        "{name:<18} {:<9} {:>9} {:>9} {:>9} {:>9} {:>13} {:>22} {opened:>8}{}",
        target.name,
        kept.micros(0.5),
        kept.micros(0.99),
        new.micros(0.5),
        new.micros(0.99),
        format!(
            "{} of {}",
            kept.failed + new.failed,
            kept.sent() + new.sent()
        ),
        format!("{before:.1} {peak:.1} {after:.1}"),
        if target.is_alive() { "" } else { "  DEAD" }
    );
}

/// Samples the target's memory until `stop` is set, and returns the peak.
async fn watch_memory(target: Arc<Target>, stop: Arc<AtomicBool>) -> u64 {
    let mut peak = target.memory();
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(500)).await;
        peak = peak.max(target.memory());
    }
    peak
}

async fn attack(name: &str, target: &Arc<Target>, length: Duration) {
    let stop = Arc::new(AtomicBool::new(false));
    let attack = Attack {
        address: target.address,
        length,
        stop: Arc::clone(&stop),
        connections: Arc::default(),
    };
    let before = target.memory();
    let memory = tokio::spawn(watch_memory(Arc::clone(target), Arc::clone(&stop)));
    let attacking = match (
        SLOW.iter().find(|slow| slow.name == name),
        FLOODS.iter().find(|flood| flood.name == name),
    ) {
        (Some(slow), _) => Some(slow.start(&attack)),
        (_, Some(flood)) => Some(flood.start(&attack)),
        (None, None) => None,
    };
    let reports = client::run([
        Schedule::kept(target.address, length),
        Schedule::new(target.address, length),
    ])
    .await;
    stop.store(true, Ordering::Relaxed);
    if let Some(attacking) = attacking {
        tokio::task::spawn_blocking(move || attacking.join().unwrap())
            .await
            .unwrap();
    }
    let peak = memory.await.unwrap();
    tokio::time::sleep(RECOVERY).await;
    print_row(
        name,
        target,
        reports,
        [before, peak, target.memory()],
        attack.connections.load(Ordering::Relaxed),
    );
}

#[tokio::main]
async fn main() {
    targets::pin(std::process::id(), 1);
    let arguments: Vec<String> = std::env::args()
        .skip(1)
        .filter(|argument| !argument.starts_with('-'))
        .collect();
    let (backend, targets) = targets::start().await;
    if arguments.first().is_some_and(|argument| argument == "idle") {
        let count = arguments
            .get(1)
            .and_then(|count| count.parse().ok())
            .unwrap_or(10_000);
        idle::measure(&targets, count).await;
        return drop(backend);
    }
    let seconds = std::env::var("SECONDS_PER_ATTACK")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(60);
    let known = ["none"]
        .into_iter()
        .chain(SLOW.iter().map(|slow| slow.name))
        .chain(FLOODS.iter().map(|flood| flood.name));
    let known: Vec<&str> = known.collect();
    if let Some(unknown) = arguments
        .iter()
        .find(|name| !known.contains(&name.as_str()))
    {
        println!(
            "unknown attack {unknown}; valid values are {}",
            known.join(", ")
        );
        return;
    }
    let is_chosen =
        |name: &str| arguments.is_empty() || arguments.iter().any(|given| given == name);
    if SLOW.iter().any(|slow| is_chosen(slow.name)) && !slow::is_installed() {
        println!("slowhttptest is not installed (Debian package slowhttptest)");
        return;
    }
    print_header();
    for name in known.into_iter().filter(|name| is_chosen(name)) {
        for target in &targets {
            attack(name, target, Duration::from_secs(seconds)).await;
        }
    }
    drop(backend);
}
