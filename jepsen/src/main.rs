//! Black-box fault injection for raftgate. The suite runs real nodes, sends requests to their admin
//! API and proxies, injects faults, and checks the history that the clients observed. It shares no
//! code with the gateway.
//!
//! [`runner`] runs one test, which consists of a [`cluster`] of processes, the clients of a
//! [`workload`] and the faults of a [`nemesis`]. A [`record::Recorder`] records all operations, and
//! a [`journal::Journal`] writes them to disk. [`check`] turns the history into verdicts, and
//! [`report`] writes the results.
//!
//! [`command`] is the command line, [`matrix`] runs all tests in sequence, and [`bugs`] tests the
//! suite itself.

mod backend;
mod bugs;
mod check;
mod client;
mod cluster;
mod command;
mod edn;
mod history;
mod http;
mod injectable;
mod journal;
mod matrix;
mod nemesis;
mod node_downtime;
mod phases;
mod played;
mod record;
mod report;
mod request;
mod routes;
mod runner;
mod scheduling_monitor;
mod scratch;
mod terminal;
mod test;
mod verdict;
mod workload;

fn main() -> std::process::ExitCode {
    command::main()
}
