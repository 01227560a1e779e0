//! Describes the results of the [judge](raftgate_controllers::judge) to clients.
//!
//! `report` words the notices, and `verdict` responds to `GET /v1/revisions/{revision}/verdict`.

pub(crate) mod report;
pub(crate) mod verdict;
