//! The program's own log: structured events on the standard error.
//!
//! error = a person must act, warn = degraded, info = a state changed, debug = per request. Events carry fields, not prose. What would be
//! logged at every heartbeat is throttled ([`super::log_throttle`]).
//!
//! A node must go on whoever reads its log: a control thread that waits for a terminal costs an election. So its lines, and the messages of
//! panics, are written in the [`Background`]. A command that ends by itself waits for its reader as any other program does.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::thread;

use thiserror::Error;
use tracing::Subscriber;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt, registry};

use super::background::Background;
use super::log_throttle::LibraryWarnings;
use super::metrics::Counter;

/// What a node's log is written by.
static BACKGROUND: OnceLock<Background> = OnceLock::new();

/// Why the log was not set up.
#[derive(Debug, Error)]
pub enum LoggingError {
    /// The filter cannot be read.
    #[error("configuration key `log`: `{filter}`: {reason}")]
    Filter {
        /// What was given.
        filter: String,
        /// Why.
        reason: String,
    },
    /// This process has a log already.
    #[error("the log was set up twice")]
    Twice,
    /// The standard error is closed, or there is no thread for it.
    #[error("the log cannot be written to the standard error: {0}")]
    Stream(#[source] io::Error),
}

/// Sends the events that pass `filter` (as in `info` or `info,raftgate::raft=debug`) to the standard error, coloured on a terminal, and
/// waits for whoever reads it. Once a process.
pub fn init(filter: &str) -> Result<(), LoggingError> {
    let log = subscriber(parse(filter)?, io::stderr, is_coloured());
    log.try_init().map_err(|_| LoggingError::Twice)
}

/// As [`init`], for a process that must never wait for a reader: what nobody takes is dropped. [`flush`] belongs to its end.
pub fn init_in_background(filter: &str) -> Result<(), LoggingError> {
    let filter = parse(filter)?;
    let background = Background::start(io::stderr()).map_err(LoggingError::Stream)?;
    let lines = background.clone();
    let log = subscriber(filter, move || Line(lines.clone()), is_coloured());
    log.try_init().map_err(|_| LoggingError::Twice)?;
    let _ = BACKGROUND.set(background.clone());
    panic::set_hook(Box::new(move |panic| {
        background.push(describe(panic).into_bytes())
    }));
    Ok(())
}

/// Whether `filter` can be used.
pub fn check(filter: &str) -> Result<(), LoggingError> {
    parse(filter).map(drop)
}

fn is_coloured() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Gives whoever reads the log two seconds for what is not written yet.
pub fn flush() {
    if let Some(background) = BACKGROUND.get() {
        background.flush();
    }
}

/// Counts what is dropped of the process's log in `counter`.
pub(crate) fn count_dropped(counter: &Counter) {
    if let Some(background) = BACKGROUND.get() {
        background.count_dropped(counter);
    }
}

/// Takes one event, which comes in one piece.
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

/// What the standard library would print.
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
        .with_writer(writer)
        .with_ansi(is_coloured)
        .with_filter(LibraryWarnings::default());
    registry().with(lines).with(filter)
}

fn parse(filter: &str) -> Result<EnvFilter, LoggingError> {
    EnvFilter::builder()
        .parse(filter)
        .map_err(|error| LoggingError::Filter {
            filter: filter.to_owned(),
            reason: error.to_string(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_filter_is_named() {
        assert!(parse("info,raftgate::raft=debug").is_ok());
        let message = parse("raftgate=loud").unwrap_err().to_string();
        assert!(
            message.contains("`log`") && message.contains("raftgate=loud"),
            "{message}"
        );
    }

    #[test]
    fn each_warning_of_the_raft_library_passes_once_and_all_of_this_program() {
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
