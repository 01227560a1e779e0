//! Lists the certificates that the configuration asks the cluster to keep valid.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use raftgate_model::Stored as _;
use raftgate_model::acme::{Issued, certificate_id, unissuable};
use raftgate_model::{Name, Revision, Timestamp};

use super::coverage::Coverage;
use super::{Issuer, Request};
use crate::certificates::best_at;
use crate::{Certificate, Snapshot};

/// An issuer, and the ID of the status documents about the certificate that it orders.
pub type Source = (Arc<Issuer>, String);

/// A certificate that a resource requests, or that the host of a route needs.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// The resource's name, or `ISSUER:HOST` for the host of a route.
    pub name: Name,
    /// The name of the `ACMEIssuer`, which may not exist.
    pub issuer_name: Name,
    /// The hosts, sorted.
    pub hosts: Vec<String>,
    /// The source, or the reason why nothing is ordered.
    pub source: Result<Source, String>,
    /// Whether nothing is ordered on purpose, so that the lack of a certificate is not a problem.
    pub is_skipped: bool,
}

impl Wanted {
    /// Returns true if the host of a route needs the certificate, and no resource requests it.
    pub fn is_of_route(&self) -> bool {
        self.name.as_str().contains(':')
    }
}

fn now() -> Timestamp {
    Timestamp::of(SystemTime::now())
}

fn source(issuer: &Arc<Issuer>, hosts: &[String]) -> Result<Source, String> {
    let id = certificate_id(&issuer.spec.server, hosts);
    issuer
        .obstacle(hosts)
        .map_or(Ok((Arc::clone(issuer), id)), Err)
}

impl Snapshot {
    /// Returns the wanted certificates. If an issuer has `routes`, the time is linear in the number
    /// of distinct hosts.
    pub fn wanted_certificates(&self) -> Vec<Wanted> {
        self.wanted_certificates_at(now())
    }

    /// Works like [`Snapshot::wanted_certificates`] at the time `now`.
    pub fn wanted_certificates_at(&self, now: Timestamp) -> Vec<Wanted> {
        let requests = self.acme.requests.values();
        let of_resources =
            requests.map(|it| self.wanted(&it.name, &it.acme.issuer, &it.acme.hosts));
        let of_routes = self.uncovered_hosts(now).into_values();
        of_resources
            .chain(of_routes.flat_map(|(issuer, hosts)| self.of_routes(issuer, hosts)))
            .collect()
    }

    /// Returns the source that steps in if the issuer of `wanted` fails, or the reason why it
    /// cannot. Returns `None` if the issuer has no `fallback`.
    pub fn fallback_source(&self, wanted: &Wanted) -> Option<Result<Source, String>> {
        let issuer = self.acme.issuers.get(&wanted.issuer_name)?;
        let exists = self
            .acme
            .issuers
            .contains_key(issuer.spec.fallback.as_ref()?);
        Some(match self.acme.fallback_of(issuer) {
            Some(fallback) => source(fallback, &wanted.hosts),
            None if exists => {
                Err("it has the same `server`; name an issuer of another CA".to_owned())
            }
            None => Err("it does not exist".to_owned()),
        })
    }

    /// Returns the certificate that expires first among those that serve the hosts of `wanted`, or
    /// `None` if a host has none yet.
    pub fn certificate_of(&self, wanted: &Wanted) -> Option<&Arc<Certificate>> {
        self.certificate_of_at(wanted, now())
    }

    /// Works like [`Snapshot::certificate_of`] at the time `now`.
    pub fn certificate_of_at(&self, wanted: &Wanted, now: Timestamp) -> Option<&Arc<Certificate>> {
        let hosts = wanted.hosts.iter();
        let all: Option<Vec<_>> = hosts.map(|host| self.serving(wanted, host, now)).collect();
        all?.into_iter()
            .min_by_key(|certificate| certificate.not_after)
    }

    fn serving(&self, wanted: &Wanted, host: &str, now: Timestamp) -> Option<&Arc<Certificate>> {
        match self.acme.requests.get(&wanted.name) {
            Some(request) => best_at(self.candidates_of(request, host), now),
            None => self.certificate_covering_at(host, now),
        }
    }

    /// Returns the directory of a CA that the issuer no longer uses, if its certificate is served
    /// for a host of `wanted`.
    pub fn former_ca_of(&self, wanted: &Wanted) -> Option<&str> {
        let issuer = self.acme.issuers.get(&wanted.issuer_name)?;
        wanted.hosts.iter().find_map(|host| {
            let served = self.serving(wanted, host, now())?;
            let mut issued = self.acme.issued_by(Some(issuer), host).into_iter();
            let found = issued.find(|it| it.is_former && Arc::ptr_eq(it.certificate, served));
            found.map(|it| it.server)
        })
    }

    /// Returns the name under which users know a certificate that serves `host`.
    pub fn name_of(&self, certificate: &Arc<Certificate>, host: &str) -> Name {
        let patterns = certificate.hosts.iter().map(String::as_str);
        let mut requests = patterns.flat_map(|pattern| {
            let serves = move |request: &&Arc<Request>| {
                let mut issued = self.acme.issued_for(request, pattern).into_iter();
                issued.any(|it| it.certificate == certificate)
            };
            self.acme.requests_of(pattern).iter().filter(serves)
        });
        let of_routes = || {
            let issuer = self.acme.issuer_of_routes(host)?;
            let is_issued = certificate.created_revision == Revision::ZERO;
            is_issued.then(|| Name::generated(&issuer.name, &certificate.hosts.join(",")))
        };
        let name = requests.next().map(|request| request.name.clone());
        name.or_else(of_routes)
            .unwrap_or_else(|| certificate.name.clone())
    }

    fn wanted(&self, name: &Name, issuer_name: &Name, hosts: &[String]) -> Wanted {
        Wanted {
            name: name.clone(),
            issuer_name: issuer_name.clone(),
            hosts: hosts.to_vec(),
            source: match self.acme.issuers.get(issuer_name) {
                Some(issuer) => source(issuer, hosts),
                None => Err(format!("ACMEIssuer \"{issuer_name}\" does not exist")),
            },
            is_skipped: false,
        }
    }

    /// Returns the certificate that the host of a route gets unless `maxCertificates` is reached. This takes
    /// constant time.
    pub fn wanted_for_host(&self, host: &str) -> Option<Wanted> {
        let issuer = self
            .issuer_for_host(host)
            .filter(|_| self.index.hosts().contains(host))?;
        Some(self.wanted(
            &Name::generated(&issuer.name, host),
            &issuer.name,
            &[host.to_owned()],
        ))
    }

    /// Returns the issuer that may order a certificate for `host` if a route has it.
    pub fn issuer_for_host(&self, host: &str) -> Option<&Arc<Issuer>> {
        let issuer = self.acme.issuer_of_routes(host)?;
        (self.coverage(host, issuer, now()) != Coverage::Valid).then_some(issuer)
    }

    /// Returns the hosts of routes that no valid certificate covers, by the issuer that selects
    /// them. A host that is skipped has the reason.
    fn uncovered_hosts(&self, now: Timestamp) -> BTreeMap<&Name, (&Issuer, Hosts)> {
        let mut by_issuer = BTreeMap::new();
        let mut issuers = self.acme.issuers.values();
        if issuers.all(|it| it.spec.routes.is_none()) {
            return by_issuer;
        }
        for host in self.index.hosts().names() {
            let Some(issuer) = self.acme.issuer_of_routes(&host) else {
                continue;
            };
            let reason = match self.coverage(&host, issuer, now) {
                Coverage::Valid => continue,
                Coverage::Ordered(name) if self.certificate_covering_at(&host, now).is_none() => {
                    Some(format!(
                        "certificate {name} is being ordered, and covers it"
                    ))
                }
                _ => unissuable(&issuer.spec.server, &host),
            };
            let entry = by_issuer.entry(&issuer.name);
            let (_, hosts) = entry.or_insert((&**issuer, Hosts::default()));
            match reason {
                Some(reason) => hosts.skipped.push((host, reason)),
                None => hosts.needed.push(host),
            }
        }
        by_issuer
    }

    /// Applies the issuer's limit, of which new hosts of teams cannot use the last tenth. Of the hosts
    /// beyond it, only the first and those with a certificate are listed.
    fn of_routes(&self, issuer: &Issuer, hosts: Hosts) -> Vec<Wanted> {
        let Hosts {
            needed: mut hosts,
            skipped,
        } = hosts;
        let maximum = issuer
            .spec
            .routes
            .as_ref()
            .map_or(0, |it| it.certificates_max);
        let is_new = |host: &String| {
            let id = certificate_id(&issuer.spec.server, std::slice::from_ref(host));
            self.status().get(&Issued::key(&id)).is_none()
        };
        let teams_limit = maximum - maximum / 10;
        let is_crowded = hosts.len() > teams_limit;
        let is_new_of_team =
            |host: &String| is_crowded && is_new(host) && self.teams.have_host(host);
        hosts.sort_by_cached_key(|host| (is_new(host), is_new_of_team(host), host.clone()));
        let limit = hosts
            .partition_point(|host| !is_new_of_team(host))
            .clamp(teams_limit, maximum);
        let beyond = hosts.split_off(limit.min(hosts.len()));
        let wanted = |host: String| {
            let name = Name::generated(&issuer.name, &host);
            self.wanted(&name, &issuer.name, &[host])
        };
        let mut listed: Vec<Wanted> = hosts.into_iter().map(wanted).collect();
        let excess = beyond.len();
        let part = match limit < maximum {
            true => "the teams' nine tenths of ",
            false => "",
        };
        for (index, host) in beyond.into_iter().enumerate() {
            let position = match index {
                0 => "the first",
                _ if self.acme.issued_for_routes(&host).is_empty() => continue,
                _ => "one",
            };
            listed.push(Wanted {
                source: Err(format!(
                    "this host is {position} of {excess} beyond {part}`routes.maxCertificates` \
                     ({maximum})"
                )),
                ..wanted(host)
            });
        }
        listed.extend(
            skipped
                .into_iter()
                .take(maximum)
                .map(|(host, reason)| Wanted {
                    source: Err(reason),
                    is_skipped: self.acme.issued_for_routes(&host).is_empty(),
                    ..wanted(host)
                }),
        );
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        listed
    }
}

/// The hosts of routes that one issuer selects.
#[derive(Default)]
struct Hosts {
    needed: Vec<String>,
    /// The hosts for which nothing is ordered, each with the reason.
    skipped: Vec<(String, String)>,
}
