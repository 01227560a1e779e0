//! A node's background work. Only the leader obtains certificates ([`acme`]), follows service
//! registries ([`discovery`]), and records the ages of endpoints ([`slow_start`]). Every node
//! fetches the keys of token issuers ([`jwks`]), and writes its [`usage`] and [`logouts`].

pub mod acme;
pub mod discovery;
pub mod jwks;
pub mod login_key;
pub mod logouts;
pub mod reseal;
mod saved;
pub mod slow_start;
pub mod usage;

// Other crates appear as modules, so that all paths start with `crate::`.
use raftgate_base::{backoff, config, observe, pb, secrets, task, tls};
use raftgate_model as model;
use raftgate_raft::{self as raft, controller};
use raftgate_table::{self as table, policy};
use raftgate_upstream::{self as upstream, dns};
