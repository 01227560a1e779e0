//! The work that only the leader does: automatic certificates ([`acme`]), endpoints from service
//! registries ([`discovery`]), and token issuers' keys ([`jwks`]).

pub mod acme;
pub mod discovery;
pub mod jwks;

// Other crates appear as modules, so that all paths start with `crate::`.
use raftgate_base::{backoff, observe, pb, secrets, tls};
use raftgate_model as model;
use raftgate_raft::{controller, raft};
use raftgate_table::{policy, table};
use raftgate_upstream::{dns, upstream};
