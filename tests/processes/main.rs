//! Real processes: three nodes of the built program on loopback, killed, paused and restarted, judged from outside over HTTP.

#![expect(
    clippy::unwrap_used,
    reason = "in a test an unexpected answer is a failure"
)]
#![expect(clippy::print_stderr, reason = "a crash test says what it measured")]

mod admin_guards;
mod atomicity;
mod backup;
mod balancer;
mod certificates;
mod command_line;
mod commands;
mod counterparts;
mod crashes;
mod disk;
mod dns_server;
mod external_auth;
mod first_start;
mod floods;
mod formats;
#[expect(dead_code, reason = "the tests of the proxy use more of it")]
#[path = "../../src/proxy/tests/frames.rs"]
mod frames;
mod guarded_paths;
mod harness;
mod health;
mod https;
mod issuers;
mod listeners;
mod liveness;
mod members;
mod names;
mod namespaces;
mod operating;
mod output;
mod policies;
mod rate_limits;
mod recovery;
mod registration;
mod registries;
mod secrets;
mod secured;
mod shell;
mod snapshots;
mod start;
mod targets;
mod uploads;
mod versions;
mod writer;
