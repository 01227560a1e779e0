//! Certificates, registries, policies and consumers that others name: whether they are there.

use std::collections::BTreeSet;

use crate::model::{Kind, ResourceKey, State};

/// References that are kept for a warning at most. Beyond them nobody is warned.
const REFERENCES_MAX: usize = 10_000;

/// The resources that those of a write name, and those of these kinds that it makes.
#[derive(Debug, Default)]
pub(crate) struct NamedResources {
    /// Where each is named.
    named: Vec<(String, ResourceKey)>,
    written: BTreeSet<ResourceKey>,
}

impl NamedResources {
    /// A resource names `key` at `place`.
    pub(crate) fn name(&mut self, place: String, key: ResourceKey) {
        self.named.push((place, key));
    }

    /// A resource is written.
    pub(crate) fn write(&mut self, key: &ResourceKey) {
        self.written.insert(key.clone());
    }

    /// What their authors should know: a resource stands neither in `state` nor among those that are written, or is `gone`.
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
                    format!("{place}: discovery {name:?} does not exist; the service gets no endpoints from it until it does")
                }
                Kind::Policy => format!("{place}: policy {name:?} does not exist; the requests get a 500 response until it does"),
                Kind::Consumer => format!("{place}: consumer {name:?} does not exist; nobody passes by that name until it does"),
                _ => format!(
                    "{place}: certificate {name:?} does not exist; requests to the service get a 500 response until it does"
                ),
            }
        })
    }

    /// Forgets what gives no warning, and what is too much for one answer; true: there was such. `present` is the State whose resources
    /// stay, if they do.
    pub(crate) fn settle(&mut self, present: Option<&State>) -> bool {
        let is_there = |key: &ResourceKey| {
            self.written.contains(key) || present.is_some_and(|state| state.get(key).is_some())
        };
        self.named.retain(|(_, key)| !is_there(key));
        let is_cut = self.named.len() > REFERENCES_MAX;
        self.named.truncate(REFERENCES_MAX);
        is_cut
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::model::{Command, CommandBody, Name, Operation, Timestamp, Transaction};

    #[test]
    fn what_is_missing_is_told() {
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
        // What is named, what is written with it, whether what is present goes, and whether it is told.
        let table = [
            ("missing", None, false, true),
            ("missing", Some("missing"), false, false),
            ("present", None, false, false),
            ("present", None, true, true),
            ("present", Some("present"), true, false),
        ];
        for (named, written, goes, is_told) in table {
            let mut shown = NamedResources::default();
            shown.name(
                "Service \"s\": /tls/clientCertificate".to_owned(),
                key(named),
            );
            written
                .into_iter()
                .for_each(|written| shown.write(&key(written)));
            let gone = if goes { gone.clone() } else { BTreeSet::new() };
            let warnings: Vec<String> = shown.warnings(&state, &gone).collect();
            let expected = format!(
                "Service \"s\": /tls/clientCertificate: certificate {named:?} does not exist; requests to the service get a 500 \
                 response until it does"
            );
            assert_eq!(
                warnings,
                if is_told { vec![expected] } else { vec![] },
                "{named}, {written:?}, {goes}"
            );
            assert!(!shown.settle((!goes).then_some(&state)));
            assert_eq!(
                shown.warnings(&state, &gone).count(),
                usize::from(is_told),
                "{named}, {written:?}, {goes}"
            );
        }
    }
}
