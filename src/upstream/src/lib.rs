//! Services at run time: their endpoints, load balancing and connections.
//!
//! Each request supplies the service from its own snapshot. [`Upstreams::endpoint`] returns the
//! next endpoint by the service's policy. [`Endpoint::connection`] returns an idle connection, or
//! else the first connection that becomes idle or is opened within the service's connect timeout.
//! [`Connection::send`] sends the headers and returns the response.
//!
//! The response body ([`UpstreamBody`]) owns the connection. It returns the connection to the pool
//! when both bodies are complete, and closes the connection if the body is dropped earlier. As a
//! result, neither an aborted exchange nor a response that arrives before the end of the request
//! can leave a dirty connection in a pool (CVE-2025-4366).
//!
//! | module | purpose |
//! |---|---|
//! | `service`, `balance` | a service's endpoints, and endpoint selection |
//! | `addresses` | resolves endpoint hostnames to addresses |
//! | `census` | the counts of what is open at endpoints, for drains |
//! | `endpoint` | one endpoint and its connections |
//! | `monitor` | background work: name lookups and health checks |
//! | `overload` | the limits of each service's queue, and its circuit breaker |
//! | `http1`, `http2`, `tls` | protocols; changing the protocol or TLS settings creates a new endpoint |
//! | `body` | request bodies: streamed ([`RequestBody`]), kept for a retry ([`Replay`]), copied for a mirror ([`BodyCopy`]) |
//!
//! Everything except the TLS settings, `monitor` and `overload` belongs to one worker thread, and
//! uses `Rc`, `Cell` and `RefCell` instead of locks. Runtime state is keyed by the service's
//! identity (its name and creation revision) and the endpoint's address, so it survives table
//! updates.
//!
//! This module has no retry policy. The proxy decides whether to retry based on the
//! [`SendFailure`].
//!
//! [`wire`] has the HTTP framing, and [`dns`] resolves hostnames.

mod addresses;
pub mod balance;
mod body;
pub mod census;
pub mod dns;
mod endpoint;
mod error;
mod http1;
mod http2;
mod monitor;
mod overload;
mod servers;
mod service;
mod tls;
pub mod wire;

pub use self::addresses::EndpointId;
pub use self::body::body_copy::{BodyCopy, CopyWatch};
pub use self::body::budget::{Budgets, Payer, Shortage, Turn};
pub use self::body::client_body::{ClientBody, ClientBodyError, GoAhead, Remainder, StreamBody};
pub use self::body::replay::{Keep, Replay};
pub use self::body::store::{Cursor, Store};
pub use self::body::window::Window;
pub use self::endpoint::connection::Connection;
pub use self::endpoint::lingering::Claims;
pub use self::endpoint::logins::{Logins, logs_connection_in};
pub use self::endpoint::response_body::UpstreamBody;
pub use self::endpoint::socket::MissingSocket;
pub use self::endpoint::stream::proxy_header;
pub use self::endpoint::{Endpoint, Reuse};
pub use self::monitor::health::{Exclusion, ExclusionReport, RecentRequests};
pub use body::{BodyError, BodyProgress, BodyState, RequestBody, Stream};
pub use error::{Delivery, ExchangeError, SendError, SendFailure};
pub use http1::{Http1Error, Switched, write_field};
pub use monitor::probe::Probe;
pub use monitor::{EndpointMonitor, EndpointRegistry, EndpointStatus};
pub use overload::{Admission, Refused, ServiceLoad};
pub use servers::{
    CodeFlow, Connection as ServerConnection, Connector, HttpClient, HttpError, IssuerClient,
    LoginError, OpenIdClient, Tokens, introspect, token_lifetime,
};
pub use service::InFlight;
pub use service::marks::MarkList;
pub use service::{NoEndpoint, Upstreams};
pub use tls::{ServerProtocol, TlsClients, TlsProblem};
