//! Writes to stdout and stderr, using colour on a terminal.

use std::io::{self, Write as _};

use anstyle::{AnsiColor, Style};
use serde_json::Value;

use super::arguments::Output;
use crate::model::secret_text::masked;

/// The style for successes.
pub(super) const GOOD: Style = AnsiColor::Green.on_default().bold();
/// The style for failures.
pub(super) const BAD: Style = AnsiColor::Red.on_default().bold();
/// The style for warnings.
pub(super) const WARN: Style = AnsiColor::Yellow.on_default().bold();
/// The style for headings and names.
pub(super) const STRONG: Style = Style::new().bold();
/// The style for secondary information.
pub(super) const DIM: Style = Style::new().dimmed();

/// Applies `style` to `text`. Styles are stripped if the output stream is not a terminal.
pub(super) fn styled(style: Style, text: impl std::fmt::Display) -> String {
    format!("{style}{text}{style:#}")
}

/// Prints a line to stdout.
pub(super) fn out(text: impl std::fmt::Display) {
    anstream::println!("{text}");
}

/// Prints lines to stdout. Returns write errors so that the caller can stop once the reader has
/// closed the pipe.
pub(super) fn write(lines: &[String]) -> io::Result<()> {
    let mut stream = anstream::stdout().lock();
    lines.iter().try_for_each(|line| writeln!(stream, "{line}"))
}

/// Prints a line to stderr.
pub(super) fn note(text: impl std::fmt::Display) {
    anstream::eprintln!("{text}");
}

/// Prints an error, with secrets masked.
pub(super) fn error(text: &str) {
    note(format!("{} {}", styled(BAD, "error:"), masked(text)));
}

/// Prints a warning, with secrets masked.
pub(super) fn warning(text: &str) {
    note(format!("{} {}", styled(WARN, "warning:"), masked(text)));
}

/// Fails if `--strict` is set and there were warnings.
pub(super) fn check_strict(is_strict: bool, warning_count: usize) -> anyhow::Result<()> {
    anyhow::ensure!(
        !is_strict || warning_count == 0,
        "--strict treats warnings as errors; found {warning_count}"
    );
    Ok(())
}

/// Prints a response as JSON or YAML. For [`Output::Table`], prints nothing and returns false,
/// because each command formats its own table.
pub(super) fn raw(value: &Value, output: Output) -> anyhow::Result<bool> {
    match output {
        Output::Table => return Ok(false),
        Output::Json => out(serde_json::to_string_pretty(value)?),
        Output::Yaml => out(serde_norway::to_string(value)?.trim_end()),
    }
    Ok(true)
}

/// Prints rows in aligned columns below their headings.
pub(super) fn table(headings: &[&str], rows: &[Vec<String>]) {
    columns(&mut vec![0; headings.len()], Some(headings), rows)
        .iter()
        .for_each(out);
}

/// Formats rows in aligned columns, growing `widths` to fit the cells.
pub(super) fn columns(
    widths: &mut [usize],
    headings: Option<&[&str]>,
    rows: &[Vec<String>],
) -> Vec<String> {
    let headings = headings.map(|headings| {
        headings
            .iter()
            .map(|heading| (*heading).to_owned())
            .collect::<Vec<_>>()
    });
    for row in headings.iter().chain(rows) {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    let line = |row: &Vec<String>| {
        let cells = row
            .iter()
            .zip(&*widths)
            .map(|(cell, width)| format!("{cell:<width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    headings
        .iter()
        .map(|headings| styled(STRONG, line(headings)))
        .chain(rows.iter().map(line))
        .collect()
}

/// Returns a string field, or an empty string if it is absent.
pub(super) fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// Returns a list field, or an empty list if it is absent.
pub(super) fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value
        .get(key)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

/// Returns the warnings in a response.
pub(super) fn warnings_of(response: &Value) -> Vec<String> {
    list(response, "warnings")
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

/// Formats a field for display, with strings unquoted and null or absent values as `-`.
pub(super) fn plain(value: &Value, key: &str) -> String {
    match value.get(key) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [
            vec!["a".to_owned(), "1".to_owned()],
            vec!["longer".to_owned(), String::new()],
        ];
        let mut widths = [0; 2];
        let lines = columns(&mut widths, Some(&["NAME", "REV"]), &rows);
        let lines: Vec<String> = lines
            .iter()
            .map(|line| anstream::adapter::strip_str(line).to_string())
            .collect();
        assert_eq!(lines, ["NAME    REV", "a       1", "longer"]);
        assert_eq!(
            columns(&mut widths, None, &[vec!["b".to_owned(), "22".to_owned()]]),
            ["b       22"]
        );
    }
}
