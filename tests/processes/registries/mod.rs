//! Tests endpoints from real service registries under traffic, while the registry and the leader
//! fail.
//!
//! The slow tests print how long changes took (use `--nocapture`). Set `PROGRAM` to run the nodes
//! from a different build.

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
