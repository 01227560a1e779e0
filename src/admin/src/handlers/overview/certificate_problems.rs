//! Finds the certificates that expire soon, and the automatic ones that are missing.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use raftgate_checks::{Fact, Finding, codes};
use raftgate_model::kinds::columns::joined;
use raftgate_model::{Kind, Name, State, Timestamp};
use raftgate_table::acme::Wanted;
use raftgate_table::{Certificate, Snapshot};

use super::expiry::{CERTIFICATE_WARNING_DAYS, DAY_MILLIS, expiry_phrase, is_near};
use crate::access::Principal;
use crate::handlers::certificates::fallback_note;
use crate::protocol::render::now;

const RENEWAL_WARNING_DAYS: u64 = 7;
/// The number of routes' new hosts that get a problem of their own.
const NEW_HOSTS_MAX: usize = 5;

/// Returns the findings about the certificates that `client` may see.
pub(super) fn of_certificates(state: &State, table: &Snapshot, client: &Principal) -> Vec<Finding> {
    let wanted = table.wanted_certificates();
    let automatic: BTreeSet<&Name> = wanted.iter().map(|it| &it.name).collect();
    let stored = state.resources_after(Kind::Certificate, None);
    let manual = stored.map(|it| &it.key.name);
    let manual = manual.filter(|name| !automatic.contains(name));
    let manual = manual.filter_map(|name| {
        let certificate = table.certificate(name)?;
        let days = CERTIFICATE_WARNING_DAYS;
        expiring(name, certificate, days, false)
    });
    let not_renewed = wanted
        .iter()
        .filter(|it| !it.is_skipped)
        .filter_map(|wanted| {
            let name = &wanted.name;
            let certificate = table.certificate_of(wanted)?;
            // A short-lived certificate is always close to its expiry.
            let lifetime = (certificate.not_after).abs_diff(certificate.not_before) * 1000;
            let days = RENEWAL_WARNING_DAYS.min(lifetime / 5 / DAY_MILLIS);
            expiring(name, certificate, days, true).or_else(|| {
                let server = table.former_ca_of(wanted)?;
                Some(codes::former_ca(
                    (Kind::Certificate, name),
                    server,
                    (Kind::AcmeIssuer, &wanted.issuer_name),
                ))
            })
        });
    let of_fallbacks = wanted
        .iter()
        .filter(|it| it.source.is_ok())
        .filter_map(|wanted| {
            Some(codes::no_second_ca(
                (Kind::AcmeIssuer, &wanted.issuer_name),
                (Kind::Certificate, &wanted.name),
                fallback_note(table, wanted)?,
            ))
        });
    let of_fallbacks = of_fallbacks.unique_by(|finding| finding.resource.clone());
    let missing = wanted.iter().filter(|wanted| {
        !wanted.is_skipped
            && table.certificate_of(wanted).is_none()
            && client.sees_certificate(wanted.name.as_str())
    });
    manual
        .chain(not_renewed)
        .chain(of_missing(table, missing))
        .chain(of_fallbacks)
        .collect()
}

fn expiring(
    name: &Name,
    certificate: &Certificate,
    days: u64,
    is_automatic: bool,
) -> Option<Finding> {
    let expiry = Timestamp::of_seconds(certificate.chain_end());
    is_near(expiry, days).then(|| {
        let subject = if certificate.chain_end() < certificate.not_after {
            "An issuer in the chain of certificate"
        } else {
            "Certificate"
        };
        let key = (Kind::Certificate, name);
        let hosts = joined(&certificate.hosts);
        match (is_automatic, expiry < now()) {
            (false, false) => {
                codes::certificate_expiring(key, subject, expiry_phrase(expiry), hosts)
            }
            (false, true) => codes::certificate_expired(key, subject, hosts),
            (true, false) => codes::renewal_overdue(key, subject, expiry_phrase(expiry), hosts),
            (true, true) => codes::renewal_missed(key, subject, hosts),
        }
    })
}

/// Returns the findings about the certificates of which none is served. The new hosts of routes are grouped, because
/// customers may add them by the thousand.
fn of_missing<'a>(table: &Snapshot, missing: impl Iterator<Item = &'a Wanted>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let [mut waiting, mut ordered, mut further] = [const { Vec::new() }; 3];
    let mut failing_issuers = BTreeSet::new();
    let mut new_hosts = 0;
    for wanted in missing {
        let standing = wanted
            .source
            .as_ref()
            .map(|source| table.standing(table.status(), wanted, source, now()));
        let is_new_host =
            wanted.is_of_route() && standing.as_ref().map_or(true, |standing| standing.is_new);
        let reason = standing
            .as_ref()
            .map_or_else(|reason| Some(*reason), |own| own.schedule.message.as_ref());
        let has_check = table
            .acme_issuer(&wanted.issuer_name)
            .is_some_and(|issuer| issuer.spec.points_to.is_some());
        let hosts = joined(&wanted.hosts);
        match standing
            .as_ref()
            .ok()
            .and_then(|standing| standing.dns_fault())
        {
            Some(fault) if fault.is_own => {
                findings.extend(failing_issuers.insert(&wanted.issuer_name).then(|| {
                    let cause = Fact::unscoped(fault.error.clone().unwrap_or_default());
                    codes::dns_check_failing((Kind::AcmeIssuer, &wanted.issuer_name), cause)
                }))
            }
            Some(_) => waiting.push(hosts),
            None if is_new_host && has_check && reason.is_none() => ordered.push(hosts),
            None if is_new_host && new_hosts == NEW_HOSTS_MAX => further.push(hosts),
            None => {
                new_hosts += usize::from(is_new_host);
                let reason = reason.map_or(
                    "It waits for its order; `raftgate get certificates` shows until when."
                        .to_owned(),
                    |text| format!("Reason: {text}"),
                );
                findings.push(codes::not_issued(
                    (Kind::Certificate, &wanted.name),
                    hosts,
                    reason,
                ));
            }
        }
    }
    let group = |hosts: Vec<String>, code: fn(usize, Fact) -> Finding| {
        (!hosts.is_empty()).then(|| code(hosts.len(), Fact::some_of(hosts)))
    };
    findings.extend(group(further, codes::more_not_issued));
    findings.extend(group(waiting, codes::waiting_for_dns));
    findings.extend(group(ordered, codes::first_certificates));
    findings
}
