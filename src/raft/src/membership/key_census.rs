//! Compares the encryption keys of the members, so that no node seals what the others cannot open.

use std::collections::BTreeMap;

use raftgate_base::pb::peer::KeyUse;
use raftgate_model::NodeId;

use crate::Node;
use crate::membership::cluster_keys::Keys;
use crate::node_core::Core;

/// The keys that the members have last reported.
#[derive(Debug, Default)]
pub struct KeyCensus {
    members: BTreeMap<NodeId, ReportedKeys>,
    voters: Vec<NodeId>,
}

#[derive(Debug)]
enum ReportedKeys {
    /// The member has not responded since this node started.
    Missing,
    /// The member's version reports no keys.
    Unsupported,
    Received(KeyUse),
}

impl ReportedKeys {
    fn has(&self, key: &str) -> Option<bool> {
        match self {
            ReportedKeys::Received(keys) => Some(keys.opening.iter().any(|own| own == key)),
            ReportedKeys::Missing | ReportedKeys::Unsupported => None,
        }
    }
}

impl KeyCensus {
    fn is_majority(&self, test: impl Fn(&ReportedKeys) -> bool) -> bool {
        let passing = self
            .voters
            .iter()
            .filter(|id| self.members.get(id).is_some_and(&test));
        2 * passing.count() > self.voters.len()
    }

    /// Returns whether a majority of the voters has a key, or `None` if that depends on unknown reports.
    pub fn majority_has(&self, key: &str) -> Option<bool> {
        let certainly = self.is_majority(|keys| keys.has(key) == Some(true));
        (certainly == self.is_majority(|keys| keys.has(key) != Some(false))).then_some(certainly)
    }

    /// Returns true if no member is known to have a key, and a majority of the voters lacks it.
    pub fn is_lost(&self, key: &str) -> bool {
        self.majority_has(key) == Some(false)
            && self
                .members
                .values()
                .all(|keys| keys.has(key) != Some(true))
    }

    /// Returns the members that are known to lack a key.
    pub fn lacking(&self, key: &str) -> Vec<NodeId> {
        self.members
            .iter()
            .filter(|(_, keys)| keys.has(key) == Some(false))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the members that are not known to seal with a key.
    pub fn not_sealing_with(&self, key: &str) -> Vec<NodeId> {
        let others = self.members.iter().filter(
            |(_, keys)| !matches!(keys, ReportedKeys::Received(keys) if keys.sealing == key),
        );
        others.map(|(id, _)| *id).collect()
    }

    /// Returns those of a node's keys that a majority of the voters has. If any of them is lacked by no
    /// member, only such keys are returned.
    fn usable(&self, mut own: Vec<String>) -> Vec<String> {
        // If the others may have moved on, all of this node's keys are wrong or retired.
        let has_moved_on = |keys: &ReportedKeys| {
            matches!(keys,
            ReportedKeys::Received(keys) if !keys.sealing.is_empty() && !own.contains(&keys.sealing))
        };
        if self.is_majority(|keys| has_moved_on(keys) || matches!(keys, ReportedKeys::Missing)) {
            return Vec::new();
        }
        own.retain(|key| {
            self.is_majority(|keys| {
                keys.has(key)
                    .unwrap_or(matches!(keys, ReportedKeys::Unsupported))
            })
        });
        // A voter that has not reported yet may lack a key that is not in use.
        let is_in_use = |key: &String| {
            self.members
                .values()
                .any(|keys| matches!(keys, ReportedKeys::Received(keys) if keys.sealing == *key))
        };
        let has_unheard = self
            .voters
            .iter()
            .any(|id| matches!(self.members.get(id), Some(ReportedKeys::Missing)));
        if has_unheard && own.iter().any(is_in_use) {
            own.retain(is_in_use);
        }
        if own.iter().any(|key| self.lacking(key).is_empty()) {
            own.retain(|key| self.lacking(key).is_empty());
        }
        own
    }
}

impl Keys {
    pub(crate) fn key_census(&self, core: &Core) -> KeyCensus {
        let told =
            |usage: Option<KeyUse>| usage.map_or(ReportedKeys::Unsupported, ReportedKeys::Received);
        let others = core.other_members().into_iter().map(|id| {
            (
                id,
                core.member_reports
                    .report(id)
                    .map_or(ReportedKeys::Missing, |report| {
                        told(report.keys.usage.clone())
                    }),
            )
        });
        let own = told(
            self.sharing
                .get()
                .and_then(|sharing| sharing.report().usage),
        );
        KeyCensus {
            members: others.chain([(core.node_id(), own)]).collect(),
            voters: core.tiers.voters().to_vec(),
        }
    }

    /// Limits a node with key files to the keys that others have. The cluster's own key needs no limit,
    /// because it is used only after all members have received it.
    pub(crate) fn choose_sealing_key(&self, core: &Core) {
        let Some(sharing) = self
            .sharing
            .get()
            .filter(|sharing| sharing.keys.is_configured())
        else {
            return;
        };
        let keyring = sharing.keys.keyring();
        let census = self.key_census(core);
        // One misconfigured member must not bring a retired key back into use.
        let first = keyring.file_ids().into_iter().next();
        let adopted = first.filter(|key| {
            census.is_majority(
                |keys| matches!(keys, ReportedKeys::Received(keys) if keys.sealing == *key),
            )
        });
        keyring.allow_sealing_with(adopted.map_or_else(
            || census.usable(keyring.key_ids().collect()),
            |key| vec![key],
        ));
    }
}

impl Node {
    /// Returns the encryption keys of all members.
    pub fn key_census(&self) -> KeyCensus {
        self.shared().attached.keys.key_census(&self.shared().core)
    }
}
