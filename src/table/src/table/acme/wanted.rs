//! Lists the certificates that the configuration asks the cluster to keep valid.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Issuer, Request};
use crate::model::acme::{Issued, Stored as _, certificate_id};
use crate::model::{Name, Revision};
use crate::table::certificates::best;
use crate::table::{Certificate, Snapshot};

/// A certificate that a resource requests, or that the host of a route needs.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// The resource's name, or `ISSUER:HOST` for the host of a route.
    pub name: Name,
    /// The name of the `ACMEIssuer`, which may not exist.
    pub issuer_name: Name,
    /// The hosts, sorted.
    pub hosts: Vec<String>,
    /// The issuer and the ID of the status documents, or the reason why nothing is ordered.
    pub source: Result<(Arc<Issuer>, String), String>,
}

impl Snapshot {
    /// Returns the wanted certificates. If an issuer has `routes`, the time is linear in the number
    /// of distinct hosts.
    #[doc(hidden)]
    pub fn wanted_certificates(&self) -> Vec<Wanted> {
        let requests = self.acme.requests.values();
        let of_resources =
            requests.map(|it| self.wanted(&it.name, &it.acme.issuer, &it.acme.hosts));
        let of_routes = self.uncovered_hosts().into_values();
        of_resources
            .chain(of_routes.flat_map(|(issuer, hosts)| self.of_routes(issuer, hosts)))
            .collect()
    }

    /// Returns the certificate that expires first among those that serve the hosts of `wanted`, or
    /// `None` if a host has none yet.
    #[doc(hidden)]
    pub fn certificate_of(&self, wanted: &Wanted) -> Option<&Arc<Certificate>> {
        let request = self.acme.requests.get(&wanted.name);
        let of_host = |host: &String| {
            let Some(request) = request else {
                return self.certificate_covering(host);
            };
            let own = self
                .certificates
                .get(&request.name)
                .filter(|it| it.hosts.contains(host));
            best(self.acme.issued_for(request, host).into_iter().chain(own))
        };
        let all: Option<Vec<_>> = wanted.hosts.iter().map(of_host).collect();
        all?.into_iter()
            .min_by_key(|certificate| certificate.not_after)
    }

    /// Returns the name under which users know a certificate that serves `host`.
    #[doc(hidden)]
    pub fn name_of(&self, certificate: &Arc<Certificate>, host: &str) -> Name {
        let patterns = certificate.hosts.iter().map(String::as_str);
        let mut requests = patterns.flat_map(|pattern| {
            let serves =
                move |it: &&Arc<Request>| self.acme.issued_for(it, pattern).contains(&certificate);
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
        let has_wildcard = hosts.iter().any(|host| host.starts_with('*'));
        let source = match self.acme.issuers.get(issuer_name) {
            None => Err(format!("ACMEIssuer \"{issuer_name}\" does not exist")),
            Some(issuer) if has_wildcard && issuer.spec.dns.is_none() => Err(format!(
                "a wildcard needs `dns` in ACMEIssuer \"{issuer_name}\""
            )),
            Some(issuer) => Ok((
                Arc::clone(issuer),
                certificate_id(&issuer.spec.server, hosts),
            )),
        };
        Wanted {
            name: name.clone(),
            issuer_name: issuer_name.clone(),
            hosts: hosts.to_vec(),
            source,
        }
    }

    /// Returns the issuer that orders a certificate for `host` if a route has it.
    #[doc(hidden)]
    pub fn issuer_for_host(&self, host: &str) -> Option<&Arc<Issuer>> {
        let issuer = self.acme.issuer_of_routes(host)?;
        (!self.has_certificate_resource(host)).then_some(issuer)
    }

    /// Returns the hosts of routes that no `Certificate` covers, by the issuer that selects them.
    fn uncovered_hosts(&self) -> BTreeMap<&Name, (&Issuer, Vec<String>)> {
        let mut by_issuer = BTreeMap::new();
        if self
            .acme
            .issuers
            .values()
            .all(|it| it.spec.routes.is_none())
        {
            return by_issuer;
        }
        for host in self.index.hosts().names() {
            if let Some(issuer) = self.issuer_for_host(&host) {
                let entry = by_issuer.entry(&issuer.name);
                entry.or_insert((&**issuer, Vec::new())).1.push(host);
            }
        }
        by_issuer
    }

    /// Applies the issuer's limit, of which new hosts of teams cannot use the last tenth. Of the hosts
    /// beyond it, only the first is listed.
    fn of_routes(&self, issuer: &Issuer, mut hosts: Vec<String>) -> Vec<Wanted> {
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
        let excess = hosts.len().saturating_sub(limit);
        let wanted = |host: String| {
            let name = Name::generated(&issuer.name, &host);
            self.wanted(&name, &issuer.name, &[host])
        };
        let mut listed: Vec<Wanted> = hosts.into_iter().take(limit + 1).map(wanted).collect();
        if let Some(first) = listed.get_mut(limit) {
            let part = match limit < maximum {
                true => "the teams' nine tenths of ",
                false => "",
            };
            first.source = Err(format!(
                "this host is the first of {excess} beyond {part}`routes.maxCertificates` ({maximum})"
            ));
        }
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        listed
    }
}
