//! Reports the [troubles](raftgate_table::troubles) of this node.

use raftgate_checks::{Cause, Finding, codes};
use raftgate_model::spec::PerMillion;
use raftgate_model::{Kind, Name};
use raftgate_table::Snapshot;
use raftgate_table::troubles::{Event, Trouble};

use crate::Shared;

pub(super) fn problems(shared: &Shared, table: &Snapshot) -> Vec<Finding> {
    let troubles = shared.admin.live.troubles();
    let of_reload = troubles
        .get(Trouble::Reload)
        .into_iter()
        .map(codes::reload_incomplete);
    let of_issuers = troubles
        .get(Trouble::Issuer)
        .into_iter()
        .map(codes::issuer_failing);
    let of_tasks = troubles
        .get(Trouble::Task)
        .into_iter()
        .map(codes::task_panicked);
    let claims = troubles.claims();
    let state = shared.admin.cluster.state();
    let of_balancers = state
        .resources_after(Kind::Policy, None)
        .filter_map(|policy| {
            let name = &policy.key.name;
            let spec = &table
                .policy(name)
                .filter(|policy| policy.spec.enabled)?
                .spec;
            let allowed = spec.addresses.iter().flat_map(|rules| &rules.allow);
            let mut lists = allowed.chain(
                spec.authentication
                    .iter()
                    .map(|methods| &methods.exempt_addresses),
            );
            let [peer, _] = lists.find_map(|list| {
                claims
                    .iter()
                    .find(|[peer, client]| list.contains(*peer) && !list.contains(*client))
            })?;
            Some(codes::untrusted_balancer(&policy.key, peer.to_string()))
        });
    let of_quotas =
        crate::handlers::usage::full(table).map(|name| codes::quota_full((Kind::Policy, name)));
    let estimated = shared.admin.live.meters().estimates.frequent().into_iter();
    let of_paths = estimated
        .filter(|(policy, _)| table.quotas().contains_key(policy))
        .map(|(policy, path)| codes::quota_path_estimated((Kind::Policy, &policy), path));
    let of_fallbacks = troubles
        .recent(Event::Fallback)
        .into_iter()
        .map(|(name, cause)| {
            codes::fallback_in_use((Kind::Service, &name), cause)
                .caused_by(Cause::Service(name.to_string()))
        });
    let metrics = &shared.admin.metrics;
    let of_exports = metrics
        .export_problems()
        .into_iter()
        .map(codes::export_failing);
    let lists = troubles.get(Trouble::Revocation).join(" ");
    let of_providers = troubles.recent(Event::Introspection).into_iter();
    let of_senders = troubles.recent(Event::RefusedSender).into_iter();
    let of_senders =
        of_senders.map(|(name, peer)| codes::proxy_sender_refused((Kind::Listener, &name), peer));
    of_reload
        .chain(of_senders)
        .chain(
            of_providers
                .map(|(name, cause)| codes::introspection_failing((Kind::Policy, &name), cause)),
        )
        .chain((!lists.is_empty()).then(|| codes::revocation_list_outdated(lists)))
        .chain(
            troubles
                .recent(Event::FlowLimit)
                .into_iter()
                .map(|(name, limit)| codes::flow_limit((Kind::Listener, &name), limit)),
        )
        .chain(
            troubles
                .recent(Event::MemoryLimit)
                .into_iter()
                .map(|(name, client)| codes::memory_limit((Kind::Listener, &name), client)),
        )
        .chain(of_exports)
        .chain(of_buffers(shared, table))
        .chain(idle_telemetry(shared, table))
        .chain(of_tasks)
        .chain(of_issuers)
        .chain(of_fallbacks)
        .chain(of_quotas)
        .chain(of_paths)
        .chain(of_balancers)
        .collect()
}

/// Returns a finding for each policy that asks for traces which this node does not export.
fn idle_telemetry(shared: &Shared, table: &Snapshot) -> Vec<Finding> {
    let exporter = shared.admin.metrics.exporter();
    if exporter.is_some_and(|exporter| exporter.tracer().is_some()) {
        return Vec::new();
    }
    let sections = table.telemetry_sections();
    let tracing = sections.filter(|(_, section)| section.traced > Some(PerMillion::NONE));
    tracing
        .map(|(name, _)| codes::traces_not_exported((Kind::Policy, name)))
        .collect()
}

/// Returns the findings about bodies that could not be buffered, and about services that should buffer.
fn of_buffers(shared: &Shared, table: &Snapshot) -> Vec<Finding> {
    let recent = |event| shared.admin.live.troubles().recent(event).into_iter();
    let skipped = recent(Event::Unbuffered)
        .map(|(name, cause)| codes::buffering_skipped((Kind::Service, &name), cause));
    let greedy = recent(Event::ShareUsedUp)
        .map(|(name, _)| codes::buffer_share_used_up((Kind::Service, &name)));
    let streams = |(name, _): &(Name, String)| {
        let buffering = table.service(name).map(|service| service.spec.buffering);
        buffering.is_some_and(|both| !(both.requests && both.responses))
    };
    let queued = recent(Event::QueuedBehindSlowClient).filter(streams);
    let queued = queued.map(|(name, _)| codes::slow_clients((Kind::Service, &name)));
    skipped.chain(greedy).chain(queued).collect()
}
