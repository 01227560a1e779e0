//! Sends appends to a voter on one lasting stream, which saves the headers and tasks of a call for each.
//!
//! The stream carries one append at a time, and is dropped if that append is cancelled, so a late
//! response never counts for the next one. After any failure, the append is repeated as a single call.
//! Raft allows such duplicates, and that call finds the exact error, or a peer of an older version.

use std::sync::{Arc, Weak};

use raftgate_base::pb::peer::peer_client::PeerClient;
use raftgate_base::pb::peer::{AppendRequest, AppendResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use super::Peer;

/// The stream on one of a peer's two connections.
#[derive(Debug, Default)]
pub(super) struct AppendStream {
    /// The peer, if its last response has offered streams.
    offered_by: Weak<Peer>,
    open: Option<(mpsc::Sender<AppendRequest>, Streaming<AppendResponse>)>,
}

impl AppendStream {
    /// Sends a small append through one of the clients of `peer`. A stream's buffers never shrink.
    pub(super) async fn send(
        &mut self,
        peer: &Arc<Peer>,
        mut client: PeerClient<Channel>,
        request: AppendRequest,
    ) -> Result<Response<AppendResponse>, Status> {
        if self.offered_by.as_ptr() == Arc::as_ptr(peer)
            && let Some(response) = self.exchange(&mut client, request.clone()).await
        {
            return Ok(Response::new(response));
        }
        *self = AppendStream::default();
        let response = Box::pin(client.append(request)).await?;
        // An open stream would cause pings, which idle learners are spared.
        if response.get_ref().accepts_streams && !peer.is_relaxed {
            self.offered_by = Arc::downgrade(peer);
        }
        Ok(response)
    }

    async fn exchange(
        &mut self,
        client: &mut PeerClient<Channel>,
        request: AppendRequest,
    ) -> Option<AppendResponse> {
        let (requests, mut responses) = if let Some((requests, responses)) = self.open.take() {
            requests.try_send(request).ok()?;
            (requests, responses)
        } else {
            let (requests, receiver) = mpsc::channel(1);
            requests.try_send(request).ok()?;
            let opened = Box::pin(client.appends(ReceiverStream::new(receiver))).await;
            (requests, opened.ok()?.into_inner())
        };
        let response = responses.message().await.ok()??;
        self.open = Some((requests, responses));
        Some(response)
    }
}
