//! Progress output. It is written to stderr, which is unbuffered and keeps it separate from the
//! results.

/// Prints a line of progress.
macro_rules! say {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        // The test continues even if stderr is closed.
        let _ = writeln!(std::io::stderr().lock(), $($words)*);
    }};
}

pub(crate) use say;
