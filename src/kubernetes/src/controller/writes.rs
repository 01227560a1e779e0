//! Sends writes to the API server, a few at a time and one for each object.
//!
//! Only the IDs are queued. A write is computed when its turn comes, so it is never outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::rc::Rc;
use std::time::Duration;

use http::StatusCode;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::server::{ApiError, Call, Client, Id};

const IN_FLIGHT_MAX: usize = 8;
/// The number of objects that are compared before events and transactions get their turn.
const BATCH_MAX: usize = 32;
/// The time between two writes of one object, in which the watch reports the first.
const PAUSE: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(3);

pub(super) struct Writes {
    client: Rc<Client>,
    dirty: BTreeSet<Id>,
    /// The objects that are compared again later: at a time, or after their write.
    resting: BTreeMap<Id, Option<Instant>>,
    in_flight: JoinSet<(Id, Result<(), ApiError>)>,
    /// The hash of each write since the object last changed. One that had no effect is not repeated.
    sent: BTreeMap<Id, u64>,
    hasher: RandomState,
    errors: BTreeMap<Id, String>,
    /// Whether the last batch has left objects that could be compared immediately.
    has_more: bool,
}

impl Writes {
    pub(super) fn new(client: Rc<Client>) -> Writes {
        Writes {
            client,
            dirty: BTreeSet::new(),
            resting: BTreeMap::new(),
            in_flight: JoinSet::new(),
            sent: BTreeMap::new(),
            hasher: RandomState::new(),
            errors: BTreeMap::new(),
            has_more: false,
        }
    }

    pub(super) fn errors(&self) -> &BTreeMap<Id, String> {
        &self.errors
    }

    pub(super) fn mark(&mut self, ids: impl IntoIterator<Item = Id>) {
        self.dirty
            .extend(ids.into_iter().filter(|it| !self.resting.contains_key(it)));
    }

    pub(super) fn mark_later(&mut self, ids: impl IntoIterator<Item = Id>) {
        for id in ids {
            self.dirty.remove(&id);
            self.resting
                .entry(id)
                .or_insert(Some(Instant::now() + PAUSE));
        }
    }

    pub(super) fn note_change(&mut self, id: &Id) {
        self.sent.remove(id);
        self.mark([id.clone()]);
    }

    /// Starts the writes that `call_for` returns for the next objects.
    pub(super) fn start(&mut self, mut call_for: impl FnMut(&Id) -> Option<Call>) {
        let now = Instant::now();
        self.dirty.extend(
            self.resting
                .extract_if(.., |_, at| at.is_some_and(|at| at <= now))
                .map(|(id, _)| id),
        );
        for _ in 0..BATCH_MAX {
            let Some(id) = (self.in_flight.len() < IN_FLIGHT_MAX)
                .then(|| self.dirty.pop_first())
                .flatten()
            else {
                break;
            };
            let Some(call) = call_for(&id) else {
                self.sent.remove(&id);
                self.errors.remove(&id);
                continue;
            };
            let hash = self.hasher.hash_one(&call);
            if self.sent.insert(id.clone(), hash) != Some(hash) {
                self.resting.insert(id.clone(), None);
                let client = Rc::clone(&self.client);
                self.in_flight
                    .spawn_local(async move { (id, client.fetch(call).await.map(drop)) });
            }
        }
        self.has_more = !self.dirty.is_empty() && self.in_flight.len() < IN_FLIGHT_MAX;
    }

    /// Waits until another write can start. Returns the object of a write that has failed.
    pub(super) async fn progress(&mut self) -> Option<Id> {
        if std::mem::take(&mut self.has_more) {
            tokio::task::yield_now().await;
            return None;
        }
        let Some(Ok((id, result))) = self.in_flight.join_next().await else {
            return std::future::pending().await;
        };
        if result.is_err() {
            self.sent.remove(&id);
        }
        // The watch is about to report the change behind a conflict.
        let error = result
            .err()
            .filter(|it| !it.is(StatusCode::CONFLICT) && !it.is(StatusCode::NOT_FOUND));
        let pause = match error {
            None => PAUSE,
            Some(ApiError::Throttled(pause)) => pause.max(RETRY_DELAY),
            Some(_) => RETRY_DELAY,
        };
        self.resting
            .insert(id.clone(), Some(Instant::now() + pause));
        let Some(error) = error else {
            self.errors.remove(&id);
            return None;
        };
        if self.errors.is_empty() {
            tracing::warn!(object = %id, %error, "cannot write to Kubernetes");
        }
        self.errors.insert(id.clone(), error.to_string());
        Some(id)
    }
}
