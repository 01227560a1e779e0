//! The `rateLimit` section: selects the bucket and quota for a request.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use http::HeaderName;
use percent_encoding::percent_decode_str;
use raftgate_base::limits::{KeyHasher, Limits, Rate, Verdict};
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::{LimitKey, Quota, RateLimit};
use serde_json::Value;

use super::{AuthService, Caller, Evaluation, Question, Reason, Section, StepOutcome};
use crate::{AttachedPolicy, Policy, Snapshot};

/// The state of a rate limit after a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitState {
    /// The policy that defines the limit.
    pub policy: Name,
    /// The quota that applies to the caller.
    pub quota: Quota,
    /// The period in which `quota.requests` are replenished.
    pub per: Duration,
    /// The number of requests that would pass now.
    pub left: u64,
    /// The time until one more request is allowed.
    pub next_within: Duration,
}

impl<S: AuthService> Evaluation<'_, S> {
    pub(super) fn rate_limit(&mut self, attached: &AttachedPolicy) -> StepOutcome {
        let Some(policy) = &attached.policy else {
            return StepOutcome::Passes;
        };
        let Some(settings) = &policy.spec.rate_limit else {
            return StepOutcome::Passes;
        };
        let now =
            *self.counted_at[usize::from(settings.needs_caller())].get_or_insert_with(time::now);
        let check = |policy: &Policy, settings, counts| {
            ask(
                &self.checks.limits,
                policy,
                settings,
                self.question,
                &self.callers_for(&policy.name),
                counts,
                now,
            )
        };
        // A request must not count against this limit if a later limit in this step rejects it.
        // Otherwise, retries after 429s from a per-second limit would use up an hourly quota.
        let later = self
            .chain
            .iter()
            .skip_while(|other| !std::ptr::eq(*other, attached))
            .skip(1)
            .filter(|other| !self.counted.contains(&other.name));
        let waits = later.filter_map(|other| {
            let limit = other
                .spec()?
                .enforced_rate_limit()
                .filter(|limit| limit.needs_caller() == settings.needs_caller())?;
            let (state, passes) = check(other.policy.as_deref()?, limit, false);
            (!passes).then_some(state.next_within)
        });
        let later_wait = waits.max();
        let (state, passes) = check(policy, settings, self.counts && later_wait.is_none());
        if settings.is_report_only && !passes {
            return self.report(&policy.name, Section::RateLimit);
        } else if settings.is_report_only && self.counts {
            return StepOutcome::Passes;
        }
        let refusal = || {
            let of = if self.counts {
                String::new()
            } else {
                described(&settings.by, self.question, &self.callers_for(&policy.name))
            };
            Reason::TooMany {
                wait: state.next_within.max(later_wait.unwrap_or_default()),
                of,
            }
        };
        let verdict = if passes {
            StepOutcome::Passes
        } else {
            StepOutcome::Refuses(refusal())
        };
        self.passed.limits.push(state);
        verdict
    }
}

/// Applies the limit defined by `policy`, and returns the limit's state and whether the request is
/// allowed. Consumes quota only if `counts` is set.
fn ask(
    limits: &Limits,
    policy: &Policy,
    settings: &RateLimit,
    question: &Question<'_>,
    callers: &[Caller],
    counts: bool,
    now: Instant,
) -> (LimitState, bool) {
    let quota = of_groups(&settings.groups, callers)
        .max()
        .unwrap_or(settings.quota);
    let (mut key, rate) = identify(limits, policy, quota, settings.per);
    settings
        .by
        .iter()
        .for_each(|part| write(&mut key, part, question, callers));
    let verdict = if counts {
        limits.take(key.finish(), rate, now)
    } else {
        limits.peek(key.finish(), rate, now)
    };
    let Verdict {
        passes,
        left,
        next_within,
    } = verdict;
    (
        LimitState {
            policy: policy.name.clone(),
            quota,
            per: settings.per,
            left,
            next_within,
        },
        passes,
    )
}

/// Returns the key prefix and the rate of a quota. The prefix includes the quota's numbers, so
/// changing them starts new buckets. Otherwise, a client that used up a daily quota would still
/// wait a day after the limit changed to one per second.
fn identify(limits: &Limits, policy: &Policy, quota: Quota, per: Duration) -> (KeyHasher, Rate) {
    let mut key = limits.hasher();
    key.write(policy.name.as_str().as_bytes());
    for number in [
        policy.created_revision.0,
        quota.requests,
        quota.burst,
        per.as_secs(),
    ] {
        key.write_number(number);
    }
    let rate = Rate::new(quota.requests, per, quota.burst).of_limit(key.finish());
    (key, rate)
}

/// Statistics about the buckets of one policy that this node has used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitUsage {
    /// The number of buckets that are not full.
    pub keys: u64,
    /// The number of empty buckets.
    pub exhausted: u64,
    /// The number of requests left in the emptiest bucket, or the burst size if all buckets are
    /// full.
    pub remaining_min: u64,
}

/// Returns the usage of each rate limit in `table`.
pub fn limit_usage<'t>(limits: &Limits, table: &'t Snapshot) -> Vec<(&'t Name, LimitUsage)> {
    let mut usages = Vec::new();
    let mut rates = Vec::new();
    let mut owners = Vec::new();
    for policy in table.all_policies() {
        let Some(settings) = &policy.spec.rate_limit else {
            continue;
        };
        for quota in settings
            .groups
            .iter()
            .map(|(_, quota)| *quota)
            .chain([settings.quota])
        {
            rates.push(identify(limits, policy, quota, settings.per).1);
            owners.push(usages.len());
        }
        usages.push((
            &policy.name,
            LimitUsage {
                keys: 0,
                exhausted: 0,
                remaining_min: settings.quota.burst,
            },
        ));
    }
    for (rate, left) in limits.remaining(&rates, time::now()) {
        let (_, usage) = &mut usages[owners[rate]];
        usage.remaining_min = if usage.keys == 0 {
            left
        } else {
            usage.remaining_min.min(left)
        };
        usage.keys += 1;
        usage.exhausted += u64::from(left == 0);
    }
    usages
}

/// Returns the settings of the groups that a caller is in.
pub(super) fn of_groups<T: Copy>(
    groups: &[(Box<str>, T)],
    callers: &[Caller],
) -> impl Iterator<Item = T> {
    let own = groups
        .iter()
        .filter(|(group, _)| callers.iter().any(|caller| caller.groups.contains(group)));
    own.map(|(_, setting)| *setting)
}

/// Adds one part to a bucket key, prefixed with a type byte. Falls back to the client's address if
/// the request has no value for the part.
pub(super) fn write(
    key: &mut KeyHasher,
    part: &LimitKey,
    question: &Question<'_>,
    callers: &[Caller],
) {
    let consumer = || callers.iter().find_map(|caller| caller.consumer.as_ref());
    let (kind, value): (u8, Option<&[u8]>) = match part {
        LimitKey::Address => (b'a', None),
        LimitKey::Consumer => (
            b'c',
            consumer().map(|consumer| consumer.name.as_str().as_bytes()),
        ),
        LimitKey::Host => (b'h', Some(question.host.as_bytes())),
        LimitKey::Route => (b'r', Some(question.matched.rule.route.as_str().as_bytes())),
        LimitKey::Header(name) => (b'f', header_key(question, name)),
        LimitKey::Capture(name) => {
            return match question.matched.captures().get(name) {
                // Backends decode the value, so `a%40b` and `a@b` must share a bucket.
                Some(value) => write_part(key, b'p', &Cow::from(percent_decode_str(value))),
                None => write_address(key, question.client),
            };
        }
        LimitKey::Claim(path) => {
            let value = callers
                .iter()
                .find_map(|caller| path.of(&caller.claims.as_ref()?.0));
            return match value {
                Some(Value::String(text)) => write_part(key, b'j', text.as_bytes()),
                Some(value) => write_part(key, b'j', value.to_string().as_bytes()),
                None => write_address(key, question.client),
            };
        }
    };
    match value {
        Some(value) => write_part(key, kind, value),
        None => write_address(key, question.client),
    }
}

/// Returns the header's value if it has exactly one. If there were several values, the backend
/// might read a different one from the rate limiter.
fn header_key<'q>(question: &Question<'q>, name: &HeaderName) -> Option<&'q [u8]> {
    let mut values = question.headers.get_all(name).iter();
    values
        .next()
        .filter(|_| values.next().is_none())
        .map(|value| value.as_bytes())
}

pub(super) fn write_part(key: &mut KeyHasher, kind: u8, value: &[u8]) {
    key.write_number(kind.into());
    key.write(value);
}

fn write_address(key: &mut KeyHasher, address: Option<IpAddr>) {
    match address {
        Some(IpAddr::V4(address)) => write_part(key, b'a', &address.octets()),
        // An IPv6 client usually controls its whole /64.
        Some(IpAddr::V6(address)) => write_part(key, b'a', &address.octets()[..8]),
        None => write_part(key, b'a', &[]),
    }
}

/// Returns a human-readable description of a request's bucket.
pub(super) fn described(keys: &[LimitKey], question: &Question<'_>, callers: &[Caller]) -> String {
    let address = || match question.client {
        Some(IpAddr::V6(address)) => {
            let network = Ipv6Addr::from(u128::from(address) & !u128::from(u64::MAX));
            format!("address {network}/64")
        }
        Some(address) => format!("address {address}"),
        None => "clients without an address".to_owned(),
    };
    let mut text = String::new();
    for part in keys {
        let value = match part {
            LimitKey::Address => None,
            LimitKey::Consumer => callers
                .iter()
                .find_map(|caller| caller.consumer.as_ref())
                .map(|consumer| format!("consumer {}", consumer.name)),
            LimitKey::Host => Some(format!("host {}", question.host)),
            LimitKey::Route => Some(format!("route {}", question.matched.rule.route)),
            LimitKey::Header(name) => {
                header_key(question, name).map(|_| format!("this value of header {name}"))
            }
            LimitKey::Capture(name) => question
                .matched
                .captures()
                .get(name)
                .map(|value| format!("{name} {value}")),
            LimitKey::Claim(path) => {
                let has = |caller: &Caller| {
                    caller
                        .claims
                        .as_ref()
                        .is_some_and(|claims| path.of(&claims.0).is_some())
                };
                callers
                    .iter()
                    .any(has)
                    .then(|| format!("this value of claim {}", path.0))
            }
        };
        // Writing to a string never fails.
        let _ = write!(
            text,
            "{}{}",
            if text.is_empty() { "" } else { ", " },
            value.unwrap_or_else(address)
        );
    }
    if text.is_empty() {
        "all requests together".to_owned()
    } else {
        text
    }
}
