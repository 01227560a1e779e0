//! Refuses a transaction after which the fallbacks of services would form a cycle, or could not serve requests.
//!
//! Concurrent writes and staged uploads can still form one, so the proxy limits the length too.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_admission::at;
use raftgate_model::schema::walk::references_in;
use raftgate_model::{CommandBody, Kind, Name, Operation, ResourceKey, State};
use raftgate_table::FALLBACK_CHAIN_MAX;
use serde_json::Value;

use crate::protocol::problem::Problem;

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
        Operation::Put { key, spec } if key.kind == Kind::Service => Some((&key.name, Some(spec))),
        Operation::Delete { key } if key.kind == Kind::Service => Some((&key.name, None)),
        _ => None,
    });
    let written: BTreeMap<&Name, _> = written.collect();
    let spec_of = |name: &Name| {
        written.get(name).copied().unwrap_or_else(|| {
            Some(
                &state
                    .get(&ResourceKey::new(Kind::Service, name.clone()))?
                    .spec,
            )
        })
    };
    let next = |name: &Name| fallback_in(spec_of(name)?);
    for first in written.keys() {
        let chain = std::iter::successors(Some((*first).clone()), next)
            .take(FALLBACK_CHAIN_MAX + 1)
            .collect_vec();
        let Some(second) = chain.get(1) else { continue };
        let [own, other] = [first, second].map(|name| {
            spec_of(name)
                .and_then(|spec| serde_json::from_slice::<Value>(spec).ok())
                .unwrap_or_default()
        });
        let has_files = own["files"].is_object();
        let message = if !chain.iter().all_unique() {
            format!(
                "the fallbacks of {} form a cycle; remove one",
                chain.iter().unique().join(", ")
            )
        } else if chain.len() > FALLBACK_CHAIN_MAX {
            format!(
                "the chain {} has more than {FALLBACK_CHAIN_MAX} services; shorten it",
                chain.iter().join(", ")
            )
        } else if !has_files && other["protocol"] == "tcp" {
            format!(
                "service {second} has `protocol` tcp, so it cannot get the requests of {first}; \
                 name another one"
            )
        } else if own["grpcWeb"] == true && other.is_object() && other["grpcWeb"] != true {
            format!("service {second} needs `grpcWeb` too, because it gets the calls of {first}")
        } else {
            continue;
        };
        return Err(Problem::invalid(vec![at(
            if has_files {
                "/files/fallback"
            } else {
                "/fallback"
            },
            message,
        )]));
    }
    Ok(())
}
