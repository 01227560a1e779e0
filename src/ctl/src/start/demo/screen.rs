//! The demo's output. Printing never blocks, because the demo must be able to stop its nodes even
//! if the reader of its output has stalled.

use std::io;

use anstream::adapter::strip_str;
use anstream::{AutoStream, ColorChoice};
use raftgate_observe::Background;

/// A non-blocking writer for stdout.
#[derive(Debug)]
pub(super) struct Screen {
    lines: Background,
    is_coloured: bool,
}

impl Screen {
    pub(super) fn open() -> io::Result<Screen> {
        let is_coloured = AutoStream::choice(&io::stdout()) != ColorChoice::Never;
        Ok(Screen {
            lines: Background::start(io::stdout())?,
            is_coloured,
        })
    }

    /// Prints `text` followed by a newline.
    pub(super) fn say(&self, text: impl std::fmt::Display) {
        let text = format!("{text}\n");
        self.lines.push(
            if self.is_coloured {
                text
            } else {
                strip_str(&text).to_string()
            }
            .into_bytes(),
        );
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.lines.flush();
    }
}
