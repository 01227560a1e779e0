//! Reports the services that are overloaded, and the state of their queues.

use std::collections::BTreeMap;

use raftgate_api as api;
use raftgate_base::time;
use raftgate_checks::{Cause, Fact, Finding, codes};
use raftgate_controllers::members::Reports;
use raftgate_model::spec::Workers;
use raftgate_model::{Kind, Name};
use raftgate_observe::Metrics;
use raftgate_overload::{CallerName, Pressure};
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::ServiceLoad;

use super::report::NodeReport;
use crate::Shared;

/// The maximum number of services in a node's report, and of those with their own series.
const SERVICES_MAX: usize = 1_000;
/// The share of the demand from which shedding is worth a notice.
const SHED_SHARE: f64 = 0.01;

/// Returns the services that have recently had setbacks on this node.
pub(super) fn pressures(shared: &Shared) -> Vec<(Name, Pressure)> {
    let loads = shared.admin.endpoints.loads().into_iter();
    let all = loads.filter_map(|(id, load)| Some((id.name, load.watch.pressure(time::now())?)));
    all.take(SERVICES_MAX).collect()
}

/// Returns a problem for each service whose own queue is too long, and a notice for each that sheds load.
pub(super) fn problems(reports: &Reports<NodeReport>, table: &Snapshot) -> Vec<Finding> {
    let mut sums: BTreeMap<&Name, Pressure> = BTreeMap::new();
    for (name, pressure) in reports
        .received
        .iter()
        .flat_map(|(_, report)| &report.pressures)
    {
        sums.entry(name).or_default().add(pressure);
    }
    sums.into_iter()
        .filter_map(|(name, pressure)| finding(table.service(name)?, &pressure))
        .collect()
}

fn finding(service: &Service, pressure: &Pressure) -> Option<Finding> {
    let name = &service.id.name;
    let (caller, share) = pressure.largest_caller()?;
    let caller = match caller {
        CallerName::Consumer(consumer) => Fact::from((Kind::Consumer, consumer)),
        CallerName::Address(address) => Fact::from(address.to_string()),
    };
    let [served, demand] = [pressure.responses, pressure.demand()]
        .map(|rate| format!("{rate:.0$}", usize::from(rate < 10.0)));
    let percent = format!("{:.0}", (share * 100.0).max(1.0));
    // A queue in the gateway uses up some of the clients' patience, so a few of them leave at the backend.
    let is_protected =
        pressure.shed > pressure.given_up || pressure.responses > 4.0 * pressure.given_up;
    let workers = service.spec.capacity().map(|capacity| capacity.workers);
    let finding = if pressure.is_overloaded() && !(workers.is_some() && is_protected) {
        let fix = match workers {
            None => {
                "Give it `capacity: {perEndpoint: N}`, where N is the number of an endpoint's workers, \
                 or `capacity: {}`."
            }
            Some(Workers::Learned) => {
                "Set `capacity.perEndpoint` to the number of an endpoint's workers."
            }
            Some(_) => "Lower its `capacity` to the number of its workers.",
        };
        codes::service_overloaded((Kind::Service, name), served, demand, caller, percent, fix)
    } else if workers.is_some() && pressure.is_stalled() {
        // The watch knows only requests that have ended, so its largest caller would be a victim.
        codes::service_stalled((Kind::Service, name), demand)
    } else if workers.is_some() && pressure.shed > SHED_SHARE * pressure.demand() {
        codes::service_shedding((Kind::Service, name), served, demand, caller, percent)
    } else {
        return None;
    };
    Some(finding.caused_by(Cause::Service(name.to_string())))
}

/// Returns the state of a service's queue on this node, if it has one.
pub(crate) fn queue_of(shared: &Shared, service: &Service) -> Option<api::Queue> {
    ServiceLoad::has_queue(&service.spec).then(|| {
        let usage = shared
            .admin
            .endpoints
            .load(&service.id)
            .known_pool()
            .map(|pool| pool.usage())
            .unwrap_or_default();
        let weighted = || {
            service
                .endpoints()
                .iter()
                .filter(|endpoint| endpoint.weight > 0)
                .count() as u32
        };
        // A node learns which endpoints are usable only with its first request.
        let limit = usage
            .limit
            .or_else(|| ServiceLoad::stated_limit(&service.spec, weighted));
        api::Queue {
            limit,
            open: usage.open,
            waiting: usage.waiting,
            wait_seconds: usage.wait_seconds,
        }
    })
}

/// Sets the gauges of the services that this node uses.
pub(crate) fn sample(shared: &Shared, table: &Snapshot, metrics: &Metrics) {
    for (name, _) in pressures(shared)
        .iter()
        .filter(|(_, pressure)| pressure.is_overloaded() && pressure.given_up > pressure.shed)
    {
        metrics
            .service_overloaded
            .with_label_values(&[name.as_str()])
            .set(1);
    }
    let loads = shared.admin.endpoints.loads();
    let services = loads
        .iter()
        .filter_map(|(id, _)| table.service(&id.name).filter(|service| service.id == *id));
    for (service, queue) in services
        .filter_map(|service| Some((service, queue_of(shared, service)?)))
        .take(SERVICES_MAX)
    {
        let name = service.id.name.as_str();
        for (state, count) in [("open", queue.open), ("waiting", queue.waiting)] {
            metrics
                .service_requests
                .with_label_values(&[name, state])
                .set(count.into());
        }
        if let Some(limit) = queue.limit {
            metrics
                .service_limit
                .with_label_values(&[name])
                .set(limit.into());
        }
    }
}
