//! Measures what TLS between the nodes adds to a write.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use raftgate_testing::cluster::{Node, bare};

use super::nodes::Raftgate;
use super::print_times;

const WRITES: usize = 500;

pub(super) async fn measure() {
    write("writes without TLS", Raftgate::start(&[]).await).await;
    write("writes with TLS", Raftgate::start_with(secured).await).await;
}

/// Writes to the three nodes in turn, one route at a time.
async fn write(label: &str, raftgate: Raftgate) {
    let mut times = Vec::new();
    for number in 0..WRITES {
        let path = format!("/{number}");
        let started = Instant::now();
        raftgate.write(number % 3, "orders", &path).await;
        times.push(started.elapsed());
    }
    print_times(label, times);
}

/// Issues a node's certificate, and returns the command that starts the node with it.
fn secured(directory: &Path, node: &Node) -> Command {
    let certs = |arguments: &[&str]| {
        let mut command = bare(&node.program);
        command.current_dir(directory).arg("certs").args(arguments);
        assert!(command.stdout(Stdio::null()).status().unwrap().success());
    };
    if node.id == 1 {
        certs(&["ca"]);
    }
    let id = node.id.to_string();
    certs(&["node", &id, "--host", &node.host, "--cluster", "bench"]);
    let files = format!(
        r#"{{ca = "certs/ca.pem", cert = "certs/node{id}.pem", key = "certs/node{id}-key.pem"}}"#
    );
    let mut command = node.command();
    command
        .current_dir(directory)
        .env("RAFTGATE_CLUSTER__TLS", files);
    command
}
