//! The state compiled for matching ([`table`]), and the policies that guard a request ([`policy`]).

pub mod policy;
#[path = "mod.rs"]
pub mod table;

// Other crates appear as modules, so that all paths start with `crate::`.
use raftgate_base::{limits, observe, secrets};
use raftgate_model as model;
