//! Records the results of guards, scripts, quotas and the cache.

use http::StatusCode;

use super::ExchangeRecord;
use crate::model::Name;
use crate::observe::AccessOptions;
use crate::policy::{Caller, Refusal, Section};

impl ExchangeRecord {
    /// Records the authenticated caller.
    pub(crate) fn note_caller(&mut self, caller: &Caller) {
        if let Some(consumer) = &caller.consumer {
            let mut uses = self.connection.worker().consumer_uses.borrow_mut();
            uses.note(&consumer.name, &caller.credential);
            self.note_consumer(&consumer.name);
        }
        if let Some(log) = &mut self.log {
            log.consumer = caller
                .consumer
                .as_ref()
                .map(|consumer| consumer.name.to_string());
            log.credential = Some(caller.credential.to_string());
        }
    }

    /// Records that a policy rejected the request.
    pub(crate) fn note_refusal(&mut self, refusal: &Refusal) {
        let section = refusal.section.map_or("missing", Section::as_str);
        let consumer = refusal
            .caller
            .as_ref()
            .and_then(|caller| caller.consumer.as_ref())
            .map_or("", |consumer| consumer.name.as_str());
        let metrics = &self.connection.worker().metrics;
        let consumer = if consumer.is_empty() {
            consumer
        } else {
            metrics.counted_consumers.label(consumer)
        };
        metrics
            .policy_refusals
            .with_label_values(&[refusal.policy.as_str(), section, consumer])
            .inc();
        self.note_policy(&refusal.policy);
        if let Some(caller) = &refusal.caller {
            self.note_caller(caller);
        }
        if let Some(log) = &mut self.log {
            log.policy = Some(refusal.policy.to_string());
            log.refusal = Some(refusal.reason.detail().into_owned());
        }
    }

    /// Records why a policy has refused the request, in more detail than its client may see.
    pub(crate) fn note_refusal_cause(&mut self, cause: String) {
        if let Some(log) = &mut self.log {
            log.refusal = Some(cause.clone());
        }
        (self.failure.detail, self.failure.has_cause) = (cause, true);
    }

    /// Records that a script has ended the exchange.
    pub(crate) fn note_script(&mut self, policy: &Name, cause: impl FnOnce() -> String) {
        self.note_policy(policy);
        if let Some(log) = &mut self.log {
            log.policy = Some(policy.to_string());
            log.refusal = Some(cause());
        }
    }

    /// Records that a script has sent its own response.
    pub(crate) fn note_script_refusal(&mut self, policy: &Name, status: StatusCode) {
        self.note_late_refusal(policy, "script", || {
            format!("responds with {}", status.as_str())
        });
    }

    /// Records that a script or a quota has refused the request.
    pub(crate) fn note_late_refusal(
        &mut self,
        policy: &Name,
        section: &str,
        cause: impl FnOnce() -> String,
    ) {
        let refusals = &self.connection.worker().metrics.policy_refusals;
        refusals
            .with_label_values(&[policy.as_str(), section, ""])
            .inc();
        self.note_script(policy, cause);
    }

    /// Records the cache's result.
    pub(crate) fn note_cache(&mut self, cache: AccessOptions) {
        if let Some(log) = &mut self.log {
            log.cache = cache;
        }
    }

    /// Records that the request has a response, which its quotas must count.
    pub(crate) fn note_served(&mut self) {
        if let Some(bill) = &mut self.bill {
            bill.is_served = true;
        }
    }

    #[cold]
    pub(super) fn settle(&mut self) {
        let bill = self
            .bill
            .take()
            .filter(|bill| bill.is_served || self.may_be_processed);
        let cost = bill.and_then(|bill| bill.settle(self.connection.worker()));
        if let Some(log) = &mut self.log {
            log.cache.cost = cost;
        }
    }
}
