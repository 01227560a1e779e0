//! The shapes of a node's recent requests. They are only in memory.
//!
//! A weighted sample gives the shares. It has one period for each minute of the last hour, and one for
//! each earlier hour. A list of distinct shapes keeps the rare requests that the sample misses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::ops::AddAssign;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_model::{Name, Revision};
use serde::{Deserialize, Serialize};

use super::observation::Observation;
use super::shape::Shape;

const SAMPLE_BYTES_MAX: usize = 3 * 1024 * 1024;
const RARE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The number of observations that wait for the judge, which takes them every second.
const OBSERVATIONS_MAX: usize = 2_000;
const HOUR_MINUTES: u64 = 60;
const RETENTION_MINUTES: u64 = 24 * HOUR_MINUTES;

/// The reason why a request is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Draw {
    /// The number of requests that it stands for, or 0 if it is not in the sample.
    pub weight: u32,
    /// Whether no similar request was recorded in this minute.
    pub is_rare: bool,
}

/// An estimated number of requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Amount {
    /// The estimate.
    pub requests: f64,
    /// The number of recorded requests on which it rests.
    pub samples: f64,
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Amount) {
        self.requests += other.requests;
        self.samples += other.samples;
    }
}

/// A shape with its number of requests, which is 0 if only the list of rare ones has it.
pub type Sample = (Shape, Amount);

/// The shapes of a period, as members exchange them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Samples {
    /// The time since the node began to record, in seconds.
    pub recorded_seconds: u64,
    /// The shapes.
    pub all: Vec<Sample>,
}

/// The shapes of one node. Nothing is recorded until [`Shapes::set_enabled`] is called.
#[derive(Debug, Default)]
pub struct Shapes {
    is_enabled: AtomicBool,
    inner: Mutex<Option<Inner>>,
}

#[derive(Debug)]
struct Inner {
    started: Instant,
    /// The periods by their first minute.
    periods: BTreeMap<u64, Period>,
    rare: HashMap<u64, Rare>,
    rare_bytes: usize,
    observations: Vec<Observation>,
}

#[derive(Debug, Default)]
struct Period {
    amounts: HashMap<Box<Shape>, Amount>,
    bytes: usize,
}

#[derive(Debug, Clone)]
struct Rare {
    shape: Box<Shape>,
    team: Option<Name>,
    minute: u64,
}

impl Shapes {
    /// Starts recording, or stops it and forgets all shapes.
    pub fn set_enabled(&self, is_enabled: bool, now: Instant) {
        let mut inner = self.inner.lock();
        let new = || Inner {
            started: now,
            periods: BTreeMap::new(),
            rare: HashMap::default(),
            rare_bytes: 0,
            observations: Vec::new(),
        };
        *inner = is_enabled.then(|| inner.take().unwrap_or_else(new));
        self.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Returns true if requests are recorded.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Records a request. `team` owns its route.
    pub fn record(&self, shape: Box<Shape>, draw: Draw, team: Option<Name>, now: Instant) {
        let mut inner = self.inner.lock();
        let Some(inner) = &mut *inner else { return };
        let minute = inner.minute(now);
        if draw.is_rare {
            inner.add_rare(Rare {
                shape: shape.clone(),
                team,
                minute,
            });
        }
        if draw.weight > 0 {
            let period = inner.periods.entry(minute).or_default();
            period.add(
                shape,
                Amount {
                    requests: draw.weight.into(),
                    samples: 1.0,
                },
            );
            inner.fit_periods();
        }
    }

    /// Merges the minutes that are over an hour old, and forgets what is over a day old.
    pub fn expire(&self, now: Instant) {
        let mut inner = self.inner.lock();
        let Some(inner) = &mut *inner else { return };
        let minute = inner.minute(now);
        let is_old = |first: &u64, _: &mut Period| {
            first + HOUR_MINUTES < minute && !first.is_multiple_of(HOUR_MINUTES)
        };
        for (first, old) in inner.periods.extract_if(.., is_old).collect_vec() {
            let hour = inner
                .periods
                .entry(first - first % HOUR_MINUTES)
                .or_default();
            for (mut shape, amount) in old.amounts {
                shape.revision = Revision::ZERO;
                hour.add(shape, amount);
            }
        }
        inner
            .periods
            .retain(|first, _| first + RETENTION_MINUTES > minute);
        inner
            .rare
            .retain(|_, rare| rare.minute + RETENTION_MINUTES > minute);
        inner.count_rare();
    }

    /// Keeps an observation for the judge. Those outside the even sample get half of the room.
    pub fn observe(&self, observation: Observation) {
        let room = if observation.weight == 0 {
            OBSERVATIONS_MAX / 2
        } else {
            OBSERVATIONS_MAX
        };
        if let Some(inner) = self
            .inner
            .lock()
            .as_mut()
            .filter(|inner| inner.observations.len() < room)
        {
            inner.observations.push(observation);
        }
    }

    /// Removes and returns the observations, or `None` if nothing is recorded.
    pub fn take_observations(&self) -> Option<Vec<Observation>> {
        Some(std::mem::take(
            &mut self.inner.lock().as_mut()?.observations,
        ))
    }

    /// Returns up to `count_max` shapes of the last `period` that are wanted, including rare ones.
    /// Returns `None` if nothing is recorded.
    pub fn all(
        &self,
        period: Duration,
        count_max: usize,
        is_wanted: impl Fn(&Shape) -> bool,
        now: Instant,
    ) -> Option<Samples> {
        let guard = self.inner.lock();
        let inner = guard.as_ref()?;
        let amounts = inner
            .amounts(period, now)
            .filter(|(shape, _)| is_wanted(shape));
        let amounts = amounts
            .map(|(shape, amount)| (Box::new(shape.clone()), amount))
            .collect_vec();
        let first = inner.first_minute(period, now);
        let rare = inner
            .rare
            .iter()
            .filter(|(_, rare)| rare.minute >= first && is_wanted(&rare.shape));
        let mut rare: HashMap<u64, Rare> = rare.map(|(key, rare)| (*key, rare.clone())).collect();
        let recorded_seconds = now.saturating_duration_since(inner.started).as_secs();
        // Workers wait for the lock.
        drop(guard);
        let mut merged = Period::default();
        let add = |merged: &mut Period, mut shape: Box<Shape>, amount| {
            shape.revision = Revision::ZERO;
            merged.add(shape, amount);
        };
        amounts
            .into_iter()
            .for_each(|(shape, amount)| add(&mut merged, shape, amount));
        merged.thin(count_max / 2);
        while rare.len() > count_max - merged.amounts.len() {
            evict(&mut rare);
        }
        rare.into_values()
            .for_each(|rare| add(&mut merged, rare.shape, Amount::default()));
        let all = merged
            .amounts
            .into_iter()
            .map(|(shape, amount)| (*shape, amount));
        Some(Samples {
            recorded_seconds,
            all: all.collect(),
        })
    }

    /// Returns the memory that the shapes use.
    pub fn byte_count(&self) -> usize {
        self.inner
            .lock()
            .as_ref()
            .map_or(0, |inner| inner.sample_bytes() + inner.rare_bytes)
    }
}

impl Inner {
    fn minute(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_secs() / 60
    }

    fn first_minute(&self, period: Duration, now: Instant) -> u64 {
        self.minute(now).saturating_sub(period.as_secs() / 60)
    }

    fn amounts(&self, period: Duration, now: Instant) -> impl Iterator<Item = (&Shape, Amount)> {
        let periods = self.periods.range(self.first_minute(period, now)..);
        periods
            .flat_map(|(_, period)| &period.amounts)
            .map(|(shape, amount)| (&**shape, *amount))
    }

    fn sample_bytes(&self) -> usize {
        self.periods.values().map(|period| period.bytes).sum()
    }

    fn fit_periods(&mut self) {
        while self.sample_bytes() > SAMPLE_BYTES_MAX
            && let Some(largest) = self.periods.values_mut().max_by_key(|period| period.bytes)
        {
            largest.thin(largest.amounts.len() * 3 / 4);
        }
    }

    fn add_rare(&mut self, rare: Rare) {
        let shape = &rare.shape;
        let identity = (
            &shape.listener,
            &shape.route,
            shape.rule,
            &shape.host,
            &shape.method,
            Shape::start_of_path(&shape.path),
        );
        let key = self.rare.hasher().hash_one(identity);
        self.rare_bytes += shape.byte_count();
        self.rare_bytes -= self
            .rare
            .insert(key, rare)
            .map_or(0, |old| old.shape.byte_count());
        while self.rare_bytes > RARE_BYTES_MAX {
            evict(&mut self.rare);
            self.count_rare();
        }
    }

    fn count_rare(&mut self) {
        self.rare_bytes = self.rare.values().map(|rare| rare.shape.byte_count()).sum();
    }
}

/// Removes an eighth of the entries of the team that has the most. Each rule's newest entries go last,
/// so that a scanner cannot displace the requests of other rules.
fn evict(all: &mut HashMap<u64, Rare>) {
    let teams = all.iter().into_group_map_by(|(_, rare)| &rare.team);
    let mut entries = teams.into_values().max_by_key(Vec::len).unwrap_or_default();
    let count = entries.len().div_ceil(8);
    entries.sort_by_key(|(_, rare)| Reverse(rare.minute));
    let mut ranks = HashMap::default();
    let ranked = entries.into_iter().map(|(key, rare)| {
        let rank: &mut usize = ranks
            .entry((&rare.shape.route, rare.shape.rule))
            .or_default();
        *rank += 1;
        (*rank, Reverse(rare.minute), *key)
    });
    for (_, _, key) in ranked.k_largest(count).collect_vec() {
        all.remove(&key);
    }
}

impl Period {
    fn add(&mut self, shape: Box<Shape>, amount: Amount) {
        match self.amounts.get_mut(&shape) {
            Some(sum) => *sum += amount,
            None => {
                self.bytes += shape.byte_count();
                self.amounts.insert(shape, amount);
            }
        }
    }

    /// Keeps at most `count` shapes. A shape with little weight stays with a probability in
    /// proportion to it, and gets more weight, so that the shares stay the same on average.
    fn thin(&mut self, count: usize) {
        if self.amounts.len() <= count {
            return;
        }
        let weights = self.amounts.values().map(|amount| amount.requests);
        let (mut rest, mut places): (f64, f64) = (weights.clone().sum(), count as f64);
        for weight in weights.sorted_by(|one, other| other.total_cmp(one)) {
            if places <= 1.0 || weight * places < rest {
                break;
            }
            rest -= weight;
            places -= 1.0;
        }
        let threshold = rest / places;
        // Neighbours in this order are similar, so each route keeps almost exactly its weight.
        let mut all = std::mem::take(&mut self.amounts).into_iter().collect_vec();
        all.sort_by(|(one, _), (other, _)| (&one.route, one.rule).cmp(&(&other.route, other.rule)));
        self.bytes = 0;
        let mut carried = threshold / 2.0;
        for (shape, mut amount) in all {
            if amount.requests < threshold {
                carried += amount.requests;
                if count == 0 || carried < threshold {
                    continue;
                }
                carried -= threshold;
                amount.requests = threshold;
            }
            self.add(shape, amount);
        }
    }
}
