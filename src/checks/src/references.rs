//! Warns about references to resources that do not exist or cannot serve them.

use std::collections::{BTreeMap, BTreeSet};

use raftgate_admission::Content;
use raftgate_model::access::Scope;
use raftgate_model::schema::walk::FoundReference;
use raftgate_model::spec::{Protocol, parse_service};
use raftgate_model::spelling::suggestion;
use raftgate_model::{Kind, ResourceKey, State};

use crate::findings::Findings;
use crate::{Cause, Class, codes};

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
    pub(crate) fn add(&mut self, key: &ResourceKey, content: &Content, found: Vec<FoundReference>) {
        if key.kind.info().if_deleted.is_some() {
            let protocol = if let Content::Service(spec) = content {
                Some(spec.protocol)
            } else {
                None
            };
            self.written.insert(key.clone(), protocol);
        }
        self.found
            .extend(found.into_iter().map(|found| (key.clone(), found)));
    }

    /// Returns the references to resources of a kind, each after the resource that contains it.
    pub(crate) fn targets(&self, kind: Kind) -> impl Iterator<Item = (&ResourceKey, &ResourceKey)> {
        let all = self.found.iter().map(|(user, found)| (user, &found.target));
        all.filter(move |(_, target)| target.kind == kind)
    }

    /// Reports each reference that neither this write nor `state` resolves. Those in `gone` do not count.
    pub(crate) fn check(
        &self,
        state: &State,
        gone: &BTreeSet<ResourceKey>,
        scope: Option<&Scope>,
        findings: &mut Findings,
    ) {
        for (owner, found) in &self.found {
            let FoundReference {
                pointer,
                target,
                declared,
            } = found;
            let Some(fault) = self.fault(found, Some(state).filter(|_| !gone.contains(target)))
            else {
                continue;
            };
            // If some retained references are unresolved, some of the dropped ones may be too.
            findings.is_truncated |= self.is_truncated;
            findings.push_with(Class::Warning, || match fault {
                Fault::Missing => {
                    let stored = state
                        .resources_after(target.kind, None)
                        .map(|stored| &stored.key)
                        .filter(|key| !gone.contains(key));
                    let written = self.written.keys().filter(|key| key.kind == target.kind);
                    let names = written.chain(stored).map(|key| key.name.as_str());
                    let own = names.filter(|name| scope.is_none_or(|scope| scope.owns(name)));
                    let effect =
                        declared.if_missing.to_owned() + &suggestion(target.name.as_str(), own);
                    codes::missing_reference(owner, pointer, target, effect)
                        .caused_by(Cause::Missing(target.clone()))
                }
                Fault::NotGrpc(effect) => {
                    codes::service_without_grpc(owner, pointer, target, effect)
                }
            });
        }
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
    use raftgate_model::schema::walk::references;
    use raftgate_model::{Name, Operation};

    #[test]
    fn warns_about_missing_resources() {
        let key =
            |text: &str| ResourceKey::new(Kind::Certificate, Name::new(text).expect("a name"));
        let mut state = State::default();
        let operations = vec![Operation::Put {
            key: key("present"),
            spec: Bytes::from_static(b"{}"),
        }];
        crate::change::apply(&mut state, operations);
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
            all.add(
                &service,
                &Content::Other,
                references(Kind::Service, &(&spec).into()),
            );
            if let Some(written) = written {
                all.add(&key(written), &Content::Other, Vec::new());
            }
            let gone = BTreeSet::from_iter(is_deleted.then(|| key("present")));
            let expected = Vec::from_iter(has_warning.then(|| {
                format!(
                    "Service \"s\": /tls/clientCertificate: certificate {named:?} does not exist; \
                     requests to the service get a 500 response until it does"
                )
            }));
            for _ in 0..2 {
                let mut found = Findings::default();
                all.check(&state, &gone, None, &mut found);
                assert_eq!(
                    Vec::from_iter(found.list().map(|finding| finding.text())),
                    expected,
                    "{row:?}"
                );
                all.settle((!is_deleted).then_some(&state));
            }
        }
    }
}
