//! Services at run time: their endpoints, load balancing and connections.
//!
//! Each request brings the service from its own snapshot. [`Upstreams::endpoint`] returns the next
//! endpoint by weighted round robin. [`Endpoint::connection`] returns an idle connection, or the
//! first that becomes idle or is opened within the service's connect timeout. [`Connection::send`]
//! sends the headers and returns the response.
//!
//! The response body ([`UpstreamBody`]) owns the connection. It returns the connection to the pool
//! when both bodies are complete, and closes it if dropped earlier. An aborted exchange, or a
//! response before the end of the request, therefore never leaves a dirty connection in a pool
//! (CVE-2025-4366).
//!
//! | module | purpose |
//! |---|---|
//! | `service`, `balance` | the endpoints of a service, and the choice among them |
//! | `addresses` | resolves the host names of endpoints to addresses |
//! | `endpoint` | one endpoint and its connections |
//! | `monitor` | background work: name lookups and health checks |
//! | `overload` | limits and circuit breakers of services |
//! | `http1`, `http2`, `tls` | protocols; changing the protocol or TLS settings creates a new endpoint |
//! | `body` | request bodies: streamed ([`RequestBody`]), kept for a retry ([`Replay`]), copied for a mirror ([`BodyCopy`]) |
//!
//! Everything except the TLS settings, `monitor` and `overload` belongs to one worker thread, and
//! uses `Rc`, `Cell` and `RefCell` instead of locks. Runtime state is keyed by the service's
//! identity (its name and creation revision) and the endpoint's address, so it survives changes of
//! the table.
//!
//! This module has no retry policy. The proxy decides on retries from the [`SendFailure`].

mod addresses;
pub mod balance;
mod body;
mod endpoint;
mod error;
mod http1;
mod http2;
mod monitor;
mod overload;
mod servers;
mod service;
mod tls;

pub use self::addresses::EndpointId;
pub use self::body::body_copy::{BodyCopy, CopyWatch};
pub use self::body::client_body::{ClientBody, ClientBodyError, GoAhead, Remainder, StreamBody};
pub use self::body::replay::{Keep, Replay};
pub use self::endpoint::connection::Connection;
pub use self::endpoint::response_body::UpstreamBody;
pub use self::endpoint::{Endpoint, Reuse};
pub use self::monitor::health::{Exclusion, ExclusionReport};
pub use body::{BodyError, BodyProgress, BodyState, RequestBody, Stream};
pub use error::{Delivery, ExchangeError, SendError, SendFailure};
pub use http1::{Http1Error, Switched, write_field};
pub use monitor::{EndpointMonitor, EndpointRegistry, EndpointStatus};
pub use overload::{Admission, Refused, ServiceLoad};
pub use servers::{Connection as ServerConnection, Connector, HttpClient, HttpError};
pub use service::{NoEndpoint, Upstreams};
pub use tls::{ServerProtocol, TlsClients, TlsProblem};
