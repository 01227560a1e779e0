//! Finds the guards whose paths look like patterns, and the registries that publish every service.

use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::{Filter, PathMatchType, path_warning, route_template_of};
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_table::CompiledRule;
use serde_json::Value;

use super::generated::LiteralPath;
use super::policies::command;
use crate::site::Site;
use crate::{Finding, codes};

/// Returns the policies that a rule or its route attaches.
pub(super) fn own_policies(rule: &CompiledRule) -> impl Iterator<Item = &Name> {
    rule.rule.filters.iter().filter_map(|filter| match filter {
        Filter::Policy(policy) if policy.enabled => Some(&policy.name),
        _ => None,
    })
}

fn is_plain(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "/-_.".contains(letter)
}

/// Returns false if a rule certainly has no guard on a path that looks like a pattern.
pub(super) fn may_be_literal(rule: &CompiledRule) -> bool {
    let mut paths = rule.rule.matches.iter().map(|one| &one.path.value);
    own_policies(rule).next().is_some()
        && paths.any(|path| !path.starts_with('/') || !path.chars().all(is_plain))
}

/// Returns the guarded matches of a route that miss the paths which they seem to name.
pub(super) fn literal_guards(site: &Site<'_>, key: &ResourceKey) -> Option<Vec<Finding>> {
    let rules = site.table.rules_of(key)?;
    rules.iter().find(|rule| may_be_literal(rule))?;
    // The table has normalised paths, in which some characters of patterns are escaped.
    let spec: Value = serde_json::from_slice(&site.state.get(key)?.spec).ok()?;
    let is_guard = |name: &&Name| {
        site.table
            .policy_spec(name)
            .is_some_and(|spec| spec.enabled && spec.has_guard() && !spec.hides_nothing())
    };
    let source = ManagedBy::of(&site.state.get(key)?.spec);
    let mut found = Vec::new();
    for rule in rules {
        let Some(policy) = own_policies(rule).find(is_guard) else {
            continue;
        };
        let matches = spec["rules"][rule.rule_index as usize]["matches"].as_array();
        for (index, one) in matches.into_iter().flatten().enumerate() {
            let path = one["path"]["value"].as_str().unwrap_or_default();
            let match_type = match one["path"]["type"].as_str() {
                Some("Exact") => PathMatchType::Exact,
                Some("PathTemplate") => PathMatchType::PathTemplate,
                Some("RegularExpression") => PathMatchType::RegularExpression,
                _ => PathMatchType::PathPrefix,
            };
            let problem = lacks_slash(rule, path).or_else(|| path_warning(match_type, path));
            let Some(problem) = problem else {
                continue;
            };
            let request = command(rule.hostnames().next(), &meant_by(path));
            if let Some(source) = &source {
                let literal = LiteralPath {
                    route: key,
                    policy,
                    match_type,
                    path,
                    request,
                };
                // One path of a source can become several rules.
                found.extend(literal.finding(source).filter(|new| !found.contains(new)));
                continue;
            }
            let pointer = format!("/rules/{}/matches/{index}/path/value", rule.rule_index);
            let policy = (Kind::Policy, policy);
            found.push(codes::guard_on_literal(
                key, pointer, request, policy, problem,
            ));
        }
    }
    Some(found)
}

/// Describes the mistake if `text` is an expression of the rule that can match no path.
fn lacks_slash(rule: &CompiledRule, text: &str) -> Option<String> {
    let mut patterns = rule.rule.matches.iter().flat_map(|one| &one.path.pattern);
    let pattern = patterns.find(|pattern| pattern.text() == text)?;
    (*pattern.literal().first()? != b'/').then(|| {
        format!("{text:?} matches nothing; an expression must match the whole path, so start it with `/`")
    })
}

/// Returns a path that a text would match if it were the pattern that it looks like.
fn meant_by(text: &str) -> String {
    let text = format!("/{}", text.trim_start_matches(['^', '/']));
    match text.split_once(|letter| !is_plain(letter)) {
        Some((start, _)) => format!("{}x", start.trim_end_matches('.')),
        None => format!("{}/x", text.trim_end_matches('/')),
    }
}

/// Returns a finding if a registry's `routes` selects no services, so that all of them get a route.
pub(super) fn every_service(site: &Site<'_>, key: &ResourceKey) -> Option<Finding> {
    let stored = &site.state.get(key)?.spec;
    let routes = route_template_of(stored).filter(|routes| !routes.is_opt_in())?;
    // The compiled default equals an explicit `*`.
    let spec: Value = serde_json::from_slice(stored).ok()?;
    let include = spec["routes"]["include"].as_array();
    include.is_none_or(Vec::is_empty).then_some(())?;
    let host = routes.hostnames.first().map(String::as_str);
    Some(codes::every_service(
        key,
        command(host, &routes.path).replace("{service}", "postgres"),
        spec["type"].as_str()?.to_owned(),
    ))
}
