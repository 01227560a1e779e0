//! The command line: arguments, choice of isolation, and exit status.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus, Stdio, Termination as _};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use crate::bugs;
use crate::cluster::Settings;
use crate::cluster::isolation::{self, Isolation};
use crate::matrix;
use crate::request::{Places, Request};
use crate::runner::{self, Finished, TestEnvironment};
use crate::scratch::Scratch;
use crate::terminal::say;
use crate::test::Outcome;
use crate::{check, report, verdict};

/// The environment variable that passes the scratch directory to the suite inside its namespaces.
/// The name has no `RAFTGATE_` prefix, because the nodes would then read it as a setting.
const SCRATCH: &str = "JEPSEN_SCRATCH";
/// The locations of libfaketime on Debian.
const FAKETIME: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// The exit status if the gateway failed a test.
const GATEWAY_FAILED: u8 = 1;
const SUITE_FAILED: u8 = 2;
const INTERRUPTED: u8 = 130;

/// How long to wait after Ctrl-C for the suite inside the namespaces to exit.
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a raftgate cluster, injects faults, and checks the history of its clients.
#[derive(Debug, Parser)]
#[command(name = "raftgate-jepsen", version)]
struct Arguments {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    places: Places,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Runs one test.
    Test(Request),
    /// Runs every fault with the workload best suited to it, and prints a table.
    Matrix(matrix::Matrix),
    /// Runs the build with each known bug until the bug is caught, then runs the bug-free build
    /// with the same seed.
    Bugs(bugs::Bugs),
    /// Repeats a test with the same seed and faults.
    Replay {
        /// A test's directory in the store.
        directory: PathBuf,
    },
    /// Rechecks a history and regenerates its reports. A truncated history never passes.
    Check {
        /// The path to a `history.edn` file. The matching `test.edn` must be in the same directory.
        history: PathBuf,
    },
}

/// Parses the command line and runs the command.
pub(crate) fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let done = match &arguments.action {
        Action::Check { history } => check_again(history),
        _ => inherit_replay_options(arguments).and_then(|arguments| prepare_and_run(&arguments)),
    };
    done.unwrap_or_else(|error| {
        say!("the suite itself failed (this does not indicate a gateway problem): {error:#}");
        ExitCode::from(SUITE_FAILED)
    })
}

/// For a replay, copies any unspecified options from the original run.
fn inherit_replay_options(mut arguments: Arguments) -> anyhow::Result<Arguments> {
    if let Action::Replay { directory } = &arguments.action {
        let (_, earlier) = Request::load(directory)?;
        arguments.places.take_over(earlier);
        for (name, value) in &arguments.places.environment {
            say!("from the original run: {name}={value}");
        }
    }
    Ok(arguments)
}

fn check_again(history: &Path) -> anyhow::Result<ExitCode> {
    let (test, events) = report::read(history)?;
    let results = check::judge_again(&test, &events);
    let directory = history.parent().context("a file in a directory")?;
    report::write(directory, &test, &events, &results)?;
    Ok(verdict::print(&results))
}

/// Builds the gateway, chooses the isolation method, creates the scratch directory and runs the
/// command, in new namespaces if possible. If this process is already inside those namespaces, it
/// only runs the command.
fn prepare_and_run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    if let Some(scratch) = std::env::var_os(SCRATCH) {
        return runtime.block_on(async {
            let scratch = Path::new(&scratch);
            isolation::prepare_inside(scratch).await?;
            run(arguments, Isolation::Namespaces, scratch).await
        });
    }
    let binary = binary(arguments)?;
    arguments
        .places
        .other_binary
        .as_deref()
        .into_iter()
        .chain([binary.as_path()])
        .try_for_each(check_program)?;
    let (isolation, words) = isolation(&arguments.places);
    say!(
        "testing {}; nodes are isolated by {words}",
        binary.display()
    );
    let scratch = Scratch::create(&std::env::temp_dir())?;
    let done = runtime.block_on(async {
        match isolation {
            Isolation::Loopback => run(arguments, isolation, &scratch.path).await,
            Isolation::Namespaces => run_inside(&scratch.path, &binary).await,
        }
    });
    scratch.remove()?;
    done
}

fn isolation(places: &Places) -> (Isolation, String) {
    match places.isolation {
        None => Isolation::choose(),
        Some(kept) => (
            Isolation::from(kept),
            format!("{} (as requested)", Isolation::from(kept).name()),
        ),
    }
}

/// Re-executes this program with the same arguments in new namespaces.
async fn run_inside(scratch: &Path, binary: &Path) -> anyhow::Result<ExitCode> {
    let mut command = isolation::inside(&std::env::current_exe()?);
    command
        .args(std::env::args_os().skip(1))
        .arg("--binary")
        .arg(binary)
        .env(SCRATCH, scratch);
    let mut child = tokio::process::Command::from(command)
        .kill_on_drop(true)
        .spawn()
        .context("run in namespaces")?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        status = child.wait() => return Ok(exit_code(status?)),
        // A terminal also sends SIGINT to the inner suite, which cleans up and exits. A signal sent
        // with `kill` reaches only this process, so the wait needs a timeout.
        _ = tokio::signal::ctrl_c() => {
            if let Ok(status) = tokio::time::timeout(INTERRUPT_TIMEOUT, child.wait()).await {
                return Ok(exit_code(status?));
            }
        }
        // The inner suite does not receive this SIGTERM.
        _ = terminate.recv() => {}
    }
    // Killing the child also kills all of its descendants.
    child.kill().await?;
    Ok(ExitCode::from(INTERRUPTED))
}

fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    ExitCode::from(code.unwrap_or(SUITE_FAILED))
}

async fn run(
    arguments: &Arguments,
    isolation: Isolation,
    scratch: &Path,
) -> anyhow::Result<ExitCode> {
    let test_env = TestEnvironment {
        settings: Settings {
            binary: binary(arguments)?,
            other_binary: arguments
                .places
                .other_binary
                .as_deref()
                .map(std::path::absolute)
                .transpose()?,
            isolation,
            nodes: 0,
            spares: 0,
            ephemeral: false,
            scratch: scratch.to_path_buf(),
            logs: PathBuf::new(),
            environment: arguments.places.environment.clone(),
            faketime: FAKETIME
                .iter()
                .map(PathBuf::from)
                .find(|path| path.is_file()),
        },
        store: std::path::absolute(&arguments.places.store)?,
    };
    let mut terminate = signal(SignalKind::terminate())?;
    // Dropping the run kills its processes and thaws its disks.
    tokio::select! {
        done = run_on(arguments, &test_env) => done,
        _ = tokio::signal::ctrl_c() => { say!("interrupted"); Ok(ExitCode::from(INTERRUPTED)) }
        _ = terminate.recv() => { say!("terminated"); Ok(ExitCode::from(INTERRUPTED)) }
    }
}

async fn run_on(arguments: &Arguments, test_env: &TestEnvironment) -> anyhow::Result<ExitCode> {
    let request = match &arguments.action {
        Action::Test(request) => request.clone(),
        Action::Replay { directory } => Request::load(directory)?.0,
        Action::Matrix(matrix) => return matrix.run(test_env).await,
        Action::Bugs(bugs) => return bugs.run(test_env).await,
        Action::Check { history } => return check_again(history),
    };
    let Finished {
        results,
        directory,
        history,
        not_injectable,
    } = runner::run(&request, test_env).await?;
    for (fault, reason) in &not_injectable {
        say!("not injectable: {}: {reason}", fault.name());
    }
    if history.is_empty() {
        say!("not injectable: the test was not run, so it did not pass");
        return Ok(Outcome::NotTested.report());
    }
    let code = verdict::print(&results);
    say!("results in {}", directory.display());
    if check::overall(&results) != Outcome::Pass {
        say!(
            "run it again: raftgate-jepsen replay {}",
            directory.display()
        );
    }
    Ok(code)
}

/// Checks that `program` is raftgate, so that a wrong path is not reported as a gateway failure.
fn check_program(program: &Path) -> anyhow::Result<()> {
    let output = Command::new(program)
        .arg("--version")
        .stdin(Stdio::null())
        .output();
    let output = output.with_context(|| format!("{} cannot be run", program.display()))?;
    let words = String::from_utf8_lossy(&output.stdout);
    anyhow::ensure!(
        output.status.success() && words.starts_with("raftgate "),
        "{} is not raftgate: --version printed {:?}",
        program.display(),
        words.trim()
    );
    Ok(())
}

/// Returns the program under test, and builds it if necessary. The build with known bugs has its
/// own target directory, so that it never replaces the correct build.
fn binary(arguments: &Arguments) -> anyhow::Result<PathBuf> {
    if let Some(binary) = &arguments.places.binary {
        return std::path::absolute(binary).context("the path of --binary");
    }
    let own = std::env::current_exe()?;
    let directory = own.parent().context("a program in a directory")?;
    let release = directory.ends_with("release");
    let mut build = Command::new("cargo");
    build
        .args(["build", "-p", "raftgate", "--bin", "raftgate"])
        .args(release.then_some("--release"));
    let program = if matches!(arguments.action, Action::Bugs(_)) {
        let target = directory
            .parent()
            .context("a target directory")?
            .join("known-bugs");
        build
            .args(["--features", "known-bugs", "--target-dir"])
            .arg(&target);
        target
            .join(if release { "release" } else { "debug" })
            .join("raftgate")
    } else {
        directory.join("raftgate")
    };
    if program.is_file() {
        return Ok(program);
    }
    say!("{} does not exist; building it", program.display());
    if !build.status().context("cargo build")?.success() {
        bail!("cargo build failed; specify the program with --binary");
    }
    Ok(program)
}

impl std::process::Termination for Outcome {
    fn report(self) -> ExitCode {
        match self {
            Outcome::Pass => ExitCode::SUCCESS,
            Outcome::Fail | Outcome::Unknown | Outcome::NotTested => ExitCode::from(GATEWAY_FAILED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_is_not_raftgate_is_named() {
        for (program, words) in [
            ("/nonexistent", "cannot be run"),
            ("/bin/true", "is not raftgate"),
            ("/bin/false", "is not raftgate"),
        ] {
            let error = format!("{:#}", check_program(Path::new(program)).unwrap_err());
            assert!(error.contains(program) && error.contains(words), "{error}");
        }
    }
}
