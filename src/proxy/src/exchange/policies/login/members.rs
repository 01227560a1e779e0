//! The messages about sessions that nodes send each other. They need no quorum.
//!
//! A session's ID ranks the voters. The first one that responds renews it for all nodes. A voter asks
//! only those before itself, so no two wait for each other. Messages are encrypted like cookies, because
//! the peer port may lack TLS.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use itertools::Itertools as _;
use raftgate_base::time;
use raftgate_model::{Digest, Name, NodeId};
use raftgate_table::Snapshot;
use raftgate_table::policy::Sessions;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::refresh::{CallOutcome, Current, RefreshResult};
use super::renewals::{Call, SLOW_FAILURE};
use crate::worker::Worker;

/// The context of a message's encryption. That of a response is the encrypted message.
const CONTEXT: &[u8] = b"message";

/// The proxy's way to the other members of its cluster.
pub trait Members: Send + Sync {
    /// Returns this node's ID.
    fn own_id(&self) -> NodeId;
    /// Returns the voters, which may include this node.
    fn voters(&self) -> Vec<NodeId>;
    /// Returns all other members.
    fn others(&self) -> Vec<NodeId>;
    /// Returns the response of a member's proxy, or `None` as soon as the member is unreachable.
    fn send(&self, id: NodeId, message: Bytes) -> BoxFuture<'_, Option<Bytes>>;
}

/// Members of different versions exchange this as JSON.
#[derive(Serialize, Deserialize)]
enum Message {
    Renew {
        policy: String,
        host: String,
        id: [u8; 32],
        current: Box<Current>,
    },
    /// A browser has logged out. Only voters have connections to all members, so they pass this on.
    LoggedOut { id: [u8; 32], is_passed_on: bool },
}

fn sealed(table: &Snapshot, context: &[u8], content: &impl Serialize) -> Option<Bytes> {
    Some(
        table
            .login_key()?
            .seal(context, serde_json::to_vec(content).ok()?)?
            .into(),
    )
}

fn opened<T: DeserializeOwned>(table: &Snapshot, context: &[u8], bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(&table.login_key()?.open(context, bytes)?).ok()
}

/// Returns the voters that precede this node for a session.
fn preceding(members: &dyn Members, session: Digest) -> impl Iterator<Item = NodeId> {
    let ranked = members
        .voters()
        .into_iter()
        .sorted_by_key(|id| Digest::of_parts([&session.0[..], &id.to_be_bytes()]).0);
    ranked.take_while(|id| *id != members.own_id())
}

/// Returns another node's renewal, or `None` if this node must call the provider.
pub(super) async fn renew_elsewhere(
    worker: &Worker,
    sessions: Sessions<'_>,
    old: &Current,
) -> Option<CallOutcome> {
    let members = &**worker.renewals.members.get()?;
    let id = sessions.id_of(&old.session);
    let message = Message::Renew {
        policy: sessions.policy.to_string(),
        host: sessions.host.to_owned(),
        id: id.0,
        current: Box::new(old.clone()),
    };
    let message = sealed(sessions.table, CONTEXT, &message)?;
    for voter in preceding(members, id) {
        let started = time::now();
        let response = members.send(voter, message.clone()).await;
        let outcome = response
            .and_then(|response| opened::<CallOutcome>(sessions.table, &message, &response));
        // A quick failure may only mean that this voter has no way to the provider.
        let is_final = |outcome: &CallOutcome| {
            outcome.verdict != RefreshResult::Outage
                || outcome.current.tokens.serial > old.tokens.serial
                || time::since(started) >= SLOW_FAILURE
        };
        if outcome.as_ref().is_some_and(is_final) {
            return outcome;
        }
    }
    None
}

/// Ends the streams of a session on all reachable nodes.
pub(super) fn log_out(worker: &Rc<Worker>, id: Digest) {
    if worker.renewals.logged_out.entry(id).or_default().is_fresh() {
        tokio::task::spawn_local(announce_logout(Rc::clone(worker), id));
    }
}

async fn announce_logout(worker: Rc<Worker>, id: Digest) -> Option<()> {
    let members = worker.renewals.members.get()?;
    let voters = members.voters();
    let is_passed_on = voters.contains(&members.own_id());
    let message = sealed(
        &worker.live.load(),
        CONTEXT,
        &Message::LoggedOut {
            id: id.0,
            is_passed_on,
        },
    )?;
    let receivers = if is_passed_on {
        members.others()
    } else {
        voters
    };
    join_all(receivers.into_iter().map(async |node| {
        if members.send(node, message.clone()).await.is_none() {
            tracing::warn!(
                node,
                "a node has missed a browser's logout, so it keeps the streams of that session \
                 open"
            );
        }
    }))
    .await;
    Some(())
}

/// Returns the response to another member's message.
pub(crate) async fn respond(worker: &Rc<Worker>, message: &[u8]) -> Option<Bytes> {
    let table = worker.live.load();
    match opened(&table, CONTEXT, message)? {
        Message::LoggedOut {
            id,
            is_passed_on: true,
        } => worker.renewals.logged_out.insert(Digest(id), ()),
        Message::LoggedOut { id, .. } => log_out(worker, Digest(id)),
        Message::Renew {
            policy,
            host,
            id,
            current,
        } => {
            let policy = Name::new(&policy).ok()?;
            let sessions = Sessions {
                table: &table,
                policy: &policy,
                login: table.login(&policy)?,
                host: &host,
            };
            // The two nodes may have different versions of the policy.
            let call = (sessions.id_of(&current.session).0 == id)
                .then(|| Call::join(worker, &table, sessions, &current))?;
            return sealed(&table, message, &call.outcome().await?);
        }
    }
    Some(Bytes::new())
}
