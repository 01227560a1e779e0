//! Reports the [holes and losses](raftgate_checks::witness) of the live table in `status`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_checks::guards::describe;
use raftgate_checks::judge::dismissals::is_wholly_dismissed;
use raftgate_checks::judge::suspect::is_managed;
use raftgate_checks::witness::{self, FileListener};
use raftgate_checks::{Finding, codes};
use raftgate_model::{Kind, Name, State};
use tokio::sync::Mutex;

use crate::Shared;
use crate::access::Principal;
use crate::protocol::render::{now, time};

/// The delay after a new table, so that a burst of writes is examined once.
const DELAY: Duration = Duration::from_secs(1);
/// The time between two updates of the metric, because losses expire.
const INTERVAL: Duration = Duration::from_secs(60);
/// The time for which `status` waits for the check of the live table.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The size of a table from which `status` leaves the check to the background.
const AWAITED_MATCHES_MAX: usize = 2_000;
/// The time for which a loss is reported.
const LOSS_MILLIS: u64 = 24 * 3_600_000;
/// The number of notices, so that they do not crowd out other problems.
const NOTICES_MAX: usize = 20;

/// Returns the listeners of this node's file.
pub(crate) fn listeners(shared: &Shared) -> Vec<FileListener> {
    let table = shared.admin.live.load();
    let is_resource = |listener: &FileListener| {
        listener.open.role.port.is_some()
            || Name::in_effect(listener.open.name())
                .is_ok_and(|name| table.listener_resources().contains_key(&name))
    };
    let all = shared.admin.http_listeners().into_iter();
    all.filter(|listener| !is_resource(listener)).collect()
}

/// Returns the holes and the recent losses that are not dismissed. A new hole is a loss too, and is
/// reported once.
fn reported<'a>(
    all: impl Iterator<Item = &'a witness::Finding>,
    state: &State,
) -> impl Iterator<Item = &'a witness::Finding> {
    let is_recent = |finding: &witness::Finding| {
        state
            .history_at(finding.revision)
            .is_some_and(|entry| entry.at.plus_millis(LOSS_MILLIS) > now())
    };
    let current = all.filter(move |finding| {
        finding.class.is_hole() || (finding.class.is_loss() && is_recent(finding))
    });
    let distinct = current.unique_by(|finding| {
        (
            &finding.policy,
            &finding.open,
            finding.rule,
            &finding.guarded,
        )
    });
    distinct.filter(|finding| !is_wholly_dismissed(state, finding.dismissal(state)))
}

/// Returns the holes that this node has found, unless they are dismissed.
pub(crate) fn holes(shared: &Shared, state: &State) -> Vec<Finding> {
    let findings = shared.admin.guards.findings();
    let holes = reported(findings.all.iter(), state).filter(|finding| finding.class.is_hole());
    holes.map(|finding| describe(finding, state)).collect()
}

/// Returns the losses that this node has found, for the other members.
pub(crate) fn losses(shared: &Shared) -> Vec<witness::Finding> {
    let state = shared.admin.cluster.state();
    let findings = shared.admin.guards.findings();
    let losses = reported(findings.all.iter(), &state).filter(|finding| finding.class.is_loss());
    losses.take(NOTICES_MAX).cloned().collect()
}

/// Examines the live table, and updates the metric. This may block.
fn refresh(shared: &Shared) {
    let state = shared.admin.cluster.state();
    let findings = shared
        .admin
        .guards
        .follow(&shared.admin.live, &state, Some(listeners(shared)));
    let count = reported(findings.all.iter(), &state).count()
        + super::openings::current(shared, &state).len();
    shared.admin.metrics.guard_findings.set(count as i64);
}

/// Examines the live table. Returns false if that takes too long; the check then continues.
pub(crate) async fn catch_up(shared: &Arc<Shared>) -> bool {
    let table = shared.admin.live.load();
    if table.may_have_guards()
        && table
            .all_rules()
            .flat_map(|rule| rule.rule.matches.iter())
            .nth(AWAITED_MATCHES_MAX)
            .is_some()
    {
        return shared.admin.guards.findings().until >= table.revision;
    }
    let own = Arc::clone(shared);
    ends_in_time(&shared.guard_turn, move || refresh(&own)).await
}

async fn ends_in_time(turn: &Arc<Mutex<()>>, work: impl FnOnce() + Send + 'static) -> bool {
    let check = async {
        let turn = Arc::clone(turn).lock_owned().await;
        tokio::task::spawn_blocking(move || {
            work();
            drop(turn);
        })
        .await
    };
    matches!(tokio::time::timeout(WAIT_MAX, check).await, Ok(Ok(())))
}

/// Examines each new table until the admin API stops.
pub(crate) async fn run(shared: Weak<Shared>) {
    let Some(mut published) = shared.upgrade().map(|shared| shared.admin.live.published()) else {
        return;
    };
    while let Some(shared) = shared.upgrade() {
        let has_table = shared.admin.live.load().published_at().is_some();
        if let Err(error) = tokio::task::spawn_blocking(move || refresh(&shared)).await
            && error.is_panic()
        {
            tracing::error!(%error, "the guards of a revision were not checked");
        }
        if let Ok(Err(_)) = tokio::time::timeout(INTERVAL, published.changed()).await {
            return;
        }
        if has_table {
            tokio::time::sleep(DELAY).await;
        }
    }
}

/// Returns the notices that a client may see. `of_members` has the losses that other nodes remember.
pub(crate) fn notices<'a>(
    shared: &Shared,
    of_members: impl Iterator<Item = &'a witness::Finding>,
    state: &State,
    client: &Principal,
) -> Vec<Finding> {
    let own = shared.admin.guards.findings();
    let earlier = of_members
        .filter(|finding| finding.revision <= own.since)
        .cloned()
        .collect_vec();
    let is_visible = |finding: &witness::Finding| {
        finding
            .resources()
            .any(|key| client.sees(key.name.as_str()))
    };
    let visible =
        reported(own.all.iter().chain(&earlier), state).filter(|finding| is_visible(finding));
    // One example stands for all rules that have lost a policy in one revision.
    let cause = |finding: &&witness::Finding| {
        (
            finding.policy.clone(),
            finding.revision,
            finding.class.is_hole().then(|| finding.identity()),
        )
    };
    let visible = visible.collect_vec();
    let counts = visible.iter().counts_by(cause);
    let mut all = visible.into_iter().unique_by(cause);
    let mut notices = Vec::from_iter(
        all.by_ref()
            .take(NOTICES_MAX)
            .map(|finding| notice(finding, counts[&cause(&finding)], state, client)),
    );
    if let more @ 1.. = all.count() {
        notices.push(codes::more_guards_skipped(more));
    }
    if own.is_incomplete {
        notices.push(codes::too_many_overlaps());
    }
    notices
}

fn notice(finding: &witness::Finding, count: usize, state: &State, client: &Principal) -> Finding {
    let revision = finding.dismissal(state);

    let entry = state
        .history_at(revision)
        .filter(|_| finding.class.is_loss());
    let mut example = client.render(&describe(finding, state)).text;
    example.extend((count > 1).then(|| format!(" (and {} more with this cause)", count - 1)));
    let code = if entry.is_some() {
        codes::guard_was_lost
    } else {
        codes::guard_skipped
    };
    let own = finding
        .resources()
        .find(|key| client.sees(key.name.as_str()));
    Finding {
        resource: own.map(|key| format!("{}/{}", key.kind, key.name)),
        since: entry.map(|entry| time(entry.at)),
        // The controller would revert an undo.
        revision: entry
            .filter(|entry| !is_managed(entry))
            .map(|entry| entry.revision),
        dismissal: Some(revision),
        ..code(revision, (Kind::Policy, &finding.policy), example)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_check_is_not_awaited_and_blocks_one_thread() {
        let turn = Arc::default();
        let (release, released) = std::sync::mpsc::channel();
        let results = tokio::join!(
            ends_in_time(&turn, move || released.recv().unwrap()),
            ends_in_time(&turn, || {}),
            tokio::time::advance(WAIT_MAX),
        );
        assert_eq!(results, (false, false, ()));
        assert!(turn.try_lock().is_err());
        release.send(()).unwrap();
        drop(turn.lock().await);
        assert!(ends_in_time(&turn, || {}).await);
    }
}
