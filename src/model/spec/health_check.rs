//! `healthCheck` of a service.

use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::route::HeaderValue;

/// When endpoints get no requests, beside those that cannot be connected to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    /// Requests of the gateway's own.
    pub active: Option<Arc<ActiveCheck>>,
    /// What comes of the clients' requests.
    pub passive: PassiveCheck,
    /// Unhealthy endpoints get requests too while less than this share of all is healthy, in percent.
    pub panic_percent: u32,
}

/// Ejects endpoints that fail one request after another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PassiveCheck {
    /// That many errors in a row; 0: never.
    pub consecutive_errors: u32,
    /// For how long the first time; then twice, three times as long, and so on.
    pub eject_for: Duration,
    /// Of the service's endpoints, in percent.
    pub max_ejected_percent: u32,
    /// Whether HTTP statuses are errors, in addition to resets and timeouts.
    pub counts_responses: bool,
    /// The statuses that are errors; by default 502, 503 and 504.
    pub statuses: Option<Box<[RangeInclusive<u16>]>>,
}

/// Asks each endpoint again and again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveCheck {
    /// What is asked.
    pub request: CheckRequest,
    /// Additional headers of HTTP and gRPC checks.
    pub headers: Box<[HeaderValue]>,
    /// Another port than that of the endpoint.
    pub port: Option<u16>,
    /// From one check to the next.
    pub interval: Duration,
    /// For the connection and the response together.
    pub timeout: Duration,
    /// Successes in a row after which an unhealthy endpoint is healthy.
    pub healthy_after: u32,
    /// Failures in a row after which a healthy endpoint is unhealthy.
    pub unhealthy_after: u32,
}

/// What a check sends, and which response is good.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckRequest {
    /// A GET.
    Http {
        /// Path and query.
        path: Box<str>,
        /// The `Host` header; by default the endpoint's address.
        host: Option<Box<str>>,
        /// The statuses of a healthy endpoint.
        expected_statuses: Box<[RangeInclusive<u16>]>,
    },
    /// `grpc.health.v1.Health/Check`, which must say `SERVING`.
    Grpc {
        /// The service that is asked for; empty: the server as a whole.
        service: Box<str>,
    },
    /// A connection and nothing else.
    Tcp,
}

impl PassiveCheck {
    /// Of services that say nothing else.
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
    /// Of services that say nothing else.
    pub fn standard() -> &'static HealthCheck {
        static STANDARD: LazyLock<HealthCheck> = LazyLock::new(|| HealthCheck {
            active: None,
            passive: PassiveCheck::DEFAULT,
            panic_percent: 0,
        });
        &STANDARD
    }
}
