//! The spec of a `Service`: a backend and its endpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::Name;
use crate::spec::{
    BackendCredentials, BalancingPolicy, Buffering, Capacity, Failover, Fallback, Files,
    HealthCheck, LoadBalancing, OverloadPolicy, ProxyVersion, ServiceDiscovery, ServiceTls,
    Variable,
};

/// A parsed service, ready to be served.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceSpec {
    /// The static endpoints. If the service has no endpoints at all, its requests get a 503
    /// response.
    pub endpoints: Vec<Endpoint>,
    /// The protocol that the endpoints speak.
    pub protocol: Protocol,
    /// The TLS settings. Present only for [`Protocol::Https`] and [`Protocol::H2`].
    pub tls: Option<Arc<ServiceTls>>,
    /// The time limit for establishing one connection. Default 1 s.
    pub connect_timeout: Duration,
    /// The health checks. `None` means [`HealthCheck::standard`].
    pub health_check: Option<Arc<HealthCheck>>,
    /// The settings that select additional endpoints from a registry.
    pub discovery: Option<Arc<ServiceDiscovery>>,
    /// The capacity, the limits and the circuit breaker, or `None` if the service has none of them.
    pub overload: Option<Arc<OverloadPolicy>>,
    /// The policies that apply to every request for this service.
    pub policies: Box<[Name]>,
    /// The balancing settings, or `None` for the defaults.
    pub load_balancing: Option<Arc<LoadBalancing>>,
    /// The directory that the service serves in place of endpoints.
    pub files: Option<Box<Files>>,
    /// Whether `Host` is the address of the chosen endpoint.
    pub sends_endpoint_host: bool,
    /// The header with which each connection starts.
    pub proxy_protocol: Option<ProxyVersion>,
    /// Whether a connection ends when its endpoint stops getting new ones.
    pub closes_when_down: bool,
    /// The hostnames and URIs of which an endpoint's certificate must have one.
    pub alt_names: Vec<String>,
    /// The field `fallback`.
    pub failover: Option<Box<Failover>>,
    /// The field `retryBuffer`.
    pub kept_bytes_max: Option<usize>,
    /// The field `credentials`.
    pub credentials: Option<Box<BackendCredentials>>,
    /// Whether gRPC-Web is translated.
    pub translates_grpc_web: bool,
    /// The zones of the fixed endpoints by address, if the service has `preferZone`.
    pub zones: Option<BTreeMap<String, String>>,
    /// The field `healthCheck.active.expectedBody`.
    pub expected_body: Option<String>,
    /// The field `waitForEndpoint`.
    pub wait_for_endpoint: Option<Duration>,
    /// The field `buffering`.
    pub buffering: Buffering,
}

/// One address of a service. Addresses are unique within a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The address as `host:port`, `ip:port` or `[ip6]:port`.
    pub address: String,
    /// The relative weight, from 0 to 1,000,000 (default 1). An endpoint with weight 0 gets no
    /// requests.
    pub weight: u32,
    /// The priority, from 0 (default) to 65,535. All requests go to the lowest-numbered priority
    /// that has a usable endpoint.
    pub priority: u32,
}

impl Endpoint {
    /// The priority of instances that the guard holds in reserve.
    pub const RESERVE: u32 = u32::MAX;
    /// The bit in the priority of an instance that fails its registry's checks. Like a draining
    /// instance it has no weight, but it also loses its sessions.
    pub const UNREADY: u32 = 1 << 31;
}

/// The protocol that a service's endpoints speak.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// HTTP/1.1 in clear text.
    #[default]
    Http1,
    /// HTTP/2 in clear text, with prior knowledge (RFC 9113 §3.3).
    H2c,
    /// HTTP/1.1 over TLS.
    Https,
    /// HTTP/2 over TLS, negotiated via ALPN (RFC 9113 §3.2).
    H2,
    /// Whole TCP connections instead of requests. Health checks of type HTTP use HTTP/1.1.
    Tcp,
    /// The flows of UDP routes. Health checks use TCP.
    Udp,
}

impl ServiceSpec {
    /// Returns true if an endpoint that registers itself would get secrets without permission.
    pub fn refuses_registrations(&self) -> bool {
        self.credentials
            .as_ref()
            .is_some_and(|credentials| !credentials.allows_registrations)
    }

    /// Returns the service that receives the requests which this one cannot serve.
    pub fn fallback_service(&self) -> Option<&Name> {
        if let Some(failover) = &self.failover {
            return Some(&failover.service);
        }
        match self.files.as_ref()?.fallback.as_ref()? {
            Fallback::Service(name) => Some(name),
            Fallback::File(_) => None,
        }
    }

    /// Returns the fallback if it replaces a prefix.
    pub fn fallback_with_prefix(&self) -> Option<&Failover> {
        self.failover
            .as_deref()
            .filter(|failover| failover.prefixes.is_some())
    }

    /// Returns the service's health check settings, or the defaults.
    pub fn health_check(&self) -> &HealthCheck {
        self.health_check
            .as_deref()
            .unwrap_or_else(|| HealthCheck::standard())
    }

    /// Returns the field `capacity`.
    #[inline]
    pub fn capacity(&self) -> Option<&Capacity> {
        self.overload.as_ref()?.capacity.as_ref()
    }

    /// Returns the algorithm that chooses an endpoint.
    #[inline]
    pub fn balancing_policy(&self) -> BalancingPolicy {
        self.load_balancing
            .as_ref()
            .map(|settings| settings.policy)
            .unwrap_or_default()
    }

    /// Returns the time in which a new or recovered endpoint reaches its full weight.
    pub fn slow_start(&self) -> Option<Duration> {
        self.load_balancing.as_ref()?.slow_start
    }

    /// Returns the key of consistent hashing, if the service uses that policy.
    pub fn hash_on(&self) -> Option<&Variable> {
        self.load_balancing.as_ref()?.hash_on.as_ref()
    }

    /// Returns the name of the `Certificate` resource that the gateway presents to the endpoints.
    pub fn client_certificate(&self) -> Option<&Name> {
        self.tls.as_ref()?.client_certificate.as_ref()
    }
}

impl Protocol {
    /// Returns true if the endpoints receive whole connections or flows, and no requests.
    pub fn is_stream(self) -> bool {
        matches!(self, Protocol::Tcp | Protocol::Udp)
    }

    /// Returns true if the protocol can carry gRPC, which requires HTTP/2.
    pub fn carries_grpc(self) -> bool {
        match self {
            Protocol::Http1 | Protocol::Https | Protocol::Tcp | Protocol::Udp => false,
            Protocol::H2c | Protocol::H2 => true,
        }
    }

    /// Returns true if the protocol uses TLS.
    pub fn is_over_tls(self) -> bool {
        match self {
            Protocol::Http1 | Protocol::H2c | Protocol::Tcp | Protocol::Udp => false,
            Protocol::Https | Protocol::H2 => true,
        }
    }

    /// Returns the name used in documents.
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Http1 => "http1",
            Protocol::H2c => "h2c",
            Protocol::Https => "https",
            Protocol::H2 => "h2",
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        }
    }
}
