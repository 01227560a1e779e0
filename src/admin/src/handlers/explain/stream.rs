//! Explains a connection to a TCP or TLS listener, or a flow at a UDP listener.

use std::sync::Arc;

use http::Uri;
use raftgate_admission::at;
use raftgate_api::{self as api, field_names};
use raftgate_model::spec::{FieldError, StreamMode};
use raftgate_model::{Kind, hostname};
use raftgate_table::policy::Connection;
use raftgate_table::{OpenListener, Snapshot};
use serde_json::Value;

use super::question::{revision, source};
use super::{backends, https, policy_steps, snapshot_at};
use crate::Shared;
use crate::access::Principal;
use crate::protocol::fields::Fields;
use crate::protocol::problem::Problem;

/// Returns true if the URL in a request's body describes a connection.
pub(super) fn is_asked(body: &Value) -> bool {
    let url = body["url"].as_str().unwrap_or_default();
    ["tcp://", "tls://", "udp://"]
        .iter()
        .any(|scheme| url.starts_with(scheme))
}

fn invalid(error: FieldError) -> Problem {
    Problem::invalid(vec![error])
}

pub(super) async fn explain(
    shared: &Shared,
    client: &Principal,
    body: &Value,
) -> Result<api::Explanation, Problem> {
    let fields =
        Fields::read(body, "", field_names::<api::ExplainRequest>()).map_err(Problem::invalid)?;
    let uri = fields.string("url").map_err(invalid)?.parse::<Uri>();
    let uri = uri.map_err(|error| invalid(at("/url", format!("is not a URL: {error}"))))?;
    if fields.get("headers").is_some() || uri.path_and_query().is_some_and(|it| it != "/") {
        return Err(invalid(at(
            "/url",
            "a connection has no path, query or headers; remove them",
        )));
    }
    let has_name = uri.scheme_str() == Some("tls");
    let host = uri
        .host()
        .filter(|_| has_name)
        .map(hostname::without_dot)
        .unwrap_or_default()
        .to_ascii_lowercase();
    let snapshot = snapshot_at(shared, revision(&fields).map_err(invalid)?).await?;
    let listener = listener(shared, &snapshot, &fields, &uri, &host).map_err(invalid)?;
    match &client.scope {
        Some(scope) if !has_name => scope.check_listener(listener.name())?,
        Some(scope) => scope.check_request(&host, "/")?,
        None => {}
    }
    let mode = match listener.role.stream {
        Some(StreamMode::Passthrough) => "Passthrough",
        Some(StreamMode::Terminate) => "Terminate",
        Some(StreamMode::Udp) => "UDP",
        _ => "TCP",
    };
    let mut report = api::Explanation {
        revision: snapshot.revision,
        stream: Some(mode.to_owned()),
        tls: (mode == "Terminate").then(|| https::handshake(&snapshot, &listener, &host)),
        ..api::Explanation::default()
    };
    let kind = listener
        .role
        .stream
        .map_or(Kind::TcpRoute, StreamMode::route_kind);
    let found = snapshot.find_stream(&listener, &host);
    let source = source(&fields).map_err(invalid)?;
    let route = found.as_ref().map(|(matched, _)| &matched.rule.route);
    if snapshot.blocks().of_address(source, route).is_some() {
        report.refused = Some(api::Refusal {
            status: 403,
            detail: super::BLOCKED.to_owned(),
        });
    } else if let Some((matched, pattern)) = found {
        let rule = &matched.rule.rule;
        report.outcome = Some(api::Candidate {
            kind: kind.to_string(),
            route: matched.rule.route.to_string(),
            rule_name: rule.name.as_ref().map(ToString::to_string),
            host: pattern,
            ..api::Candidate::default()
        });
        report.backends = backends(shared, &snapshot, &matched);
        let first = rule.backend_refs.iter().find(|it| it.weight > 0);
        let service = first
            .and_then(|it| snapshot.service(&it.name))
            .map(Arc::as_ref);
        let chain = matched.connection_policies(listener.name(), &host, service);
        let connection = Connection {
            matched: &matched,
            host: &host,
            client: source,
        };
        let steps = connection.explain(&chain, &shared.checks).await;
        report.policies = policy_steps(steps, &chain, service.as_slice(), listener.name());
    } else {
        report.unmatched = Some(format!("no {kind} of listener {} matches", listener.name()));
    }
    listener.name().clone_into(&mut report.request.listener);
    report.request.host = host;
    Ok(report)
}

/// Returns the listener that takes the connection, on the port of the URL or of the named listener.
fn listener(
    shared: &Shared,
    snapshot: &Snapshot,
    fields: &Fields<'_>,
    uri: &Uri,
    host: &str,
) -> Result<OpenListener, FieldError> {
    let node = shared.admin.node_listeners();
    let scheme = uri.scheme_str().unwrap_or_default();
    let named = fields
        .get("listener")
        .map(|_| fields.string("listener"))
        .transpose()?;
    let mut suitable = node.open.iter().filter(|it| {
        it.role
            .stream
            .is_some_and(|it| it.protocol().eq_ignore_ascii_case(scheme))
    });
    let first = suitable.find(|it| match named {
        Some(name) => it.name() == name,
        None => uri.port_u16().is_none_or(|port| it.port() == port),
    });
    let protocol = scheme.to_uppercase();
    let first = first.ok_or_else(|| {
        at(
            "/url",
            format!("this node has no such {protocol} listener; see `raftgate get listeners`"),
        )
    })?;
    let shares = |it: &&OpenListener| {
        *it == first
            || (it.address == first.address
                && it.address.port() != 0
                && it.role.is_udp() == first.role.is_udp())
    };
    let sharing: Vec<OpenListener> = node.open.iter().filter(shares).cloned().collect();
    let taking = snapshot.stream_listener(&sharing, host).cloned();
    taking.ok_or_else(|| {
        at(
            "/url",
            format!(
                "no TLS listener or route on this port takes {host:?}; try the URL with https://"
            ),
        )
    })
}
