//! Tracks the instances of one service, correcting the registry's list for two kinds of failure.
//!
//! A registry that has lost its data omits instances that are still running. Therefore, if many
//! instances disappear at once and are not replaced, the guard holds them in reserve for a while.
//! An instance that repeatedly appears and disappears is marked as flapping until it is stable.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftgate_model::spec::{DropGuard, Instance, InstanceStatus};
use tokio::time::Instant;

/// The window within which departures are counted together and an arrival can replace a departure.
const DROP_WINDOW: Duration = Duration::from_secs(60);
/// When the list becomes empty, departures within this preceding window count as part of the same
/// loss.
///
/// Instances that left earlier were probably stopped on purpose, so they stay in the reserve.
const SAME_LOSS: Duration = Duration::from_secs(5);
/// An instance is flapping if it changes more than this many times within [`FLAP_WINDOW`].
const CHANGES_MAX: usize = 6;
const FLAP_WINDOW: Duration = Duration::from_secs(60);

/// The maximum number of instances listed in a message.
const NAMED_MAX: usize = 3;

/// Instances by ID.
pub(super) type InstanceSet = BTreeMap<String, Instance>;

/// The instances of one service in one registry.
#[derive(Debug)]
pub(super) struct Instances {
    guard: DropGuard,
    /// Whether the guard holds every departed instance, even one that left alone or was replaced.
    holds_all: bool,
    /// The registry's latest list.
    listed: InstanceSet,
    /// The instances that recently became ready and have not replaced another one yet.
    arrivals: HashMap<String, Instant>,
    /// The ready instances that recently disappeared and have not been replaced.
    departures: BTreeMap<String, Departure>,
    changes: HashMap<String, VecDeque<Instant>>,
    /// The flapping instances, with the time at which each counts as stable again.
    flapping: BTreeMap<String, Instant>,
}

#[derive(Debug)]
struct Departure {
    instance: Instance,
    /// The time at which the instance arrived, if it arrived recently. Only later arrivals can
    /// replace the instance.
    arrived_at: Option<Instant>,
    left_at: Instant,
    /// The time at which the hold expires, if the guard holds the instance.
    held_until: Option<Instant>,
}

/// The number of instances in each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Counts {
    pub(super) ready: usize,
    /// Instances that are draining or not ready.
    pub(super) others: usize,
    pub(super) held: usize,
    pub(super) flapping: usize,
}

fn unix_now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |now| now.as_secs())
}

fn is_ready(instance: &Instance) -> bool {
    instance.status == InstanceStatus::Ready
}

impl Instances {
    /// Resumes from the instances that the previous leader wrote, without extending existing holds.
    pub(super) fn new(guard: DropGuard, present: InstanceSet) -> Instances {
        let (held, listed): (InstanceSet, InstanceSet) = present
            .into_iter()
            .partition(|(_, instance)| instance.held_until.is_some());
        let now = Instant::now();
        let departure = |instance: Instance| {
            let remaining =
                Duration::from_secs(instance.held_until.unwrap_or(0).saturating_sub(unix_now()));
            Departure {
                instance,
                arrived_at: None,
                left_at: now,
                held_until: Some(now + remaining.min(guard.hold)),
            }
        };
        Instances {
            guard,
            holds_all: false,
            listed,
            arrivals: HashMap::new(),
            departures: held
                .into_iter()
                .map(|(id, instance)| (id, departure(instance)))
                .collect(),
            changes: HashMap::new(),
            flapping: BTreeMap::new(),
        }
    }

    /// Tracks service names instead of instances. Each name is kept for `hold` after it was last
    /// listed.
    pub(super) fn of_names(hold: Duration, present: InstanceSet) -> Instances {
        Instances {
            holds_all: true,
            ..Instances::new(
                DropGuard {
                    hold,
                    max_drop_percent: 0,
                },
                present,
            )
        }
    }

    /// Records the registry's current, complete list of instances.
    pub(super) fn list(&mut self, found: InstanceSet, now: Instant) {
        self.expire(now);
        let mut before = std::mem::take(&mut self.listed);
        for (id, instance) in &found {
            self.note_listed(id, before.remove(id).as_ref(), instance, now);
        }
        self.listed = found;
        let gone: Vec<String> = before.keys().cloned().collect();
        for (id, instance) in before {
            self.note_change(&id, now);
            let arrived_at = self.arrivals.remove(&id);
            if is_ready(&instance) {
                self.departures.insert(
                    id,
                    Departure {
                        instance,
                        arrived_at,
                        left_at: now,
                        held_until: None,
                    },
                );
            }
        }
        let ready = self
            .listed
            .values()
            .filter(|instance| is_ready(instance))
            .count();
        if !self.holds_all {
            self.return_to_reserve(ready);
            self.forget_replaced();
        }
        if self.is_loss(ready) {
            self.hold(&gone, now);
        }
        if self.listed.is_empty() && !gone.is_empty() && !self.holds_all {
            self.use_reserve(now);
        }
    }

    fn note_listed(
        &mut self,
        id: &str,
        before: Option<&Instance>,
        instance: &Instance,
        now: Instant,
    ) {
        let has_returned = self.departures.remove(id).is_some();
        let has_changed_recently = self.changes.contains_key(id);
        if is_ready(instance)
            && !before.is_some_and(is_ready)
            && !has_returned
            && !has_changed_recently
        {
            self.arrivals.insert(id.to_owned(), now);
        }
        // The first appearance of an instance is not a change.
        if before.map_or(has_changed_recently, |before| {
            before.status != instance.status
        }) {
            self.note_change(id, now);
        }
    }

    /// Pairs departures with later arrivals and forgets both, because such a pair indicates a
    /// deployment rather than data loss.
    fn forget_replaced(&mut self) {
        let mut arrivals: Vec<(Instant, String)> = self
            .arrivals
            .iter()
            .map(|(id, at)| (*at, id.clone()))
            .collect();
        arrivals.sort();
        let replaceable = self
            .departures
            .iter()
            .filter(|(_, departure)| departure.instance.held_among.is_none());
        let mut departures: Vec<_> = replaceable
            .map(|(id, departure)| (departure.arrived_at, id.clone()))
            .collect();
        // The newest instances have the fewest possible replacements, so they are paired first.
        departures.sort_by_key(|(arrived_at, _)| Reverse(*arrived_at));
        for (arrived_at, id) in departures {
            if let Some((_, replacement)) = arrivals.pop_if(|(at, _)| Some(*at) > arrived_at) {
                self.arrivals.remove(&replacement);
                self.departures.remove(&id);
            }
        }
    }

    fn is_loss(&self, ready: usize) -> bool {
        let lost = self.departures.len();
        let percent = self.guard.max_drop_percent as usize;
        let is_too_many = lost > 1 && percent < 100 && lost * 100 >= (lost + ready) * percent;
        !self.guard.hold.is_zero() && (self.holds_all || self.listed.is_empty() || is_too_many)
    }

    fn hold(&mut self, ids: &[String], now: Instant) {
        for id in ids {
            if let Some(departure) = self.departures.get_mut(id) {
                departure.held_until = Some(now + self.guard.hold);
                departure.instance.held_until = Some(unix_now() + self.guard.hold.as_secs());
            }
        }
    }

    /// Keeps the held instances in normal use after the registry returns an empty list.
    ///
    /// Otherwise, the first instance to re-register would receive all requests.
    fn use_reserve(&mut self, now: Instant) {
        let is_lost_now = |departure: &&mut Departure| {
            departure.held_until.is_some()
                && (departure.instance.held_among.is_some() || now - departure.left_at <= SAME_LOSS)
        };
        let lost: Vec<&mut Departure> = self.departures.values_mut().filter(is_lost_now).collect();
        let count = u32::try_from(lost.len()).unwrap_or(u32::MAX);
        for departure in lost {
            departure.instance.held_among = Some(count);
        }
    }

    /// Moves the held instances back to the reserve once the number of ready instances is at least
    /// half the number held.
    fn return_to_reserve(&mut self, ready: usize) {
        for departure in self.departures.values_mut() {
            departure
                .instance
                .held_among
                .take_if(|count| 2 * ready >= *count as usize);
        }
    }

    fn note_change(&mut self, id: &str, now: Instant) {
        let changes = self.changes.entry(id.to_owned()).or_default();
        changes.push_back(now);
        if changes.len() > CHANGES_MAX {
            self.flapping.insert(id.to_owned(), now + FLAP_WINDOW);
        }
    }

    fn expire(&mut self, now: Instant) {
        self.arrivals.retain(|_, at| now - *at < DROP_WINDOW);
        self.departures.retain(|_, departure| {
            departure
                .held_until
                .unwrap_or(departure.left_at + DROP_WINDOW)
                > now
        });
        self.flapping.retain(|_, until| *until > now);
        self.changes.retain(|_, changes| {
            while changes
                .front()
                .is_some_and(|at| now.duration_since(*at) >= FLAP_WINDOW)
            {
                changes.pop_front();
            }
            !changes.is_empty()
        });
    }

    fn held(&self) -> impl Iterator<Item = (&String, &Departure)> {
        self.departures
            .iter()
            .filter(|(_, departure)| departure.held_until.is_some())
    }

    /// Returns the instances to replicate, which are valid until [`Instances::next_change`].
    pub(super) fn used(&mut self, now: Instant) -> InstanceSet {
        self.expire(now);
        let mut used = self.listed.clone();
        for (id, instance) in &mut used {
            instance.is_flapping |= self.flapping.contains_key(id);
        }
        used.extend(
            self.held()
                .map(|(id, departure)| (id.clone(), departure.instance.clone())),
        );
        used
    }

    /// Returns the registry's latest list.
    pub(super) fn listed(&self) -> impl Iterator<Item = &Instance> {
        self.listed.values()
    }

    /// Returns true if the guard holds an instance.
    pub(super) fn holds_any(&self) -> bool {
        self.held().next().is_some()
    }

    /// Returns the time at which the next hold or flapping mark expires.
    pub(super) fn next_change(&self) -> Option<Instant> {
        self.departures
            .values()
            .filter_map(|departure| departure.held_until)
            .chain(self.flapping.values().copied())
            .min()
    }

    /// Explains why the instances in use differ from the registry's list, if they do.
    pub(super) fn problem(&self) -> Option<String> {
        let named = |ids: &[&String]| {
            let more = if ids.len() > NAMED_MAX { ", ..." } else { "" };
            format!(
                "{}{more}",
                ids.iter()
                    .take(NAMED_MAX)
                    .map(|id| id.as_str())
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        };
        let held: Vec<&String> = self.held().map(|(id, _)| id).collect();
        if !held.is_empty() {
            return Some(format!(
                "{} of its endpoints disappeared at once and are held (guard): {}",
                held.len(),
                named(&held)
            ));
        }
        let flapping: Vec<&String> = self
            .flapping
            .keys()
            .filter(|id| self.listed.contains_key(*id))
            .collect();
        (!flapping.is_empty()).then(|| {
            format!(
                "endpoints that change more than {CHANGES_MAX} times a minute are only used as a \
                 last resort: {}",
                named(&flapping)
            )
        })
    }

    /// Returns true if the registry lists no instances.
    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub(super) fn counts(&self) -> Counts {
        let ready = self
            .listed
            .values()
            .filter(|instance| is_ready(instance))
            .count();
        let flapping = self
            .flapping
            .keys()
            .filter(|id| self.listed.contains_key(*id))
            .count();
        Counts {
            ready,
            others: self.listed.len() - ready,
            held: self.held().count(),
            flapping,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(numbers: impl IntoIterator<Item = u16>) -> InstanceSet {
        numbers
            .into_iter()
            .map(|port| Instance::new("a", Some(port)))
            .map(|instance| (instance.id(), instance))
            .collect()
    }

    fn ports(instances: &mut Instances, now: Instant) -> Vec<u16> {
        instances
            .used(now)
            .values()
            .filter_map(|instance| instance.port)
            .collect()
    }

    #[test]
    fn many_instances_that_disappear_together_are_held() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut instances = Instances::new(DropGuard::DEFAULT, set(1..=4));
        instances.list(set(1..=2), at(0));
        assert_eq!(ports(&mut instances, at(0)), [1, 2, 3, 4], "half of them");
        let mut instances = Instances::new(DropGuard::DEFAULT, set(1..=3));
        instances.list(set(1..=2), at(0));
        assert_eq!(
            ports(&mut instances, at(0)),
            [1, 2],
            "less than half of them may go"
        );
        instances.list(set([1]), at(30));
        assert_eq!(
            ports(&mut instances, at(30)),
            [1, 2],
            "two of three within a minute"
        );
        instances.list(set([]), at(40));
        assert_eq!(ports(&mut instances, at(40)), [1, 2]);
        assert_eq!(instances.next_change(), Some(at(90)));
        assert_eq!(ports(&mut instances, at(90)), [1]);
        instances.list(set([1, 7]), at(95));
        assert_eq!(
            (ports(&mut instances, at(95)), instances.counts().held),
            (vec![1, 7], 0)
        );
        assert_eq!(ports(&mut instances, at(300)), [1, 7]);
        instances.list(set([]), at(300));
        assert_eq!(ports(&mut instances, at(359)), [1, 7]);
        assert_eq!(
            ports(&mut instances, at(361)),
            [0; 0],
            "they are really gone"
        );
    }

    #[test]
    fn the_next_leader_holds_no_longer_than_the_last_one() {
        let now = Instant::now();
        let mut instances = Instances::new(DropGuard::DEFAULT, set([1]));
        instances.list(set([]), now);
        let mut left = instances.used(now);
        assert!(left.values().all(|instance| {
            instance
                .held_until
                .is_some_and(|until| until >= unix_now() + 59)
        }));
        left.values_mut()
            .for_each(|instance| instance.held_until = Some(unix_now() + 10));
        let mut next = Instances::new(DropGuard::DEFAULT, left);
        next.list(set([]), now);
        assert_eq!(ports(&mut next, now + Duration::from_secs(8)), [1]);
        assert_eq!(ports(&mut next, now + Duration::from_secs(12)), [0; 0]);
    }

    #[test]
    fn the_guard_can_be_disabled_and_ignores_single_departures() {
        let now = Instant::now();
        let off = DropGuard {
            hold: Duration::ZERO,
            ..DropGuard::DEFAULT
        };
        let mut instances = Instances::new(off, set(1..=4));
        instances.list(set([]), now);
        assert_eq!(ports(&mut instances, now), [0; 0]);
        let mut instances = Instances::new(
            DropGuard {
                max_drop_percent: 100,
                ..DropGuard::DEFAULT
            },
            set(1..=4),
        );
        instances.list(set([5]), now);
        assert_eq!(ports(&mut instances, now), [5]);
        let mut instances = Instances::new(
            DropGuard {
                max_drop_percent: 0,
                ..DropGuard::DEFAULT
            },
            set(1..=4),
        );
        instances.list(set(1..=3), now);
        assert_eq!(ports(&mut instances, now), [1, 2, 3]);
        instances.list(set(1..=2), now);
        assert_eq!(ports(&mut instances, now), [1, 2, 3]);
    }

    #[test]
    fn replaced_instances_are_not_held() {
        let start = Instant::now();
        let rolling: &[&[u16]] = &[
            &[1, 2, 3, 4],
            &[2, 3, 4],
            &[2, 3, 4, 5],
            &[3, 4, 5],
            &[3, 4, 5, 6],
            &[4, 5, 6],
        ];
        let old_first: &[&[u16]] = &[
            &[2, 3],
            &[2, 3, 4],
            &[3, 4],
            &[3, 4, 5],
            &[4, 5],
            &[4, 5, 6],
        ];
        let blue_green: &[&[u16]] = &[&[1, 2, 3, 4, 5, 6], &[4, 5, 6]];
        for lists in [rolling, old_first, blue_green, &[&[4, 5, 6]]] {
            let mut instances = Instances::new(DropGuard::DEFAULT, set(1..=3));
            for (list, second) in lists.iter().zip(0..) {
                let now = start + Duration::from_secs(second);
                instances.list(set(list.iter().copied()), now);
                assert_eq!(ports(&mut instances, now), *list);
            }
        }
    }

    #[test]
    fn held_instances_are_a_reserve_except_after_an_empty_list() {
        let start = Instant::now();
        let mut instances = Instances::new(DropGuard::DEFAULT, set(1..=8));
        let mut list = |ports: &[u16], second| {
            let now = start + Duration::from_secs(second);
            instances.list(set(ports.iter().copied()), now);
            let used = instances.used(now).into_values();
            let (reserve, normal): (Vec<_>, Vec<_>) = used.partition(Instance::is_reserve);
            [normal, reserve].map(|group| {
                group
                    .iter()
                    .filter_map(|instance| instance.port)
                    .collect::<Vec<_>>()
            })
        };
        assert_eq!(list(&[1, 2, 3, 4], 0), [[1, 2, 3, 4], [5, 6, 7, 8]]);
        assert_eq!(list(&[], 10), [[1, 2, 3, 4], [5, 6, 7, 8]]);
        assert_eq!(list(&[1], 11), [[1, 2, 3, 4], [5, 6, 7, 8]]);
        assert_eq!(list(&[1, 2], 12), [vec![1, 2], vec![3, 4, 5, 6, 7, 8]]);
        assert_eq!(list(&[1, 2], 72), [vec![1, 2], vec![]]);
    }

    #[test]
    fn an_instance_that_comes_and_goes_is_marked_until_it_is_stable() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut instances = Instances::new(DropGuard::DEFAULT, set(1..=2));
        for second in 0..8 {
            instances.list(set(if second % 2 == 0 { 1..=1 } else { 1..=2 }), at(second));
        }
        assert_eq!(instances.counts().flapping, 1);
        let mut marks = |now| {
            instances
                .used(now)
                .values()
                .map(|instance| instance.is_flapping)
                .collect::<Vec<_>>()
        };
        assert_eq!(marks(at(8)), [false, true]);
        assert_eq!(marks(at(80)), [false, false]);
    }
}
