//! The warnings in a response: a bounded list and a count of the rest.

pub(crate) mod accounts;
pub(crate) mod certificates;
pub(crate) mod findings;
pub(crate) mod guards;
pub(crate) mod https;
pub(crate) mod limit_captures;
pub(crate) mod missing_backends;
pub(crate) mod missing_ports;
mod ports;
mod references;
pub(crate) mod risks;
pub(crate) mod streams;
pub(crate) mod write_warnings;

use crate::Shared;
use crate::access::Principal;
use crate::model::secret_text::masked;
use crate::model::{Operation, State};
use crate::protocol::body::offload;
use crate::protocol::call::Call;

/// The maximum number of warnings listed in a response.
const LISTED_MAX: usize = 100;

/// Returns the findings about guards, and the advice, for `operations` on `state`. `is_whole` is false if the
/// write has more. The future can run while the write is committed.
pub(crate) fn examine(
    shared: &Shared,
    call: &Call,
    state: &State,
    operations: &[Operation],
    is_whole: bool,
) -> impl Future<Output = Warnings> + use<> {
    let of_guards = guards::check(shared, call, state, operations, is_whole);
    let advice = is_whole
        .then(|| crate::advice::of_write(state, operations, &call.principal))
        .flatten();
    async move {
        let mut warnings = of_guards.await;
        if let Some(advice) = advice {
            warnings.advice = offload(usize::MAX, || Ok(advice()))
                .await
                .unwrap_or_default();
        }
        if warnings.advice.len() > LISTED_MAX {
            warnings.advice.truncate(LISTED_MAX);
            warnings
                .notes
                .push("there is more advice; see `raftgate lint`".to_owned());
        }
        warnings
    }
}

/// A collector of warnings that uses bounded memory.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Warnings {
    listed: Vec<String>,
    /// The warnings that deserve a confirmation. They are shown first.
    risks: Vec<String>,
    /// The findings about guards that do not fail a strict write.
    pub(super) lost_guards: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(super) advice: Vec<crate::api::Advice>,
    /// The number of warnings beyond [`LISTED_MAX`].
    omitted: usize,
    /// Whether there may be further warnings that were not counted.
    is_truncated: bool,
}

impl Warnings {
    /// Creates a collector of warnings that deserve a confirmation.
    pub(crate) fn of_risks(mut risks: Vec<String>) -> Warnings {
        let omitted = risks.len().saturating_sub(LISTED_MAX);
        risks.truncate(LISTED_MAX);
        risks
            .extend((omitted > 0).then(|| format!("and {omitted} more certificates or consumers")));
        Warnings {
            risks,
            ..Warnings::default()
        }
    }

    /// Returns the warnings that deserve a confirmation.
    pub(crate) fn risks(&self) -> Vec<String> {
        self.risks
            .iter()
            .map(|risk| masked(risk).into_owned())
            .collect()
    }

    /// Adds warnings.
    pub(crate) fn add(&mut self, warnings: impl IntoIterator<Item = String>) {
        self.add_with(warnings.into_iter(), Some);
    }

    /// Adds the warning that `describe` returns for each item. Once the list is full, the remaining
    /// items are only counted.
    pub(crate) fn add_with<T>(
        &mut self,
        mut items: impl Iterator<Item = T>,
        describe: impl Fn(T) -> Option<String>,
    ) {
        while self.listed.len() < LISTED_MAX {
            let Some(item) = items.next() else { return };
            self.listed.extend(describe(item));
        }
        self.omitted += items.count();
    }

    /// Adds all of `others`.
    pub(crate) fn append(&mut self, others: Warnings) {
        self.add(others.listed);
        self.risks.extend(others.risks);
        self.lost_guards.extend(others.lost_guards);
        self.notes.extend(others.notes);
        self.advice.extend(others.advice);
        self.omitted += others.omitted;
        self.is_truncated |= others.is_truncated;
    }

    /// Records that there may be further, uncounted warnings.
    pub(crate) fn cut(&mut self) {
        self.is_truncated = true;
    }

    /// Returns the lines for the response, ending with a summary of any omitted warnings.
    pub(crate) fn lines(mut self) -> Vec<String> {
        let more = match (self.omitted, self.is_truncated) {
            (0, false) => None,
            (0, true) => Some("and there may be more warnings".to_owned()),
            (1, false) => Some("and 1 more warning".to_owned()),
            (more, false) => Some(format!("and {more} more warnings")),
            (more, true) => Some(format!("and at least {more} more warnings")),
        };
        self.listed.extend(more);
        let all = self.risks.iter().chain(&self.listed);
        all.map(|warning| masked(warning).into_owned()).collect()
    }

    /// Like [`Warnings::lines`], but without the names that `client` may not see.
    pub(crate) fn lines_for(self, client: &Principal) -> Vec<String> {
        self.lines()
            .iter()
            .map(|line| client.censor(line))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_warnings_are_counted() {
        let lines = |count: usize, is_truncated: bool| {
            let mut warnings = Warnings::default();
            warnings.add((0..count / 2).map(|number| number.to_string()));
            let mut others = Warnings::default();
            others.add_with(count / 2..count, |number| Some(number.to_string()));
            if is_truncated {
                others.cut();
            }
            warnings.append(others);
            warnings.lines()
        };
        assert_eq!(lines(0, false), Vec::<String>::new());
        assert_eq!(lines(100, false).last().map(String::as_str), Some("99"));
        for (count, is_truncated, expected) in [
            (101, false, "and 1 more warning"),
            (300, false, "and 200 more warnings"),
            (300, true, "and at least 200 more warnings"),
            (100, true, "and there may be more warnings"),
        ] {
            let lines = lines(count, is_truncated);
            assert_eq!(
                (lines.len(), lines.last().map(String::as_str)),
                (101, Some(expected))
            );
        }
    }
}
