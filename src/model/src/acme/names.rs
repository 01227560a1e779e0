//! The hostnames that CAs refuse.

use std::net::IpAddr;

use crate::hostname::wildcard_of;

/// The domains of the CAs that browsers trust. A private CA may issue for any name.
const PUBLIC_CAS: [&str; 6] = [
    "letsencrypt.org",
    "zerossl.com",
    "pki.goog",
    "ssl.com",
    "buypass.com",
    "actalis.com",
];

/// The last labels of names that are reserved, or common in private networks.
const PRIVATE_DOMAINS: [&str; 14] = [
    "arpa",
    "consul",
    "corp",
    "example",
    "home",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "svc",
    "test",
];

/// Returns the reason why the CA with the directory `server` would refuse `host`, if that is known.
pub fn unissuable(server: &str, host: &str) -> Option<String> {
    let name = host.trim_start_matches("*.");
    let reason = match name.rsplit_once('.') {
        _ if name.parse::<IpAddr>().is_ok() => "is an IP address",
        _ if name.contains('_') => "contains `_`",
        Some((_, last)) if !PRIVATE_DOMAINS.contains(&last) => return None,
        _ => "is not a public name",
    };
    is_public(server).then(|| format!("{host} {reason}, so a public CA would refuse it"))
}

fn is_public(server: &str) -> bool {
    let url: Option<http::Uri> = server.parse().ok();
    let host = url.as_ref().and_then(http::Uri::host).unwrap_or_default();
    let is_below = |domain: &&str| {
        host.strip_suffix(domain)
            .is_some_and(|it| it.ends_with('.'))
    };
    PUBLIC_CAS.iter().any(is_below)
}

/// Returns the hosts that go into an order. CAs refuse a host next to the wildcard that covers it.
pub fn ordered_hosts(hosts: &[String]) -> Vec<String> {
    let is_covered = |host: &str| wildcard_of(host).is_some_and(|it| hosts.contains(&it));
    hosts.iter().filter(|it| !is_covered(it)).cloned().collect()
}
