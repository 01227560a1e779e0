//! Tests of the proxy over loopback, with raw clients and raw backends that record every byte.
//! `over_tls` repeats many of them with TLS between client and gateway, and `to_tls` with TLS
//! between gateway and backends.

mod authority;
mod blame;
mod bodies;
mod compression;
mod connections;
mod faults;
mod frames;
mod framing;
mod gateway;
mod grpc;
mod grpc_calls;
mod guards;
mod health;
mod http2;
mod http2_backends;
mod http2_floods;
mod http2_inputs;
mod http2_lifecycle;
mod http2_uploads;
mod inputs;
mod limits;
mod listeners;
mod mirrors;
mod over_tls;
mod policies;
mod publishing;
mod rate_limits;
mod rates;
mod redirects;
mod refusals;
mod retries;
mod routing;
mod script;
mod secure;
mod sharing;
mod tls;
mod tls_backends;
mod tls_client_certificates;
mod tls_clients;
mod tls_front;
mod tls_resumption;
mod to_tls;
mod traces;
mod tunnels;
