//! Tries a change on a share of the requests, and promotes or aborts it.
//!
//! | module | purpose |
//! |---|---|
//! | `start` | checks a write, and stores it as a trial |
//! | `controller` | runs each trial on the leader, whether or not its client stays connected |
//! | `run` | decides the grants and the verdict, without I/O |
//! | `member` | follows the leader's orders, and reports this node's counts |
//! | `conclusion` | promotes or discards a trial, and stores its verdict |
//! | `calls` | the calls under `/v1/trials` |
//!
//! [`raftgate_model::trial`] has the stored form and the statistical rule.

pub(crate) mod calls;
mod conclusion;
pub(crate) mod controller;
pub(crate) mod member;
pub(crate) mod reverted;
mod run;
pub(crate) mod start;
