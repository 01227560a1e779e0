//! Advice about valid settings, and the requests that need no credential.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::findings::Rendered;

/// A setting that is valid, but probably unintended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Advice {
    /// The rule's stable name.
    pub rule: String,
    /// The resource's kind.
    pub kind: String,
    /// The resource's name.
    pub name: String,
    /// The effect, and its fix.
    pub text: String,
}

impl Advice {
    /// Converts a finding, if it is advice.
    pub fn of(finding: &Rendered) -> Option<Advice> {
        let (kind, name) = finding.resource.as_ref()?.split_once('/')?;
        (finding.level == "advice").then(|| Advice {
            rule: finding.code.clone(),
            kind: kind.to_owned(),
            name: name.to_owned(),
            text: finding.text.clone(),
        })
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}: {} [{}]",
            self.kind, self.name, self.text, self.rule
        )
    }
}

/// The advice about a whole configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AllAdvice {
    /// The advice that is not dismissed.
    pub items: Vec<Advice>,
    /// The same advice, and the notes that do not fail `lint`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Rendered>,
}

impl AllAdvice {
    /// Derives the items from the findings.
    pub fn of(findings: Vec<Rendered>) -> AllAdvice {
        AllAdvice {
            items: findings.iter().filter_map(Advice::of).collect(),
            findings,
        }
    }
}

/// A request to stop giving the advice of one rule about one resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AdviceDismissal {
    /// The rule's stable name.
    pub rule: String,
    /// The resource's kind.
    pub kind: String,
    /// The resource's name.
    pub name: String,
}

/// The rules through which a client without a credential reaches a backend.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Exposure {
    /// One entry for each rule and service.
    pub items: Vec<OpenRule>,
    /// Whether the search has reached a limit.
    pub incomplete: bool,
}

/// A rule that passes the requests of strangers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OpenRule {
    /// The route's kind.
    pub kind: String,
    /// The route's name.
    pub name: String,
    /// The rule's index.
    pub rule: u32,
    /// The service that is reached.
    pub service: String,
    /// One such request.
    pub example: String,
}

/// The resources that refer to a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Users {
    /// The kinds and names of the first three.
    pub items: Vec<String>,
}

/// An example request for each match, and for each border of a policy's place.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Probes {
    /// The requests.
    pub items: Vec<Probe>,
    /// Whether the search has reached a limit.
    pub incomplete: bool,
    /// The number of requests that are not listed, because their rules match by `addresses` or `body`.
    pub omitted: usize,
}

/// A request that a rule matches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Probe {
    /// The method.
    pub method: String,
    /// The host pattern, or `*` for all hosts.
    pub host: String,
    /// The path.
    pub path: String,
    /// The query, which may be empty.
    pub query: String,
    /// The names in the query, without escapes.
    pub parameters: Vec<String>,
    /// The headers.
    pub headers: BTreeMap<String, String>,
}
