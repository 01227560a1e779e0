//! gRPC messages: those generated from `proto/`, and the parts of third-party protocols that
//! raftgate uses. The modules that use these messages document their semantics.

pub mod etcd;
pub mod nacos;
#[cfg(test)]
mod tests;

/// The protocol between the nodes of a cluster (`proto/peer.proto`).
#[expect(missing_docs, reason = "generated; documented in the proto file")]
#[allow(clippy::all, reason = "generated")]
pub mod peer {
    include!("../../../../proto/raftgate.peer.v1.rs");
}

/// The standard gRPC health service (`grpc.health.v1`, "GRPC Health Checking Protocol").
pub mod health {
    use prost::{DecodeError, Message};

    #[derive(Clone, PartialEq, Message)]
    struct HealthCheckRequest {
        #[prost(string, tag = "1")]
        service: String,
    }

    #[derive(Clone, PartialEq, Message)]
    struct HealthCheckResponse {
        #[prost(int32, tag = "1")]
        status: i32,
    }

    /// The status that a server reports for a service.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum ServingStatus {
        /// The service accepts calls.
        Serving,
        /// The service does not accept calls.
        NotServing,
        /// The server does not know the service or its status.
        Unknown,
    }

    /// Encodes a health check request for `service`.
    pub fn request(service: &str) -> Vec<u8> {
        HealthCheckRequest {
            service: service.to_owned(),
        }
        .encode_to_vec()
    }

    /// Decodes a health check response.
    ///
    /// # Errors
    ///
    /// Returns an error if `message` is not a valid `HealthCheckResponse`.
    pub fn response(message: &[u8]) -> Result<ServingStatus, DecodeError> {
        Ok(match HealthCheckResponse::decode(message)?.status {
            1 => ServingStatus::Serving,
            2 => ServingStatus::NotServing,
            _ => ServingStatus::Unknown,
        })
    }
}
