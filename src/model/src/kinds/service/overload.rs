//! The `capacity`, `limits` and `breaker` fields of a service.

use std::time::Duration;

/// Settings that protect a service from overload.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OverloadPolicy {
    /// The backend's capacity, which all nodes share.
    pub capacity: Option<Capacity>,
    /// The limits, which apply to each node separately.
    pub limits: Limits,
    /// The circuit breaker, which blocks requests while the failure rate is too high.
    pub breaker: Option<BreakerPolicy>,
}

/// The number of requests that a backend serves at a time, and the wait of further requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// The backend's workers.
    pub workers: Workers,
    /// The longest time in the queue.
    pub max_wait: Duration,
    /// Whether a WebSocket or a stream keeps its place until it ends.
    pub counts_streams: bool,
}

/// The number of a backend's workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workers {
    /// Each usable endpoint has this many.
    PerEndpoint(u32),
    /// All endpoints together have this many.
    Total(u32),
    /// The gateway learns the number from the backend's responses.
    Learned,
}

/// Per-node limits for a service. `None` means no limit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Limits {
    /// The maximum number of connections across all endpoints.
    pub max_connections: Option<u32>,
    /// The maximum number of requests in flight.
    pub max_requests: Option<u32>,
    /// The maximum number of requests that wait because of `max_requests`.
    pub max_pending: Option<u32>,
    /// The maximum number of retries, as a percentage of requests.
    pub retry_budget_percent: Option<u32>,
}

/// The settings of a circuit breaker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BreakerPolicy {
    /// The percentage of failed requests that opens the breaker.
    pub error_percent: u32,
    /// The period over which finished requests are counted.
    pub window: Duration,
    /// The minimum number of requests in the window before the breaker can open.
    pub min_requests: u32,
    /// How long the breaker initially stays open. This time doubles whenever the breaker reopens.
    pub open_for: Duration,
    /// The number of trial requests that must all succeed to close the breaker.
    pub probes: u32,
}
