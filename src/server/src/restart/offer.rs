//! Describes the running node to a new process, which checks that it can take over. The two sides may
//! be of different versions, so a new field needs a default.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftgate_config::NodeConfig;
use raftgate_identity::secrets::rotation::unreadable;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use serde::{Deserialize, Serialize};

use super::successor::Program;
use crate::Server;
use crate::addresses::Addresses;

/// The first message to the new process. It follows the descriptors of stdin and of the listening sockets.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) pid: i32,
    pub(super) addresses: Addresses,
    feature_level: u32,
    /// The result of [`raftgate_config::NodeConfig::fixed_values`].
    fixed: BTreeMap<String, String>,
    /// The IDs of the configured encryption keys that secrets need.
    keys: BTreeSet<String>,
    pub(super) drain_timeout: Duration,
    /// The texts to use instead of the node's file, if any: one for the start, and perhaps one for a reload.
    pub(super) files: Vec<String>,
}

impl Server {
    /// Builds the offer for a new process that runs `program`.
    pub(super) fn offer(&self, program: Program, drain_timeout: Duration) -> Offer {
        let state = self.node.state();
        let needed = unreadable(&state, &[]).into_iter().map(|(_, key)| key);
        let returning = self
            .process
            .as_ref()
            .filter(|_| program == Program::Running);
        Offer {
            pid: std::process::id().cast_signed(),
            addresses: self.addresses.clone(),
            feature_level: state.feature_level(),
            fixed: self.config.fixed_values(),
            keys: needed
                .filter(|key| self.configured_keys.contains(key))
                .collect(),
            drain_timeout,
            files: returning
                .map(|process| process.texts.clone())
                .unwrap_or_default(),
        }
    }
}

/// Returns the reason why a process with this `config` and these encryption `keys` cannot take over.
pub(super) fn objection(offer: &Offer, config: &NodeConfig, keys: &[String]) -> Option<String> {
    if offer.feature_level > FEATURE_LEVEL_MAX {
        return Some(format!(
            "the data has feature level {}, but this program knows only {FEATURE_LEVEL_MAX}; \
             install a later version",
            offer.feature_level
        ));
    }
    if let Some(key) = offer.keys.iter().find(|key| !keys.contains(key)) {
        return Some(format!(
            "secrets still need the encryption key {key}; list its file in \
             `secrets.previous_key_files`"
        ));
    }
    let (key, _) = config
        .fixed_values()
        .into_iter()
        .find(|(key, value)| offer.fixed.get(key).is_some_and(|old| old != value))?;
    Some(format!(
        "`{key}` has changed; undo that, or stop and start the node"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text is that of the first version, whose offers every later one must read.
    #[test]
    fn an_offer_is_refused_for_a_later_level_a_missing_key_or_another_node() {
        let config = NodeConfig::standalone(Default::default()).unwrap();
        let text = r#"{"pid": 9, "addresses": {"peer": "127.0.0.1:1", "admin": "127.0.0.1:2", "listeners": {}},
            "feature_level": 43, "fixed": {"cluster.ephemeral": "false", "later": ""}, "keys": ["k1"],
            "drain_timeout": {"secs": 30, "nanos": 0}, "files": []}"#;
        let check = |text: &str| {
            objection(
                &serde_json::from_str(text).unwrap(),
                &config,
                &["k1".into()],
            )
        };
        assert_eq!(check(text), None);
        for (old, new, words) in [
            ("43", "999", "level 999"),
            ("k1", "k2", "key k2"),
            ("false", "true", "`cluster.ephemeral`"),
        ] {
            assert!(check(&text.replace(old, new)).unwrap().contains(words));
        }
    }
}
