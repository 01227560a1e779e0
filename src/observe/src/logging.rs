//! The program's own log, written as structured events to stderr.
//!
//! Levels: `error` means that a person must act, `warn` means that the node is degraded, `info`
//! reports a state change, and `debug` reports individual requests. Events carry fields, not prose.
//! Events that would repeat on every heartbeat are throttled ([`super::log_throttle`]).
//!
//! A node must keep running even if its log is not being read. If a control thread blocked on a
//! terminal, it would miss heartbeats and trigger an election. A node therefore writes log lines
//! and panic messages through a [`Background`] thread. Short-lived commands block on their reader
//! like any other program.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::thread;

use thiserror::Error;
use tracing::{Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt, registry};

use super::background::Background;
pub use super::log_filter::DEFAULT_FILTER;
use super::log_filter::LogFilter;
use super::log_targets::{WithoutCrateNames, with_crate_names};
use super::log_throttle::LibraryWarnings;
use super::metrics::Counter;

/// The background writer for a node's log.
static BACKGROUND: OnceLock<Background> = OnceLock::new();

/// An error from setting up the log.
#[derive(Debug, Error)]
pub enum LoggingError {
    /// The filter is invalid.
    #[error("configuration key `log`: `{filter}`: {reason}")]
    Filter {
        /// The configured filter.
        filter: String,
        /// The parser's error message.
        reason: String,
    },
    /// The log was already set up in this process.
    #[error("logging has already been initialised")]
    Twice,
    /// Standard error is closed, or the writer thread cannot be started.
    #[error("cannot write the log to stderr: {0}")]
    Stream(#[source] io::Error),
}

/// Logs the events that pass `filter` (such as `info` or `info,raftgate::raft=debug`) to stderr, in
/// colour if stderr is a terminal. Writes block if the reader stalls. Call this once per process.
///
/// A word that is neither a level nor a module is skipped with a warning, because a typo in the log
/// level should not keep a node from starting.
pub fn init(filter: &str) -> Result<(), LoggingError> {
    let log = subscriber(parse(filter)?, io::stderr, is_coloured());
    log.try_init().map_err(|_| LoggingError::Twice)?;
    warn_of_unknown_word(filter);
    Ok(())
}

/// Works like [`init`], but never blocks: lines that are not read in time are dropped. Call
/// [`flush`] before the process exits.
pub fn init_in_background(filter: &str) -> Result<(), LoggingError> {
    let parsed = parse(filter)?;
    let background = Background::start(io::stderr()).map_err(LoggingError::Stream)?;
    let lines = background.clone();
    let log = subscriber(parsed, move || Line(lines.clone()), is_coloured());
    log.try_init().map_err(|_| LoggingError::Twice)?;
    let _ = BACKGROUND.set(background.clone());
    panic::set_hook(Box::new(move |panic| {
        background.push(describe(panic).into_bytes())
    }));
    warn_of_unknown_word(filter);
    Ok(())
}

/// Checks that `filter` is valid, and that each word in it is a level or a module.
pub fn check(filter: &str) -> Result<(), LoggingError> {
    parse(filter)?;
    match LogFilter::read(filter).unknown {
        None => Ok(()),
        Some(word) => Err(LoggingError::Filter {
            filter: filter.to_owned(),
            reason: format!(
                "`{word}` is neither a level nor a module; use error, warn, info, debug, trace, \
                 off or MODULE=LEVEL"
            ),
        }),
    }
}

/// Returns true if `filter` drops the audit lines, which have the target `audit` and the level
/// `info`.
pub fn drops_audit_lines(filter: &str) -> bool {
    let targets = LogFilter::read(filter).directives.parse::<Targets>();
    targets.is_ok_and(|targets| !targets.would_enable("audit", &Level::INFO))
}

fn warn_of_unknown_word(filter: &str) {
    if let Err(error) = check(filter) {
        let used = LogFilter::read(filter).directives;
        tracing::warn!(%error, used, "skipped a part of the log filter");
    }
}

fn is_coloured() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Waits up to two seconds for the queued log lines to be written.
pub fn flush() {
    if let Some(background) = BACKGROUND.get() {
        background.flush();
    }
}

/// Reports the number of dropped log lines to `counter`.
pub fn count_dropped(counter: &Counter) {
    if let Some(background) = BACKGROUND.get() {
        background.count_dropped(counter);
    }
}

/// A writer for one event, which arrives in a single `write` call.
struct Line(Background);

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.push(bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats a panic the way the standard library does.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let backtrace = Backtrace::capture();
    let backtrace = if backtrace.status() == BacktraceStatus::Captured {
        format!("{backtrace}\n")
    } else {
        String::new()
    };
    let thread = thread::current();
    format!(
        "thread '{}' {panic}\n{backtrace}",
        thread.name().unwrap_or("<unnamed>")
    )
}

fn subscriber(
    filter: EnvFilter,
    writer: impl for<'w> MakeWriter<'w> + Send + Sync + 'static,
    is_coloured: bool,
) -> impl Subscriber + Send + Sync {
    let lines = fmt::layer()
        .with_writer(WithoutCrateNames(writer))
        .with_ansi(is_coloured)
        .with_filter(LibraryWarnings::default());
    registry().with(lines).with(filter)
}

fn parse(filter: &str) -> Result<EnvFilter, LoggingError> {
    EnvFilter::builder()
        .parse(with_crate_names(&LogFilter::read(filter).directives))
        .map_err(|error| LoggingError::Filter {
            filter: filter.to_owned(),
            reason: error.to_string(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_the_invalid_filter() {
        assert!(parse("info,raftgate::raft=debug").is_ok());
        let message = parse("raftgate=loud").unwrap_err().to_string();
        assert!(
            message.contains("`log`") && message.contains("raftgate=loud"),
            "{message}"
        );
    }

    #[test]
    fn modules_are_selected_and_shown_without_their_crates() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let writer = std::sync::Mutex::new(file.reopen().unwrap());
        let filter = "warn,raftgate::proxy=debug,raftgate::proxy::tls=off,raftgate::raft=info,\
                      raftgate::server,raftgate::controller=debug";
        let log = subscriber(parse(filter).unwrap(), writer, false);
        tracing::subscriber::with_default(log, || {
            tracing::debug!(target: "raftgate_proxy", "shown");
            tracing::debug!(target: "raftgate_proxy::exchange", "raftgate_proxy::exchange");
            tracing::error!(target: "raftgate_proxy::tls::handshake", "hidden");
            tracing::info!(target: "raftgate_raft::node", "shown");
            tracing::info!(target: "raftgate_raft::store", "hidden");
            tracing::warn!(target: "raftgate_raft::store", "shown");
            tracing::debug!(target: "raftgate::server", "shown");
            tracing::debug!(target: "raftgate_raft::server", "hidden");
            tracing::debug!(target: "raftgate_controllers::acme", "hidden");
            tracing::debug!(target: "raftgate_raft::controller::leases", "shown");
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let events = text.lines().map(|line| line.split_once(' ').unwrap().1);
        assert_eq!(
            events.map(str::trim).collect::<Vec<_>>(),
            [
                "DEBUG raftgate::proxy: shown",
                "DEBUG raftgate::proxy::exchange: raftgate_proxy::exchange",
                "INFO raftgate::raft::node: shown",
                "WARN raftgate::store: shown",
                "DEBUG raftgate::server: shown",
                "DEBUG raftgate::controller::leases: shown",
            ]
        );
    }

    #[test]
    fn only_library_warnings_are_throttled() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let writer = std::sync::Mutex::new(file.reopen().unwrap());
        let log = subscriber(parse("info,openraft=warn").unwrap(), writer, false);
        tracing::subscriber::with_default(log, || {
            for count in 0..50 {
                tracing::warn!(target: "openraft::replication", count, "heartbeat failed");
                tracing::info!(target: "openraft::replication", "not warned of");
                tracing::warn!(count, "own");
            }
            tracing::warn!(target: "openraft::replication", "another");
            tracing::error!(target: "openraft::core", "stopped");
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let count = |part: &str| text.lines().filter(|line| line.contains(part)).count();
        let counts = [
            "heartbeat failed",
            "not warned of",
            "own",
            "another",
            "stopped",
        ]
        .map(count);
        assert_eq!(counts, [1, 0, 50, 1, 1], "{text}");
    }
}
