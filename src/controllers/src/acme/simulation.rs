//! Runs the planner against two simulated CAs for a simulated week, with random resources, outages,
//! limits, leader changes and wrong clocks. The state, the table and the records of results are the real ones.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use raftgate_identity::secrets::{Keyring, SecretLocation};
use raftgate_model::Stored as _;
use raftgate_model::acme::{DnsCheck, DnsFault, HOUR, Issued, Order, Pause, Progress};
use raftgate_model::spec::canonical;
use raftgate_model::{
    Command, CommandBody, Kind, Name, Operation, ResourceKey, State, StatusChanges, Timestamp,
    Transaction,
};
use raftgate_table::Snapshot;
use raftgate_table::acme::secret_location;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::{Value, json};

use super::failure::{Effect, Failure, Limit};
use super::plan::{Arrivals, Pass};
use super::work::{Changes, Obtained, Task, Work};

const SEEDS_VARIABLE: &str = "RAFTGATE_ACME_SEEDS";
const MINUTE: u64 = 60_000;
const START: Timestamp = Timestamp(500_000 * HOUR);
const LIFETIME: u64 = 72 * HOUR;
const ORDERS_PER_HOUR: usize = 20;
/// The time within which a new host must have a certificate.
const GRACE: u64 = 8 * HOUR;

#[derive(Default)]
struct Ca {
    /// The times and hosts of all orders.
    orders: Vec<(Timestamp, Vec<String>)>,
    /// The time after which the orders for some hosts are renewals.
    first_issued: BTreeMap<Vec<String>, Timestamp>,
    down_until: Timestamp,
    /// The end of a limit on the account, and whether a response has announced it.
    limit: (Timestamp, bool),
    /// The time at which each finalized order can be downloaded, by ID.
    ready_at: BTreeMap<String, Timestamp>,
}

struct World {
    rng: Rng,
    now: Timestamp,
    state: State,
    table: Snapshot,
    keyring: Arc<Keyring>,
    arrivals: Arrivals,
    cas: BTreeMap<String, Ca>,
    /// The hosts whose orders succeed, each with the time from which it must be served.
    hosts: BTreeMap<String, Timestamp>,
    /// The times and hosts of all checks of DNS records.
    checks: Vec<(Timestamp, String)>,
}

/// Returns a chain and its key.
fn certificate(hosts: &[String], start: Timestamp, end: Timestamp) -> (String, String) {
    let time = |at: Timestamp| date_time_ymd(1970, 1, 1) + Duration::from_millis(at.0);
    let key = KeyPair::generate().unwrap();
    let mut parameters = CertificateParams::new(hosts).unwrap();
    (parameters.not_before, parameters.not_after) = (time(start), time(end));
    (
        parameters.self_signed(&key).unwrap().pem(),
        key.serialize_pem(),
    )
}

impl World {
    fn new(seed: u64) -> World {
        let keyring = Arc::new(Keyring::of_bytes(&[1]));
        let mut world = World {
            rng: Rng::with_seed(seed),
            now: START,
            state: State::default(),
            table: Snapshot::with_keyring(Arc::clone(&keyring)),
            keyring,
            arrivals: Arrivals::default(),
            cas: ["first", "second"]
                .map(|it| (it.to_owned(), Ca::default()))
                .into(),
            hosts: BTreeMap::new(),
            checks: Vec::new(),
        };
        for name in ["first", "second"] {
            let mut spec = json!({
                "server": format!("https://{name}.example/"),
                "agreeToTerms": true,
                "maxOrdersPerHour": ORDERS_PER_HOUR,
                "dns": {"webhook": {"url": "https://dns.example"}},
            });
            if name == "first" {
                (spec["routes"], spec["fallback"]) = (json!({}), json!("second"));
                if seed % 2 == 1 {
                    spec["routes"]["pointsTo"] = json!(["edge.example"]);
                }
            }
            world.set(Kind::AcmeIssuer, name, Some(spec));
        }
        world
    }

    fn apply(&mut self, body: CommandBody) {
        let old = self.state.clone();
        self.state.apply(&Command {
            proposed_at: self.now,
            actor: "test".to_owned(),
            body,
        });
        self.table = self.table.updated(&old, &self.state);
    }

    fn write(&mut self, documents: Changes) {
        let term = Some(1);
        if !documents.is_empty() {
            self.apply(CommandBody::ChangeStatus(StatusChanges { term, documents }));
        }
    }

    fn set(&mut self, kind: Kind, name: &str, spec: Option<Value>) {
        let key = ResourceKey::new(kind, Name::new(name).unwrap());
        let operation = match spec.map(|it| canonical(&it).unwrap()) {
            Some(spec) => Operation::Put {
                key: key.clone(),
                spec,
            },
            None => Operation::Delete { key: key.clone() },
        };
        self.apply(CommandBody::Transaction(Transaction {
            operations: vec![operation],
            ..Transaction::default()
        }));
        assert_eq!(self.table.reason_not_compiled(&key), None);
    }

    fn within(&mut self, span: u64) -> Timestamp {
        self.now.plus_millis(self.rng.u64(..span))
    }

    /// Changes a resource, a CA or the leader. The CAs refuse all hosts with `bad` in their order.
    fn disturb(&mut self) {
        let zone = format!("z{}.example", self.rng.u8(..3));
        let host = format!("h{}.{zone}", self.rng.u8(..3));
        let wildcard = format!("*.{zone}");
        let ca = ["first", "second"][self.rng.usize(..2)];
        match self.rng.u8(..13) {
            0..4 => {
                self.set(Kind::Route, &host, Some(json!({"hostnames": [host]})));
                self.hosts
                    .entry(host)
                    .or_insert(self.now.plus_millis(GRACE));
            }
            4 => {
                let hosts = (0..self.rng.u8(1..16)).map(|it| format!("bad{it}.{zone}.test"));
                self.set(
                    Kind::Route,
                    &format!("bad-{zone}"),
                    Some(json!({"hostnames": Vec::from_iter(hosts)})),
                );
            }
            5 => {
                let hosts = [wildcard, format!("bad.{zone}.example")];
                let spec = json!({"acme": {"issuer": "first", "hosts": hosts}});
                self.set(Kind::Certificate, &format!("failing-{zone}"), Some(spec));
            }
            6 => {
                let spec = self
                    .rng
                    .bool()
                    .then(|| json!({"acme": {"issuer": "first", "hosts": [wildcard]}}));
                self.replace(&zone, &zone, spec);
            }
            7 => {
                let end = Timestamp(self.within(2 * LIFETIME).0 - LIFETIME);
                let (chain, key) = certificate(&[wildcard], Timestamp(end.0 - 2 * LIFETIME), end);
                let name = Name::new(&format!("upload-{zone}")).unwrap();
                let location = SecretLocation {
                    kind: Kind::Certificate,
                    name: &name,
                    field: "privateKey",
                };
                let key = self.keyring.seal(location, &key, None).unwrap().document();
                self.replace(
                    name.as_str(),
                    &zone,
                    Some(json!({"certificate": chain, "privateKey": key})),
                );
            }
            8 => {
                let until = self.within(HOUR);
                let ca = self.cas.get_mut(ca).unwrap();
                ca.down_until = ca.down_until.max(until);
            }
            9 if self.cas[ca].limit.0 < self.now => {
                self.cas.get_mut(ca).unwrap().limit = (self.within(HOUR), false);
            }
            10 => self.fail_in_the_future(),
            _ => self.arrivals = Arrivals::default(),
        }
    }

    /// Runs one pass on a leader whose clock is a year ahead, and whose attempts all fail.
    fn fail_in_the_future(&mut self) {
        let now = self.now.plus_millis(365 * 24 * HOUR);
        let plan =
            Pass::new(&self.table, self.state.status(), &[], now).plan(&mut Arrivals::default());
        self.write(plan.changes);
        for mut work in plan.work {
            let failure = Failure {
                limit: Some(Limit::Ca),
                retry_after: now.plus_millis(MINUTE),
                ..Failure::interrupted("too many orders")
            };
            let changes = work.fail(failure, self.state.status(), now);
            self.write(changes);
        }
        // That leader has removed the pauses as ended, so a CA must announce its limit again.
        self.cas.values_mut().for_each(|ca| ca.limit.1 = false);
    }

    /// Replaces a `Certificate`. Hosts that lose their only certificate this way count as new.
    fn replace(&mut self, name: &str, zone: &str, spec: Option<Value>) {
        let key = ResourceKey::new(Kind::Certificate, Name::new(name).unwrap());
        if self.state.get(&key).is_some() {
            let below = self
                .hosts
                .iter_mut()
                .filter(|(host, _)| host.ends_with(zone));
            below.for_each(|(_, from)| *from = self.now.plus_millis(GRACE));
        }
        self.set(Kind::Certificate, name, spec);
    }

    /// Acts as a job and its CA. Returns `None` if the leader dies before it records the result.
    fn attempt(&mut self, work: &mut Work) -> Option<Result<Obtained, Failure>> {
        let (now, delay) = (self.now, self.rng.u64(..20 * MINUTE));
        let pauses = Pause::all(self.state.status());
        let pauses = Vec::from_iter(pauses.map(|(_, it)| it).filter(|it| it.is_active(now)));
        let ca = self.cas.get_mut(work.issuer.name.as_str()).unwrap();
        if work.task.is_order() && work.pause(&pauses).is_some() {
            return Some(Err(Failure::interrupted("").with(Effect::Wait(now))));
        }
        if ca.down_until > now {
            return Some(Err(Failure::interrupted("down")));
        }
        if work.task.is_order() {
            work.has_reservation = false;
            ca.orders.push((now, work.hosts.clone()));
            let recent = ca
                .orders
                .iter()
                .rev()
                .take_while(|(at, _)| at.plus_millis(HOUR) > now);
            let is_first = |(at, hosts): &&(Timestamp, Vec<String>)| {
                ca.first_issued.get(hosts).is_none_or(|first| first > at)
            };
            let counted = recent.clone().filter(is_first).count();
            assert!(counted <= ORDERS_PER_HOUR, "too many orders");
            if ca.limit.0 > now {
                assert!(
                    !std::mem::replace(&mut ca.limit.1, true),
                    "an order during a limit"
                );
                return Some(Err(Failure {
                    limit: Some(Limit::Ca),
                    retry_after: ca.limit.0,
                    ..Failure::interrupted("too many orders")
                }));
            }
            let is_bad = work.hosts.iter().any(|host| host.starts_with("bad"));
            if is_bad {
                // One order may have been refused by a limit instead.
                let failed = recent.filter(|(_, hosts)| *hosts == work.hosts);
                assert!(failed.count() <= 6, "too many failed validations");
                return Some(Err(Failure::refused("the validation failed")));
            }
            if self.rng.u8(..10) == 0 {
                return None;
            }
            ca.ready_at.insert(work.id.clone(), now.plus_millis(delay));
            let order = Order {
                url: String::new(),
                private_key: Vec::new(),
                challenges: Vec::new(),
                progress: Progress {
                    finalized_at: Some(now),
                    ..Progress::default()
                },
            };
            self.write(vec![order.put(&work.id)]);
            return Some(Err(
                Failure::interrupted("").with(Effect::Wait(now.plus_millis(MINUTE)))
            ));
        }
        if ca.ready_at[&work.id] > now {
            return Some(Err(Failure::interrupted("the download failed")));
        }
        ca.ready_at.remove(&work.id);
        ca.first_issued.entry(work.hosts.clone()).or_insert(now);
        let (starts_at, expires_at) = (now.plus_millis(delay), now.plus_millis(LIFETIME));
        let (chain, key) = certificate(&work.hosts, starts_at, expires_at);
        let location = Issued::key(&work.id);
        let issued = Issued {
            server: work.issuer.spec.server.clone(),
            hosts: work.hosts.clone(),
            chain,
            private_key: vec![
                self.keyring
                    .seal(secret_location(&location), &key, None)
                    .unwrap(),
            ],
            issued_at: now,
        };
        Some(Ok(Obtained {
            issued,
            starts_at,
            expires_at,
        }))
    }

    /// Acts as the check of a host, which fails if the host starts with `bad` and has not been repaired.
    fn check(&mut self, work: &Work) {
        let host = &work.hosts[0];
        self.checks.push((self.now, host.clone()));
        let fault =
            (host.starts_with("bad") && !self.hosts.contains_key(host)).then(DnsFault::default);
        let earlier = work
            .check
            .as_ref()
            .filter(|check| check.fault.is_some() && fault.is_some());
        let since = earlier.map_or(self.now, |check| check.since);
        self.write(vec![
            DnsCheck {
                since,
                issuer_revision: work.issuer.revision.0,
                fault,
                probe: None,
            }
            .put(&work.id),
        ]);
    }

    /// Runs one pass and its jobs, and returns the time of the next one.
    fn pass(&mut self) -> Timestamp {
        let pass = Pass::new(&self.table, self.state.status(), &[], self.now);
        let plan = pass.plan(&mut self.arrivals);
        let wake_at = if plan.work.is_empty() {
            plan.wake_at
        } else {
            self.now
        };
        self.write(plan.changes);
        for mut work in plan.work {
            if work.task == Task::CheckWindow {
                work.schedule.check_at = None;
                self.write(vec![work.schedule.put(&work.id)]);
                continue;
            }
            if work.task == Task::CheckDns {
                self.check(&work);
                continue;
            }
            let changes = match self.attempt(&mut work) {
                Some(Ok(obtained)) => work.succeed(&obtained, self.state.status(), &self.keyring),
                Some(Err(failure)) => work.fail(failure, self.state.status(), self.now),
                None => {
                    self.arrivals = Arrivals::default();
                    break;
                }
            };
            self.write(changes);
        }
        wake_at
    }

    fn run(&mut self) {
        let mut disturb_at = self.now;
        // The first CA may fail for longer than a certificate's last third.
        let mut collapse_at = self.rng.bool().then(|| self.now.plus_millis(90 * HOUR));
        while self.now < START.plus_millis(7 * 24 * HOUR) {
            if collapse_at.take_if(|at| *at <= self.now).is_some() {
                self.cas.get_mut("first").unwrap().down_until = Timestamp(u64::MAX);
                // The fallback only replaces certificates, so no host may be new from now on.
                self.hosts.retain(|_, from| *from <= self.now);
                disturb_at = Timestamp(u64::MAX);
            }
            if disturb_at <= self.now {
                self.disturb();
                disturb_at = self.within(3 * HOUR);
            }
            let wake_at = self.pass();
            for (host, _) in self.hosts.iter().filter(|(_, from)| **from <= self.now) {
                let served = self.table.certificate_covering_at(host, self.now);
                let hours = (self.now.0 - START.0) / HOUR;
                let is_valid = served.is_some_and(|it| it.is_valid_at(self.now.seconds()));
                assert!(
                    is_valid,
                    "{host} has no valid certificate after {hours} hours"
                );
            }
            self.now = wake_at.clamp(
                self.now.plus_millis(2 * MINUTE),
                self.now.plus_millis(20 * MINUTE),
            );
        }
    }
}

#[test]
fn working_hosts_stay_valid_within_the_limits_of_the_ca() {
    let mut hosts = 0;
    for seed in raftgate_testing::seeds(SEEDS_VARIABLE, 4) {
        let mut world = World::new(seed);
        let result = std::panic::catch_unwind(AssertUnwindSafe(|| world.run()));
        let seeds = format!("{SEEDS_VARIABLE}={seed}..{}", seed + 1);
        assert!(
            result.is_ok(),
            "replay: {seeds} cargo test -p raftgate-controllers acme"
        );
        hosts += world.hosts.len();
    }
    assert!(hosts > 0, "no host was checked");
}

#[test]
fn a_wrong_host_is_checked_at_the_stated_times_and_never_ordered() {
    let mut world = World::new(1);
    world.set(
        Kind::Route,
        "r",
        Some(json!({"hostnames": ["bad.example"]})),
    );
    let mut stated = START;
    while world.now < START.plus_millis(48 * HOUR) {
        assert_eq!(world.now, stated);
        world.pass();
        assert_eq!(world.checks.last().unwrap().0, world.now);
        stated = world
            .table
            .attempts(&world.table.wanted_certificates(), None, world.now)[0]
            .as_ref()
            .unwrap()
            .at;
        world.now = world.pass();
    }
    assert_eq!(world.checks.len(), 180 + 23 * 12 + 24);
    assert!(world.cas["first"].orders.is_empty());

    world.hosts.insert("bad.example".to_owned(), world.now);
    world.pass();
    // A host that has waited since its check is checked again.
    world.now = world.now.plus_millis(HOUR);
    let before = world.checks.len();
    world.pass();
    assert_eq!(
        (world.checks.len(), world.cas["first"].orders.len()),
        (before + 1, 0)
    );
    world.pass();
    assert_eq!(world.cas["first"].orders.len(), 1);
    assert_eq!(DnsCheck::all(world.state.status()).count(), 0);
}

#[test]
fn a_node_answers_a_probe_while_its_check_is_stored() {
    let mut world = World::new(1);
    let probe = raftgate_model::acme::Challenge {
        kind: raftgate_model::spec::ChallengeKind::Http,
        host: "b.example".to_owned(),
        token: "token".to_owned(),
        key_authorization: "proof".to_owned(),
    };
    let check = DnsCheck {
        since: START,
        issuer_revision: 1,
        fault: Some(DnsFault::default()),
        probe: Some(probe),
    };
    for (change, expected) in [
        (check.put("id"), Some("proof")),
        (DnsCheck::remove("id"), None),
    ] {
        world.write(vec![change]);
        let table = &world.table;
        assert_eq!(
            table.http_challenge("/.well-known/acme-challenge/token"),
            expected
        );
        assert_eq!(table.awaits_http_challenge("B.example"), expected.is_some());
        assert!(!table.awaits_http_challenge("a.example"));
    }
}

#[test]
fn renewals_that_are_due_together_exceed_the_limit_on_orders() {
    let mut world = World::new(0);
    let hosts = Vec::from_iter((0..60).map(|index| format!("h{index}.example")));
    for host in &hosts {
        world.set(Kind::Route, host, Some(json!({"hostnames": [host]})));
    }
    let mut orders_within = |start: u64, hours: u64| {
        world.now = START.plus_millis(start * HOUR);
        let before = world.cas["first"].orders.len();
        while world.now < START.plus_millis((start + hours) * HOUR) {
            world.pass();
            world.now = world.now.plus_millis(MINUTE);
        }
        world.cas["first"].orders.len() - before
    };
    assert!(orders_within(0, 1) <= ORDERS_PER_HOUR);
    orders_within(1, 8);
    assert!(orders_within(60, 1) >= hosts.len());
}
