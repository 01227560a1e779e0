//! Prints the findings of a write.

use raftgate_api::findings::{Class, Code, Rendered};
use raftgate_api::{Advice, WriteResult};

use crate::observe::printable;
use crate::output::print::{WARN, note, styled};

/// Returns the class of a finding, unless it is from a later version.
pub(crate) fn class_of(finding: &Rendered) -> Option<Class> {
    Some(Code::named(&finding.code)?.class)
}

/// Returns true for a lost or unchecked guard, and for a later version's code, which may be one.
pub(crate) fn may_lose_guard(finding: &Rendered) -> bool {
    matches!(
        class_of(finding),
        None | Some(Class::Loss | Class::Unchecked)
    )
}

/// Returns a finding's message with its code, and says whether a warning fails `--strict`.
pub(crate) fn message(finding: &Rendered) -> String {
    let Rendered {
        text, code, count, ..
    } = finding;
    let more = if *count > 1 {
        format!(" (and {} more with this cause)", count - 1)
    } else {
        String::new()
    };
    printable(&match Advice::of(finding) {
        Some(advice) => advice.to_string(),
        None if finding.fails_strict => format!("{text}{more} [{code}; fails --strict]"),
        None if class_of(finding) == Some(Class::Loss) => format!("{text}{more} [{code}]"),
        None if finding.level == "warning" => format!("{text}{more} [{code}; passes --strict]"),
        None => format!("{text}{more} [{code}]"),
    })
}

/// Works like [`message`], with the level in front.
pub(crate) fn line(finding: &Rendered) -> String {
    format!(
        "{} {}",
        styled(WARN, format!("{}:", printable(&finding.level))),
        message(finding)
    )
}

/// Returns the messages of the findings that are wanted.
pub(crate) fn messages(
    response: &WriteResult,
    is_wanted: impl Fn(&&Rendered) -> bool,
) -> Vec<String> {
    response
        .findings
        .iter()
        .filter(is_wanted)
        .map(message)
        .collect()
}

/// Returns true if a finding of this response needs a confirmation. A later version may have codes
/// that this one lacks.
pub(crate) fn is_risk(response: &WriteResult, finding: &Rendered) -> bool {
    class_of(finding).map_or(response.risks.contains(&finding.text), |class| {
        class == Class::Risk
    })
}

/// Prints the findings of a write.
pub(crate) fn print_findings(response: &WriteResult) {
    response.findings.iter().map(line).for_each(note);
}
