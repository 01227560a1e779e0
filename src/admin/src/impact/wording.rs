//! Describes the effects of a change.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use raftgate_checks::impact::{Effect, Line};
use raftgate_model::Kind;
use raftgate_table::samples::RouteId;

use crate::access::Principal;

/// The number of hosts that a text names.
const HOSTS_MAX: usize = 2;

/// Formats a share, as in `0.4%` or `31%`.
pub(crate) fn percent(share: f64) -> String {
    match share.min(1.0) * 100.0 {
        ..0.05 => "under 0.1%".to_owned(),
        percent @ ..9.95 => format!("{percent:.1}%"),
        percent => format!("{percent:.0}%"),
    }
}

/// Returns a subject such as `10% of the requests to shop.test`. The share refers to the hosts of
/// `lines`, whose requests `of_host` returns. If these hosts are not all known, it refers to `all`.
pub(super) fn subject(
    requests: f64,
    lines: &[&Line],
    all: f64,
    of_host: impl Fn(&str) -> Option<f64>,
    client: &Principal,
) -> String {
    let visible = lines.iter().filter(|line| sees_requests(line, client));
    let hosts: BTreeSet<&String> = visible.flat_map(|line| &line.hosts).collect();
    let is_complete = lines
        .iter()
        .all(|line| line.names_all_hosts() && sees_requests(line, client));
    let own: Option<f64> = hosts.iter().map(|host| of_host(host)).sum();
    let share = requests / own.filter(|_| is_complete).unwrap_or(all).max(1.0);
    let named = hosts.iter().take(HOSTS_MAX).join(", ");
    let noun = if lines.iter().all(|line| is_stream(line)) {
        "connections"
    } else {
        "requests"
    };
    let place = match hosts.len() {
        0 => String::new(),
        1..=HOSTS_MAX => format!(" to {named}"),
        _ => format!(" to {named} and other hosts"),
    };
    format!("{} of the {noun}{place}", percent(share))
}

pub(super) fn sees(route: Option<&RouteId>, client: &Principal) -> bool {
    route.map_or(client.scope.is_none(), |route| client.sees(&route.name))
}

/// Returns true if the client may see the hosts and paths of a line.
pub(super) fn sees_requests(line: &Line, client: &Principal) -> bool {
    sees(line.route.as_ref(), client)
}

fn is_stream(line: &Line) -> bool {
    line.example.transport.stream_kind().is_some()
}

/// Names a resource, unless it is outside the client's scope.
pub(crate) fn named(kind: Kind, name: &str, client: &Principal) -> String {
    match client.knows(kind, name) {
        true => format!("{kind} {name}"),
        false => format!("a {kind} outside your scope"),
    }
}

/// Names the route that had a line's requests.
pub(super) fn former_route(line: &Line, client: &Principal) -> String {
    let route = line.route.as_ref();
    route.map_or("no route".to_owned(), |route| {
        named(route.kind, &route.name, client)
    })
}

/// Describes a predicted effect, as in `would get 404: Route shop is deleted`.
pub(super) fn predicted(line: &Line, client: &Principal) -> String {
    let cause = line
        .effect
        .cause()
        .map(|(kind, name)| named(kind, name, client));
    let (cause, route) = (cause.unwrap_or_default(), former_route(line, client));
    let refusal = |status: u16| match is_stream(line) {
        true => "be closed".to_owned(),
        false => format!("get {status}"),
    };
    match &line.effect {
        Effect::NoRoute { is_deleted: true } => {
            format!("would {}: {route} is deleted", refusal(404))
        }
        Effect::NoRoute { .. } => format!("would {}: {route} no longer matches", refusal(404)),
        Effect::NoListener(_) => format!("would fail to connect: {cause} is deleted or changed"),
        Effect::NoCertificate => "would fail to connect: no certificate covers the host".to_owned(),
        Effect::Fails(kind, _) if matches!(*kind, Kind::Service | Kind::Policy) => {
            format!(
                "would {}: {cause} is missing or cannot be used",
                refusal(500)
            )
        }
        Effect::Fails(..) => format!(
            "would {}: {cause} has no backend or cannot be served",
            refusal(500)
        ),
        Effect::NoEndpoints(_) => format!("would {}: {cause} has no endpoints", refusal(503)),
        Effect::Retargeted(new, origin) if client.sees(&new.name) => {
            format!("would be redirected to another URL, at {origin}, by {cause}")
        }
        Effect::Retargeted(..) => format!("would be redirected to another URL by {cause}"),
        Effect::Refused(_, status) | Effect::Rejected(_, status) | Effect::Responded(_, status) => {
            format!("would {} from {cause}", refusal(*status))
        }
        Effect::Restricted(_) => format!(
            "may be refused by {cause}, which admits fewer addresses; addresses are not kept"
        ),
        Effect::Redirected(_, status) => format!("would get a redirect ({status}) from {cause}"),
        Effect::Unguarded(_) => format!("would lose a guard of {cause}: {route}"),
        Effect::Guarded(_) => {
            format!("would be checked by a new or changed guard in {cause}, which may refuse some")
        }
        Effect::Moved {
            from,
            to,
            route: new,
        } => {
            let [from, to] = [from, to].map(|name| named(Kind::Service, name, client));
            match line.route.as_ref() == Some(new) {
                true => format!("would move from {from} to {to}: {route}"),
                false => format!("would move from {from} to {to}: {cause} takes them from {route}"),
            }
        }
        Effect::Served(_) => format!("would no longer be refused or redirected: {cause}"),
        Effect::Rewritten(_) => format!("would be rewritten differently: {cause}"),
        Effect::Cached(_) => format!("would use the cache of {cause}"),
        Effect::Unknown(new, _) if !client.sees(&new.name) => {
            format!("unknown: {cause} tests something that is not kept")
        }
        Effect::Unknown(_, value) => format!("unknown: {cause} tests {value}"),
    }
}
