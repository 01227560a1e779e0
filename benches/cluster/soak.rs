//! `-- soak MINUTES`: sends requests at 70 % of the node's capacity while routes change.
//!
//! As in `-- changes`, the first node runs on core 0 and everything else runs on core 1. The run
//! has three phases:
//!
//! 1. Make enough changes to fill the history and the log to their limits, so that any later memory
//!    growth indicates a leak.
//! 2. Measure the maximum request rate with a closed-loop load while changes continue.
//! 3. Send open-loop requests at 70 % of that rate. The request count, failures, latency, and the
//!    node's memory usage and CPU time are reported once a minute.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::changes::{
    CONNECTIONS, MEASURED, Pace, backend, change, memory, pin, put_configuration, requests,
};
use super::nodes::Raftgate;

/// The number of routes in the table.
const ROUTES: usize = 10_000;
const CHANGES_PER_SECOND: u64 = 20;
/// The number of requests per second during the first phase.
const FILLING_RATE: f64 = 2_000.0;
const SHARE_OF_SATURATION: f64 = 0.7;
/// The change rate during the first phase. The phase makes 48,000 changes, which fill both the
/// history (10,000 revisions) and the log (16 MiB).
const FILLING_CHANGES_PER_SECOND: u64 = 800;
const FILLING_TIME: Duration = Duration::from_secs(60);
const SATURATION_TIME: Duration = Duration::from_secs(10);
/// The permitted growth of the node's memory after the first minute, in percent.
const GROWTH_MAX: f64 = 5.0;

/// The results of one period of load.
struct Stretch {
    times: Vec<Duration>,
    failed: u64,
}

pub(crate) async fn measure(minutes: u64) {
    let backend = backend().await;
    let raftgate = Arc::new(Raftgate::start(&[]).await);
    put_configuration(&raftgate, ROUTES, [1, 1], backend).await;
    pin(std::process::id(), 1);
    (0..3).for_each(|index| pin(raftgate.processes.id(index), usize::from(index != MEASURED)));
    let stop = Arc::new(AtomicBool::new(false));
    let filling = tokio::spawn(change(
        Arc::clone(&raftgate),
        ROUTES,
        FILLING_CHANGES_PER_SECOND,
        Arc::clone(&stop),
    ));
    let before = memory(&raftgate);
    let filled = stretch(&raftgate, Some(FILLING_RATE), FILLING_TIME).await;
    stop.store(true, Ordering::Relaxed);
    let changes = filling.await.unwrap();
    let before = before as f64 / 1024.0;
    let after = memory(&raftgate) as f64 / 1024.0;
    println!(
        "warm-up: {changes} changes, {} failed requests; memory {before:.1} MiB before, \
         {after:.1} MiB after",
        filled.failed
    );
    stop.store(false, Ordering::Relaxed);
    let changing = tokio::spawn(change(
        Arc::clone(&raftgate),
        ROUTES,
        CHANGES_PER_SECOND,
        Arc::clone(&stop),
    ));
    let saturated = stretch(&raftgate, None, SATURATION_TIME).await;
    let max_rate = saturated.times.len() as f64 / SATURATION_TIME.as_secs_f64();
    let rate = max_rate * SHARE_OF_SATURATION;
    println!(
        "saturation: {max_rate:.0} requests per second, {} failed; continuing at {rate:.0} per \
         second",
        saturated.failed
    );
    println!(
        "{:>6} {:>9} {:>7} {:>9} {:>9} {:>9} {:>9}",
        "minute", "requests", "failed", "p50 us", "p99 us", "MiB", "CPU %"
    );
    let mut failed = filled.failed + saturated.failed;
    let mut first = None;
    let mut last = 0;
    for minute in 1..=minutes {
        let begun = Instant::now();
        let cpu = raftgate.processes.cpu_time_of(MEASURED);
        let stretch = stretch(&raftgate, Some(rate), Duration::from_secs(60)).await;
        let cpu = (raftgate.processes.cpu_time_of(MEASURED) - cpu).as_secs_f64()
            / begun.elapsed().as_secs_f64();
        last = memory(&raftgate);
        first.get_or_insert(last);
        failed += stretch.failed;
        let at = |share: f64| {
            stretch.times[(stretch.times.len() as f64 * share) as usize].as_secs_f64() * 1e6
        };
        println!(
            "{minute:>6} {:>9} {:>7} {:>9.0} {:>9.0} {:>9.1} {:>9.0}",
            stretch.times.len(),
            stretch.failed,
            at(0.5),
            at(0.99),
            last as f64 / 1024.0,
            cpu * 100.0
        );
    }
    stop.store(true, Ordering::Relaxed);
    let changes = changing.await.unwrap();
    let growth = (last as f64 / first.unwrap_or(last) as f64 - 1.0) * 100.0;
    let verdict = if failed == 0 && growth <= GROWTH_MAX {
        "holds"
    } else {
        "MISSED"
    };
    println!(
        "{changes} changes, {failed} requests failed, memory {growth:+.1} % since the first \
         minute: {verdict}"
    );
}

/// Sends requests over all connections for `length`. Without a `rate`, each connection sends its
/// next request as soon as the previous one completes.
async fn stretch(raftgate: &Arc<Raftgate>, rate: Option<f64>, length: Duration) -> Stretch {
    let failed = Arc::new(AtomicU64::new(0));
    let period = rate.map_or(Duration::ZERO, |rate| {
        Duration::from_secs_f64(CONNECTIONS as f64 / rate)
    });
    let mut clients = JoinSet::new();
    for client in 0..CONNECTIONS {
        let first = Instant::now() + period * client as u32 / CONNECTIONS as u32;
        let pace = Pace {
            first,
            period,
            length,
        };
        clients.spawn(requests(
            raftgate.proxy(MEASURED),
            ROUTES,
            pace,
            Arc::clone(&failed),
        ));
    }
    let mut times: Vec<Duration> = clients.join_all().await.into_iter().flatten().collect();
    times.sort();
    Stretch {
        times,
        failed: failed.load(Ordering::Relaxed),
    }
}
