//! Messages of gRPC: those of `proto/`, which are generated, and the parts of others' protocols that are used. What they mean stands with those who
//! speak them.

pub mod etcd;
pub mod nacos;

/// What nodes of one cluster say to each other (`proto/peer.proto`).
#[expect(
    missing_docs,
    reason = "generated; the documentation stands in the proto file"
)]
#[allow(clippy::all, reason = "generated")]
pub mod peer {
    tonic::include_proto!("raftgate.peer.v1");
}

/// The health service that gRPC servers have in common (`grpc.health.v1`, gRPC's "GRPC Health Checking Protocol").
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

    /// What a server says of a service.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum ServingStatus {
        /// It takes calls.
        Serving,
        /// It does not.
        NotServing,
        /// The server does not know the service, or itself.
        Unknown,
    }

    /// The message that asks for `service`.
    pub fn request(service: &str) -> Vec<u8> {
        HealthCheckRequest {
            service: service.to_owned(),
        }
        .encode_to_vec()
    }

    /// Reads the message that answers it.
    ///
    /// # Errors
    ///
    /// It is another message.
    pub fn response(message: &[u8]) -> Result<ServingStatus, DecodeError> {
        Ok(match HealthCheckResponse::decode(message)?.status {
            1 => ServingStatus::Serving,
            2 => ServingStatus::NotServing,
            _ => ServingStatus::Unknown,
        })
    }
}
