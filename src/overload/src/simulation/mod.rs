//! Runs the cases of `benches/overload.py`, and drawn variations of them, in a seeded simulation.
//!
//! `OVERLOAD_SEEDS=17..18` repeats one case.

mod world;

use fastrand::Rng;
use raftgate_testing::seeds;

use self::world::{Case, Results, run};
use crate::Limit;

const BENCHMARK: Case = Case {
    seed: 0,
    limit: None,
    nodes: 3,
    busy_nodes: 3,
    endpoints: 2,
    workers: 4,
    time: 0.1,
    spread: 0.4,
    load: 0.5,
    patience: 2.0,
    warm_up: 6.0,
    duration: 20.0,
    is_unlimited: false,
    slowdown: 1.0,
    slowdown_seconds: 0.0,
    neighbour: 0,
    burst: 0,
    long_polls: 0.0,
    retries: 0,
    gold: 0.0,
    faults: 0.0,
};

/// Returns a number whose logarithm is uniform.
fn between(random: &mut Rng, low: f64, high: f64) -> f64 {
    low * (high / low).powf(random.f64())
}

/// Draws 1 to 500 workers that take 5 ms to 5 s, behind 1 to 100 nodes.
fn drawn(seed: u64) -> Case {
    let random = &mut Rng::with_seed(seed);
    let all = between(random, 1.0, 501.0) as usize;
    let endpoints = random.usize(1..=all.min(4));
    // The number of requests decides the test's duration.
    let time = between(random, 0.005, 5.0).max(all as f64 / 1000.0);
    let nodes = between(random, 1.0, 101.0) as usize;
    let patience = (20.0 * time).max(1.0);
    Case {
        seed,
        nodes,
        busy_nodes: if random.bool() {
            nodes
        } else {
            random.usize(1..=nodes)
        },
        endpoints,
        workers: all / endpoints,
        time,
        spread: random.choice([0.0, 0.4, 0.4, 1.0]).unwrap(),
        patience,
        warm_up: 2.0 * patience,
        // A small backend needs more time for the same number of requests.
        duration: (12.0 * patience).max(1000.0 * time / all as f64),
        ..BENCHMARK
    }
}

impl Case {
    fn stated_limit(self) -> u32 {
        let workers = (self.endpoints * self.workers) as u32;
        workers + workers.div_ceil(2)
    }

    fn stated(self) -> Results {
        run(Case {
            limit: Some(Limit::Service(self.stated_limit())),
            ..self
        })
    }

    fn learned(self) -> Results {
        run(Case {
            limit: Some(Limit::Learned),
            ..self
        })
    }

    /// Returns true if one costly request can keep the only worker for much of the clients' patience. No order of a
    /// queue prevents the resulting failures, and the manual advises against learning for such a backend.
    fn is_erratic(self) -> bool {
        self.endpoints * self.workers == 1 && self.spread >= 1.0
    }

    /// Returns the share of the protected requests that may fail.
    fn tolerance(self) -> f64 {
        if self.is_erratic() { 0.1 } else { 0.02 }
    }

    /// Adds a caller whose requests alone make the backend's queue longer than the clients' patience.
    fn with_neighbour(self) -> Case {
        Case {
            load: 0.4,
            neighbour: (1.25 * self.patience * self.capacity()) as usize,
            ..self
        }
    }
}

/// Checks each case, and lists all that fail with their figures.
fn check(
    cases: impl Iterator<Item = Case>,
    run: impl Fn(Case) -> Results,
    holds: impl Fn(Case, &Results) -> bool,
) {
    let failures = cases.filter_map(|case| {
        let results = run(case);
        let (goodput, failed, open) = (results.goodput, results.failed(), results.open_max);
        let [median, slowest] = [0.5, 0.99].map(|share| results.percentile(share) / case.time);
        (!holds(case, &results)).then(|| {
            let times = format!("times {median:.1} and {slowest:.1}");
            format!("goodput {goodput:.2}, failed {failed:.3}, {times}, open {open}: {case:.3?}")
        })
    });
    let failures = Vec::from_iter(failures);
    assert!(
        failures.is_empty(),
        "repeat with OVERLOAD_SEEDS=N..N+1:\n{}",
        failures.join("\n")
    );
}

fn benchmarks() -> impl Iterator<Item = Case> {
    seeds("OVERLOAD_SEEDS", 8).map(|seed| Case { seed, ..BENCHMARK })
}

fn variations() -> impl Iterator<Item = Case> {
    seeds("OVERLOAD_SEEDS", 40).map(drawn)
}

#[test]
fn without_a_limit_a_surge_and_a_neighbour_take_the_backend() {
    check(
        benchmarks().map(|case| Case { load: 3.0, ..case }),
        run,
        |_, results| results.goodput < 0.2,
    );
    check(benchmarks().map(Case::with_neighbour), run, |_, results| {
        results.failed() > 0.9
    });
}

#[test]
fn the_benchmarks_meet_their_goals() {
    let surges = || benchmarks().map(|case| Case { load: 3.0, ..case });
    check(surges(), Case::stated, |_, results| {
        results.goodput >= 0.95 && results.percentile(0.5) <= 0.35
    });
    check(surges(), Case::learned, |_, results| {
        results.goodput >= 0.9 && results.percentile(0.5) <= 0.35
    });
    // These clients leave after five times a request's time, so the queue must be found early.
    let large = surges().map(|case| Case {
        workers: 32,
        time: 0.4,
        ..case
    });
    check(large, Case::learned, |_, results| results.goodput >= 0.85);
    let neighbours = || benchmarks().map(Case::with_neighbour);
    let is_served = |results: &Results| results.percentile(0.5) <= 0.35 && results.goodput >= 0.93;
    check(neighbours(), Case::stated, |_, results| {
        results.failed() == 0.0 && is_served(results)
    });
    check(neighbours(), Case::learned, |_, results| {
        results.failed() <= 0.1 && is_served(results)
    });
    // Unlike the benchmark, the simulation does not count the responses after the end of the load.
    let slower = || {
        benchmarks().map(|case| Case {
            load: 0.7,
            slowdown: 3.0,
            ..case
        })
    };
    check(slower(), Case::stated, |_, results| results.goodput >= 0.92);
    check(slower(), Case::learned, |_, results| results.goodput >= 0.8);
}

#[test]
fn any_stated_capacity_survives_a_surge_within_its_bound() {
    let surges = variations().map(|case| Case {
        load: [1.5, 3.0][case.seed as usize % 2],
        retries: (case.seed % 3 / 2) as u32 * 2,
        ..case
    });
    check(surges, Case::stated, |case, results| {
        results.goodput >= 0.85 && results.open_max <= case.stated_limit() as usize + case.nodes
    });
}

#[test]
fn no_neighbour_takes_a_stated_capacity() {
    check(
        variations().map(Case::with_neighbour),
        Case::stated,
        |case, results| results.failed() <= case.tolerance() && results.goodput >= 0.85,
    );
}

#[test]
fn a_high_priority_at_one_node_passes_a_surge_at_all() {
    let surges = variations().map(|case| Case {
        load: 2.0,
        gold: 0.4,
        ..case
    });
    check(surges, Case::stated, |case, results| {
        results.gold_failed as f64 <= case.tolerance() * case.gold * case.capacity() * case.duration
    });
}

#[test]
fn three_voters_in_any_partition_stay_within_the_stated_bound() {
    let splits = variations().map(|case| Case {
        nodes: 3,
        busy_nodes: 3,
        load: 3.0,
        faults: 3.0,
        duration: case.duration.min(60.0),
        ..case
    });
    check(splits, Case::stated, |case, results| {
        let limit = case.stated_limit() as usize;
        results.open_max <= limit + 2 * (limit - limit / 3) + 3 && results.goodput >= 0.6
    });
}

#[test]
fn a_learned_limit_rescues_a_surge() {
    check(
        variations().map(|case| Case { load: 3.0, ..case }),
        Case::learned,
        |case, results| results.goodput >= if case.is_erratic() { 0.4 } else { 0.75 },
    );
}

#[test]
fn a_limit_does_not_harm_a_backend_that_keeps_up() {
    let harmless = || {
        variations().map(|case| {
            let case = Case {
                patience: 1000.0 * case.time,
                ..case
            };
            let burst = (7.5 * case.time * case.capacity()) as usize;
            if case.seed.is_multiple_of(2) {
                Case {
                    load: 0.8,
                    busy_nodes: 1,
                    ..case
                }
            } else {
                Case {
                    load: 0.4,
                    burst,
                    ..case
                }
            }
        })
    };
    // A place needs a few milliseconds to move between nodes.
    let is_unharmed = |case: Case, results: &Results| {
        results.failed() <= 0.005
            && results.percentile(0.5) <= 1.2 * run(case).percentile(0.5) + 0.005
    };
    check(harmless(), Case::stated, is_unharmed);
    check(harmless(), Case::learned, is_unharmed);
}

#[test]
fn learning_does_not_harm_a_backend_without_a_limit() {
    let variants = |case: Case| {
        let case = Case {
            is_unlimited: true,
            load: 1.0,
            patience: 1000.0 * case.time,
            ..case
        };
        [
            Case {
                slowdown: 10.0,
                ..case
            },
            Case {
                slowdown: 10.0,
                slowdown_seconds: case.duration / 2.0,
                ..case
            },
            Case {
                long_polls: 0.1,
                ..case
            },
        ]
    };
    check(
        benchmarks().chain(variations()).flat_map(variants),
        Case::learned,
        |case, results| {
            results.failed() == 0.0 && results.percentile(0.99) <= 1.5 * run(case).percentile(0.99)
        },
    );
}
