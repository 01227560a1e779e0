//! Groups the differences, and prints them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::ExitCode;

use itertools::Itertools as _;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::plan::{Request, UNKNOWN_HOST};
use super::response::{Difference, Severity};
use crate::api::Explanation;
use crate::arguments::{CompareArguments, Output};
use crate::overview::printable;
use crate::print::{BAD, DIM, GOOD, WARN, note, out, print_or_parse, styled, warning};
use crate::{DIFFERS, TOO_HARMFUL};

const SHOWN_CHARS_MAX: usize = 100;

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    pub(super) from_logs: usize,
    pub(super) from_routes: usize,
    pub(super) unstable: Vec<String>,
    pub(super) skipped: BTreeMap<&'static str, u64>,
    pub(super) unreadable: u64,
    pub(super) first_unreadable: Option<String>,
    pub(super) assumed_host: Option<String>,
    pub(super) lacks_probes: bool,
    differences: Vec<Group>,
}

#[derive(Serialize)]
struct Group {
    severity: Severity,
    count: usize,
    summary: String,
    route: Option<String>,
    details: Vec<String>,
    example: String,
    hint: Option<&'static str>,
    /// The reason for which the new gateway refuses the example.
    refusal: Option<String>,
}

/// Returns the usual cause of a difference at the edge of a rule.
fn hint(request: &Request, difference: &Difference) -> Option<&'static str> {
    let path = request.target.split('?').next()?;
    let causes = [
        (
            difference.summary.contains("UnknownIssuer"),
            "Set --gateway-ca.",
        ),
        (
            request.host == UNKNOWN_HOST,
            "Only routes without `hostnames` serve unknown hosts.",
        ),
        (
            path.contains("//"),
            "If the old gateway merges slashes, set the listener's `mergeSlashes` (`merge_slashes` in a node's file).",
        ),
        (
            path.ends_with("-x"),
            "A `PathPrefix` matches whole segments. For a part of one, use a `RegularExpression`.",
        ),
        (
            difference.summary.contains("access-control"),
            "See a policy's `cors`.",
        ),
    ];
    causes
        .into_iter()
        .find_map(|(applies, text)| applies.then_some(text))
}

impl Report {
    pub(super) fn add(
        &mut self,
        arguments: &CompareArguments,
        request: &Request,
        difference: Difference,
        explanation: Option<Explanation>,
    ) {
        let hint = hint(request, &difference);
        let Difference {
            severity,
            summary,
            details,
        } = difference;
        let route = explanation
            .as_ref()
            .map(|explanation| match &explanation.outcome {
                Some(rule) => format!("{} {}, rule {}", rule.kind, rule.route, rule.rule),
                None => "no route".to_owned(),
            });
        let is_same = |group: &&mut Group| {
            (group.severity, &group.summary, &group.route, group.hint)
                == (severity, &summary, &route, hint)
        };
        if let Some(group) = self.differences.iter_mut().find(is_same) {
            group.count += 1;
            return;
        }
        let shown = |text: &String| {
            if text.is_empty() {
                "(none)".to_owned()
            } else {
                text.chars().take(SHOWN_CHARS_MAX).collect()
            }
        };
        // A response can repeat the value of a header, in any encoding.
        let details = details.iter().filter(|_| !request.has_secrets);
        self.differences.push(Group {
            severity,
            count: 1,
            summary,
            route,
            hint,
            details: details
                .map(|(name, [old, new])| format!("{name}: {} -> {}", shown(old), shown(new)))
                .collect(),
            example: request.curl(arguments),
            refusal: explanation.and_then(|explanation| Some(explanation.refused?.detail)),
        });
    }

    pub(super) fn has_compared(&self) -> bool {
        let others = self
            .differences
            .iter()
            .filter(|group| group.severity == Severity::NotCompared);
        others.map(|group| group.count).sum::<usize>() < self.from_logs + self.from_routes
    }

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
        if let Some(host) = &self.assumed_host {
            warning(&format!(
                "the log names no host, so {host} is assumed; set --host"
            ));
        }
        if self.lacks_probes {
            warning("some rules have no probes, because there are too many");
        }
        if !self.skipped.is_empty() {
            note(format!(
                "not sent: {}",
                self.skipped
                    .iter()
                    .map(|(reason, count)| format!("{count} ({reason})"))
                    .join(", ")
            ));
        }
    }

    pub(super) fn print(&mut self, output: Output) -> anyhow::Result<()> {
        self.differences
            .sort_by_key(|group| (group.severity, Reverse(group.count)));
        if print_or_parse::<IgnoredAny>(serde_json::to_value(&self)?, output)?.is_none() {
            return Ok(());
        }
        self.warn_of_gaps();
        out(format!(
            "{} requests: {} from the log, {} from the routes; {} with unstable parts",
            self.from_logs + self.from_routes,
            self.from_logs,
            self.from_routes,
            self.unstable.len()
        ));
        for group in &self.differences {
            let label = match group.severity {
                Severity::Opened => styled(BAD, "OPENED "),
                Severity::Broken => styled(BAD, "BROKEN "),
                Severity::Changed => styled(WARN, "CHANGED"),
                Severity::NotCompared => styled(DIM, "NOT COMPARED"),
            };
            let title = [&group.summary].into_iter().chain(&group.route).join("  ");
            out(format!("{label} {:4}  {}", group.count, printable(&title)));
            let lines = group
                .details
                .iter()
                .chain([&group.example])
                .chain(&group.refusal);
            for line in lines.map(String::as_str).chain(group.hint) {
                out(format!("    {}", printable(line)));
            }
        }
        if self.differences.is_empty() && self.has_compared() {
            let extent = if self.unstable.is_empty() {
                ""
            } else {
                " in the stable parts"
            };
            out(styled(GOOD, format!("no differences{extent}")));
        }
        Ok(())
    }
}
