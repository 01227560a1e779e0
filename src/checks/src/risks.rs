//! Finds the effects of a prune or rollback that are easy to overlook and hard to repair: losing a
//! certificate, a consumer or most resources, and bringing back an older certificate or a revoked credential.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::witness::FileListener;
use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_model::spec::{Chain, RevocationLists, parse_certificate_resource, parse_expiry};
use raftgate_model::{Kind, Name, Operation, ResourceKey, State, Timestamp};
use raftgate_table::Snapshot;
use raftgate_table::acme::DEFAULT;
use serde_json::Value;

use crate::certificates::date;
use crate::{Fact, Finding, codes};

/// The lists of a consumer's credentials: each with its name in messages, the field that labels an
/// entry, and the field that contains the secret. Other entries are shown and compared whole.
const CREDENTIALS: [(&str, &str, &str, &str); 5] = [
    ("apiKeys", "key", "name", "key"),
    ("signingKeys", "signing key", "issuer", "secret"),
    ("passwords", "password of", "username", "password"),
    ("certificates", "certificate", "", ""),
    ("subjects", "subject", "", ""),
];

/// The number of resources from which deleting most of them is a risk.
const PRUNED_MIN: usize = 10;

/// The configuration before a write, as this node serves it.
#[derive(Debug)]
pub struct Present<'a> {
    /// The stored resources.
    pub state: &'a State,
    /// Their table.
    pub table: Arc<Snapshot>,
    /// The HTTP and HTTPS listeners.
    pub listeners: Vec<FileListener>,
    /// The current time.
    pub now: Timestamp,
}

/// Returns true if an operation on this resource can have a risk.
pub fn is_relevant(key: &ResourceKey) -> bool {
    matches!(
        key.kind,
        Kind::Certificate | Kind::AcmeIssuer | Kind::Consumer | Kind::Listener
    )
}

/// Returns the risk of a prune that deletes most of the `total` resources that it covers.
pub fn of_prune(deleted: usize, total: usize) -> Option<Finding> {
    (total >= PRUNED_MIN && 2 * deleted > total).then(|| codes::large_prune(deleted, total))
}

impl Present<'_> {
    /// Returns the risks of `operations`. `is_changed` selects the resources that the whole write
    /// changes or deletes.
    pub fn risks(
        &self,
        operations: &[Operation],
        is_changed: impl Fn(&ResourceKey) -> bool,
    ) -> Vec<Finding> {
        if !operations.iter().any(|it| is_relevant(it.key())) {
            return Vec::new();
        }
        let of_kind = |kind| operations.iter().filter(move |it| it.key().kind == kind);
        let of_tls = of_kind(Kind::Certificate).chain(of_kind(Kind::AcmeIssuer));
        let mut risks = self.lost_certificates(of_tls.collect(), is_changed);
        risks.extend(of_kind(Kind::Certificate).filter_map(|it| self.older_certificate(it)));
        risks.extend(
            of_kind(Kind::Listener)
                .flat_map(|operation| of_listener(self.state, operation, self.now)),
        );
        let past = past_consumers(self.state);
        risks.extend(of_kind(Kind::Consumer).filter_map(|operation| {
            let key = operation.key();
            match operation.spec() {
                None => Some(codes::consumer_deleted(key)),
                Some(spec) => {
                    let present = self
                        .state
                        .get(key)
                        .map(|stored| credentials(&stored.spec, Some(self.now)));
                    revived_credentials(key, spec, present, past.get(&key.name)?, self.now)
                }
            }
        }));
        risks
    }

    /// Returns warnings about the resources that refer to those in `gone`, unless `is_excluded`
    /// selects them. Certificates and issuers are omitted, because they are among the risks.
    pub fn dangling(
        &self,
        mut gone: BTreeSet<ResourceKey>,
        is_excluded: impl Fn(&ResourceKey) -> bool,
    ) -> Vec<Finding> {
        gone.retain(|key| !matches!(key.kind, Kind::Certificate | Kind::AcmeIssuer));
        self.users(&gone, is_excluded, codes::still_used)
    }

    /// Returns the warnings about the resources that a transaction deletes explicitly, which are no risks.
    pub fn deletes(&self, gone: &BTreeSet<ResourceKey>, operations: &[Operation]) -> Vec<Finding> {
        // A written certificate may cover the same hosts.
        let is_replaced = operations.iter().any(|operation| {
            operation.key().kind == Kind::Certificate && operation.spec().is_some()
        });
        let served = gone
            .iter()
            .filter(|_| !is_replaced && self.listeners.iter().any(|listener| listener.is_secured));
        let served = served.filter_map(|key| {
            Some(codes::still_served(
                key,
                self.usage(key, gone, &BTreeSet::new())?,
            ))
        });
        let changed = BTreeSet::from_iter(operations.iter().map(Operation::key));
        served
            .chain(self.users(gone, |key| changed.contains(key), codes::still_used))
            .collect()
    }

    fn users(
        &self,
        gone: &BTreeSet<ResourceKey>,
        is_excluded: impl Fn(&ResourceKey) -> bool,
        code: fn(Fact, Fact, &'static str) -> Finding,
    ) -> Vec<Finding> {
        let findings = self
            .table
            .users_of(gone, is_excluded)
            .into_iter()
            .map(|(key, users)| {
                let mut names = Vec::from_iter(users.named.iter().map(Fact::from));
                let more = users.count - names.len();
                let last = if more > 0 {
                    format!("{more} more").into()
                } else {
                    names.pop().unwrap_or_default()
                };
                let users = if names.is_empty() {
                    last.then(" refers")
                } else {
                    Fact::list(names, ", ")
                        .then(" and ")
                        .then(last)
                        .then(" refer")
                };
                code(
                    key.into(),
                    users,
                    key.kind.info().if_deleted.unwrap_or_default(),
                )
            });
        findings.collect()
    }

    /// Says for which hosts `key` is the only certificate or the issuer. The write adds certificates for `covered`.
    fn usage(
        &self,
        key: &ResourceKey,
        gone: &BTreeSet<ResourceKey>,
        covered: &BTreeSet<String>,
    ) -> Option<String> {
        let table = &self.table;
        if key.kind == Kind::AcmeIssuer {
            table.acme_issuer(&key.name)?.spec.routes.as_ref()?;
            return Some("the hosts of routes get their certificates from it".to_owned());
        }
        let certificate = table
            .certificate(&key.name)
            .filter(|_| key.kind == Kind::Certificate)?;
        let is_lost = |host: &str| {
            table
                .resources_listing(host)
                .all(|other| gone.contains(&ResourceKey::new(key.kind, other.clone())))
        };
        let hosts = certificate
            .hosts
            .iter()
            .map(String::as_str)
            .filter(|host| !covered.contains(*host) && is_lost(host));
        let is_last_default =
            table.resources_listing(DEFAULT).contains(&key.name) && is_lost(DEFAULT);
        let hosts = hosts
            .chain(is_last_default.then_some("all hosts without a certificate"))
            .join(", ");
        let secured = self.listeners.iter().filter(|listener| listener.is_secured);
        (!hosts.is_empty()).then(|| {
            match &*secured.map(|listener| listener.open.name()).join(", ") {
                "" => format!("the HTTPS listeners of other nodes may use it for {hosts}"),
                listeners => format!("listener {listeners} uses it for {hosts}"),
            }
        })
    }

    fn lost_certificates(
        &self,
        operations: Vec<&Operation>,
        is_changed: impl Fn(&ResourceKey) -> bool,
    ) -> Vec<Finding> {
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
            Some(codes::certificate_deleted(
                key,
                self.usage(key, &gone, &covered)?,
            ))
        });
        served
            .chain(self.users(&gone, is_changed, codes::certificate_still_used))
            .collect()
    }

    fn older_certificate(&self, operation: &Operation) -> Option<Finding> {
        let key = operation.key();
        let new = chain(operation.spec()?)?;
        let present = chain(&self.state.get(key)?.spec)?;
        let is_older = (new.not_before, new.not_after) < (present.not_before, present.not_after);
        is_older
            .then(|| codes::older_certificate(key, date(new.not_after), date(present.not_after)))
    }
}

/// Returns the revoked credentials that an ordinary write brings back. Enabling a consumer or
/// extending a key is deliberate.
pub fn of_credentials(state: &State, operations: &[Operation], now: Timestamp) -> Vec<Finding> {
    let past = LazyCell::new(|| past_consumers(state));
    let consumers = operations
        .iter()
        .filter(|operation| operation.key().kind == Kind::Consumer);
    let risks = consumers.filter_map(|operation| {
        let key = operation.key();
        let present = state.get(key).map(|stored| credentials(&stored.spec, None));
        revived_credentials(key, operation.spec()?, present, past.get(&key.name)?, now)
    });
    let listeners = operations
        .iter()
        .filter(|operation| operation.key().kind == Kind::Listener);
    risks
        .chain(listeners.flat_map(|operation| of_listener(state, operation, now)))
        .collect()
}

/// Returns the revoked certificates that a listener accepts again, and its new lists that have already expired.
fn of_listener(state: &State, operation: &Operation, now: Timestamp) -> Vec<Finding> {
    let lists = |spec: &Bytes| {
        let spec: Value = serde_json::from_slice(spec).ok()?;
        spec["tls"].get("clientCA")?;
        let text = spec["tls"]["clientCRL"].as_str().unwrap_or_default();
        Some(RevocationLists::read(text.as_bytes(), &[]).unwrap_or_default())
    };
    let key = operation.key();
    let old = state
        .get(key)
        .and_then(|stored| lists(&stored.spec))
        .unwrap_or_default();
    let Some(new) = operation.spec().and_then(lists).filter(|new| *new != old) else {
        return Vec::new();
    };
    // A newer list may omit certificates, because they have expired or the CA has released them.
    let lifted = old
        .lifted_by(&new)
        .filter(|_| new.made_at() <= old.made_at());
    let lifted = lifted
        .map(|(issuer, count)| format!("client certificates of {issuer} ({count})"))
        .join(", ");
    let expired = new.expiring(now).filter(|(_, end)| *end <= now);
    let expired = expired.map(|(issuer, end)| {
        codes::revocation_list_expired(key, issuer.to_owned(), date(end.seconds()))
    });
    expired
        .chain((!lifted.is_empty()).then(|| codes::revocations_lifted(key, lifted)))
        .collect()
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
    now: Timestamp,
) -> Option<Finding> {
    let mut added = credentials(spec, Some(now));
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
    (!revived.is_empty()).then(|| codes::credentials_revived(key, revived.join(", ")))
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
            // An encrypted secret has another ciphertext after each write.
            let identity = entry.get("publicKey").or(part(secret).get("secretDigest"));
            found.insert(
                format!("{list} {}", identity.unwrap_or(part(secret))),
                format!("{noun} {}", part(label)),
            );
        }
    }
    found
}
