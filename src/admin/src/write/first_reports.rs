//! Makes `wait=live` also wait for a registry's first response about each service that a write
//! changed.

use std::time::Duration;

use raftgate_checks::{Finding, codes};
use raftgate_model::{Kind, Name, ResourceKey, Revision};
use raftgate_raft::MemberLive;
use tokio::time::{Instant, timeout_at};

use crate::Shared;
use crate::protocol::call::Call;
use crate::queries;

/// The maximum time to wait for registries.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The maximum number of warnings.
const WARNINGS_MAX: usize = 20;

/// Waits until all members serve `revision` and the first discovered instances of the services that
/// it changed.
///
/// Returns the state of each member, and a warning for each service whose registry has not
/// responded.
pub(super) async fn await_with_instances(
    shared: &Shared,
    call: &Call,
    revision: Revision,
) -> (Vec<MemberLive>, Vec<Finding>) {
    let deadline = call.deadline;
    let cluster = &shared.admin.cluster;
    let mut members = cluster.wait_live(revision, deadline).await;
    if !members.iter().all(MemberLive::is_settled) {
        name_held_revisions(shared, &mut members).await;
    }
    let mut changed = changed_services(shared, revision);
    changed.retain(|(service, _)| call.principal.sees(service.as_str()));
    if changed.is_empty() {
        return (members, Vec::new());
    }
    let live = &shared.admin.live;
    let unreported = || {
        let table = live.load();
        changed.iter().filter(move |(service, _)| {
            table
                .service(service)
                .is_some_and(|service| service.awaits_registry)
        })
    };
    let mut published = live.published();
    // Leave half of the remaining time for waiting on the members.
    let now = Instant::now();
    let limit = now + WAIT_MAX.min(deadline.saturating_duration_since(now) / 2);
    let _ = timeout_at(limit, published.wait_for(|_| unreported().next().is_none())).await;
    let warnings = unreported().take(WARNINGS_MAX).map(|(service, source)| {
        codes::awaits_registry((Kind::Service, service), (Kind::Discovery, source))
    });
    let warnings = warnings.collect();
    let version = live.load().identity().endpoints_version;
    for with_endpoints in cluster
        .wait_endpoints_live(version, deadline)
        .await
        .into_iter()
        .filter(|member| !member.live)
    {
        if let Some(member) = members
            .iter_mut()
            .find(|member| member.id == with_endpoints.id && member.live)
        {
            *member = with_endpoints;
        }
    }
    (members, warnings)
}

/// Gives the reason for each member that will not serve the write until it restarts.
async fn name_held_revisions(shared: &Shared, members: &mut [MemberLive]) {
    let skipped = Vec::from_iter(
        members
            .iter()
            .filter(|member| member.live || member.is_silent())
            .map(|member| member.id),
    );
    for (id, held) in shared
        .members
        .unshared(&queries::Held, &skipped)
        .await
        .received
    {
        if let Some(held) = held
            && let Some(member) = members.iter_mut().find(|member| member.id == id)
        {
            member.reason = Some(format!(
                "it holds revision {held}; restart it without --hold-revision"
            ));
        }
    }
}

/// Returns the `(service, registry)` pairs in which `revision` changed the service, the registry or
/// both.
fn changed_services(shared: &Shared, revision: Revision) -> Vec<(Name, Name)> {
    let state = shared.admin.cluster.state();
    let table = shared.admin.live.load();
    let mut changed = Vec::new();
    for discovery in state.resources_after(Kind::Discovery, None) {
        for service in table.services_of(&discovery.key.name) {
            let stored = state.get(&ResourceKey::new(Kind::Service, service.id.name.clone()));
            if discovery.revision == revision
                || stored.is_some_and(|stored| stored.revision == revision)
            {
                changed.push((service.id.name.clone(), discovery.key.name.clone()));
            }
        }
    }
    changed
}
