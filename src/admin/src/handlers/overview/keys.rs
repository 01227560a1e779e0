//! Reports the encryption keys that a node lacks or still needs, and the credentials that expire.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use itertools::Itertools as _;
use tokio::time::Instant;

use super::problems::{DAY_MILLIS, Rule, expiry_phrase, is_near};
use crate::Shared;
use crate::api::Alert;
use crate::cluster::Phase;
use crate::members::node_list;
use crate::model::Kind;
use crate::protocol::render::now;
use crate::secrets::rotation::{Holder, unreadable};
use crate::table::Snapshot;

/// The time for which a starting node waits to learn whether the others have a key that it lacks.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(15);
const CREDENTIAL_WARNING_DAYS: u64 = 7;
const NAMES_MAX: usize = 5;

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
    found.map(|(holder, key)| format!("wrong encryption key: {holder} needs the key {key}; give this node the `secrets.key_file` of the others"))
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

fn describe(secrets: &[(Holder, String)]) -> (String, String) {
    let names = secrets
        .iter()
        .take(NAMES_MAX)
        .map(|(holder, _)| holder.to_string());
    let more = (secrets.len() > NAMES_MAX).then(|| format!("{} more", secrets.len() - NAMES_MAX));
    (
        secrets.iter().map(|(_, key)| key).unique().join(", "),
        names.chain(more).join(", "),
    )
}

/// Returns the most urgent problem with this node's encryption keys.
pub(crate) fn problem(shared: &Shared) -> Option<Alert> {
    let node = shared.admin.cluster.node()?;
    if let secrets @ [_, ..] = &lacking(shared)[..] {
        let (keys, names) = describe(secrets);
        return Some(Rule::EncryptionKeysDiffer.critical(format!("Node {} lacks the encryption key {keys}", node.node_id()), format!("It cannot decrypt {names}. Give it the others' `secrets.key_file`, add an older key to `secrets.previous_key_files`, or upload those secrets again.")));
    }
    let key = shared.admin.live.keyring().file_ids().into_iter().next()?;
    let census = node.key_census();
    let old = unreadable(&shared.admin.cluster.state(), std::slice::from_ref(&key));
    if old.is_empty() {
        let others = Some(census.lacking(&key)).filter(|others| !others.is_empty())?;
        return Some(Rule::EncryptionKeysDiffer.warning(
            format!(
                "The encryption key {key} is missing on {}",
                node_list(&others)
            ),
            "Give all nodes the same `secrets.key_file`.",
        ));
    }
    let (keys, names) = describe(&old);
    let next = match &[census.lacking(&key), census.not_sealing_with(&key)]
        .into_iter()
        .find(|others| !others.is_empty())
    {
        None => "The leader is encrypting them again.".to_owned(),
        Some(others) => format!(
            "The leader encrypts them again once the key {key} is also `secrets.key_file` on {}.",
            node_list(others)
        ),
    };
    Some(Rule::EncryptionKeysDiffer.warning(
        format!("Secrets still need the old encryption key {keys}"),
        format!("They are in {names}. {next}"),
    ))
}

/// Returns a line that says so if `secrets.previous_key_files` can be removed.
pub(super) fn unused(shared: &Shared) -> Option<String> {
    let files = shared.admin.live.keyring().file_ids();
    let (key, previous) = files.split_first()?;
    let is_done = !previous.is_empty()
        && shared
            .admin
            .cluster
            .node()?
            .key_census()
            .not_sealing_with(key)
            .is_empty()
        && problem(shared).is_none();
    is_done.then(|| format!("no secret needs `secrets.previous_key_files` ({}); older backups, and replaced secrets in the history, may still need it", previous.join(", ")))
}

/// Returns the keys and passwords that expire within a week, and that this node has accepted in the last one.
pub(crate) fn expiring_credentials(shared: &Shared, table: &Snapshot) -> Vec<Alert> {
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
        let mut uses = shared.admin.metrics.uses_of(consumer).into_iter();
        uses.any(|(own, _, last)| {
            *own == **credential && last.plus_millis(CREDENTIAL_WARNING_DAYS * DAY_MILLIS) > now()
        })
    });
    used.map(|(consumer, credential, end)| {
let text = format!("The {credential} of consumer {consumer} {}", expiry_phrase(end));
let alert = Rule::CredentialExpiring.warning(text, "It was used in the last week. Give the client a new credential, and then remove this one.");
alert.about(Kind::Consumer, consumer.as_str())
}).collect()
}
