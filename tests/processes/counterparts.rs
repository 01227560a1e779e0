//! Starts other programs for a test. `.ci/run` and `.ci/long` install them.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::harness::bare;

/// A process that is killed when the test ends.
pub(crate) struct Running(Child);

impl Running {
    pub(crate) fn spawn(command: &mut Command) -> Running {
        Running(
            command
                .spawn()
                .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")),
        )
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the folder in which npm installs the tests' packages.
pub(crate) fn node_packages() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("target/clients")
}

fn node(script: &str) -> Command {
    let mut command = bare("node");
    command
        .arg(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("tests/fixtures")
                .join(script),
        )
        .arg(node_packages());
    command
}

/// Runs a script from `tests/fixtures` to completion, and returns the JSON lines that it printed.
pub(crate) async fn node_script(script: &str, arguments: &[&str]) -> Vec<Value> {
    let output = tokio::process::Command::from(node(script))
        .args(arguments)
        .output()
        .await
        .unwrap();
    assert!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// Starts an OpenID provider, and returns it with its URL.
pub(crate) fn provider(keys: &Path, port: u16, callback: Option<&str>) -> (Running, String) {
    let mut command = node("issuer.mjs");
    command
        .arg(keys)
        .arg(port.to_string())
        .args(callback)
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut provider = Running::spawn(&mut command);
    let mut address = String::new();
    BufReader::new(provider.0.stdout.take().unwrap())
        .read_line(&mut address)
        .unwrap();
    assert!(
        !address.is_empty(),
        "no OpenID provider: npm install --prefix target/clients oidc-provider@9"
    );
    (provider, address.trim().to_owned())
}
