//! Runs the scripts of policies: Luau, with a subset of Envoy's Lua interface.
//!
//! The engine does no I/O. A [`Job`] is one script's part in one exchange, as plain data. Each
//! [`Step`] runs the script until it ends or needs something, which the caller then provides.
//!
//! | module | purpose |
//! |---|---|
//! | `job`, `message` | the data that a script reads and changes |
//! | `api` | the functions that a script can call; `prelude.luau` has those that suspend it |
//! | `engine`, `budget` | one script's Lua state, and its limits |
//! | `engines` | the states of one thread |
//! | `runner` | chooses the thread: the worker's own, or one for a team or a slow script |
//! | `lint` | finds names that would fail or leak in a request, before a write |
//! | `rehearsal` | runs examples and explanations, without a network |
//!
//! Scripts share no state with each other, and there are no modules, files or streamed bodies.

mod api;
mod budget;
mod engine;
mod engines;
mod job;
mod lint;
mod message;
mod rehearsal;
mod runner;
#[cfg(test)]
mod tests;

pub use self::job::{Call, Facts, Failure, Job, Step};
pub use self::message::{Message, Start};
pub use self::rehearsal::{Checked, check, explain, rehearsed_request, undeclared_globals};
pub use self::runner::{Runner, STACK_BYTES};
