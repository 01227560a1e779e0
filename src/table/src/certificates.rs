//! Selects a certificate by the server name that the client sends (SNI, RFC 6066 §3).
//!
//! An exact name is preferred, then a single-label wildcard (RFC 6125 §6.4.3), then the default.
//! Ties go to the oldest certificate, then to the first by name. As with routes, a later write
//! therefore cannot take over a host. A certificate that is not valid now is used only if no valid
//! one covers the host. A certificate from an issuer's former CA comes after all others, because
//! that CA may be a staging one.
//!
//! The maps are persistent, like the rest of the table. An update costs time in proportion to the
//! change, and open connections keep their original certificate.

use std::borrow::Cow;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use raftgate_base::time;
use raftgate_identity::secrets::{Keyring, SecretLocation};
use raftgate_model::hostname::wildcard_of;
use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::Chain;
use raftgate_model::spec::{CertificateSpec, Secret, parse_certificate_resource};
use raftgate_model::{Kind, Name, Resource, Revision, Timestamp};

use super::acme::{DEFAULT, Request};
use super::certificate::Certificate;
use super::compile::{Compilation, Compiled, reason};
use super::index::key::{TextMap, text_map};
use super::snapshot::Snapshot;

/// The certificates for one host, in order of precedence.
type Ranked = OrdMap<(Revision, Name), Arc<Certificate>>;

/// All certificates of one revision.
#[derive(Debug, Clone)]
pub(super) struct Certificates {
    all: OrdMap<Name, Arc<Certificate>>,
    /// The certificates by exact hostname.
    exact: TextMap<String, Ranked>,
    /// The wildcard certificates by the suffix after `*.`.
    wildcard: TextMap<String, Ranked>,
    defaults: Ranked,
}

impl Default for Certificates {
    fn default() -> Certificates {
        Certificates {
            all: OrdMap::new(),
            exact: text_map(),
            wildcard: text_map(),
            defaults: OrdMap::new(),
        }
    }
}

impl Certificates {
    pub(super) fn insert(&mut self, certificate: Certificate) {
        let certificate = Arc::new(certificate);
        let rank = rank(&certificate);
        for host in indexed_hosts(&certificate).iter() {
            let (map, host) = match host.strip_prefix("*.") {
                Some(suffix) => (&mut self.wildcard, suffix),
                None => (&mut self.exact, host.as_str()),
            };
            map.entry(host.to_owned())
                .or_default()
                .insert(rank.clone(), Arc::clone(&certificate));
        }
        if certificate.is_default {
            self.defaults.insert(rank, Arc::clone(&certificate));
        }
        self.all.insert(certificate.name.clone(), certificate);
    }

    pub(super) fn remove(&mut self, name: &Name) {
        let Some(certificate) = self.all.remove(name) else {
            return;
        };
        let rank = rank(&certificate);
        for host in indexed_hosts(&certificate).iter() {
            let (map, host) = match host.strip_prefix("*.") {
                Some(suffix) => (&mut self.wildcard, suffix),
                None => (&mut self.exact, host.as_str()),
            };
            let Some(ranked) = map.get_mut(host) else {
                continue;
            };
            ranked.remove(&rank);
            if ranked.is_empty() {
                map.remove(host);
            }
        }
        self.defaults.remove(&rank);
    }

    /// Removes a host from the index, to simulate corruption.
    #[cfg(test)]
    pub(super) fn damage(&mut self, host: &str) {
        self.exact.remove(host);
    }

    pub(super) fn get(&self, name: &Name) -> Option<&Arc<Certificate>> {
        self.all.get(name)
    }

    /// Returns the certificates that list exactly this hostname or wildcard.
    fn of_host(&self, host: &str) -> Option<&Ranked> {
        match host.strip_prefix("*.") {
            _ if host == DEFAULT => Some(&self.defaults),
            Some(suffix) => self.wildcard.get(suffix),
            None => self.exact.get(host),
        }
    }

    /// Returns true if the certificate is indexed under all its hosts, and is among the defaults
    /// only if it is marked as one.
    pub(super) fn is_indexed(&self, certificate: &Certificate) -> bool {
        let rank = rank(certificate);
        let is_there =
            |ranked: Option<&Ranked>| ranked.is_some_and(|ranked| ranked.contains_key(&rank));
        indexed_hosts(certificate)
            .iter()
            .all(|host| is_there(self.of_host(host)))
            && self.defaults.contains_key(&rank) == certificate.is_default
    }
}

/// Returns the hosts for which any listener may serve the certificate. For one from Kubernetes,
/// the controller chooses them, because a tenant can write any host into it.
fn indexed_hosts(certificate: &Certificate) -> Cow<'_, [String]> {
    ManagedBy::of(&certificate.spec).map_or(Cow::Borrowed(&certificate.hosts), |it| it.hosts.into())
}

fn rank(certificate: &Certificate) -> (Revision, Name) {
    (certificate.created_revision, certificate.name.clone())
}

/// A certificate, and whether it is from a former CA.
type Ranking<'a> = (bool, &'a Arc<Certificate>);

/// Returns the first candidate that is valid at `now`, or else the first one. Those of former CAs
/// count as the last.
pub(super) fn best_at<'a>(
    candidates: impl IntoIterator<Item = Ranking<'a>>,
    now: Timestamp,
) -> Option<&'a Arc<Certificate>> {
    let best = candidates
        .into_iter()
        .min_by_key(|(is_former, it)| (!it.is_valid_at(now.seconds()), *is_former));
    best.map(|(_, certificate)| certificate)
}

pub(super) fn now() -> Timestamp {
    Timestamp::of(time::wall())
}

impl Snapshot {
    /// Returns the certificate of the resource with the given name.
    pub fn certificate(&self, name: &Name) -> Option<&Arc<Certificate>> {
        match self.acme.requests.get(name) {
            Some(request) => best_at(self.candidates_of(request, DEFAULT), now()),
            None => self.certificates.get(name),
        }
    }

    /// Returns the certificates with which a resource can serve `pattern`: the issued ones, and
    /// then the one in its document.
    pub(super) fn candidates_of(&self, request: &Request, pattern: &str) -> Vec<Ranking<'_>> {
        let lists = |it: &&Arc<Certificate>| {
            let wildcard = wildcard_of(pattern);
            let mut hosts = it.hosts.iter();
            pattern == DEFAULT || hosts.any(|it| it == pattern || Some(it) == wildcard.as_ref())
        };
        let own = self.certificates.get(&request.name).filter(lists);
        let issued = self.acme.issued_for(request, pattern).into_iter();
        let issued = issued.map(|it| (it.is_former, it.certificate));
        issued.chain(own.map(|it| (false, it))).collect()
    }

    /// Returns the certificate for a client that sent the server name `sni`, or the default
    /// certificate. Returns `None` if neither exists.
    pub fn certificate_for(&self, sni: Option<&str>) -> Option<&Arc<Certificate>> {
        let of_host = sni.and_then(|host| {
            let is_lower = !host.bytes().any(|byte| byte.is_ascii_uppercase());
            let host = if is_lower {
                Cow::Borrowed(host)
            } else {
                Cow::Owned(host.to_ascii_lowercase())
            };
            self.certificate_covering(&host)
        });
        of_host.or_else(|| best_at(self.candidates(DEFAULT), now()))
    }

    /// Works like [`Snapshot::certificate_for`] for a lowercase host, but ignores the defaults.
    pub fn certificate_covering(&self, host: &str) -> Option<&Arc<Certificate>> {
        self.certificate_covering_at(host, now())
    }

    /// Works like [`Snapshot::certificate_covering`] at the time `now`.
    pub fn certificate_covering_at(&self, host: &str, now: Timestamp) -> Option<&Arc<Certificate>> {
        // The usual case needs no allocation.
        if self.acme.requests_of(host).is_empty()
            && let Some(exact) = self
                .certificates_of(host)
                .next()
                .filter(|it| it.is_valid_at(now.seconds()))
        {
            return Some(exact);
        }
        // A host's own certificate is not renewed while its issuer has one for the wildcard.
        let renewed = self.route_wildcard_of(host);
        let wildcard = wildcard_of(host);
        let patterns = || [Some(host), wildcard.as_deref()].into_iter().flatten();
        let of_resources = patterns().flat_map(|pattern| self.candidates(pattern));
        let of_routes = (renewed.as_deref().into_iter().chain(patterns()))
            .filter(|pattern| self.index.hosts().contains(pattern))
            .flat_map(|pattern| self.acme.issued_for_routes(pattern))
            .map(|it| (it.is_former, it.certificate));
        best_at(of_resources.chain(of_routes), now)
    }

    /// Returns the certificates of the resources that list `pattern`, in order of precedence. Within
    /// a resource, an issued certificate precedes the one in the document.
    fn candidates(&self, pattern: &str) -> Vec<Ranking<'_>> {
        let requests = self.acme.requests_of(pattern).iter();
        let issued = requests.flat_map(|request| {
            let rank = (request.created_revision, &request.name);
            let issued = self.acme.issued_for(request, pattern);
            issued
                .into_iter()
                .map(move |it| (rank, (it.is_former, it.certificate)))
        });
        let own = self
            .certificates_of(pattern)
            .map(|it| ((it.created_revision, &it.name), (false, it)));
        let mut ranked: Vec<_> = issued.chain(own).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked
            .into_iter()
            .map(|(_, certificate)| certificate)
            .collect()
    }

    /// Returns true if a `Certificate` covers `host`, or will once it is issued.
    fn has_certificate_resource(&self, host: &str) -> bool {
        self.lists(host) || wildcard_of(host).is_some_and(|wildcard| self.lists(&wildcard))
    }

    fn lists(&self, pattern: &str) -> bool {
        self.resources_listing(pattern).next().is_some()
    }

    /// Returns the names of the `Certificate`s that list exactly this host, wildcard or [`DEFAULT`].
    /// A name may occur twice.
    pub fn resources_listing<'a>(&'a self, pattern: &str) -> impl Iterator<Item = &'a Name> {
        let own = self.certificates_of(pattern).map(|it| &it.name);
        own.chain(self.acme.requests_of(pattern).iter().map(|it| &it.name))
    }

    /// Returns true if a handshake for a route's `host` gets a certificate, now or once it is issued.
    pub fn provides_certificate(&self, host: &str) -> bool {
        let issuer = self.acme.issuer_of_routes(host);
        self.has_certificate_resource(host)
            || self.lists(DEFAULT)
            || issuer.is_some_and(|it| it.obstacle(&[host]).is_none())
    }

    /// Returns true if any handshake can get a certificate.
    pub fn has_certificates(&self) -> bool {
        !self.certificates.all.is_empty() || self.acme.has_issued()
    }

    /// Returns the number of `Certificate` resources.
    pub(super) fn certificate_count(&self) -> usize {
        let is_only_request = |name: &&Name| !self.certificates.all.contains_key(*name);
        self.certificates.all.len() + self.acme.requests.keys().filter(is_only_request).count()
    }

    /// Returns the certificates that list exactly this hostname or wildcard, oldest first. Issued
    /// certificates are not included.
    pub(crate) fn certificates_of<'a>(
        &'a self,
        host: &str,
    ) -> impl Iterator<Item = &'a Arc<Certificate>> {
        self.certificates
            .of_host(host)
            .into_iter()
            .flat_map(OrdMap::values)
    }

    /// Returns the certificates that changed since `old`, as `(before, after)` pairs. Takes
    /// O(changes) time if one snapshot was derived from the other.
    pub fn certificate_changes<'a>(
        &'a self,
        old: &'a Snapshot,
    ) -> impl Iterator<Item = (Option<&'a Arc<Certificate>>, Option<&'a Arc<Certificate>>)> {
        old.certificates
            .all
            .diff(&self.certificates.all)
            .map(|item| match item {
                DiffItem::Add(_, new) => (None, Some(new)),
                DiffItem::Update {
                    old: (_, old),
                    new: (_, new),
                } => (Some(old), Some(new)),
                DiffItem::Remove(_, old) => (Some(old), None),
            })
    }
}

/// Compiles a `Certificate`. Its request stays in effect if its own key cannot be used.
pub(super) fn compile_certificate(
    resource: &Resource,
    document: &serde_json::Value,
    keyring: &Keyring,
) -> Compilation {
    let spec = match parse_certificate_resource(document) {
        Ok(parsed) => parsed.spec,
        Err(errors) => return (Compiled::Nothing, Some(reason(&errors).into())),
    };
    let request = spec.acme.map(|acme| {
        Arc::new(Request {
            name: resource.key.name.clone(),
            created_revision: resource.created_revision,
            is_default: spec.is_default,
            acme,
        })
    });
    match spec
        .own
        .map(|own| compile_own(resource, &own, keyring))
        .transpose()
    {
        Ok(own) => (Compiled::Certificate(own, request), None),
        Err(reason) => (Compiled::Certificate(None, request), Some(reason.into())),
    }
}

fn compile_own(
    resource: &Resource,
    spec: &CertificateSpec,
    keyring: &Keyring,
) -> Result<Certificate, String> {
    let Secret::Sealed(sealed) = &spec.private_key else {
        return Err("/privateKey: it is not sealed".to_owned());
    };
    let name = &resource.key.name;
    let location = SecretLocation {
        kind: Kind::Certificate,
        name,
        field: "privateKey",
    };
    let plain = keyring
        .open(location, sealed)
        .map_err(|error| format!("/privateKey: {error}"))?;
    let describe_error = |error: super::CertificateError| format!("/{}: {error}", error.field());
    let (chain, key) = Chain::read_stored(&spec.certificate, &plain).map_err(describe_error)?;
    Ok(Certificate {
        name: name.clone(),
        created_revision: resource.created_revision,
        revision: resource.revision,
        chain_end: chain.end(),
        hosts: chain.hosts,
        is_default: spec.is_default,
        not_before: chain.not_before,
        not_after: chain.not_after,
        key: Arc::new(key),
        spec: resource.spec.clone(),
    })
}
