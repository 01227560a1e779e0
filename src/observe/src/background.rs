//! Writes log lines on a dedicated thread, so that callers never wait for a reader, terminal or
//! disk.
//!
//! Lines are queued up to [`WAITING_BYTES_MAX`]. Further lines are dropped and counted. Before the
//! process exits, [`Background::flush`] gives the reader a limited time to consume the remaining
//! lines.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use super::metrics::Counter;
use super::whole_lines::WholeLines;

/// The maximum number of queued bytes.
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How long an exiting process waits for the reader.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which a flush checks whether the queue is empty.
const FLUSH_INTERVAL: Duration = Duration::from_millis(1);

/// The pause after a write, so that a burst of lines costs one wake-up.
const GATHER_TIME: Duration = Duration::from_millis(2);

/// A handle that accepts lines from any thread. Clones share one writer thread.
#[derive(Debug, Clone)]
pub struct Background {
    lines: Sender<Vec<u8>>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    waiting_bytes: AtomicUsize,
    /// The number of dropped lines not yet added to `counter`.
    dropped: AtomicU64,
    counter: OnceLock<Counter>,
}

impl Background {
    /// Starts a thread that writes to a standard stream.
    ///
    /// # Errors
    ///
    /// Returns an error if the stream is closed or the thread cannot be started.
    pub fn start(stream: impl AsFd) -> io::Result<Background> {
        let target = WholeLines::to_stream(stream)?;
        let (lines, waiting) = channel();
        let background = Background {
            lines,
            shared: Arc::default(),
        };
        let shared = Arc::clone(&background.shared);
        thread::Builder::new()
            .name("log".into())
            .spawn(move || write_all(&waiting, target, &shared))?;
        Ok(background)
    }

    /// Queues complete lines, or counts one dropped line if the queue is full. Never blocks.
    pub fn push(&self, lines: Vec<u8>) {
        let bytes = lines.len();
        let waiting = self
            .shared
            .waiting_bytes
            .fetch_add(bytes, Ordering::Relaxed);
        if waiting + bytes > WAITING_BYTES_MAX || self.lines.send(lines).is_err() {
            self.shared
                .waiting_bytes
                .fetch_sub(bytes, Ordering::Relaxed);
            self.shared.drop_lines(1);
        }
    }

    /// Waits up to two seconds for all queued lines to be written.
    pub fn flush(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while self.shared.waiting_bytes.load(Ordering::Acquire) > 0 && Instant::now() < deadline {
            thread::sleep(FLUSH_INTERVAL);
        }
    }

    /// Reports dropped lines, including earlier ones, to `counter`. Only the first counter is used.
    pub(super) fn count_dropped(&self, counter: &Counter) {
        let _ = self.shared.counter.set(counter.clone());
        self.shared.drop_lines(0);
    }
}

impl Shared {
    fn drop_lines(&self, count: u64) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
        if let Some(counter) = self.counter.get() {
            counter.inc_by(self.dropped.swap(0, Ordering::Relaxed));
        }
    }
}

fn write_all(waiting: &Receiver<Vec<u8>>, mut target: WholeLines<File>, shared: &Shared) {
    for mut lines in waiting {
        waiting.try_iter().for_each(|more| lines.extend(more));
        // The error cannot be logged, because this is the log's own writer.
        if let Err(dropped) = target.write(&lines) {
            shared.drop_lines(dropped.lines);
        }
        shared
            .waiting_bytes
            .fetch_sub(lines.len(), Ordering::Release);
        thread::sleep(GATHER_TIME);
    }
}

/// Runs `work`, such as printing a final message, and waits up to two seconds for it. A blocked
/// output stream therefore cannot keep the process from exiting.
pub fn within_patience(work: impl FnOnce() + Send + 'static) {
    let working = thread::spawn(work);
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    while !working.is_finished() && Instant::now() < deadline {
        thread::sleep(FLUSH_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;
    use crate::Metrics;

    #[test]
    fn a_resumed_reader_gets_whole_lines_and_dropped_lines_are_counted() {
        let (mut reader, writer) = io::pipe().unwrap();
        let background = Background::start(&writer).unwrap();
        drop(writer);
        let metrics = Metrics::new();
        let line = |number: u64| format!("{number} {}\n", "x".repeat(990)).into_bytes();
        let begun = Instant::now();
        (0..6000).for_each(|number| background.push(line(number)));
        background.count_dropped(&metrics.log_dropped);
        (6000..8000).for_each(|number| background.push(line(number)));
        assert!(
            begun.elapsed() < Duration::from_secs(5),
            "{:?}",
            begun.elapsed()
        );
        let dropped = metrics.log_dropped.get();
        assert!((3000..4000).contains(&dropped), "{dropped}");
        let reading = thread::spawn(move || {
            let mut text = String::new();
            reader.read_to_string(&mut text).unwrap();
            text
        });
        background.flush();
        background.push(b"last\n".to_vec());
        background.flush();
        drop(background);
        let text = reading.join().unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines
                .iter()
                .rev()
                .skip(1)
                .all(|line| line.len() > 990 && line.ends_with('x'))
        );
        assert_eq!(
            (lines.last(), lines.len() as u64),
            (Some(&"last"), 8001 - dropped)
        );
    }
}
