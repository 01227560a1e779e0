//! The calls that set, end and list blocks. A block is a status document, so no revision changes it.

mod targets;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::time::Duration;

use axum::extract::Request;
use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_model::block::{Block, BlockId, Order, Target};
use raftgate_model::limits::TRANSACTION_BYTES_MAX;
use raftgate_model::{Kind, ResourceKey, State, Status, Stored as _, units};

pub(crate) use self::targets::own_proxies;
use super::invalidations::commit_command;
use crate::access::Principal;
use crate::protocol::body::offload;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::current_state;
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, now, ok_at, time};
use crate::{Shared, queries};

/// The number of blocks in the cluster, of those by all teams, and of those by one team.
pub(crate) const BLOCKS_MAX: usize = 200_000;
const TEAMS_BLOCKS_MAX: usize = 50_000;
const TEAM_BLOCKS_MAX: usize = 10_000;
const DURATION_DEFAULT: Duration = Duration::from_secs(3_600);
const DURATIONS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);
/// The number of ended blocks that one command removes. It exceeds one team's limit, so they cannot pile up.
const ENDED_MAX: usize = 20_000;
/// The number of blocks whose hits a member reports.
const HITS_MAX: usize = 20_000;
const ITEMS_DEFAULT: usize = 100;

/// `POST /v1/blocks`
pub(crate) async fn block(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body: api::BlockRequest = read(&shared, &call, request).await?;
    let duration = body
        .duration
        .as_deref()
        .map_or(Some(DURATION_DEFAULT), units::duration);
    let duration = duration.filter(|duration| DURATIONS.contains(duration));
    let duration = duration.ok_or_else(|| {
        Problem::invalid_at("/for", "must be a duration from 1s to 365d, such as 1h")
    })?;
    let targets = targets::parse(&call, &body.addresses, &body.consumers)?;
    let state = upgraded_state(&shared, &call).await?;
    for target in &targets {
        if let Target::Consumer(name) = target
            && state
                .get(&ResourceKey::new(Kind::Consumer, name.clone()))
                .is_none()
        {
            let hint = call.principal.suggest(name, Kind::Consumer, &state);
            return Err(Problem::not_found(format!(
                "Consumer {:?} does not exist{hint}",
                name.as_str()
            )));
        }
    }
    if !body.allow_broad {
        targets::check_breadth(&shared, &targets).await?;
    }
    let since = now();
    let block = Block {
        actor: call.principal.actor(),
        message: call.message.clone(),
        since,
        until: since.plus_millis(duration.as_millis() as u64),
    };
    let prefixes = prefixes_of(&call.principal);
    let table = shared.admin.live.load();
    // A wrong clock must not remove the blocks that other nodes still apply.
    let may_clean = shared.admin.cluster.is_clock_confirmed();
    let size = 16 * (targets.len() + table.blocks().len());
    let plan = move || {
        check_room(state.status(), &targets, &prefixes)?;
        let ids = Vec::from_iter(
            targets
                .iter()
                .map(|target| id_of(target, &prefixes).to_string()),
        );
        let lasts_longer = |id: &&String| {
            Block::read(state.status(), id).is_some_and(|stored| stored.until > block.until)
        };
        let kept = targets
            .iter()
            .zip(&ids)
            .filter(|(_, id)| lasts_longer(id))
            .map(|(target, _)| target);
        let warnings = Vec::from_iter(warning(
            kept,
            "already blocked for longer; `unblock` ends that block",
        ));
        let ended = table
            .blocks()
            .all()
            .filter(|stored| may_clean && !stored.is_active());
        let ended = Vec::from_iter(
            ended
                .take(ENDED_MAX.max(ids.len()))
                .map(|stored| stored.id.to_string()),
        );
        let order = Order {
            set: Some((block, ids)),
            ended: Some((since, ended)),
            ..Order::default()
        };
        Ok((within_size(order)?.command(), warnings))
    };
    let (command, warnings) = offload(size, plan).await?;
    commit_command(&shared, &call, command, warnings).await
}

/// `POST /v1/unblocks`
pub(crate) async fn unblock(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body: api::UnblockRequest = read(&shared, &call, request).await?;
    let targets = targets::parse(&call, &body.addresses, &body.consumers)?;
    let state = upgraded_state(&shared, &call).await?;
    let client = call.principal.clone();
    let plan = move || {
        let ids = state
            .status()
            .under(Block::PREFIX)
            .filter_map(|(text, _)| Some((text, text.parse::<BlockId>().ok()?)));
        let (lifted, others): (Vec<_>, Vec<_>) =
            ids.partition(|(_, id)| owns(&client, id) && targets.contains(&id.target));
        let is_active =
            |text: &str| Block::read(state.status(), text).is_some_and(|block| now() < block.until);
        let active = lifted.iter().filter(|(text, _)| is_active(text));
        let active = BTreeSet::from_iter(active.map(|(_, id)| &id.target));
        let remaining = others.iter().filter(|(text, id)| {
            targets::overlap(&targets, &id.target).is_some() && is_active(text)
        });
        let (own, foreign): (Vec<_>, Vec<_>) = remaining
            .map(|(_, id)| id)
            .partition(|id| owns(&client, id));
        // The team learns only what its own requests show: that its caller is still refused.
        let foreign = foreign
            .iter()
            .filter(|id| id.prefixes.is_empty())
            .filter_map(|id| targets::overlap(&targets, &id.target));
        let warnings = [
            warning(
                targets.iter().filter(|target| !active.contains(target)),
                "no such block",
            ),
            warning(
                own.iter().map(|id| &id.target),
                "still blocked, because it is a separate block",
            ),
            warning(
                foreign.unique(),
                "a block that only an account without a scope can end still applies",
            ),
        ];
        let warnings = Vec::from_iter(warnings.into_iter().flatten());
        if active.is_empty() {
            return Err(Problem::not_found(warnings.join("; ")));
        }
        let lifted = lifted.iter().map(|(text, _)| (*text).to_owned()).collect();
        let order = within_size(Order {
            lifted,
            ..Order::default()
        })?;
        Ok((order.command(), warnings))
    };
    let (command, warnings) = offload(usize::MAX, plan).await?;
    commit_command(&shared, &call, command, warnings).await
}

/// `GET /v1/blocks`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let limit = call.parameters.number("limit", ITEMS_DEFAULT, BLOCKS_MAX)?;
    call.confirm(&shared).await?;
    let reports = shared.members.unshared(&queries::BlockHits, &[]).await;
    let state = shared.admin.cluster.state();
    let describe_all = move || {
        let mut hits = HashMap::<String, u64>::new();
        for (id, count) in reports.received.into_iter().flat_map(|(_, counts)| counts) {
            *hits.entry(id).or_default() += count;
        }
        let active = Block::all(state.status()).filter(|(_, block)| now() < block.until);
        let all = active.filter_map(|(text, block)| {
            Some((
                text.parse::<BlockId>().ok()?,
                block,
                hits.get(text).copied().unwrap_or(0),
            ))
        });
        let visible = Vec::from_iter(all.filter(|(id, ..)| owns(&call.principal, id)));
        let total = visible.len();
        let first = visible
            .into_iter()
            .k_smallest_by_key(limit, |(id, block, hits)| {
                (Reverse((*hits, block.since)), id.target.clone())
            });
        let body = api::Blocks {
            items: first.map(describe).collect(),
            total,
            missing: reports.missing,
        };
        Ok(ok_at(state.revision(), &body))
    };
    offload(usize::MAX, describe_all).await
}

/// Returns the IDs of the blocks with the most hits on this node, with their counts.
pub(crate) fn own_hits(shared: &Shared) -> Vec<(String, u64)> {
    let table = shared.admin.live.load();
    let counts = table.blocks().all().map(|block| (block, block.hits()));
    let largest = counts
        .filter(|(_, hits)| *hits > 0)
        .k_largest_by_key(HITS_MAX, |(_, hits)| *hits);
    largest
        .map(|(block, hits)| (block.id.to_string(), hits))
        .collect()
}

fn describe((id, block, hits): (BlockId, Block, u64)) -> api::Block {
    let (kind, name) = match &id.target {
        Target::Network(_) => ("address", id.target.to_string()),
        Target::Consumer(name) => ("consumer", name.to_string()),
    };
    api::Block {
        kind: kind.to_owned(),
        name,
        prefixes: id.prefixes,
        actor: block.actor,
        message: block.message,
        since: time(block.since),
        until: time(block.until),
        hits,
    }
}

/// Reads the state, and fails if a member might not apply a block.
async fn upgraded_state(shared: &Shared, call: &Call) -> Result<State, Problem> {
    let state = current_state(shared, call).await?;
    if !state.is_upgraded() {
        return Err(Problem::conflict(
            "blocks need feature level 53; upgrade all nodes, and run `raftgate cluster raise-feature-level`",
        ));
    }
    Ok(state)
}

fn prefixes_of(client: &Principal) -> Vec<String> {
    client
        .scope
        .iter()
        .flat_map(|scope| scope.prefixes.iter().cloned().sorted())
        .collect()
}

fn id_of(target: &Target, prefixes: &[String]) -> BlockId {
    BlockId {
        target: target.clone(),
        prefixes: prefixes.to_vec(),
    }
}

/// Returns true if the client may see and end a block.
fn owns(client: &Principal, id: &BlockId) -> bool {
    let is_own = |prefix: &String| {
        client
            .scope
            .as_ref()
            .is_some_and(|scope| scope.owns(prefix))
    };
    client.scope.is_none() || (!id.prefixes.is_empty() && id.prefixes.iter().all(is_own))
}

/// Fails if the new blocks would exceed a limit. Teams cannot use up the room of the others. It counts the stored
/// blocks, because the table may lack the latest ones.
fn check_room(
    status: &Status,
    targets: &BTreeSet<Target>,
    prefixes: &[String],
) -> Result<(), Problem> {
    let limits = [
        ("the cluster", BLOCKS_MAX),
        ("all teams together", TEAMS_BLOCKS_MAX),
        ("a team", TEAM_BLOCKS_MAX),
    ];
    let limits = &limits[..if prefixes.is_empty() { 1 } else { 3 }];
    // This saves parsing the blocks.
    let highest = targets.len() + status.under(Block::PREFIX).count();
    if limits.iter().all(|(_, limit)| highest <= *limit) {
        return Ok(());
    }
    let is_renewed = |id: &BlockId| id.prefixes == prefixes && targets.contains(&id.target);
    let active = Block::all(status).filter(|(_, block)| now() < block.until);
    let mut counts = [targets.len(); 3];
    for id in active
        .filter_map(|(id, _)| id.parse().ok())
        .filter(|id| !is_renewed(id))
    {
        counts[0] += 1;
        counts[1] += usize::from(!id.prefixes.is_empty());
        counts[2] += usize::from(id.prefixes == prefixes);
    }
    match limits
        .iter()
        .zip(counts)
        .find(|((_, limit), count)| count > limit)
    {
        Some(((owner, limit), _)) => Err(Problem::conflict(format!(
            "{owner} can have at most {limit} blocks; block whole networks, or end some blocks"
        ))),
        None => Ok(()),
    }
}

/// Omits the cleanup if the order is too large with it, and fails if it is too large without it.
fn within_size(mut order: Order) -> Result<Order, Problem> {
    let bytes = |ids: &[String]| ids.iter().map(|id| id.len() + 3).sum::<usize>();
    let needed = bytes(&order.lifted) + order.set.as_ref().map_or(0, |(_, ids)| bytes(ids));
    if needed > TRANSACTION_BYTES_MAX {
        return Err(Problem::too_large(format!(
            "the list exceeds {TRANSACTION_BYTES_MAX} bytes; send it in parts"
        )));
    }
    if let Some((_, ids)) = &mut order.ended {
        while needed + bytes(ids) > TRANSACTION_BYTES_MAX {
            ids.truncate(ids.len() / 2);
        }
    }
    Ok(order)
}

/// Returns one warning for all `targets`, if there are any.
fn warning<'a>(mut targets: impl Iterator<Item = &'a Target>, text: &str) -> Option<String> {
    let first = targets.next()?;
    Some(match targets.count() {
        0 => format!("{first}: {text}"),
        others => format!("{first} and {others} more: {text}"),
    })
}
