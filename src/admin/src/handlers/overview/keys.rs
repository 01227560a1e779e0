//! Reports the encryption keys that a node lacks or still needs, and the credentials that expire.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_checks::{Fact, Finding, codes};
use raftgate_identity::secrets::rotation::{Holder, unreadable};
use raftgate_model::Kind;
use raftgate_table::Snapshot;
use tokio::time::Instant;

use super::expiry::{DAY_MILLIS, expiry_phrase, is_near};
use crate::Shared;
use crate::cluster::Phase;
use crate::protocol::render::node_list;
use crate::protocol::render::now;
use crate::upgrade::RAISE_COMMAND;

/// The time for which a starting node waits to learn whether the others have a key that it lacks.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(15);
const CREDENTIAL_WARNING_DAYS: u64 = 7;

/// The check of a starting node's keys. It never fails after it has passed, because one write could
/// otherwise take many nodes out of service.
#[derive(Debug)]
pub(crate) struct StartCheck {
    deadline: Instant,
    has_passed: AtomicBool,
}

impl StartCheck {
    pub(crate) fn new() -> StartCheck {
        StartCheck {
            deadline: Instant::now() + CENSUS_TIMEOUT,
            has_passed: AtomicBool::new(false),
        }
    }
}

/// Returns the reason why a node that has its first table is not ready.
pub(crate) fn obstacle(shared: &Shared) -> Option<String> {
    let StartCheck {
        deadline,
        has_passed,
    } = &shared.key_check;
    if has_passed.load(Relaxed) || *shared.admin.phase.borrow() != Phase::Serving {
        return None;
    }
    let census = shared
        .admin
        .cluster
        .node()
        .map(|node| node.key_census())
        .unwrap_or_default();
    let mut lacking = lacking(shared).into_iter();
    let found = lacking.find(|(_, key)| {
        census
            .majority_has(key)
            .unwrap_or(Instant::now() < *deadline)
    });
    has_passed.fetch_or(found.is_none(), Relaxed);
    let (holder, key) = found?;
    Some(format!(
        "wrong encryption key: {holder} needs the key {key}; give this node the \
         `secrets.key_file` of the others"
    ))
}

/// Lets the check pass, even if no client requests `/readyz`.
pub(crate) async fn check_start(shared: Weak<Shared>) {
    while shared.upgrade().is_some_and(|shared| {
        obstacle(&shared).is_some() || !shared.key_check.has_passed.load(Relaxed)
    }) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn lacking(shared: &Shared) -> Vec<(Holder, String)> {
    unreadable(
        &shared.admin.cluster.state(),
        &shared.admin.live.keyring().key_ids().collect_vec(),
    )
}

fn describe(secrets: &[(Holder, String)]) -> (String, Fact) {
    let holders = secrets.iter().map(|(holder, _)| match holder {
        Holder::Resource(key) => key.into(),
        other => Fact::unscoped(other.to_string()),
    });
    (
        secrets.iter().map(|(_, key)| key).unique().join(", "),
        Fact::some_of(holders),
    )
}

/// Returns the most urgent problem with this node's encryption keys.
pub(crate) fn problem(shared: &Shared) -> Option<Finding> {
    let node = shared.admin.cluster.node()?;
    if let secrets @ [_, ..] = &lacking(shared)[..] {
        let (keys, names) = describe(secrets);
        return Some(codes::key_missing(node.node_id(), keys, names));
    }
    let key = shared.admin.live.keyring().file_ids().into_iter().next()?;
    let census = node.key_census();
    let old = unreadable(&shared.admin.cluster.state(), std::slice::from_ref(&key));
    if old.is_empty() {
        let others = Some(census.lacking(&key)).filter(|others| !others.is_empty())?;
        return Some(codes::key_not_shared(key, node_list(&others)));
    }
    let (keys, names) = describe(&old);
    let behind = [census.lacking(&key), census.not_sealing_with(&key)];
    Some(match behind.iter().find(|others| !others.is_empty()) {
        None => codes::key_in_rotation(keys, names),
        Some(others) => codes::key_rotation_waits(keys, names, key, node_list(others)),
    })
}

/// Returns a line that says whether `secrets.previous_key_files` can be removed, once no resource needs them.
pub(super) fn unused(shared: &Shared) -> Option<String> {
    let files = shared.admin.live.keyring().file_ids();
    let (key, previous) = files.split_first()?;
    let node = shared.admin.cluster.node()?;
    if previous.is_empty()
        || !node.key_census().not_sealing_with(key).is_empty()
        || problem(shared).is_some()
    {
        return None;
    }
    let files = format!("`secrets.previous_key_files` ({})", previous.join(", "));
    Some(match node.members_to_compact(key).as_deref() {
        Some([]) => format!("no secret needs {files}; older backups may still need it"),
        Some(members) => format!(
            "{files} can still decrypt secrets in the log of {}, until it is compacted",
            node_list(members)
        ),
        None if !node.state().is_upgraded() => format!(
            "keep {files} until the history is encrypted again, which needs `{RAISE_COMMAND}`"
        ),
        None => format!("keep {files} until the leader has encrypted the remaining secrets again"),
    })
}

/// Returns the keys and passwords that expire within a week, and that this node has accepted in the last one.
pub(crate) fn expiring_credentials(shared: &Shared, table: &Snapshot) -> Vec<Finding> {
    let near = table
        .consumers()
        .expiries()
        .filter(|(.., end)| is_near(*end, CREDENTIAL_WARNING_DAYS));
    let enabled = near.filter(|(name, ..)| {
        table
            .consumers()
            .get(name)
            .is_some_and(|consumer| consumer.spec.enabled)
    });
    let used = enabled.filter(|(consumer, credential, _)| {
        let mut uses = shared.admin.records.uses_of(consumer).into_iter();
        uses.any(|(own, _, last)| {
            *own == **credential && last.plus_millis(CREDENTIAL_WARNING_DAYS * DAY_MILLIS) > now()
        })
    });
    used.map(|(consumer, credential, end)| {
        codes::credential_expiring((Kind::Consumer, consumer), credential, expiry_phrase(end))
    })
    .collect()
}
