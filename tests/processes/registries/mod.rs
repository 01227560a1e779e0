//! Endpoints from real service registries, under traffic, while the registry and the leader fail.
//!
//! The slow tests print how long changes took (`--nocapture`). `PROGRAM` names another build for the nodes.

mod consul;
mod deploys;
mod dns;
mod dns_secured;
mod errors;
mod etcd;
mod every_kind;
mod imitations;
mod mistakes;
mod nacos;
mod priorities;
mod scenario;
mod server;
