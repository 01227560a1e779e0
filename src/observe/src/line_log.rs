//! A log file with one line per entry, such as the access log and the audit log.
//!
//! Workers pass entries to a writer thread through a bounded channel, and never wait. If the writer
//! falls behind because the disk is full or the pipe's reader has stalled, entries are dropped and
//! counted. The writer collects entries for a short time and writes them as one batch, so workers
//! only have to wake it once per burst instead of once per line.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{JoinHandle, Thread};
use std::time::{Duration, Instant};

use rustix::fs::OFlags;
use serde::Serialize;
use tokio::sync::oneshot;

use super::log_throttle::LogThrottle;
use super::metrics::Counter;
use super::whole_lines::WholeLines;

/// The maximum number of queued entries.
const QUEUE_CAPACITY: usize = 8192;
/// How long the writer keeps collecting entries after the first one arrives. At 100,000 requests
/// per second, it collects 2,000 entries in this time.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// The size at which a batch is written.
const BATCH_BYTES: usize = 64 * 1024;
/// The time after which a flush gives up.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The type of a log's entries.
pub trait LogEntry: Serialize + Send + 'static {
    /// The log's name in messages, such as `access log`.
    const LOG: &'static str;
}

/// A function that adds an entry's line to a batch.
type Append<E> = fn(&mut Vec<u8>, &E);

enum Message<E> {
    Entry(E),
    /// A request to write, with a sender that the writer drops afterwards.
    Flush(Option<oneshot::Sender<()>>),
}

/// A handle that accepts entries from any thread. Clones share one writer, which flushes and exits
/// when the last clone is dropped.
#[derive(Debug)]
pub struct LineLog<E> {
    entries: SyncSender<Message<E>>,
    writer: Thread,
    /// Whether a flush has timed out, and the writer has completed nothing since.
    is_stalled: Arc<AtomicBool>,
    is_rotated: Arc<AtomicBool>,
    dropped: Counter,
}

impl<E> Clone for LineLog<E> {
    fn clone(&self) -> LineLog<E> {
        LineLog {
            entries: self.entries.clone(),
            writer: self.writer.clone(),
            is_stalled: Arc::clone(&self.is_stalled),
            is_rotated: Arc::clone(&self.is_rotated),
            dropped: self.dropped.clone(),
        }
    }
}

impl<E: LogEntry> LineLog<E> {
    /// Starts a writer that appends to the file at `path`, or to standard output if `path` is
    /// `None`. `dropped` counts lost entries. The returned thread exits after the last clone of the
    /// log is dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be opened or the thread cannot be started.
    pub fn open(path: Option<&Path>, dropped: Counter) -> io::Result<(LineLog<E>, JoinHandle<()>)> {
        LineLog::open_with(append_json, path, dropped)
    }

    pub(super) fn open_with(
        append: Append<E>,
        path: Option<&Path>,
        dropped: Counter,
    ) -> io::Result<(LineLog<E>, JoinHandle<()>)> {
        let target = match path {
            Some(path) => open(path)?,
            None => WholeLines::to_stream(io::stdout())?,
        };
        let path = path.map(Path::to_owned);
        LineLog::to(target, append, dropped, move |target| {
            match path.as_deref().map(open) {
                Some(Ok(reopened)) => *target = reopened,
                Some(Err(error)) => {
                    tracing::error!(%error, "cannot reopen the {}; continuing to write to the previous file", E::LOG)
                }
                None => {}
            }
        })
    }

    fn to<W: Write + Send + 'static>(
        target: WholeLines<W>,
        append: Append<E>,
        dropped: Counter,
        reopen: impl Fn(&mut WholeLines<W>) + Send + 'static,
    ) -> io::Result<(LineLog<E>, JoinHandle<()>)> {
        let (entries, queue) = sync_channel(QUEUE_CAPACITY);
        let is_rotated = Arc::<AtomicBool>::default();
        let is_stalled = Arc::<AtomicBool>::default();
        let write = {
            let is_rotated = Arc::clone(&is_rotated);
            let is_stalled = Arc::clone(&is_stalled);
            let dropped = dropped.clone();
            let prepare = move |target: &mut WholeLines<W>| {
                if is_rotated.swap(false, Ordering::SeqCst) {
                    reopen(target);
                }
            };
            move || write_all(&queue, (target, append), prepare, &dropped, &is_stalled)
        };
        let thread = std::thread::Builder::new()
            .name(E::LOG.replace(' ', "-"))
            .spawn(write)?;
        let log = LineLog {
            entries,
            writer: thread.thread().clone(),
            is_stalled,
            is_rotated,
            dropped,
        };
        Ok((log, thread))
    }

    /// Makes the writer reopen the file by its path, for log rotation.
    pub fn reopen(&self) {
        self.is_rotated.store(true, Ordering::SeqCst);
        // If the queue is full, the writer is already awake.
        let _ = self.entries.try_send(Message::Flush(None));
    }

    /// Waits until the operating system has the entries so far, unless the writer is stalled.
    pub async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self.is_stalled.load(Ordering::SeqCst)
            || self.entries.try_send(Message::Flush(Some(done))).is_err()
        {
            return;
        }
        self.writer.unpark();
        if tokio::time::timeout(FLUSH_TIMEOUT, written).await.is_err() {
            self.is_stalled.store(true, Ordering::SeqCst);
        }
    }

    /// Queues an entry, or counts it as dropped if the queue is full.
    pub fn record(&self, entry: E) {
        if self.entries.try_send(Message::Entry(entry)).is_err() {
            self.dropped.inc();
        }
    }
}

/// Opens the file for appending, starting on a new line. Does not wait for a named pipe to have a
/// reader.
fn open(path: &Path) -> io::Result<WholeLines<File>> {
    let file_type = path.metadata().map(|metadata| metadata.file_type()).ok();
    if !file_type.is_some_and(|file_type| file_type.is_fifo()) {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        return WholeLines::to_file(
            file,
            file_type.is_some_and(|file_type| file_type.is_file()) && ends_within_line(path),
        );
    }
    // Opening the pipe read-write gives it a reader from the start, so entries stay buffered until
    // a real reader connects. If the process only has write permission, a reader must already
    // exist, and entries that do not fit in the pipe are dropped.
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

/// Returns true if the file ends with an unfinished line. An unreadable file is assumed to be
/// complete.
fn ends_within_line(path: &Path) -> bool {
    let unfinished_at = || {
        let mut file = File::open(path).ok()?;
        let mut last = [0];
        let position = file.seek(SeekFrom::End(-1)).ok()?;
        file.read_exact(&mut last).ok()?;
        (last != *b"\n").then_some(position)
    };
    unfinished_at().is_some_and(|position| {
        // During a restart, the old process may be in the middle of a write.
        std::thread::sleep(10 * BATCH_DELAY);
        unfinished_at() == Some(position)
    })
}

/// Writes queued entries in batches until the channel closes. Calls `prepare` before each write.
fn write_all<W: Write, E: LogEntry>(
    queue: &Receiver<Message<E>>,
    (mut target, append): (WholeLines<W>, Append<E>),
    prepare: impl Fn(&mut WholeLines<W>),
    dropped: &Counter,
    is_stalled: &AtomicBool,
) {
    let mut lines = Vec::with_capacity(BATCH_BYTES);
    let errors = LogThrottle::default();
    let mut flushes = Vec::new();
    while let Ok(first) = queue.recv() {
        std::thread::park_timeout(BATCH_DELAY);
        let mut next = Some(first);
        while let Some(message) = next {
            match message {
                Message::Entry(line) => append(&mut lines, &line),
                Message::Flush(done) => flushes.extend(done),
            }
            next = queue.try_recv().ok();
            if next.is_some() && lines.len() < BATCH_BYTES {
                continue;
            }
            prepare(&mut target);
            if let Err(error) = target.write(&lines) {
                dropped.inc_by(error.lines);
                if let Some(times) = errors.note(error.source.kind(), Instant::now()) {
                    tracing::error!(%error, times, "cannot write the {}", E::LOG);
                }
            }
            lines.clear();
            is_stalled.store(false, Ordering::SeqCst);
            flushes.clear();
        }
    }
}

pub(super) fn append_json<E: LogEntry>(lines: &mut Vec<u8>, line: &E) {
    let begin = lines.len();
    match serde_json::to_writer(&mut *lines, line) {
        Ok(()) => lines.push(b'\n'),
        Err(_) => lines.truncate(begin),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::Metrics;
    use crate::{AccessEntry, AccessLog};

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
    fn a_cost_is_logged_without_a_cache_or_a_trial() {
        let entry = AccessEntry {
            cost: Some(7),
            ..entry("/")
        };
        let mut line = Vec::new();
        append_json(&mut line, &entry);
        assert!(line.ends_with(b"\"cost\":7}\n"));
    }

    #[test]
    fn writes_one_object_per_line_and_flushes_on_drop() {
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

    #[tokio::test(start_paused = true)]
    async fn a_flush_waits_for_the_line_but_only_once_for_a_stalled_writer() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let (release, stuck) = std::sync::mpsc::channel();
        let (log, _) = AccessLog::to(
            open(&path).unwrap(),
            append_json,
            Metrics::new().access_log_dropped,
            move |_| stuck.recv().unwrap(),
        )
        .unwrap();
        // A blocking task keeps the clock from advancing.
        let (resume, paused) = std::sync::mpsc::channel();
        tokio::task::spawn_blocking(move || paused.recv());
        log.record(entry("/written"));
        log.flush().await;
        assert!(std::fs::read_to_string(&path).unwrap().contains("/written"));
        resume.send(()).unwrap();

        log.reopen();
        let start = tokio::time::Instant::now();
        log.flush().await;
        log.flush().await;
        assert_eq!(start.elapsed(), FLUSH_TIMEOUT);
        release.send(()).unwrap();
    }

    #[test]
    fn a_blocked_writer_drops_entries_instead_of_blocking() {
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
        let (log, thread) = AccessLog::to(
            WholeLines::new(Stuck(stuck)),
            append_json,
            dropped.clone(),
            |_| {},
        )
        .unwrap();
        for _ in 0..2 * QUEUE_CAPACITY + 2000 {
            log.record(entry("/"));
        }
        assert!(dropped.get() >= 1000, "{}", dropped.get());
        drop((log, release));
        thread.join().unwrap();
    }
}
