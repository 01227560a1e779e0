//! Generates valid resources from the declarations of their fields, and from `examples.yaml`.

use std::net::SocketAddr;
use std::sync::LazyLock;

use fastrand::Rng;
use itertools::Itertools as _;
use raftgate_model::managed::validated;
use raftgate_model::schema::Type;
use raftgate_model::{Digest, Kind};
use serde_json::{Value, json};

use crate::tests::gateway::service;
use crate::tests::node::yaml;

static EXAMPLES: LazyLock<Value> = LazyLock::new(|| yaml(include_str!("examples.yaml")));

/// The resources of a configuration, in the order of their age.
pub(super) const RESOURCES: [(Kind, &str); 14] = [
    (Kind::Consumer, "ada"),
    (Kind::Consumer, "bob"),
    (Kind::Service, "s0"),
    (Kind::Service, "s1"),
    (Kind::Service, "files"),
    (Kind::Policy, "p0"),
    (Kind::Policy, "p1"),
    (Kind::Policy, "p2"),
    (Kind::Route, "r0"),
    (Kind::Route, "r1"),
    (Kind::Route, "r2"),
    (Kind::Route, "r3"),
    (Kind::Route, "site"),
    (Kind::GrpcRoute, "calls"),
];

/// Returns the declared fields or choices at a path such as `Policy.cache`.
fn declared(path: &str) -> Vec<&'static str> {
    let mut names = path.split('.');
    let spec = names.next().unwrap().parse::<Kind>().unwrap().info().spec();
    match names.fold(spec, |ty, name| &ty.field(name).unwrap().ty) {
        Type::Choice(choices) => choices.names().collect(),
        object => object.fields().map(|field| field.name).collect(),
    }
}

fn plain_rule(match_type: &str, path: &str) -> Value {
    json!({"matches": [{"path": {"type": match_type, "value": path}}], "backendRefs": [{"name": "s0"}]})
}

/// Adds the later conditions to a match. They have their own random numbers, so that a recorded seed keeps its
/// other draws.
fn add_conditions(found: &mut Value, mut random: Rng) {
    match random.u8(..10) {
        0 => found["addresses"] = json!([random.choice(["10.0.0.0/8", "192.0.2.0/24"])]),
        1 => found["body"] = json!([{"field": "a", "value": random.choice(["1", "2"])}]),
        2 if found["method"].is_null() => found["methods"] = json!(["GET", "POST"]),
        _ => {}
    }
}

pub(super) struct Generator {
    pub(super) random: Rng,
    pub(super) has_later_conditions: bool,
    pub(super) backends: [SocketAddr; 2],
    /// The first backend behind a server for HTTP/2.
    pub(super) http2_backend: SocketAddr,
}

impl Generator {
    /// Panics unless each declared field has examples or an excuse.
    pub(super) fn check_examples() {
        for (path, fields) in EXAMPLES.as_object().unwrap() {
            let listed = fields.as_object().unwrap().keys().sorted().collect_vec();
            assert_eq!(
                listed,
                declared(path).into_iter().sorted().collect_vec(),
                "generate or excuse each field of {path} in examples.yaml"
            );
        }
    }

    fn chance(&mut self, percent: u8) -> bool {
        self.random.u8(..100) < percent
    }

    fn example(&mut self, path: &str, name: &str) -> Option<Value> {
        self.random
            .choice(EXAMPLES[path][name].as_array()?)
            .cloned()
    }

    /// Returns an object that has each field with this chance, or with the chance in `likely`.
    fn object(&mut self, path: &str, percent: u8, likely: &[(&str, u8)]) -> Value {
        let mut object = json!({});
        // A field that is `skipped` uses no random number, so that recorded seeds keep their meaning.
        let is_drawn = |name: &&str| {
            !EXAMPLES[path][name]
                .as_str()
                .is_some_and(|text| text.starts_with("skipped"))
        };
        for name in declared(path).into_iter().filter(is_drawn) {
            let own = likely.iter().find(|(field, _)| *field == name);
            if self.chance(own.map_or(percent, |own| own.1))
                && let Some(value) = self.field(path, name)
            {
                object[name] = value;
            }
        }
        object
    }

    fn field(&mut self, parent: &str, name: &str) -> Option<Value> {
        if EXAMPLES[parent][name] != "generated" {
            return self.example(parent, name);
        }
        let path = &format!("{parent}.{name}");
        Some(match name {
            "rules" => json!([self.object(
                path,
                8,
                &[("matches", 100), ("filters", 60), ("backendRefs", 85)]
            )]),
            "matches" => {
                let mut found = self.object(path, 12, &[("path", 100)]);
                if self.has_later_conditions {
                    add_conditions(&mut found, Rng::with_seed(!self.random.get_seed()));
                }
                json!([found])
            }
            "filters" => (0..self.random.u8(1..3))
                .map(|_| self.tagged(path))
                .collect(),
            "path" => self.tagged(path),
            _ => self.object(path, 20, &[("apiKey", 90), ("key", 50), ("paths", 70)]),
        })
    }

    fn tagged(&mut self, path: &str) -> Value {
        let path = format!("{path}.type");
        let mut names = declared(&path)
            .into_iter()
            .flat_map(|name| vec![name; EXAMPLES[&path][name].as_array().unwrap().len()])
            .collect_vec();
        let name = names.swap_remove(self.random.usize(..names.len()));
        let mut value = self.example(&path, name).unwrap();
        value["type"] = name.into();
        value
    }

    fn attempt(&mut self, kind: Kind, name: &str) -> Value {
        let mut spec = match (kind, name) {
            (Kind::Consumer, _) => {
                let hash = Digest(<sha2::Sha256 as sha2::Digest>::digest(name).into()).to_string();
                json!({"enabled": self.chance(80), "groups": ["staff"],
                    "apiKeys": [{"name": "k", "key": {"secretDigest": name, "hash": hash}}]})
            }
            (_, "files") => json!({"files": self.object("Service.files", 50, &[("root", 100)])}),
            (Kind::Service, _) if self.chance(15) => service(&[]),
            (_, "s0") if self.chance(25) => {
                json!({"protocol": "h2c", "grpcWeb": true, "endpoints": [self.http2_backend]})
            }
            (Kind::Service, _) => service(&[self.backends[usize::from(name == "s1")]]),
            (Kind::Policy, _) => self.object(
                "Policy",
                9,
                &[
                    ("authentication", 55),
                    ("appliesTo", 45),
                    ("cache", 45),
                    ("listeners", 25),
                ],
            ),
            // Without these two, rules would rarely overlap on one backend.
            (_, "r0") if self.chance(30) => {
                json!({"policies": ["p0"], "rules": [plain_rule("PathPrefix", "/a")]})
            }
            (_, "r1" | "r2") if self.chance(30) => {
                json!({"rules": [plain_rule("PathTemplate", "/{x}/b")]})
            }
            (_, "site") if self.chance(85) => {
                json!({"rules": [{"backendRefs": self.example("Route.rules", "backendRefs")}]})
            }
            _ => self.object(
                kind.as_str(),
                10,
                &[("rules", 100), ("policies", 45), ("hostnames", 25)],
            ),
        };
        if name == "s0" && self.chance(40) {
            spec["fallback"] = json!({"service": "s1"});
        }
        if matches!(name, "s0" | "s1") && self.chance(20) {
            spec["credentials"] = json!({"headers": {"x-secret": name}});
        }
        if kind == Kind::Service && self.chance(25) {
            spec["policies"] = self.example("Route", "policies").unwrap();
        }
        spec
    }

    /// Returns a valid spec for one of [`RESOURCES`].
    pub(super) fn spec(&mut self, kind: Kind, name: &str) -> Value {
        (0..1000)
            .find_map(|_| validated(kind, self.attempt(kind, name)).ok())
            .unwrap()
    }
}
