//! A compiled `ACMEIssuer`.

use raftgate_model::acme::{Pause, unissuable};
use raftgate_model::spec::AcmeIssuerSpec;
use raftgate_model::{Digest, Name, Revision};

/// An `ACMEIssuer`, as of one revision.
#[derive(Debug, PartialEq, Eq)]
pub struct Issuer {
    /// The resource's name.
    pub name: Name,
    /// The revision that last changed the resource.
    pub revision: Revision,
    /// The parsed spec.
    pub spec: AcmeIssuerSpec,

    /// The ID of the account, which all issuers with the same CA and binding share.
    pub account_id: String,
}

impl Issuer {
    pub(crate) fn new(name: Name, revision: Revision, spec: AcmeIssuerSpec) -> Issuer {
        let key_id = spec.binding.as_ref().map_or("", |binding| &binding.key_id);
        Issuer {
            name,
            revision,
            account_id: Digest::of_parts([spec.server.as_bytes(), key_id.as_bytes()]).to_string(),
            spec,
        }
    }

    /// Returns the reason why an order for `hosts` must fail, if that is known.
    pub(crate) fn obstacle(&self, hosts: &[impl AsRef<str>]) -> Option<String> {
        let mut hosts = hosts.iter().map(AsRef::as_ref);
        let lacks_dns = self.spec.dns.is_none() && hosts.clone().any(|host| host.starts_with('*'));
        hosts
            .find_map(|host| unissuable(&self.spec.server, host))
            .or_else(|| {
                lacks_dns.then(|| format!("a wildcard needs `dns` in ACMEIssuer \"{}\"", self.name))
            })
    }

    /// Returns the longest of `pauses` that delays an order for `hosts`. CAs exempt renewals from
    /// the limit on a domain.
    pub fn pause<'a>(
        &self,
        pauses: &'a [Pause],
        hosts: &[String],
        is_renewal: bool,
    ) -> Option<&'a Pause> {
        let has_domain = |domain: &String| {
            let is_below = |host: &String| {
                let rest = host.strip_suffix(domain.as_str());
                rest.is_some_and(|rest| rest.ends_with('.'))
            };
            !is_renewal && hosts.iter().any(is_below)
        };
        let applies = |pause: &&Pause| {
            pause.account == self.account_id
                && pause.issuer.iter().all(|name| name == self.name.as_str())
                && pause.domain.iter().all(has_domain)
        };
        pauses.iter().filter(applies).max_by_key(|it| it.until)
    }
}
