//! Checks that all addresses of a host lead to the cluster. A CA may validate at any of them, and prefers IPv6.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::rr::{RData, RecordType};
use itertools::Itertools as _;
use raftgate_model::acme::{CHALLENGE_PATH, DnsFault, DnsRecord};
use raftgate_model::spec::ChallengeKind;
use raftgate_upstream::dns::RecordSource;

use super::probe::{Probe, Web};
use super::{Dns, Order, RECORDS_MAX, own_fault, plain, record};

/// The way in which a CA's request could reach the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Path {
    /// Only through the cluster's own addresses.
    Direct,
    /// Through other addresses, if those pass on HTTP-01.
    Foreign,
}

fn alias_of(data: &RData) -> Option<String> {
    match data {
        RData::CNAME(alias) => Some(plain(alias)),
        _ => None,
    }
}

fn address_record(name: &str, address: &IpAddr) -> DnsRecord {
    record(
        name,
        if address.is_ipv4() {
            RecordType::A
        } else {
            RecordType::AAAA
        },
        address,
    )
}

pub(super) async fn resolve(
    dns: &Dns<'_, impl RecordSource>,
    name: &str,
) -> Result<Vec<RData>, DnsFault> {
    let (four, six) = tokio::join!(
        dns.query(name, RecordType::A),
        dns.query(name, RecordType::AAAA)
    );
    Ok([four?, six?].concat())
}

/// Returns the addresses in `pointsTo`, and those of its names.
async fn own_addresses(
    order: &Order<'_>,
    dns: &Dns<'_, impl RecordSource>,
) -> Result<BTreeSet<IpAddr>, DnsFault> {
    let mut own = BTreeSet::from_iter(order.points_to.addresses.iter().copied());
    for name in &order.points_to.names {
        let records = resolve(dns, name)
            .await
            .map_err(|fault| own_fault(fault.error.unwrap_or_default()))?;
        if records.iter().all(|data| data.ip_addr().is_none()) {
            return Err(own_fault(format!(
                "{name} has no address; correct `routes.pointsTo`"
            )));
        }
        own.extend(records.iter().filter_map(RData::ip_addr));
    }
    Ok(own)
}

/// Returns the fault in the host's addresses, if there is one. Fails if they cannot be looked up.
pub(super) async fn check(
    order: &Order<'_>,
    dns: &Dns<'_, impl RecordSource>,
    probe: Option<Probe<'_, impl Web>>,
) -> Result<(Path, Option<DnsFault>), DnsFault> {
    let Order {
        host, points_to, ..
    } = order;
    let own = own_addresses(order, dns).await?;
    let records = resolve(dns, host).await?;
    let addresses = BTreeSet::from_iter(records.iter().filter_map(RData::ip_addr));
    // The addresses of a load balancer's name can differ between two lookups.
    let has_own_alias = records
        .iter()
        .filter_map(alias_of)
        .any(|alias| points_to.names.contains(&alias));
    if !addresses.is_empty() && (has_own_alias || addresses.is_subset(&own)) {
        return Ok((Path::Direct, None));
    }
    let path = if addresses.is_empty() || !order.challenges.contains(&ChallengeKind::Http) {
        Path::Direct
    } else {
        Path::Foreign
    };
    if let Some(probe) = probe.filter(|_| path == Path::Foreign)
        && probe.reaches_cluster(dns, &addresses, &own).await
    {
        return Ok((path, None));
    }

    let aliases = dns.query(host, RecordType::CNAME).await.unwrap_or_default();
    let alias = aliases.iter().find_map(alias_of);
    let problem = match (
        &alias,
        addresses.difference(&own).take(RECORDS_MAX).join(", "),
    ) {
        (None, foreign) if foreign.is_empty() => "has no address".to_owned(),
        (Some(alias), foreign) if foreign.is_empty() => {
            format!("is an alias of {alias}, which has no address")
        }
        (None, foreign) => format!("leads to {foreign}, where this service does not run"),
        (Some(alias), foreign) => {
            format!(
                "is an alias of {alias}, and so leads to {foreign}, where this service does not run"
            )
        }
    };
    let found = addresses
        .iter()
        .take(RECORDS_MAX)
        .map(|address| address_record(host, address));
    let found = alias.map_or_else(
        || found.collect(),
        |alias| vec![record(host, RecordType::CNAME, alias)],
    );

    // The top of a zone cannot have a CNAME.
    let is_apex = host.matches('.').count() < 2
        || matches!(
            dns.query(host, RecordType::SOA).await.as_deref(),
            Ok([RData::SOA(_)])
        );
    let needed = match points_to.names.first().filter(|_| !is_apex) {
        Some(name) => vec![record(host, RecordType::CNAME, name)],
        // Listed addresses are meant to be stable, unlike those of a name.
        None if points_to.addresses.is_empty() => own
            .iter()
            .map(|address| address_record(host, address))
            .collect(),
        None => points_to
            .addresses
            .iter()
            .map(|address| address_record(host, address))
            .collect(),
    };
    let settings = needed
        .iter()
        .map(|record| format!("{} {}", record.kind, record.value))
        .join(" and ");
    let removal = if found.is_empty() {
        ""
    } else {
        ", and remove its other A, AAAA and CNAME records"
    };
    let alternative = if path == Path::Foreign {
        format!(" If that is a CDN, let it pass on HTTP requests for {CHALLENGE_PATH} instead.")
    } else {
        String::new()
    };
    let fault = DnsFault {
        message: format!("{host} {problem}. Set {settings}{removal}.{alternative}"),
        found,
        needed,
        ..DnsFault::default()
    };
    Ok((path, Some(fault)))
}
