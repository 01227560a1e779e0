//! Maps matches to pages. A page is what a backend gets: its endpoints or its directory, and the path.

use itertools::Itertools as _;
use raftgate_model::Name;
use raftgate_model::spec::{Filter, PathMatch, PathModifier, UrlRewrite};

use super::changes::Area;
use super::language::prefix;
use raftgate_table::rewrite::url_rewrite;
use raftgate_table::{CompiledRule, Service, Snapshot};

pub(super) fn path_rewrites(rule: &CompiledRule) -> impl Iterator<Item = &PathModifier> {
    rewrites(rule).filter_map(|rewrite| rewrite.path.as_ref())
}

pub(super) fn rewrites(rule: &CompiledRule) -> impl Iterator<Item = &UrlRewrite> {
    let rule = &rule.rule;
    let lists = rule
        .backend_refs
        .iter()
        .map(|backend| &backend.filters)
        .chain([&rule.filters]);
    lists.filter_map(|filters| url_rewrite(filters))
}

/// Returns texts of which two services share one if they have the same backend.
pub(super) fn identities(service: &Service) -> Vec<String> {
    let name = &service.id.name;
    if let Some(files) = &service.spec.files {
        return vec![format!("files {}", files.root)];
    }
    let discovered = service.spec.discovery.iter().map(|discovery| {
        format!(
            "{} {} {:?}",
            discovery.source,
            discovery.service_name(name),
            discovery.port
        )
    });
    let addresses = service
        .endpoints()
        .iter()
        .map(|endpoint| endpoint.address.clone());
    addresses
        .chain(discovered)
        .chain([format!("service {name}")])
        .collect()
}

/// Returns the page for the path that a service gets. That of a file starts at its root.
pub(super) fn page_of(table: &Snapshot, service: &Name, path: &str) -> String {
    let files = table
        .service(service)
        .and_then(|service| service.spec.files.as_ref());
    match files.map(|files| files.path.trim_matches('/')) {
        None | Some("") => path.to_owned(),
        Some(directory) => format!("/{directory}{path}"),
    }
}

pub(super) fn mirrors(rule: &CompiledRule) -> impl Iterator<Item = &Name> {
    let of_backends = rule
        .rule
        .backend_refs
        .iter()
        .flat_map(|backend| &backend.filters);
    rule.rule
        .filters
        .iter()
        .chain(of_backends)
        .filter_map(|filter| match filter {
            Filter::RequestMirror(mirror) => Some(&mirror.service),
            _ => None,
        })
}

/// Returns the rule's backends, their fallbacks, and its mirrors.
pub(super) fn services_of<'t>(
    table: &'t Snapshot,
    rule: &'t CompiledRule,
) -> impl Iterator<Item = &'t Service> {
    let firsts = rule
        .rule
        .backend_refs
        .iter()
        .filter_map(|backend| table.service(&backend.name));
    firsts
        .flat_map(|first| table.with_fallbacks(first))
        .chain(mirrors(rule).filter_map(|name| Some(&**table.service(name)?)))
}

pub(super) fn replaced_prefixes<'t>(
    table: &'t Snapshot,
    rule: &'t CompiledRule,
) -> impl Iterator<Item = &'t [String; 2]> {
    services_of(table, rule)
        .filter_map(|service| service.spec.fallback_with_prefix()?.prefixes.as_ref())
}

/// Returns the policies that a rule and its service apply on every listener.
pub(super) fn named_policies(
    table: &Snapshot,
    rule: &CompiledRule,
    service: &Service,
) -> Vec<Name> {
    let backend = Some(service).filter(|_| !mirrors(rule).contains(&service.id.name));
    let chain = table.policy_chain(rule, "", backend).into_iter();
    chain
        .filter(|attached| table.can_refuse(attached))
        .map(|attached| attached.name)
        .collect()
}

/// Returns the prefix that includes all pages in `directory` for a path or a template.
fn literal(directory: &str, text: &str) -> PathMatch {
    let end = text
        .find('{')
        .map_or(text.len(), |end| text[..end].rfind('/').unwrap_or(0));
    prefix([directory, &text[..end]].concat().trim_end_matches('/'))
}

/// Returns patterns that include the pages in `directory` to which an area leads without a fallback.
pub(super) fn own_pages(area: &Area<'_>, directory: &str) -> Vec<PathMatch> {
    let own = if directory.is_empty() {
        area.path().clone()
    } else {
        literal(directory, area.start)
    };
    rewritten_pages(area.rule, directory).chain([own]).collect()
}

/// Returns a pattern for the pages in `directory` to which each rewrite of a rule leads.
pub(super) fn rewritten_pages(
    rule: &CompiledRule,
    directory: &str,
) -> impl Iterator<Item = PathMatch> {
    path_rewrites(rule).map(move |modifier| match modifier {
        PathModifier::ReplaceFullPath(text) | PathModifier::ReplacePrefixMatch(text) => {
            literal(directory, text)
        }
    })
}

/// Returns patterns that include all pages of `service` to which an area leads.
pub(super) fn pages_of(table: &Snapshot, area: &Area<'_>, service: &Name) -> Vec<PathMatch> {
    let directory = page_of(table, service, "");
    let of_fallbacks = replaced_prefixes(table, area.rule).map(|[_, new]| literal(&directory, new));
    of_fallbacks.chain(own_pages(area, &directory)).collect()
}
