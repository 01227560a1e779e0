//! Delays deletions if a new controller finds the objects of most resources gone, because the API server
//! may have lost them. All other changes are written immediately.

use std::collections::BTreeSet;
use std::fmt;

use raftgate_model::managed::ManagedBy;
use raftgate_model::schema::walk::references_in;
use raftgate_model::{Kind, Operation, ResourceKey, State};
use serde_json::Value;
use tokio::time::Instant;

use crate::server::DELETION_DELAY;
use crate::translation::Translation;

pub(super) struct Loss {
    /// The resources whose objects are missing.
    lost: BTreeSet<ResourceKey>,
    /// The resources whose writes have been delayed.
    delayed: BTreeSet<ResourceKey>,
    until: Instant,
}

/// Returns the listeners and hosts of a route.
fn place(key: &ResourceKey, spec: &[u8]) -> Option<String> {
    let is_route = key.kind.is_route() || key.kind.is_stream_route();
    let spec: Value = serde_json::from_slice(spec).ok().filter(|_| is_route)?;
    Some(format!("{} {}", spec["listeners"], spec["hostnames"]))
}

impl Loss {
    /// Returns the loss if over half of the stored resources among `keys` are not planned.
    pub(super) fn of(
        keys: &BTreeSet<ResourceKey>,
        translation: &Translation,
        state: &State,
        now: Instant,
    ) -> Option<Loss> {
        // The listeners for Ingresses follow from the settings, not from objects.
        let is_of_ingress =
            |spec| ManagedBy::of(spec).is_some_and(|owner| owner.kind.starts_with("Ingress"));
        let stored = keys.iter().filter_map(|key| state.get(key));
        let stored = Vec::from_iter(
            stored.filter(|it| it.key.kind != Kind::Listener || !is_of_ingress(&it.spec)),
        );
        // A route that has been replaced is not lost, and would take the requests of its successor.
        let new = keys.iter().filter(|key| state.get(key).is_none());
        let taken =
            BTreeSet::from_iter(new.filter_map(|key| place(key, translation.planned(key)?)));
        let unplanned = stored
            .iter()
            .filter(|it| translation.planned(&it.key).is_none());
        let lost =
            unplanned.filter(|it| place(&it.key, &it.spec).is_none_or(|own| !taken.contains(&own)));
        let lost = BTreeSet::from_iter(lost.map(|it| it.key.clone()));
        // Services outlive their routes' Gateway, so each of these kinds counts by itself too.
        let is_mostly_lost = |kind: Option<Kind>| {
            let counts = |key: &&ResourceKey| kind.is_none_or(|kind| key.kind == kind);
            2 * lost.iter().filter(counts).count()
                > stored.iter().map(|it| &it.key).filter(counts).count()
        };
        let kinds = [
            None,
            Some(Kind::Listener),
            Some(Kind::Route),
            Some(Kind::Service),
        ];
        kinds.into_iter().any(is_mostly_lost).then(|| Loss {
            lost,
            delayed: BTreeSet::new(),
            until: now + DELETION_DELAY,
        })
    }

    /// Returns true if the delay has passed, or all objects are back.
    pub(super) fn is_over(&self, translation: &Translation, now: Instant) -> bool {
        now >= self.until
            || self
                .lost
                .iter()
                .all(|key| translation.planned(key).is_some())
    }

    /// Returns true if `operation` deletes a lost resource, or removes a reference to one although its
    /// own object has not changed.
    pub(super) fn delays(
        &mut self,
        operation: &Operation,
        translation: &Translation,
        state: &State,
    ) -> bool {
        let key = operation.key();
        let is_lost =
            |key: &ResourceKey| self.lost.contains(key) && translation.planned(key).is_none();
        let is_delayed = match (operation.spec(), state.get(key)) {
            (None, _) => is_lost(key),
            (Some(planned), Some(stored)) => {
                ManagedBy::of(planned) == ManagedBy::of(&stored.spec)
                    && references_in(key.kind, &stored.spec)
                        .any(|reference| is_lost(&reference.target))
            }
            (Some(_), None) => false,
        };
        self.delayed.extend(is_delayed.then(|| key.clone()));
        is_delayed
    }

    pub(super) fn into_delayed(self) -> BTreeSet<ResourceKey> {
        self.delayed
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the API server lacks the objects of most resources, so deletions wait for a minute"
        )?;
        self.lost
            .first()
            .map_or(Ok(()), |first| write!(f, ", such as that of {first}"))
    }
}
