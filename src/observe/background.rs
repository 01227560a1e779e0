//! Lines that a thread of their own writes: whoever logs never waits for a reader, a terminal or a disk.
//!
//! What the thread cannot write in time waits, up to [`WAITING_BYTES_MAX`]; more is dropped and counted. At the end of the process
//! [`Background::flush`] gives the reader a bounded time for the rest.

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

/// Bytes that wait for the thread at most.
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How long the end of a process waits for a reader.
pub(super) const FLUSH_PATIENCE: Duration = Duration::from_secs(2);
/// Between two looks whether everything is written.
const FLUSH_INTERVAL: Duration = Duration::from_millis(1);

/// Takes lines from any thread. Clones share the thread that writes them.
#[derive(Debug, Clone)]
pub struct Background {
    lines: Sender<Vec<u8>>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    waiting_bytes: AtomicUsize,
    /// Lines that are not in `counter` yet.
    dropped: AtomicU64,
    counter: OnceLock<Counter>,
}

impl Background {
    /// Writes to a standard stream.
    ///
    /// # Errors
    ///
    /// The stream is closed, or the operating system gives no thread.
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

    /// Hands over whole lines, or counts one as dropped. Never blocks.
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

    /// Waits until everything is written, for two seconds at most.
    pub fn flush(&self) {
        let deadline = Instant::now() + FLUSH_PATIENCE;
        while self.shared.waiting_bytes.load(Ordering::Acquire) > 0 && Instant::now() < deadline {
            thread::sleep(FLUSH_INTERVAL);
        }
    }

    /// Counts dropped lines in `counter` too, those from before included. The first counter stays.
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
    for lines in waiting {
        // An error cannot be logged here: this writes the log.
        if let Err(dropped) = target.write(&lines) {
            shared.drop_lines(dropped.lines);
        }
        shared
            .waiting_bytes
            .fetch_sub(lines.len(), Ordering::Release);
    }
}

/// Does `work`, such as printing the last message of a process, and goes on without it if nobody takes what it writes.
pub fn within_patience(work: impl FnOnce() + Send + 'static) {
    let working = thread::spawn(work);
    let deadline = Instant::now() + FLUSH_PATIENCE;
    while !working.is_finished() && Instant::now() < deadline {
        thread::sleep(FLUSH_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;
    use crate::observe::Metrics;

    #[test]
    fn a_reader_that_comes_back_finds_whole_lines_and_what_is_missing_was_counted() {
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
