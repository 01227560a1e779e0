//! Checks that a host's CAA records allow the CA (RFC 8659), the account and a challenge (RFC 8657).

use std::iter::successors;

use hickory_proto::rr::rdata::CAA;
use hickory_proto::rr::{RData, RecordType};
use raftgate_model::acme::DnsFault;
use raftgate_model::spec::ChallengeKind;
use raftgate_upstream::dns::RecordSource;

use super::{Dns, Order, RECORDS_MAX, plain, record};

/// The tags that CAs understand. They refuse a domain that has any other with the critical flag.
const KNOWN_TAGS: [&str; 7] = [
    "issue",
    "issuewild",
    "iodef",
    "issuemail",
    "issuevmc",
    "contactemail",
    "contactphone",
];

pub(super) async fn check(
    order: &Order<'_>,
    dns: &Dns<'_, impl RecordSource>,
    identities: impl AsyncFnOnce() -> Vec<String>,
) -> Result<(), DnsFault> {
    let Some((owner, records)) = closest(order.host.trim_start_matches("*."), dns).await? else {
        return Ok(());
    };
    let identities = identities().await;
    // A CA that states no name, such as a private one, does not read CAA records.
    let Some(identity) = identities.first() else {
        return Ok(());
    };
    let with_tag = |tag: &'static str| {
        records
            .iter()
            .filter(move |record| record.tag.eq_ignore_ascii_case(tag))
    };
    let tag = if order.is_wildcard() && with_tag("issuewild").next().is_some() {
        "issuewild"
    } else {
        "issue"
    };
    let is_known = |record: &CAA| KNOWN_TAGS.contains(&&*record.tag.to_ascii_lowercase());
    let value = format!("0 {tag} \"{identity}\"");
    let is_restricted = with_tag(tag).any(|record| {
        record
            .value
            .to_ascii_lowercase()
            .starts_with(identity.as_bytes())
    });
    let (fix, needed) = match records
        .iter()
        .find(|record| record.issuer_critical && !is_known(record))
    {
        Some(unknown) => (
            format!("Remove the one with the tag {:?}", unknown.tag),
            Vec::new(),
        ),
        None if with_tag(tag).next().is_none()
            || with_tag(tag).any(|record| allows(record, order, &identities)) =>
        {
            return Ok(());
        }
        None if is_restricted => (
            format!("Remove `accounturi` and `validationmethods` from the one for {identity}"),
            Vec::new(),
        ),
        None => (
            format!("Add CAA {value}"),
            vec![record(&owner, RecordType::CAA, value)],
        ),
    };
    let text = |own: &CAA| {
        format!(
            "{} {} {:?}",
            own.flags(),
            own.tag,
            String::from_utf8_lossy(&own.value)
        )
    };
    let mut found = Vec::from_iter(
        records
            .iter()
            .map(|own| record(&owner, RecordType::CAA, text(own))),
    );
    found.sort();
    found.truncate(RECORDS_MAX);
    let message = format!(
        "The CAA records of {owner} do not allow a certificate for {}. {fix}.",
        order.host
    );
    Err(DnsFault {
        message,
        found,
        needed,
        ..DnsFault::default()
    })
}

/// Returns the records of `host`, or else those of its closest parent that has some.
async fn closest(
    host: &str,
    dns: &Dns<'_, impl RecordSource>,
) -> Result<Option<(String, Vec<CAA>)>, DnsFault> {
    for name in successors(Some(host), |name| Some(name.split_once('.')?.1)) {
        let mut owner = name.to_owned();
        let mut records = Vec::new();
        for data in dns.query(name, RecordType::CAA).await? {
            match data {
                RData::CAA(record) => records.push(record),
                // An alias has no other records, so they belong to the end of the chain.
                RData::CNAME(target) => owner = plain(&target),
                _ => {}
            }
        }
        if !records.is_empty() {
            return Ok(Some((owner, records)));
        }
    }
    Ok(None)
}

fn allows(record: &CAA, order: &Order<'_>, identities: &[String]) -> bool {
    let value = String::from_utf8_lossy(&record.value);
    let mut parts = value.split(';').map(str::trim);
    let name = parts.next().unwrap_or_default();
    let is_used = |method: &str| {
        let kind = match method.trim() {
            "http-01" => ChallengeKind::Http,
            "tls-alpn-01" => ChallengeKind::TlsAlpn,
            "dns-01" => ChallengeKind::Dns,
            _ => return false,
        };
        order.challenges.contains(&kind)
    };
    identities
        .iter()
        .any(|identity| identity.eq_ignore_ascii_case(name))
        && parts
            .filter_map(|part| part.split_once('='))
            .all(|(key, value)| match &*key.trim().to_ascii_lowercase() {
                "accounturi" => order.account.as_deref() == Some(value.trim()),
                "validationmethods" => value.split(',').any(is_used),
                _ => true,
            })
}
