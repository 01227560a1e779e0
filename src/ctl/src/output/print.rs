//! Writes to stdout and stderr, using colour on a terminal.

use std::io::{self, Write as _};

use anstyle::{AnsiColor, Style};
use raftgate_model::secret_text::masked;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::arguments::Output;
use crate::client::CallError;

/// The style for successes.
pub(crate) const GOOD: Style = AnsiColor::Green.on_default().bold();
/// The style for failures.
pub(crate) const BAD: Style = AnsiColor::Red.on_default().bold();
/// The style for warnings.
pub(crate) const WARN: Style = AnsiColor::Yellow.on_default().bold();
/// The style for headings and names.
pub(crate) const STRONG: Style = Style::new().bold();
/// The style for secondary information.
pub(crate) const DIM: Style = Style::new().dimmed();

/// Applies `style` to `text`. Styles are stripped if the output stream is not a terminal.
pub(crate) fn styled(style: Style, text: impl std::fmt::Display) -> String {
    format!("{style}{text}{style:#}")
}

/// Prints a line to stdout.
pub(crate) fn out(text: impl std::fmt::Display) {
    anstream::println!("{text}");
}

/// Prints lines to stdout. Returns write errors so that the caller can stop once the reader has
/// closed the pipe.
pub(crate) fn write(lines: &[String]) -> io::Result<()> {
    // Stdout would otherwise make a system call for each line.
    let text = String::from_iter(lines.iter().flat_map(|line| [line, "\n"]));
    anstream::stdout().lock().write_all(text.as_bytes())
}

/// Prints one event of a stream as a YAML document, or else as the `line` that the node sent.
pub(crate) fn write_event(event: &Value, line: &[u8], output: Output) -> io::Result<()> {
    write(&[match output {
        Output::Yaml => {
            let text = serde_norway::to_string(event).map_err(io::Error::other)?;
            format!("---\n{}", text.trim_end())
        }
        Output::Json | Output::Table => String::from_utf8_lossy(line).into_owned(),
    }])
}

/// Returns true if stdout was closed, as with `| head`.
pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<io::Error>();
    error.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Treats a closed stdout as success.
pub(crate) fn ignore_broken_pipe(printed: anyhow::Result<()>) -> anyhow::Result<()> {
    match printed {
        Err(error) if is_broken_pipe(&error) => Ok(()),
        other => other,
    }
}

/// Prints a line to stderr.
pub(crate) fn note(text: impl std::fmt::Display) {
    anstream::eprintln!("{text}");
}

/// Prints an error, with secrets masked.
pub(crate) fn error(text: &str) {
    note(format!("{} {}", styled(BAD, "error:"), masked(text)));
}

/// Prints a warning, with secrets masked.
pub(crate) fn warning(text: &str) {
    note(format!("{} {}", styled(WARN, "warning:"), masked(text)));
}

/// Fails if `--strict` is set and there were warnings.
pub(crate) fn check_strict(is_strict: bool, warning_count: usize) -> anyhow::Result<()> {
    anyhow::ensure!(
        !is_strict || warning_count == 0,
        "--strict treats warnings as errors; found {warning_count}"
    );
    Ok(())
}

/// Prints the whole `response` as JSON or YAML, including unknown fields. For [`Output::Table`],
/// prints nothing and returns the parsed response, because each command formats its own table.
pub(crate) fn print_or_parse<T: DeserializeOwned>(
    response: Value,
    output: Output,
) -> anyhow::Result<Option<T>> {
    match output {
        Output::Table => {
            return Ok(serde_json::from_value(response)
                .map(Some)
                .map_err(CallError::from)?);
        }
        Output::Json => out(serde_json::to_string_pretty(&response)?),
        Output::Yaml => out(serde_norway::to_string(&response)?.trim_end()),
    }
    Ok(None)
}

/// Formats a value, or `-` if there is none.
pub(crate) fn or_dash(value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Prints rows in aligned columns below their headings.
pub(crate) fn table(headings: &[&str], rows: &[Vec<String>]) {
    columns(&mut vec![0; headings.len()], Some(headings), rows)
        .iter()
        .for_each(out);
}

/// Formats rows in aligned columns, growing `widths` to fit the cells.
pub(crate) fn columns(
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
