//! Reads files on a background thread and delivers their resources in batches.
//!
//! The thread runs at most [`BATCHES_AHEAD`] batches ahead of the receiver, so memory use does not
//! grow with the size of the files. It stops when the receiver is dropped.

use std::path::PathBuf;
use std::sync::Arc;
use std::{mem, thread};

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::arguments::GatewayArgument;
use crate::input::documents::{DocumentError, Files, Item, ItemReceiver, read_files};

/// The size in bytes at which a batch is sent.
const BATCH_BYTES: usize = 64 * 1024;

/// The maximum number of queued batches.
const BATCHES_AHEAD: usize = 4;

/// A message from the reader thread. If the channel closes without [`Message::End`] or an error,
/// the thread panicked.
enum Message {
    Batch(Vec<Item>),
    End,
}

/// A handle to files that are being read in the background.
pub(crate) struct Reading {
    files: Arc<Mutex<Files>>,
    messages: mpsc::Receiver<Result<Message, DocumentError>>,
}

impl Reading {
    /// Starts reading `paths`. If `gateways` is not empty, Kubernetes routes are imported only for
    /// those Gateways.
    pub(crate) fn of(paths: Vec<PathBuf>, gateways: Vec<GatewayArgument>) -> Reading {
        Reading::by(move |batches| {
            batches.with_files(|files| files.select_gateways(gateways));
            read_files(&paths, batches)
        })
    }

    /// Runs `read` on a new thread. The thread may outlive the handle if it blocks on stdin.
    pub(crate) fn by(
        read: impl FnOnce(&mut Batches) -> Result<(), DocumentError> + Send + 'static,
    ) -> Reading {
        let files = Arc::new(Mutex::new(Files::default()));
        let (sender, messages) = mpsc::channel(BATCHES_AHEAD);
        let mut batches = Batches {
            files: Arc::clone(&files),
            sender,
            batch: Vec::new(),
            byte_count: 0,
        };
        thread::spawn(move || {
            let end = read(&mut batches).map(|()| Message::End);
            if batches.flush() {
                // Sending fails only if the receiver was dropped.
                let _ = batches.sender.blocking_send(end);
            }
        });
        Reading { files, messages }
    }

    /// Returns the next batch of resources, or `None` after the last file.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Item>>, DocumentError> {
        Reading::batch(self.messages.recv().await)
    }

    /// Blocking version of [`Reading::next`], for use outside a runtime.
    pub(crate) fn next_blocking(&mut self) -> Result<Option<Vec<Item>>, DocumentError> {
        Reading::batch(self.messages.blocking_recv())
    }

    fn batch(
        message: Option<Result<Message, DocumentError>>,
    ) -> Result<Option<Vec<Item>>, DocumentError> {
        match message {
            Some(Ok(Message::Batch(batch))) => Ok(Some(batch)),
            Some(Ok(Message::End)) => Ok(None),
            Some(Err(error)) => Err(error),
            None => Err(DocumentError::Interrupted),
        }
    }

    /// Returns the state of the files read so far.
    pub(crate) fn files(&self) -> Arc<Mutex<Files>> {
        Arc::clone(&self.files)
    }
}

/// The reader thread's side of the channel.
pub(crate) struct Batches {
    files: Arc<Mutex<Files>>,
    sender: mpsc::Sender<Result<Message, DocumentError>>,
    batch: Vec<Item>,
    byte_count: usize,
}

impl Batches {
    /// Sends the pending batch. Returns false if the receiver was dropped.
    fn flush(&mut self) -> bool {
        self.byte_count = 0;
        let batch = mem::take(&mut self.batch);
        batch.is_empty() || self.sender.blocking_send(Ok(Message::Batch(batch))).is_ok()
    }
}

impl ItemReceiver for Batches {
    fn with_files<T>(&mut self, work: impl FnOnce(&mut Files) -> T) -> T {
        work(&mut self.files.lock())
    }

    fn take(&mut self, item: Item) -> bool {
        self.byte_count += item.byte_count();
        self.batch.push(item);
        self.byte_count < BATCH_BYTES || self.flush()
    }
}
