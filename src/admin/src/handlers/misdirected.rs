//! Handles peer protocol calls that were sent to the admin address by mistake.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use raftgate_raft::NOT_A_PEER_ADDRESS;

use crate::Shared;

/// Rejects the call with a gRPC status, the only error format that the calling node understands.
pub(crate) async fn peer_call(State(shared): State<Arc<Shared>>) -> Response {
    let status = shared.admin.cluster.status();
    let own = status
        .members
        .iter()
        .find(|member| member.id == status.node_id);
    let address = own.map_or("the node's cluster.peer_address", |own| &own.peer_address);
    tonic::Status::failed_precondition(format!("{NOT_A_PEER_ADDRESS}; peers listen on {address}"))
        .into_http()
}
