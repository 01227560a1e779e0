//! The result of one step of `explain`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The effect of a step on the explained request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StepResult {
    /// The request goes on.
    Passes,
    /// The step ends the request.
    Refuses,
    /// A filter or the policy itself has disabled the step.
    SwitchedOff,
    /// The explanation has not run the step.
    #[default]
    NotRun,
}

/// A step's result with its description. In JSON, it is the text `KEYWORDS` or `KEYWORDS: DETAILS`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct StepVerdict {
    /// The result, which the first keyword names.
    pub result: StepResult,
    /// The keywords after the first one, such as `reached` in `not reached`.
    pub keywords: String,
    /// The details, which can reveal the policy's settings.
    pub details: Option<String>,
}

impl StepResult {
    fn keyword(self) -> &'static str {
        match self {
            StepResult::Passes => "passes",
            StepResult::Refuses => "refuses",
            StepResult::SwitchedOff => "switched",
            StepResult::NotRun => "not",
        }
    }

    /// Returns a verdict with further keywords, and without details.
    pub fn with(self, keywords: impl Into<String>) -> StepVerdict {
        StepVerdict {
            result: self,
            keywords: keywords.into(),
            details: None,
        }
    }

    /// Returns a verdict with one keyword, and with details.
    pub fn because(self, details: impl fmt::Display) -> StepVerdict {
        self.with("").because(details)
    }
}

impl StepVerdict {
    /// Adds the details.
    pub fn because(self, details: impl fmt::Display) -> StepVerdict {
        StepVerdict {
            details: Some(details.to_string()),
            ..self
        }
    }
}

impl From<StepVerdict> for String {
    fn from(verdict: StepVerdict) -> String {
        let keywords = [verdict.result.keyword(), &verdict.keywords].join(" ");
        let details = verdict.details.map(|details| format!(": {details}"));
        keywords.trim_end().to_owned() + &details.unwrap_or_default()
    }
}

impl From<String> for StepVerdict {
    fn from(text: String) -> StepVerdict {
        let (keywords, details) = text.split_once(": ").unzip();
        let keywords = keywords.unwrap_or(&text);
        let (first, others) = keywords.split_once(' ').unwrap_or((keywords, ""));
        let mut results = [
            StepResult::Passes,
            StepResult::Refuses,
            StepResult::SwitchedOff,
        ]
        .into_iter();
        let result = results.find(|result| result.keyword() == first);
        let details = details.map(str::to_owned);
        StepVerdict {
            details,
            ..result.unwrap_or_default().with(others)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StepResult::*;
    use super::*;

    #[test]
    fn a_verdict_has_the_released_text() {
        for (verdict, text) in [
            (Passes.with(""), "passes"),
            (Refuses.because("a: b"), "refuses: a: b"),
            (
                Passes.with("uncounted").because("full"),
                "passes uncounted: full",
            ),
            (
                SwitchedOff.with("off by filter 1"),
                "switched off by filter 1",
            ),
            (NotRun.with("reached"), "not reached"),
        ] {
            assert_eq!(String::from(verdict.clone()), text);
            assert_eq!(StepVerdict::from(text.to_owned()), verdict);
        }
    }
}
