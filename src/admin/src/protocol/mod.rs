//! The HTTP and JSON handling that all admin API calls share.

pub(super) mod backlog;
pub(super) mod body;
pub(super) mod call;
pub(super) mod document;
pub(super) mod headers;
pub(super) mod problem;
pub(super) mod query;
pub(super) mod render;
pub(super) mod yaml;
