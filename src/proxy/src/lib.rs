//! The data plane, which serves client requests using only the live routing table.
//!
//! [`bind`] creates the listeners' sockets, and [`Proxy::start`] starts the workers. A *worker* is
//! a thread with a current-thread runtime, its own `SO_REUSEPORT` socket for each listener, and its
//! own backend connections. On the hot path, workers share only the table. A [`Publisher`] compiles
//! each state into the next table and stores it in [`Live`](raftgate_table::Live). Nothing here uses
//! Raft, so without the cluster the proxy keeps serving the last table.
//!
//! | folder | purpose | edit it to change |
//! |---|---|---|
//! | `worker` | the threads, and commands to them | how listeners are added and removed |
//! | `listener` | accepts connections: limits, PROXY protocol | listener options |
//! | `tls` | TLS handshakes with clients | certificates, client certificates |
//! | `quic` | accepts QUIC connections: UDP sockets, handshakes | the limits of QUIC |
//! | `framing` | rejects ambiguous HTTP/1.1 requests before hyper reads them (RFC 9112) | the checks for malformed requests |
//! | `connection` | runs hyper (HTTP/1.1), h2 (HTTP/2) or HTTP/3 with deadlines, and tunnels | timeouts, flood protection |
//! | `stream` | passes on the connections of TCP and TLS routes, and the flows of UDP routes | their policies, log and metrics |
//! | `exchange` | the phases of one request; read `exchange::run` | a step in the life of a request |
//! | `cache` | the rules and the store of the response cache | what is stored, and for how long |
//! | `message` | headers, paths, redirects, CORS, gRPC status, error responses | a filter |
//!
//! Imports between these folders are not layered, because the worker and the connection are passed
//! to most of them. The exception is `message`, which uses none of the others.

mod cache;
mod connection;
mod exchange;
mod files;
mod framing;
mod listener;
mod message;
mod publisher;
mod quic;
mod stream;
mod tls;
mod worker;

#[cfg(test)]
mod tests;

pub use self::worker::succession::Succession;
pub use self::worker::workers::{Inbox, Proxy, ProxyHandle, ProxyOptions, StartError};
pub use exchange::policies::login::members::Members;
pub use framing::{FramingChecker as Follower, FramingError as Flaw, Refusal};
pub use listener::{
    BindError, BoundListener, ListenerOptions, bind, bind_ipv6_only, bind_udp, inherit,
};
pub use publisher::Publisher;
pub use tls::{Tls, TlsError};
