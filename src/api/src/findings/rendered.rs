//! A finding as the API sends it.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_model::{Name, NodeId, ResourceKey, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Alert;

/// The number of further findings that a merged one describes.
pub const RELATED_MAX: usize = 3;

/// The cause of several findings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// This resource does not exist.
    Missing(ResourceKey),
    /// This policy no longer guards some requests.
    Unguarded(Name),
    /// This service fails.
    Service(String),
    /// This revision causes 5xx responses.
    Revision(Revision),
}

/// A warning, a piece of advice or a problem. `raftgate describe CODE` explains its code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename = "Finding", rename_all = "camelCase", default)]
pub struct Rendered {
    /// The stable name, such as `guard-lost`. Empty if a member of another version has reported it.
    pub code: String,
    /// The level: `critical`, `warning`, `notice`, `advice` or `note`.
    pub level: String,
    /// Whether it makes a write with `strict` fail.
    pub fails_strict: bool,
    /// The Prometheus alert, if it is a problem of the cluster.
    pub alert: Option<String>,
    /// The affected resource, as `KIND/NAME`.
    pub resource: Option<String>,
    /// All resources that it names, without those outside the client's scope.
    pub subjects: Vec<String>,
    /// The values in the message. `request` is an example request.
    pub facts: BTreeMap<String, String>,
    /// The message, whose wording may change.
    pub text: String,
    /// The cause or effect of a problem.
    pub detail: String,
    /// The end of the message that says what to do, if there is one.
    pub fix: String,
    /// The number of findings with this cause. The other fields except `subjects` describe the first.
    pub count: usize,
    /// The messages of up to three other problems with this cause.
    pub related: Vec<String>,
    /// The causes, which the client does not get.
    #[serde(skip)]
    pub causes: Vec<Cause>,
    /// The IDs of the affected members.
    pub nodes: Vec<NodeId>,
    /// The time at which it began, if that is known.
    pub since: Option<String>,
    /// The revision that has caused it, if that is known and can be undone.
    pub revision: Option<Revision>,
    /// The revision for `POST /v1/dismissals`, if it is about a guard or advises no undo.
    pub dismissal: Option<Revision>,
    /// Whether it seems to have ended, which the figures do not show yet.
    pub recovering: bool,
}

/// Keeps the first finding of each cause, and counts the others in it.
pub fn merged(all: impl IntoIterator<Item = Rendered>) -> Vec<Rendered> {
    let mut merged: Vec<Rendered> = Vec::new();
    for finding in all {
        let shares_cause = |first: &&mut Rendered| {
            first
                .causes
                .iter()
                .any(|cause| finding.causes.contains(cause))
        };
        let Some(first) = merged.iter_mut().find(shares_cause) else {
            merged.push(finding);
            continue;
        };
        first.count += 1;
        first.subjects.extend(finding.subjects);
        // A notice would give the same failures with another figure.
        let is_repetition = finding.level == "notice" && first.revision == finding.revision;
        if finding.alert.is_some() && !is_repetition && first.related.len() < RELATED_MAX {
            first
                .related
                .push(format!("{}. {}", finding.text, finding.detail));
        }
        first.revision = first.revision.or(finding.revision);
        first.subjects = first.subjects.drain(..).unique().collect();
    }
    merged
}

impl From<Rendered> for Alert {
    fn from(finding: Rendered) -> Alert {
        Alert {
            name: finding.alert.unwrap_or_default(),
            severity: finding.level,
            resource: finding.resource,
            nodes: finding.nodes,
            since: finding.since,
            text: finding.text,
            detail: finding.detail,
            revision: finding.revision,
            recovering: finding.recovering,
            dismissal: finding.dismissal,
        }
    }
}

impl From<Alert> for Rendered {
    fn from(alert: Alert) -> Rendered {
        Rendered {
            alert: Some(alert.name),
            level: alert.severity,
            resource: alert.resource,
            nodes: alert.nodes,
            since: alert.since,
            text: alert.text,
            detail: alert.detail,
            revision: alert.revision,
            recovering: alert.recovering,
            dismissal: alert.dismissal,
            count: 1,
            ..Rendered::default()
        }
    }
}
