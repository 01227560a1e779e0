//! Finds out which other certificates a rate limit affects.
//!
//! ACME does not say what a limit applies to, so the text of the problem decides. A limit that names
//! none of the order's hosts is taken to apply to the account or the address.

use raftgate_model::Timestamp;
use raftgate_model::acme::Pause;

use super::failure::{Failure, Limit};
use super::work::Work;

/// The milliseconds of a pause whose end the server has not named.
const DEFAULT_PAUSE: u64 = 120_000;
/// The phrases with which CAs describe a limit on the hosts of one order.
const OF_HOSTS: [&str; 3] = [
    "exact set",
    "failed authorizations",
    "too many certificates",
];

/// Returns the pause that a failure demands of other certificates, if any.
pub(super) fn pause(work: &Work, failure: &Failure, now: Timestamp) -> Option<Pause> {
    let mut pause = Pause {
        account: work.issuer.account_id.clone(),
        until: match failure.retry_after > now {
            true => failure.retry_after,
            false => now.plus_millis(DEFAULT_PAUSE),
        },
        message: failure.message.clone(),
        ..Pause::default()
    };
    match failure.limit? {
        Limit::Hosts => return None,
        Limit::DnsProvider => pause.issuer = Some(work.issuer.name.to_string()),
        Limit::Ca => match scope(&failure.message, work.names()) {
            Scope::Hosts => return None,
            Scope::Domain(domain) => pause.domain = Some(domain),
            Scope::Account => {}
        },
    }
    Some(pause)
}

#[derive(Debug, PartialEq, Eq)]
enum Scope {
    Hosts,
    Domain(String),
    Account,
}

fn scope<'a>(message: &str, hosts: impl Iterator<Item = &'a str>) -> Scope {
    let message = message.to_ascii_lowercase();
    let words = message.split_whitespace().filter(|it| !it.contains("://"));
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-.".contains(c);
    let words = words.flat_map(|word| word.split(is_separator));
    let names = words.map(|word| word.trim_matches('.'));
    let names: Vec<_> = names.filter(|name| name.contains('.')).collect();
    let hosts: Vec<_> = hosts.collect();
    let is_parent = |name: &&&str| {
        let mut labels = hosts.iter().filter_map(|host| host.strip_suffix(**name));
        labels.any(|labels| labels.ends_with('.'))
    };
    if names.iter().any(|name| hosts.contains(name)) {
        Scope::Hosts
    } else if let Some(domain) = names.iter().find(is_parent) {
        Scope::Domain((*domain).to_owned())
    } else if OF_HOSTS.iter().any(|phrase| message.contains(phrase)) {
        Scope::Hosts
    } else {
        Scope::Account
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_limit_shows_its_scope() {
        for (message, expected) in [
            (
                "too many new orders (300) from this account",
                Scope::Account,
            ),
            ("too many registrations from 192.0.2.1", Scope::Account),
            ("see https://example.com/limits", Scope::Account),
            ("a limit of ample.com", Scope::Account),
            ("too many failures for \"Shop.example.com\".", Scope::Hosts),
            (
                "5 were issued for this exact set of identifiers",
                Scope::Hosts,
            ),
            (
                "too many certificates (50) already issued for \"example.com\" in the last 168h",
                Scope::Domain("example.com".to_owned()),
            ),
        ] {
            let hosts = ["shop.example.com"].into_iter();
            assert_eq!(scope(message, hosts), expected, "{message}");
        }
    }
}
