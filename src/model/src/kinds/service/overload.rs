//! The `limits` and `breaker` fields of a service.

use std::time::Duration;

/// Settings that protect a service from overload.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OverloadPolicy {
    /// The limits, which apply to each node separately.
    pub limits: Limits,
    /// The circuit breaker, which blocks requests while the failure rate is too high.
    pub breaker: Option<BreakerPolicy>,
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
