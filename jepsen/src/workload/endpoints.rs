//! `endpoints`: instances register with a service, renew, drain, leave and die, while the clients of `register` go on.
//!
//! A node that answers at some version of the endpoints knows everything that was acknowledged up to it. So its list must hold each instance that
//! registered by then and has renewed since, as it was acknowledged, and none that left. Equal versions have equal digests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value as Json, json};

use super::{Choice, TestContext};
use crate::cluster::{Cluster, wait_for};

/// Those that are there in the end.
const LAST: [u32; 3] = [10_000, 10_001, 10_002];
const SERVICE: &str = "/v1/services/registered";
const INSTANCES: u32 = 9;
const TTL: &str = "10s";
/// Each member gets a renewal several times within that time, so that one which cannot pass it on does no harm.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// For one call: an instance that waits for one node renews at no other.
const PATIENCE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Of a hundred renewals, those in place of which something else happens.
const EVENTS: u32 = 25;
/// From the last renewal until the endpoint is gone, with an election between them.
const SETTLE_PATIENCE: Duration = Duration::from_secs(40);
/// The generators of the instances come after all others.
const FIRST_INSTANCE: u32 = 4_000;
/// Violations that are kept.
const SHOWN_MAX: usize = 10;

/// What the instances did, and what is wrong with what nodes said.
#[derive(Debug, Default)]
pub(crate) struct EndpointLog(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    instances: BTreeMap<u32, Known>,
    /// The newest version that was acknowledged to each instance.
    acknowledged: BTreeMap<u32, u64>,
    /// Instances with a renewal that got no response. A paused node handles it when it wakes, and so undoes a change in between.
    unanswered: BTreeSet<u32>,
    /// The digest of each version that a node had.
    digests: BTreeMap<u64, String>,
    wrong: Vec<String>,
    looked_at: u64,
}

/// What an instance knows of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Known {
    /// Acknowledged at this version: there, and whether it drains.
    There { version: u64, drains: bool },
    /// Acknowledged at this version.
    Gone { version: u64 },
    /// A change is under way, or its outcome is unknown, or it stopped renewing.
    Unsure,
}

impl EndpointLog {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, identity: u32, known: Known) {
        self.inner().instances.insert(identity, known);
    }

    /// Notes a response at `version`. One from a node that lacks the instance's last change says nothing about the present.
    fn acknowledge(&self, identity: u32, version: u64, known: Known) {
        let mut log = self.inner();
        if log
            .acknowledged
            .get(&identity)
            .is_none_or(|newest| *newest <= version)
        {
            log.acknowledged.insert(identity, version);
            log.instances.insert(identity, known);
        }
    }
}

fn id(identity: u32) -> String {
    format!("instance-{identity}")
}

fn address(identity: u32) -> String {
    format!("127.0.0.1:{}", 20_000 + identity)
}

/// Makes the service.
pub(crate) async fn set_up(cluster: &Cluster) -> anyhow::Result<()> {
    let made = wait_for(SETTLE_PATIENCE, || async {
        let (status, _) = cluster
            .call(1, Method::PUT, SERVICE, &json!({"endpoints": []}))
            .await
            .ok()?;
        let level = cluster
            .call(
                1,
                Method::DELETE,
                &format!("{SERVICE}/endpoints/none"),
                &Json::Null,
            )
            .await
            .ok()?
            .0;
        (status < 300 && level == 200).then_some(())
    });
    made.await
        .ok_or_else(|| anyhow::anyhow!("the service that instances register with was not made"))
}

/// One instance, until the test ends. After a change whose outcome is unknown it goes on as another one: the change may come later. After a
/// renewal without a response it does so before its next change.
pub(super) async fn run(scene: TestContext, instance: u32) {
    let mut choice = Choice::new(scene.seed, FIRST_INSTANCE + instance);
    let mut turn = instance as usize;
    let mut drains = false;
    let mut identity = instance;
    // Renewals since it was away: the first may come while the leader removes it.
    let mut renewals = 0;
    while !scene.stopped() {
        let members = scene.cluster.members();
        let Some(&node) = members.get(turn % members.len().max(1)) else {
            return;
        };
        turn += 1;
        renewals += 1;
        let mut is_known = true;
        if choice.percent(EVENTS) {
            if scene.endpoints.inner().unanswered.remove(&identity) {
                scene.endpoints.set(identity, Known::Unsure);
                identity += INSTANCES;
            }
            match choice.key(3) {
                0 => drains = !drains,
                1 => {
                    is_known = leave(&scene, node, identity).await;
                    scene.pause(choice.think() * 5).await;
                }
                // It dies, and comes back before or after its time is over.
                _ => {
                    scene.endpoints.set(identity, Known::Unsure);
                    scene.pause(RENEW_INTERVAL * choice.key(15)).await;
                    renewals = 0;
                }
            }
        }
        if !is_known || !register(&scene, node, identity, drains, renewals > 2).await {
            scene.endpoints.set(identity, Known::Unsure);
            identity += INSTANCES;
        }
        scene.pause(RENEW_INTERVAL).await;
    }
}

/// Status and body of the response, if there is one in time.
async fn call(
    scene: &TestContext,
    node: u32,
    method: Method,
    identity: u32,
    body: &Json,
) -> Option<(u16, Json)> {
    let path = format!("{SERVICE}/endpoints/{}", id(identity));
    let answer = scene
        .cluster
        .call_within(node, method, &path, body, PATIENCE);
    tokio::time::timeout(PATIENCE * 2, answer).await.ok()?.ok()
}

/// Registers or renews. False: the outcome of a change, or its version, is unknown.
async fn register(
    scene: &TestContext,
    node: u32,
    identity: u32,
    drains: bool,
    is_certain: bool,
) -> bool {
    let before = scene
        .endpoints
        .inner()
        .instances
        .get(&identity)
        .copied()
        .unwrap_or(Known::Unsure);
    let is_renewal =
        matches!(before, Known::There { drains: as_before, .. } if as_before == drains);
    if !is_renewal {
        scene.endpoints.set(identity, Known::Unsure);
    }
    let status = if drains { "Draining" } else { "Ready" };
    let body = json!({"address": address(identity), "ttl": TTL, "status": status});
    let answer = call(scene, node, Method::PUT, identity, &body).await;
    if answer.is_none() {
        scene.endpoints.inner().unanswered.insert(identity);
    }
    let Some((200 | 201, answer)) = answer else {
        return is_renewal;
    };
    let is_changed = answer["changed"] == true;
    if is_renewal && is_changed {
        scene.endpoints.inner().wrong.push(format!(
            "{} renewed in time through node {node}, and was not there",
            id(identity)
        ));
    }
    let Some(version) = answer["endpointsVersion"].as_u64() else {
        return false;
    };
    if !is_renewal && (is_changed || is_certain) {
        scene
            .endpoints
            .acknowledge(identity, version, Known::There { version, drains });
    }
    true
}

/// False: the outcome, or its version, is unknown.
async fn leave(scene: &TestContext, node: u32, identity: u32) -> bool {
    scene.endpoints.set(identity, Known::Unsure);
    let answer = call(scene, node, Method::DELETE, identity, &Json::Null).await;
    let Some((200, answer)) = answer else {
        return false;
    };
    let Some(version) = answer["endpointsVersion"].as_u64() else {
        return false;
    };
    scene
        .endpoints
        .acknowledge(identity, version, Known::Gone { version });
    true
}

/// Asks a node for its endpoints until the test ends.
pub(super) async fn watch(scene: TestContext, node: u32) {
    while !scene.stopped() {
        let before = scene.endpoints.inner().instances.clone();
        if let Some(list) = scene
            .cluster
            .get(node, &format!("{SERVICE}/endpoints"))
            .await
        {
            judge(&scene.endpoints, node, &before, &list);
        }
        if let Some(status) = scene.cluster.get(node, "/v1/cluster").await {
            compare(&scene.endpoints, node, &status);
        }
        scene.pause(POLL_INTERVAL).await;
    }
}

/// What a node listed, by address: whether it drains.
fn listed(list: &Json) -> BTreeMap<&str, bool> {
    let endpoints = list["endpoints"].as_array().into_iter().flatten();
    endpoints
        .filter_map(|endpoint| Some((endpoint["address"].as_str()?, endpoint["weight"] == 0)))
        .collect()
}

/// Judges the instances that knew the same of themselves before and after the node was asked.
fn judge(log: &EndpointLog, node: u32, before: &BTreeMap<u32, Known>, list: &Json) {
    let (Some(version), listed) = (list["endpointsVersion"].as_u64(), listed(list)) else {
        return;
    };
    let mut log = log.inner();
    for (instance, known) in before
        .iter()
        .filter(|(instance, known)| log.instances.get(instance) == Some(known))
        .collect::<Vec<_>>()
    {
        let found = listed.get(address(*instance).as_str()).copied();
        let expected = match *known {
            Known::There {
                version: since,
                drains,
            } if since <= version => Some(drains),
            Known::Gone { version: since } if since <= version => None,
            _ => continue,
        };
        log.looked_at += 1;
        if found != expected {
            log.wrong.push(format!(
                "node {node} at version {version}: {} is {known:?}, and the node has {found:?}",
                id(*instance)
            ));
        }
    }
}

fn compare(log: &EndpointLog, node: u32, status: &Json) {
    let Some((version, digest)) = status["endpointsVersion"]
        .as_u64()
        .zip(status["endpointsDigest"].as_str())
    else {
        return;
    };
    let mut log = log.inner();
    let known = log
        .digests
        .entry(version)
        .or_insert_with(|| digest.to_owned())
        .clone();
    if known != digest {
        log.wrong.push(format!("node {node} has digest {digest} at version {version} of the endpoints, and another had {known}"));
    }
}

/// After everything was healed: every node lists the last instances and none of those that nobody renews any more. Gives what was wrong, also
/// before.
pub(crate) async fn conclude(scene: &TestContext) -> Vec<String> {
    let expected: BTreeMap<String, bool> = LAST.map(|identity| (address(identity), false)).into();
    let begun = Instant::now();
    let mut last = "the last endpoints were not looked at".to_owned();
    while begun.elapsed() < SETTLE_PATIENCE && !last.is_empty() {
        last.clear();
        for node in scene.cluster.members() {
            for identity in LAST {
                register(scene, node, identity, false, true).await;
            }
            let list = scene
                .cluster
                .get(node, &format!("{SERVICE}/endpoints"))
                .await
                .unwrap_or_default();
            let found: BTreeMap<String, bool> = listed(&list)
                .into_iter()
                .map(|(address, drains)| (address.to_owned(), drains))
                .collect();
            if found != expected {
                last = format!(
                    "in the end node {node} has the endpoints {found:?}, and there are {expected:?}"
                );
            }
        }
        tokio::time::sleep(RENEW_INTERVAL).await;
    }
    let mut log = scene.endpoints.inner();
    let mut wrong = std::mem::take(&mut log.wrong);
    let count = wrong.len();
    wrong.truncate(SHOWN_MAX);
    wrong
        .extend((count > SHOWN_MAX).then(|| format!("{} more about endpoints", count - SHOWN_MAX)));
    wrong.extend(Some(last).filter(|last| !last.is_empty()));
    if log.looked_at == 0 {
        wrong.push("no list of endpoints could be judged".to_owned());
    }
    crate::terminal::say!(
        "  {} looks at endpoints, {} versions compared",
        log.looked_at,
        log.digests.len()
    );
    wrong
}

/// All instances and those that watch them.
pub(super) fn instances() -> impl Iterator<Item = u32> {
    0..INSTANCES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(version: u64, endpoints: &[(u32, u32)]) -> Json {
        let endpoints = endpoints
            .iter()
            .map(|(instance, weight)| json!({"address": address(*instance), "weight": weight}));
        json!({"endpointsVersion": version, "endpoints": endpoints.collect::<Vec<_>>()})
    }

    #[test]
    fn a_node_is_judged_by_what_it_could_know() {
        let log = EndpointLog::default();
        log.set(
            0,
            Known::There {
                version: 5,
                drains: false,
            },
        );
        log.set(1, Known::Gone { version: 7 });
        log.set(2, Known::Unsure);
        let before = log.inner().instances.clone();
        judge(&log, 1, &before, &list(4, &[(1, 1)]));
        judge(&log, 1, &before, &list(5, &[(0, 1), (1, 1)]));
        judge(&log, 1, &before, &list(7, &[(0, 1), (2, 0)]));
        assert!(log.inner().wrong.is_empty());
        assert_eq!(log.inner().looked_at, 3);
        for (version, endpoints) in [(5, &[(1, 1)][..]), (7, &[(0, 0)]), (7, &[(0, 1), (1, 1)])] {
            log.inner().wrong.clear();
            judge(&log, 1, &before, &list(version, endpoints));
            assert_eq!(log.inner().wrong.len(), 1, "{version} {endpoints:?}");
        }
        // What changed meanwhile proves nothing.
        log.inner().wrong.clear();
        log.set(0, Known::Unsure);
        judge(&log, 1, &before, &list(6, &[]));
        assert!(log.inner().wrong.is_empty());
    }

    #[test]
    fn a_response_from_before_the_last_change_is_no_acknowledgement() {
        let log = EndpointLog::default();
        log.acknowledge(0, 6, Known::Gone { version: 6 });
        log.set(0, Known::Unsure);
        log.acknowledge(
            0,
            5,
            Known::There {
                version: 5,
                drains: false,
            },
        );
        assert_eq!(log.inner().instances[&0], Known::Unsure);
        log.acknowledge(
            0,
            7,
            Known::There {
                version: 7,
                drains: false,
            },
        );
        assert_eq!(
            log.inner().instances[&0],
            Known::There {
                version: 7,
                drains: false
            }
        );
    }

    #[test]
    fn equal_versions_have_equal_digests() {
        let log = EndpointLog::default();
        for (node, version, digest) in [(1, 1, "a"), (2, 1, "a"), (1, 2, "b"), (3, 1, "x")] {
            compare(
                &log,
                node,
                &json!({"endpointsVersion": version, "endpointsDigest": digest}),
            );
        }
        assert_eq!(log.inner().wrong.len(), 1);
    }
}
