//! The sections `concurrency` and `priority`, and the identity of a caller in a service's queue.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use raftgate_model::Name;
use raftgate_model::spec::{Concurrency, Priority};

use super::rate_limits::{described, of_groups, write, write_part};
use super::{AuthService, Caller, Checks, Confinement, Evaluation, Reason, Section, StepOutcome};
use crate::{AttachedPolicy, Attachment, Matched, Policy};

/// The time after which a refused caller should try again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The facts that a request's policies contribute to its position in a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Standing {
    /// A hash of the consumer or the token's subject. Without it, the client's address is the caller.
    pub caller: Option<u64>,
    /// The request's priority.
    pub priority: Priority,
}

impl Standing {
    /// Returns the number that stands for the caller on all nodes. It is never 0.
    #[inline]
    pub fn caller_or(self, client: IpAddr) -> u64 {
        let of_address = || match client {
            IpAddr::V4(address) => address.to_bits().into(),
            // An IPv6 client usually controls its whole /64.
            IpAddr::V6(address) => (address.to_bits() >> 64) as u64,
        };
        self.caller.unwrap_or_else(of_address).max(1)
    }
}

impl Checks {
    fn hash_caller(&self, caller: &Caller) -> Option<u64> {
        let mut key = self.limits.hasher();
        if let Some(consumer) = &caller.consumer {
            write_part(&mut key, b'c', consumer.name.as_str().as_bytes());
        } else {
            let claims = &caller.claims.as_ref()?.0;
            write_part(&mut key, b's', claims["sub"].as_str()?.as_bytes());
            key.write(claims["iss"].as_str().unwrap_or_default().as_bytes());
        }
        Some(key.finish())
    }

    /// Returns the standing of a request for `service`. The `priority` closest to the rule wins. A team must not
    /// overtake the owner of a shared service, so there the owner's policy wins, and the team's own is at most Normal.
    pub fn standing(
        &self,
        chain: &[AttachedPolicy],
        matched: &Matched,
        service: &Name,
        (callers, confinement): (&[Caller], &Confinement),
    ) -> Standing {
        let mut priorities = chain.iter().filter_map(|attached| {
            let section = attached.spec()?.priority.as_ref()?;
            let callers = confinement.callers_for(callers, matched, &attached.name);
            Some((
                attached.from,
                of_groups(&section.groups, &callers)
                    .min()
                    .unwrap_or(section.level),
            ))
        });
        let priority = if matched
            .snapshot
            .foreign_team(&matched.rule.route, service)
            .is_some()
        {
            let of_team = priorities
                .clone()
                .next()
                .map(|(_, own)| own.max(Priority::Normal));
            let of_owner = priorities
                .find(|(from, _)| matches!(from, Attachment::Service | Attachment::Listener));
            of_owner.map(|(_, priority)| priority).or(of_team)
        } else {
            priorities.next().map(|(_, priority)| priority)
        };
        Standing {
            caller: callers.iter().find_map(|caller| self.hash_caller(caller)),
            priority: priority.unwrap_or_default(),
        }
    }
}

impl<S: AuthService> Evaluation<'_, S> {
    /// Returns the key of the request's pool, and its limit.
    fn pool_of(&self, policy: &Policy, settings: &Concurrency) -> (u64, u32) {
        let callers = self.callers_for(&policy.name);
        let limit = of_groups(&settings.groups, &callers)
            .max()
            .unwrap_or(settings.requests);
        let mut key = self.checks.limits.hasher();
        write_part(&mut key, b'o', policy.name.as_str().as_bytes());
        key.write_number(policy.created_revision.0);
        key.write_number(limit.into());
        settings
            .by
            .iter()
            .for_each(|part| write(&mut key, part, self.question, &callers));
        (key.finish(), limit)
    }

    /// Describes the count of an explained request.
    pub(super) fn open_requests(&self, attached: &AttachedPolicy) -> Option<String> {
        let policy = attached.policy.as_ref()?;
        let settings = policy.spec.concurrency.as_ref()?;
        let (key, limit) = self.pool_of(policy, settings);
        let of = described(&settings.by, self.question, &self.callers_for(&policy.name));
        Some(format!(
            "{} of {limit} requests are open for {of}",
            self.checks.places.open_of(key)
        ))
    }

    pub(super) async fn concurrency(&mut self, attached: &AttachedPolicy) -> StepOutcome {
        let Some((policy, settings)) = attached
            .policy
            .as_ref()
            .and_then(|policy| Some((policy, policy.spec.concurrency.as_ref()?)))
        else {
            return StepOutcome::Passes;
        };
        let (key, limit) = self.pool_of(policy, settings);
        let passes = if self.counts {
            let place = self.checks.places.take(key, limit).await;
            place
                .map(|place| self.passed.places.push(Arc::new(place)))
                .is_some()
        } else {
            self.checks.places.open_of(key) < limit
        };
        if passes {
            StepOutcome::Passes
        } else if settings.is_report_only {
            self.report(&policy.name, Section::Concurrency)
        } else {
            StepOutcome::Refuses(Reason::TooManyOpen {
                limit,
                wait: RETRY_AFTER,
            })
        }
    }
}
