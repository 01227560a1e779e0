//! Merges the paths of a host into nginx's locations.
//!
//! ingress-nginx gives every host a root, sorts all paths by their length and then by their text, and
//! has two ways of comparing them:
//!
//! | the host has | a path is | the winner is |
//! |---|---|---|
//! | no expression | a prefix of whole elements, or exact | an exact path, or else the longest |
//! | `use-regex` or a rewrite | an expression without an end, even if it is `Exact` | the first that matches |

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools as _;

use crate::Ingress;
use crate::matches::{Match, keep_order};
use crate::object::{Path, PathType, ServiceBackend};

/// A path with its Ingress.
pub(crate) type Written<'a> = (&'a Ingress, &'a Path);

/// A match, with the path that it comes from.
pub(crate) struct Location<'a> {
    pub(crate) ingress: &'a Ingress,
    pub(crate) path: &'a Path,
    pub(crate) role: Role<'a>,
    pub(crate) condition: Match,
    /// The reason why the path is not understood. The match then covers it, to keep its guards.
    pub(crate) problem: Option<String>,
}

/// The purpose of a location.
#[derive(Clone, Copy)]
pub(crate) enum Role<'a> {
    /// It serves the path.
    Serves,
    /// It redirects `/app` to the path `/app/`.
    AddsSlash,
    /// It redirects `/` to the `app-root`.
    AppRoot,
    /// It serves more for a guarded path than ingress-nginx does, such as `/admin.php` for `/admin`. The
    /// guards of the Ingress that would get these requests there apply too.
    Extends(Option<&'a Ingress>),
}

impl<'a> Location<'a> {
    fn new(ingress: &'a Ingress, path: &'a Path, role: Role<'a>, condition: Match) -> Self {
        Location {
            ingress,
            path,
            role,
            condition,
            problem: None,
        }
    }

    pub(crate) fn is_of(&self, ingress: &Ingress) -> bool {
        std::ptr::eq(self.ingress, ingress)
    }
}

/// Returns the paths of the rules for `host`, except those of canaries. The Ingresses must be sorted by age.
pub(crate) fn main_paths<'a>(
    host: &str,
    ingresses: &[&'a Ingress],
) -> impl Iterator<Item = Written<'a>> {
    let mains = ingresses.iter().filter(|it| it.options.canary.is_none());
    mains.flat_map(move |ingress| {
        ingress
            .paths
            .get(host)
            .into_iter()
            .flatten()
            .map(|path| (*ingress, path))
    })
}

/// Returns the paths that ingress-nginx serves, in its order. The older of two equal paths wins.
pub(crate) fn written_paths<'a>(host: &str, ingresses: &[&'a Ingress]) -> Vec<Written<'a>> {
    let mut mains = ingresses.iter().filter(|it| it.options.canary.is_none());
    // Requests for unknown hosts get no guards from an Ingress that does not serve them.
    let oldest = mains.find(|it| !host.is_empty() || it.root.backend.is_some());
    let root = oldest.map(|it| (*it, &it.root));
    let all = main_paths(host, ingresses).chain(root);
    let distinct = all.unique_by(|(_, path)| path.key());
    let order =
        |(_, it): &Written<'a>| (Reverse((it.path.len(), &it.path)), it.key() == ("/", true));
    distinct.sorted_by_key(order).collect()
}

/// Returns the paths of the canaries on `host`, each with the backend of the same path in its namespace.
pub(crate) fn canary_paths<'a>(
    host: &str,
    ingresses: &[&'a Ingress],
    written: &[Written<'a>],
) -> Vec<(&'a Ingress, &'a Path, Option<&'a ServiceBackend>)> {
    let mains = BTreeMap::from_iter(written.iter().map(|it| (it.1.key(), it)));
    let mut found = Vec::new();
    for canary in ingresses.iter().filter(|it| it.options.canary.is_some()) {
        let default = (!canary.has_rules).then_some(&canary.root);
        for path in canary.paths.get(host).into_iter().flatten().chain(default) {
            let main = mains
                .get(&path.key())
                .filter(|(main, _)| main.owner.namespace == canary.owner.namespace);
            found.push((*canary, path, main.and_then(|(_, it)| it.service())));
        }
    }
    found
}

/// Returns true if the paths are compared as expressions.
pub(crate) fn has_expressions(written: &[Written<'_>]) -> bool {
    written
        .iter()
        .any(|(ingress, path)| path.is_expression(ingress))
}

/// Returns the guarded paths that version 0.3.0 gave more requests: those that covered the rest of their
/// last element, and each `Prefix` that now loses to an equal `ImplementationSpecific` path.
pub(crate) fn guarded_prefixes<'a>(
    host: &str,
    ingresses: &[&'a Ingress],
    written: &[Written<'a>],
) -> Vec<Written<'a>> {
    let is_specific =
        |it: &Path| it.path_type == PathType::ImplementationSpecific && !it.is_challenge();
    let winners = written
        .iter()
        .filter(|(_, it)| is_specific(it) && it.path != "/");
    let winners = BTreeMap::from_iter(winners.map(|(ingress, path)| (&path.path, *ingress)));
    let had_more = |(ingress, path): &Written<'a>| match path.path_type {
        PathType::Prefix => winners
            .get(&path.path)
            .is_some_and(|it| it.owner != ingress.owner),
        _ => is_specific(path) && !path.path.ends_with('/'),
    };
    let all = main_paths(host, ingresses).filter(had_more);
    let distinct = all.unique_by(|(_, it)| (&it.path, is_specific(it)));
    distinct
        .filter(|(it, _)| it.options.may_guard() && !has_expressions(written))
        .collect()
}

/// Returns the locations for `written`, and for the `guarded` prefixes. Of two expressions, the later wins.
pub(crate) fn locations<'a>(written: &[Written<'a>], guarded: &[Written<'a>]) -> Vec<Location<'a>> {
    let mut all = match has_expressions(written) {
        true => as_expressions(written),
        false => extended(as_elements(written), guarded),
    };
    if let Some((ingress, _)) = written.iter().find(|(it, _)| it.options.app_root.is_some()) {
        let root = Match::exact("/");
        all.retain(|it| it.condition != root);
        all.push(Location::new(ingress, &ingress.root, Role::AppRoot, root));
    }
    for location in &mut all {
        location.problem = location.condition.problem();
        if location.problem.is_some() {
            location.condition = Match::covering(&location.path.path);
        }
    }
    all.retain(|it| it.problem.is_none() || matches!(it.role, Role::Serves | Role::Extends(_)));
    all.sort_by_key(|it| Reverse(it.path.path.len()));
    all.reverse();
    keep_order(all.iter_mut().map(|it| &mut it.condition));
    all
}

fn as_expressions<'a>(written: &[Written<'a>]) -> Vec<Location<'a>> {
    let keys = BTreeSet::from_iter(written.iter().map(|(_, it)| it.key()));
    let location = |&(ingress, path): &Written<'a>| {
        let text = path.path.as_str();
        // ingress-nginx splits such a prefix into `/a/` and an exact `/a`, unless that already exists.
        let is_split = !path.is_exact() && !path.is_expression(ingress) && !text.ends_with('/');
        let condition = match text {
            _ if path.is_challenge() => Match::exact(text),
            // The root comes first, and matches everything.
            "/" if path.is_exact() && keys.contains(&("/", false)) => return None,
            "/" => Match::prefix(text),
            _ if is_split && keys.contains(&(text, true)) => Match::expression(&format!("{text}/")),
            _ => Match::expression(text),
        };
        Some(Location::new(ingress, path, Role::Serves, condition))
    };
    written.iter().filter_map(location).collect()
}

fn as_elements<'a>(written: &[Written<'a>]) -> Vec<Location<'a>> {
    let mut by_condition = BTreeMap::new();
    let mut claim = |ingress, path, role, condition: Match| {
        let is_free = !by_condition.contains_key(&condition);
        by_condition
            .entry(condition.clone())
            .or_insert(Location::new(ingress, path, role, condition));
        is_free
    };
    let (exact, prefixes): (Vec<Written<'a>>, Vec<_>) = written
        .iter()
        .partition(|(_, path)| path.is_exact() || path.is_challenge());
    for (ingress, path) in exact {
        claim(ingress, path, Role::Serves, Match::exact(&path.path));
    }
    for (ingress, path) in prefixes {
        // `/app/` comes first, and leaves only the path itself to `/app`.
        if !claim(ingress, path, Role::Serves, Match::prefix(&path.path)) {
            claim(ingress, path, Role::Serves, Match::exact(&path.path));
        }
    }
    let texts = BTreeSet::from_iter(written.iter().map(|(_, path)| path.path.as_str()));
    for (ingress, path) in written {
        let directory = path.path.strip_suffix('/');
        if let Some(directory) = directory.filter(|text| !text.is_empty() && !texts.contains(text))
        {
            claim(ingress, path, Role::AddsSlash, Match::exact(directory));
        }
    }
    by_condition.into_values().collect()
}

/// Adds an expression for each guarded prefix. The longer prefixes that start with its text become
/// expressions too, because they would otherwise lose to it.
fn extended<'a>(mut all: Vec<Location<'a>>, guarded: &[Written<'a>]) -> Vec<Location<'a>> {
    let prefixes = all
        .iter()
        .enumerate()
        .filter(|(_, it)| it.condition.is_prefix());
    let prefixes = BTreeMap::from_iter(
        prefixes.map(|(index, it)| (it.path.path.trim_end_matches('/'), index)),
    );
    let (twins, open_ended): (Vec<&Written<'a>>, Vec<_>) = guarded
        .iter()
        .partition(|(_, path)| path.path_type == PathType::Prefix);
    for (ingress, path) in open_ended {
        let text = path.path.as_str();
        let longer = prefixes
            .range(text..)
            .take_while(|(other, _)| other.starts_with(text));
        for (other, index) in
            longer.filter(|(other, _)| other[text.len()..].starts_with(|it| it != '/'))
        {
            all[*index].condition = Match::starting(other, "(?:/.*)?");
        }
        let enclosing = text
            .rmatch_indices('/')
            .find_map(|(end, _)| prefixes.get(&text[..end]));
        let role = Role::Extends(enclosing.map(|index| all[*index].ingress));
        let condition = Match::starting(text, "[^/].*");
        all.push(Location::new(ingress, path, role, condition));
    }
    for (ingress, path) in twins {
        for location in all
            .iter_mut()
            .filter(|it| it.path.key() == path.key() && matches!(it.role, Role::Serves))
        {
            (location.role, location.ingress, location.path) =
                (Role::Extends(Some(location.ingress)), ingress, path);
        }
    }
    all
}
