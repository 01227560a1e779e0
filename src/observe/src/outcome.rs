//! The outcome of a request. The proxy decides it once, and every recorder reads it.

use serde::Serialize;

/// The status of a request whose client has left, as nginx logs it.
pub const CLIENT_LEFT: u16 = 499;
/// The error type of a request that has left the queue of a service with `capacity`.
pub const OVERLOADED: &str = "overloaded";

/// The way in which a request has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
pub enum RequestResult {
    /// The client got a whole response without an error.
    Succeeded,
    /// The response was a client error (4xx), or its equivalent in gRPC.
    Refused,
    /// The response was a server error (5xx), or its equivalent in gRPC.
    Failed,
    /// The response was cut off after its headers.
    Broken,
    /// The client left, or stopped taking part.
    Abandoned,
}

impl RequestResult {
    /// Returns the name used in logs, metrics and the admin API.
    pub fn as_str(self) -> &'static str {
        match self {
            RequestResult::Succeeded => "succeeded",
            RequestResult::Refused => "refused",
            RequestResult::Failed => "failed",
            RequestResult::Broken => "broken",
            RequestResult::Abandoned => "abandoned",
        }
    }
}

/// A party that can be responsible for a failure or a delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
pub enum Side {
    /// The sender of the request.
    Client,
    /// A policy, including its script and its authorization service.
    Policy,
    /// The gateway, including its configuration and its limits.
    Gateway,
    /// The service's endpoints.
    Endpoint,
}

impl Side {
    /// Returns the name used in logs, metrics and the admin API.
    pub fn as_str(self) -> &'static str {
        match self {
            Side::Client => "client",
            Side::Policy => "policy",
            Side::Gateway => "gateway",
            Side::Endpoint => "endpoint",
        }
    }
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
pub struct RequestOutcome {
    /// The way in which it has ended.
    pub result: RequestResult,
    /// The responsible side, unless it has succeeded.
    pub side: Option<Side>,
    /// The status by which it is counted and filtered. A gRPC error and a broken response have
    /// started with 200, and count as the status that an HTTP error with their cause has.
    pub status: u16,
}

impl RequestOutcome {
    /// Returns the outcome of a whole response. `side` is responsible if `status` is an error.
    #[inline]
    pub fn of(status: u16, side: Side) -> RequestOutcome {
        let (result, side) = match status {
            ..400 => (RequestResult::Succeeded, None),
            CLIENT_LEFT => (RequestResult::Abandoned, Some(Side::Client)),
            400..500 => (RequestResult::Refused, Some(side)),
            _ => (RequestResult::Failed, Some(side)),
        };
        RequestOutcome {
            result,
            side,
            status,
        }
    }

    /// Returns the outcome of a response that `side` has ended early.
    pub fn cut_off(status: u16, side: Side) -> RequestOutcome {
        let result = match side {
            Side::Client => RequestResult::Abandoned,
            Side::Policy => RequestResult::Refused,
            Side::Gateway | Side::Endpoint => RequestResult::Broken,
        };
        RequestOutcome {
            result,
            side: Some(side),
            status,
        }
    }
}
