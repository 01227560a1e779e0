//! Collects the errors and warnings of a document.

use std::fmt::Display;

use super::escaped;

/// One error in a document.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct FieldError {
    /// The JSON pointer (RFC 6901) from the spec's root, such as `/rules/0/matches/1/path/value`.
    pub path: String,
    /// A description of the problem and its fix.
    pub message: String,
}

/// A valid spec and its warnings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parsed<T> {
    /// The parsed spec.
    pub spec: T,
    /// Warnings to include in the response to the write.
    pub warnings: Vec<String>,
}

/// The maximum number of errors in one response. Without a limit, a 1 MiB document could produce
/// thousands of errors.
pub(crate) const ERRORS_MAX: usize = 64;

/// The maximum number of warnings that are listed for one document.
const WARNINGS_MAX: usize = 64;

/// The maximum number of characters that a message quotes from the document.
const SHOWN_CHARS_MAX: usize = 64;

/// The maximum number of regular expressions in one document.
pub(crate) const PATTERNS_MAX: usize = 64;

/// The errors and warnings found so far.
#[derive(Debug, Default)]
pub(crate) struct Report {
    errors: Vec<FieldError>,
    warnings: Vec<String>,
    /// The number of warnings beyond [`WARNINGS_MAX`].
    omitted: usize,
    patterns: usize,
}

impl Report {
    /// Records an error at the JSON pointer `path`.
    pub(crate) fn error(&mut self, path: impl Display, message: impl Into<String>) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(FieldError {
                path: path.to_string(),
                message: message.into(),
            });
        }
    }

    /// Records a warning about something that is valid but probably a mistake.
    pub(crate) fn warn(&mut self, path: impl Display, message: &str) {
        if self.warnings.len() < WARNINGS_MAX {
            // A warning about the whole document has an empty pointer.
            let place = path.to_string();
            self.warnings.push(if place.is_empty() {
                message.to_owned()
            } else {
                format!("{place}: {message}")
            });
        } else {
            self.omitted += 1;
        }
    }

    /// Runs `read` for the member `name` of the object at `path`, and inserts that name into the
    /// pointers of any errors that `read` reports.
    pub(crate) fn in_member<T>(
        &mut self,
        path: impl Display,
        name: &str,
        read: impl FnOnce(&mut Report) -> T,
    ) -> T {
        let before = self.errors.len();
        let path = path.to_string();
        let value = read(self);
        for error in &mut self.errors[before..] {
            error.path = error
                .path
                .replacen(&path, &format!("{path}/{}", escaped(name)), 1);
        }
        value
    }

    /// Counts a regular expression. Returns false if the document exceeds [`PATTERNS_MAX`], in
    /// which case the expression must not be compiled.
    pub(crate) fn count_pattern(&mut self) -> bool {
        self.patterns += 1;
        self.patterns <= PATTERNS_MAX
    }

    /// Returns true if further errors would be dropped, so that there is no need to look for more.
    pub(crate) fn is_full(&self) -> bool {
        self.errors.len() >= ERRORS_MAX
    }

    /// Returns `spec` with the warnings, or the errors if there were any.
    pub(crate) fn finish<T>(mut self, spec: Option<T>) -> Result<Parsed<T>, Vec<FieldError>> {
        if self.omitted > 0 {
            self.warnings
                .push(format!("additional warnings not shown: {}", self.omitted));
        }
        match spec {
            Some(spec) if self.errors.is_empty() => Ok(Parsed {
                spec,
                warnings: self.warnings,
            }),
            _ => Err(self.errors),
        }
    }
}

/// Quotes `text` for a message, truncating it if it is long.
pub(crate) fn shown(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_that_are_not_listed_are_counted() {
        for (count, last) in [
            (WARNINGS_MAX, "/63: m"),
            (WARNINGS_MAX + 3, "additional warnings not shown: 3"),
        ] {
            let mut report = Report::default();
            (0..count).for_each(|place| report.warn(format!("/{place}"), "m"));
            let parsed = report.finish(Some(())).expect("no errors");
            assert_eq!(parsed.warnings.last().map(String::as_str), Some(last));
        }
    }
}
