//! Consensus ([`raft`]), the data directory ([`store`]), and the runner for work that only the
//! leader does ([`controller`]).

pub mod controller;
#[path = "mod.rs"]
pub mod raft;
pub mod store;

// Other crates appear as modules, so that all paths start with `crate::`.
use raftgate_base::{backoff, clock, descriptors, limits, observe, pb, secrets, tls};
use raftgate_model as model;
