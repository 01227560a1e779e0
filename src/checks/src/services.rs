//! Checks the written services, and the references of all resources.

use std::collections::{BTreeMap, BTreeSet};

use raftgate_admission::Content;
use raftgate_model::schema::walk::references_in;
use raftgate_model::spec::{Dns, Registry, parse_discovery};
use raftgate_model::usage::Totals;
use raftgate_model::{Kind, Name, ResourceKey, Stored as _};

use crate::change::{Change, Check};
use crate::codes;
use crate::findings::Findings;
use crate::written::Document;

pub(crate) const CHECKS: &[Check] = &[ports, references, abandoned_usage];

/// Finds the services whose addresses come from DNS without a port. That is no error, because a service and
/// its registry may be written in any order.
fn ports(change: &Change, found: &mut Findings) -> Option<()> {
    let uses_addresses = |name: &Name| {
        let state = if change.is_only_about_requests() {
            &change.state
        } else {
            &change.versions()?[1].state
        };
        let stored = state.get(&ResourceKey::new(Kind::Discovery, name.clone()))?;
        let registry = parse_discovery(&serde_json::from_slice(&stored.spec).ok()?)
            .ok()?
            .spec
            .registry;
        Some(matches!(registry, Registry::Dns(dns) if !dns.is_always_srv))
    };
    let mut registries = BTreeMap::new();
    for Document {
        key,
        pointer,
        content,
        ..
    } in &change.written.documents
    {
        if let Content::Service(spec) = content
            && let Some(discovery) = spec
                .discovery
                .as_ref()
                .filter(|discovery| discovery.port.is_none())
            && let host = discovery.service_name(&key.name)
            && !Dns::is_srv_name(host)
            && *registries
                .entry(&discovery.source)
                .or_insert_with_key(|name| uses_addresses(name) == Some(true))
        {
            found.push(codes::missing_port(key, pointer, host));
        }
    }
    Some(())
}

fn references(change: &Change, found: &mut Findings) -> Option<()> {
    change.place.node.as_ref()?;
    let scope = change.place.scope.as_deref();
    change
        .written
        .references
        .check(&change.state, &change.effect.gone, scope, found);
    Some(())
}

/// Finds the consumers and policies with usage that the write deletes or detaches, as a renaming does.
fn abandoned_usage(change: &Change, found: &mut Findings) -> Option<()> {
    let quotas = Some(change.live.quotas()).filter(|quotas| !quotas.is_empty())?;
    let status = change.state.status();
    let mut left = BTreeSet::new();
    for operation in &change.effect.operations {
        let key = operation.key();
        match operation.spec().zip(change.state.get(key)) {
            Some((new, old)) => {
                let [old, new] = [&old.spec, new].map(|spec| {
                    BTreeSet::from_iter(
                        references_in(key.kind, spec)
                            .map(|reference| reference.target)
                            .filter(|target| target.kind == Kind::Policy),
                    )
                });
                left.extend(
                    old.difference(&new)
                        .filter(|_| !new.is_subset(&old))
                        .cloned(),
                );
            }
            None => left.extend(operation.spec().is_none().then(|| key.clone())),
        }
    }
    for (policy, quota) in quotas.iter().filter(|_| !left.is_empty()) {
        let period = quota.calendar.period(change.place.now).label;
        let is_used = |totals: Totals| totals.within(&period, quota.unit()).0 > 0;
        let used = left.iter().filter(|key| match key.kind {
            Kind::Policy => {
                key.name == *policy && Totals::of_policy(status, policy.as_str()).any(is_used)
            }
            Kind::Consumer => {
                quota.claim.is_none()
                    && Totals::read(status, &format!("{policy}/{}", key.name)).is_some_and(is_used)
            }
            _ => false,
        });
        found.add(used.map(|key| codes::usage_left(key, (Kind::Policy, policy))));
    }
    Some(())
}
