//! `POST /v1/services/{service}/probes`, and the parameter `ready` of a write.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use http::uri::PathAndQuery;
use raftgate_api as api;
use raftgate_controllers::drains::hosts::Ways;
use raftgate_controllers::drains::place;
use raftgate_controllers::drains::probe::{self, Order, former_endpoints, new_endpoints};
use raftgate_model::{NodeId, Operation, Transaction};
use raftgate_table::Snapshot;
use tokio::time::Instant;

use super::ENDPOINTS_MAX;
use super::{check_any_node, check_count, check_listed, current_table, own_service, skipped_nodes};
use crate::Shared;
use crate::protocol::body::offload;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};
use crate::protocol::target::Segments;
use crate::write::failure::Shape;
use crate::write::proposal::preview;
use crate::write::scoped::check_replaced;

const PATH_BYTES_MAX: usize = 2048;
/// The least time for the probes of a write's former endpoints.
const FORMER_TIME: Duration = Duration::from_secs(3);

/// The probes of one version of services, which still need their hosts.
struct Plan {
    order: Order,
    ways: Ways,
}

impl Plan {
    fn new(order: Order, table: &Snapshot) -> Plan {
        let ways = Ways::to(order.places(), table);
        Plan { order, ways }
    }
}

/// The parameters of probes.
#[derive(Debug)]
pub(crate) struct ProbeOptions {
    path: Option<String>,
    skipped: Vec<NodeId>,
}

impl ProbeOptions {
    fn read(call: &Call) -> Result<ProbeOptions, Problem> {
        let path = call.parameters.get("check");
        let is_valid = |path: &str| {
            path.starts_with('/')
                && path.len() <= PATH_BYTES_MAX
                && path
                    .parse::<PathAndQuery>()
                    .is_ok_and(|parsed| parsed == path)
        };
        if !path.is_none_or(is_valid) {
            return Err(Problem::malformed(
                "query parameter \"check\" must be a path such as /healthz",
            ));
        }
        Ok(ProbeOptions {
            path: path.map(str::to_owned),
            skipped: skipped_nodes(call)?,
        })
    }

    /// Returns the options if a write has the parameter `ready`.
    pub(crate) fn of_write(call: &Call) -> Result<Option<ProbeOptions>, Problem> {
        match (call.parameters.flag("ready")?, call.parameters.get("check")) {
            (true, _) => ProbeOptions::read(call).map(Some),
            (false, Some(_)) => Err(Problem::malformed(
                "query parameter \"check\" needs ready=true",
            )),
            (false, None) => Ok(None),
        }
    }

    /// Waits until every node finds the new endpoints of admitted `operations` ready. A third of the call's time
    /// remains for the write.
    pub(crate) async fn before_write(
        &self,
        shared: &Shared,
        call: &Call,
        operations: &[Operation],
    ) -> Result<api::ProbeResults, Problem> {
        let end = Instant::now() + call.deadline.saturating_duration_since(Instant::now()) * 2 / 3;
        let Some([new, former]) = self.plans_of_write(shared, call, operations).await? else {
            check_any_node(shared, &self.skipped)?;
            return Ok(api::ProbeResults::default());
        };
        let compared = || async {
            let mut probes = self.round(shared, &new, end).await?;
            if probes.has_refusal() {
                // The former endpoints need time of their own, because a timeout would let any refusal pass.
                let end = end.max(Instant::now() + FORMER_TIME);
                probes.fail_new_refusals(&self.round(shared, &former, end).await?);
            }
            Ok::<_, Problem>(probes)
        };
        let probes = probe::repeat(end, compared).await?;
        if probes.obstacles().is_empty() {
            Ok(probes)
        } else {
            Err(Problem::not_ready(&probes))
        }
    }

    /// Previews the operations, which must pass the checks of the write itself, and finds their new endpoints and
    /// some former ones. Returns `None` if the operations change nothing.
    async fn plans_of_write(
        &self,
        shared: &Shared,
        call: &Call,
        operations: &[Operation],
    ) -> Result<Option<[Plan; 2]>, Problem> {
        let state = call.read(shared).await?;
        if let Some(scope) = &call.principal.scope {
            operations
                .iter()
                .try_for_each(|operation| check_replaced(scope, &state, operation.key()))?;
        }
        // A retry of a write that was applied must get its recorded result, so the preview must not refuse it.
        let is_effective = |operation: &&Operation| {
            operation.spec() != state.get(operation.key()).map(|old| &old.spec)
        };
        let operations = Vec::from_iter(operations.iter().filter(is_effective).cloned());
        let order = Order::new(&state, Vec::new(), self.path.clone());
        if operations.is_empty() {
            return Ok(None);
        }
        let transaction = Transaction {
            preconditions: Vec::new(),
            operations: operations.clone(),
            idempotency: None,
        };
        let (_, changed) = preview(shared, call, transaction, state.clone(), Shape::Single).await?;
        let live = shared.admin.live.load();
        let client = Arc::clone(&call.principal);
        offload(usize::MAX, move || {
            let after = live.with_resources_of(&changed);
            let before = live.with_resources_of(&state);
            let mut places = new_endpoints(&before, &after, &operations);
            // A team's route may lead to a shared service, which the team must not probe with paths of its choice.
            places.retain(|place| client.sees(&place.service));
            let mut former = former_endpoints(&before, &places);
            former.truncate(ENDPOINTS_MAX);
            if let Some(scope) = &client.scope {
                former.retain(|place| scope.check_address(&place.address).is_ok());
                places
                    .iter()
                    .try_for_each(|place| scope.check_address(&place.address))?;
            }
            Ok(Some([
                Plan::new(order.for_write(operations, places, &after), &after),
                Plan::new(Order::new(&state, former, None), &before),
            ]))
        })
        .await
    }

    /// Has all members probe once.
    async fn round(
        &self,
        shared: &Shared,
        plan: &Plan,
        end: Instant,
    ) -> Result<api::ProbeResults, Problem> {
        check_count(plan.order.places())?;
        check_any_node(shared, &self.skipped)?;
        let hosts = plan.ways.hosts(&shared.members, &self.skipped).await;
        let order = plan.order.clone().with_hosts(hosts);
        Ok(probe::round(&shared.members, order, &self.skipped, end).await)
    }
}

/// `POST /v1/services/{service}/probes`
pub(crate) async fn post(
    Admitted(shared, call): Admitted,
    Segments(service): Segments<String>,
    request: Request,
) -> Reply {
    let options = ProbeOptions::read(&call)?;
    let body: api::ProbeRequest = read(&shared, &call, request).await?;
    let state = call.read(&shared).await?;
    let table = current_table(&shared, &state).await?;
    let service = own_service(&call, &state, &table, &service)?;
    if body.addresses.is_empty() {
        return Err(Problem::invalid_at(
            "/addresses",
            "must have at least one address",
        ));
    }
    let places = Vec::from_iter(
        body.addresses
            .iter()
            .map(|address| place(&service.id.name, address)),
    );
    check_count(&places)?;
    for address in &body.addresses {
        check_listed(service, address)?;
        call.principal
            .scope
            .iter()
            .try_for_each(|scope| scope.check_address(address))?;
    }
    let order = Order::new(&state, places, options.path.clone());
    let plan = Plan::new(order, &table);
    let probes = options.round(&shared, &plan, call.deadline).await?;
    call.trail.poll();
    Ok(ok_at(state.revision(), &probes))
}
