//! Nodes with real tables and simulated requests, in simulated time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::{HeaderMap, Method};
use raftgate_checks::judge::evidence::{self, Cases};
use raftgate_checks::judge::harm::{self, Harm};
use raftgate_checks::judge::watch::Watch;
use raftgate_model::trial::{Media, Outcome, Response, Sender};
use raftgate_model::{Kind, Name, ResourceKey, Revision};
use raftgate_table::RequestView;
use raftgate_table::samples::{Cohort, Observation};
use serde_json::{Map, Value, json};

use crate::Cluster as _;
use crate::tests::api::{Api, put_operation};
use crate::tests::certificates::{TestCertificate, raise};

pub(super) const HOST: &str = "a.shop.test";

pub(super) fn catalogue() -> Value {
    let mut text = std::fs::read_to_string(raftgate_testing::in_repository(
        "tests/fixtures/catalogue.yaml",
    ))
    .unwrap()
    .replace('$', "a");
    for (index, word) in [
        "API",
        "GREEN",
        "SITE",
        "DEAD",
        "SLOW",
        "RESETTING",
        "COLD",
        "BROKEN",
        "READ_ONLY",
    ]
    .iter()
    .enumerate()
    {
        text = text.replace(word, &format!("'127.0.0.1:900{index}'"));
    }
    text = text.replace("[GRPC]", "['127.0.0.1:9009']");
    for (index, word) in ["HTTPS", "TCP", "TLS", "SPARE"].iter().enumerate() {
        text = text.replace(&format!("{word}_PORT"), &format!("800{index}"));
    }
    serde_norway::from_str(&text).unwrap()
}

/// Parses an effect of the catalogue. Any other text is a success.
pub(super) fn outcome(effect: &str) -> Outcome {
    let good = Outcome {
        media: Some(Media::Data),
        ..Outcome::default()
    };
    match effect.split_once(' ').unwrap_or((effect, "")) {
        ("html", _) => Outcome {
            media: Some(Media::Html),
            ..good
        },
        ("slow", _) => Outcome {
            delay: Outcome::delay_of(Duration::from_millis(500)),
            ..good
        },
        ("miss", _) => Outcome {
            is_miss: true,
            ..outcome("slow")
        },
        ("unshared", _) => Outcome {
            is_unshared: true,
            ..good
        },
        ("retried", _) => Outcome {
            is_retried: true,
            ..good
        },
        ("broken", _) => Outcome {
            response: Response::BROKEN,
            ..good
        },
        ("unconnected", _) => Outcome {
            response: Response::UNCONNECTED,
            ..Outcome::default()
        },
        (_, "") => good,
        (status, sender) => Outcome {
            response: Response(status.parse().unwrap()),
            sender: match sender {
                "backend" => Sender::Backend,
                "policy" => Sender::Policy,
                _ => Sender::Gateway,
            },
            ..Outcome::default()
        },
    }
}

pub(super) struct World {
    pub(super) api: Api,
    pub(super) now: Instant,
    /// The requests per second.
    pub(super) rate: f64,
    pub(super) random: fastrand::Rng,
    pub(super) nodes: Vec<(Watch, Vec<Observation>)>,
    specs: Map<String, Value>,
}

impl World {
    /// Starts nodes with the catalogue's shop.
    pub(super) async fn new(base: &Value, nodes: usize) -> World {
        let mut world = World {
            api: Api::with_keys(&[7]),
            now: Instant::now(),
            rate: 10.0,
            random: fastrand::Rng::with_seed(1),
            nodes: (0..nodes).map(|_| Default::default()).collect(),
            specs: Map::new(),
        };
        raise(&world.api, raftgate_model::limits::FEATURE_LEVEL_MAX);
        world.tick();
        world.change(base).await;
        world
    }

    pub(super) async fn change(&mut self, change: &Value) -> Revision {
        let operations = Vec::from_iter(change.as_object().unwrap().iter().map(|(id, fields)| {
            let (kind, name) = id.split_once('/').unwrap();
            let spec = self.specs.entry(id).or_insert(json!({}));
            match fields {
                Value::Null => return json!({"op": "delete", "kind": kind, "name": name}),
                Value::Object(fields) => {
                    for (field, value) in fields {
                        match value.as_object().filter(|_| field == "rule") {
                            Some(rule) => spec["rules"][0]
                                .as_object_mut()
                                .unwrap()
                                .extend(rule.clone()),
                            None => spec[field] = value.clone(),
                        }
                    }
                }
                _ => *spec = TestCertificate::new(&[HOST]).spec(),
            }
            put_operation(kind, name, spec)
        }));
        let response = self
            .api
            .send(
                "POST /v1/transactions?allowGuardLoss=true",
                &[],
                json!({"operations": operations}).to_string(),
            )
            .await;
        assert_eq!(
            response.body["changed"], true,
            "{}: {change}",
            response.text
        );
        Revision(self.api.revision())
    }

    /// Registers an instance, which makes no revision.
    pub(super) async fn register(&self) {
        let response = self
            .api
            .send(
                "PUT /v1/services/a-api/endpoints/1",
                &[],
                json!({"address": "127.0.0.1:7"}).to_string(),
            )
            .await;
        assert_eq!(
            self.api
                .live
                .load()
                .service(&Name::new("a-api").unwrap())
                .unwrap()
                .endpoints()
                .len(),
            2,
            "{}",
            response.text
        );
    }

    /// Describes a request of one of the catalogue's clients, or one for a path.
    pub(super) fn request(&self, client: &str) -> Observation {
        let table = self.api.live.load();
        let key = |kind| ResourceKey::new(kind, Name::new("a").unwrap());
        let unmatched = |cohort| Observation::new(&table, cohort, None, 1, self.now);
        let (method, host, path) = match client {
            "connection" => return unmatched(Cohort::of_connection("a", HOST)),
            "tcp" => {
                return Observation {
                    uses: vec![key(Kind::TcpRoute)],
                    ..unmatched(Cohort::of_stream("a-tcp", ""))
                };
            }
            "tls" => {
                return Observation {
                    uses: vec![key(Kind::TlsRoute)],
                    ..unmatched(Cohort::of_stream("a-tls", HOST))
                };
            }
            "grpc" => (Method::POST, "a-grpc.shop.test", "/shop.Orders/List"),
            "post" => (Method::POST, HOST, "/api/orders"),
            "page" => (Method::GET, HOST, "/"),
            path if path.starts_with('/') => (Method::GET, HOST, path),
            _ => (Method::GET, HOST, "/api/orders/4711"),
        };
        let headers = &HeaderMap::from_iter((client == "grpc").then(|| {
            (
                http::header::CONTENT_TYPE,
                "application/grpc".parse().unwrap(),
            )
        }));
        let matched = table.find(&RequestView {
            listener: "a",
            host,
            path,
            query: None,
            method: &method,
            headers,
        });
        let rule = matched
            .as_ref()
            .map(|matched| (matched.rule.kind(), &matched.rule));
        let mut observation = Observation::new(
            &table,
            Cohort::of_request("a", host, method.as_str(), path),
            rule,
            1,
            self.now,
        );
        observation.way.service =
            rule.and_then(|(_, rule)| Some(rule.rule.backend_refs.first()?.name.to_string()));
        observation.service = rule.and_then(|(_, rule)| {
            table
                .service(&rule.rule.backend_refs.first()?.name)
                .cloned()
        });
        observation
            .uses
            .extend(path.starts_with("/api").then(|| key(Kind::Consumer)));
        observation
    }

    pub(super) fn send(&mut self, client: &str, effect: &str) {
        let name = (client == "names").then(|| {
            format!(
                "/api/{}",
                String::from_iter((0..8).map(|_| self.random.lowercase()))
            )
        });
        let client = name.as_deref().unwrap_or(client);
        let observation = Observation {
            outcome: outcome(effect),
            ..self.request(client)
        };
        let node = self.random.usize(..self.nodes.len());
        self.nodes[node].1.push(observation);
    }

    /// Sends requests, of which `share` have the effect.
    pub(super) fn run(&mut self, seconds: f64, client: &str, effect: &str, share: f64) {
        for _ in 0..(self.rate * seconds) as u32 {
            self.now += Duration::from_secs_f64(1.0 / self.rate);
            match if self.random.f64() < share {
                effect
            } else {
                ""
            } {
                "absent" => {}
                "unconnected" => self.send("connection", effect),
                effect => {
                    self.send("connection", "");
                    self.send(client, effect);
                }
            }
        }
        self.tick();
    }

    pub(super) fn tick(&mut self) {
        for (watch, pending) in &mut self.nodes {
            watch.advance(
                &self.api.live.load(),
                &self.api.cluster.state(),
                std::mem::take(pending),
                self.now,
            );
        }
    }

    pub(super) fn cases(&self, revisions: &BTreeSet<Revision>) -> Cases {
        let reports = self
            .nodes
            .iter()
            .map(|(watch, _)| watch.evidence(revisions, &self.api.live.load(), self.now));
        evidence::sum((1..).zip(reports).collect())
    }

    pub(super) fn all_harms(&self) -> Vec<Harm> {
        let suspects = self
            .nodes
            .iter()
            .flat_map(|(watch, _)| watch.suspects(0.0, self.now));
        harm::find(&self.cases(&suspects.collect()), &self.api.cluster.state())
    }

    /// Returns the revision of each notice, and whether it is blamed.
    pub(super) fn reported(&self) -> Vec<(Revision, bool)> {
        let reported = self.all_harms().into_iter().filter(Harm::is_reported);
        reported
            .map(|harm| (harm.revision, harm.is_blamed))
            .collect()
    }

    /// Returns the current harm that has a revision.
    pub(super) fn harms(&self) -> Vec<Harm> {
        let mut harms = self.all_harms();
        harms.retain(|harm| harm.is_blamed && !harm.is_over && !harm.is_dismissed);
        harms
    }

    pub(super) fn blamed(&self) -> Vec<Revision> {
        BTreeSet::from_iter(self.harms().iter().map(|harm| harm.revision))
            .into_iter()
            .collect()
    }
}
