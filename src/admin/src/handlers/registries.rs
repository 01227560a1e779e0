//! The status of the service registries, as reported by the node that watches them.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use raftgate_api as api;
use raftgate_model::{EndpointSource, Kind, Name, ResourceKey, State as Resources};
use raftgate_raft::RegistryStatus;
use raftgate_table::{Snapshot, has_instances, instances_of, missing_instances};

use super::containers;
use crate::protocol::body::offload;
use crate::protocol::call::Admitted;
use crate::protocol::consistency::only_local;
use crate::protocol::render::{Reply, ok_at, system_time};

/// The maximum number of problems to list in each category: invalid routes, and services without
/// endpoints.
const PROBLEMS_MAX: usize = 5;
/// The maximum number of routes listed per registry.
const ROUTES_MAX: usize = 1_000;

/// `GET /v1/registries`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    only_local(&call)?;
    let (node_id, registries) = shared.admin.cluster.registries().unzip();
    let table = shared.admin.live.load();
    let state = shared
        .admin
        .live
        .with_local_endpoints(shared.admin.cluster.state());
    let registries = registries.into_iter().flatten();
    let mut body = api::Registries {
        node_id,
        registries: registries
            .filter(|status| call.principal.sees(&status.name))
            .map(|status| registry(status, &table, &state))
            .collect(),
    };
    for registry in &mut body.registries {
        if let Ok(name) = Name::new(&registry.name)
            && containers::is_docker(&name, &state)
        {
            let shared = Arc::clone(&shared);
            let client = call.principal.clone();
            let openings = offload(usize::MAX, move || {
                Ok(containers::openings(&shared, &name, &client))
            });
            registry.problems.extend(openings.await?);
        }
    }
    Ok(ok_at(state.revision(), &body))
}

/// Describes a registry, with the routes that `table` generates from it.
fn registry(status: RegistryStatus, table: &Snapshot, state: &Resources) -> api::Registry {
    let name = Name::new(&status.name).ok();
    let (mut routes, invalid): (Vec<_>, Vec<_>) = name
        .iter()
        .flat_map(|name| table.generated_routes(name))
        .partition(|(_, reason)| reason.is_none());
    let (derived, notes) = name
        .as_ref()
        .and_then(|name| containers::of_discovery(name, state))
        .unwrap_or_default();
    routes.extend(derived.into_iter().map(|route| (route, None)));
    let invalid = invalid
        .iter()
        .take(PROBLEMS_MAX)
        .map(|(name, reason)| format!("no route {name}: {}", reason.unwrap_or_default()));
    let unused = name
        .iter()
        .flat_map(|name| unused_instances(name, table, state));
    let answered_at = status
        .answered_at
        .map(|at| UNIX_EPOCH + Duration::from_secs(at));
    api::Registry {
        name: status.name,
        answered_at: answered_at.map(system_time),
        services: status.services,
        failed_services: status.failed_services,
        instances: status.instances,
        ready: status.ready,
        held: status.held,
        notes,
        problems: status
            .problems
            .into_iter()
            .chain(invalid)
            .chain(unused)
            .collect(),
        route_count: routes.len(),
        routes: routes
            .iter()
            .take(ROUTES_MAX)
            .map(|(name, _)| name.to_string())
            .collect(),
    }
}

/// Reports registry data that the configuration cannot use: services whose instances produce no
/// endpoints, and a service-name list that produces no routes.
fn unused_instances(name: &Name, table: &Snapshot, state: &Resources) -> Vec<String> {
    let is_listed =
        |source: Option<EndpointSource>| source.is_some_and(|source| has_instances(&source, state));
    let services = table.services_of(name).filter(|service| {
        service.endpoints().is_empty() && is_listed(instances_of(service, state))
    });
    let problems = services.filter_map(|service| {
        Some(format!(
            "service {}: {}",
            service.id.name,
            missing_instances(service, state)?
        ))
    });
    let mut problems: Vec<String> = problems.take(PROBLEMS_MAX).collect();
    let discovery = state.get(&ResourceKey::new(Kind::Discovery, name.clone()));
    let names =
        discovery.map(|discovery| EndpointSource::names(name.clone(), discovery.created_revision));
    if is_listed(names) && table.generated_routes(name).next().is_none() {
        problems.push("`routes` includes none of the names that the registry lists".to_owned());
    }
    problems
}

/// Returns the registry problems as readiness warnings.
pub(super) fn warnings(registries: Vec<RegistryStatus>) -> impl Iterator<Item = String> {
    registries.into_iter().flat_map(|status| {
        let name = status.name;
        status
            .problems
            .into_iter()
            .map(move |problem| format!("registry {name}: {problem}"))
    })
}
