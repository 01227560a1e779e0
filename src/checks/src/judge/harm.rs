//! Compares the outcomes before and after each revision, and names the revision that has made them worse.
//!
//! The cohorts of a host are tested together, and then each alone. Harm belongs to a revision if the
//! revision can cause it, and it began neither earlier nor later.

use std::collections::BTreeSet;

use itertools::Itertools as _;

use super::dismissals::is_dismissed;
use super::evidence::{Cases, Counts, Evidence, PERIOD_ENDS};
use super::suspect::Suspect;
use crate::model::managed::ManagedBy;
use crate::model::trial::{Class, Norm, Outcome, Outcomes, Sender, Share, Symptom};
use crate::model::{NodeId, ResourceKey, Revision, State};
use crate::table::impact::{Cohort, HARM_SHARE_MIN, Way};

/// The number of recorded requests that must show a symptom. The alert has the same number.
pub const SAMPLES_MIN: f64 = 10.0;
const DEVIATIONS: f64 = 4.0;
/// The deviations for one cohort, of which a host may have many.
const COHORT_DEVIATIONS: f64 = 5.0;
/// The deviations that show a symptom to have begun or ended at another time.
const TIMING_DEVIATIONS: f64 = 2.5;
/// The share of failures from which requests without a control group count as harmed.
const NEW_SHARE_MIN: f64 = 0.3;
/// The index of the period until which a backend must fail to raise a notice.
const LASTING_PERIOD: usize = 5;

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
    /// The changed resources that the requests depend on.
    pub causes: Vec<ResourceKey>,
    /// The Kubernetes objects behind `causes`.
    pub objects: Vec<ManagedBy>,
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

    /// Returns true if the revision has changed the resource that responds.
    fn is_direct(&self) -> bool {
        let sender = self.way.policy.as_ref().or(self.way.service.as_ref());
        self.causes
            .iter()
            .any(|key| sender.is_some_and(|name| name == key.name.as_str()))
    }
}

/// Returns true if a cohort has a control group that has mostly succeeded.
pub fn is_comparable(cohort: &Cohort, counts: &Counts) -> bool {
    let successes = counts.before.share(Outcome::is_success);
    if cohort.is_others() {
        return successes.part >= 2.0 * SAMPLES_MIN && successes.value() > 0.5;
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
    without_rivals(harms, cases)
}

fn after_revision(revision: Revision, evidence: &Evidence, state: &State) -> Vec<Harm> {
    let audiences = evidence
        .cohorts
        .iter()
        .into_group_map_by(|(cohort, _)| cohort.audience());
    let mut harms = Vec::new();
    for (audience, mut cohorts) in audiences {
        let is_new = !cohorts
            .iter()
            .any(|(cohort, counts)| is_comparable(cohort, counts));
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
            let alone = members
                .chunks(1)
                .filter(|_| members.len() > 1 && !is_new)
                .map(|one| (group(one), COHORT_DEVIATIONS));
            let groups = [(group(&members), DEVIATIONS)].into_iter().chain(alone);
            let found = groups.filter_map(|(group, deviations)| {
                group.harm(revision, state, deviations, requests)
            });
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
            old.is_direct() && !new.is_direct()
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

    fn is_worse(&self, after: Share, before: Share, deviations: f64) -> bool {
        // A busy machine delays some requests at any time.
        let excess_min = if self.symptom == Symptom::Slow {
            NEW_SHARE_MIN
        } else {
            HARM_SHARE_MIN
        };
        let is_clear = if self.is_new {
            before.part == 0.0 && after.value() > NEW_SHARE_MIN
        } else {
            after.deviations_above(before) > deviations
        };
        is_clear && after.part >= SAMPLES_MIN && after.value() - before.value() > excess_min
    }

    /// Returns the share in the first periods that are clearly worse, and the seconds for which it was not.
    fn onset(&self, before: Share, deviations: f64) -> Option<(Share, f64)> {
        let periods = Vec::from_iter(
            (0..PERIOD_ENDS.len())
                .map(|period| self.share(|member| member.counts.after.get(period))),
        );
        let sum = |periods: &[Share]| periods.iter().copied().sum::<Share>();
        let mut spans = (1..=periods.len())
            .map(|count| &periods[..count])
            .filter(|span| self.is_worse(sum(span), before, deviations));
        let span = spans.next()?;
        let delays = (1..span.len()).filter_map(|split| {
            let [early, late] = [&span[..split], &span[split..]].map(sum);
            let step = late.deviations_above(early);
            (step > TIMING_DEVIATIONS && 2.0 * early.value() < before.value() + late.value())
                .then_some((step, PERIOD_ENDS[split - 1]))
        });
        Some((
            sum(span),
            delays
                .max_by(|one, other| one.0.total_cmp(&other.0))
                .map_or(0.0, |(_, seconds)| seconds),
        ))
    }

    /// Returns the harm, if the cohorts have clearly become worse. `requests` is the host's recent number.
    fn harm(
        &self,
        revision: Revision,
        state: &State,
        deviations: f64,
        requests: f64,
    ) -> Option<Harm> {
        let symptom = self.symptom;
        let after = Some(self.share(|member| Some(&member.after)))
            .filter(|after| after.part >= SAMPLES_MIN)?;
        let before = self.before(after);
        let (onset, delay) = self.onset(before, deviations)?;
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
            && just_before.deviations_above(before) > TIMING_DEVIATIONS;
        let later: Share = (LASTING_PERIOD..=PERIOD_ENDS.len())
            .map(|period| self.share(|member| member.counts.after.get(period)))
            .sum();
        let recent = self.share(|member| Some(&member.counts.recent));
        let latest = self.share(|member| Some(&member.counts.latest));
        // The latest streams have not had the time to break.
        let can_recover = symptom != Symptom::Broken || worst.counts.is_superseded;
        let has_recovered =
            can_recover && is_low(latest) && onset.deviations_above(latest) > TIMING_DEVIATIONS;
        let is_blamed =
            !began_earlier && suspect.can_cause(&example) && delay <= suspect.delay_max(&example);
        let nodes = harmed.clone().flat_map(|(member, _)| {
            member
                .counts
                .nodes
                .iter()
                .filter(move |(_, outcomes)| member.norm.share(outcomes, symptom).part > 0.0)
        });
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
            way: worst
                .counts
                .ways
                .get(&example.response)
                .cloned()
                .unwrap_or_default(),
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
