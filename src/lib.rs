//! raftgate: an HTTP gateway that replicates its own configuration with Raft.
//!
//! Each node is a reverse proxy and a Raft member, so no external store is needed. A change can be
//! sent to any node, and takes effect atomically on all nodes. Traffic keeps flowing during node
//! crashes and network partitions.
//!
//! # Control flow and data flow
//!
//! ```text
//! CONTROL  admin call -> validate -> propose -> log + sync -> quorum -> apply -> State
//!          admin                     raft       store         raft      model      | watch<State>
//!                                                                                  v
//!                                       publisher: diff -> table -> one atomic store (Live)
//!                                                                                  |
//! DATA     socket -> listener -> load the table once <-- Snapshot {revision, table, services}
//!                                 |
//!                                 +-> match -> filters -> balance -> forward -> respond
//!                                                                               -> log, traces
//! ```
//!
//! [`model::State`] is the replicated state, computed by applying [`model::Command`]s in order with
//! a pure function. It uses persistent maps, so a copy costs O(1). Every transaction that changes
//! something creates one [`model::Revision`], without gaps. The publisher compiles the changes in a
//! State into a [`table::Snapshot`]. Each request loads one snapshot and uses it throughout. The
//! proxy does not depend on Raft, and keeps serving the last table if there is no quorum.
//!
//! Every configuration takes this path, however large. `PUT /v1/config` is streamed, and a
//! configuration too large for one transaction is staged in State ([`model::Chunk`]) until one
//! command activates all of it in a single revision ([`model::Activation`]).
//!
//! Work that only the leader does, such as expiring leases and following service registries, is a
//! `Controller`. One runner starts it after an election, and cancels it when the node loses the
//! term or the quorum.
//!
//! # Crates
//!
//! This package builds the program, and re-exports the public items of the crates in `src/`.
//! A crate depends only on those in lower rows, and `proxy` never on
//! `raft`.
//!
//! | crates | modules |
//! |---|---|
//! | `server` | [`server`]: the assembly of a node, its reload and its restart; the program's commands |
//! | `ctl`, `admin`, `proxy` | [`ctl`]: the command line, a client of the admin API; [`admin`]: the admin API; [`proxy`]: listeners, request handling, the publisher |
//! | `kubernetes` | Kubernetes as a registry, and the controller for Gateway API, Ingress and policies |
//! | `controllers` | [`discovery`]: endpoints from service registries; [`jwks`]: token issuers' keys; `acme`: automatic certificates; other background work |
//! | `raft` | [`raft`]: proposals, linearizable reads, peers; [`store`]: the data directory; `controller`: the runner for work that only the leader does, and leases |
//! | `admission` | the checks of one resource before it is written, for the admin API and for Kubernetes |
//! | `checks` | the checks of a configuration and of its changes, and the statistics of the judge |
//! | `ingress`, `script` | the translation of Ingresses into resources; the engine that runs the scripts of policies |
//! | `upstream` | [`upstream`]: endpoints, load balancing, connections; [`wire`]: HTTP framing; `dns`: hostnames |
//! | `table` | [`table`]: the state compiled for matching; [`policy`]: access control |
//! | `api` | `api`: the admin API's requests and responses; `documents`: resources in JSON and YAML |
//! | `identity` | [`secrets`]: private-key encryption; [`tls`]: node certificates |
//! | `config` | [`config`]: the node's file |
//! | `observe` | [`observe`]: metrics, logs and traces |
//! | `base` | [`limits`]: rate limit buckets; [`pb`], [`descriptors`]; background tasks and clocks |
//! | `model` | [`model`]: resources, commands, State |
//!
//! `testing` has the helpers of all tests, and `features` makes all crates build their libraries
//! with the same features. `CONTRIBUTING.md` lists where to start for each kind of change.
//!
//! # Stability
//!
//! Every item of a released version keeps its path and signature, and no released type gains a
//! field or variant. Items that have always been `#[doc(hidden)]` are not part of this promise.
//!
//! # Tests
//!
//! Unit tests sit next to each module. `tests/processes` starts real nodes. `tests/simulation` runs
//! nodes with a simulated network, clock and disk, through [`raft::Transport`], [`store::LogFile`]
//! and [`store::Blocking`]. `jepsen/` injects faults into real clusters.

#[doc(hidden)]
pub mod program;
mod public;
mod released;
#[cfg(test)]
mod tests;

/// The former name of [`jwks`].
#[doc(hidden)]
pub use self::jwks as issuers;
pub use self::public::*;
