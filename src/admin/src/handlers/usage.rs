//! Shows and resets the usage of quotas.

use std::collections::BTreeMap;

use axum::extract::Request;
use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_checks::{Finding, codes};
use raftgate_model::spec::Cost;
use raftgate_model::step_verdict::StepResult::{Passes, Refuses};
use raftgate_model::usage::{Amount, Callers, ENTRY_ACCOUNTS_MAX, Entry, Totals, split_label};
use raftgate_model::{Kind, Name, Status, Stored as _};
use raftgate_table::policy::{Caller, CheckedStep};
use raftgate_table::{AttachedPolicy, Snapshot};

use crate::Shared;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::{current_state, table_of};
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, now, ok_at};
use crate::write::failure::Shape;
use crate::write::proposal::{propose, result_of};

/// The estimated amount from which a quota can get a notice.
const ESTIMATED_MIN: u64 = 100;
const PAGE_ACCOUNTS: usize = 1_000;

/// Returns the client's own accounts that match, and whose IDs follow `after`. Each has its policy and its caller.
fn accounts<'a>(
    status: &'a Status,
    call: &'a Call,
    [policy, caller, after]: [Option<&'a str>; 3],
) -> impl Iterator<Item = (Name, &'a str, Totals)> {
    let policies = status
        .under(Callers::PREFIX)
        .map(|(name, _)| name)
        .filter(move |name| {
            policy.is_none_or(|wanted| wanted == *name)
                && call.principal.check_name(Kind::Policy, name).is_ok()
        });
    let ids = policies
        .map(|name| format!("{name}/{}", caller.unwrap_or_default()))
        .sorted()
        .flat_map(move |start| {
            let following = status
                .under_from(Totals::PREFIX, after.unwrap_or_default().max(&start))
                .map(|(id, _)| id);
            following.take_while(move |id| {
                id.strip_prefix(&start)
                    .is_some_and(|rest| caller.is_none() || rest.is_empty())
            })
        });
    ids.filter(move |id| Some(*id) != after).filter_map(|id| {
        let (policy, caller) = id.split_once('/')?;
        Some((Name::new(policy).ok()?, caller, Totals::read(status, id)?))
    })
}

/// Returns a caller's limit. The groups of a token are known only during its requests.
fn limit(table: &Snapshot, policy: &Name, caller: &str, period: &str) -> Option<u64> {
    let quota = table
        .quotas()
        .get(policy)
        .filter(|quota| *quota.calendar.period(now()).label == *period)?;
    if quota.groups.is_empty() {
        return quota.limit;
    }
    let consumer = table
        .consumers()
        .get(&Name::new(caller).ok()?)
        .filter(|_| quota.claim.is_none())?;
    quota.limit_for(&consumer.spec.groups)
}

/// `GET /v1/usage`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let filter = ["policy", "caller", "after"].map(|name| call.parameters.get(name));
    if let Some(policy) = filter[0] {
        call.principal.check_name(Kind::Policy, policy)?;
    }
    let state = call.read(&shared).await?;
    let table = shared.admin.live.load();
    let mut page = api::UsagePage::default();
    for (count, (policy, caller, totals)) in
        (1..=PAGE_ACCOUNTS).zip(accounts(state.status(), &call, filter))
    {
        page.next = (count == PAGE_ACCOUNTS).then(|| format!("{policy}/{caller}"));
        let present = table.quotas().get(&policy).map(|quota| quota.unit());
        let mut periods: BTreeMap<_, Amount> = BTreeMap::new();
        for (label, amount) in &totals.0 {
            let (period, unit) = split_label(label);
            let former = unit.filter(|_| unit != present);
            *periods
                .entry((period, former.is_none(), former))
                .or_default() += *amount;
        }
        page.items.extend(periods.into_iter().rev().map(
            |((period, is_present, unit), Amount(used, estimated))| api::PeriodUsage {
                limit: limit(&table, &policy, caller, period).filter(|_| is_present),
                policy: policy.to_string(),
                caller: caller.to_owned(),
                period: period.to_owned(),
                former_unit: unit.map(str::to_owned),
                used,
                estimated,
            },
        ));
    }
    Ok(ok_at(state.revision(), &page))
}

/// `POST /v1/usage/resets`
pub(crate) async fn reset(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body: api::UsageReset = read(&shared, &call, request).await?;
    match (&body.policy, &body.caller) {
        (Some(policy), _) => call.principal.check_name(Kind::Policy, policy)?,
        (None, Some(_)) => {}
        (None, None) => {
            return Err(Problem::invalid_at(
                "/caller".to_owned(),
                "name a caller, a policy or both".to_owned(),
            ));
        }
    }
    let state = current_state(&shared, &call).await?;
    let table = table_of(&shared, &call, &state).await?;
    let found = accounts(
        state.status(),
        &call,
        [body.policy.as_deref(), body.caller.as_deref(), None],
    );
    let erased = found
        .filter_map(|(policy, caller, totals)| {
            let period = if body.history {
                String::new()
            } else {
                table
                    .quotas()
                    .get(&policy)?
                    .calendar
                    .period(now())
                    .label
                    .to_string()
            };
            (totals.within(&period, "").0 > 0).then(|| (format!("{policy}/{caller}"), period))
        })
        .collect_vec();
    for policy in erased
        .iter()
        .filter_map(|(id, _)| id.split('/').next())
        .dedup()
    {
        call.trail.resource(Kind::Policy, policy);
    }
    if let Some(caller) = &body.caller {
        call.trail.resource(Kind::Consumer, caller);
    }
    for part in erased.chunks(ENTRY_ACCOUNTS_MAX) {
        result_of(
            propose(&shared, &call, Entry::Erase(part.to_vec()).command()).await?,
            Shape::Single,
        )?;
    }
    Ok(ok_at(
        state.revision(),
        &api::UsageResetResult {
            count: erased.len(),
        },
    ))
}

/// Returns the policies whose quotas have no room for further callers.
pub(crate) fn full(table: &Snapshot) -> impl Iterator<Item = &Name> {
    let by_team = table
        .quotas()
        .keys()
        .into_group_map_by(|name| table.team_of(name));
    by_team
        .into_values()
        .filter(|names| table.room_for_callers(names[0]) == 0)
        .flatten()
}

/// Returns a notice for each quota whose first callers have paid over a quarter by estimates.
pub(crate) fn mostly_estimated(table: &Snapshot) -> impl Iterator<Item = Finding> {
    table
        .quotas()
        .iter()
        .filter(|(_, quota)| quota.cost != Cost::Request)
        .filter_map(|(policy, quota)| {
            let period = quota.calendar.period(now()).label;
            let mut sum = Amount::default();
            Totals::of_policy(table.status(), policy.as_str())
                .take(PAGE_ACCOUNTS)
                .for_each(|totals| sum += totals.within(&period, quota.unit()));
            let Amount(used, estimated) = sum;
            (estimated >= ESTIMATED_MIN && estimated > used / 4).then(|| {
                codes::quota_estimated(
                    (Kind::Policy, policy),
                    estimated.saturating_mul(100) / used.max(1),
                )
            })
        })
}

/// Explains the quotas of a request, without counting it.
pub(super) fn steps(
    shared: &Shared,
    table: &Snapshot,
    chain: &[AttachedPolicy],
    callers: &[Caller],
) -> Vec<CheckedStep> {
    let steps = chain.iter().enumerate().filter_map(|(policy, attached)| {
        let quota = attached.spec().and(table.quotas().get(&attached.name))?;
        let verdict =
            match shared
                .admin
                .live
                .meters()
                .admit(table, &attached.name, quota, callers, now())
            {
                Ok((_, Some(state))) => Passes.because(format!(
                    "{} of {} would be left",
                    state.left, state.quota.requests
                )),
                Ok((ticket, _)) if ticket.is_excess => {
                    Passes.because("it exceeds the quota, which has `reportOnly`")
                }
                Ok(_) => Passes.because("it is only counted"),
                Err(denial) if quota.can_refuse() => Refuses.because(denial.detail()),
                Err(denial) => Passes.with("uncounted").because(denial.detail()),
            };
        Some(CheckedStep {
            policy,
            section: None,
            verdict,
        })
    });
    steps.collect()
}
