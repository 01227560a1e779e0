//! Warns about references to certificates, registries, policies and consumers that do not exist.

use std::collections::BTreeSet;

use crate::model::{Kind, ResourceKey, State};

/// The maximum number of unresolved references that are kept. References beyond this limit produce
/// no warning.
const REFERENCES_MAX: usize = 10_000;

/// The references in a write, and the written resources that may resolve them.
#[derive(Debug, Default)]
pub(crate) struct NamedResources {
    /// The location and target of each reference.
    named: Vec<(String, ResourceKey)>,
    written: BTreeSet<ResourceKey>,
}

impl NamedResources {
    /// Records a reference to `key` at `place`.
    pub(crate) fn name(&mut self, place: String, key: ResourceKey) {
        self.named.push((place, key));
    }

    /// Records that the write contains `key`.
    pub(crate) fn write(&mut self, key: &ResourceKey) {
        self.written.insert(key.clone());
    }

    /// Returns a warning for each reference whose target is not in this write, and is either `gone`
    /// or not in `state`.
    pub(crate) fn warnings(
        &self,
        state: &State,
        gone: &BTreeSet<ResourceKey>,
    ) -> impl Iterator<Item = String> {
        let missing = self.named.iter().filter(move |(_, key)| {
            !self.written.contains(key) && (gone.contains(key) || state.get(key).is_none())
        });
        missing.map(|(place, key)| {
            let name = key.name.as_str();
            match key.kind {
                Kind::Discovery => {
                    format!("{place}: discovery {name:?} does not exist; it will provide no endpoints until it is created")
                }
                Kind::Policy => format!("{place}: policy {name:?} does not exist; the requests get a 500 response until it does"),
                Kind::Consumer => format!("{place}: consumer {name:?} does not exist; no client is allowed under that \
                     name until it does"),
                _ => format!(
                    "{place}: certificate {name:?} does not exist; requests to the service get a 500 response until it does"
                ),
            }
        })
    }

    /// Drops resolved references and those over the limit. Returns true if the limit was exceeded.
    /// `present` is the existing state, or `None` if that state is being pruned.
    pub(crate) fn settle(&mut self, present: Option<&State>) -> bool {
        let exists = |key: &ResourceKey| {
            self.written.contains(key) || present.is_some_and(|state| state.get(key).is_some())
        };
        self.named.retain(|(_, key)| !exists(key));
        let is_truncated = self.named.len() > REFERENCES_MAX;
        self.named.truncate(REFERENCES_MAX);
        is_truncated
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::model::{Command, CommandBody, Name, Operation, Timestamp, Transaction};

    #[test]
    fn warns_about_missing_resources() {
        let key =
            |text: &str| ResourceKey::new(Kind::Certificate, Name::new(text).expect("a name"));
        let mut state = State::default();
        let operations = vec![Operation::Put {
            key: key("present"),
            spec: Bytes::from_static(b"{}"),
        }];
        let body = CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        });
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        });
        let gone = BTreeSet::from([key("present")]);
        // Columns: the reference, a resource in the same write, whether the stored resource is
        // deleted, and whether a warning is expected.
        let table = [
            ("missing", None, false, true),
            ("missing", Some("missing"), false, false),
            ("present", None, false, false),
            ("present", None, true, true),
            ("present", Some("present"), true, false),
        ];
        for (named, written, is_deleted, has_warning) in table {
            let mut references = NamedResources::default();
            references.name(
                "Service \"s\": /tls/clientCertificate".to_owned(),
                key(named),
            );
            written
                .into_iter()
                .for_each(|written| references.write(&key(written)));
            let gone = if is_deleted {
                gone.clone()
            } else {
                BTreeSet::new()
            };
            let warnings: Vec<String> = references.warnings(&state, &gone).collect();
            let expected = format!(
                "Service \"s\": /tls/clientCertificate: certificate {named:?} does not exist; requests to the service get a 500 \
                 response until it does"
            );
            assert_eq!(
                warnings,
                if has_warning { vec![expected] } else { vec![] },
                "{named}, {written:?}, {is_deleted}"
            );
            assert!(!references.settle((!is_deleted).then_some(&state)));
            assert_eq!(
                references.warnings(&state, &gone).count(),
                usize::from(has_warning),
                "{named}, {written:?}, {is_deleted}"
            );
        }
    }
}
