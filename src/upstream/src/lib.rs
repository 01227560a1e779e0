//! The gateway as a client: endpoints and connections ([`upstream`]), HTTP framing ([`wire`]), and
//! hostnames ([`dns`]).

pub mod dns;
#[path = "mod.rs"]
pub mod upstream;
pub mod wire;

// Other crates appear as modules, so that all paths start with `crate::`.
use raftgate_base::{backoff, config, descriptors, observe, pb, secrets};
use raftgate_model as model;
use raftgate_table::{policy, table};
