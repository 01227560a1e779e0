//! The request handlers, with one module per group of API calls. [`crate::calls`] maps
//! paths to these handlers.

pub(super) mod accounts;
pub(crate) mod advice;
pub(super) mod backup;
pub(super) mod blocks;
pub(super) mod certificates;
pub(super) mod config_document;
pub(super) mod config_reader;
pub(super) mod config_upload;
mod containers;
pub(super) mod domains;
pub(super) mod endpoints;
pub(super) mod explain;
pub(super) mod health;
pub(super) mod invalidations;
pub(super) mod members;
pub(super) mod metrics;
pub(super) mod misdirected;
pub(super) mod overview;
mod policy_summary;
pub(super) mod reads;
pub(super) mod registration;
pub(super) mod registries;
pub(super) mod resources;
pub(super) mod revisions;
pub(super) mod rollback;
mod rollback_plan;
pub(super) mod route_path;
pub(super) mod search;
mod staging;
mod step_deadlines;
pub(super) mod transaction;
pub(super) mod usage;
pub(super) mod watch;
