//! Decides whether a trial is worse than its control group.
//!
//! Both groups get equally many requests on average. If the change is harmless, the difference of
//! their bad responses has a standard deviation of the square root of their sum. The rule is applied
//! many times in each trial, so it requires four such deviations. It compares four counts, each of
//! which includes the worse classes, so that a repair that turns 503 into 404 passes.
//!
//! Each route is also compared alone, because the repair of one could hide the failure of another. The
//! last comparison happens only once, so it requires fewer deviations.
//!
//! Cookies and sessions make the groups unequal. The control group is then scaled to the trial's size.
//! The symptoms that no status shows are compared cohort by cohort.

#[cfg(test)]
mod tests;

use raftgate_model::trial::{
    Class, Counts, Expectation, Outcome, Response, Settings, Share, Symptom, Tally,
};

use super::norm::Norm;

/// The number of successes that a trial needs for a verdict.
pub const SUCCESSES_MIN: u64 = 50;
/// The number of requests that a comparison of shares needs.
const SYMPTOMS_MIN: f64 = 10.0;
const DEVIATIONS: f64 = 4.0;
/// The deviations for one route, of which a trial may have many.
const ROUTE_DEVIATIONS: f64 = 5.0;
const FINAL_DEVIATIONS: f64 = 3.0;
/// The number of bad responses from which a route counts as broken at the end.
const BROKEN_MIN: u64 = 5;
const CLASSES: [Class; 4] = [
    Class::ServerError,
    Class::ClientError,
    Class::Redirect,
    Class::Slow,
];

/// The responses of one group, as the rule counts them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Judged {
    /// All requests.
    pub requests: u64,
    /// The responses of each [`Class`] that are not expected.
    pub bad: [u64; 4],
    /// The responses that are expected.
    pub expected: u64,
    /// The responses that are below 400 or expected.
    pub successes: u64,
}

impl Judged {
    /// Returns the bad responses of all classes.
    pub fn all_bad(&self) -> u64 {
        self.bad.iter().sum()
    }
}

/// The response that the trial has most in excess.
#[derive(Debug, Clone, PartialEq)]
pub struct ExcessResponse {
    /// The name of the route, if one stands out.
    pub route: Option<String>,
    /// The response.
    pub response: Response,
    /// An expectation that would allow the response.
    pub suggestion: Option<Expectation>,
    /// The symptom with an example, if the status does not show it.
    pub symptom: Option<(Symptom, Outcome)>,
}

/// The rule of one trial, which has its settings.
#[derive(Debug, Clone, Copy)]
pub struct TrialRule<'s>(pub &'s Settings);

impl TrialRule<'_> {
    /// Returns the index of the narrowest expectation that covers `response`.
    fn expectation_of(&self, response: Response) -> Option<usize> {
        let all = self.0.expected.iter().enumerate();
        let covering = all.filter(|(_, expectation)| expectation.statuses.contains(&response.0));
        let narrowest = covering.min_by_key(|(_, expectation)| expectation.statuses.len());
        narrowest.map(|(index, _)| index)
    }

    /// Returns each result with its number of requests, and the number of those that are expected.
    fn expected_in(&self, counts: &Counts) -> Vec<(Response, u64, u64)> {
        let requests = counts.requests() as f64;
        // A status whose true share is exactly the expected one must not fail by chance.
        let allowance = |&Expectation { share, .. }: &Expectation| {
            (requests * share + DEVIATIONS * (requests * share * (1.0 - share)).sqrt()) as u64
        };
        let mut left = Vec::from_iter(self.0.expected.iter().map(allowance));
        let split = |(response, count): (Response, u64)| {
            let expected = self.expectation_of(response).map_or(0, |index| {
                let taken = count.min(left[index]);
                left[index] -= taken;
                taken
            });
            (response, count, expected)
        };
        counts.iter().map(split).collect()
    }

    /// Sums the responses of a group by class.
    pub fn judge(&self, counts: &Counts) -> Judged {
        let mut judged = Judged::default();
        for (response, count, expected) in self.expected_in(counts) {
            judged.requests += count;
            judged.expected += expected;
            judged.successes += match response {
                Response::GOOD | Response::LATE | Response(300..400) => count,
                _ => expected,
            };
            if let Some(class) = response.class() {
                judged.bad[class as usize] += count - expected;
            }
        }
        judged
    }

    /// Returns the worst class up to which the trial has clearly more bad responses.
    fn worse_class(&self, groups: &[Judged; 2]) -> Option<Class> {
        self.class_beyond(groups, DEVIATIONS)
    }

    /// Works like [`TrialRule::worse_class`] for the comparison at a trial's end.
    fn doubtful_class(&self, groups: &[Judged; 2]) -> Option<Class> {
        self.class_beyond(groups, FINAL_DEVIATIONS)
    }

    fn class_beyond(&self, [trial, control]: &[Judged; 2], deviations: f64) -> Option<Class> {
        let sizes = [trial, control].map(|group| group.requests as f64);
        let is_unequal = control.requests > 0
            && (sizes[0] - sizes[1]).abs() > 2.0 * (sizes[0] + sizes[1]).sqrt();
        let scale = if is_unequal { sizes[0] / sizes[1] } else { 1.0 };
        CLASSES.into_iter().find(|class| {
            let up_to = |group: &Judged| group.bad[..=*class as usize].iter().sum::<u64>() as f64;
            let (own, other) = (up_to(trial), up_to(control));
            let excess = own - scale * other;
            let variance = own + scale * scale * other;
            excess > deviations * variance.sqrt()
                && excess > self.0.tolerance * trial.requests as f64
        })
    }

    /// Returns the response that makes the trial or one of its routes worse, if there is one.
    pub fn failure(&self, tally: &Tally, is_final: bool) -> Option<ExcessResponse> {
        let find = |rest: Tally| {
            self.failure_of_status(&rest, is_final)
                .or_else(|| self.failure_of_cohorts(&rest))
        };
        let first = |findings: Option<Vec<ExcessResponse>>| findings?.into_iter().next();
        first(tally.without_each_client().map(find).collect())
            .or_else(|| first(tally.without_busiest_address().map(find).collect()))
    }

    /// Returns true if the trial has clearly fewer bad responses, so that a few requests suffice.
    pub fn is_repair(&self, groups: &[Judged; 2]) -> bool {
        let [trial, control] = groups.map(|group| Share {
            part: (group.all_bad() - group.bad[Class::Slow as usize]) as f64,
            all: group.requests as f64,
        });
        groups[0].successes as f64 >= SYMPTOMS_MIN
            && trial.value() < 0.5
            && control.deviations_above(trial) > DEVIATIONS
    }

    fn failure_of_cohorts(&self, tally: &Tally) -> Option<ExcessResponse> {
        let symptoms = [
            Symptom::OtherMedia,
            Symptom::Unshared,
            Symptom::Slow,
            Symptom::Retried,
        ];
        let mut symptoms = symptoms
            .into_iter()
            .filter(|symptom| self.0.compares_speed || *symptom != Symptom::Slow);
        symptoms.find_map(|symptom| {
            // A cohort that fails without the change has no norm.
            let cohorts = tally
                .cohorts
                .iter()
                .filter(|(_, [_, control])| control.share(Outcome::is_success).value() >= 0.5);
            let cohorts = Vec::from_iter(cohorts.map(|(key, groups)| {
                let norm = Norm::of(&groups[1]);
                (
                    key,
                    groups.each_ref().map(|group| norm.share(group, symptom)),
                    norm.example(&groups[0], symptom),
                )
            }));
            let is_worse = |[own, other]: [Share; 2], deviations| {
                own.part >= SYMPTOMS_MIN
                    && own.value() - other.value() > self.0.tolerance
                    && own.deviations_above(other) > deviations
            };
            let sums = [0, 1].map(|group| cohorts.iter().map(|(_, shares, _)| shares[group]).sum());
            let worse = cohorts.iter().filter(|(_, shares, _)| {
                is_worse(sums, DEVIATIONS) || is_worse(*shares, ROUTE_DEVIATIONS)
            });
            let (key, _, example) = worse.max_by_key(|(_, [own, _], _)| own.part as u64)?;
            Some(ExcessResponse {
                route: key.split(' ').next().map(str::to_owned),
                response: Response::GOOD,
                suggestion: None,
                symptom: Some((symptom, (*example)?)),
            })
        })
    }

    fn failure_of_status(&self, tally: &Tally, is_final: bool) -> Option<ExcessResponse> {
        let groups = tally.groups.each_ref().map(|it| self.judge(it));
        let class = match is_final {
            true => self.doubtful_class(&groups),
            false => self.worse_class(&groups),
        };
        match class {
            Some(class) => self.finding(tally, &tally.groups, class),
            None => self.failure_of_route(tally, is_final),
        }
    }

    fn failure_of_route(&self, tally: &Tally, is_final: bool) -> Option<ExcessResponse> {
        // One route may have all of an expected share.
        let mut settings = self.0.clone();
        settings.expected.iter_mut().for_each(|it| it.share = 1.0);
        let lenient = TrialRule(&settings);
        tally.routes.iter().find_map(|(route, counts)| {
            let groups = counts.each_ref().map(|it| lenient.judge(it));
            let [own, other] = groups.map(|group| group.all_bad());
            let is_broken = is_final
                && own >= BROKEN_MIN
                && 2 * own > groups[0].requests
                && own as f64 > self.0.tolerance * groups[0].requests as f64
                && other == 0
                && groups[1].requests > 0;
            let class = lenient.class_beyond(&groups, ROUTE_DEVIATIONS);
            let class = class.or(is_broken.then_some(Class::Slow))?;
            Some(ExcessResponse {
                route: Some(route.clone()),
                ..lenient.finding(tally, counts, class)?
            })
        })
    }

    /// Returns the response of `class` or a worse one that the first group has most in excess.
    fn finding(&self, tally: &Tally, groups: &[Counts; 2], class: Class) -> Option<ExcessResponse> {
        let [trial, control] = groups;
        let in_class = |response: Response| response.class().is_some_and(|own| own <= class);
        let all = self.expected_in(trial).into_iter();
        let (response, ..) = all
            .filter(|(response, ..)| in_class(*response))
            .max_by_key(|(response, count, expected)| {
                (count - expected).saturating_sub(control.sum(|other| other == *response))
            })?;
        let count_in = |counts: &Counts| counts.sum(|own| own == response);
        let excess = |[own, other]: &[Counts; 2]| count_in(own).saturating_sub(count_in(other));
        let routes = tally
            .routes
            .iter()
            .map(|(route, groups)| (excess(groups), route));
        let route = routes.filter(|(excess, _)| *excess > 0).max();
        // The share is from few requests, so it is rounded up generously.
        let count = count_in(&tally.groups[0]) as f64;
        let share = (count + count.sqrt()) / tally.groups[0].requests() as f64;
        // No change is meant to cause the other statuses.
        let status = response
            .status()
            .filter(|it| !matches!(it, 500 | 502 | 504));
        let suggestion = status.map(|status| Expectation {
            statuses: status..=status,
            share: ((share * 20.0).ceil() / 20.0).min(1.0),
        });
        Some(ExcessResponse {
            route: route.map(|(_, route)| route.clone()),
            response,
            suggestion,
            symptom: None,
        })
    }
}
