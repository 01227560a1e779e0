//! The status documents that invalidate cached responses.
//!
//! A purge records the status version before it was written, and a cached response the version at which
//! its fetch began. A purge therefore also covers stale copies and fetches in flight, without a clock.

use std::collections::BTreeMap;

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::Stored;
use super::spec::KeySettings;
use super::{Digest, Status};

/// The number of purges that are kept for one route, and for all routes.
const ROUTE_PURGES_MAX: usize = 1_000;
const PURGES_MAX: usize = 10_000;

/// A purge of one route. Its ID is `ROUTE/VERSION/DIGEST`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purge {
    /// The last status version whose responses are affected.
    pub version: u64,
    /// The affected responses.
    pub selector: Selector,
}

/// A set of a route's responses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Selector {
    /// All responses.
    All,
    /// The responses for a host, or for all hosts, with this path and query.
    Url(Option<String>, String),
    /// Like [`Selector::Url`], but for the start of the path and query.
    Prefix(Option<String>, String),
    /// The responses that list this tag in `Cache-Tag` or `Surrogate-Key`.
    Tag(String),
}

impl Stored for Purge {
    const PREFIX: &'static str = "transient/purge/";
}

impl Selector {
    /// Returns true if the set contains a response, whose key has `target` by the rules of `settings`.
    /// Escapes do not count, because clients differ in what they escape.
    pub fn covers(
        &self,
        host: &str,
        target: &str,
        settings: &KeySettings,
        has_tag: impl Fn(&str) -> bool,
    ) -> bool {
        let is_host = |own: &Option<String>| own.as_deref().is_none_or(|own| own == host);
        let plain = |text: &str| Vec::from_iter(percent_decode_str(&text.replace('+', " ")));
        match self {
            Selector::All => true,
            Selector::Url(own, whole) => {
                is_host(own) && plain(target) == plain(&settings.target(whole))
            }
            Selector::Prefix(own, start) => {
                // Sorting may have moved the parameters that the prefix names.
                let moves = settings.sorts_query && start.contains('?');
                let start = if moves {
                    start.split('?').next().unwrap_or_default().into()
                } else {
                    settings.target(start)
                };
                is_host(own)
                    && (target.starts_with(&*start) || plain(target).starts_with(&plain(&start)))
            }
            Selector::Tag(tag) => has_tag(tag),
        }
    }
}

impl Purge {
    /// Returns the route of the purge with this status key.
    pub fn route_of(key: &str) -> Option<&str> {
        key.strip_prefix(Purge::PREFIX)?.split('/').next()
    }

    /// Returns a route's purges, oldest first. One that this version cannot read covers everything.
    pub fn of_route(status: &Status, route: &str) -> Vec<Purge> {
        let prefix = Purge::key(&format!("{route}/"));
        let purges = status.under(&prefix).map(|(id, document)| {
            serde_json::from_slice(document).unwrap_or(Purge {
                version: version_in(id),
                selector: Selector::All,
            })
        });
        purges.collect()
    }

    fn change(&self, route: &str) -> (String, Option<Bytes>) {
        let digest = Digest::of_parts([format!("{:?}", self.selector).as_bytes()]).to_string();
        self.put(&format!("{route}/{:020}/{digest:.32}", self.version))
    }

    /// Returns the changes that add a purge for each selector. Above the limits, the older half of the longest list
    /// becomes one purge of its whole route, so that no route pays for another's purges.
    pub fn changes(
        status: &Status,
        route: &str,
        selectors: Vec<Selector>,
        exists: impl Fn(&str) -> bool,
    ) -> Vec<(String, Option<Bytes>)> {
        let mut lists: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (id, _) in status.under(Purge::PREFIX) {
            lists
                .entry(id.split('/').next().unwrap_or_default())
                .or_default()
                .push(id);
        }
        let outdated = lists.extract_if(.., |name, _| {
            !exists(name) || (*name == route && selectors.contains(&Selector::All))
        });
        let mut changes = Vec::from_iter(
            outdated
                .flat_map(|(_, ids)| ids)
                .take(PURGES_MAX)
                .map(Purge::remove),
        );
        let total: usize = lists.values().map(Vec::len).sum();
        if let Some((name, ids)) = lists.iter().max_by_key(|(_, ids)| ids.len())
            && (ids.len() >= ROUTE_PURGES_MAX || total >= PURGES_MAX)
            && let older @ [_, .., last] = &ids[..ids.len().div_ceil(2)]
        {
            changes.extend(older.iter().copied().map(Purge::remove));
            let version = version_in(&last[name.len() + 1..]);
            changes.push(
                Purge {
                    version,
                    selector: Selector::All,
                }
                .change(name),
            );
        }
        let version = status.version();
        changes.extend(
            selectors
                .into_iter()
                .map(|selector| Purge { version, selector }.change(route)),
        );
        changes
    }
}

fn version_in(rest_of_id: &str) -> u64 {
    rest_of_id
        .split('/')
        .next()
        .and_then(|it| it.parse().ok())
        .unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StatusChanges;

    fn purge(status: &mut Status, route: &str, selector: Selector) {
        let documents = Purge::changes(status, route, vec![selector], |name| name != "deleted");
        status.apply(&StatusChanges {
            term: None,
            documents,
        });
    }

    #[test]
    fn dropped_purges_stay_in_effect_and_leave_other_routes_alone() {
        let mut status = Status::default();
        let tag = |number: u64| Selector::Tag(number.to_string());
        purge(&mut status, "a-b", tag(0));
        purge(&mut status, "deleted", tag(1));
        (2..1100).for_each(|number| purge(&mut status, "a", tag(number)));
        let kept = Purge::of_route(&status, "a");
        assert!(kept.len() < ROUTE_PURGES_MAX);
        for version in 2..1100 {
            let covers = |it: &Purge| {
                it.selector
                    .covers("h", "/", &KeySettings::default(), |tag| {
                        tag == version.to_string()
                    })
            };
            assert!(
                kept.iter().any(|it| it.version >= version && covers(it)),
                "{version}"
            );
        }
        assert_eq!(
            Purge::of_route(&status, "a-b"),
            [Purge {
                version: 0,
                selector: tag(0)
            }]
        );
        assert_eq!(Purge::of_route(&status, "deleted"), []);
        purge(&mut status, "a", Selector::All);
        assert_eq!(Purge::of_route(&status, "a").len(), 1);
    }
}
