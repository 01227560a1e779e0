//! Progress output. It goes to standard error, which is unbuffered and separate from the results.

/// Prints a line of progress.
macro_rules! say {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        // The test continues even if standard error is closed.
        let _ = writeln!(std::io::stderr().lock(), $($words)*);
    }};
}

pub(crate) use say;
