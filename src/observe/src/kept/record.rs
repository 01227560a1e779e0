//! The facts that are kept about one request. They include no query, header or body.

use std::net::IpAddr;

use raftgate_model::Timestamp;
use raftgate_model::trial::TrialId;
use serde::Serialize;

use crate::{AccessEntry, Completed, RequestOutcome, RequestResult, Requester, Side};

/// The reason why a request is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize)]
pub enum Fault<'a> {
    /// The gateway has refused it or broken it off, with this type of error.
    Gateway(&'a str),
    /// A policy, a script, a directory or the cache has sent an error status.
    #[default]
    Status,
    /// An endpoint has sent an error status.
    Backend,
    /// An endpoint has ended a gRPC call with this status.
    Grpc(u8),
    /// The client has left before the response.
    ClientLeft,
    /// The response has begun unusually late, mostly because of this side.
    Slow(Side),
}

impl<'a> Fault<'a> {
    /// Returns the type of the gateway's error, which may be empty, or `None` if the response is a backend's.
    pub fn error(self, outcome: Option<RequestOutcome>) -> Option<&'a str> {
        let broken_by = outcome
            .filter(|outcome| outcome.result == RequestResult::Broken)
            .and_then(|outcome| outcome.side);
        match self {
            Fault::Gateway(error) => Some(error).filter(|_| broken_by != Some(Side::Endpoint)),
            Fault::Backend | Fault::Grpc(_) => None,
            Fault::Status | Fault::ClientLeft | Fault::Slow(_) => Some(""),
        }
    }
}

/// Describes a gRPC status by its number and its name.
pub fn describe_grpc_status(status: u64) -> String {
    format!(
        "gRPC status {status} ({})",
        grpc_status_name(status).unwrap_or("invalid")
    )
}

/// Returns a name such as `NOT_FOUND`, unless the status is invalid.
pub(crate) fn grpc_status_name(status: u64) -> Option<&'static str> {
    GRPC_STATUSES.split(' ').nth(status as usize)
}

/// The names of the gRPC statuses, from 0 on.
const GRPC_STATUSES: &str = "OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS \
    PERMISSION_DENIED RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL \
    UNAVAILABLE DATA_LOSS UNAUTHENTICATED";

/// An attempt to get a response from an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct KeptAttempt {
    /// The service's name.
    pub service: String,
    /// The endpoint's address.
    pub endpoint: String,
    /// The seconds from the request's headers to the attempt's start.
    pub start: f64,
    /// The seconds until the response's headers, or the failure.
    pub seconds: f64,
    /// The status or the failure, in words.
    pub result: String,
}

/// A request, or a connection without one. A text is empty if it does not apply.
#[derive(Debug, Clone, Default, Serialize)]
#[expect(missing_docs, reason = "`AccessEntry` describes the other fields")]
pub struct KeptRequest<'a> {
    /// The end, in milliseconds since 1970.
    pub millis: u64,
    pub id: &'a str,
    pub client: Option<IpAddr>,
    pub peer: Option<IpAddr>,
    pub listener: &'a str,
    pub scheme: &'a str,
    pub protocol: &'a str,
    pub method: &'a str,
    pub host: &'a str,
    pub path: &'a str,
    pub revision: u64,
    pub trial: Option<TrialId>,
    pub kind: &'a str,
    pub route: &'a str,
    /// The rule's index and name.
    pub rule: Option<(u32, &'a str)>,
    /// The policies that apply.
    pub policies: Vec<&'a str>,
    pub service: &'a str,
    pub endpoint: &'a str,
    pub consumer: &'a str,
    pub status: u16,
    /// The outcome, or `None` for a connection.
    pub outcome: Option<RequestOutcome>,
    pub fault: Fault<'a>,
    /// The gateway's description of its error.
    pub detail: &'a str,
    pub policy: &'a str,
    pub refusal: &'a str,
    pub attempts: &'a [KeptAttempt],
    pub bytes: u64,
    pub seconds: f64,
}

impl<'a> KeptRequest<'a> {
    /// Describes a connection that has failed without a valid request.
    pub fn of_connection(entry: &'a AccessEntry, end: Timestamp) -> KeptRequest<'a> {
        let text = |field: &'a Option<String>| field.as_deref().unwrap_or_default();
        KeptRequest {
            millis: end.0,
            id: &entry.request_id,
            client: entry.client.parse().ok(),
            peer: entry.peer.parse().ok(),
            protocol: entry.protocol,
            method: entry.method,
            host: &entry.host,
            path: &entry.path,
            revision: entry.revision,
            kind: entry.kind,
            route: &entry.route,
            service: &entry.service,
            endpoint: &entry.endpoint,
            status: entry.status,
            fault: Fault::Gateway(text(&entry.error)),
            detail: text(&entry.error_detail),
            policy: text(&entry.policy),
            refusal: text(&entry.refusal),
            bytes: entry.bytes,
            seconds: entry.duration,
            ..KeptRequest::default()
        }
    }

    /// Returns the status by which the request is counted and filtered.
    pub fn counted_status(&self) -> u16 {
        self.outcome.map_or(self.status, |outcome| outcome.status)
    }

    fn is_broken(&self) -> bool {
        self.outcome
            .is_some_and(|outcome| outcome.result == RequestResult::Broken)
    }

    /// Describes the error, or returns an empty text if its status says everything.
    pub fn description(&self) -> String {
        let start = if self.is_broken() { "broken off: " } else { "" };
        match self.fault {
            Fault::Grpc(status) => format!(
                "the call ended with {}",
                describe_grpc_status(status.into())
            ),
            Fault::Gateway(error) if self.detail.is_empty() => {
                [start, &error.replace('_', " ")].concat()
            }
            _ => [start, self.detail].concat(),
        }
    }

    /// Returns the facts that filters use.
    pub fn filtered(&self) -> (Completed<'a>, Requester<'a>) {
        let KeptRequest {
            route,
            service,
            host,
            seconds,
            id,
            client,
            consumer,
            ..
        } = *self;
        (
            Completed {
                route,
                service,
                host,
                status: self.counted_status(),
                seconds,
            },
            Requester {
                id,
                client,
                consumer,
            },
        )
    }
}
