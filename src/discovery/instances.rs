//! The instances of one service: what the registry lists, without what it is not trusted with.
//!
//! A registry that lost its data lists nothing, while the services run on. So if too many instances disappear at once, they are held for a while.
//! And an instance that comes and goes all the time is left out until it is calm.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use crate::model::spec::{DropGuard, Instance, InstanceStatus};

/// Instances that disappear within this time count as at once.
const DROP_WINDOW: Duration = Duration::from_secs(60);
/// How often an instance may come, go or change its status within [`FLAP_WINDOW`], before it is left out for as long.
const CHANGES_MAX: usize = 6;
const FLAP_WINDOW: Duration = Duration::from_secs(60);

/// Those that a message names.
const NAMED_MAX: usize = 3;

/// By id.
pub(super) type InstanceSet = BTreeMap<String, Instance>;

/// The instances of one service in one registry.
#[derive(Debug)]
pub(super) struct Instances {
    guard: DropGuard,
    /// Whether every one that disappears is held.
    holds_all: bool,
    /// As the registry listed them last.
    listed: InstanceSet,
    /// Those that it does not list any more and that are still used, and until when.
    held: BTreeMap<String, (Instance, Instant)>,
    /// When others disappeared that were ready.
    dropped: VecDeque<(Instant, String)>,
    changes: HashMap<String, VecDeque<Instant>>,
    /// Those that changed too often, and until when they are left out.
    flapping: BTreeMap<String, Instant>,
}

fn unix_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs())
}

/// How many there are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Counts {
    pub(super) ready: usize,
    /// Draining or not ready.
    pub(super) others: usize,
    pub(super) held: usize,
    pub(super) flapping: usize,
}

impl Instances {
    /// `present` are those of before, as the last leader left them. Those that it held end when it would have let them go.
    pub(super) fn new(guard: DropGuard, present: InstanceSet) -> Instances {
        let (held, listed): (InstanceSet, InstanceSet) =
            present.into_iter().partition(|(_, instance)| instance.held_until.is_some());
        let (now, unix) = (Instant::now(), unix_now());
        let until = |instance: &Instance| {
            let left = Duration::from_secs(instance.held_until.unwrap_or(0).saturating_sub(unix));
            now + left.min(guard.hold)
        };
        Instances {
            guard,
            holds_all: false,
            listed,
            held: held.into_iter().map(|(id, instance)| (id, (instance.clone(), until(&instance)))).collect(),
            dropped: VecDeque::new(),
            changes: HashMap::new(),
            flapping: BTreeMap::new(),
        }
    }

    /// For the names of services, each of which is kept for `hold` after it was listed last.
    pub(super) fn of_names(hold: Duration, present: InstanceSet) -> Instances {
        Instances { holds_all: true, ..Instances::new(DropGuard { hold, max_drop_percent: 0 }, present) }
    }

    /// Takes the complete set that the registry lists now.
    pub(super) fn list(&mut self, found: InstanceSet, now: Instant) {
        self.expire(now);
        let is_ready = |instance: &Instance| instance.status == InstanceStatus::Ready;
        self.held.retain(|id, _| !found.contains_key(id));
        self.dropped.retain(|(_, id)| !found.contains_key(id));
        let (kept, gone): (InstanceSet, InstanceSet) =
            std::mem::take(&mut self.listed).into_iter().partition(|(id, _)| found.contains_key(id));
        let ready_gone = gone.values().filter(|instance| is_ready(instance)).count();
        let dropped = ready_gone + self.held.len() + self.dropped.len();
        let before = dropped + kept.values().filter(|instance| is_ready(instance)).count();
        let percent = self.guard.max_drop_percent as usize;
        let is_too_many = dropped > 1 && percent < 100 && dropped * 100 >= before * percent;
        let is_held = ready_gone > 0 && !self.guard.hold.is_zero() && (self.holds_all || found.is_empty() || is_too_many);
        for (id, mut instance) in gone {
            self.note_change(&id, now);
            if is_ready(&instance) {
                match is_held {
                    true => {
                        instance.held_until = Some(unix_now() + self.guard.hold.as_secs());
                        self.held.insert(id, (instance, now + self.guard.hold));
                    }
                    false => self.dropped.push_back((now, id)),
                }
            }
        }
        for (id, instance) in &found {
            // The first sight of an instance is no change of it.
            if kept.get(id).is_some_and(|before| before.status != instance.status)
                || self.changes.contains_key(id) && !kept.contains_key(id)
            {
                self.note_change(id, now);
            }
        }
        self.listed = found;
    }

    fn note_change(&mut self, id: &str, now: Instant) {
        let changes = self.changes.entry(id.to_owned()).or_default();
        changes.push_back(now);
        if changes.len() > CHANGES_MAX {
            self.flapping.insert(id.to_owned(), now + FLAP_WINDOW);
        }
    }

    fn expire(&mut self, now: Instant) {
        self.held.retain(|_, (_, until)| *until > now);
        self.dropped.retain(|(at, _)| now.duration_since(*at) < DROP_WINDOW);
        self.flapping.retain(|_, until| *until > now);
        self.changes.retain(|_, changes| {
            while changes.front().is_some_and(|at| now.duration_since(*at) >= FLAP_WINDOW) {
                changes.pop_front();
            }
            !changes.is_empty()
        });
    }

    /// Those that are used from now on, until [`next_change`](Instances::next_change).
    pub(super) fn used(&mut self, now: Instant) -> InstanceSet {
        self.expire(now);
        let mut used = self.listed.clone();
        used.extend(self.held.iter().map(|(id, (instance, _))| (id.clone(), instance.clone())));
        let is_ready =
            |(id, instance): &(&String, &Instance)| instance.status == InstanceStatus::Ready && !self.flapping.contains_key(*id);
        // If all of them flap, leaving them out helps nobody.
        if used.iter().any(|entry| is_ready(&entry)) {
            for id in self.flapping.keys() {
                if let Some(instance) = used.get_mut(id) {
                    instance.status = InstanceStatus::Unready;
                }
            }
        }
        used
    }

    /// Whether the guard holds an instance.
    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// When others are used without a word of the registry.
    pub(super) fn next_change(&self) -> Option<Instant> {
        self.held.values().map(|(_, until)| *until).chain(self.flapping.values().copied()).min()
    }

    /// Why some are not used as the registry lists them, or are used although it does not.
    pub(super) fn problem(&self) -> Option<String> {
        let named = |ids: Vec<&String>| {
            let more = if ids.len() > NAMED_MAX { ", ..." } else { "" };
            format!("{}{more}", ids.iter().take(NAMED_MAX).map(|id| id.as_str()).collect::<Vec<_>>().join(", "))
        };
        let flapping: Vec<&String> = self.flapping.keys().filter(|id| self.listed.contains_key(*id)).collect();
        if !self.held.is_empty() {
            let held = named(self.held.keys().collect());
            return Some(format!("{} of its endpoints disappeared at once and are still used (guard): {held}", self.held.len()));
        }
        (!flapping.is_empty())
            .then(|| format!("endpoints that change more than {CHANGES_MAX} times a minute get no requests: {}", named(flapping)))
    }

    /// Whether the registry lists none.
    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub(super) fn counts(&self) -> Counts {
        let ready = self.listed.values().filter(|instance| instance.status == InstanceStatus::Ready).count();
        let flapping = self.flapping.keys().filter(|id| self.listed.contains_key(*id)).count();
        Counts { ready, others: self.listed.len() - ready, held: self.held.len(), flapping }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(numbers: impl IntoIterator<Item = u16>) -> InstanceSet {
        numbers.into_iter().map(|port| Instance::new("a", Some(port))).map(|instance| (instance.id(), instance)).collect()
    }

    fn ports(instances: &mut Instances, now: Instant) -> Vec<u16> {
        instances.used(now).values().filter_map(|instance| instance.port).collect()
    }

    #[test]
    fn many_that_disappear_at_once_are_held() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut instances = Instances::new(DropGuard::DEFAULT, set(1..=4));
        instances.list(set(1..=2), at(0));
        assert_eq!(ports(&mut instances, at(0)), [1, 2, 3, 4], "half of them");
        let mut instances = Instances::new(DropGuard::DEFAULT, set(1..=3));
        instances.list(set(1..=2), at(0));
        assert_eq!(ports(&mut instances, at(0)), [1, 2], "less than half of them may go");
        instances.list(set([1]), at(30));
        assert_eq!(ports(&mut instances, at(30)), [1, 2], "two of three within a minute");
        instances.list(set([]), at(40));
        assert_eq!(ports(&mut instances, at(40)), [1, 2]);
        assert_eq!(instances.next_change(), Some(at(90)));
        assert_eq!(ports(&mut instances, at(90)), [1]);
        instances.list(set([1, 7]), at(95));
        assert_eq!((ports(&mut instances, at(95)), instances.counts().held), (vec![1, 7], 0));
        assert_eq!(ports(&mut instances, at(300)), [1, 7]);
        instances.list(set([]), at(300));
        assert_eq!(ports(&mut instances, at(359)), [1, 7]);
        assert_eq!(ports(&mut instances, at(361)), [0; 0], "they are really gone");
    }

    #[test]
    fn the_next_leader_holds_no_longer_than_the_last_one() {
        let now = Instant::now();
        let mut instances = Instances::new(DropGuard::DEFAULT, set([1]));
        instances.list(set([]), now);
        let mut left = instances.used(now);
        assert!(left.values().all(|instance| instance.held_until.is_some_and(|until| until >= unix_now() + 59)));
        left.values_mut().for_each(|instance| instance.held_until = Some(unix_now() + 10));
        let mut next = Instances::new(DropGuard::DEFAULT, left);
        next.list(set([]), now);
        assert_eq!(ports(&mut next, now + Duration::from_secs(8)), [1]);
        assert_eq!(ports(&mut next, now + Duration::from_secs(12)), [0; 0]);
    }

    #[test]
    fn the_guard_can_be_off_and_lets_single_ones_go() {
        let now = Instant::now();
        let off = DropGuard { hold: Duration::ZERO, ..DropGuard::DEFAULT };
        let mut instances = Instances::new(off, set(1..=4));
        instances.list(set([]), now);
        assert_eq!(ports(&mut instances, now), [0; 0]);
        let mut instances = Instances::new(DropGuard { max_drop_percent: 100, ..DropGuard::DEFAULT }, set(1..=4));
        instances.list(set([5]), now);
        assert_eq!(ports(&mut instances, now), [5]);
        let mut instances = Instances::new(DropGuard { max_drop_percent: 0, ..DropGuard::DEFAULT }, set(1..=4));
        instances.list(set(1..=3), now);
        assert_eq!(ports(&mut instances, now), [1, 2, 3]);
        instances.list(set(1..=2), now);
        assert_eq!(ports(&mut instances, now), [1, 2, 3]);
    }

    #[test]
    fn an_instance_that_comes_and_goes_is_left_out_unless_it_is_the_last() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut instances = Instances::new(DropGuard::DEFAULT, set(1..=2));
        let ready = |instances: &mut Instances, now| {
            let used = instances.used(now);
            used.values()
                .filter(|instance| instance.status == InstanceStatus::Ready)
                .filter_map(|instance| instance.port)
                .collect::<Vec<_>>()
        };
        for second in 0..8 {
            instances.list(set(if second % 2 == 0 { 1..=1 } else { 1..=2 }), at(second));
        }
        assert_eq!((ready(&mut instances, at(8)), instances.counts().flapping), (vec![1], 1));
        instances.list(set([2]), at(9));
        instances.list(set([2]), at(10));
        assert_eq!(ready(&mut instances, at(10)), [2], "the last one is used all the same");
        instances.list(set(1..=2), at(11));
        assert_eq!(ready(&mut instances, at(12)), [1]);
        assert_eq!(ready(&mut instances, at(80)), [1, 2]);
    }
}
