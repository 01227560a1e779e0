//! An index of the request headers in which templates tell a service who the caller is.
//!
//! The service cannot see which rule a request matched, so no rule may pass on a client's value.

use std::collections::HashMap;

use http::HeaderName;
use imbl::OrdMap;
use raftgate_model::Name;
use raftgate_model::client_info::is_consumer_claim;
use raftgate_model::spec::{Filter, HeaderTemplate, TemplatePart, Variable};

use super::index::rule::CompiledRoute;

/// The number of templates for each header of each service.
#[derive(Debug, Clone, Default)]
pub(super) struct IdentityTemplates(OrdMap<Name, HashMap<HeaderName, usize>>);

impl IdentityTemplates {
    pub(super) fn insert(&mut self, route: &CompiledRoute) {
        for (service, header) in pairs(route) {
            let counts = self.0.entry(service.clone()).or_default();
            *counts.entry(header.clone()).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, route: &CompiledRoute) {
        for (service, header) in pairs(route) {
            let Some(counts) = self.0.get_mut(service) else {
                continue;
            };
            if let Some(count @ 2..) = counts.remove(header) {
                counts.insert(header.clone(), count - 1);
            }
            if counts.is_empty() {
                self.0.remove(service);
            }
        }
    }

    pub(super) fn is_clone_of(&self, other: &IdentityTemplates) -> bool {
        self.0.ptr_eq(&other.0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn of(&self, service: &Name) -> impl Iterator<Item = &HeaderName> {
        self.0.get(service).into_iter().flat_map(HashMap::keys)
    }
}

/// Returns each service of a route with each identity header that it receives.
fn pairs(route: &CompiledRoute) -> impl Iterator<Item = (&Name, &HeaderName)> {
    route.rules.iter().flat_map(|compiled| {
        let rule = &compiled.rule;
        rule.backend_refs.iter().flat_map(|backend| {
            let filters = rule.filters.iter().chain(&backend.filters);
            filters
                .flat_map(identity_headers)
                .map(|header| (&backend.name, header))
        })
    })
}

/// Returns the request headers in which a filter names the caller.
pub(super) fn identity_headers(filter: &Filter) -> impl Iterator<Item = &HeaderName> {
    let templates = templates(filter).iter();
    let identifying = templates.filter(|it| it.parts.iter().any(names_caller));
    identifying.map(|template| &template.name)
}

fn templates(filter: &Filter) -> &[HeaderTemplate] {
    match filter {
        Filter::RequestHeaderModifier(modifier) => &modifier.templates,
        _ => &[],
    }
}

fn names_caller(part: &TemplatePart) -> bool {
    match part {
        TemplatePart::Variable(Variable::Consumer | Variable::Claim(_)) => true,
        TemplatePart::Variable(Variable::Header(name)) => is_consumer_claim(name.as_str()),
        _ => false,
    }
}
