//! Passes the facts about a sampled or tried request on to its shape and its outcome.

use raftgate_model::trial::Sender;
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_table::AttachedPolicy;

use super::ExchangeRecord;
use crate::exchange::draw::mark_response;

impl ExchangeRecord {
    /// Returns true if the response is that of a backend, a file or the cache.
    pub(super) fn is_of_backend(&self) -> bool {
        self.error.is_none() && (self.attempts > 0 || !self.status.is_redirection())
    }

    /// Counts the response's headers, and adds the cookies of trials.
    #[cold]
    pub(crate) fn note_headers(&self, head: &mut http::Response<()>) {
        if let Some(part) = &self.trial {
            mark_response(part, head.headers_mut());
        }
        // A trial must notice a capacity that is too low.
        if let Some(watched) = self
            .watched
            .as_ref()
            .filter(|_| !self.is_shed() || self.trial.is_some())
        {
            let status = self.outcome().status;
            watched.describe(|observation| {
                let address = self.failure.endpoint.as_ref().map(|place| &place.address);
                observation.endpoint = address.filter(|_| status >= 400).cloned();
                observation.responder = address.filter(|_| self.is_of_backend()).cloned();
            });
            let sender = if self.is_of_backend() {
                Sender::Backend
            } else {
                Sender::Gateway
            };
            watched.note_headers(head, status, sender, self.attempts > 1);
        }
    }

    /// Records that the request does not depend on the policies whose `appliesTo` omits it.
    #[cold]
    pub(crate) fn note_places(&self, policies: &[AttachedPolicy]) {
        let applies = |name: &Name| {
            policies
                .iter()
                .any(|attached| attached.name == *name && attached.switched_off_by.is_none())
        };
        if let Some(watched) = &self.watched {
            watched.describe(|observation| {
                observation
                    .uses
                    .retain(|key| key.kind != Kind::Policy || applies(&key.name))
            });
        }
    }

    pub(super) fn note_policy(&mut self, policy: &Name) {
        if let Some(shape) = &mut self.shape {
            shape.note_policy(policy);
        }
        if let Some(watched) = &self.watched {
            watched.describe(|observation| observation.way.policy = Some(policy.to_string()));
        }
    }

    #[inline]
    pub(super) fn note_consumer(&self, consumer: &Name) {
        if let Some(watched) = &self.watched {
            watched.describe(|observation| {
                observation
                    .uses
                    .push(ResourceKey::new(Kind::Consumer, consumer.clone()))
            });
        }
    }
}
