//! Warns about references to resources that do not exist or cannot serve them.

use std::collections::{BTreeMap, BTreeSet};

use super::Warnings;
use crate::model::schema::walk::FoundReference;
use crate::model::spec::{Protocol, parse_service};
use crate::model::spelling::suggestion;
use crate::model::{ResourceKey, State};

/// The maximum number of unresolved references that are kept. References beyond this limit produce
/// no warning.
const REFERENCES_MAX: usize = 10_000;

/// The references in a write, and the written resources that may resolve them.
#[derive(Debug, Default)]
pub(crate) struct References {
    /// Each reference, with the resource that contains it.
    found: Vec<(ResourceKey, FoundReference)>,
    /// The written resources that can be referred to, each with its protocol if it is a service.
    written: BTreeMap<ResourceKey, Option<Protocol>>,
    /// Whether references were dropped because there were too many.
    is_truncated: bool,
}

/// The reason why a reference gets a warning.
enum Fault {
    Missing,
    /// The service cannot receive gRPC calls, with this effect.
    NotGrpc(&'static str),
}

impl References {
    /// Records a written resource and the references in it.
    pub(crate) fn add(
        &mut self,
        key: &ResourceKey,
        protocol: Option<Protocol>,
        found: Vec<FoundReference>,
    ) {
        if key.kind.info().if_deleted.is_some() {
            self.written.insert(key.clone(), protocol);
        }
        self.found
            .extend(found.into_iter().map(|found| (key.clone(), found)));
    }

    /// Returns a warning for each reference that neither this write nor `state` resolves. The
    /// resources in `gone` do not count.
    pub(crate) fn warnings(&self, state: &State, gone: &BTreeSet<ResourceKey>) -> Warnings {
        let faulty = self.found.iter().filter_map(|(owner, found)| {
            let present = Some(state).filter(|_| !gone.contains(&found.target));
            Some((owner, found, self.fault(found, present)?))
        });
        let mut warnings = Warnings::default();
        warnings.add_with(faulty, |(owner, found, fault)| {
            let ResourceKey { kind, name } = &found.target;
            let problem = match fault {
                Fault::Missing => {
                    let stored = state.resources_after(*kind, None);
                    let stored = stored.map(|it| &it.key).filter(|key| !gone.contains(key));
                    let written = self.written.keys().filter(|key| key.kind == *kind);
                    let known = written.chain(stored).map(|key| key.name.as_str());
                    let suggestion = suggestion(name.as_str(), known);
                    format!("does not exist; {}{suggestion}", found.declared.if_missing)
                }
                Fault::NotGrpc(effect) => {
                    format!("uses HTTP/1.1, which does not support gRPC: {effect}")
                }
            };
            let noun = kind.as_str().to_lowercase();
            Some(format!(
                "{owner}: {}: {noun} {:?} {problem}",
                found.pointer,
                name.as_str()
            ))
        });
        // If some retained references are unresolved, some of the dropped ones may be too.
        if self.is_truncated && warnings != Warnings::default() {
            warnings.cut();
        }
        warnings
    }

    /// Drops resolved references and those over the limit. `present` is the existing state, or
    /// `None` if that state is being pruned.
    pub(crate) fn settle(&mut self, present: Option<&State>) {
        let mut found = std::mem::take(&mut self.found);
        found.retain(|(_, found)| self.fault(found, present).is_some());
        self.is_truncated |= found.len() > REFERENCES_MAX;
        found.truncate(REFERENCES_MAX);
        self.found = found;
    }

    fn fault(&self, found: &FoundReference, present: Option<&State>) -> Option<Fault> {
        let written = self.written.get(&found.target);
        let stored = || present?.get(&found.target);
        if written.is_none() && stored().is_none() {
            return Some(Fault::Missing);
        }
        let effect = found.declared.if_not_grpc?;
        // If this version cannot parse the stored service, any protocol is assumed to work.
        let protocol = match written {
            Some(protocol) => (*protocol)?,
            None => {
                let spec = serde_json::from_slice(&stored()?.spec).ok()?;
                parse_service(&spec).ok()?.spec.protocol
            }
        };
        (!protocol.carries_grpc()).then_some(Fault::NotGrpc(effect))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::*;
    use crate::model::schema::walk::references;
    use crate::model::{Command, CommandBody, Kind, Name, Operation, Timestamp, Transaction};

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
        let service = ResourceKey::new(Kind::Service, Name::new("s").expect("a name"));
        // Columns: the reference, a resource in the same write, whether the stored resource is
        // deleted, and whether a warning is expected.
        let table = [
            ("missing", None, false, true),
            ("missing", Some("missing"), false, false),
            ("present", None, false, false),
            ("present", None, true, true),
            ("present", Some("present"), true, false),
        ];
        for row @ (named, written, is_deleted, has_warning) in table {
            let spec = json!({"tls": {"clientCertificate": named}});
            let mut all = References::default();
            all.add(&service, None, references(Kind::Service, &(&spec).into()));
            if let Some(written) = written {
                all.add(&key(written), None, Vec::new());
            }
            let gone = BTreeSet::from_iter(is_deleted.then(|| key("present")));
            let expected = Vec::from_iter(has_warning.then(|| {
                format!(
                    "Service \"s\": /tls/clientCertificate: certificate {named:?} does not exist; \
                     requests to the service get a 500 response until it does"
                )
            }));
            assert_eq!(all.warnings(&state, &gone).lines(), expected, "{row:?}");
            all.settle((!is_deleted).then_some(&state));
            assert_eq!(all.warnings(&state, &gone).lines(), expected, "{row:?}");
        }
    }
}
