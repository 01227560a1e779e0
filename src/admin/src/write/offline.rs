//! Validates resources without a cluster, for `raftgate check`.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftgate_admission::{Sealer, at, check_placeholders, document, under};
use raftgate_api::AllAdvice;
use raftgate_checks::{self as checks, Change, Effect, Findings, Place, Written};
use raftgate_identity::secrets::Keyring;
use raftgate_model::limits::{DOCUMENT_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use raftgate_model::schema::respell::respelled;
use raftgate_model::schema::walk::secrets;
use raftgate_model::spec::FieldError;
use raftgate_model::{Kind, Operation, ResourceKey, State};
use raftgate_table::Snapshot;
use serde_json::Value;

use super::Gate;
use crate::protocol::fields::Fields;
use crate::protocol::render::now;

/// The number of errors at which validation stops.
const ERRORS_MAX: usize = 100;

/// Validates resources of the form `{kind, name, spec}` and returns their warnings. References are
/// not checked, because their targets may exist in the cluster.
///
/// # Errors
///
/// Returns the errors that a node would report, with paths of the form `/items/N/...`.
pub fn check_resources(
    resources: &mut dyn Iterator<Item = Value>,
) -> Result<Vec<String>, Vec<FieldError>> {
    let check = Check::of(resources, TRANSACTION_OPERATIONS_MAX)?;
    let mut effect = Effect {
        is_partial: super::content::check_limits(&check.operations).is_err(),
        operations: check.operations,
        ..Effect::default()
    };
    effect
        .operations
        .retain(|operation| !effect.is_partial || !Written::is_numerous(operation.key().kind));
    let found = examine(check.written, effect);
    let openings = Gate::openings(&found, |finding| finding.render(&|_, _| true));
    if !openings.is_empty() {
        return Err(openings);
    }
    Ok(found.failures().map(|finding| finding.text()).collect())
}

pub(crate) fn examine(written: Written, effect: Effect) -> Findings {
    let place = Place {
        now: now(),
        ..Place::default()
    };
    checks::examine(&Change::new(
        Arc::new(Snapshot::empty()),
        State::default(),
        written,
        effect,
        place,
    ))
}

/// Returns the advice about resources, as if a cluster had no others.
///
/// # Errors
///
/// Returns the errors of [`check_resources`].
pub fn lint_resources(
    resources: &mut dyn Iterator<Item = Value>,
) -> Result<AllAdvice, Vec<FieldError>> {
    let check = Check::of(resources, usize::MAX)?;
    let all = checks::advice::of_files([check.operations, check.unchecked].concat());
    Ok(AllAdvice::of(
        all.iter()
            .map(|finding| finding.render(&|_, _| true))
            .collect(),
    ))
}

struct Check {
    sealer: Sealer,
    written: Written,
    seen: BTreeSet<ResourceKey>,
    /// The resources. Of the numerous kinds, there is at most one more than the limit.
    operations: Vec<Operation>,
    operations_max: usize,
    /// The resources that only a node can validate.
    unchecked: Vec<Operation>,
}

impl Check {
    fn of(
        resources: &mut dyn Iterator<Item = Value>,
        operations_max: usize,
    ) -> Result<Check, Vec<FieldError>> {
        let sealer = Sealer::new(Arc::new(Keyring::for_dry_runs()), State::default());
        let mut check = Check {
            sealer,
            operations_max,
            written: Written::default(),
            seen: BTreeSet::new(),
            operations: Vec::new(),
            unchecked: Vec::new(),
        };
        let errors = resources
            .enumerate()
            .filter_map(|(index, resource)| check.add(&resource, index).err());
        let errors: Vec<FieldError> = errors.flatten().take(ERRORS_MAX).collect();
        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(check)
    }

    fn add(&mut self, resource: &Value, index: usize) -> Result<(), Vec<FieldError>> {
        let fields = Fields::read(
            resource,
            &format!("/items/{index}"),
            &["kind", "name", "spec"],
        )?;
        let key = fields.key()?;
        let spec = &resource["spec"];
        let pointer = fields.path("spec");
        if !self.seen.insert(key.clone()) {
            return Err(vec![at(fields.path("name"), format!("duplicate {key}"))]);
        }
        if keeps_stored_secrets(key.kind, spec) {
            self.unchecked.push(Operation::Put {
                key: key.clone(),
                spec: spec.to_string().into(),
            });
            return check_placeholders(key.kind, spec).map_err(|errors| under(&pointer, errors));
        }
        let document = document(&self.sealer, &key, spec, &pointer)?;
        let spec = self.written.add(&key, document, &pointer);
        let bytes = spec.len();
        if self.operations.len() <= self.operations_max || !Written::is_numerous(key.kind) {
            self.operations.push(Operation::Put { key, spec });
        }
        if bytes > DOCUMENT_BYTES_MAX {
            return Err(vec![at(
                pointer,
                format!("is {bytes} bytes, but the limit is {DOCUMENT_BYTES_MAX}"),
            )]);
        }
        Ok(())
    }
}

/// Returns true if `spec` is well-formed and refers to stored secrets by digest, as in the output
/// of `get`. Only a node can validate such a spec.
fn keeps_stored_secrets(kind: Kind, spec: &Value) -> bool {
    let is_kept = |pointer: &str| spec.pointer(&format!("{pointer}/secretDigest")).is_some();
    if !secrets(kind, spec)
        .iter()
        .any(|secret| is_kept(&secret.pointer))
    {
        return false;
    }
    let respelled = respelled(kind.info().spec(), spec);
    (kind.info().validate)(respelled.as_ref().unwrap_or(spec)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(documents: &[&str]) -> String {
        let mut resources = documents
            .iter()
            .map(|text| serde_norway::from_str(text).unwrap());
        format!("{:?}", check_resources(&mut resources))
    }

    #[test]
    fn a_rule_without_a_backend_needs_a_policy_that_responds() {
        let down = "{kind: Policy, name: down, spec: {respond: {}}}";
        let keys = "{kind: Policy, name: keys, spec: {authentication: {apiKey: {}}}}";
        let off = "[{filters: [{type: Policy, policy: {name: down, enabled: false}}]}]";
        for (policies, rules, has_warning) in [
            ("[keys, down]", "[{}]", false),
            ("[elsewhere]", "[{}]", false),
            ("[keys]", "[{backendRefs: web}]", false),
            ("[keys]", "[{}]", true),
            ("[down]", off, true),
        ] {
            let route =
                format!("{{kind: Route, name: r, spec: {{policies: {policies}, rules: {rules}}}}}");
            let result = check(&[&route, down, keys]);
            assert_eq!(result != "Ok([])", has_warning, "{route}: {result}");
            assert_eq!(
                result.contains("none of its policies"),
                has_warning,
                "{result}"
            );
        }
    }

    #[test]
    fn secrets_among_inline_keys_are_reported() {
        for (key, start, part) in [
            ("{kty: oct, k: c2VjcmV0}", "Err", "secretEncoding: Base64"),
            (
                "{kty: OKP}, {kty: oct, k: c2VjcmV0}",
                "Ok",
                "is a shared secret",
            ),
            ("{kty: OKP, d: c2VjcmV0}", "Ok", "is a private key"),
        ] {
            let jwt = format!("[{{issuer: a, audiences: [a], keys: {{keys: [{key}]}}}}]");
            let result = check(&[&format!(
                "{{kind: Policy, name: p, spec: {{authentication: {{jwt: {jwt}}}}}}}"
            )]);
            assert!(
                result.starts_with(start) && result.contains(part),
                "{result}"
            );
            assert!(!result.contains("c2VjcmV0"), "{result}");
        }
    }
}
