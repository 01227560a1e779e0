//! The work that only the leader does: automatic certificates ([`acme`]), endpoints from service
//! registries ([`discovery`]), token issuers' keys ([`jwks`]), and the ages of endpoints
//! ([`slow_start`]).

pub mod acme;
pub mod discovery;
pub mod jwks;
pub mod login_key;
pub mod logouts;
pub mod slow_start;

// Other crates appear as modules, so that all paths start with `crate::`.
use raftgate_base::{backoff, config, observe, pb, secrets, tls};
use raftgate_model as model;
use raftgate_raft::{controller, raft};
use raftgate_table::{policy, table};
use raftgate_upstream::{dns, upstream};
