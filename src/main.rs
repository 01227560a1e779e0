//! The `raftgate` program, which runs a node, a local command or a client command.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use raftgate::config::{NodeConfig, Overrides};
use raftgate::ctl::{
    self, Arguments, CheckArguments, Command, RecoverArguments, RestoreArguments, ServeArguments,
};
use raftgate::server::Recovery;
use raftgate::{admin, observe, server};
use raftgate_base::config::{Configuration, LaterSections};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// How long a node waits for remaining blocking tasks during shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    // First, because parsing the arguments would already claim huge pages.
    server::disable_huge_pages();
    ctl::complete();
    let Arguments {
        command,
        connection,
    } = Arguments::of_process_with_version(VERSION);
    let outcome = match command {
        Command::Serve(arguments) => {
            Ok(serve(&arguments).unwrap_or_else(ctl::fail_within_patience))
        }
        Command::Init(arguments) => ctl::init(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Check(arguments) => check(&arguments),
        Command::Describe(arguments) => ctl::describe(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Schema => {
            ctl::print_schema();
            Ok(ExitCode::SUCCESS)
        }
        Command::Demo(arguments) => on_runtime(ctl::run_demo(arguments)),
        Command::Recover(arguments) => recover(&arguments),
        Command::Restore(arguments) => restore(&arguments),
        Command::Secrets(command) => ctl::run_secrets(&command),
        Command::Certs(command) => ctl::make_certificates(&command).map(|()| ExitCode::SUCCESS),
        Command::Client(command) => on_runtime(ctl::run(connection, command)),
        Command::Completions { shell } => {
            ctl::print_completions(shell);
            Ok(ExitCode::SUCCESS)
        }
    };
    outcome.unwrap_or_else(|error| ctl::fail(&error))
}

fn serve(arguments: &ServeArguments) -> anyhow::Result<ExitCode> {
    let path = arguments.node.config.clone();
    let overrides = arguments.overrides();
    let is_standalone = NodeConfig::is_absent(path.as_deref(), &overrides);
    let (sender, later) = tokio::sync::watch::channel(LaterSections::default());
    let reread = Arc::new(move || {
        let configuration = Configuration::load(path.as_deref(), overrides.clone())?;
        sender.send_replace(configuration.later);
        Ok(configuration.node)
    });
    let config = reread()?;
    if let Some(file) = &arguments.node.config {
        server::check_data_dir(&config, file)?;
    }
    observe::logging::init_in_background(&config.log)?;
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    if let Some(problem) = later.borrow().local.problem_of_kernel() {
        tracing::error!("{problem}");
    }
    observe::arm_crash_points();
    let announce = if is_standalone {
        ctl::announce_standalone
    } else {
        |_: &NodeConfig| {}
    };
    let stop_with_stdin = arguments.stop_with_stdin;
    let runtime = server::runtime_for(&config)?;
    let outcome = runtime.block_on(async {
        let terminated = server::terminated()?;
        let stdin_closed = async {
            match stop_with_stdin {
                true => server::stdin_closed().await,
                false => std::future::pending().await,
            }
        };
        let shutdown = async {
            tokio::select! {
                () = terminated => {}
                () = stdin_closed => {}
            }
        };
        server::run_program(config, later, reread, shutdown, announce).await
    });
    // Limit the wait, because a task that is blocked on a stuck disk may never finish.
    runtime.shutdown_timeout(STOP_TIMEOUT);
    observe::logging::flush();
    outcome?;
    Ok(ExitCode::SUCCESS)
}

fn check(arguments: &CheckArguments) -> anyhow::Result<ExitCode> {
    let (configurations, resources): (Vec<_>, Vec<_>) = arguments
        .files
        .iter()
        .chain(&arguments.flagged)
        .cloned()
        .partition(|file| NodeConfig::is_in(file));
    for file in configurations {
        check_configuration(&file, arguments.strict).with_context(|| file.display().to_string())?;
        ctl::say(&format!("{}: a valid configuration", file.display()));
    }
    if !resources.is_empty() {
        ctl::check_resources(&resources, arguments, admin::check_resources)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn check_configuration(file: &Path, is_strict: bool) -> anyhow::Result<()> {
    let Configuration {
        node: config,
        later,
    } = Configuration::load(Some(file), Overrides::default())?;
    config
        .admin
        .placeholder_errors()
        .next()
        .map_or(Ok(()), Err)?;
    observe::logging::check(&config.log)?;
    let mut warnings = config.warnings();
    warnings.extend(later.local.problem_of_kernel());
    ctl::report_warnings(&warnings, is_strict)?;
    server::check_data_dir(&config, file)?;
    Ok(on_runtime(server::check_files(&config))??)
}

fn recover(arguments: &RecoverArguments) -> anyhow::Result<ExitCode> {
    let config =
        Configuration::load_given(arguments.node.config.as_deref(), arguments.node.overrides())?
            .node;
    observe::logging::init(&config.log)?;
    let recovery = server::recover(&config, |report| ctl::confirm(report, arguments.yes))?;
    ctl::say(&recovery.to_string());
    Ok(if matches!(recovery, Recovery::Declined) {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

fn restore(arguments: &RestoreArguments) -> anyhow::Result<ExitCode> {
    let config =
        Configuration::load(arguments.node.config.as_deref(), arguments.node.overrides())?.node;
    observe::logging::init(&config.log)?;
    ctl::say(&server::restore(&config, &arguments.file, &arguments.key_file)?.to_string());
    Ok(ExitCode::SUCCESS)
}

/// Runs a command on a single-threaded runtime, which is enough for a client.
fn on_runtime<T>(command: impl Future<Output = T>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime.block_on(command))
}
