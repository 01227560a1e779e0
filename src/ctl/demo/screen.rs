//! The demo's output. Printing never blocks, because the demo must still stop its nodes if the
//! output is not being read.

use std::io;

use anstream::adapter::strip_str;
use anstream::{AutoStream, ColorChoice};

use crate::observe::Background;

/// A non-blocking writer for standard output.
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
