//! Declares the fields of a `Service`, of its TLS settings, and of a registration.

use super::health_check::PassiveCheck;
use super::parse::PROTOCOLS;
use super::parse::health_check::TYPES;
use super::parse::registration::STATUSES;
use super::parse::tls::VERSIONS;
use super::schemes::remove_schemes;
use super::spec::Protocol;
use super::{balancing, credentials, failover, options};
use crate::Kind;
use crate::intent::{self, Intent};
use crate::kinds::route::fields::{WEIGHT, header};
use crate::kinds::{discovery, policy};
use crate::limits::LEVEL_OF_0_8;
use crate::schema::duration::format_duration;
use crate::schema::{Field, Reach, Type};

const ENDPOINTS_MAX: usize = 10_000;
/// The maximum size of a CA bundle, enough for a list of all public CAs.
const BUNDLE_BYTES_MAX: usize = 512 * 1024;
const STATUSES_MAX: usize = 50;
const LIMIT_MAX: u32 = 1_000_000;
const PERCENT: Type = Type::Integer(0..=100);

pub(crate) fn spec() -> Type {
    let protocols = PROTOCOLS.map(|protocol| protocol.as_str());
    Type::object([
        Field::new(
            "endpoints",
            endpoint().list(ENDPOINTS_MAX),
            "The service's fixed endpoints.",
        )
        .harmless(),
        Field::new(
            "protocol",
            Type::choice_of(protocols.into_iter().chain([options::TCP, options::UDP])),
            "The protocol of the endpoints: `h2c` is HTTP/2 without TLS, `https` is HTTP/1.1 with \
             TLS, `h2` is HTTP/2 with TLS, `tcp` is only for TCP and TLS routes, and `udp` for UDP routes.",
        )
        .harmless()
        .or(Protocol::default().as_str()),
        Field::new(
            "tls",
            tls_with(
                "requests to the service get a 500 response until it does",
                [options::alt_names_field()],
            ),
            "The TLS settings for `https` and `h2`.",
        )
        .harmless(),
        options::proxy_protocol_field(),
        options::close_when_down_field(),
        options::host_header_field(),
        options::files_field(),
        failover::field(),
        failover::buffer_field(),
        options::wait_field(),
        super::buffering::field(),
        credentials::field(),
        Field::new(
            "grpcWeb",
            Type::Bool,
            "Whether calls in gRPC-Web are translated to gRPC. Needs `h2c` or `h2`.",
        )
        .harmless(),
        Field::new(
            "loadBalancing",
            balancing::declaration(),
            "The way in which an endpoint is chosen.",
        )
        .harmless(),
        // It cannot be disabled, because a connection attempt would then wait for the kernel's much
        // longer timeout.
        Field::new(
            "connectTimeout",
            Type::duration("1ms", "10m"),
            "The time limit for opening a connection, including the TLS handshake.",
        )
        .harmless()
        .or("1s"),
        Field::new(
            "healthCheck",
            health_check(),
            "The checks that take endpoints out of use.",
        )
        .harmless(),
        Field::new(
            "capacity",
            capacity(),
            "The number of requests that the backend serves at a time. All nodes share it, and further \
             requests wait in a fair queue. `{}` learns the number.",
        )
        .harmless()
        .since(LEVEL_OF_0_8),
        Field::new(
            "limits",
            limits(),
            "The limits that each node applies to the service.",
        )
        .harmless(),
        Field::new(
            "breaker",
            breaker(),
            "A circuit breaker, which refuses all requests while too many of them fail.",
        )
        .harmless(),
        Field::new(
            "discovery",
            discovery::fields::selector(),
            "The instances in a service registry that become endpoints.",
        )
        .reach(Reach::Registry),
        policy::fields::policies("The policies that apply to all requests to the service."),
        intent::field(Intent::OF_SERVICES)
            .reach(Reach::Cluster("the service could publish a node's admin API")),
        crate::managed::field(),
    ])
    .respelled_by(remove_schemes)
}

fn endpoint() -> Type {
    Type::object([
        Field::required(
            "address",
            Type::Address,
            "The endpoint's address. A URL such as `http://web:8080` is also accepted if its \
             scheme agrees with `protocol`, and so is a socket such as `unix:/run/app.sock`.",
        )
        .reach(Reach::Endpoint),
        weight(),
        // The range is the same as in SRV records.
        Field::new(
            "priority",
            Type::Integer(0..=65_535),
            "All requests go to the lowest priority value that has a usable endpoint, but retries \
             may go to the next one.",
        )
        .harmless()
        .or(0),
        zone(),
    ])
    .shorthand("address")
}

fn zone() -> Field {
    Field::new(
        "zone",
        Type::text(63),
        "The endpoint's zone, for `loadBalancing.preferZone`.",
    )
    .harmless()
}

fn weight() -> Field {
    Field::new(
        "weight",
        WEIGHT,
        "The endpoint's relative share of the requests.",
    )
    .harmless()
    .or(1)
}

/// Returns the type of a TLS client's settings. `if_missing` is the effect of a client certificate
/// that does not exist.
pub(crate) fn tls(if_missing: &'static str) -> Type {
    tls_with(if_missing, []).planned(&["subjectAltNames", "cipherSuites"])
}

fn tls_with(if_missing: &'static str, more: impl IntoIterator<Item = Field>) -> Type {
    let fields = [
        Field::new(
            "hostname",
            Type::Host,
            "The name that is sent via SNI and must appear in the server's certificate. Defaults \
             to the host in the server's address.",
        )
        .harmless(),
        Field::new(
            "caCertificates",
            Type::text(BUNDLE_BYTES_MAX),
            "The trusted CA certificates in PEM format, or a server's own self-signed \
             certificate. Defaults to the system CAs on the node's host.",
        )
        .harmless(),
        Field::new(
            "clientCertificate",
            Type::reference(Kind::Certificate, if_missing),
            "The certificate to present to the server.",
        ),
        Field::new(
            "minVersion",
            Type::choice(&VERSIONS).aliases(&[("TLSv1.2", "1.2"), ("TLSv1.3", "1.3")]),
            "The oldest allowed version of TLS.",
        )
        .harmless()
        .or("1.2"),
        Field::new(
            "insecureSkipVerify",
            Type::Bool,
            "If `true`, any certificate is accepted, and every write returns a warning.",
        )
        .harmless()
        .or(false),
    ];
    Type::object(fields.into_iter().chain(more)).planned(&["cipherSuites"])
}

fn health_check() -> Type {
    Type::object([
        Field::new(
            "active",
            active_check(),
            "Checks that every node sends to every endpoint.",
        )
        .harmless(),
        Field::new(
            "passive",
            passive_check(),
            "Settings for ejecting endpoints whose requests fail.",
        )
        .harmless(),
        Field::new(
            "panicPercent",
            PERCENT,
            "If the percentage of healthy endpoints falls below this value, unhealthy endpoints \
             also receive requests. Requires `active`.",
        )
        .harmless()
        .or(0),
    ])
}

fn active_check() -> Type {
    const HTTP: &[&str] = &["HTTP"];
    Type::object([
        Field::new(
            "type",
            Type::choice(&TYPES),
            "`GRPC` calls `grpc.health.v1` and needs the protocol `h2c` or `h2`. `TCP` passes if \
             a connection can be opened.",
        )
        .harmless()
        .or("HTTP"),
        Field::new("path", Type::text(4096), "The path to request.")
            .harmless()
            .or("/")
            .only_for(HTTP),
        Field::new(
            "host",
            Type::Host,
            "The `Host` header. Defaults to the endpoint's address.",
        )
        .harmless()
        .only_for(HTTP),
        Field::new(
            "expectedStatuses",
            Type::Status.list(STATUSES_MAX),
            "The statuses that count as healthy.",
        )
        .harmless()
        .or(["200-299"])
        .only_for(HTTP),
        Field::new(
            "expectedBody",
            Type::Text(1..=1024),
            "A text that the first 64 KiB of the response's body must contain. Letter case matters.",
        )
        .harmless()
        .only_for(HTTP),
        Field::new(
            "service",
            Type::Text(0..=512),
            "The gRPC service to check. An empty name checks the whole server.",
        )
        .harmless()
        .or("")
        .only_for(&["GRPC"]),
        Field::new(
            "headers",
            header().list(16),
            "Headers to send with `HTTP` and `GRPC` checks. The values are stored in plain text.",
        )
        .harmless(),
        Field::new(
            "port",
            Type::Integer(1..=65_535),
            "The port to check. Defaults to the endpoint's port.",
        )
        .harmless(),
        Field::new(
            "interval",
            Type::duration("100ms", "1h"),
            "The time between checks.",
        )
        .harmless()
        .or("5s"),
        Field::new(
            "timeout",
            Type::duration("10ms", "10m"),
            "The time limit for one check.",
        )
        .harmless()
        .or("1s"),
        Field::new(
            "healthyAfter",
            Type::Integer(1..=100),
            "The number of consecutive successes after which an endpoint is healthy again.",
        )
        .harmless()
        .or(2),
        Field::new(
            "unhealthyAfter",
            Type::Integer(1..=100),
            "The number of consecutive failures after which an endpoint is unhealthy.",
        )
        .harmless()
        .or(3),
    ])
}

fn passive_check() -> Type {
    let default = PassiveCheck::DEFAULT;
    Type::object([
        Field::new(
            "consecutiveErrors",
            Type::Integer(0..=10_000),
            "The number of consecutive errors after which an endpoint is ejected; 0 disables \
             ejection.",
        )
        .harmless()
        .or(default.consecutive_errors),
        Field::new(
            "ejectFor",
            Type::duration("100ms", "1h"),
            "The duration of the first ejection.",
        )
        .harmless()
        .or(format_duration(default.eject_for)),
        Field::new(
            "maxEjectedPercent",
            PERCENT,
            "The maximum percentage of endpoints that can be ejected.",
        )
        .harmless()
        .or(default.max_ejected_percent),
        Field::new(
            "statuses",
            Type::Status.list(STATUSES_MAX),
            "The statuses from 400 to 599 that count as errors. The list may be empty. If \
             `passive` is present without this field, 502 to 504 count.",
        )
        .harmless(),
    ])
}

fn capacity() -> Type {
    let workers = |name, doc| Field::new(name, Type::Integer(1..=LIMIT_MAX), doc).harmless();
    Type::object([
        workers("perEndpoint", "The number of workers or threads of each endpoint."),
        workers(
            "total",
            "The number of requests that all endpoints together serve at a time, for example because they \
             share a database.",
        ),
        Field::new(
            "maxWait",
            Type::duration("10ms", "5m"),
            "The time after which a request leaves the queue with 503.",
        )
        .harmless()
        .or("10s"),
        Field::new(
            "countStreams",
            Type::Bool,
            "Whether a WebSocket, an event stream or a gRPC stream occupies a worker until it ends, and not \
             only until its response headers.",
        )
        .harmless()
        .or(false),
    ])
}

fn limits() -> Type {
    Type::object([
        Field::new(
            "maxConnections",
            Type::Integer(1..=LIMIT_MAX),
            "The maximum number of connections across all endpoints. A request that cannot get a \
             connection waits for up to `connectTimeout` and then gets 503.",
        )
        .harmless(),
        Field::new(
            "maxRequests",
            Type::Integer(1..=LIMIT_MAX),
            "The maximum number of requests in flight. Further requests wait for up to \
             `connectTimeout` and then get 503.",
        )
        .harmless(),
        Field::new(
            "maxPending",
            Type::Integer(0..=LIMIT_MAX),
            "The maximum number of requests that wait because of `maxRequests`. Further requests \
             get 503 immediately.",
        )
        .harmless(),
        Field::new(
            "retryBudgetPercent",
            PERCENT,
            "The maximum number of retries within 10 s, as a percentage of requests. The first \
             100 retries are always allowed. Retries of requests that no backend processed do not \
             count.",
        )
        .harmless(),
    ])
}

fn breaker() -> Type {
    Type::object([
        Field::new(
            "errorPercent",
            Type::Integer(1..=100),
            "If at least this percentage of requests fails, the breaker opens and all requests \
             get 503. A failure is a 5xx status, gRPC UNAVAILABLE or no response, unless the \
             client caused it.",
        )
        .harmless()
        .or(50),
        Field::new(
            "window",
            Type::duration("1s", "10m"),
            "The period over which failures are counted.",
        )
        .harmless()
        .or("10s"),
        Field::new(
            "minRequests",
            Type::Integer(1..=LIMIT_MAX),
            "The minimum number of requests in the window before the breaker can open.",
        )
        .harmless()
        .or(20),
        Field::new(
            "openFor",
            Type::duration("100ms", "1m"),
            "The time for which the breaker stays open at first. It doubles each time the breaker \
             reopens, up to 1 min.",
        )
        .harmless()
        .or("5s"),
        Field::new(
            "probes",
            Type::Integer(1..=1_000),
            "The number of trial requests after the open period. All must succeed for the breaker \
             to close. Probes that have not finished after `openFor` are replaced, but a gRPC \
             stream that is still open counts as a success.",
        )
        .harmless()
        .or(3),
    ])
}

pub(super) fn registration() -> Type {
    Type::object([
        Field::required(
            "address",
            Type::Address,
            "The address at which the gateway can reach the instance.",
        ),
        Field::new(
            "ttl",
            Type::duration("5s", "24h"),
            "The time for which the endpoint is kept without a renewal. Renew at intervals of one \
             third of this time.",
        )
        .or("30s"),
        weight(),
        Field::new(
            "status",
            Type::choice(&STATUSES),
            "A `Draining` endpoint receives no new requests.",
        )
        .or("Ready"),
        zone(),
    ])
    .planned(&["tags", "metadata"])
}
