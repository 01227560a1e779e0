//! Warns if a written certificate is not currently valid, would never be presented to a client,
//! might be impossible for other nodes to unseal, or covers the same hosts as other certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use itertools::Itertools as _;

use crate::admission::Admitted;
use crate::model::spec::{AcmeIssuerSpec, AcmeRequest, CertificateResource, RouteCertificates};
use crate::model::{Kind, Name, ResourceKey, hostname};
use crate::protocol::render::system_time;
use crate::table::acme::DEFAULT;
use crate::table::{Chain, Snapshot};

/// The maximum number of certificates in one write that are checked for overlaps. Larger writes get
/// no overlap warnings, because a partial check could be wrong.
const OUTLINES_MAX: usize = 1_000;

/// The maximum number of hosts or other certificates named in the warnings about one certificate.
const NAMED_MAX: usize = 3;

/// The properties of a certificate that can conflict with other certificates.
#[derive(Debug, Clone)]
pub(crate) struct Outline {
    hosts: Vec<String>,
    is_default: bool,
    /// The issuer from which a wildcard is ordered.
    wildcard_issuer: Option<Name>,
}

impl Outline {
    pub(crate) fn of(resource: CertificateResource, admitted: Option<&Admitted>) -> Outline {
        let has_wildcard = |acme: &&AcmeRequest| acme.hosts.iter().any(|it| it.starts_with('*'));
        let wildcard_issuer = resource
            .acme
            .as_ref()
            .filter(has_wildcard)
            .map(|it| it.issuer.clone());
        let own = admitted.into_iter().flat_map(|it| it.chain.hosts.clone());
        let ordered = resource.acme.into_iter().flat_map(|acme| acme.hosts);
        Outline {
            hosts: own.chain(ordered).sorted().dedup().collect(),
            is_default: resource.is_default,
            wildcard_issuer,
        }
    }
}

/// The certificates in one write.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// The certificates by name. Empty if there are more than [`OUTLINES_MAX`].
    outlines: BTreeMap<Name, Outline>,
    count: usize,
    /// The hosts and wildcards of `outlines`.
    hosts: BTreeSet<String>,
    has_default: bool,
    /// The written issuers.
    pub(crate) issuers: BTreeMap<Name, AcmeIssuerSpec>,
}

impl Written {
    pub(crate) fn add(&mut self, name: &Name, outline: Outline) {
        self.count += 1;
        if self.count <= OUTLINES_MAX {
            self.hosts.extend(outline.hosts.clone());
            self.has_default |= outline.is_default;
            self.outlines.insert(name.clone(), outline);
        } else {
            self.outlines.clear();
        }
    }

    /// Returns true if the write provides a certificate for `host`, or has too many to tell.
    pub(crate) fn may_cover(&self, host: &str) -> bool {
        let selects = |routes: &RouteCertificates| {
            let mut patterns = routes.hostnames.iter();
            routes.hostnames.is_empty() || patterns.any(|it| hostname::intersect(host, it))
        };
        self.count > OUTLINES_MAX
            || self.has_default
            || self.hosts.contains(host)
            || hostname::wildcard_of(host).is_some_and(|it| self.hosts.contains(&it))
            || self.issuers.values().flat_map(|it| &it.routes).any(selects)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.outlines.is_empty()
    }

    /// Returns warnings about hosts or default flags that the written certificates share with each
    /// other or with the certificates in `table`. `removed` lists the resources that the write
    /// deletes, or is `None` if the write deletes all other resources.
    pub(crate) fn warnings(
        &self,
        table: &Snapshot,
        removed: Option<&[ResourceKey]>,
    ) -> Vec<String> {
        let gone = removed.map(|removed| {
            removed
                .iter()
                .filter(|key| key.kind == Kind::Certificate)
                .map(|key| &key.name)
        });
        let gone: Option<BTreeSet<&Name>> = gone.map(Iterator::collect);
        let stays = |name: &Name| {
            !self.outlines.contains_key(name)
                && gone.as_ref().is_some_and(|gone| !gone.contains(name))
        };
        let mut by_host: BTreeMap<&str, Vec<&Name>> = BTreeMap::new();
        for (name, outline) in &self.outlines {
            outline
                .hosts
                .iter()
                .for_each(|host| by_host.entry(host).or_default().push(name));
        }
        let mut warnings = Vec::new();
        for (name, outline) in &self.outlines {
            let key = ResourceKey::new(Kind::Certificate, name.clone());
            if let Some(issuer) = &outline.wildcard_issuer
                && let Some(spec) = self
                    .issuers
                    .get(issuer)
                    .or_else(|| Some(&table.acme_issuer(issuer)?.spec))
                && !spec.has_dns()
            {
                warnings.push(format!(
                    "{key}: a wildcard needs `dns` in ACMEIssuer \"{issuer}\""
                ));
            }
            let before = table
                .certificate(name)
                .map_or(&[][..], |certificate| &certificate.hosts);
            warnings.extend(
                before
                    .iter()
                    .filter(|host| !outline.hosts.contains(host))
                    .take(NAMED_MAX)
                    .map(|host| format!("{key}: no longer covers the host {host:?}")),
            );
            let mut shared: BTreeMap<&Name, &str> = BTreeMap::new();
            for host in &outline.hosts {
                let present = table.resources_listing(host).filter(|name| stays(name));
                let written = by_host
                    .get(host.as_str())
                    .into_iter()
                    .flatten()
                    .copied()
                    .filter(|other| *other != name);
                present
                    .chain(written)
                    .for_each(|other| _ = shared.entry(other).or_insert(host));
            }
            warnings.extend(shared.iter().take(NAMED_MAX).map(|(other, host)| {
                format!(
                    "{key}: host {host:?} is also covered by certificate {:?}; the oldest \
                     certificate is used",
                    other.as_str()
                )
            }));
            if outline.is_default {
                let present = table.resources_listing(DEFAULT).filter(|name| stays(name));
                let written = self
                    .outlines
                    .iter()
                    .filter(|(other, outline)| outline.is_default && *other != name);
                let mut others = present.chain(written.map(|(name, _)| name));
                warnings.extend(others.next().map(|other| {
                    format!(
                        "{key}: certificate {:?} is also marked as default; the oldest \
                         certificate is used",
                        other.as_str()
                    )
                }));
            }
        }
        warnings
    }
}

/// Returns the warnings that apply to this certificate alone at time `now`.
pub(crate) fn warnings(admitted: &Admitted, now: SystemTime) -> Vec<String> {
    let is_unreached =
        admitted.chain.hosts.is_empty() && !admitted.is_default && admitted.chain.is_for_servers;
    let unreached = is_unreached.then(|| {
        "/certificate: no listener will present this certificate, because it is not the default \
         and its subjectAltName has no exact or wildcard (`*.`) host"
            .to_owned()
    });
    let foreign = admitted.foreign_key.as_ref().map(|id| {
        format!(
            "/privateKey: was sealed with key {id}, which this node does not have, and is now \
             sealed with this node's key, so nodes without this node's key will stop serving \
             the certificate"
        )
    });
    let key_mismatch = admitted.key_of_others.as_ref().map(|id| {
        format!(
            "/privateKey: is sealed with this node's key, but other certificates use key {id}, \
             which this node does not have; nodes that have only that key cannot serve this \
             certificate"
        )
    });
    validity(&admitted.chain, now)
        .into_iter()
        .chain(unreached)
        .chain(foreign)
        .chain(key_mismatch)
        .collect()
}

/// Returns a warning if the chain is not valid at `now`.
fn validity(chain: &Chain, now: SystemTime) -> Option<String> {
    let now = now.duration_since(UNIX_EPOCH).map_or(0, |since| {
        i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
    });
    if now > chain.not_after {
        return Some(format!(
            "/certificate: expired at {}, so clients will reject it",
            date(chain.not_after)
        ));
    }
    if now > chain.end() {
        return Some(format!(
            "/certificate: an issuer in the chain expired at {}, so clients may reject it",
            date(chain.end())
        ));
    }
    let early = now < chain.not_before;
    early.then(|| {
        format!(
            "/certificate: is not valid before {}, so clients will reject it until then",
            date(chain.not_before)
        )
    })
}

/// Formats a Unix time, capped at the year 9999 as in X.509.
fn date(seconds: i64) -> String {
    let last = 253_402_300_799;
    system_time(UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0).min(last)))
}
