//! The facts that only a node itself knows.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use raftgate_api::{Alert, Process, Stretch};
use raftgate_checks::witness;
use raftgate_checks::{Cause, Fact, Finding, codes, listeners_without_certificate, reason_of};
use raftgate_controllers::members::Reports;
use raftgate_model::{Kind, Name, NodeId, Revision, Timestamp};
use raftgate_observe::{ErrorOrigins, Machine, RecentTraffic};
use raftgate_overload::Pressure;
use raftgate_raft::Node;
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::Exclusion;
use serde::{Deserialize, Serialize};

use super::expiry::{CERTIFICATE_WARNING_DAYS, expiry_phrase, is_near};
use crate::Shared;
use crate::impact::guards;
use crate::protocol::render::{now, system_time};
use crate::upgrade::Program;

/// The maximum number of excluded endpoints, and of resources that are not served, in a report.
const LISTED_MAX: usize = 1_000;

/// A node's traffic and problems.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReport {
    pub(super) traffic: RecentTraffic,
    pub(super) excluded: Vec<Excluded>,
    /// The problems that need no comparison with other nodes.
    /// They are JSON, because a member of another version may have other codes.
    pub(super) findings: serde_json::Value,
    /// The same problems for such a member.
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
    /// Whether the node opens `Listener` resources.
    pub(super) opens_resources: bool,
    #[serde(flatten)]
    pub(crate) program: Program,
    pub(super) zone: Option<String>,
    /// The services whose requests were recently given up or shed.
    pub(super) pressures: Vec<(Name, Pressure)>,
    /// The endpoints that fail almost all of their requests, with their services.
    pub(super) failing: Vec<(Name, String)>,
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
        let failures = shared
            .admin
            .metrics
            .tls_handshake_failures
            .with_label_values(&["no_certificate"]);
        problems.extend(listeners_without_certificate(
            &table,
            &shared.admin.http_listeners(),
            failures.get() > 0,
        ));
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
            findings: serde_json::json!(problems),
            problems: problems
                .iter()
                .map(|finding| finding.render(&|_, _| true).into())
                .collect(),
            warnings: warnings(shared)
                .into_iter()
                .chain(shared.admin.zone_warning())
                .collect(),
            last_backup: shared.backups.last_scheduled(),
            zone: shared.admin.settings.get().local.zone.clone(),
            pressures: super::overload::pressures(shared),
            failing: shared.admin.endpoints.failing(&shared.admin.live.load()),
            origins: shared.admin.records.error_origins(Instant::now()),
            lost_guards: guards::losses(shared),
            suspects: shared.judge.suspects(),
            opens_resources: shared.admin.node_listeners().opens_resources,
            program: Program::OWN,
            process: Some(process(&shared.machine)),
            stretch: (shared.admin.cluster.node().and_then(Node::stretch)).map(|stretch| Stretch {
                factor: stretch.factor,
                cause: stretch.cause.to_owned(),
            }),
            failed_revisions: shared.admin.records.failed_revisions(Instant::now()),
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
    let mut warnings = shared.options.warnings.clone();
    warnings.extend(super::keys::unused(shared));
    if shared.options.lacks_peer_tls && state.access().is_initialized() {
        warnings.push(
            "accounts are on, but the peer port has no TLS, so any host that reaches it can join \
             the cluster, and read and change everything; set `cluster.tls`"
                .to_owned(),
        );
    }
    warnings.extend(shared.overlaps.warnings(state.access()));
    warnings
}

fn node_problems(shared: &Shared) -> Vec<Finding> {
    let status = shared.admin.cluster.status();
    let id = status.node_id;
    let mut problems = super::losses::problems(shared, id);
    if let Some(reason) = status.storage_failed {
        problems.push(codes::storage_failed(id, &*reason));
    }
    if let Some(difference) = shared.admin.live.divergence() {
        problems.push(codes::table_rebuilt(id, Fact::unscoped(&*difference)));
    }
    if shared.admin.live.has_publisher_failed() {
        problems.push(codes::publisher_panicked(
            id,
            crate::handlers::health::AFTER_PANIC,
        ));
    }
    if let Some(revision) = shared.admin.live.held() {
        problems.push(codes::revision_held(id, revision));
    }
    let metrics = &shared.admin.metrics;
    for (purpose, gauge) in [
        ("peer", &metrics.peer_certificate_expiry),
        ("admin", &metrics.admin_certificate_expiry),
    ] {
        let expiry = Timestamp::of_seconds(gauge.get());
        // A short certificate that the node renews in time is always near its end.
        let is_renewed = gauge.get() == metrics.peer_certificate_expiry.get()
            && shared.options.certificate_lifetime.is_some_and(|lifetime| {
                expiry > Timestamp::of(std::time::SystemTime::now() + lifetime / 4)
            });
        if gauge.get() > 0 && !is_renewed && is_near(expiry, CERTIFICATE_WARNING_DAYS) {
            problems.push(codes::node_certificate_expiring(
                id,
                purpose,
                expiry_phrase(expiry),
            ));
        }
    }
    problems
}

fn serving_problems(shared: &Shared, table: &Snapshot) -> Vec<Finding> {
    let failed = table
        .not_compiled()
        .map(|(key, reason)| codes::not_served(key, reason));
    let waiting = table.waiting().filter_map(|(key, _)| {
        Some(codes::not_served(
            &key,
            reason_of(&table.conflict_of(&key)?),
        ))
    });
    let keys = &shared.admin.issuer_keys;
    let keyless = table
        .logins()
        .filter(|(_, login)| keys.get(&login.tokens.keys).is_none());
    let not_served = failed
        .chain(waiting)
        .chain(keyless.map(|(name, _)| codes::login_without_keys((Kind::Policy, name))));
    let breakers = shared.admin.endpoints.open_breakers().into_iter();
    let breakers = breakers.map(|(name, _)| {
        codes::breaker_open((Kind::Service, &name)).caused_by(Cause::Service(name.to_string()))
    });
    let scripts = shared.admin.metrics.failing_scripts().into_iter();
    let scripts = scripts
        .filter(|(policy, _)| table.has_script(policy))
        .map(|(policy, cause)| codes::script_failing((Kind::Policy, policy), cause));
    let logins = shared.admin.metrics.failing_logins().into_iter();
    let logins = logins
        .filter(|(policy, _)| table.login(policy).is_some())
        .map(|(policy, cause)| codes::login_failing((Kind::Policy, policy), cause));
    not_served
        .take(LISTED_MAX)
        .chain(breakers)
        .chain(scripts.take(LISTED_MAX))
        .chain(logins.take(LISTED_MAX))
        .collect()
}

/// The nodes that exclude each endpoint of a service.
pub(super) type Exclusions<'a> = BTreeMap<&'a str, Vec<(NodeId, &'a Excluded)>>;

/// Returns the excluded endpoints by service.
pub(super) fn exclusions(reports: &Reports<NodeReport>) -> BTreeMap<&str, Exclusions<'_>> {
    let mut services: BTreeMap<&str, Exclusions<'_>> = BTreeMap::new();
    for (id, report) in &reports.received {
        for excluded in &report.excluded {
            let endpoints = services.entry(&excluded.service).or_default();
            let nodes = endpoints.entry(&excluded.endpoint).or_default();
            nodes.push((*id, excluded));
        }
    }
    services
}

/// Returns the number of each service's endpoints that any node excludes.
pub(crate) fn excluded_counts(reports: &Reports<NodeReport>) -> BTreeMap<&str, usize> {
    let services = exclusions(reports).into_iter();
    services.map(|(name, it)| (name, it.len())).collect()
}

/// Returns the number of a service's endpoints that have a weight.
pub(crate) fn endpoint_count(shared: &Shared, service: &Service) -> usize {
    let endpoints = shared.admin.endpoints.endpoints(service).into_iter();
    let weighted = endpoints.filter(|endpoint| endpoint.weight > 0);
    let ids: BTreeSet<_> = weighted.map(|endpoint| endpoint.id).collect();
    ids.len()
}
