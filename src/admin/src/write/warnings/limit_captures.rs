//! Warns if a rule's rate limit is keyed by a path parameter that the rule does not capture.

use std::collections::BTreeMap;

use crate::model::spec::{Filter, LimitKey, PathMatch, PathMatchType, PolicySpec, RouteSpec, Rule};
use crate::model::template::Template;
use crate::model::{Name, ResourceKey};
use crate::table::Snapshot;

/// The maximum number of paths checked per write.
const PATHS_MAX: usize = 10_000;

/// The paths in a write and the path parameters that its rate limits use as keys.
#[derive(Debug, Default)]
pub(crate) struct LimitCaptures {
    /// Each path with its route and a policy that applies to it.
    paths: Vec<(ResourceKey, PathMatch, Name)>,
    /// The parameters that each written policy uses as rate-limit keys.
    counted: BTreeMap<Name, Vec<Box<str>>>,
}

impl LimitCaptures {
    pub(crate) fn add_route(&mut self, key: &ResourceKey, route: &RouteSpec) {
        for rule in route.rules.iter() {
            for policy in policies_of(route, rule) {
                self.paths.extend(
                    rule.matches
                        .iter()
                        .map(|found| (key.clone(), found.path.clone(), policy.clone())),
                );
            }
        }
    }

    pub(crate) fn add_policy(&mut self, name: &Name, spec: &PolicySpec) {
        self.counted.insert(name.clone(), counted_by(spec));
    }

    pub(crate) fn append(&mut self, other: LimitCaptures) {
        self.paths.extend(other.paths);
        self.paths.truncate(PATHS_MAX);
        self.counted.extend(other.counted);
    }

    /// Returns the warnings. Policies that are not part of the write are looked up in `table`.
    pub(crate) fn warnings(&self, table: &Snapshot) -> impl Iterator<Item = String> {
        self.paths.iter().filter_map(move |(route, path, policy)| {
            let counted = self
                .counted
                .get(policy)
                .cloned()
                .or_else(|| Some(counted_by(&table.policy(policy)?.spec)))?;
            let missing = counted.into_iter().find(|name| !captures(path, name))?;
            Some(format!(
                "{route}: policy \"{policy}\" counts by capture:{missing}, but the path {:?} is \
                 not a PathTemplate with {{{missing}}}, so requests for that path are counted \
                 by address",
                path.value
            ))
        })
    }
}

/// Returns the policies that the route or the rule attaches, unless the rule switches them off.
pub(crate) fn policies_of<'r>(
    route: &'r RouteSpec,
    rule: &'r Rule,
) -> impl Iterator<Item = &'r Name> {
    let named = move |enabled: bool| {
        rule.filters.iter().filter_map(move |filter| match filter {
            Filter::Policy(reference) if reference.enabled == enabled => Some(&reference.name),
            _ => None,
        })
    };
    let attached = route.policies.iter().chain(named(true));
    attached.filter(move |name| named(false).all(|off| off != *name))
}

fn counted_by(spec: &PolicySpec) -> Vec<Box<str>> {
    let keys = spec.rate_limit.iter().flat_map(|limit| &limit.by);
    keys.filter_map(|key| {
        if let LimitKey::Capture(name) = key {
            Some(name.clone())
        } else {
            None
        }
    })
    .collect()
}

fn captures(path: &PathMatch, name: &str) -> bool {
    path.match_type == PathMatchType::PathTemplate
        && Template::parse(&path.value)
            .is_ok_and(|template| template.parameters().any(|parameter| parameter == name))
}
