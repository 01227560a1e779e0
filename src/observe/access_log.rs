//! The access log: one JSON object a line for each request, off by default.
//!
//! A worker hands its entry over through a bounded channel and never waits: what the writer thread cannot take, because its disk is full or
//! nobody reads the pipe, is dropped and counted. The thread gathers for a moment and writes what came in one piece: a worker pays for
//! waking it once a burst and not once a line.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::fs::OFlags;
use serde::Serialize;

use super::log_throttle::LogThrottle;
use super::metrics::Counter;
use super::whole_lines::WholeLines;

/// Entries that wait for the writer at most.
const WAITING_MAX: usize = 8192;
/// How long the writer gathers after the first entry. At 100,000 requests a second 2,000 entries come meanwhile.
const GATHER: Duration = Duration::from_millis(20);
/// So much is written in one piece.
const PIECE_BYTES: usize = 64 * 1024;

/// One request, as it is written. Times in seconds.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_docs, reason = "docs/observability.md explains them")]
pub struct AccessEntry {
    pub time: String,
    pub request_id: String,
    pub trace_id: Option<String>,
    pub client: String,
    pub peer: String,
    pub method: &'static str,
    pub host: String,
    pub path: String,
    pub kind: &'static str,
    pub route: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub captures: BTreeMap<String, String>,
    pub revision: u64,
    pub service: String,
    pub endpoint: String,
    pub status: u16,
    pub bytes: u64,
    pub duration: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_duration: Option<f64>,
    pub attempts: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_detail: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

/// Takes entries from any thread. Clones share one writer; it ends, flushed, once the last clone is gone.
#[derive(Debug, Clone)]
pub struct AccessLog {
    /// `None` only wakes the writer.
    entries: SyncSender<Option<AccessEntry>>,
    is_rotated: Arc<AtomicBool>,
    dropped: Counter,
}

impl AccessLog {
    /// Appends to the file at `path`, or to standard output without one. `dropped` counts what could not be taken. The handle ends
    /// after the last clone of the log.
    ///
    /// Errors: the file cannot be opened, or no thread started.
    pub fn open(path: Option<&Path>, dropped: Counter) -> io::Result<(AccessLog, JoinHandle<()>)> {
        let target = match path {
            Some(path) => open(path)?,
            None => WholeLines::to_stream(io::stdout())?,
        };
        let path = path.map(Path::to_owned);
        AccessLog::to(target, dropped, move |target| {
            match path.as_deref().map(open) {
                Some(Ok(reopened)) => *target = reopened,
                Some(Err(error)) => {
                    tracing::error!(%error, "access log not reopened: entries go on into the file that was open")
                }
                None => {}
            }
        })
    }

    fn to<W: Write + Send + 'static>(
        target: WholeLines<W>,
        dropped: Counter,
        reopen: impl Fn(&mut WholeLines<W>) + Send + 'static,
    ) -> io::Result<(AccessLog, JoinHandle<()>)> {
        let (entries, waiting) = sync_channel(WAITING_MAX);
        let log = AccessLog {
            entries,
            is_rotated: Arc::default(),
            dropped: dropped.clone(),
        };
        let is_rotated = Arc::clone(&log.is_rotated);
        let prepare = move |target: &mut WholeLines<W>| {
            if is_rotated.swap(false, Ordering::SeqCst) {
                reopen(target);
            }
        };
        let write = move || write_all(&waiting, target, prepare, &dropped);
        Ok((
            log,
            std::thread::Builder::new()
                .name("access-log".into())
                .spawn(write)?,
        ))
    }

    /// Has the file opened again by its path, because it may have been renamed.
    pub fn reopen(&self) {
        self.is_rotated.store(true, Ordering::SeqCst);
        // If the queue is full the writer is awake.
        let _ = self.entries.try_send(None);
    }

    /// Hands an entry over, or counts it as dropped.
    pub fn record(&self, entry: AccessEntry) {
        if self.entries.try_send(Some(entry)).is_err() {
            self.dropped.inc();
        }
    }
}

/// Opens the file for appending, from the beginning of a line. Does not wait for somebody to read a named pipe.
fn open(path: &Path) -> io::Result<WholeLines<File>> {
    let file_type = path.metadata().map(|metadata| metadata.file_type()).ok();
    if !file_type.is_some_and(|file_type| file_type.is_fifo()) {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        return WholeLines::to_file(
            file,
            file_type.is_some_and(|file_type| file_type.is_file()) && ends_within_line(path),
        );
    }
    // Opened for reading too, it has a reader from the start, and what is written waits in it for others. Whoever may only write needs a
    // reader now, and drops what does not fit.
    let file = OpenOptions::new()
        .read(true)
        .append(true)
        .open(path)
        .or_else(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => OpenOptions::new()
                .append(true)
                .custom_flags(OFlags::NONBLOCK.bits().cast_signed())
                .open(path),
            _ => Err(error),
        });
    WholeLines::to_file(file?, false)
}

/// Whether the last process could not finish its last line. A file that may not be read is taken as whole.
fn ends_within_line(path: &Path) -> bool {
    let read_last = || -> io::Result<[u8; 1]> {
        let mut file = File::open(path)?;
        let mut last = [0];
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
        Ok(last)
    };
    read_last().is_ok_and(|last| last != *b"\n")
}

/// `prepare` runs before each write.
fn write_all<W: Write>(
    waiting: &Receiver<Option<AccessEntry>>,
    mut target: WholeLines<W>,
    prepare: impl Fn(&mut WholeLines<W>),
    dropped: &Counter,
) {
    let mut lines = Vec::with_capacity(PIECE_BYTES);
    let errors = LogThrottle::default();
    while let Ok(first) = waiting.recv() {
        std::thread::sleep(GATHER);
        let mut next = Some(first);
        while let Some(entry) = next {
            let begin = lines.len();
            match entry.map(|entry| serde_json::to_writer(&mut lines, &entry)) {
                Some(Ok(())) => lines.push(b'\n'),
                Some(Err(_)) | None => lines.truncate(begin),
            }
            next = waiting.try_recv().ok();
            if next.is_some() && lines.len() < PIECE_BYTES {
                continue;
            }
            prepare(&mut target);
            if let Err(error) = target.write(&lines) {
                dropped.inc_by(error.lines);
                if let Some(times) = errors.note(error.source.kind(), Instant::now()) {
                    tracing::error!(%error, times, "access log not written");
                }
            }
            lines.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::Metrics;

    fn entry(path: &str) -> AccessEntry {
        AccessEntry {
            time: "2026-01-01T00:00:00.000Z".into(),
            request_id: "r1".into(),
            client: "127.0.0.1".into(),
            method: "GET",
            host: "a.example".into(),
            path: path.into(),
            kind: "Route",
            route: "shop".into(),
            revision: 7,
            service: "orders".into(),
            endpoint: "127.0.0.1:1".into(),
            status: 200,
            bytes: 5,
            duration: 0.25,
            upstream_duration: Some(0.125),
            attempts: 1,
            ..AccessEntry::default()
        }
    }

    #[test]
    fn writes_one_object_a_line_and_ends_flushed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("access.log");
        let (log, thread) =
            AccessLog::open(Some(&path), Metrics::new().access_log_dropped).unwrap();
        log.record(AccessEntry {
            captures: BTreeMap::from([("id".into(), "4\n\"2".into())]),
            ..entry("/a\n\"b")
        });
        log.record(entry("/c"));
        drop(log);
        thread.join().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<serde_json::Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(lines.len(), 2, "{text}");
        assert_eq!(lines[0]["path"], "/a\n\"b");
        assert_eq!(lines[0]["captures"], serde_json::json!({"id": "4\n\"2"}));
        assert_eq!(lines[1]["upstreamDuration"], 0.125);
        assert!(lines[1].get("captures").is_none());
        assert!(lines[0].get("error").is_none());
        assert!(
            lines[0]
                .get("traceId")
                .is_some_and(serde_json::Value::is_null)
        );
    }

    #[test]
    fn a_writer_that_stands_still_costs_entries_and_never_time() {
        struct Stuck(std::sync::mpsc::Receiver<()>);
        impl Write for Stuck {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                let _ = self.0.recv();
                Ok(bytes.len())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let (release, stuck) = std::sync::mpsc::channel();
        let dropped = Metrics::new().access_log_dropped;
        let (log, thread) =
            AccessLog::to(WholeLines::new(Stuck(stuck)), dropped.clone(), |_| {}).unwrap();
        for _ in 0..2 * WAITING_MAX + 2000 {
            log.record(entry("/"));
        }
        assert!(dropped.get() >= 1000, "{}", dropped.get());
        drop((log, release));
        thread.join().unwrap();
    }
}
