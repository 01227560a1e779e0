//! Prompts for confirmation before actions that cannot be undone or that interrupt traffic.

use std::io::{BufRead as _, IsTerminal as _, stderr, stdin};

use super::print::{WARN, note, out, styled, warning};

/// Returns true if the command runs on a terminal without `--yes`. Scripts are never prompted.
pub(super) fn should_prompt(yes: bool) -> bool {
    !yes && stdin().is_terminal() && stderr().is_terminal()
}

/// Prints `warnings` and, if there are any, prompts an interactive user for confirmation.
pub(super) fn confirm_warnings(warnings: &[String], yes: bool) -> anyhow::Result<()> {
    warnings.iter().for_each(|text| warning(text));
    anyhow::ensure!(
        warnings.is_empty() || !should_prompt(yes) || read_confirmation()?,
        "nothing was changed"
    );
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
    Ok(yes || read_confirmation()?)
}

fn read_confirmation() -> anyhow::Result<bool> {
    note(styled(WARN, "Type \"yes\" to continue:"));
    let mut input = String::new();
    stdin().lock().read_line(&mut input)?;
    Ok(input.trim() == "yes")
}

/// Prints the outcome of a confirmed or cancelled action.
pub fn say(text: &str) {
    out(text);
}
