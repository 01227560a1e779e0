//! Refuses a team's write if it grows past the scope's limits, or into the part of a shared limit
//! that is reserved for admins.
//!
//! The check previews the command, so it is the same for every kind of write. The state machine
//! knows nothing of it, so stored data, replays and restores are never refused.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use memchr::memmem;
use parking_lot::Mutex;
use raftgate_model::access::ScopeLimits;
use raftgate_model::{Command, CommandBody, Resource, Selection, State};
use raftgate_table::{RouteOutline, Snapshot};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout_at;

use super::content::PATTERNS_MAX;
use crate::Shared;
use crate::access::Principal;
use crate::protocol::body::offload;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;

/// The number of regular expressions in the table up to which teams may add some.
const TEAM_PATTERNS_MAX: usize = PATTERNS_MAX / 10 * 9;
/// The same for a team that has more than [`SMALL_TEAM_PATTERNS`] of them.
const LARGE_TEAM_PATTERNS_MAX: usize = PATTERNS_MAX / 10 * 8;
const SMALL_TEAM_PATTERNS: usize = 200;

/// One lock for each account with limits, so that its concurrent writes see each other.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<HashMap<Arc<str>, Arc<tokio::sync::Mutex<()>>>>);

impl Turns {
    fn of(&self, account: &Arc<str>) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(Arc::clone(account)).or_default())
    }
}

/// Checks a command before it is proposed. Keep the result until the command has its outcome.
pub(super) async fn admit(
    shared: &Shared,
    call: &Call,
    command: &Command,
) -> Result<Option<OwnedMutexGuard<()>>, Problem> {
    let client = Arc::clone(&call.principal);
    let action = command.body.action();
    if client.scope.is_none()
        || !matches!(
            action,
            CommandBody::Transaction(_) | CommandBody::Activate(_)
        )
    {
        return Ok(None);
    }
    let mut turn = None;
    if client.limits != ScopeLimits::default() {
        let waited = timeout_at(call.deadline, shared.turns.of(&client.name).lock_owned()).await;
        turn = Some(waited.map_err(|_| {
            Problem::unavailable("the account's other writes took too long; retry later")
        })?);
    }
    // The caller has read the state, so only a turn or a staged upload can make this node's too old.
    let before = match turn.is_some() || matches!(action, CommandBody::Activate(_)) {
        true => call.read(shared).await?,
        false => shared.admin.cluster.state(),
    };
    let table = shared.admin.live.load();
    let command = command.clone();
    offload(usize::MAX, move || {
        let key = command.body.idempotency();
        if key.is_some_and(|key| !before.has_room_for_key(&client.name, key, command.proposed_at)) {
            return Err(Problem::unavailable(
                "the account has used its share of the idempotency keys; retry later",
            ));
        }
        check(&client, &table, &before, &before.preview(&command).1)
    })
    .await?;
    Ok(turn)
}

/// Checks the change from `before` to `after`. `table` is the one that this node serves.
pub(super) fn check(
    client: &Principal,
    table: &Snapshot,
    before: &State,
    after: &State,
) -> Result<(), Problem> {
    let Some(scope) = &client.scope else {
        return Ok(());
    };
    let own = Selection::default().with_prefixes(&scope.prefixes);
    let (old, new): (Vec<_>, Vec<_>) = after.changes_since(before).unzip();
    let growth = |measure: Measure| {
        let [old, new] =
            [&old, &new].map(|list| list.iter().flatten().map(|it| measure(it)).sum::<usize>());
        new.saturating_sub(old)
    };
    let limits = client.limits;
    let measures: [(&str, Option<u32>, Measure); 3] = [
        ("resources", limits.resources, |_| 1),
        ("expressions", limits.expressions, expression_count),
        ("bytes", limits.bytes, |it| {
            it.key.name.as_str().len() + it.spec.len()
        }),
    ];
    for (name, limit, measure) in measures {
        if let Some(limit) = limit.filter(|_| growth(measure) > 0) {
            check_limit(
                name,
                own.resources(after).map(|it| measure(it)).sum(),
                limit,
            )?;
        }
    }
    if let added @ 1.. = growth(expression_count) {
        let own = || own.resources(after).map(|it| expression_count(it)).sum();
        check_reserve(table.pattern_count() + added, own)?;
    }
    if let Some(limit) = limits.acme_hosts {
        let hosts = |resources: &mut dyn Iterator<Item = &Arc<Resource>>| {
            let routes = resources.filter_map(|it| RouteOutline::of_document(&it.key, &it.spec));
            let hosts = routes.flat_map(|route| route.hostnames);
            hosts
                .filter(|host| table.issuer_for_host(host).is_some())
                .collect::<BTreeSet<_>>()
        };
        let [old, new] = [old, new].map(|list| hosts(&mut list.into_iter().flatten()));
        if old != new {
            let [before, after] = [before, after].map(|it| hosts(&mut own.resources(it)).len());
            if after > before {
                check_limit("acmeHosts", after, limit)?;
            }
        }
    }
    Ok(())
}

/// The amount of something that a resource uses.
type Measure = fn(&Resource) -> usize;

/// Counts without compiling. In canonical JSON, a string cannot contain this text.
fn expression_count(resource: &Resource) -> usize {
    memmem::find_iter(&resource.spec, br#""type":"RegularExpression""#).count()
}

fn check_limit(name: &str, usage: usize, limit: u32) -> Result<(), Problem> {
    match usage <= limit as usize {
        true => Ok(()),
        false => Err(Problem::forbidden(format!(
            "`scope.limits.{name}` is {limit}, but the write would need {usage}; remove \
             something, or ask an admin for a higher limit"
        ))),
    }
}

/// Checks that a team with `own` regular expressions may bring the table to `count` of them.
fn check_reserve(count: usize, own: impl Fn() -> usize) -> Result<(), Problem> {
    let max = match count > LARGE_TEAM_PATTERNS_MAX && own() > SMALL_TEAM_PATTERNS {
        true => LARGE_TEAM_PATTERNS_MAX,
        false => TEAM_PATTERNS_MAX,
    };
    match count <= max {
        true => Ok(()),
        false => Err(Problem::too_large(format!(
            "the table would contain {count} regular expressions, but those above {max} are \
             reserved for other accounts; use PathPrefix or PathTemplate"
        ))),
    }
}
