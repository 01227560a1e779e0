//! Decides whether a policy refuses a stranger: a client on the internet without a credential.

use std::net::{IpAddr, Ipv4Addr};

use raftgate_model::spec::{AccessRule, PolicySpec};

use super::Section;

/// An address that only a list for the whole internet contains.
pub const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 88, 99, 1));

/// Returns a section that refuses all requests of a stranger. An authorization service is assumed to.
pub fn section_against_strangers(spec: &PolicySpec) -> Option<Section> {
    let by_address = spec
        .addresses
        .as_ref()
        .is_some_and(|rules| !rules.allows(ADDRESS));
    let by_credential = spec
        .authentication
        .as_ref()
        .is_some_and(|methods| !methods.anonymous && !methods.exempt_addresses.contains(ADDRESS));
    let by_rule = spec
        .access
        .as_ref()
        .is_some_and(|rules| rules.iter().all(AccessRule::needs_caller));
    let sections = [
        (Section::Addresses, by_address),
        (Section::Respond, spec.respond.is_some()),
        (Section::Authentication, by_credential),
        (Section::ExternalAuth, spec.external_auth.is_some()),
        (Section::Access, by_rule),
    ];
    sections
        .into_iter()
        .find_map(|(section, refuses)| refuses.then_some(section))
}
