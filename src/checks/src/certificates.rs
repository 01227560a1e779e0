//! Checks that certificates are valid and will be presented, and that HTTPS routes have one.

use std::collections::{BTreeMap, BTreeSet};

use crate::witness::FileListener;
use raftgate_admission::Content;
use raftgate_model::Timestamp;
use raftgate_model::{Kind, Name, hostname};
use raftgate_table::acme::DEFAULT;
use raftgate_table::{OpenListener, Snapshot};

use crate::change::{Change, Check};
use crate::findings::Findings;
use crate::written::Document;
use crate::{Finding, codes};

pub(crate) const CHECKS: &[Check] = &[validity, coverage, issuers, overlaps];

/// The maximum number of hosts or other certificates named in the warnings about one certificate.
const NAMED_MAX: usize = 3;

/// Formats a Unix time.
pub(crate) fn date(seconds: i64) -> String {
    Timestamp::of_seconds(seconds).rfc3339_millis()
}

fn validity(change: &Change, found: &mut Findings) -> Option<()> {
    let now = change.place.now.seconds();
    for Document { key, content, .. } in &change.written.documents {
        let Content::Certificate(_, Some(own)) = content else {
            continue;
        };
        let chain = &own.chain;
        if now > chain.not_after {
            found.push(codes::written_expired(key, date(chain.not_after)));
        } else if now > chain.end() {
            found.push(codes::chain_expired(key, date(chain.end())));
        } else if now < chain.not_before {
            found.push(codes::not_yet_valid(key, date(chain.not_before)));
        }
        if chain.hosts.is_empty() && !own.is_default && chain.is_for_servers {
            found.push(codes::never_presented(key));
        }
        found.add(
            own.foreign_key
                .iter()
                .map(|id| codes::key_resealed(key, id)),
        );
        found.add(
            own.key_of_others
                .iter()
                .map(|id| codes::key_differs(key, id)),
        );
    }
    Some(())
}

/// Returns a listener's `certificateRefs`. The table may be ahead of the open port.
fn references<'a>(table: &'a Snapshot, listener: &'a OpenListener) -> &'a [Name] {
    let resource = Name::new(listener.name())
        .ok()
        .and_then(|name| table.listener_resources().get(&name));
    &resource
        .map_or(&listener.role, |resource| &resource.spec.role)
        .certificates
}

/// Finds the written routes with a host that an HTTPS listener has no certificate for.
fn coverage(change: &Change, found: &mut Findings) -> Option<()> {
    let secured = change
        .place
        .listeners
        .iter()
        .filter(|listener| listener.is_secured)
        .map(|listener| &listener.open);
    for route in change.written.outlines() {
        let mut bound = secured
            .clone()
            .filter(|listener| listener.serves(&route.listeners));
        found.add(bound.find_map(|listener| {
            let table = change.surroundings()?;
            let names = references(table, listener);
            let host = route.hostnames.iter().find(|host| {
                let patterns = [Some(host.to_string()), hostname::wildcard_of(host)];
                let mut listing = patterns
                    .iter()
                    .flatten()
                    .flat_map(|pattern| table.resources_listing(pattern));
                let is_provided = if names.is_empty() {
                    table.provides_certificate(host)
                } else {
                    listing.any(|name| names.contains(name))
                };
                !is_provided
                    && listener
                        .hostname
                        .as_ref()
                        .is_none_or(|accepted| hostname::intersect(host, accepted))
            })?;
            let remedy = match names {
                [] if host.starts_with('*') => {
                    "use an ACMEIssuer with `dns` or `raftgate certificate set`"
                }
                [] => "run `raftgate certificate auto` or `set`",
                _ => "add one to its `certificateRefs`",
            };
            Some(codes::missing_certificate(
                &route.key,
                host,
                listener.name(),
                remedy,
            ))
        }));
    }
    Some(())
}

/// Returns the HTTPS listeners that have routes, but can complete no handshake. They are a problem only if a
/// client `has_tried`, because a node may serve all its clients over HTTP.
pub fn without_any(table: &Snapshot, listeners: &[FileListener], has_tried: bool) -> Vec<Finding> {
    let secured = listeners
        .iter()
        .filter(|listener| listener.is_secured)
        .map(|listener| &listener.open);
    let check = |listener: &OpenListener| {
        let names = references(table, listener);
        let remedy = match names {
            // A certificate that is still being ordered has its own finding.
            [] if table.has_certificates() || !table.wanted_certificates().is_empty() => {
                return None;
            }
            [] => "Run `raftgate certificate auto` or `raftgate certificate set`",
            _ if table.certificate_among(names, None).is_some() => return None,
            _ => "Create the certificates in its `certificateRefs`",
        };

        let code = if has_tried {
            codes::handshakes_fail
        } else {
            codes::handshakes_would_fail
        };
        table
            .all_rules()
            .any(|rule| listener.serves(rule.listeners()))
            .then(|| code((Kind::Listener, listener.name()), remedy))
    };
    secured.filter_map(check).collect()
}

fn issuers(change: &Change, found: &mut Findings) -> Option<()> {
    change.place.node.as_ref()?;
    let may_serve = || {
        change
            .place
            .listeners
            .iter()
            .any(|listener| listener.is_secured)
            || change.written.has(Kind::Listener)
    };
    for Document { key, content, .. } in &change.written.documents {
        match content {
            Content::AcmeIssuer(spec) if spec.routes.is_some() && !may_serve() => {
                found.push(codes::no_https_listener(key))
            }
            Content::Certificate(spec, _)
                if let Some(acme) = &spec.acme
                    && acme.hosts.iter().any(|host| host.starts_with('*'))
                    && change
                        .after()?
                        .acme_issuer(&acme.issuer)
                        .is_some_and(|issuer| !issuer.spec.has_dns()) =>
            {
                found.push(codes::wildcard_without_dns(
                    key,
                    (Kind::AcmeIssuer, &acme.issuer),
                ));
            }
            _ => {}
        }
    }
    Some(())
}

/// Finds the hosts that a written certificate drops, and those that it shares with another.
fn overlaps(change: &Change, found: &mut Findings) -> Option<()> {
    change.place.node.as_ref()?;
    for Document { key, content, .. } in &change.written.documents {
        let Content::Certificate(spec, own) = content else {
            continue;
        };
        let table = change.after()?;
        let ordered = spec.acme.iter().flat_map(|acme| &acme.hosts);
        let hosts = BTreeSet::from_iter(own.iter().flat_map(|own| &own.chain.hosts).chain(ordered));
        let former = change
            .live
            .certificate(&key.name)
            .into_iter()
            .flat_map(|former| &former.hosts);
        found.add(
            former
                .filter(|host| !hosts.contains(host))
                .take(NAMED_MAX)
                .map(|host| codes::host_dropped(key, host)),
        );

        let others = |host| {
            table
                .resources_listing(host)
                .filter(|other| **other != key.name)
                .take(NAMED_MAX)
        };
        let shared = BTreeMap::from_iter(
            hosts
                .iter()
                .rev()
                .flat_map(|host| others(host.as_str()).map(move |other| (other, *host))),
        );
        found.add(
            shared
                .into_iter()
                .take(NAMED_MAX)
                .map(|(other, host)| codes::host_covered_twice(key, host, (key.kind, other))),
        );
        let default = others(DEFAULT).next().filter(|_| spec.is_default);
        found.add(default.map(|other| codes::second_default(key, (key.kind, other))));
    }
    Some(())
}
