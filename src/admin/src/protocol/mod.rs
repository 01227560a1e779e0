//! The HTTP and JSON handling that all admin API calls share.

pub(super) mod backlog;
pub(super) mod body;
pub(super) mod call;
pub(crate) mod consistency;
pub(super) mod document;
pub(crate) mod fields;
pub(super) mod headers;
pub(super) mod problem;
pub(super) mod query;
pub(super) mod render;
pub(crate) mod target;
pub(super) mod yaml;
