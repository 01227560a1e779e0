//! Reads the callers of a block, and refuses networks that would block far more than was meant.

use std::collections::BTreeSet;
use std::iter::successors;
use std::net::IpAddr;

use ipnet::IpNet;
use itertools::Itertools as _;
use raftgate_admission::at;
use raftgate_model::Kind;
use raftgate_model::block::Target;

use crate::protocol::call::Call;
use crate::protocol::fields::name_at;
use crate::protocol::problem::Problem;
use crate::{Shared, queries};

/// The number of invalid entries that a response names.
const ERRORS_MAX: usize = 20;
/// The total [`breadth`] of one call, which is an eighth of IPv4.
const BREADTH_MAX: f64 = 32.0;
const OVERRIDE: &str = "to block it anyway, use --allow-broad (`allowBroad`)";

/// Parses the callers, and adds them to the audit line.
pub(super) fn parse(
    call: &Call,
    addresses: &[String],
    consumers: &[String],
) -> Result<BTreeSet<Target>, Problem> {
    let networks = addresses.iter().enumerate().map(|(index, text)| {
        Target::network(text.trim()).map_err(|message| at(format!("/addresses/{index}"), message))
    });
    let names = consumers
        .iter()
        .enumerate()
        .map(|(index, text)| name_at(text, &format!("/consumers/{index}")));
    let (targets, mut errors): (BTreeSet<_>, Vec<_>) = names
        .map_ok(Target::Consumer)
        .chain(networks)
        .partition_result();
    if addresses.is_empty() && consumers.is_empty() {
        errors.push(at(
            "",
            "name at least one caller in `addresses` or `consumers`",
        ));
    }
    if !errors.is_empty() {
        errors.truncate(ERRORS_MAX);
        return Err(Problem::invalid(errors));
    }
    for target in &targets {
        if let Target::Consumer(name) = target
            && !call.principal.knows(Kind::Consumer, name.as_str())
        {
            call.principal.check_name(Kind::Consumer, name.as_str())?;
        }
    }
    call.trail.blocks(targets.iter());
    Ok(targets)
}

/// Returns a network in `targets` that contains `network` or lies inside it.
fn overlapping(targets: &BTreeSet<Target>, network: IpNet) -> Option<&Target> {
    let wider = successors(Some(network), IpNet::supernet)
        .find_map(|wider| targets.get(&Target::Network(wider)));
    let is_inside =
        |next: &&Target| matches!(next, Target::Network(next) if network.contains(next));
    wider.or(targets
        .range(Target::Network(network)..)
        .next()
        .filter(is_inside))
}

/// Returns one of `targets` that has a caller in common with `other`.
pub(super) fn overlap<'a>(targets: &'a BTreeSet<Target>, other: &Target) -> Option<&'a Target> {
    match other {
        Target::Network(network) => overlapping(targets, *network),
        Target::Consumer(_) => targets.get(other),
    }
}

/// Returns the size of a target, in units of the largest network that needs no `allowBroad`.
fn breadth(target: &Target) -> f64 {
    let bits = match target {
        Target::Network(IpNet::V4(network)) => 8 - i32::from(network.prefix_len()),
        Target::Network(IpNet::V6(network)) => 16 - i32::from(network.prefix_len()),
        Target::Consumer(_) => return 0.0,
    };
    2_f64.powi(bits)
}

/// Fails for a very large network, and for one with a proxy of any responding member.
pub(super) async fn check_breadth(
    shared: &Shared,
    targets: &BTreeSet<Target>,
) -> Result<(), Problem> {
    let refusal = |text: String| {
        Err(Problem::invalid_at(
            "/addresses",
            format!("{text}; {OVERRIDE}"),
        ))
    };
    if let Some(network) = targets.iter().find(|target| breadth(target) > 1.0) {
        return refusal(format!("{network} covers a large part of all addresses"));
    }
    if targets.iter().map(breadth).sum::<f64>() > BREADTH_MAX {
        return refusal("the networks together cover a large part of all addresses".to_owned());
    }
    if !matches!(targets.first(), Some(Target::Network(_))) {
        return Ok(());
    }
    let reports = shared.members.unshared(&queries::Proxies, &[]).await;
    for (address, length, is_trusted) in reports
        .received
        .into_iter()
        .flat_map(|(_, proxies)| proxies)
    {
        let Some(target) = IpNet::new(address, length)
            .ok()
            .and_then(|proxy| overlapping(targets, proxy.trunc()))
        else {
            continue;
        };
        return refusal(if is_trusted {
            format!(
                "{target} includes a trusted proxy, so block the client that `raftgate top --by address` shows"
            )
        } else {
            format!(
                "{address} seems to be a load balancer, so all its clients would be blocked; add it to the listener's \
                 trusted proxies"
            )
        });
    }
    Ok(())
}

/// Returns the networks from which this node gets the requests of other clients, and whether it trusts each.
pub(crate) fn own_proxies(shared: &Shared) -> Vec<(IpAddr, u8, bool)> {
    let listeners = shared.admin.listeners();
    let trusted = listeners.iter().flat_map(|listener| {
        let balancers = listener
            .proxy_protocol_from
            .iter()
            .map(|network| (network.addr(), network.prefix_len()));
        listener.trusted_proxies.iter().copied().chain(balancers)
    });
    let trusted = trusted.map(|(address, length)| (address, length, true));
    let claims = shared.admin.live.troubles().claims().into_iter();
    let suspected = claims.map(|[peer, _]| (peer, IpNet::from(peer).prefix_len(), false));
    trusted.chain(suspected).unique().collect()
}
