//! Judges a restarted endpoint by its requests, because a version can pass its probe and fail everything else.
//!
//! The control group consists of the endpoints that still run the former version, or else of those that have passed.
//! They share any trouble that is not the new version's. If they have few requests, the time before the deploy is
//! added. The thresholds are those of trials: four deviations for the repeated comparisons, and three for the last.

use std::iter::Sum;
use std::time::Duration;

use raftgate_api::{Endpoint, ServiceEndpoints};
use raftgate_model::drain::ALL;
use raftgate_model::spec::format_duration;
use raftgate_model::trial::Share;
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use super::reading::{Reader, Reading};
use crate::client::CallError;
use crate::observe::printable;
use crate::output::print::{note, warning};

/// The time for which an endpoint is watched without `--verify`.
const DEFAULT_TIME: Duration = Duration::from_secs(10);
/// The time and the number of requests that together end such a watch early.
const ENOUGH_TIME: Duration = Duration::from_secs(2);
const ENOUGH_REQUESTS: f64 = 200.0;
/// The number of requests below which a group says little.
const REQUESTS_MIN: f64 = 20.0;
/// The number of bad requests from which an endpoint can count as harmful.
const BAD_MIN: f64 = 3.0;
const DEVIATIONS: f64 = 4.0;
const FINAL_DEVIATIONS: f64 = 3.0;
/// The shares by which an endpoint may exceed the control group. Clients cause some redirects and refusals.
const FAILURE_TOLERANCE: f64 = 0.02;
const UNUSUAL_TOLERANCE: f64 = 0.2;
/// The share of failures that is harm whatever came before, if no other endpoint gets requests.
const LONE_FAILURES_MAX: f64 = 0.2;

/// The requests of a group of endpoints on all nodes.
#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    requests: f64,
    failures: f64,
    /// The sampled responses to requests that usually succeed, and the redirects and errors among them.
    sampled: f64,
    unusual: f64,
}

impl Sum for Counts {
    fn sum<I: Iterator<Item = Counts>>(all: I) -> Counts {
        all.fold(Counts::default(), |sum, counts| Counts {
            requests: sum.requests + counts.requests,
            failures: sum.failures + counts.failures,
            sampled: sum.sampled + counts.sampled,
            unusual: sum.unusual + counts.unusual,
        })
    }
}

impl Counts {
    /// Returns the increase from `old` to `new`. Counters that have fallen belong to a new process.
    fn increase(old: Option<&Endpoint>, new: &Endpoint) -> Counts {
        let old = old.filter(|old| old.requests <= new.requests);
        let increase = |counter: fn(&Endpoint) -> u64| {
            counter(new).saturating_sub(old.map_or(0, counter)) as f64
        };
        let requests = increase(|endpoint| endpoint.requests);
        Counts {
            requests,
            failures: increase(|endpoint| endpoint.failures).min(requests),
            ..Counts::default()
        }
    }

    /// Returns the increase of the samples of `addresses` from one view of a node to another.
    fn samples(
        old: Option<&ServiceEndpoints>,
        new: &ServiceEndpoints,
        addresses: &[String],
    ) -> Counts {
        let increases = addresses.iter().filter_map(|address| {
            let new = new.sampled.get(address)?;
            let old = old.and_then(|old| old.sampled.get(address)).copied();
            let old = old
                .filter(|old| old.responses <= new.responses)
                .unwrap_or_default();
            Some(Counts {
                sampled: (new.responses - old.responses) as f64,
                unusual: new.unusual.saturating_sub(old.unusual) as f64,
                ..Counts::default()
            })
        });
        increases.sum()
    }

    /// Returns the requests to `addresses` between two readings.
    fn between(start: &Reading, end: &Reading, addresses: &[String]) -> Counts {
        let of_nodes = end.since(start).flat_map(|[old, new]| {
            let wanted = new
                .endpoints
                .iter()
                .filter(|new| addresses.contains(&new.health.address));
            wanted.map(move |new| {
                let is_same = |old: &&Endpoint| {
                    old.health.address == new.health.address && old.health.ip == new.health.ip
                };
                Counts::increase(old.endpoints.iter().find(is_same), new)
            })
        });
        let samples = end
            .since(start)
            .map(|[old, new]| Counts::samples(Some(old), new, addresses));
        of_nodes.chain(samples).sum()
    }

    fn failure_share(self) -> Share {
        Share {
            part: self.failures,
            all: self.requests,
        }
    }

    /// Returns the share of redirects and errors. It includes failures, so that a repair that turns 500 into
    /// 404 passes.
    fn unusual_share(self) -> Share {
        Share {
            part: self.unusual,
            all: self.sampled,
        }
    }
}

/// The requests of a restarted endpoint, and those with which they are compared.
#[derive(Debug)]
struct Groups {
    own: Counts,
    others: Counts,
    /// Whether the others run the former version.
    are_others_former: bool,
    earlier: Counts,
}

impl Groups {
    /// Describes the harm, if the endpoint is worse than its control group by these `deviations`.
    fn harm(&self, deviations: f64) -> Option<String> {
        let (control, name) = if self.others.requests >= REQUESTS_MIN {
            (self.others, "at the other endpoints")
        } else {
            ([self.others, self.earlier].into_iter().sum(), "before")
        };
        let judge = |share: fn(Counts) -> Share, tolerance: f64, lone_max: f64| {
            let [own, others, control] = [self.own, self.others, control].map(share);
            let is_worse = own.part >= BAD_MIN
                && own.value() > others.value().max(control.value()) + tolerance
                && own.deviations_above(control) > deviations;
            // Without a former version next to it, only a fixed limit catches the second deploy of a broken version.
            let limit = if self.others.requests == 0.0 {
                lone_max
            } else if self.are_others_former {
                1.0
            } else {
                0.5
            };
            let is_broken = own.part >= deviations * BAD_MIN && own.value() > limit;
            let comparison =
                is_worse.then(|| format!(", against {:.0}% {name}", 100.0 * control.value()));
            (is_worse || is_broken).then(|| (own, comparison.unwrap_or_default()))
        };
        let failed = judge(Counts::failure_share, FAILURE_TOLERANCE, LONE_FAILURES_MAX).map(
            |(own, comparison)| {
                format!(
                    "has failed {} of {} requests{comparison}",
                    own.part, own.all
                )
            },
        );
        failed.or_else(|| {
let (own, comparison) = judge(Counts::unusual_share, UNUSUAL_TOLERANCE, 0.5)?;
Some(format!("has refused or redirected {} of {} sampled requests that used to succeed{comparison}", own.part, own.all))
})
    }
}

/// The judge of one deploy.
pub(super) struct Judge<'a> {
    reader: Reader<'a>,
    /// The time in `--verify`.
    time: Option<Duration>,
    /// The addresses that still run the former version.
    former: Vec<String>,
    /// The restarted addresses that have passed with enough requests.
    passed: Vec<String>,
    /// The requests before the deploy.
    earlier: Counts,
    /// The seconds that a response took before the deploy, if there were recent requests.
    latency: Option<f64>,
}

impl<'a> Judge<'a> {
    /// Reads the requests of the `former` addresses, before any of them is restarted.
    pub(super) async fn new(
        reader: Reader<'a>,
        time: Option<Duration>,
        former: Vec<String>,
    ) -> Result<Judge<'a>, CallError> {
        let reading = reader.read().await?;
        let all = reading.endpoints(&former);
        let samples = reading
            .nodes
            .iter()
            .map(|view| Counts::samples(None, view, &former));
        let mut earlier: Counts = all
            .map(|endpoint| Counts::increase(None, endpoint))
            .chain(samples)
            .sum();
        let recent = Vec::from_iter(
            reading
                .endpoints(&former)
                .filter_map(|endpoint| endpoint.recent.clone()),
        );
        let rate: f64 = recent.iter().map(|recent| recent.rate).sum();
        let failing: f64 = recent
            .iter()
            .map(|recent| recent.rate * recent.failure_share)
            .sum();
        // Failures that have begun shortly before the deploy are not the new version's. Those of a single endpoint
        // may come from an earlier attempt of this deploy.
        if rate > 0.0 && former.len() > 1 {
            earlier.failures = earlier.failures.max(earlier.requests * failing / rate);
        }
        let latencies = recent.iter().filter_map(|recent| recent.latency);
        Ok(Judge {
            reader,
            time,
            former,
            passed: Vec::new(),
            earlier,
            latency: latencies.max_by(f64::total_cmp),
        })
    }

    /// Watches the `ready` addresses that have replaced `target`, and describes their harm. `start` is a reading
    /// from before they were resumed.
    pub(super) async fn watch(
        &mut self,
        name: &str,
        target: &str,
        ready: &[String],
        mut start: Reading,
    ) -> anyhow::Result<Option<String>> {
        self.former
            .retain(|address| target != ALL && address != target);
        if self.time.is_none() && self.latency.is_none() && is_idle(&start) {
            warning(&format!(
                "{name} is judged only by its probe, because the service has no requests"
            ));
            return Ok(None);
        }
        let time = self.time.unwrap_or(DEFAULT_TIME);
        note(format!(
            "watching the requests of {name} for up to {}",
            format_duration(time)
        ));
        let started = Instant::now();
        let mut silent_since = None;
        loop {
            sleep(POLL_INTERVAL).await;
            let is_late = started.elapsed() >= time;
            let reading = if is_late {
                self.reader.read_all().await?
            } else {
                self.reader.read().await?
            };
            start.complete_from(&reading);
            let groups = self.groups(&start, &reading, ready);
            let Counts {
                requests, failures, ..
            } = groups.own;
            let exclusion = exclusion(&reading, ready);
            let is_enough = self.time.is_none()
                && started.elapsed() >= ENOUGH_TIME
                && requests >= ENOUGH_REQUESTS
                && reading.missing.is_empty()
                && reading.waiting() == 0
                && exclusion.is_none();
            let is_final = is_late || is_enough;
            if let Some(harm) = groups.harm(if is_final {
                FINAL_DEVIATIONS
            } else {
                DEVIATIONS
            }) {
                return Ok(Some(harm));
            }
            let open = open_requests(&reading, ready);
            let is_silent = requests == 0.0 && open as f64 >= BAD_MIN;
            silent_since = is_silent.then(|| silent_since.unwrap_or_else(Instant::now));
            if !is_final {
                continue;
            }
            let hangs = silent_since
                .zip(self.latency)
                .is_some_and(|(since, latency)| {
                    since.elapsed() >= time / 2 && since.elapsed().as_secs_f64() > 10.0 * latency
                });
            let harm =
                exclusion.or(hangs.then(|| format!("has responded to none of {open} requests")));
            match &harm {
                Some(_) => {}
                None if requests < REQUESTS_MIN => warning(&format!(
                    "{name} has had too few requests for a verdict, and failed {failures} of {requests}; \
                     --verify=DURATION watches for longer"
                )),
                None => {
                    note(format!(
                        "{name} has failed {failures} of {requests} requests"
                    ));
                    self.passed.extend_from_slice(ready);
                }
            }
            return Ok(harm);
        }
    }

    fn groups(&self, start: &Reading, end: &Reading, ready: &[String]) -> Groups {
        let are_others_former = !self.former.is_empty();
        let others = if are_others_former {
            &self.former
        } else {
            &self.passed
        };
        Groups {
            own: Counts::between(start, end, ready),
            others: Counts::between(start, end, others),
            are_others_former,
            earlier: self.earlier,
        }
    }
}

/// Returns true if no node has a recent, open or waiting request for the service.
fn is_idle(reading: &Reading) -> bool {
    reading.nodes.iter().all(|view| {
        let mut recent = view.endpoints.iter().flat_map(|endpoint| &endpoint.recent);
        view.waiting == 0
            && view.open.as_ref().is_some_and(|open| open.is_empty())
            && recent.all(|recent| recent.rate == 0.0)
    })
}

fn open_requests(reading: &Reading, addresses: &[String]) -> u64 {
    let all = reading
        .nodes
        .iter()
        .flat_map(|view| view.open.iter().flatten());
    let own = all.filter(|(address, _)| addresses.contains(address));
    own.map(|(_, open)| open.requests).sum()
}

/// Describes why a node avoids one of the addresses. Such an endpoint gets too few requests for a comparison.
fn exclusion(reading: &Reading, addresses: &[String]) -> Option<String> {
    reading
        .endpoints(addresses)
        .find_map(|Endpoint { health, .. }| {
            let kind = health
                .exclusion
                .as_ref()
                .filter(|kind| *kind != "unchecked")?;
            let reason = health.reason.as_deref().unwrap_or_default();
            Some(printable(&format!("has become {kind}: {reason}")))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_control_group_does_not_share_is_harm() {
        // Each group has its requests, its failures and its refusals. All requests are sampled.
        let none = [0, 0, 0];
        let good = [10_000, 0, 0];
        for (own, others, earlier, expected) in [
            ([200, 0, 0], [400, 0, 0], good, ""),
            ([200, 2, 0], [400, 0, 0], good, ""),
            (
                [200, 20, 0],
                [400, 0, 0],
                good,
                "has failed 20 of 200 requests, against 0% at the other endpoints",
            ),
            (
                [30, 0, 30],
                [60, 0, 6],
                good,
                "has refused or redirected 30 of 30 sampled requests that used to succeed, against 10% at the other \
                 endpoints",
            ),
            // An expired token, and a database that is down, affect all endpoints.
            ([200, 0, 120], [400, 0, 220], good, ""),
            ([200, 200, 0], [400, 400, 0], good, ""),
            ([4, 4, 0], [8, 8, 0], good, ""),
            // A repair is no harm.
            ([200, 0, 80], [400, 400, 0], good, ""),
            (
                [3, 3, 0],
                [6, 0, 0],
                good,
                "has failed 3 of 3 requests, against 0% before",
            ),
            (
                [200, 20, 0],
                none,
                good,
                "has failed 20 of 200 requests, against 0% before",
            ),
            ([200, 20, 0], none, [1000, 100, 0], ""),
            (
                [20, 20, 0],
                none,
                [100, 100, 0],
                "has failed 20 of 20 requests",
            ),
            ([20, 20, 0], none, none, "has failed 20 of 20 requests"),
            // The repetition of a failed deploy has the broken version as its past.
            (
                [40, 16, 0],
                none,
                [100, 40, 0],
                "has failed 16 of 40 requests",
            ),
            (
                [50, 0, 50],
                none,
                [60, 0, 55],
                "has refused or redirected 50 of 50 sampled requests that used to succeed",
            ),
            (none, none, none, ""),
        ] {
            let counts = |numbers: [u32; 3]| {
                let [requests, failures, refusals] = numbers.map(f64::from);
                Counts {
                    requests,
                    failures,
                    sampled: requests,
                    unusual: failures + refusals,
                }
            };
            let groups = Groups {
                own: counts(own),
                others: counts(others),
                are_others_former: true,
                earlier: counts(earlier),
            };
            assert_eq!(
                groups.harm(FINAL_DEVIATIONS).unwrap_or_default(),
                expected,
                "{groups:?}"
            );
        }
    }
}
