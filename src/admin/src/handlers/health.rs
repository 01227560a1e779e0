//! Health checks.
//!
//! - `/readyz` reports the proxy's readiness. The proxy stays ready without a quorum, because it
//!   keeps serving the last table. Control-plane problems, unreachable members, listeners without a certificate and
//!   excluded endpoints appear as warnings.
//! - `/readyz/voter` is `/readyz`, but also waits until a started voter counts towards the quorum.
//! - `/readyz/control` reports only the control plane's readiness.
//! - `/livez` only shows that the process is responsive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use http::StatusCode;
use http::request::Parts;
use raftgate_api::Readiness;
use raftgate_api::openapi::Right;
use raftgate_model::Timestamp;
use raftgate_model::{Kind, Name, Revision};
use raftgate_raft::ClusterStatus;
use raftgate_raft::Node;
use raftgate_table::Snapshot;
use raftgate_upstream::{EndpointId, EndpointRegistry, ExclusionReport};
use tokio::time::Instant;

use super::registries;
use crate::Listener;
use crate::Shared;
use crate::access::accounts::{Refresh, authenticate};
use crate::access::local_users;
use crate::cluster::Phase;
use crate::protocol::render::json_at;

/// The number of committed but unapplied entries above which a node is considered lagging.
const LAG_ENTRIES_MAX: u64 = 1000;

/// The maximum number of excluded endpoints that are listed individually in warnings.
const EXCLUDED_MAX: usize = 20;

/// The effect of a panic of the publisher, and its remedy.
pub(crate) const AFTER_PANIC: &str = "the node serves no further change; see its log, undo the \
                                      change that caused this, and restart the node, if necessary \
                                      with --hold-revision";

/// The longest time for which `/readyz/voter` waits, because a voter may also serve clients.
const ARRIVAL_TIME_MAX: Duration = Duration::from_secs(60);

/// The progress of a started voter towards taking part in the quorum.
#[derive(Debug)]
pub(crate) struct Arrival {
    deadline: Instant,
    is_complete: AtomicBool,
}

impl Arrival {
    pub(crate) fn start() -> Arrival {
        Arrival {
            deadline: Instant::now() + ARRIVAL_TIME_MAX,
            is_complete: AtomicBool::new(false),
        }
    }
}

/// Returns the calls of a node that cannot start its admin API yet, for `reason`. It is live, but
/// responds to everything else with 503.
pub fn starting_router(reason: &'static str) -> Router {
    let not_ready = move || async move {
        let body = Readiness {
            ready: false,
            reasons: vec![format!("starting: {reason}")],
            warnings: Vec::new(),
            revision: Revision::ZERO,
        };
        json_at(StatusCode::SERVICE_UNAVAILABLE, body.revision, &body)
    };
    Router::new()
        .route("/livez", get(livez))
        .fallback(not_ready)
}

/// `GET /livez`
pub(crate) async fn livez() -> &'static str {
    "ok\n"
}

/// `GET /readyz`
pub(crate) async fn readyz(State(shared): State<Arc<Shared>>, parts: Parts) -> Response {
    proxy_readiness(&shared, &parts, None).await
}

/// `GET /readyz/voter`
pub(crate) async fn readyz_voter(State(shared): State<Arc<Shared>>, parts: Parts) -> Response {
    let Arrival {
        deadline,
        is_complete,
    } = &shared.arrival;
    if shared.options.running.is_closed() {
        return proxy_readiness(
            &shared,
            &parts,
            Some("restarting: no new process has taken over yet"),
        )
        .await;
    }
    let cluster = &shared.admin.cluster;
    let takes_part = || {
        cluster.node().is_none_or(Node::has_caught_up)
            && all_control_reasons(&shared, &cluster.status()).is_empty()
    };
    if !is_complete.load(Relaxed) && (Instant::now() >= *deadline || takes_part()) {
        is_complete.store(true, Relaxed);
    }
    let reason = "starting: no leader has reached this node yet, or it has not caught up";
    proxy_readiness(
        &shared,
        &parts,
        (!is_complete.load(Relaxed)).then_some(reason),
    )
    .await
}

/// Reports the proxy's readiness, which `obstacle` prevents too.
async fn proxy_readiness(shared: &Shared, parts: &Parts, obstacle: Option<&str>) -> Response {
    let may_read = may_read(shared, parts).await;
    let mut reasons = match *shared.admin.phase.borrow() {
        Phase::Serving if shared.admin.endpoints.awaits_first_checks() => {
            vec!["starting: the initial endpoint health checks are in progress".to_owned()]
        }
        Phase::Serving => Vec::new(),
        Phase::Starting => vec!["starting: no committed table is served yet".to_owned()],
        Phase::Draining => vec!["draining: this node is stopping".to_owned()],
    };
    reasons.extend(obstacle.map(str::to_owned));
    reasons.extend(super::overview::keys::obstacle(shared));
    let status = shared.admin.cluster.status();
    // A removed node never receives another table update, unless it joins again.
    reasons.extend(
        status
            .removed
            .iter()
            .filter(|_| !shared.admin.cluster.is_ephemeral())
            .map(|reason| format!("removed: {reason}")),
    );
    let mut warnings = visible(all_control_reasons(shared, &status), may_read);
    let mut add = |summary: &str, details: Vec<String>| match may_read {
        true => warnings.extend(details),
        false => warnings.extend((!details.is_empty()).then(|| summary.to_owned())),
    };
    let silent = status.members.iter().filter(|member| member.is_missed());
    let silent = silent.map(|it| format!("node {} at {} is unreachable", it.id, it.peer_address));
    add("a member is unreachable", silent.collect());
    let held = shared.admin.live.held();
    let held = held.map(|it| format!("this node holds revision {it}, and serves no later one"));
    add("this node holds an old revision", Vec::from_iter(held));
    let table = shared.admin.live.load();
    add(
        "a TLS listener has no certificate",
        without_certificate(&shared.admin.listeners(), &table).collect(),
    );
    let node = shared.admin.node_listeners();
    let failed = node.failures.iter().take(EXCLUDED_MAX);
    let failed = failed.map(|(name, it)| format!("listener {name} is not served: {}", it.reason));
    add("a listener is not served by this node", failed.collect());
    add(
        "a certificate is not served by this node",
        not_compiled(&table, Kind::Certificate, "is not served by")
            .into_iter()
            .collect(),
    );
    add(
        "a policy refuses requests on this node",
        not_compiled(&table, Kind::Policy, "refuses requests on")
            .into_iter()
            .collect(),
    );
    add(
        "an endpoint gets no requests",
        excluded(&shared.admin.endpoints, &table).collect(),
    );
    let registries = shared.admin.cluster.registries().into_iter();
    add(
        "a registry has a problem",
        registries
            .flat_map(|(_, registries)| registries::warnings(registries))
            .collect(),
    );
    let breakers = shared
        .admin
        .endpoints
        .open_breakers()
        .into_iter()
        .map(|(service, until)| {
            let until = Timestamp::of(until).rfc3339();
            format!(
                "service {service}: its breaker is open until {until} because too many requests \
                 failed"
            )
        });
    add("the breaker of a service is open", breakers.collect());
    report(shared, visible(reasons, may_read), warnings)
}

async fn may_read(shared: &Shared, parts: &Parts) -> bool {
    let client = authenticate(shared, &parts.headers, &parts.extensions, Refresh::Never).await;
    client.is_ok_and(|client| {
        client.sees_all() && local_users::check(&client, Right::Read, &parts.extensions).is_ok()
    })
}

/// Removes the details after the colon unless the client has read permission, because the details
/// name resources, members and files.
fn visible(mut reasons: Vec<String>, may_read: bool) -> Vec<String> {
    for reason in reasons.iter_mut().filter(|_| !may_read) {
        reason.truncate(reason.find(':').unwrap_or(reason.len()));
    }
    reasons
}

/// `GET /readyz/control`
pub(crate) async fn readyz_control(State(shared): State<Arc<Shared>>, parts: Parts) -> Response {
    let mut reasons = all_control_reasons(&shared, &shared.admin.cluster.status());
    match *shared.admin.phase.borrow() {
        Phase::Serving => {}
        // Only a leader can report the commit index, so a node that has just started may wrongly
        // appear up to date.
        Phase::Starting => reasons.push("lagging: no committed table is served yet".to_owned()),
        Phase::Draining => reasons.push("draining: this node is stopping".to_owned()),
    }
    report(
        &shared,
        visible(reasons, may_read(&shared, &parts).await),
        Vec::new(),
    )
}

fn report(shared: &Shared, reasons: Vec<String>, warnings: Vec<String>) -> Response {
    let ready = reasons.is_empty();
    let status = if ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let revision = shared.admin.live.published().borrow().revision;
    let body = Readiness {
        ready,
        reasons,
        warnings,
        revision,
    };
    json_at(status, revision, &body)
}

/// Returns a warning for each TLS listener that has no usable certificate. For a wildcard listener,
/// any certificate counts, because the hosts that clients will request are unknown.
fn without_certificate(listeners: &[Listener], table: &Snapshot) -> impl Iterator<Item = String> {
    let lacks_certificate = |listener: &&Listener| match listener
        .open
        .hostname
        .as_deref()
        .filter(|hostname| !hostname.starts_with('*'))
    {
        _ if !listener.tls => false,
        host if let names @ [_, ..] = &listener.open.role.certificates[..] => {
            table.certificate_among(names, host).is_none()
        }
        Some(host) => table.certificate_for(Some(host)).is_none(),
        None => !table.has_certificates(),
    };
    listeners.iter().filter(lacks_certificate).map(|listener| {
        let host = listener
            .open
            .hostname
            .as_deref()
            .map(|hostname| format!(" for {hostname}"))
            .unwrap_or_default();
        format!(
            "listener {:?} uses TLS, but the table has no certificate{host}: every handshake is \
             refused",
            listener.open.name()
        )
    })
}

/// Returns a one-line summary of the resources of `kind` that this node cannot fully compile, for
/// example because it cannot decrypt their secrets.
fn not_compiled(table: &Snapshot, kind: Kind, effect: &str) -> Option<String> {
    let mut failed = table.not_compiled().filter(|(key, _)| key.kind == kind);
    let (key, reason) = failed.next()?;
    let others = match failed.count() {
        0 => String::new(),
        count => format!(" ({count} more like it in /v1/table)"),
    };
    Some(format!("{key} {effect} this node: {reason}{others}"))
}

/// Returns warnings for the endpoints that this node excludes from load balancing.
fn excluded(
    endpoints: &EndpointRegistry,
    table: &Snapshot,
) -> impl Iterator<Item = String> + use<> {
    let excluded = endpoints.excluded(table);
    let more = excluded
        .len()
        .checked_sub(EXCLUDED_MAX)
        .filter(|more| *more > 0);
    let line = |(service, endpoint, report): (Name, EndpointId, ExclusionReport)| {
        let since = Timestamp::of(report.since).rfc3339();
        format!(
            "service {service}: endpoint {endpoint} is {} since {since}: {}",
            report.exclusion.as_str(),
            report.reason
        )
    };
    let rest =
        more.map(|more| format!("{more} more endpoints are not receiving requests (see /metrics)"));
    excluded
        .into_iter()
        .take(EXCLUDED_MAX)
        .map(line)
        .chain(rest)
}

/// Returns the control-plane problems that this node is aware of.
fn all_control_reasons(shared: &Shared, status: &ClusterStatus) -> Vec<String> {
    let mut reasons = control_reasons(status, shared.admin.live.divergence());
    reasons.extend(shared.admin.cluster.obstacles());
    if shared.admin.live.has_publisher_failed() {
        reasons.push(format!("publisher panicked: {AFTER_PANIC}"));
    }
    reasons
}

fn control_reasons(status: &ClusterStatus, table: Option<Arc<str>>) -> Vec<String> {
    let mut reasons = Vec::new();
    if let Some(reason) = &status.storage_failed {
        reasons.push(format!("storage failed: {reason}"));
    }
    if let Some(reason) = &status.bootstrap_failed {
        reasons.push(format!("no cluster: {reason}"));
    } else if status.cluster_id.is_none() {
        reasons.push("no cluster: this node does not belong to one yet".to_owned());
    }
    if status.leader.is_none() {
        reasons.push("no leader".to_owned());
    }
    if !status.quorum {
        reasons.push("no quorum".to_owned());
    }
    if let Some(reason) = &status.removed {
        reasons.push(format!("removed: {reason}"));
    }
    // The majority stays ready, because the diverged member is removed through it.
    let own = status
        .members
        .iter()
        .find(|member| member.id == status.node_id);
    if let Some(reason) = &status.diverged
        && own.is_none_or(|own| own.diverged.is_some())
    {
        reasons.push(format!("diverged: {reason}"));
    }
    if let Some(what) = table {
        reasons.push(format!(
            "diverged: the routing table differed from the configuration, and was rebuilt: {what}"
        ));
    }
    let lag = status.committed_index.saturating_sub(status.applied_index);
    if lag > LAG_ENTRIES_MAX {
        let own = status
            .members
            .iter()
            .find(|member| member.id == status.node_id);
        let address = own.map_or_else(String::new, |own| {
            format!(
                "; the other members reach this node at {}",
                own.peer_address
            )
        });
        reasons.push(format!(
            "lagging: {lag} committed entries have not been applied yet{address}"
        ));
    }
    reasons
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::*;
    use raftgate_identity::secrets::{Keyring, SecretLocation};
    use raftgate_model::{
        Command, CommandBody, Operation, ResourceKey, State as Resources, Timestamp, Transaction,
    };

    #[test]
    fn only_a_member_that_may_be_wrong_is_unready_after_a_divergence() {
        let is_named = |own: Option<&str>| {
            let member = raftgate_raft::MemberStatus {
                id: 1,
                role: raftgate_raft::Role::Voter,
                peer_address: String::new(),
                admin_address: String::new(),
                version: String::new(),
                revision: None,
                digest: None,
                published: None,
                lag_entries: 0,
                reachable: true,
                diverged: own.map(str::to_owned),
            };
            let status = ClusterStatus {
                node_id: 1,
                diverged: Some("node 2 differs".to_owned()),
                members: vec![member],
                ..ClusterStatus::default()
            };
            control_reasons(&status, None).contains(&"diverged: node 2 differs".to_owned())
        };
        assert!(is_named(Some("no majority is known")));
        assert!(!is_named(None));
    }

    /// Builds a table with a certificate for `host`.
    fn table_for(host: &str) -> Snapshot {
        let keyring = Arc::new(Keyring::of_bytes(&[1]));
        let name = Name::new("c").unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(vec![host.to_owned()])
            .unwrap()
            .self_signed(&key)
            .unwrap();
        let place = SecretLocation {
            kind: Kind::Certificate,
            name: &name,
            field: "privateKey",
        };
        let sealed = keyring.seal(place, &key.serialize_pem(), None).unwrap();
        let spec = Bytes::from(
            json!({"certificate": certificate.pem(), "privateKey": sealed.document()}).to_string(),
        );
        let put = Operation::Put {
            key: ResourceKey::new(Kind::Certificate, name),
            spec,
        };
        let body = CommandBody::Transaction(Transaction {
            operations: vec![put],
            ..Transaction::default()
        });
        let mut state = Resources::default();
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".into(),
            body,
        });
        Snapshot::with_keyring(keyring).rebuilt(&state)
    }

    #[test]
    fn warns_about_a_listener_without_a_certificate() {
        let listener = |name: &str, hostname: Option<&str>, tls| Listener {
            tls,
            ..Listener::plain(name, 443, hostname)
        };
        let listeners = [
            listener("plain", None, false),
            listener("all", None, true),
            listener("wild", Some("*.example.com"), true),
            listener("exact", Some("a.example.com"), true),
        ];
        let named = |table: &Snapshot| {
            let warnings: Vec<String> = without_certificate(&listeners, table).collect();
            let named = |listener: &&Listener| {
                warnings
                    .iter()
                    .any(|warning| warning.contains(&format!("{:?}", listener.open.name())))
            };
            listeners
                .iter()
                .filter(named)
                .map(|listener| listener.open.name())
                .collect::<Vec<_>>()
        };
        assert_eq!(named(&Snapshot::empty()), ["all", "wild", "exact"]);
        assert_eq!(named(&table_for("b.example.com")), ["exact"]);
        assert_eq!(named(&table_for("*.example.com")), [""; 0]);
    }

    #[test]
    fn every_control_plane_problem_is_reported() {
        let good = ClusterStatus {
            cluster_id: Some(Arc::from("c1")),
            leader: Some(1),
            quorum: true,
            committed_index: LAG_ENTRIES_MAX,
            ..ClusterStatus::default()
        };
        assert!(control_reasons(&good, None).is_empty());
        let bad = ClusterStatus {
            storage_failed: Some("disk".to_owned()),
            removed: Some("node 1".to_owned()),
            diverged: Some("node 2".to_owned()),
            committed_index: LAG_ENTRIES_MAX + 1,
            ..ClusterStatus::default()
        };
        let reasons = control_reasons(&bad, Some(Arc::from("routes/x"))).join("; ");
        for part in [
            "storage failed: disk",
            "no cluster",
            "no leader",
            "no quorum",
            "removed: node 1",
            "diverged: node 2",
            "was rebuilt: routes/x",
            "lagging: 1001",
        ] {
            assert!(reasons.contains(part), "{part} in {reasons}");
        }
    }
}
