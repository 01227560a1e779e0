//! Records the results of guards, scripts, quotas and the cache.

use http::StatusCode;
use itertools::Itertools as _;
use raftgate_model::Name;
use raftgate_model::spec::AccessRule;
use raftgate_table::AttachedPolicy;
use raftgate_table::policy::{Caller, Refusal, Section};

use super::{CacheResult, ExchangeRecord};

/// The number of entries of `access` that a record describes.
const ALLOWED_MAX: usize = 4;

impl ExchangeRecord {
    /// Records the policies that apply.
    pub(crate) fn note_policies(&mut self, chain: &[AttachedPolicy]) {
        let applied = chain
            .iter()
            .filter(|attached| attached.spec().is_some() || attached.is_missing());
        self.failure.policies = applied.map(|attached| attached.name.clone()).collect();
    }

    /// Records the consumer of a refused request, unless it is already known.
    pub(crate) fn note_key_owner(&mut self, find: impl FnOnce() -> Option<Name>) {
        self.failure.consumer = self.failure.consumer.take().or_else(find);
    }

    /// Records what the `access` of a refusing policy requires.
    pub(crate) fn note_allowed(&mut self, rules: &[AccessRule]) {
        let describe = |rule: &AccessRule| {
            let lists = [
                ("group", rule.groups.iter().join("|")),
                ("consumer", rule.consumers.iter().join("|")),
                ("method", rule.methods.iter().join("|")),
            ];
            let named = lists
                .iter()
                .filter(|(_, values)| !values.is_empty())
                .map(|(name, values)| format!("{name} {values}"));
            named
                .chain((!rule.claims.is_empty()).then(|| "certain claims".to_owned()))
                .join(" with ")
        };
        let first = rules.iter().take(ALLOWED_MAX).map(describe);
        let mut all = first.chain((rules.len() > ALLOWED_MAX).then(|| "others".to_owned()));
        self.failure.setbacks().allowed = all.join(", or ");
    }

    /// Returns the policy that has ended the exchange, and its reason.
    pub(super) fn refusal(&self) -> Option<(&str, &str)> {
        let setbacks = self.failure.setbacks.as_ref()?;
        Some((setbacks.policy.as_ref()?.as_str(), &setbacks.refusal))
    }

    /// Records the authenticated caller.
    pub(crate) fn note_caller(&mut self, caller: &Caller) {
        if let Some(consumer) = &caller.consumer {
            let mut uses = self
                .connection
                .worker()
                .recorders
                .consumer_uses
                .borrow_mut();
            uses.note(&consumer.name, &caller.credential);
            self.note_consumer(&consumer.name);
            self.failure.consumer = Some(consumer.name.clone());
            self.with_use(|entry| {
                entry
                    .origin
                    .iter_mut()
                    .for_each(|origin| origin.consumer = Some(consumer.name.clone()))
            });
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
        self.note_ending(&refusal.policy, || refusal.reason.detail().into_owned());
        if let Some(caller) = &refusal.caller {
            self.note_caller(caller);
        }
    }

    /// Records why a policy has refused the request, in more detail than its client may see.
    pub(crate) fn note_refusal_cause(&mut self, cause: String) {
        let setbacks = self.failure.setbacks();
        setbacks.detail = super::cut(&cause);
        setbacks.has_cause = true;
        setbacks.refusal = cause;
    }

    /// Records that a policy or its script has ended the exchange.
    pub(crate) fn note_ending(&mut self, policy: &Name, cause: impl FnOnce() -> String) {
        self.note_policy(policy);
        let setbacks = self.failure.setbacks();
        setbacks.policy = Some(policy.clone());
        setbacks.refusal = cause();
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
        self.note_ending(policy, cause);
    }

    /// Records the cache's result.
    pub(crate) fn note_cache(&mut self, cache: CacheResult) {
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
            log.cost = cost;
        }
    }
}
