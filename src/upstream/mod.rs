//! Services at run time: endpoints, load balancing, connections to them.
//!
//! A request comes with a service of *its* snapshot. [`Upstreams::endpoint`] returns the next endpoint by weighted round robin;
//! [`Endpoint::connection`] returns an idle connection, or the first that becomes idle or is opened within the service's connect
//! timeout; [`Connection::send`] sends the headers and returns the response. The response's body ([`UpstreamBody`]) holds the
//! connection: it returns it to the pool when both bodies are complete, and closes it if it is dropped earlier. An aborted
//! exchange, or a response before the end of the request, therefore never leaves a dirty connection in a pool (CVE-2025-4366).
//!
//! | folder | purpose |
//! |---|---|
//! | `service`, `balance` | the endpoints of a service, and the choice among them |
//! | `addresses` | the addresses behind the host names of endpoints |
//! | `endpoint` | one endpoint and its connections |
//! | `monitor` | what a node finds out beside the traffic: addresses of host names, health |
//! | `overload` | limits and circuit breakers of services |
//! | `http1`, `http2`, `tls` | protocols; an endpoint whose protocol or TLS settings change is a new endpoint |
//! | `body` | request bodies: streamed ([`RequestBody`]), kept for a retry ([`Replay`]), copied for a mirror ([`BodyCopy`]) |
//!
//! Everything but TLS settings, `monitor` and `overload` belongs to one worker thread: `Rc`, `Cell` and `RefCell`, no locks. Runtime
//! state belongs to a service by identity (name and the revision that created it) and to an endpoint by its address, and persists
//! when the table changes.
//!
//! Absent: a retry policy (the proxy decides, from the [`SendFailure`]).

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
