//! The declaration of a code, and the consequences of its class.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::codes::ALL;

/// The consequences of a finding. Those of `status` name their alert in `cluster/monitoring/alerts.yml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// A way for somebody to get in, which the resource does not state as its intent.
    Opening,
    /// An effect of a write that is hard to repair.
    Risk,
    /// A write that will not work as it seems to.
    Warning,
    /// A warning that no flag turns into an error, such as one that arises after the commit.
    Remark,
    /// A request that loses a guard.
    Loss,
    /// A setting that is valid, but probably unintended.
    Advice,
    /// A write whose guards are unknown.
    Unchecked,
    /// A further fact about a write.
    Note,
    /// Advice that does not fail `lint`.
    Hint,
    /// An outage.
    Critical(&'static str),
    /// A problem that needs attention.
    Problem(&'static str),
    /// A problem that seems to have ended.
    Recovery(&'static str),
    /// An effect of a revision that may be intended.
    Effect(&'static str),
    /// A fact about the cluster that may be intended.
    Notice(&'static str),
}

impl Class {
    /// Returns the word that precedes the message.
    pub fn level(self) -> &'static str {
        match self {
            Class::Opening
            | Class::Risk
            | Class::Warning
            | Class::Remark
            | Class::Loss
            | Class::Problem(_)
            | Class::Recovery(_) => "warning",
            Class::Advice => "advice",
            Class::Unchecked | Class::Note | Class::Hint => "note",
            Class::Critical(_) => "critical",
            Class::Effect(_) | Class::Notice(_) => "notice",
        }
    }

    /// Returns true if a strict write is refused.
    pub fn fails_strict(self) -> bool {
        matches!(self, Class::Opening | Class::Risk | Class::Warning)
    }

    /// Returns the name of the alert, without `Raftgate`.
    pub fn alert(self) -> Option<&'static str> {
        match self {
            Class::Critical(name)
            | Class::Problem(name)
            | Class::Recovery(name)
            | Class::Effect(name)
            | Class::Notice(name) => Some(name),
            _ => None,
        }
    }

    /// Describes the consequences for the manual.
    pub fn consequences(self) -> &'static str {
        match self {
            Class::Opening => "refuses the write",
            Class::Risk => "fails `--strict`; needs `--yes`",
            Class::Warning => "fails `--strict`",
            Class::Loss => "needs `--yes`; stops `--undo-on-harm`; fails `--max-harm`",
            Class::Unchecked => "stops `--undo-on-harm`",
            Class::Advice => "fails `lint`; can be dismissed",
            Class::Critical(_) | Class::Problem(_) => "fails `status --check`",
            Class::Hint | Class::Effect(_) => "can be dismissed",
            Class::Remark | Class::Note | Class::Notice(_) | Class::Recovery(_) => "fails nothing",
        }
    }
}

/// A row of the table of codes.
#[derive(Debug, PartialEq, Eq)]
pub struct Code {
    pub(super) function: &'static str,
    /// The names of the facts. Members exchange the values by position, so append new ones.
    pub facts: &'static [&'static str],
    /// The consequences.
    pub class: Class,
    /// The templates of the text, the detail and the fix.
    pub(super) templates: [&'static str; 3],
}

impl Code {
    /// Returns the code with this name, if this version has it.
    pub fn named(name: &str) -> Option<&'static Code> {
        ALL.iter()
            .find(|code| code.function.split('_').eq(name.split('-')))
    }

    /// Returns the stable name, such as `guard-lost`.
    pub fn name(&self) -> String {
        self.function.replace('_', "-")
    }

    /// Returns the message with the names of its facts, as in `ROUTE: gets no request`.
    pub fn outline(&self) -> String {
        let [text, detail, _] = self.message(|name, _| name.to_uppercase());
        joined(text, ". ", &detail)
    }

    /// Returns the text, the detail and the fix, which also ends one of the others. `value` gets the
    /// name and the form of each placeholder.
    pub(super) fn message(&self, value: impl Fn(&str, &str) -> String) -> [String; 3] {
        let [text, detail, fix] = self.templates.map(|mut rest| {
            let mut text = String::new();
            while let Some((start, end)) = rest.split_once('}')
                && let Some((literal, field)) = start.split_once('{')
            {
                let (name, form) = field.split_at(field.find([':', '|']).unwrap_or(field.len()));
                text.extend([literal, &value(name, form)]);
                rest = end;
            }
            text + rest
        });
        if self.class.alert().is_some() {
            [text, joined(detail, " ", &fix), fix]
        } else {
            [joined(text, "; ", &fix), detail, fix]
        }
    }
}

fn joined(first: String, separator: &str, second: &str) -> String {
    let has_both = !first.is_empty() && !second.is_empty();
    first + if has_both { separator } else { "" } + second
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.name())
    }
}

impl<'de> Deserialize<'de> for &'static Code {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Code::named(&String::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("unknown code"))
    }
}
