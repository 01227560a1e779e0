//! Verifies the live table incrementally by recompiling each resource and comparing the results.

use raftgate_model::{Kind, Resource, ResourceKey, State};

use super::certificate::Certificate;
use super::compile::{Compiled, compile};
use super::endpoints::with_endpoints;
use super::index::rule::CompiledRoute;
use super::snapshot::Snapshot;

impl Snapshot {
    /// Verifies the next `count` resources of `state`, which must be the state that this snapshot
    /// was built from.
    ///
    /// Each resource is recompiled and compared with the snapshot's copy, and each route match is
    /// looked up in the index. After the last resource, the totals are also compared. Returns the
    /// key to resume after, or `None` if the check is complete.
    ///
    /// # Errors
    ///
    /// Returns a description of the first difference.
    pub fn check(
        &self,
        state: &State,
        after: Option<&ResourceKey>,
        count: usize,
    ) -> Result<Option<ResourceKey>, String> {
        let mut resources = state.resources_from(after);
        let mut last = None;
        for resource in resources.by_ref().take(count) {
            self.check_resource(resource, state)
                .map_err(|difference| format!("{}: {difference}", resource.key))?;
            last = Some(&resource.key);
        }
        if resources.next().is_some() {
            return Ok(last.cloned());
        }
        match self.resource_count() {
            found if found == state.len() => Ok(None),
            found => Err(format!(
                "the table has {found} resources, but the state has {}",
                state.len()
            )),
        }
    }

    fn check_resource(&self, resource: &Resource, state: &State) -> Result<(), &'static str> {
        if resource.key.kind == Kind::Certificate
            && let Some(present) = self.certificates.get(&resource.key.name)
        {
            return self.check_certificate(resource, present);
        }
        let (compiled, reason) = compile(resource, &self.keyring);
        if self.reason_not_compiled(&resource.key) != reason.as_deref() {
            return Err("the recorded compilation error differs from the actual one");
        }
        match compiled {
            Compiled::Nothing | Compiled::Discovery => Ok(()),
            Compiled::Detached(route) if self.detached.routes.get(&route.key) == Some(&route) => {
                Ok(())
            }
            Compiled::Detached(_) => {
                Err("the detached route is missing or differs from its resource")
            }
            Compiled::Policy(policy) => match self.policy(&policy.name) {
                Some(present) if *present == policy => Ok(()),
                _ => Err("the policy is missing or differs from its resource"),
            },

            Compiled::Consumer(consumer, ..) => match self.consumers().get(&consumer.name) {
                Some(present) if *present == consumer => Ok(()),
                _ => Err("the consumer is missing or differs from its resource"),
            },
            Compiled::Certificate(Some(_), _) => Err("the certificate is missing"),
            Compiled::Certificate(None, request) => {
                let is_same = self.acme.requests.get(&resource.key.name) == request.as_ref();
                is_same
                    .then_some(())
                    .ok_or("the request differs from its resource")
            }
            Compiled::AcmeIssuer(issuer) => match self.acme_issuer(&issuer.name) {
                Some(present) if *present == issuer => Ok(()),
                _ => Err("the issuer is missing or differs from its resource"),
            },
            Compiled::Service(service) => match self.service(&resource.key.name) {
                Some(present) if *present == with_endpoints(&service, state).0 => Ok(()),
                Some(_) => Err("the service differs from its resource"),
                None => Err("the service is missing"),
            },
            Compiled::Listener(name, listener) => match self.listeners.get(&name) {
                Some(present) if *present == listener => Ok(()),
                _ => Err("the listener is missing or differs from its resource"),
            },
            Compiled::Stream(route) => match self.streams.all.get(&resource.key) {
                Some(present) if *present == route => Ok(()),
                _ => Err("the route is missing or differs from its resource"),
            },
            Compiled::Route(route) => match self.routes.get(&resource.key) {
                Some(present) if *present == route => self.check_index(&route),
                Some(_) => Err("the route differs from its resource"),
                None => Err("the route is missing"),
            },
        }
    }

    /// Compares only the certificate's source document. Decrypting and parsing the key again would
    /// take a millisecond, and the check must stay cheap.
    fn check_certificate(
        &self,
        resource: &Resource,
        present: &Certificate,
    ) -> Result<(), &'static str> {
        let source = (present.created_revision, present.revision, &present.spec);
        if source != (resource.created_revision, resource.revision, &resource.spec) {
            return Err("the certificate differs from its resource");
        }
        if self.reason_not_compiled(&resource.key).is_some() {
            return Err("the certificate is in use but has a recorded compilation error");
        }
        if !self.certificates.is_indexed(present) {
            return Err("one of the certificate's hosts is not in the index");
        }
        Ok(())
    }

    fn check_index(&self, route: &CompiledRoute) -> Result<(), &'static str> {
        if !self.conflicts.is_settled(route) {
            return Err("the route's recorded conflict state is wrong");
        }
        let mut found = route.candidates().map(|candidate| {
            let present = self.index.find(&candidate);
            present.is_some_and(|present| present.rule == candidate.rule)
        });
        match found.all(|found| found) {
            true => Ok(()),
            false => Err("one of the route's matches is not in the index"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::documents::{apply, put};
    use raftgate_model::Name;
    use raftgate_model::Operation;
    use serde_json::{Value, json};

    fn key(name: &str) -> ResourceKey {
        ResourceKey::new(Kind::Route, Name::new(name).unwrap())
    }

    fn route(path: &str) -> Value {
        json!({"hostnames": ["a.com"],
            "rules": [{"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "s"}]}]})
    }

    fn state() -> State {
        let mut state = State::default();
        let template = json!({"rules": [{"matches": [{"path": {"type": "PathTemplate", "value": "/x/{id}"}}]}]});
        let expression = json!({"rules": [{"matches": [{"path": {"type": "RegularExpression", "value": "/x/.*"}}]}]});
        let grpc = json!({"hostnames": ["a.com"], "rules": [{"backendRefs": [{"name": "s"}]}]});
        let same = |index: usize| {
            route("/same")
                .to_string()
                .replace("\"a.com\"", &format!("\"a.com\",\"b{index}.com\""))
        };
        apply(
            &mut state,
            vec![
                put(Kind::Route, "template", &template),
                put(Kind::Route, "expression", &expression),
            ],
        );
        apply(
            &mut state,
            vec![put(Kind::Service, "s", &json!({"endpoints": []}))],
        );
        apply(
            &mut state,
            vec![put(Kind::Route, "bad", &json!({"rules": 1}))],
        );
        for index in 0..40 {
            let document: Value = serde_json::from_str(&same(index)).unwrap();
            apply(
                &mut state,
                vec![put(Kind::Route, &format!("r{index}"), &document)],
            );
        }
        // This route is inactive, because older HTTP routes have the same hostname.
        apply(&mut state, vec![put(Kind::GrpcRoute, "grpc", &grpc)]);
        state
    }

    fn check_all(snapshot: &Snapshot, state: &State, count: usize) -> Result<usize, String> {
        let mut after = None;
        let mut batches = 1;
        while let Some(next) = snapshot.check(state, after.as_ref(), count)? {
            after = Some(next);
            batches += 1;
        }
        Ok(batches)
    }

    #[test]
    fn a_correct_table_passes_with_any_batch_size() {
        let state = state();
        let snapshot = Snapshot::build(&state);
        assert_eq!(check_all(&snapshot, &state, 1000), Ok(1));
        assert_eq!(
            check_all(&snapshot, &state, 10),
            Ok(state.len().div_ceil(10))
        );
        assert_eq!(check_all(&Snapshot::empty(), &State::default(), 10), Ok(1));
    }

    #[test]
    fn every_kind_of_difference_is_detected() {
        let state = state();
        let damaged = |damage: &dyn Fn(&mut Snapshot)| {
            let mut snapshot = Snapshot::build(&state);
            damage(&mut snapshot);
            check_all(&snapshot, &state, 7).expect_err("the damage was not found")
        };
        // Corrupt the index directly: a large bucket, a template, and a regular expression.
        for name in ["r7", "template", "expression"] {
            let error = damaged(&|snapshot| {
                let route = snapshot.routes.get(&key(name)).cloned().unwrap();
                route
                    .candidates()
                    .take(1)
                    .for_each(|candidate| snapshot.index.remove(&candidate));
            });
            assert!(
                error.contains(name) && error.contains("not in the index"),
                "{error}"
            );
        }
        assert!(damaged(&|snapshot| snapshot.remove(&key("r3"))).contains("is missing"));
        let service = ResourceKey::new(Kind::Service, Name::new("s").unwrap());
        assert!(damaged(&|snapshot| snapshot.remove(&service)).contains("service is missing"));
        let mut later = state.clone();
        apply(&mut later, vec![put(Kind::Route, "r3", &route("/other"))]);
        assert!(
            check_all(&Snapshot::build(&later), &state, 7)
                .unwrap_err()
                .contains("differs from its resource")
        );
        let mut fewer = state.clone();
        apply(&mut fewer, vec![Operation::Delete { key: key("r3") }]);
        assert!(
            check_all(&Snapshot::build(&state), &fewer, 7)
                .unwrap_err()
                .contains("has 45 resources, but the state has 44")
        );
    }
}
