//! Compiles the status documents of ACME: issued certificates, and the challenges of open orders and checks.

use std::cmp::Reverse;
use std::sync::{Arc, LazyLock};

use imbl::{OrdMap, OrdSet};
use raftgate_identity::secrets::{Keyring, OpenError, SecretLocation};
use raftgate_model::Stored as _;
use raftgate_model::acme::{AcmeAccount, Challenge, DnsCheck, Issued, Order, SealedCopies};
use raftgate_model::spec::Chain;
use raftgate_model::{Kind, Name, Revision, Status, Timestamp};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::Certificate;

#[derive(Debug)]
struct Entry {
    id: String,
    server: String,
    hosts: Vec<String>,
    issued_at: Timestamp,
    certificate: Result<Arc<Certificate>, String>,
}

/// An issued certificate that can be served.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) certificate: &'a Arc<Certificate>,
    /// Whether its CA is neither the issuer's nor the fallback's. It may be a staging CA.
    pub(crate) is_former: bool,
    pub(super) server: &'a str,
    /// The hosts for which it is stored.
    pub(super) hosts: &'a [String],
}

/// The compiled form of one [`Status`]. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub(super) struct IssuedCertificates {
    status: Status,
    by_id: OrdMap<String, Arc<Entry>>,
    by_host: OrdMap<String, Vec<Arc<Entry>>>,
    challenges: Arc<[Challenge]>,
    /// The responses to the probes of the DNS check, by their tokens.
    probes: OrdMap<String, String>,
    /// The host and the token of each probe.
    probed_hosts: OrdSet<(String, String)>,
}

impl IssuedCertificates {
    pub(super) fn follow(&mut self, status: &Status, keyring: &Keyring) {
        let old = std::mem::replace(&mut self.status, status.clone());
        let mut has_changed_order = false;
        for key in status.changes_since(&old) {
            has_changed_order |= key.starts_with(Order::PREFIX);
            if let Some(id) = key.strip_prefix(DnsCheck::PREFIX) {
                let probe_in = |status| DnsCheck::read(status, id)?.probe;
                self.replace_probe(probe_in(&old), probe_in(status));
            }
            if let Some(id) = key.strip_prefix(Issued::PREFIX) {
                self.remove(id);
                if let Some(issued) = Issued::read(status, id) {
                    self.insert(id, issued, keyring);
                }
            }
        }
        if has_changed_order {
            let orders = Order::all(status);
            self.challenges = orders.flat_map(|(_, order)| order.challenges).collect();
        }
    }

    fn replace_probe(&mut self, old: Option<Challenge>, new: Option<Challenge>) {
        if let Some(old) = old {
            self.probes.remove(&old.token);
            self.probed_hosts.remove(&(old.host, old.token));
        }
        if let Some(new) = new {
            self.probed_hosts.insert((new.host, new.token.clone()));
            self.probes.insert(new.token, new.key_authorization);
        }
    }

    /// Returns the response to the probe with this token.
    pub(super) fn probe(&self, token: &str) -> Option<&str> {
        self.probes.get(token).map(String::as_str)
    }

    pub(super) fn is_probed(&self, host: &str) -> bool {
        let start = (host.to_ascii_lowercase(), String::new());
        let next = self.probed_hosts.get_next(&start);
        next.is_some_and(|(probed, _)| *probed == start.0)
    }

    fn insert(&mut self, id: &str, issued: Issued, keyring: &Keyring) {
        let entry = Arc::new(Entry {
            id: id.to_owned(),
            certificate: compile(id, &issued, keyring).map(Arc::new),
            server: issued.server,
            hosts: issued.hosts,
            issued_at: issued.issued_at,
        });
        for host in &entry.hosts {
            let entries = self.by_host.entry(host.clone()).or_default();
            entries.push(Arc::clone(&entry));
        }
        self.by_id.insert(id.to_owned(), entry);
    }

    fn remove(&mut self, id: &str) {
        let Some(entry) = self.by_id.remove(id) else {
            return;
        };
        for host in &entry.hosts {
            let mut entries = self.by_host.remove(host).unwrap_or_default();
            entries.retain(|other| other.id != id);
            if !entries.is_empty() {
                self.by_host.insert(host.clone(), entries);
            }
        }
    }

    /// Returns the usable certificates that list `host`: those of current CAs first, then the newest.
    pub(super) fn of(&self, host: &str, is_current: impl Fn(&str) -> bool) -> Vec<Candidate<'_>> {
        let mut entries: Vec<_> = self.by_host.get(host).into_iter().flatten().collect();
        entries.sort_by_key(|it| (!is_current(&it.server), Reverse(it.issued_at), &it.id));
        let usable = entries.into_iter().filter_map(|entry| {
            Some(Candidate {
                certificate: entry.certificate.as_ref().ok()?,
                is_former: !is_current(&entry.server),
                server: &entry.server,
                hosts: &entry.hosts,
            })
        });
        usable.collect()
    }

    pub(super) fn error(&self, id: &str) -> Option<&str> {
        let certificate = self.by_id.get(id)?.certificate.as_ref();
        certificate.err().map(String::as_str)
    }

    pub(super) fn status(&self) -> &Status {
        &self.status
    }

    pub(super) fn challenges(&self) -> &[Challenge] {
        &self.challenges
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }
}

fn compile(id: &str, issued: &Issued, keyring: &Keyring) -> Result<Certificate, String> {
    let key = open_copies(keyring, &Issued::key(id), &issued.private_key).map_err(|error| {
        format!(
            "the private key cannot be decrypted: {error}; or replace it with `raftgate \
             certificate renew`"
        )
    })?;
    let (chain, key) = Chain::read_stored(&issued.chain, &key).map_err(|it| it.to_string())?;
    Ok(Certificate {
        name: Name::generated(
            &STATUS_OWNER,
            issued.hosts.first().map_or("", String::as_str),
        ),
        created_revision: Revision::ZERO,
        revision: Revision::ZERO,
        chain_end: chain.end(),
        hosts: chain.hosts,
        is_default: false,
        not_before: chain.not_before,
        not_after: chain.not_after,
        key: Arc::new(key),
        spec: issued.chain.clone().into(),
    })
}

/// The name used in place of a resource's, because status documents belong to none.
static STATUS_OWNER: LazyLock<Name> = LazyLock::new(|| Name::new("acme").expect("a valid name"));

/// Returns the location of the secret in the status document with this key.
pub fn secret_location(key: &str) -> SecretLocation<'_> {
    SecretLocation {
        kind: Kind::AcmeIssuer,
        name: &STATUS_OWNER,
        field: key,
    }
}

/// The reason why the secret of a status document cannot be decrypted.
#[derive(Debug, Error)]
pub enum CopiesError {
    /// There is no copy.
    #[error("it is missing")]
    Missing,
    /// No copy can be decrypted. This is the error of the newest.
    #[error(transparent)]
    Sealed(#[from] OpenError),
}

/// Decrypts the secret of the status document `key`.
pub fn open_copies(
    keyring: &Keyring,
    key: &str,
    copies: &SealedCopies,
) -> Result<Zeroizing<Vec<u8>>, CopiesError> {
    let opened = copies
        .iter()
        .map(|copy| keyring.open(secret_location(key), copy));
    let best = opened
        .min_by_key(Result::is_err)
        .ok_or(CopiesError::Missing)?;
    Ok(best?)
}

/// Returns the URL of the account with this ID, once the CA has created it.
pub fn account_url(status: &Status, keyring: &Keyring, id: &str) -> Option<String> {
    let plain = open_copies(
        keyring,
        &AcmeAccount::key(id),
        &AcmeAccount::read(status, id)?.credentials,
    )
    .ok()?;
    let credentials: serde_json::Value = serde_json::from_slice(&plain).ok()?;
    Some(credentials["id"].as_str()?.to_owned())
}
