//! The `endpoints` workload. While the `register` clients run, instances register with a service,
//! renew their registrations, drain, deregister and die.
//!
//! A node that responds with a given endpoints version must reflect every change acknowledged up to
//! that version. Its endpoint list must contain each instance that had registered by then and has
//! kept renewing, with the acknowledged status, and must not contain any instance that had
//! deregistered. Equal versions must have equal digests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value as Json, json};

use super::{Choice, TestContext};
use crate::cluster::{Cluster, wait_for};

/// The instances that remain registered at the end.
const LAST: [u32; 3] = [10_000, 10_001, 10_002];
const SERVICE: &str = "/v1/services/registered";
const INSTANCES: u32 = 9;
const TTL: &str = "10s";
/// The interval between renewals. Each member receives several renewals per TTL, so it is harmless
/// if one member cannot forward them.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for one call. It is short because an instance cannot renew at another node while it
/// is waiting for a response.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The percentage of renewals that are preceded by another event.
const EVENTS: u32 = 25;
/// The maximum time from the last renewal until an endpoint is removed, allowing for an election.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);
/// The client number of the first instance. It is higher than the numbers of all other clients.
const FIRST_INSTANCE: u32 = 4_000;
/// The maximum number of violations reported.
const SHOWN_MAX: usize = 10;

/// The known state of the instances, and the violations found in the nodes' responses.
#[derive(Debug, Default)]
pub(crate) struct EndpointLog(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    instances: BTreeMap<u32, Known>,
    /// The newest version that was acknowledged to each instance.
    acknowledged: BTreeMap<u32, u64>,
    /// Instances that sent a renewal and got no response. A paused node would process that renewal
    /// when it resumes, which would undo any later change.
    unanswered: BTreeSet<u32>,
    /// The digest seen for each version.
    digests: BTreeMap<u64, String>,
    wrong: Vec<String>,
    checked: u64,
}

/// An instance's knowledge of its own registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Known {
    /// The registration was acknowledged at this version, with this drain status.
    There { version: u64, drains: bool },
    /// The removal was acknowledged at this version.
    Gone { version: u64 },
    /// A change is in flight or has an unknown outcome, or the instance has stopped renewing.
    Unsure,
}

impl EndpointLog {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, identity: u32, known: Known) {
        self.inner().instances.insert(identity, known);
    }

    /// Records a response at `version`, unless it is older than the instance's last acknowledged
    /// change.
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

/// Creates the service that instances register with.
pub(crate) async fn set_up(cluster: &Cluster) -> anyhow::Result<()> {
    let made = wait_for(SETTLE_TIMEOUT, || async {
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
        .ok_or_else(|| anyhow::anyhow!("could not create the service that instances register with"))
}

/// Runs one instance until the test ends. The instance switches to a new identity after a change
/// with an unknown outcome, because that change may still take effect. If a renewal gets no
/// response, the instance switches identity before its next change.
pub(super) async fn run(context: TestContext, instance: u32) {
    let mut choice = Choice::new(context.seed, FIRST_INSTANCE + instance);
    let mut turn = instance as usize;
    let mut drains = false;
    let mut identity = instance;
    // The number of renewals since the last outage. The first renewal may race with the leader
    // removing the endpoint.
    let mut renewals = 0;
    while !context.stopped() {
        let members = context.cluster.members();
        let Some(&node) = members.get(turn % members.len().max(1)) else {
            return;
        };
        turn += 1;
        renewals += 1;
        let mut is_known = true;
        if choice.percent(EVENTS) {
            if context.endpoints.inner().unanswered.remove(&identity) {
                context.endpoints.set(identity, Known::Unsure);
                identity += INSTANCES;
            }
            match choice.key(3) {
                0 => drains = !drains,
                1 => {
                    is_known = leave(&context, node, identity).await;
                    context.pause(choice.think() * 5).await;
                }
                // The instance dies and then restarts, either before or after its TTL expires.
                _ => {
                    context.endpoints.set(identity, Known::Unsure);
                    context.pause(RENEW_INTERVAL * choice.key(15)).await;
                    renewals = 0;
                }
            }
        }
        if !is_known || !register(&context, node, identity, drains, renewals > 2).await {
            context.endpoints.set(identity, Known::Unsure);
            identity += INSTANCES;
        }
        context.pause(RENEW_INTERVAL).await;
    }
}

/// Sends a request for an instance's endpoint. Returns the status and body, or `None` on error or
/// timeout.
async fn call(
    context: &TestContext,
    node: u32,
    method: Method,
    identity: u32,
    body: &Json,
) -> Option<(u16, Json)> {
    let path = format!("{SERVICE}/endpoints/{}", id(identity));
    let response = context
        .cluster
        .call_within(node, method, &path, body, CALL_TIMEOUT);
    tokio::time::timeout(CALL_TIMEOUT * 2, response)
        .await
        .ok()?
        .ok()
}

/// Registers or renews an instance. Returns false if the outcome or version of a change is unknown.
async fn register(
    context: &TestContext,
    node: u32,
    identity: u32,
    drains: bool,
    is_certain: bool,
) -> bool {
    let before = context
        .endpoints
        .inner()
        .instances
        .get(&identity)
        .copied()
        .unwrap_or(Known::Unsure);
    let is_renewal =
        matches!(before, Known::There { drains: as_before, .. } if as_before == drains);
    if !is_renewal {
        context.endpoints.set(identity, Known::Unsure);
    }
    let status = if drains { "Draining" } else { "Ready" };
    let body = json!({"address": address(identity), "ttl": TTL, "status": status});
    let response = call(context, node, Method::PUT, identity, &body).await;
    if response.is_none() {
        context.endpoints.inner().unanswered.insert(identity);
    }
    let Some((200 | 201, response)) = response else {
        return is_renewal;
    };
    let is_changed = response["changed"] == true;
    if is_renewal && is_changed {
        context.endpoints.inner().wrong.push(format!(
            "{} renewed in time through node {node}, but was no longer registered",
            id(identity)
        ));
    }
    let Some(version) = response["endpointsVersion"].as_u64() else {
        return false;
    };
    if !is_renewal && (is_changed || is_certain) {
        context
            .endpoints
            .acknowledge(identity, version, Known::There { version, drains });
    }
    true
}

/// Deregisters an instance. Returns false if the outcome or its version is unknown.
async fn leave(context: &TestContext, node: u32, identity: u32) -> bool {
    context.endpoints.set(identity, Known::Unsure);
    let response = call(context, node, Method::DELETE, identity, &Json::Null).await;
    let Some((200, response)) = response else {
        return false;
    };
    let Some(version) = response["endpointsVersion"].as_u64() else {
        return false;
    };
    context
        .endpoints
        .acknowledge(identity, version, Known::Gone { version });
    true
}

/// Polls and checks a node's endpoints until the test ends.
pub(super) async fn watch(context: TestContext, node: u32) {
    while !context.stopped() {
        let before = context.endpoints.inner().instances.clone();
        if let Some(list) = context
            .cluster
            .get(node, &format!("{SERVICE}/endpoints"))
            .await
        {
            judge(&context.endpoints, node, &before, &list);
        }
        if let Some(status) = context.cluster.get(node, "/v1/cluster").await {
            compare(&context.endpoints, node, &status);
        }
        context.pause(POLL_INTERVAL).await;
    }
}

/// Maps each listed address to whether it is draining.
fn listed(list: &Json) -> BTreeMap<&str, bool> {
    let endpoints = list["endpoints"].as_array().into_iter().flatten();
    endpoints
        .filter_map(|endpoint| Some((endpoint["address"].as_str()?, endpoint["weight"] == 0)))
        .collect()
}

/// Checks a node's endpoint list against the instances whose known state did not change during the
/// request.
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
        log.checked += 1;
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
        log.wrong.push(format!(
            "node {node} reported digest {digest} for endpoints version {version}, but another \
             node reported {known}"
        ));
    }
}

/// Checks that every node of the healed cluster lists the final instances and no expired instances.
/// Returns all violations, including those found earlier in the test.
pub(crate) async fn conclude(context: &TestContext) -> Vec<String> {
    let expected: BTreeMap<String, bool> = LAST.map(|identity| (address(identity), false)).into();
    let begun = Instant::now();
    let mut last = "the final endpoints were not checked".to_owned();
    while begun.elapsed() < SETTLE_TIMEOUT && !last.is_empty() {
        last.clear();
        for node in context.cluster.members() {
            for identity in LAST {
                register(context, node, identity, false, true).await;
            }
            let list = context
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
                    "at the end, node {node} has the endpoints {found:?} instead of {expected:?}"
                );
            }
        }
        tokio::time::sleep(RENEW_INTERVAL).await;
    }
    let mut log = context.endpoints.inner();
    let mut wrong = std::mem::take(&mut log.wrong);
    let count = wrong.len();
    wrong.truncate(SHOWN_MAX);
    wrong
        .extend((count > SHOWN_MAX).then(|| format!("{} more about endpoints", count - SHOWN_MAX)));
    wrong.extend(Some(last).filter(|last| !last.is_empty()));
    if log.checked == 0 {
        wrong.push("no endpoint list could be checked".to_owned());
    }
    crate::terminal::say!(
        "  {} endpoint checks, {} versions compared",
        log.checked,
        log.digests.len()
    );
    wrong
}

/// Returns the numbers of all instances.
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
    fn node_is_checked_only_against_changes_up_to_its_version() {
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
        assert_eq!(log.inner().checked, 3);
        for (version, endpoints) in [(5, &[(1, 1)][..]), (7, &[(0, 0)]), (7, &[(0, 1), (1, 1)])] {
            log.inner().wrong.clear();
            judge(&log, 1, &before, &list(version, endpoints));
            assert_eq!(log.inner().wrong.len(), 1, "{version} {endpoints:?}");
        }
        // An instance that changed during the request is not checked.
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
