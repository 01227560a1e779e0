//! `GET /v1/ports`: the state of the `Listener` resources on each member.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use http::StatusCode;

use super::members::{Query, Reports};
use super::problems::Rule;
use crate::Shared;
use crate::api::{Alert, NodePorts, PortFailure, Ports};
use crate::model::Kind;
use crate::protocol::call::Call;
use crate::protocol::render::json_at;

/// The maximum number of failures in a report, so that its size does not grow with the listeners.
const FAILURES_MAX: usize = 64;

/// `GET /v1/ports`
pub(crate) async fn get(
    State(shared): State<Arc<Shared>>,
    Extension(call): Extension<Call>,
) -> Response {
    let mut ports = of_members(&shared, true).await;
    let listeners = shared.admin.listeners();
    let listeners = listeners.iter().filter(|it| it.open.serves(&[] as &[&str]));
    ports.listeners = listeners
        .map(crate::handlers::route_path::listener)
        .collect();
    if let Some(scope) = &call.principal.scope {
        for node in &mut ports.nodes {
            node.failures
                .retain(|it| scope.knows(Kind::LISTENER, &it.listener));
            // A reason can name another listener.
            node.failures.iter_mut().for_each(|it| it.reason.clear());
        }
    }
    json_at(
        StatusCode::OK,
        shared.admin.cluster.state().revision(),
        &ports,
    )
}

/// Queries all members. If `may_reuse`, reports can be a second old.
pub(crate) async fn of_members(shared: &Shared, may_reuse: bool) -> Ports {
    let reports = match may_reuse {
        true => Reports::<NodePorts>::of_all(shared, &Query::Ports).await,
        false => Reports::unshared(shared, &Query::Ports).await,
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
    NodePorts {
        id: shared.admin.cluster.status().node_id,
        revision,
        opens_resources: node.opens_resources,
        failures: failures.collect(),
        truncated: node.failures.len() > FAILURES_MAX,
    }
}

pub(super) fn problems(shared: &Shared) -> impl Iterator<Item = Alert> {
    of_this_node(shared).failures.into_iter().map(|it| {
        let text = format!("Listener {} is {}", it.listener, it.state);
        Rule::ListenerFailed
            .warning(text, it.reason)
            .about(Kind::LISTENER, &it.listener)
    })
}
