//! Finds the effects of a prune or rollback that are easy to overlook and hard to repair: losing a
//! certificate, a consumer or most resources, and bringing back an older certificate or a revoked credential.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::Value;

use super::Warnings;
use super::write_warnings::{dangling_warning, served_certificate};
use crate::listeners::Listener;
use crate::model::spec::{Chain, parse_certificate_resource, parse_expiry};
use crate::model::{Kind, Name, Operation, ResourceKey, State, Timestamp};
use crate::protocol::render::{now, time};
use crate::table::Snapshot;

/// The lists of a consumer's credentials: each with its name in messages, the field that labels an
/// entry, and the field that contains the secret. Other entries are shown and compared whole.
const CREDENTIALS: [(&str, &str, &str, &str); 4] = [
    ("apiKeys", "key", "name", "key"),
    ("passwords", "password of", "username", "password"),
    ("certificates", "certificate", "", ""),
    ("subjects", "subject", "", ""),
];

/// The number of resources from which deleting most of them is a risk.
const PRUNED_MIN: usize = 10;

/// The configuration before a write, as this node serves it.
pub(crate) struct Present<'a> {
    pub(crate) state: &'a State,
    pub(crate) table: &'a Snapshot,
    pub(crate) listeners: &'a [Listener],
}

/// Returns true if an operation on this resource can have a risk.
pub(crate) fn is_relevant(key: &ResourceKey) -> bool {
    matches!(
        key.kind,
        Kind::Certificate | Kind::AcmeIssuer | Kind::Consumer
    )
}

/// Returns the risk of a prune that deletes most of the `total` resources that it covers.
pub(crate) fn of_prune(deleted: usize, total: usize) -> Warnings {
    let is_risky = total >= PRUNED_MIN && 2 * deleted > total;
    let risk = is_risky.then(|| {
        format!(
            "the prune deletes {deleted} of {total} resources; check that the files are complete"
        )
    });
    Warnings::of_risks(Vec::from_iter(risk))
}

impl Present<'_> {
    /// Returns the risks of `operations`. `is_changed` selects the resources that the whole write
    /// changes or deletes.
    pub(crate) fn risks(
        &self,
        operations: &[Operation],
        is_changed: impl Fn(&ResourceKey) -> bool,
    ) -> Warnings {
        if !operations.iter().any(|it| is_relevant(it.key())) {
            return Warnings::default();
        }
        let of_kind = |kind| operations.iter().filter(move |it| it.key().kind == kind);
        let of_tls = of_kind(Kind::Certificate).chain(of_kind(Kind::AcmeIssuer));
        let mut risks = self.lost_certificates(of_tls.collect(), is_changed);
        risks.extend(of_kind(Kind::Certificate).filter_map(|it| self.older_certificate(it)));
        let past = past_consumers(self.state);
        risks.extend(of_kind(Kind::Consumer).filter_map(|operation| {
            let key = operation.key();
            match operation.spec() {
                None => Some(format!(
                    "{key}: this deletes it, so its credentials stop working"
                )),
                Some(spec) => {
                    let present = self
                        .state
                        .get(key)
                        .map(|stored| credentials(&stored.spec, Some(now())));
                    revived_credentials(key, spec, present, past.get(&key.name)?)
                }
            }
        }));
        Warnings::of_risks(risks)
    }

    /// Returns warnings about the resources that refer to those in `gone`, unless `is_excluded`
    /// selects them. Certificates and issuers are omitted, because they are among the risks.
    pub(crate) fn dangling(
        &self,
        mut gone: BTreeSet<ResourceKey>,
        is_excluded: impl Fn(&ResourceKey) -> bool,
    ) -> Vec<String> {
        gone.retain(|key| !matches!(key.kind, Kind::Certificate | Kind::AcmeIssuer));
        self.users(&gone, is_excluded)
    }

    fn users(
        &self,
        gone: &BTreeSet<ResourceKey>,
        is_excluded: impl Fn(&ResourceKey) -> bool,
    ) -> Vec<String> {
        let users = self.table.users_of(gone, is_excluded).into_iter();
        users
            .map(|(key, users)| dangling_warning(key, &users))
            .collect()
    }

    fn lost_certificates(
        &self,
        operations: Vec<&Operation>,
        is_changed: impl Fn(&ResourceKey) -> bool,
    ) -> Vec<String> {
        let deleted = operations.iter().filter(|it| it.spec().is_none());
        let gone: BTreeSet<ResourceKey> = deleted.map(|it| it.key().clone()).collect();
        if gone.is_empty() {
            return Vec::new();
        }
        let written = operations.iter().filter_map(|it| chain(it.spec()?));
        let ordered = operations.iter().filter_map(|it| {
            let spec = serde_json::from_slice(it.spec()?).ok()?;
            parse_certificate_resource(&spec).ok()?.spec.acme
        });
        let hosts = written.flat_map(|chain| chain.hosts);
        let covered: BTreeSet<String> = hosts.chain(ordered.flat_map(|it| it.hosts)).collect();
        let served = gone.iter().filter_map(|key| {
            let warning = served_certificate(key, self.table, self.listeners, &gone, &covered)?;
            Some(warning.replacen(": ", ": this deletes it, although ", 1))
        });
        served.chain(self.users(&gone, is_changed)).collect()
    }

    fn older_certificate(&self, operation: &Operation) -> Option<String> {
        let key = operation.key();
        let new = chain(operation.spec()?)?;
        let present = chain(&self.state.get(key)?.spec)?;
        let is_older = (new.not_before, new.not_after) < (present.not_before, present.not_after);
        let end = |chain: &Chain| time(Timestamp::of_seconds(chain.not_after));
        is_older.then(|| {
            format!(
                "{key}: this brings back an older certificate, which expires at {} instead of {}",
                end(&new),
                end(&present)
            )
        })
    }
}

/// Returns the revoked credentials that an ordinary write brings back. Enabling a consumer or extending a key is deliberate.
pub(crate) fn of_consumers(state: &State, operations: &[Operation]) -> Warnings {
    let past = LazyCell::new(|| past_consumers(state));
    let consumers = operations
        .iter()
        .filter(|operation| operation.key().kind == Kind::Consumer);
    let risks = consumers.filter_map(|operation| {
        let key = operation.key();
        let present = state.get(key).map(|stored| credentials(&stored.spec, None));
        revived_credentials(key, operation.spec()?, present, past.get(&key.name)?)
    });
    Warnings::of_risks(risks.collect())
}

/// Returns the earlier specs of each consumer, as far as the history retains them.
fn past_consumers(state: &State) -> BTreeMap<&Name, Vec<&Bytes>> {
    let mut past: BTreeMap<&Name, Vec<&Bytes>> = BTreeMap::new();
    let changes = state.history().flat_map(|entry| &entry.changes);
    for change in changes.filter(|change| change.key.kind == Kind::Consumer) {
        let specs = change.before.iter().map(|version| &version.spec);
        past.entry(&change.key.name).or_default().extend(specs);
    }
    past
}

fn revived_credentials(
    key: &ResourceKey,
    spec: &[u8],
    present: Option<BTreeMap<String, String>>,
    past: &[&Bytes],
) -> Option<String> {
    let mut added = credentials(spec, Some(now()));
    added.retain(|identity, _| present.as_ref().is_none_or(|it| !it.contains_key(identity)));
    let mut revived = Vec::new();
    for earlier in past.iter().rev() {
        if added.is_empty() {
            break;
        }
        revived.extend(
            credentials(earlier, Some(Timestamp(0)))
                .keys()
                .filter_map(|it| added.remove(it)),
        );
    }
    (!revived.is_empty()).then(|| {
        format!(
            "{key}: this brings back credentials that were revoked since: {}; remove them to keep them revoked",
            revived.join(", ")
        )
    })
}

fn chain(spec: &Bytes) -> Option<Chain> {
    let spec: Value = serde_json::from_slice(spec).ok()?;
    Chain::read(spec["certificate"].as_str()?).ok()
}

/// Returns the credentials of a stored consumer that work at a time, or else all, each with its description.
fn credentials(spec: &[u8], at: Option<Timestamp>) -> BTreeMap<String, String> {
    let spec: Value = serde_json::from_slice(spec).unwrap_or_default();
    let mut found = BTreeMap::new();
    if spec["enabled"] == false && at.is_some() {
        return found;
    }
    for (list, noun, label, secret) in CREDENTIALS {
        for entry in spec[list].as_array().into_iter().flatten() {
            if entry["expiresAt"]
                .as_str()
                .is_some_and(|text| parse_expiry(text).is_ok_and(|end| Some(end) < at))
            {
                continue;
            }
            let part = |field| entry.get(field).unwrap_or(entry);
            found.insert(
                format!("{list} {}", part(secret)),
                format!("{noun} {}", part(label)),
            );
        }
    }
    found
}
