//! Black-box tests that run real nodes on loopback, kill, pause and restart them, and check them
//! over HTTP.

#![expect(
    clippy::unwrap_used,
    reason = "an unexpected result should fail the test"
)]
#![expect(clippy::print_stderr, reason = "crash tests print their measurements")]

mod admin_guards;
mod atomicity;
mod backup;
mod balancer;
mod certificates;
mod command_line;
mod commands;
mod confirmations;
mod conflicts;
mod consent;
mod counterparts;
mod crashes;
mod deploys;
mod disk;
mod dns_server;
mod docker;
mod ephemeral;
mod eureka;
mod external_auth;
mod failover;
mod fairness;
mod files;
mod findings;
mod first_start;
mod floods;
mod formats;
#[expect(dead_code, reason = "the tests of the proxy use more of it")]
#[path = "../../src/proxy/src/tests/frames.rs"]
mod frames;
mod guarded_paths;
mod harness;
mod health;
mod https;
mod impact;
mod incidents;
mod issuers;
mod key_types;
mod listeners;
mod liveness;
mod local_users;
mod logins;
mod machines;
mod manual;
mod members;
mod moving_in;
mod names;
mod namespaces;
mod openapi;
mod operating;
mod output;
mod overload;
mod overview;
mod policies;
mod probes;
mod providers;
mod quotas;
mod rate_limits;
mod recovery;
mod registration;
mod registries;
mod requests;
mod responses;
mod restarts;
mod restores;
mod rotations;
mod schemas;
mod script_views;
mod secret_sources;
mod secrets;
mod secured;
mod shared_secrets;
mod shell;
mod snapshots;
mod spellings;
mod start;
mod targets;
mod teams;
mod telemetry;
mod traps;
mod trials;
mod udp;
mod upkeep;
mod uploads;
mod verify;
mod versions;
mod writer;
