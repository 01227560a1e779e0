//! Shows on stderr what a command is waiting for.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use super::print::note;
use crate::observe::printable;

/// The least time between two lines in a log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// The sequence that clears the terminal's current line.
const CLEAR: &str = "\r\x1b[K";

/// One line that a terminal rewrites, and clears on drop. A log gets a new line if the text has changed.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    shown: Option<(String, Instant)>,
}

impl Progress {
    pub(crate) fn show(&mut self, text: &str) {
        let text = format!("waiting: {}", printable(text));
        if std::io::stderr().is_terminal() {
            // Without wrapping, the text stays on the line that is cleared.
            anstream::eprint!("{CLEAR}\x1b[?7l{text}\x1b[?7h\r");
        } else if self
            .shown
            .as_ref()
            .is_none_or(|(shown, at)| *shown != text && at.elapsed() >= LOG_INTERVAL)
        {
            note(&text);
        } else {
            return;
        }
        self.shown = Some((text, Instant::now()));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() && std::io::stderr().is_terminal() {
            anstream::eprint!("{CLEAR}");
        }
    }
}
