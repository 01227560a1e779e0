//! Checks the written services and consumers, and the references of all resources.

use std::collections::BTreeMap;

use crate::admission::Content;
use crate::change::{Change, Check};
use crate::codes;
use crate::findings::Findings;
use crate::model::spec::{Dns, Registry, parse_discovery};
use crate::model::{Kind, Name, ResourceKey};
use crate::table::Credential;
use crate::written::Document;

pub(crate) const CHECKS: &[Check] = &[credentials, ports, references];

fn credentials(change: &Change, found: &mut Findings) -> Option<()> {
    for Document { key, content, .. } in &change.written.documents {
        let Content::Consumer(credentials) = content else {
            continue;
        };
        found.add(credentials.iter().filter_map(|credential| {
            let owner = change
                .live
                .consumers()
                .find(credential)
                .filter(|owner| owner.name != key.name)?;
            let noun = match credential {
                Credential::ApiKey(_) => "API key",
                Credential::Username(_) => "username",
                Credential::Certificate(_) => "certificate",
                Credential::Token(_) => "token subject",
            };
            Some(codes::shared_credential(key, (key.kind, &owner.name), noun))
        }));
    }
    Some(())
}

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
    } in &change.written.documents
    {
        if let Content::Service(spec, _) = content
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
