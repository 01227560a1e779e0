//! The reasons why an endpoint gets no requests, and the index of such endpoints.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};

use super::EndpointHealth;

/// The reason why an endpoint gets no requests. If several apply, the last variant takes
/// precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exclusion {
    /// The endpoint has not passed its first check.
    Unchecked,
    /// Too many consecutive requests failed.
    Ejected,
    /// No connection can be opened.
    Unreachable,
    /// The endpoint is failing its active checks.
    Unhealthy,
}

impl Exclusion {
    pub(super) const ALL: [Exclusion; 4] = [
        Exclusion::Unhealthy,
        Exclusion::Unreachable,
        Exclusion::Ejected,
        Exclusion::Unchecked,
    ];

    pub(super) fn bit(self) -> u8 {
        1 << self as u8
    }

    /// Returns the name used in the admin API and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Exclusion::Unchecked => "unchecked",
            Exclusion::Ejected => "ejected",
            Exclusion::Unreachable => "unreachable",
            Exclusion::Unhealthy => "unhealthy",
        }
    }
}

/// A human-readable description of an exclusion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExclusionReport {
    /// The kind of exclusion.
    pub exclusion: Exclusion,
    /// The time at which the exclusion began.
    pub since: SystemTime,
    /// The failure that caused the exclusion.
    pub reason: String,
    /// The time at which the exclusion expires, or `None` if it has no expiry.
    pub until: Option<SystemTime>,
}

/// An index of the excluded endpoints, so that they can be listed without scanning all endpoints.
#[derive(Debug, Default)]
pub(crate) struct ExcludedEndpoints(Mutex<HashMap<usize, Weak<EndpointHealth>>>);

impl ExcludedEndpoints {
    pub(super) fn lock(&self) -> MutexGuard<'_, HashMap<usize, Weak<EndpointHealth>>> {
        self.0.lock()
    }

    /// Returns all excluded endpoints, in no particular order.
    pub(crate) fn all(&self) -> Vec<Arc<EndpointHealth>> {
        let mut excluded = self.lock();
        excluded.retain(|_, health| health.strong_count() > 0);
        excluded.values().filter_map(Weak::upgrade).collect()
    }
}
