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
//! `model::State` is the replicated state, computed by applying `model::Command`s in order with
//! a pure function. It uses persistent maps, so a copy costs O(1). Every transaction that changes
//! something creates one `model::Revision`, without gaps. The publisher compiles the changes in a
//! State into a `table::Snapshot`. Each request loads one snapshot and uses it throughout. The
//! proxy does not depend on Raft, and keeps serving the last table if there is no quorum.
//!
//! Every configuration takes this path, however large. `PUT /v1/config` is streamed, and a
//! configuration too large for one transaction is staged in State (`model::Chunk`) until one
//! command activates all of it in a single revision (`model::Activation`).
//!
//! Work that only the leader does, such as expiring leases and following service registries, is a
//! `Controller`. One runner starts it after an election, and cancels it when the node loses the
//! term or the quorum.
//!
//! # Crates
//!
//! This package is only the program. Its code is in the crates in `src/`, which promise nothing to other
//! programs. `docs/internals/architecture.md` lists them with their layers.
//!
//! `testing` has the helpers of all tests, and `features` makes all crates build their libraries
//! with the same features. `CONTRIBUTING.md` lists where to start for each kind of change.
//!
//! # Tests
//!
//! Unit tests sit next to each module. `tests/processes` starts real nodes. `tests/simulation` runs
//! nodes with a simulated network, clock and disk, through `raft::Transport`, `raft::store::LogFile`
//! and `raft::store::Blocking`. `jepsen/` injects faults into real clusters.

pub mod program;
#[cfg(test)]
mod tests;
