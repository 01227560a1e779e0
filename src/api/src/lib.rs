//! The admin API's requests and responses ([`api`]), and resources in JSON and YAML
//! ([`documents`]). The server and the command line share them.

#[path = "mod.rs"]
pub mod api;
pub mod documents;

// Other crates appear as modules, so that all paths start with `crate::`.
use raftgate_model as model;
