//! Carries the admin API's queries about a member's own view, such as its traffic, and the messages
//! between proxies.
//!
//! Queries and reports are opaque here. They do not pass through the log, so they need no quorum.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;

use super::Node;
use super::peers::{CallError, call};

/// The part of a node that responds to queries.
pub trait Inspector: fmt::Debug + Send + Sync {
    /// Returns the report for `query`, or the reason why there is none.
    fn report(&self, query: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;
}

impl Node {
    /// Passes the queries of other members to `inspector`. Later calls have no effect.
    pub fn serve_inspections(&self, inspector: Box<dyn Inspector>) {
        let _ = self.shared().attached.inspector.set(inspector);
    }

    /// Sends `query` to another member, and returns its report.
    ///
    /// # Errors
    ///
    /// Returns the reason if the member provides no report within `limit`, which is stretched for a
    /// slow member.
    pub async fn inspect(
        &self,
        id: NodeId,
        query: Bytes,
        limit: Duration,
    ) -> Result<Bytes, String> {
        let describe = |error| match error {
            CallError::NotSent(_) => "no connection".to_owned(),
            CallError::Refused(reason) => reason,
            error => error.to_string(),
        };
        let request = pb::InspectRequest {
            header: Some(self.shared().core.identity.header(id)),
            query,
            is_for_proxy: false,
        };
        let mut client = self.shared().core.member(id).map_err(describe)?.bulk();
        let shared = self.shared();
        let limit = if shared.core.is_reachable(id) {
            shared.core.timing.for_call_to(id, limit)
        } else {
            limit
        };
        let response = call(limit, client.inspect(request)).await;
        Ok(response.map_err(describe)?.report)
    }

    /// Passes the messages of other members' proxies to `inbox`. Later calls have no effect.
    pub fn serve_proxy_messages(&self, inbox: Box<dyn Inspector>) {
        let _ = self.shared().attached.proxy_inbox.set(inbox);
    }

    /// Returns the response of another member's proxy. The wait ends early if that member falls silent.
    pub async fn send_to_proxy(&self, id: NodeId, query: Bytes, limit: Duration) -> Option<Bytes> {
        let shared = self.shared();
        let core = &shared.core;
        let request = pb::InspectRequest {
            header: Some(core.identity.header(id)),
            query,
            is_for_proxy: true,
        };
        let mut client = core.member(id).ok()?.bulk();
        let silence = async {
            while !core.is_silent(id) {
                tokio::time::sleep(core.settings.heartbeat).await;
            }
        };
        tokio::select! {
            biased;
            () = silence => None,
            response = call(limit, client.inspect(request)) => Some(response.ok()?.report),
        }
    }

    /// Returns the IDs of the voters.
    pub fn voter_ids(&self) -> Vec<NodeId> {
        self.shared().core.tiers.voters()
    }

    /// Returns the IDs of all other members.
    pub fn other_ids(&self) -> Vec<NodeId> {
        self.shared().core.other_members()
    }

    /// Returns the time since another member last responded, or since it was first polled.
    pub fn silence_of(&self, id: NodeId) -> Option<Duration> {
        Some(
            self.shared()
                .core
                .member_reports
                .silent_since(id)?
                .elapsed(),
        )
    }
}
