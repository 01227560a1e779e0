//! Applies single changes that contain many routes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value as Json, json};

use super::act::{Act, FaultError};
use crate::cluster::{Cluster, wait_for};

/// The maximum number of operations in a transaction (`/v1/transactions`). The body stays below the
/// 4 MiB size limit.
const ROUTES: u32 = 10_000;
/// The longest deadline that the gateway accepts.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// All members must serve the change within this time after it is acknowledged.
const LIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between memory samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum growth in a node's resident memory while it proposes, appends, applies and publishes
/// the change. The measured growth for a debug build is 52 MiB.
const GROWTH_MAX_KIB: u64 = 128 * 1024;

/// Creates and then deletes the routes, while monitoring each node's memory.
pub(super) async fn change(act: &mut Act<'_>) -> Result<(), FaultError> {
    let cluster = act.cluster();
    act.nodes = cluster.members();
    let Some(&through) = act.shuffled(None).first() else {
        return Err(FaultError::Missed("no members".to_owned()));
    };
    let put = transaction("put");
    act.begin(format!(
        "{ROUTES} routes in one transaction of {} bytes, through node {through}",
        put.to_string().len()
    ));
    let before = resident(cluster).await?;
    let others = routes(cluster, through).await.unwrap_or_default();
    let mut peak = before.clone();
    let made = watched(
        cluster,
        &mut peak,
        apply(cluster, through, &put, |count| count >= u64::from(ROUTES)),
    )
    .await;
    if let Ok(took) = &made {
        act.took_effect(format!(
            "{others} routes before; all members serve {ROUTES} more after {} ms",
            took.as_millis()
        ));
        act.hold().await;
        act.heal();
    }
    // Always delete the routes, because a write with an unknown outcome may have created them.
    let removed = watched(
        cluster,
        &mut peak,
        apply(cluster, through, &transaction("delete"), |count| {
            count < u64::from(ROUTES)
        }),
    )
    .await;
    made?;
    let took = removed?;
    let growths = growths(&before, &peak);
    if let Some((id, growth)) = growths.iter().find(|(_, growth)| **growth > GROWTH_MAX_KIB) {
        let growth = growth / 1024;
        let most = GROWTH_MAX_KIB / 1024;
        return Err(FaultError::Product(format!(
            "the memory usage of node {id} grew by {growth} MiB, which exceeds the {most} MiB \
             limit"
        )));
    }
    act.healed(format!(
        "removed after {} ms; resident memory in KiB: {before:?} before, peak growth {growths:?}",
        took.as_millis()
    ));
    Ok(())
}

/// Submits `count` routes with paths of `path_bytes`. The outcome may stay unknown, because only the other
/// clients' writes must succeed.
pub(super) async fn submit(
    cluster: &Cluster,
    node: u32,
    count: usize,
    path_bytes: usize,
) -> Result<(), FaultError> {
    let operation = |n| {
        let path = json!({"type": "Exact", "value": format!("/{n:0path_bytes$}")});
        let spec = json!({"hostnames": ["large.test"], "rules": [{"matches": [{"path": path}]}]});
        json!({"op": "put", "kind": "Route", "name": format!("huge-{n:05}"), "spec": spec})
    };
    let body = json!({"operations": Vec::from_iter((0..count).map(operation))});
    match cluster
        .call_within(node, Method::POST, "/v1/transactions", &body, CALL_TIMEOUT)
        .await
    {
        Ok((400..500, problem)) => Err(FaultError::Missed(problem.to_string())),
        _ => Ok(()),
    }
}

/// Builds a transaction that puts or deletes all routes.
fn transaction(op: &str) -> Json {
    let operation = |n: u32| {
        let name = format!("huge-{n:05}");
        let spec = json!({
            "hostnames": [format!("{name}.test")],
            "rules": [{"backendRefs": [{"name": crate::history::backend_of(u64::from(n))}]}],
        });
        let mut operation = json!({"op": op, "kind": "Route", "name": name});
        if op == "put" {
            operation["spec"] = spec;
        }
        operation
    };
    json!({"operations": (0..ROUTES).map(operation).collect::<Vec<_>>()})
}

/// Sends a transaction and waits until every member serves the expected number of routes. Returns
/// the elapsed time.
async fn apply(
    cluster: &Cluster,
    through: u32,
    transaction: &Json,
    is_there: impl Fn(u64) -> bool,
) -> Result<Duration, FaultError> {
    let began = Instant::now();
    let called = cluster
        .call_within(
            through,
            Method::POST,
            "/v1/transactions",
            transaction,
            CALL_TIMEOUT,
        )
        .await;
    let (status, body) = called.map_err(|error| FaultError::Missed(format!("{error:#}")))?;
    if !(200..300).contains(&status) {
        return Err(FaultError::Missed(format!("{status}: {}", body["detail"])));
    }
    for id in cluster.members() {
        let live = wait_for(LIVE_TIMEOUT, || async {
            routes(cluster, id).await.filter(|&count| is_there(count))
        })
        .await;
        if live.is_none() {
            return Err(FaultError::Product(format!(
                "node {id} was still not serving the change {LIVE_TIMEOUT:?} after it was made"
            )));
        }
    }
    Ok(began.elapsed())
}

/// Returns the number of routes that a node serves.
async fn routes(cluster: &Cluster, id: u32) -> Option<u64> {
    cluster.get(id, "/v1/table").await?["routes"].as_u64()
}

/// Runs `work`, and records each node's peak resident memory in `peak`.
async fn watched<T>(
    cluster: &Cluster,
    peak: &mut BTreeMap<u32, u64>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(SAMPLE_INTERVAL, work.as_mut()).await {
            Ok(done) => return done,
            Err(_) => {
                for (id, now) in resident(cluster).await.unwrap_or_default() {
                    let most = peak.entry(id).or_insert(now);
                    *most = now.max(*most);
                }
            }
        }
    }
}

/// Returns the resident memory of each running member, in KiB.
async fn resident(cluster: &Cluster) -> anyhow::Result<BTreeMap<u32, u64>> {
    let mut found = BTreeMap::new();
    for id in cluster.members() {
        let Some(pid) = cluster.node(id).pid().await else {
            continue;
        };
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let resident = resident_kib(&status);
        found.insert(
            id,
            resident.ok_or_else(|| anyhow::anyhow!("/proc/{pid}/status has no VmRSS line"))?,
        );
    }
    Ok(found)
}

fn resident_kib(status: &str) -> Option<u64> {
    status.lines().find_map(|line| {
        line.strip_prefix("VmRSS:")?
            .trim()
            .strip_suffix("kB")?
            .trim()
            .parse()
            .ok()
    })
}

fn growths(before: &BTreeMap<u32, u64>, peak: &BTreeMap<u32, u64>) -> BTreeMap<u32, u64> {
    before
        .iter()
        .map(|(id, kib)| {
            (
                *id,
                peak.get(id).map_or(0, |most| most.saturating_sub(*kib)),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_has_the_maximum_size() {
        let put = transaction("put");
        assert_eq!(put["operations"].as_array().map(Vec::len), Some(10_000));
        assert!(put.to_string().len() < 4 * 1024 * 1024);
        assert!(transaction("delete")["operations"][0].get("spec").is_none());
    }

    #[test]
    fn memory_growth_is_measured_at_the_peak() {
        assert_eq!(
            resident_kib("Name:\tx\nVmHWM:\t  99 kB\nVmRSS:\t   1234 kB\n"),
            Some(1234)
        );
        assert_eq!(resident_kib("Name:\tx\n"), None);
        let before = BTreeMap::from([(1, 100), (2, 100), (3, 100)]);
        let peak = BTreeMap::from([(1, 150), (2, 90)]);
        assert_eq!(
            growths(&before, &peak),
            BTreeMap::from([(1, 50), (2, 0), (3, 0)])
        );
    }
}
