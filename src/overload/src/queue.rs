//! The order of waiting requests.
//!
//! A higher priority goes first. Within a priority, the caller with the fewest requests at the backend goes first,
//! then the one that was served least often lately, and then the oldest or the newest request. The second rule
//! matters if a node has few places, because all callers then have none at the moment of the choice.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftgate_model::spec::Priority;

use crate::Map;

/// The number of the latest departures from the queue that count against their callers.
const RECENT_MAX: usize = 8;

/// A priority and the number that stands for a caller.
pub(crate) type CallerKey = (Priority, u64);
/// The time of a request's arrival in microseconds, and a number that makes the pair unique.
pub(crate) type Age = (u64, u64);

/// The position of a caller's next request. The least goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    priority: Priority,
    open: u32,
    recent: usize,
    age: Age,
    caller: u64,
}

/// A priority, the number of a caller's waiting requests, and the caller. The greatest loses a request.
pub(crate) type Crowding = (Priority, usize, u64);

#[derive(Debug)]
struct Caller<T> {
    waiting: BTreeMap<Age, T>,
    /// The caller's entries in the queue's two sets, if it has waiting requests.
    listed: Option<(Rank, Crowding)>,
}

/// The open and the waiting requests of all callers.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    /// The number of each caller's requests at the backend.
    open: Map<CallerKey, u32>,
    /// The callers with waiting requests.
    callers: Map<CallerKey, Caller<T>>,
    order: BTreeSet<Rank>,
    crowd: BTreeSet<Crowding>,
    recent: VecDeque<CallerKey>,
    length: usize,
    is_newest_first: bool,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Queue<T> {
        Queue {
            open: Map::default(),
            callers: Map::default(),
            order: BTreeSet::new(),
            crowd: BTreeSet::new(),
            recent: VecDeque::new(),
            length: 0,
            is_newest_first: false,
        }
    }

    /// Returns the number of waiting requests.
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// Applies `change` to a caller, and updates its position.
    fn change<R>(&mut self, key: CallerKey, change: impl FnOnce(&mut Caller<T>) -> R) -> R {
        let new = || Caller {
            waiting: BTreeMap::new(),
            listed: None,
        };
        let caller = self.callers.entry(key).or_insert_with(new);
        if let Some((rank, crowding)) = caller.listed.take() {
            self.order.remove(&rank);
            self.crowd.remove(&crowding);
        }
        self.length -= caller.waiting.len();
        let result = change(caller);
        self.length += caller.waiting.len();
        let next = if self.is_newest_first {
            caller
                .waiting
                .last_key_value()
                .map(|((time, number), _)| (!time, !number))
        } else {
            caller.waiting.first_key_value().map(|(age, _)| *age)
        };
        if let Some(age) = next {
            let (priority, hash) = key;
            let recent = self.recent.iter().filter(|served| **served == key).count();
            let rank = Rank {
                priority,
                open: self.open.get(&key).copied().unwrap_or(0),
                recent,
                age,
                caller: hash,
            };
            let crowding = (priority, caller.waiting.len(), hash);
            self.order.insert(rank);
            self.crowd.insert(crowding);
            caller.listed = Some((rank, crowding));
        } else {
            self.callers.remove(&key);
        }
        result
    }

    /// Counts a request at the backend.
    #[inline]
    pub(crate) fn open(&mut self, key: CallerKey) {
        *self.open.entry(key).or_default() += 1;
        self.reorder(key);
    }

    /// Ends a request at the backend.
    #[inline]
    pub(crate) fn close(&mut self, key: CallerKey) {
        match self.open.entry(key) {
            Entry::Occupied(mut open) if *open.get() > 1 => *open.get_mut() -= 1,
            Entry::Occupied(open) => drop(open.remove()),
            Entry::Vacant(_) => {}
        }
        self.reorder(key);
    }

    #[inline]
    fn reorder(&mut self, key: CallerKey) {
        if self.length > 0 {
            self.change(key, |_| ());
        }
    }

    pub(crate) fn push(&mut self, key: CallerKey, age: Age, value: T) {
        self.change(key, |caller| caller.waiting.insert(age, value));
    }

    pub(crate) fn remove(&mut self, key: CallerKey, age: Age) -> Option<T> {
        self.change(key, |caller| caller.waiting.remove(&age))
    }

    /// Returns the position of the request that [`Queue::pop`] would return.
    pub(crate) fn first(&self) -> Option<Rank> {
        self.order.first().copied()
    }

    /// Removes the next request.
    pub(crate) fn pop(&mut self) -> Option<(CallerKey, Age, T)> {
        let rank = self.first()?;
        let key = (rank.priority, rank.caller);
        self.recent.push_front(key);
        if self.recent.len() > RECENT_MAX
            && let Some(forgotten) = self.recent.pop_back()
        {
            self.reorder(forgotten);
        }
        let is_newest_first = self.is_newest_first;
        let (age, value) = self.change(key, |caller| {
            if is_newest_first {
                caller.waiting.pop_last()
            } else {
                caller.waiting.pop_first()
            }
        })?;
        Some((key, age, value))
    }

    /// Returns the caller that loses a request if the queue is full.
    pub(crate) fn most_crowding(&self) -> Option<Crowding> {
        self.crowd.last().copied()
    }

    /// Returns the number of a caller's waiting requests.
    pub(crate) fn waiting_of(&self, key: CallerKey) -> usize {
        self.callers
            .get(&key)
            .map_or(0, |caller| caller.waiting.len())
    }

    /// Removes the request of a caller that would go last.
    pub(crate) fn displace(&mut self, key: CallerKey) -> Option<T> {
        let is_newest_first = self.is_newest_first;
        let last = self.change(key, |caller| {
            if is_newest_first {
                caller.waiting.pop_first()
            } else {
                caller.waiting.pop_last()
            }
        });
        last.map(|(_, value)| value)
    }

    /// Removes up to `count` requests that satisfy `is_wanted`.
    pub(crate) fn extract(
        &mut self,
        count: usize,
        mut is_wanted: impl FnMut(&mut T) -> bool,
    ) -> Vec<T> {
        let all = self.callers.iter_mut().flat_map(|(key, caller)| {
            caller
                .waiting
                .iter_mut()
                .map(move |(age, value)| (*key, *age, value))
        });
        let wanted = all.filter_map(|(key, age, value)| is_wanted(value).then_some((key, age)));
        let wanted = Vec::from_iter(wanted.take(count));
        wanted
            .into_iter()
            .filter_map(|(key, age)| self.remove(key, age))
            .collect()
    }

    pub(crate) fn set_newest_first(&mut self, is_newest_first: bool) {
        if std::mem::replace(&mut self.is_newest_first, is_newest_first) != is_newest_first {
            for (priority, _, hash) in self.crowd.clone() {
                self.change((priority, hash), |_| ());
            }
        }
    }

    /// Returns the sum of each caller's open and waiting requests.
    pub(crate) fn demands(&self) -> impl Iterator<Item = (CallerKey, u32)> {
        let only_waiting = self
            .callers
            .keys()
            .filter(|key| !self.open.contains_key(key));
        let all = self.open.iter().chain(only_waiting.map(|key| (key, &0)));
        all.map(|(key, open)| (*key, open + self.waiting_of(*key) as u32))
    }

    /// Returns the age of the newest waiting request.
    pub(crate) fn newest(&self) -> Option<Age> {
        let callers = self.callers.values();
        callers
            .filter_map(|caller| Some(*caller.waiting.last_key_value()?.0))
            .max()
    }

    /// Returns all waiting requests, in no order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.callers
            .values()
            .flat_map(|caller| caller.waiting.values())
    }
}

#[cfg(test)]
mod tests {
    use Priority::{High, Low, Normal};

    use super::*;

    /// Queues requests in this order. A name's first letter is its caller.
    fn queue(requests: &[(Priority, &'static str)]) -> Queue<&'static str> {
        let mut queue = Queue::new();
        for (time, (priority, name)) in (0..).zip(requests) {
            queue.push((*priority, name.as_bytes()[0].into()), (time, 0), *name);
        }
        queue
    }

    fn drained(mut queue: Queue<&'static str>) -> String {
        let order = Vec::from_iter(std::iter::from_fn(|| queue.pop()).map(|(.., name)| name));
        assert_eq!((queue.len(), queue.crowd.len()), (0, 0));
        order.join(" ")
    }

    #[test]
    fn priority_comes_before_fairness_and_fairness_before_age() {
        let requests = [
            (Low, "d1"),
            (Normal, "a1"),
            (Normal, "a2"),
            (Normal, "a3"),
            (Normal, "b1"),
            (High, "c1"),
            (High, "c2"),
        ];
        assert_eq!(drained(queue(&requests)), "c1 c2 a1 b1 a2 a3 d1");
        let mut busy = queue(&requests);
        busy.open((Normal, b'a'.into()));
        assert_eq!(drained(busy), "c1 c2 b1 a1 a2 a3 d1");
        let mut standing = queue(&requests);
        standing.set_newest_first(true);
        assert_eq!(drained(standing), "c2 c1 b1 a3 a2 a1 d1");
    }

    #[test]
    fn a_caller_without_requests_needs_no_memory() {
        let mut queue = queue(&[(Normal, "a1")]);
        let (key, ..) = queue.pop().unwrap();
        queue.open(key);
        queue.close(key);
        assert_eq!(queue.remove((High, 7), (0, 0)), None);
        assert!(queue.callers.is_empty() && queue.open.is_empty());
    }
}
