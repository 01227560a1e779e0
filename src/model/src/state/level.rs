//! The consequences of the cluster's feature level.
//!
//! The comparisons with levels below [`FEATURE_LEVEL_MIN`] decide how old logs replay, so they must
//! never change.

use std::fmt;

use super::State;
use crate::Kind;
use crate::limits::{CLOCK_LEVEL, FEATURE_LEVEL_MIN, LEVEL_OF_0_8, SCALE_LEVEL, SHARES_LEVEL};
use crate::schema::walk;

/// The feature level from which Ingresses are translated as this version does.
const NGINX_LEVEL: u32 = 29;

/// The command that enables a new feature. It is displayed as an admin types it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaiseCommand(u32);

impl fmt::Display for RaiseCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "raftgate cluster raise-feature-level {}", self.0)
    }
}

impl State {
    /// Returns the cluster's feature level, which every member supports.
    pub fn feature_level(&self) -> u32 {
        self.feature_level
    }

    /// Returns true once the upgrade from 0.7.0 is complete, so that all members read the data that
    /// 0.8.0 has added.
    pub fn is_upgraded(&self) -> bool {
        self.feature_level >= LEVEL_OF_0_8
    }

    /// Returns the command that completes the upgrade from 0.7.0, unless it is complete.
    pub fn pending_raise(&self) -> Option<RaiseCommand> {
        (!self.is_upgraded()).then_some(RaiseCommand(LEVEL_OF_0_8))
    }

    /// Returns the command that must run before the cluster accepts this spec, if there is one.
    pub fn raise_needed_for(&self, kind: Kind, spec: &[u8]) -> Option<RaiseCommand> {
        let needed = walk::feature_level(kind, spec);
        (needed > self.feature_level).then_some(RaiseCommand(needed))
    }

    /// Returns true if the cluster has at least the level of the previous release.
    pub fn is_current(&self) -> bool {
        self.feature_level >= FEATURE_LEVEL_MIN
    }

    /// Returns true if the cluster is below the level of the previous release, and so refuses
    /// writes. A new cluster, which has no level yet, is not outdated.
    pub fn is_outdated(&self) -> bool {
        (1..FEATURE_LEVEL_MIN).contains(&self.feature_level)
    }

    /// Returns true if a raise would translate the cluster's Ingresses differently. Only an admin may
    /// then raise the level.
    pub fn has_outdated_ingresses(&self) -> bool {
        let follows_ingresses = |spec: &[u8]| {
            serde_json::from_slice(spec)
                .is_ok_and(|spec: serde_json::Value| spec["ingress"].is_object())
        };
        self.feature_level < NGINX_LEVEL
            && self
                .resources_after(Kind::Discovery, None)
                .any(|discovery| follows_ingresses(&discovery.spec))
    }

    /// Returns true if the IDs in [`EPHEMERAL_IDS`](crate::EPHEMERAL_IDS) belong to ephemeral nodes.
    pub fn reserves_ephemeral_ids(&self) -> bool {
        self.feature_level >= SCALE_LEVEL
    }

    /// Applies a raise. The level never decreases.
    pub(super) fn raise_to(&mut self, level: u32) {
        self.feature_level = self.feature_level.max(level);
    }

    /// Returns true if only the leader's ticks advance the state's clock.
    pub(super) fn has_ticks(&self) -> bool {
        self.feature_level >= CLOCK_LEVEL
    }

    /// Returns true if each team has its own share of the history.
    pub(super) fn shares_history(&self) -> bool {
        self.feature_level >= SHARES_LEVEL
    }
}
