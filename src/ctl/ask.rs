//! Asks before something that cannot be undone, or that interrupts traffic.

use std::io::{BufRead as _, IsTerminal as _, stderr, stdin};

use super::print::{WARN, note, out, styled, warning};

/// Whether a person can be asked, and has not agreed already. Scripts are never asked.
pub(super) fn is_asked(yes: bool) -> bool {
    !yes && stdin().is_terminal() && stderr().is_terminal()
}

/// Prints `warnings` and, if there are any, asks a person whether to go on.
pub(super) fn go_on_despite(warnings: &[String], yes: bool) -> anyhow::Result<()> {
    warnings.iter().for_each(|text| warning(text));
    anyhow::ensure!(
        warnings.is_empty() || !is_asked(yes) || agrees()?,
        "nothing was changed"
    );
    Ok(())
}

/// Shows `report` and asks whether to go on; `yes` answers for the person.
///
/// # Errors
///
/// The standard input cannot be read.
pub fn confirm(report: &str, yes: bool) -> anyhow::Result<bool> {
    out(report);
    Ok(yes || agrees()?)
}

fn agrees() -> anyhow::Result<bool> {
    note(styled(WARN, "Type \"yes\" to go on:"));
    let mut answer = String::new();
    stdin().lock().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}

/// Says what became of it.
pub fn say(text: &str) {
    out(text);
}
