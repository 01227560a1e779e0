//! The one type for everything that raftgate notices: warnings, advice, notices and problems.
//!
//! ```text
//! check -> Finding (a code and facts) -> hide names -> Rendered -> merge by cause -> reader
//! ```
//!
//! [`codes`] has all messages. A [`Finding`] has no sentence until it is rendered for one reader, so
//! no code has to read one. The API's older fields are derived from the [`Class`] of each code.

mod code;
pub mod codes;
mod fact;
mod rendered;
#[cfg(test)]
mod tests;

use raftgate_model::secret_text::masked;
use raftgate_model::{NodeId, Revision};
use serde::{Deserialize, Serialize};

pub use self::code::{Class, Code};
pub use self::fact::{Fact, Knows};
pub use self::rendered::{Cause, RELATED_MAX, Rendered, merged};

/// Something that a check has noticed. Members exchange it as JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Finding {
    /// The kind.
    pub code: &'static Code,
    /// The values of [`Code::facts`].
    pub facts: Vec<Fact>,
    /// The affected resource as `KIND/NAME`. It is the first fact, if that is a resource.
    pub resource: Option<String>,
    /// The causes. Findings that share one are shown as one.
    pub causes: Vec<Cause>,
    /// The affected members.
    pub nodes: Vec<NodeId>,
    /// The time at which it began.
    pub since: Option<String>,
    /// The revision that has caused it, if that can be undone.
    pub revision: Option<Revision>,
    /// The revision by which it is dismissed, if that differs.
    pub dismissal: Option<Revision>,
    /// Whether it seems to have ended.
    pub recovering: bool,
}

impl Finding {
    fn new(code: &'static Code, facts: Vec<Fact>) -> Finding {
        Finding {
            code,
            resource: facts.first().and_then(Fact::as_resource),
            facts,
            causes: Vec::new(),
            nodes: Vec::new(),
            since: None,
            revision: None,
            dismissal: None,
            recovering: false,
        }
    }

    /// Adds a cause.
    pub fn caused_by(mut self, cause: Cause) -> Finding {
        self.causes.push(cause);
        self
    }

    /// Sets the affected members.
    pub fn on(self, nodes: impl Into<Vec<NodeId>>) -> Finding {
        Finding {
            nodes: nodes.into(),
            ..self
        }
    }

    /// Returns the message for a reader who may see everything.
    pub fn text(&self) -> String {
        self.render(&|_, _| true).text
    }

    /// Describes the finding, without the resources that the reader does not know.
    pub fn render(&self, knows: Knows<'_>) -> Rendered {
        let class = self.code.class;
        let facts = self.code.facts.iter().zip(&self.facts);
        let [text, detail, fix] = self.code.message(|name, form| {
            let fact = facts.clone().find(|(own, _)| **own == name);
            fact.map_or_else(String::new, |(_, fact)| {
                masked(&fact.render(form, knows)).into_owned()
            })
        });
        let subjects = Vec::from_iter(self.facts.iter().flat_map(|fact| fact.subjects(knows)));
        let is_hidden = self
            .facts
            .first()
            .and_then(Fact::as_resource)
            .is_some_and(|first| !subjects.contains(&first));
        Rendered {
            code: self.code.name(),
            level: class.level().to_owned(),
            fails_strict: class.fails_strict(),
            alert: class.alert().map(|name| format!("Raftgate{name}")),
            resource: self.resource.clone().filter(|_| !is_hidden),
            subjects,
            facts: facts
                .map(|(name, fact)| {
                    (
                        name.to_string(),
                        masked(&fact.render("", knows)).into_owned(),
                    )
                })
                .collect(),
            text,
            detail,
            fix,
            count: 1,
            related: Vec::new(),
            causes: self.causes.clone(),
            nodes: self.nodes.clone(),
            since: self.since.clone(),
            revision: self.revision,
            dismissal: self.dismissal,
            recovering: self.recovering,
        }
    }
}
