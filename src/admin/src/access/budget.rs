//! A limit on concurrent calls that no team can exhaust.
//!
//! A quarter is reserved for clients without a scope. Of the rest, a team gets another place only
//! while it has fewer places than are free.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Principal;

/// The places for one kind of call.
#[derive(Debug)]
pub(crate) struct Budget {
    max: usize,
    used: Mutex<Used>,
}

#[derive(Debug, Default)]
struct Used {
    all: usize,
    by_teams: usize,
    by_team: HashMap<Arc<str>, usize>,
}

/// A place, which is released on drop.
#[derive(Debug)]
pub(crate) struct Place {
    budget: Arc<Budget>,
    team: Option<Arc<str>>,
}

impl Budget {
    pub(crate) fn new(max: usize) -> Arc<Budget> {
        let used = Mutex::default();
        Arc::new(Budget { max, used })
    }

    /// Takes a place for `client`, if one is free for it.
    pub(crate) fn take(self: &Arc<Budget>, client: &Principal) -> Option<Place> {
        self.take_for(client.scope.as_ref().map(|_| Arc::clone(&client.name)))
    }

    fn take_for(self: &Arc<Budget>, team: Option<Arc<str>>) -> Option<Place> {
        let mut used = self.used.lock();
        if used.all >= self.max {
            return None;
        }
        if let Some(team) = &team {
            let own = used.by_team.get(team).copied().unwrap_or(0);
            if own + used.by_teams >= self.max - self.max / 4 {
                return None;
            }
            used.by_team.insert(Arc::clone(team), own + 1);
            used.by_teams += 1;
        }
        used.all += 1;
        let budget = Arc::clone(self);
        Some(Place { budget, team })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut used = self.budget.used.lock();
        used.all -= 1;
        if let Some(team) = self.team.take() {
            used.by_teams -= 1;
            if let Some(own @ 2..) = used.by_team.remove(&team) {
                used.by_team.insert(team, own - 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_team_leaves_places_for_the_next_and_for_admins() {
        let budget = Budget::new(16);
        let fill = |team: Option<&str>| {
            std::iter::from_fn(|| budget.take_for(team.map(Arc::from))).collect::<Vec<_>>()
        };
        for _ in 0..2 {
            let taken = [Some("a"), Some("b"), Some("c"), Some("d"), Some("e"), None].map(fill);
            assert_eq!(taken.each_ref().map(Vec::len), [6, 3, 2, 1, 0, 4]);
        }
    }
}
