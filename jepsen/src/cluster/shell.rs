//! Runs the system commands that the suite needs, such as `ip`, `nft` and `mount`.

use std::ffi::OsStr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout for a command. All commands should finish quickly, so a hang counts as a suite
/// failure rather than a gateway failure.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a command and returns its stdout. If the command fails, the error includes its stderr.
pub(crate) async fn run<S: AsRef<OsStr>>(program: &str, arguments: &[S]) -> anyhow::Result<String> {
    run_with(program, arguments, "").await
}

/// Runs a command like [`run`], and writes `input` to its stdin.
pub(crate) async fn run_with<S: AsRef<OsStr>>(
    program: &str,
    arguments: &[S],
    input: &str,
) -> anyhow::Result<String> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let line = || {
        let words: Vec<_> = arguments
            .iter()
            .map(|argument| argument.as_ref().to_string_lossy())
            .collect();
        format!("{program} {}", words.join(" "))
    };
    let mut child = command.spawn().with_context(line)?;
    let mut stdin = child.stdin.take().context("a piped standard input")?;
    // The write fails if the command does not read its input. The exit status shows whether that is
    // a problem.
    let _ = stdin.write_all(input.as_bytes()).await;
    drop(stdin);
    let output = timeout(COMMAND_TIMEOUT, child.wait_with_output())
        .await
        .with_context(line)?
        .with_context(line)?;
    if !output.status.success() {
        bail!(
            "{}: {}: {}",
            line(),
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns true if `program` is in `PATH`.
pub(crate) fn exists(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}
