//! Decides whether the host of a route needs its own certificate.
//!
//! Only a certificate that stays valid for a while covers a host. A host therefore gets its own
//! before an upload expires, or before a wildcard that cannot be renewed does.

use std::sync::Arc;

use raftgate_model::Stored as _;
use raftgate_model::Timestamp;
use raftgate_model::acme::{Schedule, certificate_id};
use raftgate_model::hostname::wildcard_of;

use super::Issuer;
use crate::{Certificate, Snapshot};

/// The longest time before its expiry at which a certificate stops covering other hosts.
const MARGIN_SECONDS_MAX: i64 = 7 * 86_400;

/// The other certificate of a host. Variants that come first take precedence.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Coverage {
    /// It is valid, or it is the same as the host's own.
    Valid,
    /// It is being ordered under this name.
    Ordered(String),
    /// There is none that works.
    Missing,
}

/// Returns true if a certificate is valid, and not about to expire. The margin is shorter than the
/// tenth of the lifetime that a renewal leaves.
fn lasts(certificate: &Certificate, now: Timestamp) -> bool {
    let lifetime = certificate.not_after.saturating_sub(certificate.not_before);
    let margin = (lifetime / 12).min(MARGIN_SECONDS_MAX);
    certificate.is_valid_at(now.seconds()) && certificate.is_valid_at(now.seconds() + margin)
}

impl Snapshot {
    /// Returns the best other certificate of `host`, which `issuer` selects.
    pub(super) fn coverage(&self, host: &str, issuer: &Arc<Issuer>, now: Timestamp) -> Coverage {
        let wildcard = wildcard_of(host);
        let patterns = || [Some(host), wildcard.as_deref()].into_iter().flatten();
        let mut uploads = patterns().flat_map(|pattern| self.certificates_of(pattern));
        if uploads.any(|it| lasts(it, now)) {
            return Coverage::Valid;
        }
        let requests = patterns().flat_map(|pattern| self.acme.requests_of(pattern));
        let of_resources = requests.filter_map(|request| {
            let other = self.acme.issuers.get(&request.acme.issuer)?;
            let hosts = &request.acme.hosts;
            Some(
                match other.spec.server == issuer.spec.server && *hosts == [host] {
                    true => Coverage::Valid,
                    false => self.coverage_by(request.name.as_str(), other, hosts, now),
                },
            )
        });
        let of_route = self.route_wildcard_of(host).map(|wildcard| {
            let name = format!("{}:{wildcard}", issuer.name);
            self.coverage_by(&name, issuer, &[wildcard], now)
        });
        let best = of_resources.chain(of_route).min();
        best.unwrap_or(Coverage::Missing)
    }

    /// Returns the wildcard of `host`, if a route has it and both have the same issuer.
    pub(crate) fn route_wildcard_of(&self, host: &str) -> Option<String> {
        let wildcard = wildcard_of(host).filter(|it| self.index.hosts().contains(it))?;
        let issuer = self.acme.issuer_of_routes(&wildcard)?;
        (self.acme.issuer_of_routes(host)?.name == issuer.name).then_some(wildcard)
    }

    fn coverage_by(
        &self,
        name: &str,
        issuer: &Arc<Issuer>,
        hosts: &[String],
        now: Timestamp,
    ) -> Coverage {
        let first = hosts.first().map_or("", String::as_str);
        let mut own = self.acme.issued_by(Some(issuer), first);
        own.retain(|it| !it.is_former && it.hosts == hosts);
        if own.iter().any(|it| lasts(it.certificate, now)) {
            return Coverage::Valid;
        }
        let schedule = Schedule::read(self.status(), &certificate_id(&issuer.spec.server, hosts));
        let schedule = schedule.unwrap_or_default().plausible_at(now);
        // A CA's limit on the wildcard may last a week.
        let is_delayed = schedule.message.is_some() && schedule.retry_after > now;
        match own.is_empty()
            && !schedule.is_failing()
            && !is_delayed
            && issuer.obstacle(hosts).is_none()
        {
            true => Coverage::Ordered(name.to_owned()),
            false => Coverage::Missing,
        }
    }
}
