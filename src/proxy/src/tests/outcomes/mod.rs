//! Sends generated requests through the proxy, before and after single edits of generated
//! configurations, and compares the results with everything that predicts them.
//!
//! `RAFTGATE_OUTCOME_SEEDS=17..18` repeats a seed. With `--nocapture`, the test prints the shares of
//! unknown results.

mod generator;
mod pages;
mod properties;
mod request;

use std::collections::BTreeMap;
use std::fs;

use fastrand::Rng;
use itertools::{Itertools as _, izip};
use raftgate_checks::witness::examine;
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_testing::seeds;

use self::generator::{Generator, RESOURCES};
use self::properties::{Edit, Exchange};
use self::request::{Request, recorder};
use super::gateway::{Gateway, service};
use super::http3::is_relayed;
use crate::ListenerOptions;

const EDITS: usize = 12;

/// The number of times that each situation has occurred.
type Counts = BTreeMap<&'static str, usize>;

fn run(seed: u64, counts: &mut Counts) {
    let is_shared = seed.is_multiple_of(2);
    let cache_control = if is_shared {
        "s-maxage=3600"
    } else {
        "max-age=3600"
    };
    let [s0, s1, auth] = ["s0", "s1", "auth"].map(|name| recorder(name, cache_control));
    let options = ListenerOptions {
        name: "default".to_owned(),
        trusted_proxies: vec![([127, 0, 0, 0].into(), 8)],
        ..ListenerOptions::default()
    };
    let mut gateway = Gateway::start(
        options,
        &[(Kind::Service, "auth", service(&[auth.address]))],
    );
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir_all(directory.path().join("www/a")).unwrap();
    for file in ["www/a/index.html", "www/a/c", "www/a/b.html"] {
        fs::write(directory.path().join(file), "file").unwrap();
    }
    gateway.set_directory(directory.path());
    let mut adapter = Gateway::start(
        ListenerOptions::default(),
        &[(Kind::Service, "s", service(&[s0.address]))],
    );
    adapter.put_yaml(Kind::Route, "r", "{rules: [{backendRefs: [{name: s}]}]}");
    let mut generator = Generator {
        // The recorded seeds in this range must keep their configurations.
        has_later_conditions: !(100..1000).contains(&seed),
        http2_backend: adapter.address,
        random: Rng::with_seed(seed),
        backends: [s0.address, s1.address],
    };
    let mut documents = RESOURCES.map(|(kind, name)| (kind, name, generator.spec(kind, name)));
    let (older, calls) = documents.split_at(RESOURCES.len() - 1);
    gateway.put(older);
    gateway.put(calls);
    let requests = Request::all(&mut generator.random);
    let send_all = |gateway: &Gateway| {
        requests
            .iter()
            .map(|request| request.send(gateway))
            .collect_vec()
    };
    let mut before = send_all(&gateway);
    for _ in 0..EDITS {
        let index = generator.random.usize(..RESOURCES.len());
        let (kind, name) = RESOURCES[index];
        let former = std::mem::replace(&mut documents[index].2, generator.spec(kind, name));
        if former == documents[index].2 {
            continue;
        }
        let old = gateway.live.load();
        gateway.put(&documents[index..=index]);
        let table = gateway.live.load();
        let after = send_all(&gateway);
        let findings = examine(&old, &table, &[]);
        *counts
            .entry(if findings.is_incomplete {
                "examination is incomplete"
            } else {
                "examination is complete"
            })
            .or_default() += 1;
        let edit = Edit {
            old: &old,
            key: ResourceKey::new(kind, Name::new(name).unwrap()),
            findings: &findings,
        };
        for (request, before, observed) in izip!(&requests, &before, &after) {
            let exchange = Exchange {
                table: &table,
                documents: &documents,
                request,
                observed,
            };
            for result in [
                exchange.explanation(),
                exchange.prediction(&edit, before),
                exchange.places(),
                exchange.credentials(),
                exchange.loss(&edit, before),
                exchange.hole(&edit, before),
                exchange.privacy(is_shared),
            ] {
                let situation = result.unwrap_or_else(|failure| {
                    let all = documents
                        .iter()
                        .map(|(_, name, spec)| format!("{name}: {spec}"))
                        .join("\n");
                    panic!(
                        "RAFTGATE_OUTCOME_SEEDS={seed}..{}: {failure}\n{request:?}\nbefore: \
                         {before:?}\nafter: {observed:?}\n{name} was {former}\n{all}",
                        seed + 1
                    )
                });
                *counts.entry(situation).or_default() += 1;
            }
        }
        before = after;
    }
}

#[test]
fn a_fallback_that_loses_its_response_is_predicted_although_the_files_are_refused() {
    run(179, &mut Counts::new());
}

#[test]
fn a_rule_that_takes_a_preflight_from_another_is_reported() {
    run(66, &mut Counts::new());
}

#[test]
fn rare_seeds_show_their_situations() {
    for (seed, situation) in [
        // A wider rule gets another spelling of a place.
        (172, "loss"),
        (300, "call with the same guards"),
        (678, "optional authentication"),
        // The service has a further guard, but only for other paths.
        (778, "call with the same guards"),
        (814, "found file"),
        // A refused call gets a weaker guard.
        (868, "loss"),
        // The body is not read for the sake of another spelling's rule.
        (1032, "explain agrees"),
        (1102, "found endpoint"),
        // A guard of the fallback now applies to a file that exists.
        (1175, "prediction is unknown, because a guard has changed"),
        // Only a path with a doubled slash loses its guard.
        (1276, "loss"),
        // That path is refused as ambiguous, except with the query of another rule.
        (1438, "loss"),
    ] {
        let mut counts = Counts::new();
        run(seed, &mut counts);
        assert!(counts.contains_key(situation), "seed {seed}: {counts:?}");
    }
}

#[test]
#[expect(clippy::print_stdout, reason = "the shares are figures for a reader")]
pub(super) fn decisions_and_findings_agree_with_real_requests() {
    Generator::check_examples();
    let mut counts = Counts::new();
    let seeds = seeds("RAFTGATE_OUTCOME_SEEDS", if is_relayed() { 3 } else { 80 });
    seeds.clone().for_each(|seed| run(seed, &mut counts));
    assert!(
        counts.get("examination is incomplete")
            <= Some(&(1 + counts["examination is complete"] / 1000))
    );
    for subject in ["explain", "prediction", "examination"] {
        let own = counts
            .iter()
            .filter(|(situation, _)| situation.starts_with(subject));
        let total: usize = own.clone().map(|(_, count)| count).sum();
        for (situation, count) in own {
            println!(
                "{situation}: {:.1}% of {total}",
                100.0 * *count as f64 / total as f64
            );
        }
    }
    for situation in [
        "explain agrees",
        "prediction of harm",
        "covered",
        "loss",
        "hole",
        "own copy",
        "credential",
        "fallback",
        "gRPC-Web",
    ] {
        assert!(
            seeds.clone().count() < 80 || counts.contains_key(situation),
            "no case of {situation}: {counts:?}"
        );
    }
}
