//! Warns about listeners that conflict with each other, or that leave routes without connections.

use std::collections::BTreeMap;

use itertools::Itertools as _;

use crate::config::ListenerResources;
use crate::model::spec::{ListenerSpec, StreamMode};
use crate::model::{Kind, ResourceKey, Revision};
use crate::table::Snapshot;

/// Returns the warnings for the `written` listeners, and for those in `removed`.
pub(super) fn warnings(
    written: &BTreeMap<String, ListenerSpec>,
    table: &Snapshot,
    removed: Option<&[ResourceKey]>,
    is_written: impl Fn(&ResourceKey) -> bool,
) -> Vec<String> {
    let gone: Vec<&str> = removed
        .into_iter()
        .flatten()
        .filter(|it| it.kind == Kind::LISTENER)
        .map(|it| it.name.as_str())
        .collect();
    if written.is_empty() && gone.is_empty() {
        return Vec::new();
    }
    let stays =
        |name: &str| written.contains_key(name) || (removed.is_some() && !gone.contains(&name));
    let mut warnings = conflicts(written, table, stays);
    let is_kept =
        |key: &ResourceKey| removed.is_some_and(|it| !it.contains(key)) && !is_written(key);
    for (key, rule) in table.stream_routes().filter(|(key, _)| is_kept(key)) {
        for name in rule.listeners() {
            let suits = |it: StreamMode| (it == StreamMode::Tcp) == (key.kind == Kind::TCP_ROUTE);
            let is_unsuitable = written
                .get(&**name)
                .is_some_and(|it| !it.role.stream.is_some_and(suits));
            if is_unsuitable || gone.contains(&&**name) {
                warnings.push(format!(
                    "Listener {name:?}: {key} names it, and gets no connection from it any more"
                ));
            }
        }
    }
    for name in gone {
        let route = table.bound_to(name).find(|key| is_kept(key));
        warnings.extend(route.map(|key| {
            format!("Listener {name:?}: {key} names it, and gets no request from it any more")
        }));
    }
    warnings
}

/// Describes each listener that a written one displaces, and each written one that is displaced.
fn conflicts(
    written: &BTreeMap<String, ListenerSpec>,
    table: &Snapshot,
    stays: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut all: BTreeMap<&str, (Revision, &ListenerSpec)> = BTreeMap::new();
    for (name, it) in table
        .listener_resources()
        .iter()
        .filter(|(name, _)| stays(name.as_str()))
    {
        all.insert(name.as_str(), (it.created_revision, &it.spec));
    }
    for (name, spec) in written {
        all.entry(name).or_insert((Revision(u64::MAX), spec)).1 = spec;
    }
    let mut open: BTreeMap<u16, Vec<(&str, &ListenerSpec)>> = BTreeMap::new();
    let mut warnings = Vec::new();
    for (name, (_, spec)) in all.into_iter().sorted_by_key(|(_, (created, _))| *created) {
        let sharing = open.entry(spec.bind_port).or_default();
        match sharing.iter().find(|(_, other)| ListenerResources::disagreement(spec, other).is_some()) {
            None => sharing.push((name, spec)),
            Some((older, _)) if written.contains_key(name) || written.contains_key(*older) => warnings.push(format!(
                "Listener {name:?}: is not served, because it cannot share port {} with the older listener {older:?}",
                spec.bind_port
            )),
            Some(_) => {}
        }
    }
    warnings
}
