//! Writes continuously while a test disrupts the cluster, and records which writes were
//! acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raftgate_identity::tls::ClientFiles;
use reqwest::StatusCode;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::certificates::builder;
use crate::harness::{Backend, Cluster, Load, Traffic, eventually, route, wait_for_responses};

/// A counter that makes every write in this process unique.
static NUMBERS: AtomicU64 = AtomicU64::new(1);

/// A task that sends 50 writes per second, each to a random node, and records the acknowledgements.
pub(crate) struct Writer {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    task: JoinHandle<Acknowledged>,
}

#[derive(Default)]
pub(crate) struct Acknowledged {
    /// The path of each acknowledged route, by route name.
    pub(crate) routes: BTreeMap<String, String>,
    pub(crate) revisions: Vec<u64>,
    pub(crate) times: Vec<Instant>,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
}

impl Acknowledged {
    /// Returns the longest gap between acknowledgements in the two seconds after `moment`.
    pub(crate) fn longest_gap_after(&self, moment: Instant) -> Duration {
        let gaps = self
            .times
            .windows(2)
            .filter(|pair| pair[1] > moment && pair[0] < moment + Duration::from_secs(2))
            .map(|pair| pair[1].duration_since(pair[0].max(moment)));
        gaps.max().expect("writes resume")
    }
}

/// The maximum number of writes in flight per node. With this limit, a slow machine gets fewer
/// writes instead of building up a queue in which writes time out.
const IN_FLIGHT_MAX: usize = 8;

impl Writer {
    /// Starts writing to the admin APIs at `bases`.
    pub(crate) fn start(bases: Vec<String>) -> Writer {
        Writer::start_with(bases, false)
    }

    /// Works like `start`, with an idempotency key on each write, so that a node may retry a write
    /// whose outcome is unknown.
    pub(crate) fn start_idempotent(bases: Vec<String>) -> Writer {
        Writer::start_with(bases, true)
    }

    fn start_with(bases: Vec<String>, is_idempotent: bool) -> Writer {
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::new(AtomicU64::new(0));
        let stopped = Arc::clone(&stop);
        let counted = Arc::clone(&count);
        let task = tokio::spawn(async move {
            // Use short timeouts and a limit per node, so that a dead node does not delay other
            // writes.
            let client = builder(&ClientFiles::default())
                .timeout(Duration::from_secs(10))
                .build()
                .unwrap();
            let mut tasks = tokio::task::JoinSet::new();
            let mut ticks = tokio::time::interval(Duration::from_millis(20));
            let slots: Vec<_> = bases
                .iter()
                .map(|_| Arc::new(Semaphore::new(IN_FLIGHT_MAX)))
                .collect();
            while !stopped.load(Ordering::Relaxed) {
                ticks.tick().await;
                let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
                let name = format!("r{number}");
                let path = format!("/written/{number}");
                let node = fastrand::usize(..bases.len());
                let Ok(slot) = Arc::clone(&slots[node]).try_acquire_owned() else {
                    continue;
                };
                let base = bases[node].clone();
                let client = client.clone();
                let counted = Arc::clone(&counted);
                tasks.spawn(async move {
                    let mut request = client
                        .put(format!("{base}/v1/routes/{name}"))
                        .json(&route(&path, "backend"));
                    if is_idempotent {
                        request = request.header("idempotency-key", &name);
                    }
                    let response = request.send().await;
                    drop(slot);
                    let outcome = match response {
                        Ok(response) => {
                            let status = response.status();
                            counted.fetch_add(u64::from(status.is_success()), Ordering::Relaxed);
                            (
                                Some(status),
                                response.json::<Value>().await.unwrap_or(Value::Null),
                            )
                        }
                        // The connection failed, so the request was never sent.
                        Err(error) if error.is_connect() => (
                            Some(StatusCode::SERVICE_UNAVAILABLE),
                            json!({"outcome": "notApplied"}),
                        ),
                        Err(_) => (None, Value::Null),
                    };
                    (name, path, outcome, Instant::now())
                });
            }
            let mut acknowledged = Acknowledged::default();
            while let Some(done) = tasks.join_next().await {
                let (name, path, (status, body), time) = done.unwrap();
                match status {
                    Some(status) if status.is_success() => {
                        acknowledged
                            .revisions
                            .push(body["revision"].as_u64().unwrap());
                        acknowledged.times.push(time);
                        acknowledged.routes.insert(name, path);
                    }
                    Some(_) if body["outcome"] == "notApplied" => acknowledged.refused += 1,
                    Some(_) if body["outcome"] == "unknown" => acknowledged.unknown += 1,
                    None => acknowledged.unknown += 1,
                    Some(status) => {
                        panic!("a failed write must report its outcome: {status} {body}")
                    }
                }
            }
            acknowledged.times.sort();
            acknowledged
        });
        Writer {
            stop,
            acknowledged: count,
            task,
        }
    }

    /// Waits until `more` additional writes are acknowledged.
    pub(crate) async fn wait_for(&self, more: u64) {
        let acknowledged = self.acknowledged.load(Ordering::Relaxed) + more;
        let enough =
            || async { (self.acknowledged.load(Ordering::Relaxed) > acknowledged).then_some(()) };
        eventually("enough acknowledged writes", enough).await;
    }

    pub(crate) async fn finish(self) -> Acknowledged {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Checks that every node in `indexes` has every acknowledged write, and that no revision was
/// acknowledged twice.
pub(crate) async fn check_nothing_lost(
    cluster: &Cluster,
    indexes: &[usize],
    acknowledged: &Acknowledged,
) {
    let mut revisions = acknowledged.revisions.clone();
    revisions.sort_unstable();
    revisions.dedup();
    assert_eq!(
        revisions.len(),
        acknowledged.revisions.len(),
        "a revision was acknowledged twice"
    );
    for &index in indexes {
        let mut found = BTreeMap::new();
        let mut next = String::new();
        loop {
            let page = cluster
                .get(index, &format!("/v1/routes?limit=500{next}"))
                .await
                .expect("a page of routes");
            for item in page["items"].as_array().unwrap() {
                let value = item["spec"]["rules"][0]["matches"][0]["path"]["value"]
                    .as_str()
                    .unwrap_or_default();
                found.insert(item["name"].as_str().unwrap().to_owned(), value.to_owned());
            }
            match page["continue"].as_str() {
                Some(token) if !token.is_empty() => next = format!("&continue={token}"),
                _ => break,
            }
        }
        for (name, path) in &acknowledged.routes {
            assert_eq!(
                found.get(name),
                Some(path),
                "node {}: {name} was acknowledged",
                index + 1
            );
        }
    }
}

pub(crate) async fn with_backend(load: Load) -> (Cluster, Backend) {
    let backend = Backend::start("backend").await;
    let cluster = Cluster::start_with(load).await;
    cluster
        .put(0, "/v1/services/backend", &backend.service())
        .await;
    let revision = cluster
        .put(1, "/v1/routes/steady", &route("/steady", "backend"))
        .await;
    cluster.wait_agreement(&[0, 1, 2], revision).await;
    (cluster, backend)
}

pub(crate) fn admin_bases(cluster: &Cluster) -> Vec<String> {
    cluster.nodes.iter().map(|node| node.admin("")).collect()
}

/// The number of good responses per node that a test phase waits for.
const PHASE_RESPONSES: u64 = 50;
const PHASE_WRITES: u64 = 20;

pub(crate) async fn wait_for_traffic(traffic: &[Traffic]) {
    wait_for_responses(traffic, PHASE_RESPONSES).await;
}

/// Waits until requests and writes have both succeeded for a while.
pub(crate) async fn wait_for_phase(traffic: &[Traffic], writer: &Writer) {
    tokio::join!(wait_for_traffic(traffic), writer.wait_for(PHASE_WRITES));
}
