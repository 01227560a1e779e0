//! Prints the differences, and everything that the comparison has not covered.

use std::collections::BTreeMap;
use std::process::ExitCode;

use itertools::Itertools as _;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::causes::Group;
use super::response::Severity;
use crate::arguments::Output;
use crate::observe::printable;
use crate::output::print::{BAD, DIM, GOOD, WARN, note, out, print_or_parse, styled, warning};
use crate::{DIFFERS, TOO_HARMFUL};

/// The number of a list's items that are printed.
const SHOWN_MAX: usize = 3;

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    pub(super) from_logs: usize,
    pub(super) from_routes: usize,
    pub(super) unstable: Vec<String>,
    pub(super) skipped: BTreeMap<&'static str, u64>,
    pub(super) unreadable: u64,
    pub(super) first_unreadable: Option<String>,
    /// The first of `tried_hosts`.
    pub(super) assumed_host: Option<String>,
    /// The hosts for logged requests that name none.
    pub(super) tried_hosts: Vec<String>,
    pub(super) lacks_probes: bool,
    /// The logged successes that the old gateway has not repeated.
    pub(super) not_repeated: Vec<String>,
    pub(super) not_seen: Vec<&'static str>,
    /// The number of requests with accepted differences.
    pub(super) accepted: usize,
    pub(super) unused_accepted: Vec<String>,
    /// The reason why the comparison proves nothing.
    pub(super) error: Option<String>,
    pub(super) differences: Vec<Group>,
}

fn some_of(items: &[String]) -> String {
    let shown = items
        .iter()
        .take(SHOWN_MAX)
        .map(|item| printable(&format!("{item:.60}")));
    let rest = (items.len() > SHOWN_MAX).then(|| format!("and {} more", items.len() - SHOWN_MAX));
    shown.chain(rest).join(", ")
}

fn print_group(group: &Group) {
    let style = match group.severity {
        Severity::Opened | Severity::Broken => BAD,
        Severity::Changed => WARN,
        Severity::NotCompared => DIM,
    };
    let label = styled(style, format!("{:7}", group.severity.label()));
    let others = group
        .urls
        .get(1..)
        .filter(|urls| !urls.is_empty())
        .map(|urls| format!("(also {})", some_of(urls)));
    let milder = (group.milder > 0).then(|| format!("({} of them only changed)", group.milder));
    let title = [&group.summary]
        .into_iter()
        .chain(&group.route)
        .chain(&milder)
        .chain(&others)
        .join("  ");
    out(format!("{label} {:4}  {}", group.count, printable(&title)));
    let lines = group
        .details
        .iter()
        .take(SHOWN_MAX)
        .chain([&group.example])
        .chain(&group.refusal);
    for line in lines.map(String::as_str).chain(group.hint) {
        out(format!("    {}", printable(line)));
    }
}

impl Report {
    pub(super) fn exit_code(&self) -> ExitCode {
        match self.differences.iter().map(|group| group.severity).min() {
            Some(Severity::Opened | Severity::Broken) => TOO_HARMFUL.into(),
            Some(Severity::Changed) => DIFFERS.into(),
            Some(Severity::NotCompared) | None => ExitCode::SUCCESS,
        }
    }

    pub(super) fn warn_of_gaps(&self) {
        if let Some(first) = &self.first_unreadable {
            warning(&format!(
                "unreadable lines: {}; the first is {first}",
                self.unreadable
            ));
        }
        if !self.tried_hosts.is_empty() {
            warning(&format!(
                "the log names no host, so its requests go to {}; for another, set --host",
                some_of(&self.tried_hosts)
            ));
        }
        if self.lacks_probes {
            warning("some rules have no probes, because there are too many");
        }
        if !self.unused_accepted.is_empty() {
            note(format!(
                "accepted differences that did not occur: {}",
                some_of(&self.unused_accepted)
            ));
        }
        if !self.skipped.is_empty() {
            let mut reasons = self
                .skipped
                .iter()
                .map(|(reason, count)| format!("{count} ({reason})"));
            note(format!("not sent: {}", reasons.join(", ")));
        }
    }

    pub(super) fn print(&self, output: Output) -> anyhow::Result<()> {
        if print_or_parse::<IgnoredAny>(serde_json::to_value(self)?, output)?.is_none() {
            return Ok(());
        }
        self.warn_of_gaps();
        self.differences.iter().for_each(print_group);
        if !self.not_repeated.is_empty() {
            let label = styled(WARN, Severity::NotCompared.label());
            out(format!(
                "{label} {:4}  logged successes that the old gateway does not repeat: {}",
                self.not_repeated.len(),
                some_of(&self.not_repeated)
            ));
        }
        out(format!(
            "{} requests: {} from the log, {} from the routes; {} with unstable parts, {} with \
             accepted differences",
            self.from_logs + self.from_routes,
            self.from_logs,
            self.from_routes,
            self.unstable.len(),
            self.accepted
        ));
        out(styled(
            DIM,
            format!("not seen: {}", self.not_seen.join("; ")),
        ));
        if self.differences.is_empty() && self.not_repeated.is_empty() && self.error.is_none() {
            let kind = if self.accepted > 0 { "new " } else { "" };
            let extent = if self.unstable.is_empty() {
                ""
            } else {
                " in the stable parts"
            };
            let hosts = if self.tried_hosts.is_empty() {
                String::new()
            } else {
                format!(" for {}", some_of(&self.tried_hosts))
            };
            out(styled(GOOD, format!("no {kind}differences{extent}{hosts}")));
        }
        Ok(())
    }
}
