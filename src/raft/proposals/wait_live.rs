//! Waits until every member serves a revision, or a version of the endpoints (`?wait=live`).

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::model::{NodeId, Published, Revision};
use crate::pb::peer as pb;
use crate::raft::peers::call;
use crate::raft::shared::Shared;
use crate::raft::status::MemberLive;

/// How long a member is asked to wait at a time: its answer is a sign of life.
const SLICE: Duration = Duration::from_millis(500);
/// A member that has given no answer for this long leaves the wait.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How long a member that was silent when the wait began may take to show that it is back.
const LAST_TRY: Duration = Duration::from_millis(100);
/// Between two tries at a member that refuses connections.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// What members must serve at least.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Awaited {
    pub(crate) revision: Revision,
    pub(crate) endpoints_version: u64,
}

impl Awaited {
    fn is_reached(self, revision: Revision, endpoints_version: u64) -> bool {
        revision >= self.revision && endpoints_version >= self.endpoints_version
    }
}

impl Shared {
    pub(crate) async fn wait_live(
        self: &Arc<Self>,
        awaited: Awaited,
        deadline: Instant,
    ) -> Vec<MemberLive> {
        let mut waits = JoinSet::new();
        for id in self.other_members() {
            let shared = Arc::clone(self);
            waits.spawn(async move { shared.wait_for_member(id, awaited, deadline).await });
        }
        let mut members = vec![self.wait_for_self(awaited, deadline).await];
        while let Some(waited) = waits.join_next().await {
            match waited {
                Ok(member) => members.push(member),
                Err(error) => tracing::error!(%error, "wait for a member failed"),
            }
        }
        members.sort_by_key(|member| member.id);
        members
    }

    async fn wait_for_self(&self, awaited: Awaited, deadline: Instant) -> MemberLive {
        let Published {
            revision,
            endpoints_version,
            ..
        } = self.await_published(awaited, deadline).await;
        let live = awaited.is_reached(revision, endpoints_version);
        let reason = (!live).then(|| "not published in time".to_owned());
        MemberLive {
            id: self.node_id(),
            revision: Some(revision),
            live,
            reason,
        }
    }

    /// What this node's table serves once that is `awaited` or later, or at the deadline.
    pub(crate) async fn await_published(&self, awaited: Awaited, deadline: Instant) -> Published {
        let mut published = self.published.clone();
        // Both a passed deadline and a publisher that is gone end the wait; what is served then is the answer.
        let is_reached = |published: &Published| {
            awaited.is_reached(published.revision, published.endpoints_version)
        };
        let _ = tokio::time::timeout_at(deadline, published.wait_for(is_reached)).await;
        *self.published.borrow()
    }

    /// A member that the board knows to be silent is asked once more, briefly: it may just have come back.
    async fn wait_for_member(&self, id: NodeId, awaited: Awaited, deadline: Instant) -> MemberLive {
        let mut published = self.board.report(id).map(|report| report.published);
        let mut answered_at = self.board.silent_since(id).unwrap_or_else(Instant::now);
        let mut last_try = answered_at.elapsed() >= SILENCE_MAX;
        loop {
            answered_at = answered_at.max(self.board.silent_since(id).unwrap_or(answered_at));
            let now = Instant::now();
            let silent_at = answered_at + SILENCE_MAX;
            let reason = if now >= silent_at && !last_try {
                Some(format!(
                    "no response for {} s",
                    (now - answered_at).as_secs()
                ))
            } else {
                (now >= deadline).then(|| "not published in time".to_owned())
            };
            if reason.is_some() {
                return MemberLive {
                    id,
                    revision: published,
                    live: false,
                    reason,
                };
            }
            let (wait, patience) = if last_try {
                (Duration::ZERO, LAST_TRY)
            } else {
                (SLICE.min(deadline - now), silent_at - now)
            };
            let limit = patience.min(deadline + RETRY_DELAY - now);
            match self.ask_published(id, awaited, wait, limit).await {
                Some((revision, version)) if awaited.is_reached(revision, version.unwrap_or(0)) => {
                    return MemberLive {
                        id,
                        revision: Some(revision),
                        live: true,
                        reason: None,
                    };
                }
                Some((revision, None)) if awaited.endpoints_version > 0 => {
                    let reason =
                        Some("its version does not report which endpoints it serves".to_owned());
                    return MemberLive {
                        id,
                        revision: Some(revision),
                        live: false,
                        reason,
                    };
                }
                Some((revision, _)) => {
                    published = Some(revision);
                    answered_at = Instant::now();
                }
                None if last_try => {}
                None => tokio::time::sleep(RETRY_DELAY).await,
            }
            last_try = false;
        }
    }

    /// The member's revision and, if it reports that, the version of its endpoints.
    async fn ask_published(
        &self,
        id: NodeId,
        awaited: Awaited,
        wait: Duration,
        limit: Duration,
    ) -> Option<(Revision, Option<u64>)> {
        let peer = self.member(id).ok()?;
        let header = Some(self.identity.header(id));
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        let mut client = peer.bulk();
        let Awaited {
            revision,
            endpoints_version,
        } = awaited;
        let request = pb::AwaitPublishedRequest {
            header,
            revision: revision.0,
            wait_ms,
            endpoints_version,
        };
        let answer = call(limit, client.await_published(request)).await.ok()?;
        let published = Revision(answer.revision);
        self.board.note_published(id, published);
        Some((published, answer.endpoints_version))
    }
}
