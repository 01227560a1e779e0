//! Grants the places of all pools to the nodes that report a demand.
//!
//! A place moves in two steps: the arbiter lowers one node's share, and raises another's only after the first has
//! reported that it uses less. The nodes therefore stay within the limit, however late their messages are.
//!
//! The arbiter stores nothing. A new one continues from the grants that the nodes repeat in their reports, and keeps
//! the places of the nodes that have not reported yet free until their grants have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use itertools::Itertools as _;
use raftgate_base::pb::peer::{PlaceGrant, PlaceReport};
use raftgate_model::NodeId;

use crate::Map;
use crate::departures::Departures;
use crate::learning::Learner;
use crate::lease::{RENEWAL, SAMPLING};
use crate::shares::{Claim, divide};

/// The time after which a silent node loses its places. It exceeds the lifetime of a grant.
const LAPSE: Duration = Duration::from_secs(2);
/// The time for which a pool stays full after its demand has fallen below twice its places.
const FULL_TIME: Duration = Duration::from_secs(2);
/// The shortest turn. A place is unused while it moves, so it must not move after each short request.
const TURN: Duration = Duration::from_millis(50);
/// The time in which a past peak of a node's demand loses 63% of its weight.
const USAGE_SECONDS: f64 = 2.0;

/// A node, and the ID of its process.
pub type Holder = (NodeId, u64);

/// The arbiter's knowledge of one process in one pool.
#[derive(Debug)]
struct Account {
    report: PlaceReport,
    heard_at: Instant,
    usage: f64,
    places: u32,
    /// The places that the process may be using. They exceed `places` until it has confirmed a lower share.
    booked: u32,
    /// The number of the latest grant that has raised the share.
    raised: u64,
    turn_since: Option<Instant>,
    /// The fields of the latest grant whose change the process must learn immediately.
    sent: (u32, u32, bool, bool, bool, u32),
    needs_response: bool,
}

#[derive(Debug)]
struct Ledger {
    accounts: BTreeMap<Holder, Account>,
    /// The places that a former arbiter has granted to nodes which have not reported yet, and their end.
    inherited: (u32, Instant),
    limit: Option<u32>,
    learner: Option<Box<Learner>>,
    departures: Departures,
    is_newest_first: bool,
    full_until: Instant,
    divided_at: Option<Instant>,
    announced_at: Option<Instant>,
}

/// The ledgers of all pools that any node uses.
#[derive(Debug)]
pub struct Arbiter {
    ledgers: Map<u64, Ledger>,
    /// The pools that have had a report since the last step.
    changed: BTreeSet<u64>,
    learning: BTreeSet<u64>,
    /// The grants that are due, by receiver and pool.
    outbox: BTreeMap<NodeId, Map<u64, PlaceGrant>>,
    /// The numbers of the first and the latest grant.
    numbers: (u64, u64),
    sampled_at: Instant,
    swept_at: Instant,
}

impl Arbiter {
    /// Creates an arbiter without pools. `seed` keeps the numbers of its grants apart from those of other arbiters.
    pub fn new(seed: u32, now: Instant) -> Arbiter {
        let first = (u64::from(seed) << 31) + 1;
        Arbiter {
            ledgers: Map::default(),
            changed: BTreeSet::new(),
            learning: BTreeSet::new(),
            outbox: BTreeMap::new(),
            numbers: (first, first),
            sampled_at: now,
            swept_at: now,
        }
    }

    /// Returns true if no node uses a pool.
    pub fn is_idle(&self) -> bool {
        self.ledgers.is_empty()
    }

    /// Records a node's report.
    pub fn receive(&mut self, holder: Holder, report: PlaceReport, now: Instant) {
        let ledger = self
            .ledgers
            .entry(report.pool)
            .or_insert_with(|| Ledger::new(now));
        self.changed.insert(report.pool);
        if report.limit == 0 {
            self.learning.insert(report.pool);
        }
        ledger.receive(holder, report, self.numbers, now);
    }

    /// Divides the pools that have changed. An arbiter without a quorum grants only two thirds of each limit, which
    /// still keeps a backend's workers busy. `members` returns the nodes that must learn of a full pool.
    pub fn step(&mut self, has_quorum: bool, members: impl Fn() -> Vec<NodeId>, now: Instant) {
        if now >= self.sampled_at + SAMPLING * 9 / 10 {
            self.sampled_at = now;
            self.learning.retain(|pool| self.ledgers.contains_key(pool));
            self.changed.extend(&self.learning);
        }
        if now >= self.swept_at + RENEWAL {
            self.swept_at = now;
            self.ledgers.retain(|_, ledger| {
                ledger
                    .accounts
                    .retain(|_, account| now < account.heard_at + LAPSE);
                !ledger.accounts.is_empty()
            });
            // A node that cannot be reached must not collect grants.
            for grants in self.outbox.values_mut() {
                grants.retain(|pool, _| self.ledgers.contains_key(pool));
            }
        }
        for pool in std::mem::take(&mut self.changed) {
            let Some(ledger) = self.ledgers.get_mut(&pool) else {
                continue;
            };
            self.numbers.1 += 1;
            ledger.divide(has_quorum, self.numbers.1, now);
            if ledger.is_full(now) && ledger.announced_at.is_none_or(|at| now >= at + 2 * RENEWAL) {
                ledger.announced_at = Some(now);
                let users = BTreeSet::from_iter(ledger.accounts.keys().map(|(node, _)| *node));
                for node in members().into_iter().filter(|node| !users.contains(node)) {
                    let announcement = PlaceGrant {
                        pool,
                        is_full: true,
                        ..PlaceGrant::default()
                    };
                    self.outbox
                        .entry(node)
                        .or_default()
                        .insert(pool, announcement);
                }
            }
            for (node, grant) in ledger.grants(self.numbers.1, now) {
                self.outbox
                    .entry(node)
                    .or_default()
                    .insert(pool, PlaceGrant { pool, ..grant });
            }
        }
    }

    /// Returns the nodes for which there are grants.
    pub fn receivers(&self) -> Vec<NodeId> {
        self.outbox.keys().copied().collect()
    }

    /// Removes up to `count` grants for a node.
    pub fn take_grants(&mut self, node: NodeId, count: usize) -> Vec<PlaceGrant> {
        let mut all = self.outbox.remove(&node).unwrap_or_default();
        let taken = all
            .extract_if(|_, _| true)
            .take(count)
            .map(|(_, grant)| grant)
            .collect();
        if !all.is_empty() {
            self.outbox.insert(node, all);
        }
        taken
    }
}

impl Ledger {
    fn new(now: Instant) -> Ledger {
        Ledger {
            accounts: BTreeMap::new(),
            inherited: (0, now),
            limit: None,
            learner: None,
            departures: Departures::default(),
            is_newest_first: false,
            full_until: now,
            divided_at: None,
            announced_at: None,
        }
    }

    fn receive(
        &mut self,
        holder: Holder,
        report: PlaceReport,
        (first, latest): (u64, u64),
        now: Instant,
    ) {
        if self
            .accounts
            .get(&holder)
            .is_some_and(|known| known.report.sent_at > report.sent_at)
        {
            return;
        }
        let applied = report.grant.clone().unwrap_or_default();
        let is_foreign = applied.number != 0 && !(first..=latest).contains(&applied.number);
        if is_foreign && self.accounts.is_empty() {
            self.inherited = (applied.booked_elsewhere, now + LAPSE);
        } else if is_foreign && !self.accounts.contains_key(&holder) {
            self.inherited.0 = self
                .inherited
                .0
                .saturating_sub(applied.places.max(report.open));
        }
        let progress = report.progress.unwrap_or_default();
        self.departures.note(&progress);
        if report.limit == 0 {
            let resumed = (applied.limit > 0).then_some(applied.limit);
            self.learner
                .get_or_insert_with(|| Box::new(Learner::new(resumed, now)))
                .add(&progress);
        }
        let account = self.accounts.entry(holder).or_insert_with(|| Account {
            report: PlaceReport::default(),
            heard_at: now,
            usage: 0.0,
            places: applied.places,
            booked: 0,
            raised: 0,
            turn_since: None,
            sent: Default::default(),
            needs_response: true,
        });
        let knows_share =
            account.raised == 0 || (account.raised..=latest).contains(&applied.number);
        let unconfirmed = if knows_share {
            account.places
        } else {
            account.booked
        };
        account.booked = unconfirmed.max(applied.places).max(report.open);
        let age = now
            .saturating_duration_since(account.heard_at)
            .as_secs_f64();
        account.usage = (account.usage * (-age / USAGE_SECONDS).exp()).max(f64::from(report.peak));
        account.heard_at = now;
        account.needs_response = true;
        account.report = report;
    }

    fn sum(&self, count: impl Fn(&Account) -> u32) -> u32 {
        self.accounts
            .values()
            .map(count)
            .fold(0, u32::saturating_add)
    }

    fn is_full(&self, now: Instant) -> bool {
        now < self.full_until
    }

    /// Returns the number of places. A node that has lost endpoints reports fewer, but must not limit the others.
    fn current_limit(&mut self, has_quorum: bool, now: Instant) -> Option<u32> {
        let stated = self
            .accounts
            .values()
            .map(|account| account.report.limit)
            .max()?;
        if stated > 0 {
            self.learner = None;
            return Some(if has_quorum {
                stated
            } else {
                stated - stated / 3
            });
        }
        let open = self.sum(|account| account.report.open);
        let waiting = self.sum(|account| account.report.waiting);
        self.learner.as_mut()?.step(open, waiting, now)
    }

    /// Updates the shares. `number` is that of the resulting grants.
    fn divide(&mut self, has_quorum: bool, number: u64, now: Instant) {
        self.accounts
            .retain(|_, account| now < account.heard_at + LAPSE);
        let limit = self.current_limit(has_quorum, now);
        let has_changed = std::mem::replace(&mut self.limit, limit) != limit;
        let waiting = self.sum(|account| account.report.waiting);
        self.is_newest_first = self.departures.update(waiting > 0, now);
        let Some(limit) = limit else {
            self.full_until = now;
            self.accounts
                .values_mut()
                .for_each(|account| account.places = 0);
            return;
        };
        let demand = waiting.saturating_add(self.sum(|account| account.report.open));
        let is_of_caller = self
            .accounts
            .values()
            .any(|account| account.report.is_of_caller);
        // The learner needs the number of open requests that it has chosen.
        if !is_of_caller && (demand / 2 >= limit || self.learner.is_some()) {
            self.full_until = now + FULL_TIME;
        }
        // Each division that lowers a share causes a report, so spare places must not move with each report.
        if waiting == 0 && !has_changed && self.divided_at.is_some_and(|at| now < at + RENEWAL) {
            return;
        }
        self.divided_at = Some(now);
        let claims = self.accounts.values().map(|account| Claim {
            report: &account.report,
            seconds: now
                .saturating_duration_since(account.heard_at)
                .as_secs_f64(),
            usage: account.usage,
            keeps_turn: account.turn_since.is_some_and(|since| now < since + TURN),
        });
        let shares = divide(limit, &claims.collect_vec(), self.is_newest_first);
        let inherited = if now < self.inherited.1 {
            self.inherited.0
        } else {
            0
        };
        let mut booked = inherited.saturating_add(self.sum(|account| account.booked));
        let by_urgency = self.accounts.values_mut().zip(shares);
        for (account, share) in
            by_urgency.sorted_by(|(_, one), (_, other)| other.urgency.total_cmp(&one.urgency))
        {
            // A request beyond a node's share is booked, but must not raise that share while the pool has no room.
            let room = limit.saturating_sub(booked.saturating_sub(account.booked));
            let places = share.places.min(room.max(account.places));
            booked = booked.saturating_add(places.saturating_sub(account.booked));
            if places > account.places {
                account.raised = number;
            }
            let has_turn = share.has_turn && places == share.places;
            account.turn_since = has_turn.then(|| account.turn_since.unwrap_or(now));
            account.places = places;
            account.booked = account.booked.max(places);
        }
    }

    /// Returns the grants of the processes that have reported, or for which something has changed.
    fn grants(&mut self, number: u64, now: Instant) -> Vec<(NodeId, PlaceGrant)> {
        let open = self.sum(|account| account.report.open);
        let waiting = self.sum(|account| account.report.waiting);
        let booked = self.sum(|account| account.booked);
        let is_full = self.is_full(now);
        let mut endpoints = Map::<u64, u32>::default();
        for (endpoint, count) in self
            .accounts
            .values()
            .filter(|_| is_full)
            .flat_map(|account| &account.report.endpoints)
        {
            let sum = endpoints.entry(*endpoint).or_default();
            *sum = sum.saturating_add(*count);
        }
        let mut grants = Vec::new();
        for (&(node, process), account) in &mut self.accounts {
            let report = &account.report;
            let limit = self.limit.unwrap_or(0);
            let is_wanted = waiting > report.waiting && account.booked > 0;
            let open_elsewhere = open - report.open;
            let awaited = if report.is_of_caller && report.waiting > 0 {
                open_elsewhere
            } else {
                0
            };
            let news = (
                account.places,
                limit,
                is_full,
                is_wanted,
                self.is_newest_first,
                awaited,
            );
            let has_news = std::mem::replace(&mut account.sent, news) != news;
            if !(std::mem::take(&mut account.needs_response) || has_news) {
                continue;
            }
            let elsewhere = |(endpoint, count): (&u64, &u32)| {
                (
                    *endpoint,
                    count - report.endpoints.get(endpoint).unwrap_or(&0),
                )
            };
            let grant = PlaceGrant {
                pool: 0,
                process,
                report_sent_at: report.sent_at,
                number,
                places: account.places,
                limit,
                is_full,
                is_wanted,
                is_newest_first: self.is_newest_first,
                open_elsewhere,
                booked_elsewhere: booked - account.booked,
                endpoints: endpoints.iter().map(elsewhere).collect(),
            };
            grants.push((account.heard_at, node, grant));
        }
        // A restarted node has two processes here, and the later grant replaces the earlier in its message.
        grants.sort_by_key(|(heard_at, ..)| *heard_at);
        grants
            .into_iter()
            .map(|(_, node, grant)| (node, grant))
            .collect()
    }
}
