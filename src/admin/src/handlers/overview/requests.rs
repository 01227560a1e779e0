//! `GET /v1/requests`: the failed and slow requests that all members keep.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::SystemTime;

use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_model::managed::ManagedBy;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::{Kind, Name, ResourceKey, State, Timestamp, units};
use raftgate_observe::Side;
use raftgate_observe::kept::{Fault, KEPT_MILLIS, KeptQuery, KeptReport, KeptRequest};

use super::filters::{filters, parsed};
use crate::Shared;
use crate::access::Principal;
use crate::protocol::call::Admitted;
use crate::protocol::query::PAGE_ITEMS_MAX;
use crate::protocol::render::{Reply, ok_at, time};
use crate::queries;

const ITEMS_DEFAULT: usize = 40;

pub(crate) type Report = KeptReport<api::KeptRequest>;

/// `GET /v1/requests`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let (filter, requester) = filters(&call)?;
    let period = parsed(
        &call,
        "since",
        "a duration such as 10m or 24h",
        units::duration,
    )?;
    let millis = period.map_or(KEPT_MILLIS, |period| {
        period.as_millis().min(KEPT_MILLIS.into()) as u64
    });
    let limit = call
        .parameters
        .number("limit", ITEMS_DEFAULT, PAGE_ITEMS_MAX)?;
    call.confirm(&shared).await?;
    let query = queries::Requests(KeptQuery {
        filter,
        requester,
        millis,
        limit,
    });
    let mut reports = shared.members.unshared(&query, &[]).await;
    if shared.admin.cluster.is_ephemeral() {
        reports
            .missing
            .iter_mut()
            .for_each(|node| node.reason += "; a permanent node can search all nodes");
    }

    let all = reports.received.iter().map(|(_, report)| report);
    let start = Timestamp(Timestamp::of(SystemTime::now()).0.saturating_sub(millis));
    let complete_since = |report: &Report| {
        report
            .started_at
            .unwrap_or(start)
            .max(Timestamp(report.dropped.until + 1))
    };
    let ranked = all.clone().flat_map(|report| &report.ranked);
    let chosen = ranked
        .k_smallest_by_key(limit, |(rank, request)| (*rank, Reverse(&request.time)))
        .rev();
    let items = chosen
        .map(|(_, request)| request)
        .sorted_by_key(|request| &request.time);
    let nodes = reports
        .received
        .iter()
        .map(|(id, report)| api::KeepingNode {
            id: *id,
            started_at: report.started_at.map(time),
        });
    let state = shared.admin.cluster.state();
    let body = api::KeptRequests {
        items: items
            .map(|request| censored(with_origin(request.clone(), &state), &call.principal))
            .collect(),
        matches: all.clone().map(|report| report.matches).sum(),
        dropped: all.clone().map(|report| report.dropped.count).sum(),
        complete_since: all.map(complete_since).max().map(time),
        nodes: nodes.collect(),
        missing: reports.missing.clone(),
    };
    Ok(ok_at(shared.admin.live.load().revision, &body))
}

/// Returns this node's report, or the reason why it has none.
pub(crate) fn of_this_node(shared: &Shared, query: &KeptQuery) -> Result<Report, &'static str> {
    let node = shared.admin.cluster.status().node_id;
    let report =
        shared
            .admin
            .records
            .kept
            .find(query, Timestamp::of(SystemTime::now()), |request| {
                api::KeptRequest {
                    node,
                    ..describe(request)
                }
            });
    report.ok_or("it keeps no requests; set `requests.memory` in its file")
}

/// Returns the side that has caused the failure or most of the delay.
fn side(request: &KeptRequest<'_>) -> Option<Side> {
    match request.fault {
        Fault::Slow(side) => Some(side),
        _ => request.outcome?.side,
    }
}

/// Returns the code and the description of the cause.
fn cause<'a>(request: &KeptRequest<'a>) -> (&'a str, String) {
    let KeptRequest {
        endpoint,
        status,
        policy,
        refusal,
        seconds,
        ..
    } = *request;
    let place = if endpoint.is_empty() || side(request) != Some(Side::Endpoint) {
        String::new()
    } else {
        format!(" (endpoint {endpoint})")
    };
    let (code, text) = match request.fault {
        Fault::Backend => ("backend", format!("the backend responded with {status}")),
        Fault::Grpc(_) => ("grpc_status", request.description()),
        Fault::Status => (
            "own_response",
            format!("the gateway responded with {status}, without a backend"),
        ),
        Fault::ClientLeft => (
            "client_left",
            format!("the client left after {seconds:.1}s, before the response"),
        ),
        Fault::Slow(side) => {
            let waited = request
                .attempts
                .last()
                .map_or(seconds, |attempt| attempt.start + attempt.seconds);
            let waits = request
                .attempts
                .iter()
                .filter(|attempt| attempt.endpoint.is_empty());
            let for_endpoint: f64 = waits.map(|wait| wait.seconds).sum();
            let part = match side {
                Side::Client => "the client's upload",
                Side::Policy => &format!("the policies ({})", request.policies.join(", ")),
                Side::Gateway if 2.0 * for_endpoint > waited => "waiting in the service's queue",
                Side::Gateway => "waiting in the gateway",
                Side::Endpoint => "the backend",
            };
            (
                "slow",
                format!("slow: the response began after {waited:.1}s; {part} took longest"),
            )
        }
        Fault::Gateway(error) => (error, request.description()),
    };
    if policy.is_empty() {
        (code, text + &place)
    } else {
        (code, format!("policy {policy}: {refusal}"))
    }
}

fn describe(request: KeptRequest<'_>) -> api::KeptRequest {
    let (code, cause) = cause(&request);
    let side = side(&request);
    let counted_status = request.counted_status();
    let address = |address: Option<IpAddr>| address.iter().join("");
    let tries = request
        .attempts
        .iter()
        .cloned()
        .map(|attempt| api::KeptAttempt {
            service: attempt.service,
            endpoint: attempt.endpoint,
            start: attempt.start,
            duration: attempt.seconds,
            result: attempt.result,
        });
    api::KeptRequest {
        time: time(Timestamp(request.millis)),
        node: 0,
        request_id: request.id.to_owned(),
        client: address(request.client),
        peer: address(request.peer),
        consumer: request.consumer.to_owned(),
        listener: request.listener.to_owned(),
        scheme: request.scheme.to_owned(),
        protocol: request.protocol.to_owned(),
        method: request.method.to_owned(),
        host: request.host.to_owned(),
        path: request.path.to_owned(),
        kind: request.kind.to_owned(),
        route: request.route.to_owned(),
        policy: request.policy.to_owned(),
        service: request.service.to_owned(),
        endpoint: request.endpoint.to_owned(),
        revision: request.revision,
        trial: request.trial.iter().join(""),
        rule: match request.rule {
            None => String::new(),
            Some((index, "")) => index.to_string(),
            Some((_, name)) => name.to_owned(),
        },
        policies: request.policies.into_iter().map(str::to_owned).collect(),
        tries: tries.collect(),
        status: request.status,
        counted_status,
        result: request
            .outcome
            .map_or("", |outcome| outcome.result.as_str())
            .to_owned(),
        side: side.map_or("", Side::as_str).to_owned(),
        code: code.to_owned(),
        cause,
        bytes: request.bytes,
        duration: request.seconds,
    }
}

/// Explains why a route from labels has no backend.
fn with_origin(mut request: api::KeptRequest, state: &State) -> api::KeptRequest {
    let lacks_backend =
        request.counted_status == 500 && request.service.is_empty() && request.policy.is_empty();
    let name = Name::new(&request.route).ok().filter(|_| lacks_backend);
    let owner =
        name.and_then(|name| ManagedBy::of(&state.get(&ResourceKey::new(Kind::Route, name))?.spec));
    if let Some(owner) = owner.filter(ManagedBy::is_of_docker) {
        request.cause += &format!("; `raftgate get discovery` shows the faults of {owner}");
    }
    request
}

/// Hides what the client could not read in the resources themselves.
fn censored(mut request: api::KeptRequest, client: &Principal) -> api::KeptRequest {
    // Hides an unknown name, and returns true if the resource's details must be hidden.
    let is_foreign = |kind, name: &mut String| {
        let is_foreign = !name.is_empty() && !client.sees(name);
        if is_foreign && !client.knows(kind, name) {
            HIDDEN.clone_into(name);
        }
        is_foreign
    };
    is_foreign(Kind::Consumer, &mut request.consumer);
    for policy in &mut request.policies {
        is_foreign(Kind::Policy, policy);
    }
    let mut has_foreign_service = is_foreign(Kind::Service, &mut request.service);
    for attempt in &mut request.tries {
        if is_foreign(Kind::Service, &mut attempt.service) {
            has_foreign_service |= attempt.endpoint == request.endpoint;
            HIDDEN.clone_into(&mut attempt.endpoint);
            HIDDEN.clone_into(&mut attempt.result);
        }
    }
    if has_foreign_service && !request.endpoint.is_empty() {
        HIDDEN.clone_into(&mut request.endpoint);
    }
    if is_foreign(Kind::Policy, &mut request.policy) {
        request.cause = format!("policy {}, which is outside your scope", request.policy);
    } else if has_foreign_service && request.policy.is_empty() {
        request.cause = format!(
            "service {}: {}",
            request.service,
            request.code.replace('_', " ")
        );
    }
    request
}
