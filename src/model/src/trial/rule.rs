//! Decides whether a trial is worse than its control group.
//!
//! Both groups get equally many requests on average. If the change is harmless, the difference of
//! their bad responses has a standard deviation of the square root of their sum. The rule is applied
//! many times in each trial, so it requires four such deviations. It compares four counts, each of
//! which includes the worse classes, so that a repair that turns 503 into 404 passes.

use super::counts::{Class, Counts, Response, Tally};
use super::settings::{Expectation, Settings};

/// The number of successes that a trial needs for a verdict.
pub const SUCCESSES_MIN: u64 = 50;
const DEVIATIONS: f64 = 4.0;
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
pub struct Finding {
    /// The name of the route, if one stands out.
    pub route: Option<String>,
    /// The response.
    pub response: Response,
    /// An expectation that would allow the response.
    pub suggestion: Option<Expectation>,
}

impl Settings {
    /// Returns the index of the narrowest expectation that covers `response`.
    fn expectation_of(&self, response: Response) -> Option<usize> {
        let all = self.expected.iter().enumerate();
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
        let mut left = Vec::from_iter(self.expected.iter().map(allowance));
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
    pub fn worse_class(&self, [trial, control]: &[Judged; 2]) -> Option<Class> {
        CLASSES.into_iter().find(|class| {
            let up_to = |group: &Judged| group.bad[..=*class as usize].iter().sum::<u64>() as f64;
            let (own, other) = (up_to(trial), up_to(control));
            own - other > DEVIATIONS * (own + other).sqrt()
                && own - other > self.tolerance * trial.requests as f64
        })
    }

    /// Returns the response of `class` or a worse one that the trial has most in excess.
    pub fn finding(&self, tally: &Tally, class: Class) -> Option<Finding> {
        let [trial, control] = &tally.groups;
        let in_class = |response: Response| response.class().is_some_and(|own| own <= class);
        let all = self.expected_in(trial).into_iter();
        let (response, count, _) = all
            .filter(|(response, ..)| in_class(*response))
            .max_by_key(|(response, count, expected)| {
                (count - expected).saturating_sub(control.sum(|other| other == *response))
            })?;
        let routes = tally.excess.iter();
        let routes = routes.map(|(route, counts)| (counts.sum(|own| own == response), route));
        let route = routes.filter(|(excess, _)| *excess > 0).max();
        // The share is from few requests, so it is rounded up generously.
        let share = (count as f64 + (count as f64).sqrt()) / trial.requests() as f64;
        let suggestion = response.status().map(|status| Expectation {
            statuses: status..=status,
            share: ((share * 20.0).ceil() / 20.0).min(1.0),
        });
        Some(Finding {
            route: route.map(|(_, route)| route.clone()),
            response,
            suggestion,
        })
    }
}
