//! Reads resources from files and from stdin.

pub(crate) mod documents;
pub(crate) mod formats;
pub(crate) mod kubernetes;
pub(crate) mod reading;
pub(crate) mod secret_sources;
