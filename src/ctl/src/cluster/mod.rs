//! The commands that set up and run a cluster.

pub(crate) mod backup;
pub(crate) mod certs;
pub(crate) mod chart_secrets;
pub(crate) mod interfaces;
pub(crate) mod keepalived;
pub(crate) mod members;
pub(crate) mod secrets;
pub(crate) mod setup;
pub(crate) mod upkeep;
