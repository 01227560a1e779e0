//! The outcomes of one node's requests, by cohort.
//!
//! A path gets its own cohort once it has succeeded. Until then its requests count with the other new
//! paths of its directory, so a scanner takes no room, and paths that never repeat are still compared.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::impact::route_of;
use itertools::Itertools as _;
use raftgate_api::EndpointSamples;
use raftgate_model::{Revision, State};
use raftgate_table::Snapshot;
use raftgate_table::samples::{Cohort, Observation};

use super::changes::Changes;
use super::endpoints::Endpoints;
use super::evidence::{Cases, Coverage, Evidence};
use super::track::{LATEST, RECENT, Track};

/// The number of revisions that a node reports as suspects.
pub const SUSPECTS_MAX: usize = 16;
/// The number of cohorts in a node's evidence about a revision.
const COHORTS_MAX: usize = 100;
const BYTES_MAX: usize = 2 * 1024 * 1024;
/// The time for which a revision is followed.
const LIFETIME: Duration = Duration::from_secs(3_600);
const RETENTION: Duration = Duration::from_secs(24 * 3_600);

/// The cohorts and the recent revisions of one node.
#[derive(Debug, Default)]
pub struct Watch {
    /// The latest known revision, once there is a table.
    revision: Option<Revision>,
    changes: Changes,
    tracks: HashMap<Cohort, Track>,
    endpoints: Endpoints,
}

impl Watch {
    /// Adds the `observations`, and the revisions up to that of `table`.
    pub fn advance(
        &mut self,
        table: &Snapshot,
        state: &State,
        mut observations: Vec<Observation>,
        now: Instant,
    ) {
        // The revision goes back if an ephemeral node follows a restored cluster.
        if self.revision > Some(table.revision) {
            *self = Watch::default();
        }
        let first = self
            .revision
            .replace(table.revision)
            .unwrap_or(table.revision);
        let mut known = first;
        observations.retain(|observation| observation.revision <= table.revision);
        observations.sort_by_key(|observation| (observation.revision, observation.at));
        for observation in observations {
            self.changes
                .add(state, known, observation.revision, observation.at);
            known = known.max(observation.revision);
            self.observe(state, observation);
        }
        self.changes.add(state, known, table.revision, now);
        if table.revision > first {
            let ports = BTreeSet::from_iter(
                table
                    .listener_resources()
                    .values()
                    .map(|listener| listener.spec.bind_port),
            );
            for track in self.tracks.values_mut() {
                // Requests are no control group for a revision that came before them.
                let after = track
                    .seen
                    .front()
                    .map_or(first, |seen| first.max(seen.revision));
                track.open_cases(&mut self.changes, after, table.revision);
                track.check_port(&ports, table.revision, now);
            }
        }
        self.expire(now);
    }

    fn observe(&mut self, state: &State, mut observation: Observation) {
        let uses = self
            .changes
            .with_references(state, std::mem::take(&mut observation.uses));
        let own = &observation.cohort;
        if let (Some(track), None) = (self.tracks.get_mut(own), observation.replaces) {
            self.endpoints.note(track, &observation);
        }
        let others = own.others();
        let mut amends = |cohort| {
            self.tracks
                .get_mut(cohort)
                .is_some_and(|track| track.amend(&observation))
        };
        if observation.replaces.is_none() || !(amends(own) || amends(&others)) {
            let count = self.tracks.get(own).map(|track| track.seen.len());
            if count == Some(0)
                && let Some(track) = self.tracks.get_mut(&others)
            {
                // The path does repeat, so it says nothing about those that do not.
                track.seen.pop_front();
            }
            let cohort = if count.is_some() || own.has_connections() {
                own.clone()
            } else {
                others
            };
            self.tracks
                .entry(cohort)
                .or_default()
                .add(&observation, &uses, &mut self.changes);
        }
        if observation.outcome.is_success() {
            let first = self
                .tracks
                .get(&observation.cohort.others())
                .and_then(|track| track.seen.back().copied());
            let track = self.tracks.entry(observation.cohort).or_default();
            track.first = first.filter(|first| track.seen.is_empty() && first.at == observation.at);
        }
    }

    fn expire(&mut self, now: Instant) {
        self.endpoints.expire(now);
        let is_old = |time: Instant| time + LIFETIME < now;
        let cases = self.tracks.values().flat_map(|track| &track.cases);
        let followed = cases.flat_map(|case| [case.revision, case.through]);
        self.changes.expire(is_old, &followed.collect());
        self.tracks.retain(|_, track| {
            track.cases.retain(|case| !is_old(case.live_at));
            track
                .seen
                .back()
                .is_none_or(|seen| seen.at + RETENTION > now)
        });
        let mut bytes = self.byte_count();
        if bytes <= BYTES_MAX {
            return;
        }
        let mut all = self.tracks.drain().collect_vec();
        all.sort_by_cached_key(|(_, track)| {
            Reverse((
                track.since(now.checked_sub(RECENT)).count(),
                track.seen.len(),
            ))
        });
        while bytes > BYTES_MAX * 3 / 4
            && let Some((cohort, track)) = all.pop()
        {
            bytes -= cohort.byte_count() + track.byte_count();
            for case in track
                .cases
                .iter()
                .filter(|_| track.seen.len() as f64 >= super::harm::SAMPLES_MIN)
            {
                self.changes.skip(case.revision);
            }
        }
        self.tracks.extend(all);
    }

    /// Returns the samples of a service's endpoints, by address.
    pub fn samples_of(&self, service: &str) -> BTreeMap<String, EndpointSamples> {
        self.endpoints.of(service)
    }

    /// Returns an estimate of the cohorts' memory.
    pub fn byte_count(&self) -> usize {
        self.tracks
            .iter()
            .map(|(cohort, track)| cohort.byte_count() + track.byte_count())
            .sum()
    }

    /// Returns the revisions after which a cohort is worse by more than `deviations`. Clear and new ones come first.
    pub fn suspects(&self, deviations: f64, now: Instant) -> Vec<Revision> {
        let active = self
            .tracks
            .values()
            .filter(|track| track.seen.back().is_some_and(|seen| seen.at + RECENT > now));
        let all = active
            .flat_map(|track| &track.cases)
            .map(|case| (case.suspicion(), case.revision));
        let ranked = all
            .filter(|(suspicion, _)| *suspicion > deviations)
            .map(|(suspicion, revision)| ((suspicion as u8).min(3), revision));
        ranked
            .sorted()
            .rev()
            .map(|(_, revision)| revision)
            .unique()
            .take(SUSPECTS_MAX)
            .collect()
    }

    /// Returns the suspects that share a cohort with `revision`.
    pub fn rivals(&self, revision: Revision) -> Vec<Revision> {
        let shared = self
            .tracks
            .values()
            .filter(|track| track.case_of(revision, &self.changes).is_some());
        let rivals = shared
            .flat_map(|track| &track.cases)
            .filter(|case| case.suspicion() > 0.0);
        rivals
            .map(|case| case.revision)
            .unique()
            .take(SUSPECTS_MAX)
            .collect()
    }

    /// Returns this node's counts about the `revisions`, and about their later rivals. The caller
    /// may have chosen the `revisions` before a rival began the harm that these counts include.
    pub fn evidence(
        &self,
        revisions: &BTreeSet<Revision>,
        table: &Arc<Snapshot>,
        now: Instant,
    ) -> Cases {
        let audiences = self
            .tracks
            .iter()
            .map(|(cohort, track)| (cohort.audience(), track))
            .into_group_map();
        let used_routes = LazyCell::new(|| {
            let cohorts = self
                .tracks
                .iter()
                .filter(|(cohort, track)| !cohort.has_connections() && !track.seen.is_empty());
            BTreeSet::from_iter(
                cohorts
                    .filter_map(|(cohort, _)| Some(route_of(table, &cohort.shape())?.to_string())),
            )
        });
        let about = |revision: Revision| {
            let mut evidence = Evidence {
                coverage: self.coverage(revision),
                ..Evidence::default()
            };
            let cases = self.tracks.iter().filter_map(|(cohort, track)| {
                Some((cohort, track, track.case_of(revision, &self.changes)?))
            });
            let ranked = cases.sorted_by_cached_key(|(_, track, case)| {
                Reverse(((case.suspicion() / 3.0).ceil() as u32, track.seen.len()))
            });
            for (cohort, track, case) in ranked.take(COHORTS_MAX) {
                let neighbours = audiences.get(&cohort.audience()).into_iter().flatten();
                let start = neighbours
                    .clone()
                    .map(|track| track.horizon())
                    .fold(now.checked_sub(RECENT), Ord::max);
                let end = neighbours
                    .clone()
                    .filter_map(|track| Some(track.seen.back()?.at))
                    .max()
                    .unwrap_or(now);
                evidence
                    .audiences
                    .entry(cohort.audience())
                    .or_insert_with(|| {
                        let recent = neighbours
                            .flat_map(|track| track.since(start))
                            .filter(|seen| seen.revision >= revision);
                        recent.map(|seen| f64::from(seen.weight)).sum()
                    });
                evidence.has_traffic |= track.since(now.checked_sub(LATEST)).next().is_some();
                let mut counts = track.counts(case, start, end);
                counts.is_shared = case.revision != revision;
                let has_moved = counts
                    .all_after()
                    .iter()
                    .any(|(outcome, _)| outcome.is_moved);
                counts.is_former_route_used = has_moved
                    && counts
                        .former_way
                        .route
                        .as_ref()
                        .is_none_or(|route| used_routes.contains(route));
                evidence.cohorts.push((cohort.clone(), counts));
            }
            (revision, evidence)
        };
        let later_rivals = revisions.iter().flat_map(|revision| {
            let rivals = self.rivals(*revision).into_iter();
            rivals.filter(move |rival| rival > revision && !revisions.contains(rival))
        });
        let later_rivals = later_rivals.unique().take(SUSPECTS_MAX);
        let all = revisions.iter().copied().chain(later_rivals);
        all.map(about).collect()
    }

    fn coverage(&self, revision: Revision) -> Coverage {
        match self.changes.live_at(revision) {
            None => Coverage::Unknown,
            Some(_) if self.changes.is_skipped(revision) => Coverage::Partial,
            Some(_) => Coverage::Complete,
        }
    }
}
