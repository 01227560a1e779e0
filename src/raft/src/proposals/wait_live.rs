//! Waits until every member serves a given revision or endpoints version (`?wait=live`), and would
//! still serve it after a crash.

use std::sync::Arc;
use std::time::Duration;

use raftgate_base::pb::peer as pb;
use raftgate_model::{NodeId, Published, Revision};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::node_core::Core;
use crate::peers::call;
use crate::shared::Shared;
use crate::status::{MemberLive, Silence};

/// How long a member may wait before responding to each request. The wait is short so that regular
/// responses show that the member is alive.
const WAIT_PER_REQUEST: Duration = Duration::from_millis(500);
/// How long to keep waiting for a member that does not respond.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The timeout for the single request sent to a member that was already unresponsive when the wait
/// began.
const LAST_TRY_TIMEOUT: Duration = Duration::from_millis(100);
/// The delay between requests to a member that refuses connections.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The number of consecutive failed requests after which an ephemeral node counts as gone.
const FAILURES_MAX: u32 = 3;

/// The minimum revision and versions that members must serve.
#[derive(Debug, Clone, Copy, Default)]
pub struct Awaited {
    /// The revision of the resources.
    pub revision: Revision,
    /// The version of the endpoints.
    pub endpoints_version: u64,
    /// The version of the status documents.
    pub status_version: u64,
}

impl Awaited {
    /// Returns true if `table` has at least these versions.
    pub fn is_in(self, table: &Published) -> bool {
        self.is_reached(
            table.revision,
            table.endpoints_version,
            table.status_version,
        )
    }

    fn is_reached(self, revision: Revision, endpoints_version: u64, status_version: u64) -> bool {
        revision >= self.revision
            && endpoints_version >= self.endpoints_version
            && status_version >= self.status_version
    }
}

pub(crate) async fn wait_live(
    shared: &Arc<Shared>,
    awaited: Awaited,
    deadline: Instant,
) -> Vec<MemberLive> {
    let mut waits = JoinSet::new();
    for id in shared.core.other_members() {
        let shared = Arc::clone(shared);
        waits.spawn(async move { wait_for_member(&shared.core, id, awaited, deadline).await });
    }
    let mut members = vec![wait_for_self(shared, awaited, deadline).await];
    while let Some(waited) = waits.join_next().await {
        match waited {
            Ok(member) => members.push(member),
            Err(error) => tracing::error!(%error, "failed to wait for a member"),
        }
    }
    members.sort_by_key(|member| member.id);
    members
}

async fn wait_for_self(shared: &Shared, awaited: Awaited, deadline: Instant) -> MemberLive {
    let table = confirmed_table(shared, awaited, deadline).await;
    let live = awaited.is_in(&table);
    MemberLive {
        id: shared.core.node_id(),
        revision: Some(table.revision),
        live,
        reason: (!live).then(|| "not published in time".to_owned()),
        silence: None,
    }
}

/// Waits until this node confirms `awaited`, or until `deadline`. The returned table has those versions only if
/// this node serves them, and would also serve them after a crash.
pub(crate) async fn confirmed_table(
    shared: &Shared,
    awaited: Awaited,
    deadline: Instant,
) -> Published {
    let mut published = shared.core.published.clone();
    // The wait also ends if the publisher is dropped.
    let _ =
        tokio::time::timeout_at(deadline, published.wait_for(|table| awaited.is_in(table))).await;
    let served = *published.borrow();
    // After a crash, an ephemeral node serves nothing until it is up to date.
    if !awaited.is_in(&served) || shared.core.tiers.is_own_ephemeral {
        return served;
    }
    let durable = shared.durable.wait_for(awaited, deadline).await;
    if awaited.is_in(&durable) {
        served
    } else {
        durable
    }
}

/// Waits until one member serves `awaited`. A member that is known to be unresponsive gets one
/// short request, because it may have just recovered.
async fn wait_for_member(
    core: &Core,
    id: NodeId,
    awaited: Awaited,
    deadline: Instant,
) -> MemberLive {
    let mut published = core
        .member_reports
        .report(id)
        .map(|report| report.published);
    let mut responded_at = core
        .member_reports
        .silent_since(id)
        // A learner's reports are a second apart, so their age alone does not show silence.
        .filter(|_| !core.involves_learner(id) || core.is_silent(id))
        .unwrap_or_else(Instant::now);
    let mut failures = 0;
    let silence_max = core.timing.for_call_to(id, SILENCE_MAX);
    let mut last_try = responded_at.elapsed() >= silence_max;
    loop {
        responded_at =
            responded_at.max(core.member_reports.silent_since(id).unwrap_or(responded_at));
        let now = Instant::now();
        let silent_at = responded_at + silence_max;
        let is_silent = now >= silent_at && !last_try;
        let silence = if core.tiers.is_ephemeral(id) {
            (is_silent || failures >= FAILURES_MAX).then_some(Silence::Ephemeral)
        } else {
            is_silent.then_some(Silence::Numbered)
        };
        let reason = match silence {
            Some(Silence::Ephemeral) => Some("no response".to_owned()),
            Some(Silence::Numbered) => Some(format!(
                "no response for {} s",
                (now - responded_at).as_secs()
            )),
            None => (now >= deadline).then(|| "not published in time".to_owned()),
        };
        if reason.is_some() {
            return MemberLive {
                id,
                revision: published,
                live: false,
                reason,
                silence,
            };
        }
        let (wait, timeout) = if last_try {
            (Duration::ZERO, LAST_TRY_TIMEOUT)
        } else {
            (WAIT_PER_REQUEST.min(deadline - now), silent_at - now)
        };
        let limit = timeout.min(deadline + RETRY_DELAY - now);
        match request_published(core, id, awaited, wait, limit).await {
            Some((revision, endpoints, status))
                if awaited.is_reached(revision, endpoints.unwrap_or(0), status) =>
            {
                return MemberLive {
                    id,
                    revision: Some(revision),
                    live: true,
                    reason: None,
                    silence: None,
                };
            }
            Some((revision, ..)) => {
                published = Some(revision);
                failures = 0;
                responded_at = Instant::now();
            }
            None if last_try => {}
            None => {
                failures += 1;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        last_try = false;
    }
}

/// Requests the member's published revision, its endpoints version if it reports one, and its
/// status version.
async fn request_published(
    core: &Core,
    id: NodeId,
    awaited: Awaited,
    wait: Duration,
    limit: Duration,
) -> Option<(Revision, Option<u64>, u64)> {
    let peer = core.member(id).ok()?;
    let header = Some(core.identity.header(id));
    let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    let mut client = peer.bulk();
    let Awaited {
        revision,
        endpoints_version,
        status_version,
    } = awaited;
    let request = pb::AwaitPublishedRequest {
        header,
        revision: revision.0,
        wait_ms,
        endpoints_version,
        status_version,
    };
    let response = call(limit, client.await_published(request)).await.ok()?;
    let published = Revision(response.revision);
    core.member_reports.note_published(id, published);
    Some((
        published,
        response.endpoints_version,
        response.status_version,
    ))
}
