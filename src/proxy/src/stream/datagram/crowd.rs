//! Orders flows by their clients' networks, and chooses the flow that a new one displaces.
//!
//! A sender's address can be forged, so a flood can come from any number of networks, but its flows do not become
//! established. New flows therefore get a quarter of the places from the busiest networks, and then displace each
//! other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

/// The divisor of all flows that gives the part which is kept for those that are not established.
const NEW_DIVISOR: usize = 4;

/// A flow's network, and its number in the order of arrival.
pub(super) type Seat = (IpAddr, u64);

/// A set of seats that knows its busiest network.
#[derive(Debug, Default)]
struct Networks {
    arrivals: HashMap<IpAddr, BTreeSet<u64>>,
    /// The number of seats and the first arrival of each network.
    ranks: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
    total: usize,
}

impl Networks {
    fn set(&mut self, (network, arrival): Seat, is_present: bool) {
        let own = self.arrivals.entry(network).or_default();
        let rank = |own: &BTreeSet<u64>| Some((own.len(), Reverse(*own.first()?), network));
        if let Some(old) = rank(own) {
            self.ranks.remove(&old);
        }
        self.total -= own.len();
        if is_present {
            own.insert(arrival);
        } else {
            own.remove(&arrival);
        }
        self.total += own.len();
        self.ranks.extend(rank(own));
        if own.is_empty() {
            self.arrivals.remove(&network);
        }
    }

    fn count(&self, network: IpAddr) -> usize {
        self.arrivals.get(&network).map_or(0, BTreeSet::len)
    }

    fn busiest(&self) -> Option<IpAddr> {
        self.ranks.last().map(|(.., network)| *network)
    }

    fn oldest(&self, network: IpAddr) -> Option<u64> {
        self.arrivals.get(&network)?.first().copied()
    }
}

/// The open flows of one socket.
#[derive(Debug)]
pub(super) struct Crowd<T> {
    by_arrival: BTreeMap<u64, T>,
    all: Networks,
    /// The flows that are not established.
    new: Networks,
    arrivals: u64,
}

impl<T> Default for Crowd<T> {
    fn default() -> Crowd<T> {
        Crowd {
            by_arrival: BTreeMap::new(),
            all: Networks::default(),
            new: Networks::default(),
            arrivals: 0,
        }
    }
}

impl<T> Crowd<T> {
    pub(super) fn count(&self) -> usize {
        self.all.total
    }

    pub(super) fn insert(&mut self, network: IpAddr, flow: T) -> Seat {
        self.arrivals += 1;
        let seat = (network, self.arrivals);
        self.by_arrival.insert(self.arrivals, flow);
        self.all.set(seat, true);
        self.new.set(seat, true);
        seat
    }

    pub(super) fn establish(&mut self, seat: Seat) {
        self.new.set(seat, false);
    }

    pub(super) fn remove(&mut self, seat: Seat) {
        self.by_arrival.remove(&seat.1);
        self.all.set(seat, false);
        self.new.set(seat, false);
    }

    /// Returns the oldest flow of `network` that is not established.
    pub(super) fn oldest_new(&self, network: IpAddr) -> Option<&T> {
        self.by_arrival.get(&self.new.oldest(network)?)
    }

    /// Returns the flow that makes room for a new one from `network`.
    pub(super) fn displaced_by(&self, network: IpAddr) -> Option<&T> {
        let own = self.all.count(network);
        let has_few_new = self.new.total * NEW_DIVISOR < self.all.total;
        let busiest = self.all.busiest()?;
        if has_few_new && self.all.count(busiest) > own + 1 {
            let oldest = || self.by_arrival.get(&self.all.oldest(busiest)?);
            return self.oldest_new(busiest).or_else(oldest);
        }
        // A busy network must not take the new flow of a quiet one, unless there is a flood of those.
        let is_open = |other: &IpAddr| !has_few_new || self.all.count(*other) > own;
        self.oldest_new(self.new.busiest().filter(is_open).unwrap_or(network))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// Adds a flow to a crowd with 400 places. Returns false if it is refused.
    fn arrive(crowd: &mut Crowd<Seat>, host: u32, is_established: bool) -> bool {
        let network = IpAddr::from(Ipv4Addr::from(host));
        if crowd.count() == 400 {
            let Some(&displaced) = crowd.displaced_by(network) else {
                return false;
            };
            crowd.remove(displaced);
        }
        let seat = crowd.insert(network, (network, crowd.arrivals + 1));
        if is_established {
            crowd.establish(seat);
        }
        true
    }

    fn flows_of(crowd: &Crowd<Seat>, hosts: std::ops::Range<u32>) -> usize {
        let counts = hosts.map(|host| crowd.all.count(Ipv4Addr::from(host).into()));
        counts.sum()
    }

    #[test]
    fn four_busy_networks_lock_nobody_out_and_displace_nobody() {
        for is_established in [true, false] {
            let mut crowd = Crowd::default();
            (0..400).for_each(|number| assert!(arrive(&mut crowd, number % 4, true)));
            for client in 100..150 {
                assert!(arrive(&mut crowd, client, false));
                for number in 0..400 {
                    arrive(&mut crowd, number % 4, is_established);
                }
            }
            assert_eq!(flows_of(&crowd, 100..150), 50);
        }
    }

    #[test]
    fn forged_senders_take_at_most_a_quarter_from_established_flows() {
        let mut crowd = Crowd::default();
        (0..400).for_each(|number| assert!(arrive(&mut crowd, number % 4, true)));
        (100..5000).for_each(|host| assert!(arrive(&mut crowd, host, false)));
        assert_eq!(flows_of(&crowd, 0..4), 300);
        assert_eq!(flows_of(&crowd, 4900..5000), 100);
    }
}
