//! Connects the proxy to those of the other members, for the renewals and logouts of sessions.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftgate_model::NodeId;
use raftgate_proxy::{Inbox, Members, ProxyHandle};
use raftgate_raft::{Inspector, Node};
use tokio::runtime::Handle;

/// The timeout of a message, which covers the receiver's calls to a slow provider.
const TIMEOUT: Duration = Duration::from_secs(45);

pub(super) fn connect(node: &Node, proxy: &ProxyHandle) {
    let inbox = proxy.share_sessions(Box::new(Outgoing {
        node: node.clone(),
        runtime: Handle::current(),
    }));
    node.serve_proxy_messages(Box::new(Incoming(inbox)));
}

struct Outgoing {
    node: Node,
    /// The runtime for the calls, because a connection between members must not depend on a worker.
    runtime: Handle,
}

impl Members for Outgoing {
    fn own_id(&self) -> NodeId {
        self.node.node_id()
    }

    fn voters(&self) -> Vec<NodeId> {
        self.node.voter_ids()
    }

    fn others(&self) -> Vec<NodeId> {
        self.node.other_ids()
    }

    fn send(&self, id: NodeId, message: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        let node = self.node.clone();
        let call = self
            .runtime
            .spawn(async move { node.send_to_proxy(id, message, TIMEOUT).await });
        Box::pin(async { call.await.ok()? })
    }
}

#[derive(Debug)]
struct Incoming(Inbox);

impl Inspector for Incoming {
    fn report(&self, message: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let response = self.0.clone().respond(message);
        Box::pin(async {
            response
                .await
                .ok_or_else(|| "its proxy cannot use the message".to_owned())
        })
    }
}
