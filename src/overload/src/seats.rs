//! The one budget for all requests that wait on a node.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgate_base::memory;
use raftgate_model::Name;

use crate::Map;

/// A group of waiting requests that must leave seats for other groups.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Group {
    /// The requests of a team's routes.
    Team(Name),
    /// The requests for a service.
    Service(Name),
    /// The requests from an address.
    Client(IpAddr),
}

#[derive(Debug, Default)]
struct Counts {
    all: usize,
    groups: Map<Group, usize>,
}

/// The numbers of waiting requests.
#[derive(Debug)]
pub(crate) struct Seats {
    total: usize,
    counts: Mutex<Counts>,
}

impl Default for Seats {
    /// Returns 30,000 seats, or fewer under a memory limit of less than 4 GiB.
    fn default() -> Seats {
        Seats {
            total: 30_000 * (memory::share(32) >> 20) / 128,
            counts: Mutex::default(),
        }
    }
}

/// The seat of one request, which becomes free when this guard is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    seats: Arc<Seats>,
    groups: Vec<Group>,
}

impl Seats {
    /// Counts a request in its groups, unless one of them has as many seats as are still free. No number of greedy
    /// teams can then use up the seats of another.
    pub(crate) fn take(self: &Arc<Self>, groups: &[Group]) -> Option<Seat> {
        let mut counts = self.counts.lock();
        let free = self.total - counts.all;
        let has_room = |group: &Group| {
            let max = if matches!(group, Group::Client(_)) {
                free.min(self.total / 3)
            } else {
                free
            };
            counts.groups.get(group).copied().unwrap_or(0) < max
        };
        if free == 0 || !groups.iter().all(has_room) {
            return None;
        }
        counts.all += 1;
        for group in groups {
            *counts.groups.entry(group.clone()).or_default() += 1;
        }
        Some(Seat {
            seats: Arc::clone(self),
            groups: groups.to_vec(),
        })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut counts = self.seats.counts.lock();
        counts.all -= 1;
        for group in self.groups.drain(..) {
            let rest = counts.groups.remove(&group).filter(|count| *count > 1);
            counts.groups.extend(rest.map(|count| (group, count - 1)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_service_or_team_can_take_all_seats() {
        let name = |text| Name::new(text).unwrap();
        let groups = |team, service, client| {
            [
                Group::Team(name(team)),
                Group::Service(name(service)),
                Group::Client([10, 0, 0, client].into()),
            ]
        };
        let seats = Arc::new(Seats {
            total: 24,
            counts: Mutex::default(),
        });
        let mut taken = Vec::new();
        for (groups, expected) in [
            (groups("a", "a1", 1), 8),
            (groups("a", "a1", 2), 4),
            (groups("a", "a2", 3), 0),
            (groups("b", "b1", 3), 6),
            (groups("c", "c1", 4), 3),
            (groups("d", "d1", 5), 2),
        ] {
            let before = taken.len();
            taken.extend((0..24).filter_map(|_| seats.take(&groups)));
            assert_eq!(taken.len() - before, expected, "{groups:?}");
        }
        drop(taken);
        let counts = seats.counts.lock();
        assert_eq!((counts.all, counts.groups.len()), (0, 0));
    }
}
