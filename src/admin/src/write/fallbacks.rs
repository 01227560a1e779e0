//! Refuses a transaction after which the fallbacks of services would form a cycle.
//!
//! Concurrent writes and staged uploads can still form one, so the proxy limits the length too.

use std::collections::BTreeMap;

use super::content::at;
use crate::model::schema::walk::references_in;
use crate::model::{CommandBody, Kind, Name, Operation, ResourceKey, State};
use crate::protocol::problem::Problem;
use crate::table::FALLBACK_CHAIN_MAX;

/// Returns the fallback in a service's spec, which is its only reference to a service.
fn fallback_in(spec: &[u8]) -> Option<Name> {
    memchr::memmem::find(spec, b"fallback")?;
    let found = references_in(Kind::Service, spec).find(|it| it.target.kind == Kind::Service);
    found.map(|it| it.target.name)
}

pub(super) fn check(state: &State, body: &CommandBody) -> Result<(), Problem> {
    let operations = match body {
        CommandBody::Transaction(transaction) => &transaction.operations,
        _ => return Ok(()),
    };
    let written = operations.iter().filter_map(|operation| match operation {
        Operation::Put { key, spec } if key.kind == Kind::Service => {
            Some((&key.name, fallback_in(spec)))
        }
        Operation::Delete { key } if key.kind == Kind::Service => Some((&key.name, None)),
        _ => None,
    });
    let written: BTreeMap<&Name, Option<Name>> = written.collect();
    let next = |name: &Name| match written.get(name) {
        Some(fallback) => fallback.clone(),
        None => fallback_in(
            &state
                .get(&ResourceKey::new(Kind::Service, name.clone()))?
                .spec,
        ),
    };
    for first in written.keys() {
        let mut chain = std::iter::successors(Some((*first).clone()), next);
        if chain.nth(FALLBACK_CHAIN_MAX).is_some() {
            let message = format!(
                "the fallbacks of service {first} form a cycle, or have more than \
                 {FALLBACK_CHAIN_MAX} services; end them with a file or a service that has no fallback"
            );
            let has_files = operations
                .iter()
                .filter(|operation| operation.key().name == **first)
                .filter_map(Operation::spec)
                .any(|spec| memchr::memmem::find(spec, b"\"files\":").is_some());
            return Err(Problem::invalid(vec![at(
                if has_files {
                    "/files/fallback"
                } else {
                    "/fallback"
                },
                message,
            )]));
        }
    }
    Ok(())
}
