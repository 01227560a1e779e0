//! Prompts for confirmation before actions that cannot be undone or that interrupt traffic.

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal as _, Write as _, stderr, stdin};

use crate::output::print::{WARN, note, out, styled, warning};

const QUESTION: &str = "Type \"yes\" to continue:";

/// Returns true if the command runs on a terminal without `--yes`.
pub(crate) fn should_prompt(yes: bool) -> bool {
    !yes && terminal().is_some()
}

/// Returns true if stdin or stderr is redirected.
pub(crate) fn is_redirected() -> bool {
    !(stdin().is_terminal() && stderr().is_terminal())
}

/// Opens the terminal if stdin or stderr is one. The other may be a pipe, as in `apply -f -` or
/// `2>&1 | tee`.
fn terminal() -> Option<File> {
    let is_interactive = stdin().is_terminal() || stderr().is_terminal();
    let open = || File::options().read(true).write(true).open("/dev/tty");
    is_interactive.then(open)?.ok()
}

/// Prints `warnings` and, if there are any, needs `yes` or a confirmation. A question that cannot be asked counts as
/// "no".
pub(crate) fn confirm_warnings(warnings: &[String], yes: bool) -> anyhow::Result<()> {
    warnings.iter().for_each(|text| warning(text));
    if yes || warnings.is_empty() {
        return Ok(());
    }
    let Some(mut terminal) = terminal() else {
        anyhow::bail!(
            "nothing was changed, because this needs a confirmation and there is no terminal; to accept it, pass --yes"
        );
    };
    writeln!(terminal, "{QUESTION}")?;
    anyhow::ensure!(is_yes(BufReader::new(terminal))?, "nothing was changed");
    Ok(())
}

/// Prints `report` and prompts for confirmation, unless `yes` is set. Returns true if the action
/// should proceed.
///
/// # Errors
///
/// Returns an error if stdin cannot be read.
pub fn confirm(report: &str, yes: bool) -> anyhow::Result<bool> {
    out(report);
    if !yes {
        note(styled(WARN, QUESTION));
    }
    Ok(yes || is_yes(stdin().lock())?)
}

fn is_yes(mut input: impl BufRead) -> anyhow::Result<bool> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    Ok(line.trim() == "yes")
}

/// Prints the outcome of a confirmed or cancelled action.
pub fn say(text: &str) {
    out(text);
}
