//! Parses the program's arguments, and runs a node, a local command or a client command.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use raftgate_config::{NodeConfig, Overrides};
use raftgate_ctl::arguments::{
    Arguments, CheckArguments, Command, DescribeArguments, RecoverArguments, RestoreArguments,
    ServeArguments,
};
use raftgate_ctl::{self as ctl, on_runtime};
use raftgate_observe as observe;
use raftgate_raft::store::Backup;

use crate::restart::new_process::Takeover;
use crate::restart::{self, Process};
use crate::{Launch, Recovery, control_threads, preflight, recovery};

/// How long a node waits for remaining blocking tasks during shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command of this process, and returns the exit status. `version` includes the commit.
pub fn main(version: &'static str) -> ExitCode {
    // First, because parsing the arguments would already claim huge pages.
    crate::disable_huge_pages();
    raftgate_base::testing::follow_environment();
    ctl::complete();
    run(Arguments::of_process(version), version)
}

/// Runs a parsed command, and returns the exit status.
pub fn run(
    Arguments {
        command,
        connection,
    }: Arguments,
    version: &'static str,
) -> ExitCode {
    let outcome = match command {
        Command::Serve(arguments) => {
            let outcome = if arguments.take_over {
                Takeover::run(version, |takeover| serve(&arguments, Some(takeover)))
            } else {
                serve(&arguments, None)
            };
            Ok(outcome.unwrap_or_else(ctl::fail_within_patience))
        }
        Command::Restart(arguments) => on_runtime(restart::command::run(&arguments)).flatten(),
        Command::Keepalived(arguments) => {
            ctl::print_keepalived(&arguments).map(|()| ExitCode::SUCCESS)
        }
        Command::Init(arguments) => ctl::init(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Check(arguments) => check(&arguments),
        Command::Describe(DescribeArguments {
            path: Some(kind),
            name: Some(name),
            ..
        }) => on_runtime(ctl::describe_resource(connection, &kind, &name)),
        Command::Describe(arguments) => ctl::describe(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Schema => {
            ctl::print_schema();
            Ok(ExitCode::SUCCESS)
        }
        Command::Demo(arguments) => on_runtime(ctl::run_demo(arguments)),
        Command::Recover(arguments) => recover(&arguments),
        Command::Restore(arguments) => restore(&arguments),
        Command::Secrets(command) => ctl::run_secrets(&command),
        Command::Certs(command) => ctl::run_certs(&command).map(|()| ExitCode::SUCCESS),
        Command::Client(ctl::arguments::ClientCommand::Lint { files, output, .. })
            if !files.is_empty() =>
        {
            ctl::lint_files(&files, output, raftgate_admin::lint_resources)
        }
        Command::Client(ctl::arguments::ClientCommand::Cluster(
            ctl::arguments::AnyClusterCommand::Setup(command),
        )) => ctl::set_up(&command, crate::founding::found).map(|()| ExitCode::SUCCESS),
        Command::Client(command) => on_runtime(ctl::run(connection, command)),
        Command::Completions { shell } => {
            ctl::print_completions(shell);
            Ok(ExitCode::SUCCESS)
        }
        Command::Ingress(command) => ctl::run_ingress(&command),
        Command::Script(command) => ctl::run_script(&command).map(|()| ExitCode::SUCCESS),
    };
    outcome.unwrap_or_else(|error| ctl::fail(&error))
}

fn serve(arguments: &ServeArguments, takeover: Option<Takeover>) -> anyhow::Result<ExitCode> {
    let path = arguments.node.config.clone();
    let overrides = arguments.overrides();
    let is_standalone = NodeConfig::is_absent(path.as_deref(), &overrides);
    let reread =
        Arc::new(move || NodeConfig::load_or_standalone(path.as_deref(), overrides.clone()));
    let former = || {
        takeover
            .as_ref()?
            .former_config(arguments.node.config.as_ref()?, &arguments.overrides())
    };
    let config = former().unwrap_or_else(&*reread)?;
    let launch = Launch {
        held: arguments.hold_revision.map(raftgate_model::Revision),
        process: Some(Process::new(
            arguments.node.config.clone(),
            takeover.as_ref(),
        )),
        takeover,
    };
    if let Some(file) = &arguments.node.config {
        preflight::check_data_dir(&config, file)?;
    }
    observe::logging::init_in_background(&config.log)?;
    for warning in config.warnings().into_iter().chain(config.advice()) {
        tracing::warn!("{warning}");
    }
    if let Some(problem) = config.local.problem_of_kernel() {
        tracing::error!("{problem}");
    }
    observe::arm_crash_points();
    let announce = if is_standalone {
        ctl::announce_standalone
    } else {
        |_: &NodeConfig| {}
    };
    let stop_with_stdin = arguments.stop_with_stdin;
    let runtime = control_threads::runtime_for(&config)?;
    let outcome = runtime.block_on(async {
        let terminated = crate::terminated()?;
        let stdin_closed = async {
            match stop_with_stdin {
                true => crate::stdin_closed().await,
                false => std::future::pending().await,
            }
        };
        let shutdown = async {
            tokio::select! {
                () = terminated => {}
                () = stdin_closed => {}
            }
        };
        crate::run_node(config, launch, reread, shutdown, announce).await
    });
    // Limit the wait, because a task that is blocked on a stuck disk may never finish.
    runtime.shutdown_timeout(STOP_TIMEOUT);
    observe::logging::flush();
    outcome?;
    Ok(ExitCode::SUCCESS)
}

fn check(arguments: &CheckArguments) -> anyhow::Result<ExitCode> {
    let (backups, others): (Vec<_>, Vec<_>) = arguments
        .files
        .iter()
        .chain(&arguments.flagged)
        .cloned()
        .partition(|file| Backup::is_in(file));
    for file in backups {
        ctl::say(&format!(
            "{}: {}",
            file.display(),
            recovery::check_backup(&file)?
        ));
    }
    let (configurations, resources): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|file| NodeConfig::is_in(file));
    for file in configurations {
        check_configuration(&file, arguments.strict).with_context(|| file.display().to_string())?;
        ctl::say(&format!("{}: a valid configuration", file.display()));
    }
    if !resources.is_empty() {
        ctl::check_resources(&resources, arguments, raftgate_admin::check_resources)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn check_configuration(file: &Path, is_strict: bool) -> anyhow::Result<()> {
    let config = NodeConfig::load(Some(file), Overrides::default())?;
    config
        .admin
        .placeholder_errors()
        .next()
        .map_or(Ok(()), Err)?;
    observe::logging::check(&config.log)?;
    config.advice().inspect(|text| ctl::print_advice(text));
    let mut warnings = config.warnings();
    warnings.extend(config.local.problem_of_kernel());
    ctl::report_warnings(&warnings, is_strict)?;
    preflight::check_data_dir(&config, file)?;
    Ok(on_runtime(preflight::check_files(&config))??)
}

fn recover(arguments: &RecoverArguments) -> anyhow::Result<ExitCode> {
    let config = NodeConfig::load(arguments.node.config.as_deref(), arguments.node.overrides())?;
    observe::logging::init(&config.log)?;
    let recovery = recovery::recover(&config, |report| ctl::confirm(report, arguments.yes))?;
    ctl::say(&recovery.to_string());
    Ok(if matches!(recovery, Recovery::Declined) {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

fn restore(arguments: &RestoreArguments) -> anyhow::Result<ExitCode> {
    let config = NodeConfig::load_or_standalone(
        arguments.node.config.as_deref(),
        arguments.node.overrides(),
    )?;
    observe::logging::init(&config.log)?;
    ctl::say(&recovery::restore(&config, &arguments.file, &arguments.key_file)?.to_string());
    Ok(ExitCode::SUCCESS)
}
