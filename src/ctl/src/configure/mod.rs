//! The commands that read and write resources.

pub(crate) mod apply;
pub(crate) mod certificate;
pub(crate) mod certificate_states;
pub(crate) mod consumer;
pub(crate) mod delete;
pub(crate) mod domain;
pub(crate) mod endpoint;
pub(crate) mod get;
pub(crate) mod ports;
pub(crate) mod registries;
pub(crate) mod route;
pub(crate) mod stored;
