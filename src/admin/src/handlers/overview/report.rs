//! The facts that only a node itself knows.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::problems::{CERTIFICATE_WARNING_DAYS, Rule, expiry_phrase, is_near};
use crate::Shared;
use crate::api::{Alert, Process, Stretch};

use crate::impact::guards;
use crate::members::Reports;
use crate::model::limits::FEATURE_LEVEL_MAX;
use crate::model::{Kind, NodeId, ResourceKey, Revision, Timestamp};
use crate::observe::{ErrorOrigins, Machine, RecentTraffic};
use crate::protocol::render::{now, system_time};
use crate::raft::Node;
use crate::table::witness;
use crate::table::{Service, Snapshot};
use crate::upstream::Exclusion;

/// The maximum number of excluded endpoints, and of resources that are not served, in a report.
const LISTED_MAX: usize = 1_000;

/// A node's traffic and problems.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReport {
    pub(super) traffic: RecentTraffic,
    pub(super) excluded: Vec<Excluded>,
    /// The problems that need no comparison with other nodes.
    pub(super) problems: Vec<Alert>,
    /// The settings that are valid but risky.
    pub(super) warnings: Vec<String>,
    pub(super) process: Option<Process>,
    pub(super) stretch: Option<Stretch>,
    /// The latest revision in which each route has had a 5xx response.
    pub(super) failed_revisions: HashMap<String, Revision>,
    /// The origins of the 4xx and 5xx responses of each route and service.
    pub(super) origins: Vec<(String, String, ErrorOrigins)>,
    /// The revisions that may have harmed requests.
    pub(super) suspects: Vec<Revision>,
    /// The guards that requests have lost, which a restarted node no longer knows.
    pub(super) lost_guards: Vec<witness::Finding>,
    /// Whether the node opens `Listener` resources, unless it is too old to say.
    pub(super) opens_resources: Option<bool>,
    /// The highest feature level that the node supports, unless it is too old to say.
    pub(super) feature_level_max: Option<u32>,
    pub(super) zone: Option<String>,
    pub(crate) last_backup: Option<Timestamp>,
}

/// An endpoint that a node does not use.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Excluded {
    pub(super) service: String,
    pub(super) endpoint: String,
    pub(super) exclusion: String,
    pub(super) reason: String,
    pub(super) since: String,
}

impl NodeReport {
    pub(crate) fn of(shared: &Shared) -> NodeReport {
        let table = shared.admin.live.load();
        let excluded = shared.admin.endpoints.excluded(&table).into_iter();
        // A new endpoint is only waiting for its first check.
        let excluded = excluded.filter(|(.., report)| report.exclusion != Exclusion::Unchecked);
        let excluded = excluded.map(|(service, endpoint, report)| Excluded {
            service: service.to_string(),
            endpoint: endpoint.to_string(),
            exclusion: report.exclusion.as_str().to_owned(),
            reason: report.reason,
            since: system_time(report.since),
        });
        let mut problems = node_problems(shared);
        problems.extend(super::ports::problems(shared));
        problems.extend(super::keys::problem(shared));
        problems.extend(
            super::keys::expiring_credentials(shared, &table)
                .into_iter()
                .take(LISTED_MAX),
        );
        problems.extend(serving_problems(shared, &table));
        problems.extend(
            super::troubles::problems(shared, &table)
                .into_iter()
                .take(LISTED_MAX),
        );
        problems.extend(
            super::local_problems::of(shared.admin.settings.get(), &table)
                .into_iter()
                .take(LISTED_MAX),
        );
        NodeReport {
            traffic: shared.admin.metrics.traffic_at(now()).recent(),
            excluded: excluded.take(LISTED_MAX).collect(),
            problems,
            warnings: warnings(shared)
                .into_iter()
                .chain(crate::zones::own_warning(shared))
                .collect(),
            last_backup: shared.schedule.borrow().succeeded_at,
            zone: shared.admin.settings.get().zone.clone(),
            origins: shared.admin.metrics.error_origins(Instant::now()),
            lost_guards: guards::losses(shared),
            suspects: crate::judge::suspects(shared),
            opens_resources: Some(shared.admin.node_listeners().opens_resources),
            feature_level_max: Some(FEATURE_LEVEL_MAX),
            process: Some(process(&shared.machine)),
            stretch: (shared.admin.cluster.node().and_then(Node::stretch)).map(|stretch| Stretch {
                factor: stretch.factor,
                cause: stretch.cause.to_owned(),
            }),
            failed_revisions: shared.admin.metrics.failed_revisions(Instant::now()),
        }
    }
}

fn process(machine: &Machine) -> Process {
    let (disk_free_bytes, disk_bytes) = machine.disk_bytes().unzip();
    Process {
        uptime: machine.uptime().as_secs(),
        cpu: machine.cores(),
        memory_bytes: machine.memory_bytes(),
        disk_free_bytes,
        disk_bytes,
    }
}

fn warnings(shared: &Shared) -> Vec<String> {
    let state = shared.admin.cluster.state();
    let mut warnings = shared.warnings.clone();
    warnings.extend(super::keys::unused(shared));
    if shared.lacks_peer_tls && state.access().is_initialized() {
        warnings.push(
            "accounts are on, but the peer port has no TLS, so any host that reaches it can join \
             the cluster, and read and change everything; set `cluster.tls`"
                .to_owned(),
        );
    }
    warnings.extend(shared.overlaps.warnings(state.access()));
    warnings
}

fn node_problems(shared: &Shared) -> Vec<Alert> {
    let status = shared.admin.cluster.status();
    let id = status.node_id;
    let mut problems = super::losses::problems(shared, id);
    if let Some(reason) = status.storage_failed {
        let text = format!("The storage of node {id} has failed");
        let detail =
            format!("{reason}. Free space on the disk or repair it, and restart the node.");
        problems.push(Rule::StorageFailed.critical(text, detail));
    }
    if let Some(difference) = shared.admin.live.divergence() {
        let text = format!("Node {id} had to rebuild its routing table");
        problems.push(Rule::Diverged.critical(text, &*difference));
    }
    if shared.admin.live.has_publisher_failed() {
        let text = format!("The publisher of node {id} has panicked");
        problems.push(Rule::TableFrozen.critical(text, crate::handlers::health::AFTER_PANIC));
    }
    if let Some(revision) = shared.admin.live.held() {
        let text = format!("Node {id} holds revision {revision}");
        let detail = "It serves no later change, including revoked keys. Undo the change that \
                      made this necessary, and restart the node without --hold-revision.";
        problems.push(Rule::TableFrozen.critical(text, detail));
    }
    let metrics = &shared.admin.metrics;
    for (purpose, gauge) in [
        ("peer", &metrics.peer_certificate_expiry),
        ("admin", &metrics.admin_certificate_expiry),
    ] {
        let expiry = Timestamp::of_seconds(gauge.get());
        // A short certificate that the node renews in time is always near its end.
        let is_renewed = gauge.get() == metrics.peer_certificate_expiry.get()
            && shared.certificate_lifetime.is_some_and(|lifetime| {
                expiry > Timestamp::of(std::time::SystemTime::now() + lifetime / 4)
            });
        if gauge.get() > 0 && !is_renewed && is_near(expiry, CERTIFICATE_WARNING_DAYS) {
            let phrase = expiry_phrase(expiry);
            let text = format!("The {purpose} certificate of node {id} {phrase}");
            let detail = "This is the earliest expiry in its chain, including the CA. Replace its files; the node reloads them.";
            problems.push(Rule::NodeCertificateExpiring.warning(text, detail));
        }
    }
    problems
}

fn serving_problems(shared: &Shared, table: &Snapshot) -> Vec<Alert> {
    let failed = table.not_compiled();
    let failed = failed.map(|(key, reason)| (key.clone(), reason.to_owned()));
    let keys = &shared.admin.issuer_keys;
    let logins = table
        .logins()
        .filter(|(_, it)| keys.get(&it.tokens.keys).is_none());
    let logins = logins.map(|(name, _)| {
        let reason =
            "its provider's keys have not been received; check `issuer`, and see the node's log";
        (
            ResourceKey::new(Kind::Policy, name.clone()),
            reason.to_owned(),
        )
    });
    let not_served = failed
        .chain(table.waiting())
        .chain(logins)
        .map(|(key, reason)| {
            let text = format!("{} {} is not served", key.kind, key.name);
            let alert = Rule::ResourceNotServed.warning(text, reason);
            alert.about(key.kind, key.name.as_str())
        });
    let breakers = shared.admin.endpoints.open_breakers().into_iter();
    let breakers = breakers.map(|(service, _)| {
        let text = format!("The breaker of service {service} is open");
        let alert = Rule::BreakerOpen.critical(text, "Too many requests failed.");
        alert.about(Kind::Service, service.as_str())
    });
    let scripts = shared.admin.metrics.failing_scripts().into_iter();
    let scripts = scripts
        .filter(|(policy, _)| table.has_script(policy))
        .map(|(policy, cause)| {
            let text = format!("The script of policy {policy} has failed in the last minute");
            Rule::ScriptFailing
                .warning(text, cause)
                .about(Kind::Policy, policy.as_str())
        });
    let logins = shared.admin.metrics.failing_logins().into_iter();
    let logins = logins
        .filter(|(policy, _)| table.login(policy).is_some())
        .map(|(policy, cause)| {
            let text = format!("The login of policy {policy} has failed in the last minute");
            Rule::LoginFailing
                .warning(text, cause)
                .about(Kind::Policy, policy.as_str())
        });
    not_served
        .take(LISTED_MAX)
        .chain(breakers)
        .chain(scripts.take(LISTED_MAX))
        .chain(logins.take(LISTED_MAX))
        .collect()
}

/// The nodes that exclude each endpoint of a service.
pub(super) type Exclusions<'a> = BTreeMap<&'a str, Vec<(NodeId, &'a Excluded)>>;

impl Reports<NodeReport> {
    /// Returns the excluded endpoints by service.
    pub(super) fn exclusions(&self) -> BTreeMap<&str, Exclusions<'_>> {
        let mut services: BTreeMap<&str, Exclusions<'_>> = BTreeMap::new();
        for (id, report) in &self.received {
            for excluded in &report.excluded {
                let endpoints = services.entry(&excluded.service).or_default();
                let nodes = endpoints.entry(&excluded.endpoint).or_default();
                nodes.push((*id, excluded));
            }
        }
        services
    }

    /// Returns the number of each service's endpoints that any node excludes.
    pub(crate) fn excluded_counts(&self) -> BTreeMap<&str, usize> {
        let services = self.exclusions().into_iter();
        services.map(|(name, it)| (name, it.len())).collect()
    }
}

/// Returns the number of a service's endpoints that have a weight.
pub(crate) fn endpoint_count(shared: &Shared, service: &Service) -> usize {
    let endpoints = shared.admin.endpoints.endpoints(service).into_iter();
    let weighted = endpoints.filter(|endpoint| endpoint.weight > 0);
    let ids: BTreeSet<_> = weighted.map(|endpoint| endpoint.id).collect();
    ids.len()
}
