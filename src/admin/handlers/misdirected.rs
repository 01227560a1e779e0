//! Calls of the peer protocol that were sent to the admin address.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;

use crate::admin::Shared;
use crate::raft::NOT_A_PEER_ADDRESS;

/// Refuses in gRPC's form, which is all that the other node can read.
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
