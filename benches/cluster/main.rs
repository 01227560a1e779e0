//! Benchmarks a three-node cluster: `cargo bench --bench cluster`.
//!
//! The nodes run as processes on the loopback interface. They store their data under the target
//! directory and perform real disk syncs. `benches/writes.sh` measures writes. The default run measures:
//!
//! - linearizable reads, with 64 clients
//! - the time from a write's response until the change is live on all nodes, both on an idle
//!   cluster and at 500 changes per second, using the nodes' own monotonic publication timestamps
//!
//! If etcd is installed (Debian package `etcd-server`), a three-member etcd cluster is measured in
//! alternating rounds. The etcd values are the same size as raftgate's documents, and the etcd
//! reads are linearizable. Both clients use one HTTP/2 connection per node. CPU time is reported
//! per operation, summed over the three nodes, and excludes the client.
//!
//! Other modes:
//!
//! - `-- failover`: the gap in writes after the leader is killed with `kill -9`, and the duration
//!   of a leadership transfer.
//! - `-- changes 10000 1000000`: the effect of 500 changes per second on proxied requests for each
//!   given number of routes, and the node's memory usage before and after ten minutes of changes.
//! - `-- scale 1000000`: the time to apply a configuration with the given number of routes on all
//!   nodes, to send it again with one change, to read it, to restart a node from disk, and to send
//!   the configuration to a learner as a snapshot. Then the time to add one route, with and without guards.
//! - `-- domains 10000 100000`: the start, the memory, a write and a handshake with this many automatic certificates.
//! - `-- soak 10`: a ten-minute run at 70 % of the maximum request rate while routes change.
//! - `-- endpoints`: the effect of a failing backend on clients, compared with HAProxy.
//! - `-- tls`: the latency of writes with and without TLS between the nodes.
//! - `-- registry`: the time for a change in Consul to reach all nodes, compared with Traefik.
//!
//! | Variable | Default | Meaning |
//! |---|---|---|
//! | `ROUNDS` | 3 | The number of rounds |
//! | `SECONDS_PER_ROUND` | 5 | The duration of a round |
//! | `TRIALS` | 20 | The number of failover trials |
//! | `SECONDS_OF_CHANGES` | 600 | How long memory usage is sampled after the rounds |
//! | `CHANGES` | 60 | The number of registry changes |
//! | `CHANGES_A_SECOND` | 500 | The change rate for `-- changes` |
//! | `PROGRAM` | this build | The executable that the nodes run |

#![expect(clippy::print_stdout, reason = "a benchmark prints its table")]
#![expect(clippy::unwrap_used, reason = "a benchmark should stop on any error")]

mod changes;
mod domains;
mod endpoints;
mod failover;
mod nodes;
mod peer_tls;
mod registry;
mod scale;
mod soak;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::Method;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use nodes::{Etcd, Processes, Raftgate};

fn monotonic_nanos() -> u128 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as u128 * 1_000_000_000 + now.tv_nsec as u128
}

fn document(path: &str) -> Value {
    json!({"hostnames": ["bench.example.com"], "rules": [{"matches": [{"path": {"type": "PathPrefix",
        "value": path}}], "backendRefs": [{"name": "backend"}]}]})
}

/// The results of one round of load.
#[derive(Clone)]
struct Round {
    rate: f64,
    p50: Duration,
    p99: Duration,
    /// The CPU time per operation, summed over all nodes.
    cpu: Duration,
}

/// Runs `clients` tasks that each call `operation(client, sequence)` in a loop for `length`.
async fn load<F, O>(processes: &Processes, clients: usize, length: Duration, operation: F) -> Round
where
    F: Fn(usize, u64) -> O + Send + Sync + 'static,
    O: Future<Output = ()> + Send,
{
    let operation = Arc::new(operation);
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    let started = Instant::now();
    let cpu_before = processes.cpu_time();
    for client in 0..clients {
        let operation = Arc::clone(&operation);
        let stop = Arc::clone(&stop);
        tasks.spawn(async move {
            let mut times = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                let begun = Instant::now();
                operation(client, times.len() as u64).await;
                times.push(begun.elapsed());
            }
            times
        });
    }
    tokio::time::sleep(length).await;
    stop.store(true, Ordering::Relaxed);
    let mut times: Vec<Duration> = tasks.join_all().await.into_iter().flatten().collect();
    let rate = times.len() as f64 / started.elapsed().as_secs_f64();
    let cpu = (processes.cpu_time() - cpu_before) / times.len() as u32;
    times.sort();
    Round {
        cpu,
        rate,
        p50: times[times.len() / 2],
        p99: times[times.len() * 99 / 100],
    }
}

fn print_rounds(label: &str, mut rounds: Vec<Round>) -> f64 {
    rounds.sort_by(|a, b| a.rate.total_cmp(&b.rate));
    let median = &rounds[rounds.len() / 2];
    let low = rounds[0].rate;
    let high = rounds[rounds.len() - 1].rate;
    let Round {
        rate,
        p50,
        p99,
        cpu,
    } = median;
    println!(
        "{label:<39} {rate:>6.0}/s ({low:.0}-{high:.0})   p50 {p50:>8.2?}   p99 {p99:>8.2?}   CPU \
         {:>4} us",
        cpu.as_micros()
    );
    median.rate
}

fn print_times(label: &str, mut times: Vec<Duration>) {
    times.sort();
    let at = |share: usize| times[(times.len() - 1) * share / 100];
    println!(
        "{label:<39} p50 {:>9.2?}   p99 {:>9.2?}   max {:>9.2?}   ({} writes)",
        at(50),
        at(99),
        at(100),
        times.len()
    );
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

async fn measure_reads(
    raftgate: &Arc<Raftgate>,
    etcd: Option<&Arc<Etcd>>,
    rounds: u64,
    length: Duration,
) {
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..rounds {
        let target = Arc::clone(raftgate);
        let read = move |client: usize, _| {
            let target = Arc::clone(&target);
            async move {
                target
                    .call(client % 3, Method::GET, "/v1/routes/k1", String::new())
                    .await;
            }
        };
        ours.push(load(&raftgate.processes, 64, length, read).await);
        let Some(etcd) = etcd else { continue };
        let target = Arc::clone(etcd);
        let read = move |client: usize, _| {
            let target = Arc::clone(&target);
            async move { target.read(client % 3, "k1").await.unwrap() }
        };
        theirs.push(load(&etcd.processes, 64, length, read).await);
    }
    report("linearizable reads, 64 clients", ours, theirs);
}

fn report(label: &str, ours: Vec<Round>, theirs: Vec<Round>) {
    let our_rate = print_rounds(&format!("raftgate {label}"), ours);
    if !theirs.is_empty() {
        let their_rate = print_rounds(&format!("etcd     {label}"), theirs);
        println!(
            "{:<39} {:>8.2}",
            "         ratio to etcd",
            our_rate / their_rate
        );
    }
}

/// Measures the time from a write's response until the change is live on all nodes. The time is
/// zero if the change was live before the response arrived.
async fn measure_live(raftgate: &Arc<Raftgate>) {
    let mut idle = Vec::new();
    for number in 0..300 {
        let revision = raftgate
            .put(number % 3, "live", &format!("/live/{}", fastrand::u64(..)))
            .await;
        let responded_at = monotonic_nanos();
        idle.push((raftgate.live_at(revision).await, responded_at));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    print_times(
        "answered to live, idle",
        idle.into_iter().map(difference).collect(),
    );

    let mut tasks = JoinSet::new();
    let mut ticks = tokio::time::interval(Duration::from_millis(2));
    for number in 0..2_500usize {
        ticks.tick().await;
        let target = Arc::clone(raftgate);
        tasks.spawn(async move {
            let revision = target
                .put(
                    number % 3,
                    &format!("live{}", number % 100),
                    &format!("/live/{}", fastrand::u64(..)),
                )
                .await;
            (revision, monotonic_nanos())
        });
        // Nodes keep the timestamps of the last few thousand publications, so a sample of them can
        // be queried after the load.
    }
    let mut busy = Vec::new();
    for (revision, responded_at) in tasks
        .join_all()
        .await
        .into_iter()
        .filter(|_| fastrand::u8(..) < 64)
    {
        busy.push((raftgate.live_at(revision).await, responded_at));
    }
    print_times(
        "answered to live, 500 changes/s",
        busy.into_iter().map(difference).collect(),
    );
}

fn difference((live, responded_at): (u128, u128)) -> Duration {
    Duration::from_nanos(live.saturating_sub(responded_at) as u64)
}

#[tokio::main]
async fn main() {
    // The clients need a crypto provider, although they do not use TLS here.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let rounds = setting("ROUNDS", 3);
    let length = Duration::from_secs(setting("SECONDS_PER_ROUND", 5));
    if std::env::args().any(|argument| argument == "failover") {
        return failover::measure(setting("TRIALS", 20)).await;
    }
    if std::env::args().any(|argument| argument == "endpoints") {
        return endpoints::measure().await;
    }
    if std::env::args().any(|argument| argument == "tls") {
        return peer_tls::measure().await;
    }
    if std::env::args().any(|argument| argument == "registry") {
        return registry::measure(setting("CHANGES", 60)).await;
    }
    if let Some(address) = std::env::args()
        .skip_while(|argument| argument != "backend")
        .nth(1)
    {
        return endpoints::serve(&address).await;
    }
    let given: Vec<usize> = std::env::args()
        .filter_map(|argument| argument.parse().ok())
        .collect();
    let sizes = if given.is_empty() {
        vec![10_000]
    } else {
        given.clone()
    };
    if std::env::args().any(|argument| argument == "changes") {
        let changing = Duration::from_secs(setting("SECONDS_OF_CHANGES", 600));
        let changes_a_second = setting("CHANGES_A_SECOND", 500);
        return changes::measure(
            &sizes,
            changes::Plan {
                rounds,
                length,
                changing,
                changes_a_second,
            },
        )
        .await;
    }
    if std::env::args().any(|argument| argument == "soak") {
        let minutes = given.first().map_or(10, |minutes| *minutes as u64);
        return soak::measure(minutes).await;
    }
    if std::env::args().any(|argument| argument == "domains") {
        return domains::measure(&sizes).await;
    }
    if std::env::args().any(|argument| argument == "scale") {
        return scale::measure(&sizes).await;
    }
    let raftgate = Arc::new(Raftgate::start(&[]).await);
    let etcd = Etcd::start(&[]).await.map(Arc::new);
    if etcd.is_none() {
        println!(
            "etcd is not installed (Debian package etcd-server), so only raftgate will be measured"
        );
    }
    // Without the routes' service, each write would also build a warning.
    let service = json!({"endpoints": [{"address": "127.0.0.1:9"}]});
    raftgate
        .call(0, Method::PUT, "/v1/services/backend", service.to_string())
        .await;
    for key in 0..100 {
        raftgate
            .put(0, &format!("k{key}"), &format!("/warm/{key}"))
            .await;
    }
    if let Some(etcd) = &etcd {
        etcd.put(0, "k1").await.unwrap();
    }
    measure_reads(&raftgate, etcd.as_ref(), rounds, length).await;
    measure_live(&raftgate).await;
}
