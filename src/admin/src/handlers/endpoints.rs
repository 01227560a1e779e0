//! A service's endpoints, as this node or each member sees them.

use std::collections::BTreeMap;

use raftgate_api as api;
use raftgate_controllers::drains::drain;
use raftgate_model::drain::{DEPLOY, Mark};
use raftgate_model::spec::{Endpoint, Fallback, Instance, InstanceStatus};
use raftgate_model::{Kind, Name, Revision, State as Resources};
use raftgate_table::{
    Service, Snapshot, has_instances, instances_of, missing_instances, registrations_of,
};
use raftgate_upstream::census::{Place, Question};
use raftgate_upstream::{EndpointStatus, Exclusion};
use serde_json::Value;

use crate::Shared;
use crate::drains::marks;
use crate::protocol::call::Admitted;
use crate::protocol::consistency::only_local;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, now, ok_at, system_time, time};
use crate::protocol::target::Segments;
use crate::queries;

/// `GET /v1/services/{service}/endpoints?nodes=`
pub(crate) async fn list(
    Admitted(shared, call): Admitted,
    Segments(service): Segments<String>,
) -> Reply {
    only_local(&call)?;
    call.principal.check_name(Kind::Service, &service)?;
    let of_all = call.parameters.choice("nodes", "all", "this")?;
    let (revision, own) = view(&shared, service.clone()).await?;
    let mut body = api::EndpointViews {
        own,
        ..api::EndpointViews::default()
    };
    if of_all {
        let query = queries::Endpoints(service);
        // A deploy must know on which side of a restart a request was, so it cannot use earlier reports.
        let reports = if body.own.marks.iter().any(|mark| mark.target == DEPLOY) {
            shared.members.unshared(&query, &[]).await
        } else {
            shared.members.all(&query).await
        };
        body.nodes = Some(reports.received.into_iter().map(|(_, it)| it).collect());
        body.missing = Some(reports.missing);
    }
    Ok(ok_at(revision, &body))
}

/// Returns this node's view of a service, and the revision of its table.
pub(crate) async fn view(
    shared: &Shared,
    service: String,
) -> Result<(Revision, api::ServiceEndpoints), Problem> {
    let report = shared
        .admin
        .endpoints
        .census(Question::Count(service.clone()))
        .await;
    let table = shared.admin.live.load();
    let found = Name::in_effect(&service)
        .ok()
        .and_then(|name| table.service(&name));
    let found = found.ok_or_else(|| {
        Problem::not_found(format!("service {service:?} does not exist on this node"))
            .at(table.revision)
    })?;
    let statuses = shared.admin.endpoints.endpoints(found);
    let state = shared
        .admin
        .live
        .with_local_endpoints(shared.admin.cluster.state());
    let ids = registration_ids(&state, found);
    let instances = instance_statuses(&state, found);
    let priorities: BTreeMap<&str, u32> = found
        .endpoints()
        .iter()
        .map(|one| (one.address.as_str(), one.priority))
        .collect();
    let with_source = |status: &EndpointStatus| {
        let address = &*status.id.address;
        let mut health = endpoint(status);
        let ids = ids.get(address).cloned();
        if let Some((discovery, instance)) = instances.get(address)
            && status.is_registered
            && ids.is_none()
        {
            let instance = if status.weight > 0 {
                InstanceStatus::Ready
            } else {
                *instance
            };
            health.origin = discovery.to_string();
            health.status = instance.as_str().to_owned();
        }
        let priority = priorities.get(address).copied().unwrap_or_default();
        let (requests, failures) = shared.admin.endpoints.attempts(found, &status.id);
        let recent = shared.admin.endpoints.recent_requests(found, &status.id);
        let recent = api::EndpointTraffic {
            rate: recent.requests as f64 * 1000.0 / recent.millis.max(1000) as f64,
            failure_share: recent.failures as f64 / recent.requests.max(1) as f64,
            latency: recent
                .response_micros
                .checked_div(recent.responses)
                .map(|it| it as f64 / 1e6),
        };
        api::Endpoint {
            recent: Some(recent),
            requests,
            failures,
            health,
            ids,
            marked: Mark::covering(table.status(), &service, address, now()).is_some(),
            held: found.is_held(address),
            reserve: priority == Endpoint::RESERVE,
            priority: (priority != Endpoint::RESERVE).then_some(priority & !Endpoint::UNREADY),
        }
    };
    let endpoints = statuses.iter().map(with_source).collect();
    let by_address = |(place, usage): (Place, _)| (place.address, drain::open(&usage));
    let body = api::ServiceEndpoints {
        sampled: shared.judge.samples_of(&service),
        waiting: report.as_ref().map_or(0, |report| report.waiting),
        waits: report.as_ref().map(|report| api::EndpointWaits {
            failed: report.waits.failed,
            abandoned: report.waits.abandoned,
            seconds_left: report.waits.time_left.map(|time| time.as_secs_f64()),
        }),
        open: report.map(|report| report.sums().into_iter().map(by_address).collect()),
        marks: marks::of_service(table.status(), &service),
        files: files(&table, &found.id.name),
        service,
        node_id: shared.admin.cluster.status().node_id,
        at: time(now()),
        endpoints_version: table.endpoints_version,
        discovery_problem: discovery_problem(shared, found, &state),
        endpoints,
        breaker_open_until: shared.admin.endpoints.open_until(found).map(system_time),
        panic: is_panic(found, &statuses),
        queue: super::overview::overload::queue_of(shared, found),
    };
    Ok((table.revision, body))
}

/// Describes the directory and the fallback of a service with `files`.
pub(super) fn files(table: &Snapshot, service: &Name) -> Option<String> {
    let files = table.service(service)?.spec.files.as_ref()?;
    let fallback = match &files.fallback {
        Some(Fallback::File(file)) => format!(", or else /{}", file.path),
        Some(Fallback::Service(name)) => format!(", or else service {name}"),
        None => String::new(),
    };
    Some(format!("files in {}/{}{fallback}", files.root, files.path))
}

/// Explains why a service has no endpoints from its registry. If the state contains no instances,
/// the explanation is based on the status reported by the node that watches the registry.
fn discovery_problem(shared: &Shared, service: &Service, state: &Resources) -> Option<String> {
    let (missing, wanted) =
        missing_instances(service, state).zip(service.spec.discovery.as_ref())?;
    if instances_of(service, state).is_none_or(|source| has_instances(&source, state)) {
        return Some(missing);
    }
    let (_, registries) = shared.admin.cluster.registries().unzip();
    let Some(status) = registries
        .into_iter()
        .flatten()
        .find(|status| status.name == wanted.source.as_str())
    else {
        return Some("no node is currently reading the registry".to_owned());
    };
    let prefix = format!("{}: ", wanted.service_name(&service.id.name));
    // A registry's status only lists problems for the first few services.
    Some(
        match status
            .problems
            .into_iter()
            .find(|problem| problem.starts_with(&prefix))
        {
            Some(problem) => problem,
            None if status.failed_services > 0 => format!(
                "the registry has errors: see `raftgate get discovery {}`",
                status.name
            ),
            None if status.answered_at.is_none() => "the registry has not responded yet".to_owned(),
            None => missing,
        },
    )
}

/// Returns the registration IDs for each of a service's addresses.
fn registration_ids(state: &Resources, service: &Service) -> BTreeMap<String, Vec<String>> {
    let mut ids: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (id, document) in state.endpoints().of(&registrations_of(&service.id)) {
        let document: Option<Value> = serde_json::from_slice(document).ok();
        if let Some(address) = document
            .as_ref()
            .and_then(|document| document["address"].as_str())
        {
            ids.entry(address.to_owned())
                .or_default()
                .push(id.to_owned());
        }
    }
    ids
}

/// Returns the registry and the reported status for each of a service's discovered addresses.
fn instance_statuses(
    state: &Resources,
    service: &Service,
) -> BTreeMap<String, (Name, InstanceStatus)> {
    let Some((wanted, source)) = service
        .spec
        .discovery
        .as_ref()
        .zip(instances_of(service, state))
    else {
        return BTreeMap::new();
    };
    let instances = state
        .endpoints()
        .of(&source)
        .filter_map(|(_, document)| Instance::read(document));
    let selected = instances
        .filter(|instance| instance.is_selected(wanted, service.spec.protocol.carries_grpc()));
    let status = |instance: &Instance| {
        if instance.is_flapping {
            InstanceStatus::Unready
        } else {
            instance.status
        }
    };
    let instances =
        selected.filter_map(|instance| Some((instance.address(wanted.port)?, status(&instance))));
    instances
        .map(|(address, status)| (address, (wanted.source.clone(), status)))
        .collect()
}

/// Returns true if so few endpoints are healthy that unhealthy ones also receive requests.
fn is_panic(service: &Service, endpoints: &[EndpointStatus]) -> bool {
    let weighted = || endpoints.iter().filter(|endpoint| endpoint.weight > 0);
    let is_healthy = |endpoint: &&EndpointStatus| {
        endpoint
            .exclusion
            .as_ref()
            .is_none_or(|exclusion| exclusion.exclusion != Exclusion::Unhealthy)
    };
    let percent = service.spec.health_check().panic_percent as usize;
    weighted().filter(is_healthy).count() * 100 < weighted().count() * percent
}

/// Describes an endpoint's health.
pub(crate) fn endpoint(status: &EndpointStatus) -> api::EndpointHealth {
    let exclusion = status.exclusion.as_ref();
    let origin = if status.is_registered {
        "Registered"
    } else {
        "Spec"
    };
    let readiness = if status.weight == 0 {
        InstanceStatus::Draining
    } else {
        InstanceStatus::Ready
    };
    api::EndpointHealth {
        address: status.id.address.to_string(),
        ip: status.id.ip.map(|ip| ip.to_string()),
        weight: status.weight,
        origin: origin.to_owned(),
        status: readiness.as_str().to_owned(),
        healthy: exclusion.is_none(),
        exclusion: exclusion.map(|exclusion| exclusion.exclusion.as_str().to_owned()),
        reason: exclusion.map(|exclusion| exclusion.reason.to_string()),
        since: exclusion.map(|exclusion| system_time(exclusion.since)),
        until: exclusion
            .and_then(|exclusion| exclusion.until)
            .map(system_time),
    }
}
