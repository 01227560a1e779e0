//! Enforces quotas on one node. No request waits for the cluster.
//!
//! A caller has used its [logged total](raftgate_model::usage), plus what this node has counted since. An amount is
//! open, then part of a report, and is forgotten when a table includes that report.

mod estimates;
mod reports;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use imbl::OrdMap;
use parking_lot::{Mutex, MutexGuard, RwLock};
use raftgate_model::spec::{Cost, Quota, QuotaSettings};
use raftgate_model::usage::{Amount, Callers, Period, ReportId, Totals, counts_for, split_label};
use raftgate_model::{Digest, Name, Status, Stored as _, Timestamp};
use serde_json::Value;
use tokio::sync::Notify;

pub use self::estimates::Estimates;
use crate::Snapshot;
use crate::policy::{Caller, LimitState};

/// The number of accounts in the cluster.
pub(crate) const CALLERS_MAX: usize = 250_000;
/// The number of accounts of one team.
pub(crate) const TEAM_CALLERS_MAX: usize = 25_000;
/// The length above which a claim's digest names the caller.
const CLAIM_BYTES_MAX: usize = 128;

/// The reason why a quota refuses a request.
#[derive(Debug)]
pub enum Denial {
    /// The request has no consumer, or lacks the claim.
    NoCaller,
    /// The caller is new, and there are too many.
    Full,
    /// The caller has too many requests in flight.
    Busy,
    /// The node has no leader, and has used its share.
    Isolated,
    /// The caller has used its amount.
    Exhausted(LimitState),
}

impl Denial {
    /// Returns the text for the client.
    pub fn detail(&self) -> &'static str {
        match self {
            Denial::NoCaller => "the quota needs an authenticated caller",
            Denial::Full => "the quota has no room for further callers",
            Denial::Busy => "too many requests are in flight",
            Denial::Isolated => "the rest of the quota is unavailable at the moment",
            Denial::Exhausted(_) => "the quota is used up",
        }
    }
}

type SharedAccount = Arc<Mutex<QuotaAccount>>;

/// The accounts that this node has recently used.
#[derive(Debug, Default)]
pub struct Meters {
    /// The paths whose tokens were estimated.
    pub estimates: Estimates,
    accounts: RwLock<HashMap<Arc<str>, SharedAccount, foldhash::fast::RandomState>>,
    /// The accounts whose open amounts must not wait for the regular report.
    urgent: Mutex<Vec<SharedAccount>>,
    node_count: AtomicU64,
    is_isolated: AtomicBool,
    wake: Notify,
}

#[derive(Debug, Default)]
struct QuotaAccount {
    id: Arc<str>,
    /// The settings from which `period` was computed.
    settings: Option<Arc<QuotaSettings>>,
    period: Period,
    unit: &'static str,
    limit: Option<u64>,
    /// The totals as of `status_version`, and their part in `period`.
    totals: Totals,
    logged: u64,
    status_version: u64,
    unlogged: Vec<Part>,
    in_flight: u32,
    is_urgent: bool,
    /// Whether no request has come since the last sweep.
    is_idle: bool,
}

#[derive(Debug)]
struct Part {
    period: Arc<str>,
    amount: Amount,
    report: Option<ReportId>,
}

/// An admitted request. It is free unless [`Meters::charge`] is called.
#[derive(Debug)]
pub struct Ticket {
    account: Option<SharedAccount>,
    /// The unit at its admission.
    unit: &'static str,
    /// Whether the quota would have refused the request without `reportOnly`.
    pub is_excess: bool,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            lock(account).in_flight -= 1;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl QuotaAccount {
    /// Reads newer totals. A slow request can bring older ones.
    fn follow(&mut self, status: &Status) {
        if status.version() > self.status_version {
            self.status_version = status.version();
            self.totals = Totals::read(status, &self.id).unwrap_or_default();
            self.logged = self.totals.within(&self.period.label, self.unit).0;
            self.unlogged
                .retain(|part| part.report.is_none_or(|id| !id.is_logged(status)));
        }
    }

    fn advance(&mut self, settings: &Arc<QuotaSettings>, now: Timestamp) {
        if !self.period.millis.contains(&now.0)
            || self
                .settings
                .as_ref()
                .is_none_or(|own| !Arc::ptr_eq(own, settings))
        {
            self.settings = Some(Arc::clone(settings));
            self.unit = settings.unit();
            self.period = settings.calendar.period(now);
            self.logged = self.totals.within(&self.period.label, self.unit).0;
        }
    }

    fn own(&self) -> u64 {
        let current = self
            .unlogged
            .iter()
            .filter(|part| counts_for(&part.period, &self.period.label, self.unit));
        current.fold(0, |sum, part| sum.saturating_add(part.amount.0))
    }
}

fn name_of<'c>(caller: &'c Caller, settings: &QuotaSettings) -> Option<Cow<'c, str>> {
    let Some(claim) = &settings.claim else {
        return Some(caller.consumer.as_ref()?.name.as_str().into());
    };
    match claim.of(&caller.claims.as_ref()?.0)? {
        Value::String(text) if text.len() > CLAIM_BYTES_MAX => {
            Some(Digest::of_parts([text.as_bytes()]).to_string().into())
        }
        Value::String(text) if !text.is_empty() => Some(text.into()),
        Value::Number(number) => Some(number.to_string().into()),
        _ => None,
    }
}

impl Snapshot {
    /// Returns the section `quota` of each policy that has one.
    #[inline]
    pub fn quotas(&self) -> &OrdMap<Name, Arc<QuotaSettings>> {
        &self.policies.quotas
    }

    /// Returns the number of further callers that a policy's quota can have.
    pub fn room_for_callers(&self, policy: &Name) -> usize {
        let team = self.team_of(policy);
        let mut of_cluster = CALLERS_MAX;
        let mut of_team = team.map_or(CALLERS_MAX, |_| TEAM_CALLERS_MAX);
        for (other, Callers(count)) in Callers::all(self.status()) {
            of_cluster = of_cluster.saturating_sub(count);
            if team.is_some() && Name::new(other).is_ok_and(|other| self.team_of(&other) == team) {
                of_team = of_team.saturating_sub(count);
            }
        }
        of_cluster.min(of_team)
    }
}

impl Meters {
    /// Admits a request to a policy's quota, and returns the state of its limit, if it has one.
    ///
    /// # Errors
    ///
    /// Returns the reason for a refusal, which applies only if the quota [can refuse](QuotaSettings::can_refuse).
    pub fn admit(
        &self,
        table: &Snapshot,
        policy: &Name,
        settings: &Arc<QuotaSettings>,
        callers: &[Caller],
        now: Timestamp,
    ) -> Result<(Ticket, Option<LimitState>), Denial> {
        let (name, caller) = callers
            .iter()
            .find_map(|caller| Some((name_of(caller, settings)?, caller)))
            .ok_or(Denial::NoCaller)?;
        let id = [policy.as_str(), "/", &name].concat();
        let has_room = || {
            table.status().get(&Totals::key(&id)).is_some()
                || (table.room_for_callers(policy) > 0 && self.len() < CALLERS_MAX)
        };
        let shared = self
            .find(&id)
            .or_else(|| has_room().then(|| self.open(&id)))
            .ok_or(Denial::Full)?;
        let mut account = lock(&shared);
        account.follow(table.status());
        account.advance(settings, now);
        account.limit = settings.limit_for(&caller.groups);
        account.is_idle = false;
        let state = account
            .limit
            .map(|limit| {
                let known_cost = u64::from(settings.cost == Cost::Request);
                let own = account
                    .own()
                    .saturating_add(known_cost * u64::from(account.in_flight));
                let rest = limit.saturating_sub(account.logged);
                let millis = &account.period.millis;
                let state = LimitState {
                    policy: policy.clone(),
                    quota: Quota {
                        requests: limit,
                        burst: limit,
                    },
                    per: Duration::from_millis(millis.end - millis.start),
                    left: rest.saturating_sub(own).saturating_sub(known_cost),
                    next_within: Duration::from_millis(millis.end.saturating_sub(now.0)),
                };
                if own >= rest {
                    return Err(Denial::Exhausted(state));
                }
                if self.is_isolated.load(Relaxed) && own >= self.share(rest) {
                    return Err(Denial::Isolated);
                }
                Ok(state)
            })
            .transpose();
        let admitted = state.and_then(|state| {
            let most = settings.in_flight_max(
                state
                    .as_ref()
                    .map(|state| (state.quota.requests, state.left)),
            );
            if most.is_some_and(|most| account.in_flight >= most) {
                Err(Denial::Busy)
            } else {
                Ok(state)
            }
        });
        let is_excess = admitted.is_err();
        let state = if settings.is_report_only {
            None
        } else {
            admitted?
        };
        account.in_flight += 1;
        drop(account);
        Ok((
            Ticket {
                account: Some(shared),
                unit: settings.unit(),
                is_excess,
            },
            state,
        ))
    }

    /// Counts the cost of an admitted request.
    pub fn charge(&self, mut ticket: Ticket, amount: Amount) {
        let Some(shared) = ticket.account.take_if(|_| amount.0 > 0) else {
            return;
        };
        let account = &mut *lock(&shared);
        account.in_flight -= 1;
        match account.unlogged.last_mut() {
            Some(part)
                if part.report.is_none()
                    && split_label(&part.period) == (&account.period.label, Some(ticket.unit)) =>
            {
                part.amount += amount
            }
            _ => account.unlogged.push(Part {
                period: format!("{} {}", account.period.label, ticket.unit).into(),
                amount,
                report: None,
            }),
        }
        self.check_urgency(&shared, account);
    }

    /// Hurries the report for a new caller, or if this node has used a tenth of its share.
    fn check_urgency(&self, shared: &SharedAccount, account: &mut QuotaAccount) {
        let is_close =
            |limit: u64| account.own() > self.share(limit.saturating_sub(account.logged)) / 10;
        if !account.is_urgent
            && (account.totals.0.is_empty() || account.limit.is_some_and(is_close))
        {
            account.is_urgent = true;
            lock(&self.urgent).push(Arc::clone(shared));
            self.wake.notify_one();
        }
    }

    fn share(&self, rest: u64) -> u64 {
        rest.div_ceil(self.node_count.load(Relaxed).max(1))
    }

    fn find(&self, id: &str) -> Option<SharedAccount> {
        self.accounts.read().get(id).cloned()
    }

    fn open(&self, id: &str) -> SharedAccount {
        let mut all = self.accounts.write();
        self.wake.notify_one();
        Arc::clone(all.entry(id.into()).or_insert_with_key(|id| {
            Arc::new(Mutex::new(QuotaAccount {
                id: Arc::clone(id),
                ..QuotaAccount::default()
            }))
        }))
    }

    fn len(&self) -> usize {
        self.accounts.read().len()
    }
}
