//! Compares the outcomes before and after each revision, and names the revision that has made them worse.
//!
//! The cohorts of a host are tested together, and then each alone. Harm belongs to a revision if the
//! revision can cause it, and it began neither earlier nor later.

use std::collections::BTreeSet;

use super::norm::Norm;
use crate::impact::HARM_SHARE_MIN;
use itertools::Itertools as _;
use raftgate_model::managed::ManagedBy;
use raftgate_model::trial::{Class, Outcome, Outcomes, Sender, Share, Symptom};
use raftgate_model::{Kind, NodeId, ResourceKey, Revision, State, Timestamp};
use raftgate_table::samples::{Cohort, Way};

use super::chance::by_chance;
use super::dismissals::is_dismissed;
use super::evidence::{Cases, Counts, Evidence, PERIOD_ENDS};
use super::suspect::Suspect;

/// The number of requests below which one client may have caused a symptom, unless that is a 5xx.
pub const SAMPLES_MIN: f64 = 10.0;
/// The probability below which a difference is not taken for chance. The cohorts with a symptom share it.
const HARM_CHANCE: f64 = 1e-4;
/// The same for the signs that a symptom has begun or ended at another time.
const TIMING_CHANCE: f64 = 0.02;
/// The time by which the harm of a change in steps may follow one of them.
const STEP_SECONDS: f64 = 4.0;
/// The index of the period by which a new backend must be warm.
const WARM_PERIOD: usize = 4;
/// The share of failures from which requests without a control group count as harmed.
const NEW_SHARE_MIN: f64 = 0.3;
/// The index of the period until which a backend must fail to raise a notice.
const LASTING_PERIOD: usize = 5;
/// The time after a revision within which a failure must begin to be its ended harm.
const ONSET_MILLIS_MAX: u64 = 300_000;

/// One symptom of the requests to one host after a revision.
#[derive(Debug)]
pub struct Harm {
    /// The revision after which it began.
    pub revision: Revision,
    /// The way in which the requests are worse.
    pub symptom: Symptom,
    /// Whether the revision is the cause.
    pub is_blamed: bool,
    /// Whether the requests have recovered.
    pub is_over: bool,
    /// Whether a person has accepted it.
    pub is_dismissed: bool,
    /// Whether the harm is more than a backend's brief failure at the time of the revision.
    is_lasting: bool,
    /// Whether the harm began so soon that the next steps of the same change may have caused it.
    may_be_step: bool,
    /// Whether the revision has changed or attached the resource that responds.
    is_direct: bool,
    /// The changed resources that the requests depend on.
    pub causes: Vec<ResourceKey>,
    /// The Kubernetes objects behind `causes`.
    pub objects: Vec<ManagedBy>,
    /// The service whose endpoints had just changed without a revision, and that change.
    pub endpoints: Option<(String, String)>,
    /// The routes of the harmed requests.
    pub routes: BTreeSet<String>,
    /// The cohort with the most harmed requests, and its shares before and after the revision.
    pub cohort: (Cohort, [Share; 2]),
    /// A typical bad outcome.
    pub example: Outcome,
    /// The route, service and policy of that outcome.
    pub way: Way,
    /// The same before the revision.
    pub former_way: Way,
    pub(super) before: Share,
    /// The share of the requests since the revision.
    pub after: Share,
    /// The part of the host's recent requests.
    pub recent: Share,
    /// The members with harmed requests.
    pub nodes: Vec<NodeId>,
}

impl Harm {
    /// Returns true if the harm deserves a notice. The 5xx of a route that has never worked, or that fails
    /// for another reason, have their own problem.
    pub fn is_reported(&self) -> bool {
        let has_problem = self.symptom == Symptom::Status(Class::ServerError)
            && (!self.is_blamed || self.before.all == 0.0);
        let is_large = self.symptom.is_harm() && self.before.all > 0.0 && self.recent.value() > 0.5;
        self.is_lasting
            && !self.is_over
            && !self.is_dismissed
            && !has_problem
            && (self.is_blamed || is_large)
    }

    /// Returns true if this harm is the reason for a route's 5xx responses. Those began at `since`,
    /// and the last one was in the revision `last`.
    ///
    /// A harm is known for an hour after its end, in which the route may fail for another reason.
    pub fn explains(
        &self,
        route: &str,
        since: Option<Timestamp>,
        last: Revision,
        state: &State,
    ) -> bool {
        let is_same_failure = || {
            let mut causes = self.causes.iter().filter_map(|key| state.get(key));
            let is_before_repair =
                last <= self.revision || causes.any(|cause| last < cause.revision);
            let times = since.zip(state.history_at(self.revision));
            is_before_repair
                && times
                    .is_none_or(|(since, entry)| since <= entry.at.plus_millis(ONSET_MILLIS_MAX))
        };
        (self.is_blamed || self.endpoints.is_some())
            && matches!(
                self.symptom,
                Symptom::Status(Class::ServerError) | Symptom::Broken
            )
            && self.routes.contains(route)
            && (!self.is_over || is_same_failure())
    }
}

/// Returns true if a cohort has a control group that has mostly succeeded.
pub fn is_comparable(cohort: &Cohort, counts: &Counts) -> bool {
    let successes = counts.before.share(Outcome::is_success);
    if cohort.is_others() {
        return successes.value() > 0.5;
    }
    // Choosing among tiny groups by their results would make the chosen ones look too good.
    successes.value() > 0.5 || (!cohort.has_connections() && (1.0..5.0).contains(&successes.all))
}

/// Returns the harm after each revision, newest first.
pub fn find(cases: &Cases, state: &State) -> Vec<Harm> {
    let mut harms = Vec::new();
    for (revision, evidence) in cases.iter().rev() {
        let mut own = after_revision(*revision, evidence, state);
        let current = own.iter().filter(|harm| !harm.is_over && harm.is_blamed);
        let requests: f64 = current
            .clone()
            .unique_by(|harm| harm.cohort.0.audience())
            .map(|harm| harm.recent.all)
            .sum();
        let share = current.clone().map(|harm| harm.recent.part).sum::<f64>() / requests.max(1.0);
        let is_accepted = is_dismissed(
            state,
            *revision,
            share,
            current.map(|harm| harm.after.all).sum(),
        );
        own.iter_mut()
            .for_each(|harm| harm.is_dismissed = is_accepted);
        harms.extend(own);
    }
    blame_steps(&mut harms);
    without_rivals(harms, cases)
}

/// Names a revision for harm that has grown over three or more steps, none of which stands out.
fn blame_steps(harms: &mut [Harm]) {
    let series = harms
        .iter_mut()
        .into_group_map_by(|harm| (harm.cohort.0.clone(), harm.example.response.0));
    for steps in series
        .into_values()
        .filter(|steps| steps.iter().all(|harm| !harm.is_blamed))
    {
        if let Some(harm) = steps.into_iter().skip(2).find(|harm| harm.may_be_step) {
            harm.is_blamed = true;
        }
    }
}

fn after_revision(revision: Revision, evidence: &Evidence, state: &State) -> Vec<Harm> {
    let audiences = evidence
        .cohorts
        .iter()
        .into_group_map_by(|(cohort, _)| cohort.audience());
    let mut harms = Vec::new();
    for (audience, mut cohorts) in audiences {
        // A few first visits are no control group for the paths that repeat later.
        let is_new = !cohorts.iter().any(|(cohort, counts)| {
            is_comparable(cohort, counts)
                && (!cohort.is_others() || counts.before.requests() >= 2.0 * SAMPLES_MIN)
        });
        cohorts.retain(|(cohort, counts)| is_new || is_comparable(cohort, counts));
        let members = Vec::from_iter(cohorts.into_iter().map(|(cohort, counts)| Member {
            cohort,
            counts,
            norm: Norm::of(&counts.before),
            after: counts.all_after(),
        }));
        let requests = evidence
            .audiences
            .get(&audience)
            .copied()
            .unwrap_or_default();
        let symptoms = members.iter().flat_map(|member| {
            member
                .after
                .iter()
                .filter_map(|(outcome, _)| member.norm.symptom(&outcome))
        });
        for symptom in BTreeSet::from_iter(symptoms) {
            let group = |members| Group {
                members,
                symptom,
                is_new,
            };
            let alone = members.chunks(1).filter(|one| {
                members.len() > 1 && !is_new && one[0].norm.share(&one[0].after, symptom).part > 0.0
            });
            let chance = HARM_CHANCE / alone.clone().count() as f64;
            let groups = [(group(&members), HARM_CHANCE)]
                .into_iter()
                .chain(alone.map(|one| (group(one), chance)));
            let found =
                groups.filter_map(|(group, chance)| group.harm(revision, state, chance, requests));
            harms.extend(found.min_by_key(|harm| !harm.is_blamed));
        }
    }
    harms.sort_by_key(|harm| {
        (
            !harm.symptom.is_harm(),
            std::cmp::Reverse(harm.after.part as u64),
            harm.cohort.0.clone(),
        )
    });
    harms
}

/// Keeps one revision for each harm. The requests between two revisions show which of them has begun it.
fn without_rivals(mut harms: Vec<Harm>, cases: &Cases) -> Vec<Harm> {
    let mut cleared = BTreeSet::new();
    for (newer, older) in
        (0..harms.len()).flat_map(|older| (0..older).map(move |newer| (newer, older)))
    {
        let [new, old] = [&harms[newer], &harms[older]];
        let (cohort, [before, after]) = &new.cohort;
        let is_rival = new.symptom == old.symptom
            && (new.is_over || !old.is_over)
            && new.revision != old.revision
            && cohort.audience() == old.cohort.0.audience();
        let Some((_, counts)) = cases[&old.revision]
            .cohorts
            .iter()
            .find(|(own, _)| is_rival && own == cohort)
        else {
            continue;
        };
        let all = Norm::of(&counts.before).share(&counts.all_after(), old.symptom);
        let between = Share {
            part: (all.part - after.part).max(0.0),
            all: (all.all - after.all).max(0.0),
        };
        let has_begun = if between.all == 0.0 {
            old.is_direct && !new.is_direct
        } else {
            2.0 * between.value() >= before.value() + after.value()
        };
        if !old.is_blamed {
            cleared.insert(older);
        } else if !new.is_blamed
            || (has_begun
                && between.all < SAMPLES_MIN
                && !old.is_over
                && old.after.part - new.after.part < SAMPLES_MIN)
        {
            cleared.insert(newer);
        } else if old.after.part - new.after.part < SAMPLES_MIN {
            cleared.insert(older);
        } else {
            harms[older].is_over = true;
        }
    }
    harms
        .into_iter()
        .enumerate()
        .filter(|(index, _)| !cleared.contains(index))
        .map(|(_, harm)| harm)
        .collect()
}

struct Member<'e> {
    cohort: &'e Cohort,
    counts: &'e Counts,
    norm: Norm,
    after: Outcomes,
}

/// Cohorts that are tested together for one symptom.
struct Group<'e> {
    members: &'e [Member<'e>],
    symptom: Symptom,
    /// Whether there is no control group.
    is_new: bool,
}

impl<'e> Group<'e> {
    fn share(&self, outcomes: impl Fn(&'e Member<'e>) -> Option<&'e Outcomes>) -> Share {
        let counting = self.members.iter().filter(|member| self.includes(member));
        counting
            .filter_map(|member| Some(member.norm.share(outcomes(member)?, self.symptom)))
            .sum()
    }

    fn since(&self, first: usize) -> Share {
        (first..=PERIOD_ENDS.len())
            .map(|period| self.share(|member| member.counts.after.get(period)))
            .sum()
    }

    fn includes(&self, member: &Member<'_>) -> bool {
        match self.symptom {
            Symptom::Broken | Symptom::Status(Class::ServerError) => true,
            _ if self.is_new => false,
            Symptom::Moved => !member.counts.is_former_route_used,
            // A scanner adds failures to the new paths, but does not take their successes away.
            _ => {
                !member.cohort.is_others()
                    || member.norm.share(&member.after, self.symptom).value() > 0.95
            }
        }
    }

    /// Returns the share before the revision. A shift towards a cohort that has always been bad is no harm.
    fn before(&self, after: Share) -> Share {
        let before = self.share(|member| Some(&member.counts.before));
        let members = self.members.iter().filter(|member| self.includes(member));
        let expected: f64 = members
            .map(|member| {
                member.after.requests()
                    * member
                        .norm
                        .share(&member.counts.before, self.symptom)
                        .value()
            })
            .sum();
        Share {
            part: before.part.max(before.all * expected / after.all.max(1.0)),
            ..before
        }
    }

    fn is_worse(&self, after: Share, before: Share, chance: f64) -> bool {
        // A busy machine delays some requests at any time.
        let excess_min = if self.symptom == Symptom::Slow {
            NEW_SHARE_MIN
        } else {
            HARM_SHARE_MIN
        };
        // Failures come in bursts, so even a flawless control group is taken to have a few.
        let tolerated = Share {
            part: before.part.max(HARM_SHARE_MIN * before.all),
            ..before
        };
        let is_failure = matches!(
            self.symptom,
            Symptom::Broken | Symptom::Status(Class::ServerError)
        );
        let lacks_control = self.is_new || (is_failure && before.all < SAMPLES_MIN);
        let is_clear = by_chance(after, tolerated) < chance
            || (lacks_control
                && before.part == 0.0
                && after.part >= SAMPLES_MIN
                && after.value() > NEW_SHARE_MIN);
        let may_be_one_client =
            after.part < SAMPLES_MIN && self.symptom != Symptom::Status(Class::ServerError);
        is_clear && !may_be_one_client && after.value() - before.value() > excess_min
    }

    /// Returns the share in the first periods that are clearly worse, and the seconds for which it was not.
    fn onset(&self, before: Share, chance: f64) -> Option<(Share, f64)> {
        let periods = Vec::from_iter(
            (0..PERIOD_ENDS.len())
                .map(|period| self.share(|member| member.counts.after.get(period))),
        );
        let sum = |periods: &[Share]| periods.iter().copied().sum::<Share>();
        let spans = (1..=periods.len())
            .map(|count| &periods[..count])
            .filter(|span| self.is_worse(sum(span), before, chance));
        let span = spans.find_or_last(|span| sum(span).part >= SAMPLES_MIN)?;
        let delays = (1..span.len()).filter_map(|split| {
            let [early, late] = [&span[..split], &span[split..]].map(sum);
            let step = by_chance(late, early);
            // A few failures after a good start may be an outage, which only more of them can show.
            let is_undecided = early.part == 0.0 && early.all >= 2.0 && late.part < SAMPLES_MIN;
            ((step < TIMING_CHANCE || is_undecided)
                && by_chance(early, before) > TIMING_CHANCE
                && 2.0 * early.value() < before.value() + late.value())
            .then_some((step, PERIOD_ENDS[split - 1]))
        });
        Some((
            sum(span),
            delays
                .min_by(|one, other| one.0.total_cmp(&other.0))
                .map_or(0.0, |(_, seconds)| seconds),
        ))
    }

    /// Returns the harm, if the cohorts have clearly become worse. `requests` is the host's recent number.
    fn harm(&self, revision: Revision, state: &State, chance: f64, requests: f64) -> Option<Harm> {
        let symptom = self.symptom;
        let after = self.share(|member| Some(&member.after));
        let before = self.before(after);
        let (onset, delay) = self.onset(before, chance)?;
        if symptom == Symptom::Slow && !self.is_worse(self.since(WARM_PERIOD), before, chance) {
            return None;
        }
        let harmed = self
            .members
            .iter()
            .filter(|member| self.includes(member))
            .filter_map(|member| Some((member, member.norm.example(&member.after, symptom)?)));
        let shares = |member: &Member<'_>| {
            [&member.counts.before, &member.after]
                .map(|outcomes| member.norm.share(outcomes, symptom))
        };
        let (worst, example) = harmed.clone().max_by_key(|(member, _)| {
            let [before, after] = shares(member);
            (after.part - before.value() * after.all) as i64
        })?;
        let suspect = Suspect::of(state, revision, &worst.counts.causes);

        let is_low =
            |share: Share| share.value() < before.value() + (onset.value() - before.value()) / 4.0;
        let just_before = self.share(|member| Some(&member.counts.just_before));
        let began_earlier = just_before.part >= 2.0
            && !is_low(just_before)
            && by_chance(just_before, before) < TIMING_CHANCE;
        let later = self.since(LASTING_PERIOD);
        let recent = self.share(|member| Some(&member.counts.recent));
        let latest = self.share(|member| Some(&member.counts.latest));
        // The latest streams have not had the time to break.
        let can_recover = symptom != Symptom::Broken || worst.counts.is_superseded;
        let has_recovered =
            can_recover && is_low(latest) && by_chance(onset, latest) < TIMING_CHANCE;
        let since_endpoints = self.share(|member| Some(&member.counts.since_endpoints));
        let until_endpoints = Share {
            part: after.part - since_endpoints.part,
            all: after.all - since_endpoints.all,
        };
        let can_cause = suspect.can_cause(&example, symptom, worst.counts.difference);
        let is_of_endpoint = example.sender == Sender::Backend
            || (example.sender == Sender::Gateway && example.response.0 > 500);
        let has_worked = until_endpoints.all > until_endpoints.part;
        let explains_endpoints = if has_worked {
            suspect.may_hold_endpoints()
        } else {
            suspect.changes_registry()
        };
        let endpoints = worst.counts.endpoints.clone().filter(|_| {
            is_of_endpoint && (is_low(until_endpoints) || !can_cause) && !explains_endpoints
        });
        let is_possible =
            !began_earlier && can_cause && endpoints.is_none() && !worst.counts.is_shared;
        let is_blamed = is_possible && delay <= suspect.delay_max(&example);
        let nodes = harmed.clone().flat_map(|(member, _)| {
            member
                .counts
                .nodes
                .iter()
                .filter(move |(_, outcomes)| member.norm.share(outcomes, symptom).part > 0.0)
        });
        let way = worst
            .counts
            .ways
            .get(&example.response)
            .cloned()
            .unwrap_or_default();
        let sender = [(Kind::Policy, &way.policy), (Kind::Service, &way.service)]
            .into_iter()
            .find_map(|(kind, name)| Some((kind, name.as_ref()?)));
        Some(Harm {
            revision,
            symptom,
            is_blamed,
            is_lasting: example.sender != Sender::Backend
                || example.response.0 < 500
                || (later.part >= 3.0 && !is_low(later)),
            is_over: has_recovered
                || 2 * worst.counts.repairs >= worst.counts.nodes.len()
                || recent.part + latest.part == 0.0
                || (is_blamed && suspect.is_undone()),
            is_dismissed: false,
            is_direct: sender.is_some_and(|(kind, name)| suspect.changes_or_attaches(kind, name)),
            may_be_step: is_possible && delay <= STEP_SECONDS && !suspect.is_undone(),
            endpoints,
            causes: suspect.keys().cloned().collect(),
            objects: suspect.objects(),
            nodes: nodes.map(|(node, _)| *node).sorted().dedup().collect(),
            routes: harmed
                .filter_map(|(member, example)| {
                    member.counts.ways.get(&example.response)?.route.clone()
                })
                .collect(),
            cohort: (worst.cohort.clone(), shares(worst)),
            example,
            way,
            former_way: worst.counts.former_way.clone(),
            before: if self.is_new {
                Share::default()
            } else {
                before
            },
            after,
            // A quiet host may be missing from the even sample.
            recent: if recent.part > 0.0 {
                Share {
                    all: requests,
                    ..recent
                }
            } else {
                Share {
                    all: after.all.max(requests),
                    ..after
                }
            },
        })
    }
}
