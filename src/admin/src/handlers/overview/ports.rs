//! `GET /v1/ports`: the state of the `Listener` resources on each member.

use std::sync::Arc;

use axum::response::Response;
use raftgate_api::{FileListener, NodePorts, PortFailure, Ports};
use raftgate_checks::{Fact, Finding, codes};
use raftgate_controllers::members::Reports;
use raftgate_model::{Kind, Name};
use raftgate_table::{NodeListeners, OpenListener, Snapshot, UdpProblem, UdpState};

use super::report::NodeReport;
use crate::Shared;
use crate::protocol::call::Admitted;
use crate::protocol::render::ok_at;
use crate::queries;

/// The maximum number of failures in a report, so that its size does not grow with the listeners.
const FAILURES_MAX: usize = 64;

/// `GET /v1/ports`
pub(crate) async fn get(Admitted(shared, call): Admitted) -> Response {
    let mut ports = of_members(&shared, true).await;
    let listeners = shared.admin.listeners();
    let listeners = listeners.iter().filter(|it| it.open.serves(&[] as &[&str]));
    ports.listeners = listeners
        .map(crate::handlers::route_path::listener)
        .collect();
    if let Some(scope) = &call.principal.scope {
        for node in &mut ports.nodes {
            node.failures
                .retain(|it| scope.knows(Kind::Listener, &it.listener));
            node.file_listeners
                .retain(|listener| scope.knows(Kind::Listener, &listener.name));
            // A reason can name another listener.
            node.failures.iter_mut().for_each(|it| it.reason.clear());
        }
    }
    ok_at(shared.admin.cluster.state().revision(), &ports)
}

/// Queries all members. If `may_reuse`, reports can be a second old, unless the configuration has
/// changed since.
pub(crate) async fn of_members(shared: &Shared, may_reuse: bool) -> Ports {
    let reports = if may_reuse {
        // The states of listeners must not predate the listeners that they are shown with.
        shared.members.all_since_revision(&queries::Ports).await
    } else {
        shared.members.unshared(&queries::Ports, &[]).await
    };
    Ports {
        nodes: reports.received.into_iter().map(|(_, it)| it).collect(),
        listeners: Vec::new(),
        missing: reports.missing,
    }
}

pub(crate) fn of_this_node(shared: &Shared) -> NodePorts {
    let (revision, node) = shared.admin.live.listeners().borrow().clone();
    let failures = node
        .failures
        .iter()
        .take(FAILURES_MAX)
        .map(|(name, it)| PortFailure {
            listener: name.to_string(),
            state: it.state.clone(),
            reason: it.reason.clone(),
        });
    let of_udp = node.udp_problems.iter().filter_map(|it| {
        Some(PortFailure {
            listener: it.listener.clone(),
            state: it.state.as_failure()?.to_owned(),
            reason: it.reason.clone(),
        })
    });
    NodePorts {
        id: shared.admin.cluster.status().node_id,
        revision,
        opens_resources: node.opens_resources,
        failures: failures.chain(of_udp).take(FAILURES_MAX).collect(),
        file_listeners: file_listeners(shared, &node),
        truncated: node.failures.len() > FAILURES_MAX,
    }
}

pub(super) fn problems(shared: &Shared) -> impl Iterator<Item = Finding> {
    let failures = of_this_node(shared).failures.into_iter();
    let failures = failures.filter(|it| !it.is_of_udp()).map(|failure| {
        codes::listener_failed(
            (Kind::Listener, failure.listener),
            failure.state,
            Fact::unscoped(failure.reason),
        )
    });
    let node = Arc::clone(&shared.admin.live.listeners().borrow().1);
    let of_udp = node.udp_problems.iter().take(FAILURES_MAX).map(udp_alert);
    failures.chain(Vec::from_iter(of_udp))
}

fn udp_alert(problem: &UdpProblem) -> Finding {
    let code = match problem.state {
        UdpState::Unavailable => codes::http3_unavailable,
        UdpState::Blocked => codes::http3_blocked,
        // Most systems have small buffers by default, and HTTP/3 still works.
        UdpState::SmallBuffers => codes::http3_small_buffers,
    };
    // It concerns the node, whose file may define the listener.
    Finding {
        resource: None,
        ..code((Kind::Listener, &problem.listener), &problem.reason)
    }
}

/// Returns a problem for each `Listener` resource if no node opens any.
pub(super) fn unopened(reports: &Reports<NodeReport>, table: &Snapshot) -> Vec<Finding> {
    let mut received = reports.received.iter();
    if !reports.missing.is_empty() || received.any(|(_, report)| report.opens_resources) {
        return Vec::new();
    }
    let names = table.listener_resources().keys();
    names
        .map(|name| codes::listener_not_allowed((Kind::Listener, name)))
        .collect()
}

/// Returns the open listeners that are not resources. The file wins if both have a name.
fn file_listeners(shared: &Shared, node: &NodeListeners) -> Vec<FileListener> {
    let (table, http) = (shared.admin.live.load(), shared.admin.listeners());
    let is_of_file = |listener: &&OpenListener| {
        let is_resource = |name: Name| {
            table.listener_resources().contains_key(&name) && !node.failures.contains_key(&name)
        };
        !(node.opens_resources && Name::new(listener.name()).is_ok_and(is_resource))
    };
    let described = node.open.iter().filter(is_of_file).map(|listener| {
        let has_tls = http
            .iter()
            .any(|other| other.open.name() == listener.name() && other.tls);
        let of_http = if has_tls { "HTTPS" } else { "HTTP" };
        FileListener {
            name: listener.name().to_owned(),
            protocol: listener
                .role
                .stream
                .map_or(of_http, |mode| mode.protocol())
                .to_owned(),
            address: listener.address.to_string(),
            hostname: listener.hostname.clone(),
        }
    });
    described.collect()
}
