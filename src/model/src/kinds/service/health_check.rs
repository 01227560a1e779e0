//! The `healthCheck` field of a service.

use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use crate::spec::HeaderValue;

/// The checks that take endpoints out of rotation. Endpoints that refuse connections are avoided
/// even if no checks are configured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    /// Checks that the gateway sends itself.
    pub active: Option<Arc<ActiveCheck>>,
    /// Checks based on the results of client requests.
    pub passive: PassiveCheck,
    /// If the percentage of healthy endpoints falls below this value, unhealthy endpoints also
    /// receive requests.
    pub panic_percent: u32,
}

/// Settings for ejecting endpoints that fail several requests in a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PassiveCheck {
    /// The number of consecutive errors after which an endpoint is ejected. Zero disables ejection.
    pub consecutive_errors: u32,
    /// The duration of the first ejection. The second lasts twice as long, the third three times as
    /// long, and so on.
    pub eject_for: Duration,
    /// The maximum percentage of the service's endpoints that may be ejected.
    pub max_ejected_percent: u32,
    /// Whether HTTP error statuses count as errors, in addition to resets and timeouts.
    pub counts_responses: bool,
    /// The statuses that count as errors. The default is 502, 503 and 504.
    pub statuses: Option<Box<[RangeInclusive<u16>]>>,
}

/// Settings for probing each endpoint periodically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveCheck {
    /// The request to send.
    pub request: CheckRequest,
    /// Additional headers to send with HTTP and gRPC checks.
    pub headers: Box<[HeaderValue]>,
    /// The port to check, if it differs from the endpoint's port.
    pub port: Option<u16>,
    /// The time between checks.
    pub interval: Duration,
    /// The time limit for connecting and receiving the response.
    pub timeout: Duration,
    /// The number of consecutive successes after which an endpoint is marked healthy again.
    pub healthy_after: u32,
    /// The number of consecutive failures after which an endpoint is marked unhealthy.
    pub unhealthy_after: u32,
}

/// The request that a check sends, and the response that it expects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckRequest {
    /// An HTTP GET request.
    Http {
        /// The path and query.
        path: Box<str>,
        /// The `Host` header. Defaults to the endpoint's address.
        host: Option<Box<str>>,
        /// The response statuses that indicate a healthy endpoint.
        expected_statuses: Box<[RangeInclusive<u16>]>,
    },
    /// A call to `grpc.health.v1.Health/Check`, which must return `SERVING`.
    Grpc {
        /// The gRPC service to check. An empty name checks the whole server.
        service: Box<str>,
    },
    /// A TCP connection without a request.
    Tcp,
}

impl PassiveCheck {
    /// The default settings.
    pub const DEFAULT: PassiveCheck = PassiveCheck {
        consecutive_errors: 5,
        eject_for: Duration::from_secs(30),
        max_ejected_percent: 50,
        counts_responses: false,
        statuses: None,
    };

    /// Returns true if a response with this HTTP status counts against its endpoint.
    pub fn is_error(&self, status: u16) -> bool {
        match &self.statuses {
            _ if !self.counts_responses => false,
            Some(statuses) => statuses.iter().any(|range| range.contains(&status)),
            None => (502..=504).contains(&status),
        }
    }
}

impl HealthCheck {
    /// Returns the settings for services without a `healthCheck`.
    pub fn standard() -> &'static HealthCheck {
        static STANDARD: LazyLock<HealthCheck> = LazyLock::new(|| HealthCheck {
            active: None,
            passive: PassiveCheck::DEFAULT,
            panic_percent: 0,
        });
        &STANDARD
    }
}
