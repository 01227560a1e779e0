//! Divides a pool's places among the nodes, in the order in which one common queue would serve their requests.
//!
//! Each priority gets its whole demand before the next gets any. Within a priority, callers get equal numbers, and a
//! caller's number is divided among the nodes at which it has requests. The fractions take turns.

use itertools::Itertools as _;
use raftgate_base::pb::peer::PlaceReport;
use raftgate_model::spec::Priority;

use crate::Map;

/// The time that is added to each age, so that no turn's urgency is zero or infinite.
const AGE_MIN_SECONDS: f64 = 0.005;
/// The tolerance for rounding errors in a share.
const EPSILON: f64 = 1e-6;

/// One node's claim to a pool.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claim<'a> {
    pub(crate) report: &'a PlaceReport,
    /// The age of the report.
    pub(crate) seconds: f64,
    /// A recent peak of the node's demand.
    pub(crate) usage: f64,
    /// Whether the node has only just got its turn.
    pub(crate) keeps_turn: bool,
}

/// One node's part of a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Share {
    pub(crate) places: u32,
    /// Whether one of the places is a turn, which the node has in place of a fraction.
    pub(crate) has_turn: bool,
    /// The order in which nodes get places that become free. The greatest goes first.
    pub(crate) urgency: f64,
}

/// Returns the share of each claim. Their sum is at most `limit`.
pub(crate) fn divide(limit: u32, claims: &[Claim<'_>], is_newest_first: bool) -> Vec<Share> {
    let exact = exact_shares(limit, claims);
    let whole = |(claim, exact): (&Claim<'_>, &f64)| {
        let report = claim.report;
        let places = (exact + EPSILON).floor();
        let lacking = if places > f64::from(report.open) {
            1.0
        } else {
            exact - places
        };
        let weight = if is_newest_first {
            1.0 / (f64::from(report.newest_seconds) + claim.seconds + AGE_MIN_SECONDS)
        } else {
            f64::from(report.stalled_seconds) + claim.seconds + AGE_MIN_SECONDS
        };
        let urgency = if report.waiting > 0 {
            lacking.max(0.0) * weight
        } else {
            0.0
        };
        Share {
            places: places as u32,
            has_turn: false,
            urgency,
        }
    };
    let mut shares = claims.iter().zip(&exact).map(whole).collect_vec();
    let mut rest = limit.saturating_sub(shares.iter().map(|share| share.places).sum());

    let has_fraction = |index: &usize| exact[*index] - f64::from(shares[*index].places) > EPSILON;
    let turns = (0..claims.len())
        .filter(has_fraction)
        .sorted_by(|&one, &other| {
            let keeps = |index: usize| claims[index].keeps_turn && claims[index].report.waiting > 0;
            keeps(other)
                .cmp(&keeps(one))
                .then(shares[other].urgency.total_cmp(&shares[one].urgency))
        });
    for index in turns.take(rest as usize) {
        shares[index].places += 1;
        shares[index].has_turn = true;
        rest -= 1;
    }

    // Spare places go where they will probably be needed, so that the next requests need not wait for a grant.
    let weight = |claim: &Claim<'_>| claim.usage + 0.1;
    let total: f64 = claims.iter().map(weight).sum();
    for (share, claim) in shares.iter_mut().zip(claims) {
        share.places += (f64::from(rest) * (weight(claim) / total)) as u32;
    }
    shares
}

/// Returns each claim's share of the demanded places, with its fraction.
fn exact_shares(limit: u32, claims: &[Claim<'_>]) -> Vec<f64> {
    let mut shares = vec![0.0; claims.len()];
    let mut rest = f64::from(limit);
    for priority in Priority::ALL {
        let all = claims.iter().enumerate().flat_map(|(index, claim)| {
            claim
                .report
                .demands
                .iter()
                .map(move |demand| (index, demand))
        });
        let demands =
            all.filter(|(_, demand)| demand.priority == priority as u32 && demand.requests > 0);
        let mut by_caller = Map::<u64, f64>::default();
        for (_, demand) in demands.clone() {
            *by_caller.entry(demand.caller).or_default() += f64::from(demand.requests);
        }
        // Each part is a node, its requests, and the number of callers that those requests stand for.
        let parts = demands.map(|(index, demand)| {
            let requests = f64::from(demand.requests);
            let callers = if demand.caller == 0 {
                f64::from(demand.callers.max(1))
            } else {
                requests / by_caller[&demand.caller]
            };
            (index, requests, callers)
        });
        let parts = parts
            .sorted_by(|one, other| (one.1 / one.2).total_cmp(&(other.1 / other.2)))
            .collect_vec();
        let mut callers_left: f64 = parts.iter().map(|(.., callers)| callers).sum();
        for (index, requests, callers) in parts {
            let places = requests.min(rest * callers / callers_left.max(callers));
            shares[index] += places;
            rest = (rest - places).max(0.0);
            callers_left -= callers;
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use raftgate_base::pb::peer::PlaceDemand;

    use super::*;

    /// The priority, the caller and the number of some requests.
    type Demand = (u32, u64, u32);

    fn places(limit: u32, nodes: &[&[Demand]]) -> Vec<u32> {
        let report = |demands: &&[Demand]| PlaceReport {
            waiting: demands.iter().map(|(.., requests)| requests).sum(),
            demands: demands
                .iter()
                .map(|&(priority, caller, requests)| PlaceDemand {
                    caller,
                    priority,
                    callers: 1,
                    requests,
                })
                .collect(),
            ..PlaceReport::default()
        };
        let reports = nodes.iter().map(report).collect_vec();
        let claim = |report| Claim {
            report,
            seconds: 0.0,
            usage: 0.0,
            keeps_turn: false,
        };
        let claims = reports.iter().map(claim).collect_vec();
        divide(limit, &claims, false)
            .iter()
            .map(|share| share.places)
            .collect()
    }

    #[test]
    fn places_follow_priorities_and_callers_instead_of_queue_lengths() {
        assert_eq!(places(12, &[&[(1, 1, 200)], &[], &[]]), [12, 0, 0]);
        assert_eq!(
            places(12, &[&[(1, 1, 200)], &[(1, 2, 3)], &[(1, 3, 2)]]),
            [7, 3, 2]
        );
        assert_eq!(
            places(12, &[&[(1, 1, 99)], &[(1, 1, 99)], &[(1, 2, 50)]]),
            [3, 3, 6]
        );
        assert_eq!(
            places(3, &[&[(2, 1, 9)], &[(0, 2, 3)], &[(1, 3, 9)]]),
            [0, 3, 0]
        );
        assert_eq!(places(12, &[&[(1, 1, 3)], &[], &[]]), [6, 3, 3]);
    }
}
