//! Collects the findings of one write in bounded memory.

use std::collections::BTreeMap;

use crate::{Class, Finding, codes};

/// The maximum number of findings of one class in a response.
const LISTED_MAX: usize = 100;

/// The first findings of each class, and the number of the others.
#[derive(Debug, Default, Clone)]
pub struct Findings {
    classes: BTreeMap<Class, (Vec<Finding>, usize)>,
    /// Whether there may be further warnings that were not counted.
    pub(crate) is_truncated: bool,
}

impl Findings {
    /// Adds findings.
    pub fn add(&mut self, findings: impl IntoIterator<Item = Finding>) {
        findings.into_iter().for_each(|finding| self.push(finding));
    }

    /// Adds one finding.
    pub fn push(&mut self, finding: Finding) {
        self.push_with(finding.code.class, || finding);
    }

    /// Counts a finding, and builds it only if it will be listed.
    pub(crate) fn push_with(&mut self, class: Class, build: impl FnOnce() -> Finding) {
        let (listed, omitted) = self.classes.entry(class).or_default();
        if listed.len() < LISTED_MAX {
            listed.push(build());
        } else {
            *omitted += 1;
        }
    }

    /// Adds all of `others`.
    pub fn append(&mut self, others: Findings) {
        self.is_truncated |= others.is_truncated;
        for (class, (listed, omitted)) in others.classes {
            self.add(listed);
            self.classes.entry(class).or_default().1 += omitted;
        }
    }

    /// Returns the findings by class. A further one counts those that were omitted.
    pub fn list(&self) -> impl Iterator<Item = Finding> {
        self.classes.iter().flat_map(|(class, (listed, omitted))| {
            let more = match (class, *omitted, self.is_truncated) {
                (Class::Warning, 0, true) => {
                    Some(codes::more_warnings("there may be more warnings"))
                }
                (_, 0, _) => None,
                (Class::Warning, 1, false) => Some(codes::more_warnings("1 more warning")),
                (Class::Warning, count, false) => {
                    Some(codes::more_warnings(format!("{count} more warnings")))
                }
                (Class::Warning, count, true) => Some(codes::more_warnings(format!(
                    "at least {count} more warnings"
                ))),
                (Class::Opening, count, _) => Some(codes::more_openings(count)),
                (Class::Risk, count, _) => Some(codes::more_risks(count)),
                (Class::Loss, count, _) => Some(codes::more_losses(count)),
                (Class::Advice, ..) => Some(codes::more_advice()),
                (_, count, _) => Some(codes::more_notes(count)),
            };
            listed.iter().cloned().chain(more)
        })
    }

    /// Returns the findings that fail a strict write.
    pub fn failures(&self) -> impl Iterator<Item = Finding> {
        self.list()
            .filter(|finding| finding.code.class.fails_strict())
    }
}

impl FromIterator<Finding> for Findings {
    fn from_iter<I: IntoIterator<Item = Finding>>(all: I) -> Findings {
        let mut findings = Findings::default();
        findings.add(all);
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_warnings_are_counted() {
        for (count, is_truncated, expected) in [
            (100, false, "a: 99"),
            (101, false, "and 1 more warning"),
            (300, false, "and 200 more warnings"),
            (300, true, "and at least 200 more warnings"),
            (100, true, "and there may be more warnings"),
        ] {
            let [mut all, mut others] = [0..count / 2, count / 2..count].map(|numbers| {
                let mut findings = Findings::default();
                findings.add(numbers.map(|number: usize| codes::field_warning("a", number)));
                findings
            });
            others.is_truncated = is_truncated;
            all.append(others);
            assert!(all.list().count() <= 101);
            assert_eq!(all.list().last().unwrap().text(), expected);
        }
    }
}
