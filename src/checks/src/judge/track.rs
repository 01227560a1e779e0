//! The recent outcomes of one cohort on one node, and its counts for the revisions that affect it.

use std::cell::OnceCell;
use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

use super::norm::Norm;
use itertools::Itertools as _;
use raftgate_model::Revision;
use raftgate_model::trial::{Outcome, Outcomes, Response, Sender};
use raftgate_table::samples::{Observation, Way};

use super::changes::{Changes, USES_MAX};
use super::endpoints::Success;
use super::evidence::{Counts, PERIOD_ENDS};
use super::handling::{Difference, Handler, Handlers};
use super::harm::SAMPLES_MIN;

/// The number of requests in a control group.
const SEEN_MAX: usize = 200;
/// The number of revisions that are followed at one time.
const CASES_MAX: usize = 6;
/// The width of the steps in which suspicions are compared, so that noise does not decide which case is dropped.
const SUSPICION_STEP: u32 = 2;
/// The deviations from which a case counts as harmful enough to be repaired.
const HARMFUL_DEVIATIONS: f64 = 2.0;
/// The number of bad outcomes that the latest requests would have had without a repair. Fewer prove nothing.
const EXPECTED_BAD_MIN: f64 = 1.5;
/// The factor by which a repair must lower the share of bad outcomes.
const REPAIR_FACTOR: f64 = 3.0;
/// The share of bad outcomes after an undo from which the harm has another cause.
const PERSISTING_SHARE: f64 = 0.5;
/// The size that an empty control group is given, so that its failures are a weak suspicion instead of none.
const CONTROL_SIZE_MIN: f64 = 0.1;
/// The number of requests from which a configuration has a usual outcome.
const ERA_REQUESTS_MIN: usize = 3;
/// The time before a revision whose failures show that it is not the cause.
const JUST_BEFORE: Duration = Duration::from_secs(2);
/// The time within which revisions are steps of one change.
pub const SERIES: Duration = Duration::from_secs(60);
/// The longest pause between two revisions that share their counts.
const STEP: Duration = Duration::from_secs(10);
/// The time whose requests show whether harm continues.
pub(super) const LATEST: Duration = Duration::from_secs(10);
/// The time after the last harmed request at which a notice ends.
pub(super) const RECENT: Duration = Duration::from_secs(300);

/// One request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seen {
    pub(super) at: Instant,
    pub(super) revision: Revision,
    pub(super) weight: u32,
    pub(super) outcome: Outcome,
    /// Whether an endpoint that has not just come has responded.
    is_of_old_endpoint: bool,
    /// The hashes of the names of the route and the service.
    pub(super) target: [u16; 2],
    /// The track's `era` for the configuration that handled the request.
    era: u8,
}

/// The counts for one revision.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) revision: Revision,
    pub(super) live_at: Instant,
    /// The last of the following revisions that are judged with this one.
    pub(super) through: Revision,
    through_at: Instant,
    former_rules: Vec<Handler>,
    counts: Counts,
    /// Whether a later revision has ended the harm, so that further harm is not its own.
    is_repaired: bool,
    suspicion: OnceCell<f64>,
    /// The target of the whole control group, unless an earlier revision has only just chosen its route.
    target: Option<[u16; 2]>,
}

impl Case {
    fn outcome(&self, seen: &Seen) -> Outcome {
        let is_moved = self
            .target
            .is_some_and(|[route, service]| route != seen.target[0] && service != seen.target[1]);
        Outcome {
            is_moved,
            ..seen.outcome
        }
    }

    fn count(&mut self, seen: &Seen, count: i64) {
        let seconds = seen
            .at
            .saturating_duration_since(self.live_at)
            .as_secs_f64();
        let period = PERIOD_ENDS.partition_point(|end| *end <= seconds);
        let outcome = self.outcome(seen);
        let after = &mut self.counts.after;
        after.resize(after.len().max(period + 1), Outcomes::default());
        after[period].add(outcome, count);
        if self.counts.endpoints.is_some() && !seen.is_of_old_endpoint {
            self.counts.since_endpoints.add(outcome, count);
        }
        self.suspicion.take();
    }

    /// Returns the deviations by which this node's requests have become worse.
    pub(super) fn suspicion(&self) -> f64 {
        *self.suspicion.get_or_init(|| self.deviations())
    }

    fn deviations(&self) -> f64 {
        let norm = Norm::of(&self.counts.before);
        let after = self.counts.all_after();
        let symptoms = after
            .iter()
            .filter_map(|(outcome, _)| norm.symptom(&outcome))
            .sorted()
            .dedup();
        let deviations = symptoms.map(|symptom| {
            let mut before = norm.share(&self.counts.before, symptom);
            // Other nodes may have the control group.
            before.all = before.all.max(CONTROL_SIZE_MIN);
            norm.share(&after, symptom).deviations_above(before)
        });
        deviations.fold(0.0, f64::max)
    }
}

/// One cohort on one node.
#[derive(Debug, Default)]
pub(super) struct Track {
    pub(super) seen: VecDeque<Seen>,
    pub(super) cases: Vec<Case>,
    pub(super) success: Option<Success>,
    /// The port of the `Listener` resource, and the first revision with a request to it.
    port: Option<(u16, Revision)>,
    /// The IDs of the resources that the requests in `seen` depend on, each with its last use.
    uses: Vec<(u64, Instant)>,
    way: Way,
    handlers: Handlers,
    /// The latest change of endpoints, with the time at which a request has shown it.
    endpoints: Option<(Instant, (String, String))>,
    /// The first request, which counts here once its path repeats.
    pub(super) first: Option<Seen>,
    /// The latest revision that has handled a request.
    revision: Revision,
    /// The latest revision that has changed one of `uses`.
    changed: Revision,
    /// A wrapping count of such revisions. It separates their requests even after a case has been dropped.
    era: u8,
}

impl Track {
    /// Adds a request, whose dependencies are `uses`.
    pub(super) fn add(&mut self, observation: &Observation, uses: &[u64], changes: &mut Changes) {
        let &Observation {
            at,
            revision,
            weight,
            outcome,
            ref way,
            ..
        } = observation;

        let oldest = self.seen.front().map(|seen| seen.at);
        self.uses
            .retain(|(id, used_at)| !uses.contains(id) && Some(*used_at) >= oldest);
        self.uses.splice(..0, uses.iter().map(|id| (*id, at)));
        self.uses.truncate(USES_MAX);
        self.open_cases(changes, self.revision, revision);
        self.revision = self.revision.max(revision);
        // The former port serves a few requests with the table that has the new one.
        self.port = self.port.or(observation.port.map(|port| (port, revision)));
        self.way.clone_from(way);
        let later = self.cases.iter().filter(|case| case.revision > revision);
        let era = self.era.wrapping_sub(later.count() as u8);
        self.note_rule(observation, era);
        self.note_endpoints(observation);
        if let Some(first) = self
            .first
            .take()
            .filter(|first| first.revision >= self.changed)
        {
            self.push(Seen { era, ..first });
        }
        self.push(Seen {
            at,
            revision,
            weight,
            outcome,
            target: target_of(way),
            is_of_old_endpoint: self.handlers.is_of_old_endpoint(observation),
            era,
        });
    }

    fn note_endpoints(&mut self, observation: &Observation) {
        let Some(service) = &observation.service else {
            return;
        };
        let Some(change) = self.handlers.note_service(service) else {
            return;
        };
        let change = (service.id.name.to_string(), change);
        for case in &mut self.cases {
            if case.revision <= observation.revision {
                case.counts.endpoints.get_or_insert_with(|| change.clone());
            }
        }
        self.endpoints = Some((observation.at, change));
    }

    fn note_rule(&mut self, observation: &Observation, era: u8) {
        for case in self
            .cases
            .iter_mut()
            .filter(|case| case.revision <= observation.revision)
        {
            let counts = &mut case.counts;
            if case.through >= self.changed || counts.after.is_empty() {
                let differences = case
                    .former_rules
                    .iter()
                    .map(|former| Difference::between(former, &observation.rule));
                counts.difference = counts
                    .difference
                    .max(differences.min().unwrap_or(Difference::Unknown));
            }
        }
        if era == self.era {
            self.handlers.note_rule(
                &observation.rule,
                self.seen.back().is_none_or(|last| last.era != era),
            );
        }
    }

    /// Makes room for a case. The least suspicious one joins its predecessor if they are steps of one change.
    fn drop_case(&mut self, changes: &mut Changes) {
        let is_step = |index: usize| {
            index > 0 && self.cases[index].live_at < self.cases[index - 1].through_at + STEP
        };
        let least = (0..self.cases.len()).min_by_key(|index| {
            (
                self.cases[*index].suspicion() as u32 / SUSPICION_STEP,
                !is_step(*index),
            )
        });
        let Some((index, is_step)) = least.map(|index| (index, is_step(index))) else {
            return;
        };
        let dropped = self.cases.remove(index);
        if is_step {
            self.cases[index - 1].through = dropped.through;
            self.cases[index - 1].through_at = dropped.through_at;
        } else {
            (dropped.revision.0..=dropped.through.0)
                .map(Revision)
                .for_each(|revision| changes.skip(revision));
        }
    }

    /// Returns the case that has the counts for a revision.
    pub(super) fn case_of(&self, revision: Revision, changes: &Changes) -> Option<&Case> {
        let is_affected = || {
            !changes
                .touching(
                    self.uses.iter().map(|(id, _)| *id),
                    Revision(revision.0 - 1),
                    revision,
                )
                .is_empty()
        };
        self.cases.iter().find(|case| {
            case.revision == revision
                || (case.revision < revision && revision <= case.through && is_affected())
        })
    }

    fn push(&mut self, seen: Seen) {
        if self.seen.len() == SEEN_MAX {
            self.seen.pop_front();
        }
        self.seen.push_back(seen);
        self.count(&seen, None, &self.way.clone());
    }

    fn count(&mut self, seen: &Seen, replaced: Option<Seen>, way: &Way) {
        for case in self
            .cases
            .iter_mut()
            .filter(|case| case.revision <= seen.revision)
        {
            replaced
                .iter()
                .for_each(|replaced| case.count(replaced, -1));
            case.count(seen, 1);
            case.counts.ways.insert(seen.outcome.response, way.clone());
        }
    }

    /// Replaces the outcome of an earlier request. Returns false if it is not known.
    pub(super) fn amend(&mut self, observation: &Observation) -> bool {
        let is_same =
            |seen: &Seen| seen.at == observation.at && Some(seen.outcome) == observation.replaces;
        let Some(index) = self.seen.iter().rposition(is_same) else {
            return false;
        };
        self.note_endpoints(observation);
        let seen = &mut self.seen[index];
        let new = Seen {
            outcome: observation.outcome,
            target: target_of(&observation.way),
            is_of_old_endpoint: self.handlers.is_of_old_endpoint(observation),
            ..*seen
        };
        let old = std::mem::replace(seen, new);
        self.count(&new, Some(old), &observation.way);
        true
    }

    /// Counts the last requests once more as refused, if their port has closed. That hides the real attempts.
    pub(super) fn check_port(&mut self, open: &BTreeSet<u16>, revision: Revision, now: Instant) {
        let Some((_, first)) = self.port.take_if(|(port, _)| !open.contains(port)) else {
            return;
        };
        let outcome = Outcome {
            response: Response::REFUSED,
            sender: Sender::Gateway,
            ..Outcome::default()
        };
        for seen in self
            .since(now.checked_sub(LATEST))
            .filter(|seen| seen.revision >= first && seen.outcome.is_success())
            .copied()
            .collect_vec()
        {
            self.push(Seen {
                at: now,
                revision,
                outcome,
                era: self.era,
                ..seen
            });
        }
    }

    /// Starts to follow the revisions after `after`, up to `last`, that affect the cohort.
    pub(super) fn open_cases(&mut self, changes: &mut Changes, after: Revision, last: Revision) {
        let touching = changes.touching(self.uses.iter().map(|(id, _)| *id), after, last);
        let is_new = self.revision == Revision::ZERO;
        let excess = touching
            .len()
            .saturating_sub(if is_new { 1 } else { CASES_MAX });
        for (index, (revision, causes)) in touching.into_iter().enumerate() {
            if let Some(known) = self
                .cases
                .iter_mut()
                .find(|case| (case.revision..=case.through).contains(&revision))
            {
                known.counts.causes.extend(causes);
            } else if let Some(live_at) = changes.live_at(revision).filter(|_| index >= excess) {
                if self.cases.len() == CASES_MAX {
                    self.drop_case(changes);
                }
                self.note_repairs();
                let mut case = self.new_case(revision, live_at, causes);
                self.join_steps(&mut case);
                self.bridge_undo(&mut case, changes);
                self.cases.push(case);
                self.changed = self.changed.max(revision);
                self.era = self.era.wrapping_add(1);
            } else if !is_new {
                changes.skip(revision);
            }
        }
    }

    fn note_repairs(&mut self) {
        let latest = Outcomes::from_iter(
            self.seen
                .iter()
                .filter(|seen| seen.revision >= self.changed)
                .map(|seen| seen.outcome),
        );
        for case in self
            .cases
            .iter_mut()
            .filter(|case| case.revision < self.changed)
        {
            let norm = Norm::of(&case.counts.before);
            let [all, latest] = [&case.counts.all_after(), &latest]
                .map(|outcomes| outcomes.share(|outcome| norm.symptom(outcome).is_some()));
            case.is_repaired |= latest.all * all.value() >= EXPECTED_BAD_MIN
                && REPAIR_FACTOR * latest.value() < all.value()
                && case.suspicion() > HARMFUL_DEVIATIONS;
        }
    }

    fn new_case(&self, revision: Revision, live_at: Instant, causes: Vec<u64>) -> Case {
        let control = self.control_group();
        let last_at = control.last().map_or(live_at, |seen| seen.at);
        let just_before = control
            .iter()
            .filter(|seen| seen.at + JUST_BEFORE >= live_at || seen.at == last_at);
        let first = self.cases.iter().find_map(|case| case.target);
        let target = control
            .iter()
            .map(|seen| seen.target)
            .all_equal_value()
            .ok();
        Case {
            revision,
            live_at,
            is_repaired: false,
            through: revision,
            through_at: live_at,
            former_rules: self.handlers.rules.clone(),
            suspicion: OnceCell::new(),
            target: target.filter(|[route, _]| first.is_none_or(|[first, _]| first == *route)),
            counts: Counts {
                causes: causes.into_iter().collect(),
                before: control.iter().map(|seen| seen.outcome).collect(),
                just_before: just_before.map(|seen| seen.outcome).collect(),
                former_way: self.way.clone(),
                difference: Difference::Unknown,
                endpoints: self
                    .endpoints
                    .clone()
                    .filter(|(at, _)| *at + JUST_BEFORE >= live_at)
                    .map(|(_, change)| change),
                ..Counts::default()
            },
        }
    }

    /// Gives a step the control group of the previous one if that is better, so that growing
    /// failures never become usual.
    fn join_steps(&self, case: &mut Case) {
        let failures = |case: &Case| {
            case.counts
                .before
                .share(|outcome| outcome.response.0 >= 500)
        };
        let previous = self.cases.last().filter(|previous| {
            case.live_at < previous.through_at + SERIES && failures(previous).all > 0.0
        });
        if let Some(previous) =
            previous.filter(|previous| failures(previous).value() < failures(case).value())
        {
            case.counts.before.clone_from(&previous.counts.before);
            // Requests that leave a failing service for their former one have not moved.
            case.target = case.target.and(previous.target);
        }
    }

    /// Gives a case the control group from before an undone revision, if too few requests have
    /// followed the undo to form one.
    fn bridge_undo(&mut self, case: &mut Case, changes: &Changes) {
        let latest = self
            .seen
            .iter()
            .filter(|seen| seen.revision >= self.changed);
        let latest = Outcomes::from_iter(latest.map(|seen| seen.outcome));
        let is_undone = |earlier: &Case| {
            let uses = self.uses.iter().map(|(id, _)| *id);
            latest.requests() < SAMPLES_MIN
                && earlier.revision < case.revision
                && changes.cancel_out(uses, earlier.revision..case.revision)
        };
        let Some(first) = self.cases.iter().rposition(is_undone) else {
            return;
        };
        let undone = &self.cases[first];
        case.target = undone.target;
        case.former_rules.clone_from(&undone.former_rules);
        case.counts.before.clone_from(&undone.counts.before);
        case.counts.former_way.clone_from(&undone.counts.former_way);
        // Failures since the undo show that the harm has another cause.
        let norm = Norm::of(&case.counts.before);
        if latest
            .share(|outcome| norm.symptom(outcome).is_some())
            .value()
            < PERSISTING_SHARE
        {
            case.counts
                .just_before
                .clone_from(&undone.counts.just_before);
            self.cases[first..]
                .iter_mut()
                .for_each(|case| case.is_repaired = true);
        }
    }

    /// Returns the requests of the configurations that have behaved like the last one. An earlier outage
    /// would hide its own repetition.
    fn control_group(&self) -> Vec<&Seen> {
        let eras = self.seen.iter().chunk_by(|seen| seen.era);
        let eras = eras
            .into_iter()
            .map(|(_, era)| era.collect_vec())
            .collect_vec();
        let usual = |era: &[&Seen]| {
            let kinds = era.iter().map(|seen| {
                (
                    seen.outcome.response.class(),
                    seen.outcome.media,
                    seen.outcome.is_unshared,
                    seen.target[0],
                )
            });
            kinds
                .sorted()
                .dedup_with_count()
                .max()
                .map(|(_, kind)| kind)
        };
        let present = eras.last().and_then(|era| usual(era));
        eras.into_iter()
            .filter(|era| era.len() < ERA_REQUESTS_MIN || usual(era) == present)
            .flatten()
            .collect()
    }

    pub(super) fn since(&self, start: Option<Instant>) -> impl Iterator<Item = &Seen> {
        self.seen.iter().filter(move |seen| Some(seen.at) >= start)
    }

    /// Returns the time before which requests were forgotten, if any were.
    pub(super) fn horizon(&self) -> Option<Instant> {
        self.seen
            .front()
            .filter(|_| self.seen.len() == SEEN_MAX)
            .map(|seen| seen.at)
    }

    /// Returns the counts of a case. All requests to the cohort's host are known from `start` to `end`.
    pub(super) fn counts(&self, case: &Case, start: Option<Instant>, end: Instant) -> Counts {
        if case.is_repaired {
            return Counts {
                repairs: 1,
                ..case.counts.clone()
            };
        }
        let latest = self
            .since(end.checked_sub(LATEST).max(start))
            .filter(|seen| seen.revision >= self.changed);
        let mut counts = Counts {
            latest: latest.map(|seen| case.outcome(seen)).collect(),
            is_superseded: self.changed > case.revision,
            ..case.counts.clone()
        };
        for seen in self
            .since(start)
            .filter(|seen| seen.revision >= case.revision)
        {
            counts.recent.add(case.outcome(seen), seen.weight.into());
        }
        counts
    }

    /// Returns an estimate of the memory.
    pub(super) fn byte_count(&self) -> usize {
        /// The typical size of the names in a [`Way`].
        const NAME_BYTES: usize = 400;
        let of_case = |Case { counts, .. }: &Case| {
            let lists = counts
                .after
                .iter()
                .chain([&counts.before, &counts.just_before]);
            size_of::<Case>()
                + NAME_BYTES * (1 + counts.ways.len())
                + lists
                    .map(|list| size_of::<Outcomes>() + list.byte_count())
                    .sum::<usize>()
        };
        size_of::<Track>()
            + NAME_BYTES
            + self.seen.capacity() * size_of::<Seen>()
            + size_of_val(&*self.uses)
            + self.cases.iter().map(of_case).sum::<usize>()
    }
}

pub(super) fn target_of(way: &Way) -> [u16; 2] {
    [&way.route, &way.service]
        .map(|name| BuildHasherDefault::<DefaultHasher>::new().hash_one(name) as u16)
}
