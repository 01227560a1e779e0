//! Simulates weeks of three nodes with idle periods, elections and wrong clocks.

use std::time::Duration;

use super::*;
use crate::clock::{Stopwatch, agreed_time};
use crate::login::Logout;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const DAY: u64 = 1_440 * MINUTE;
const YEAR: i64 = 365 * DAY as i64;

#[derive(Debug, Clone)]
enum Event {
    Pass(u64),
    /// All machines stand still, and their monotonic clocks with them.
    Suspend(u64),
    Elect(usize),
    Restart(usize),
    /// One node's clocks are wrong from now on, and the other nodes' are right.
    Skew(usize, i64),
    Write(usize),
    Stage(usize),
    Logout(usize),
}

#[derive(Default)]
struct Node {
    stopwatch: Stopwatch,
    uptime: u64,
    error: i64,
}

#[derive(Default)]
struct World {
    state: State,
    nodes: [Node; 3],
    leader: usize,
    now: u64,
    /// The time for which the nodes have been running.
    awake: u64,
    /// Each write with its outcome, `now` and `awake`.
    writes: Vec<(Command, Outcome, u64, u64)>,
    /// Each upload's only chunk with `now` and `awake`.
    uploads: Vec<(Chunk, u64, u64)>,
    /// Each user who was logged out, with the status version of the ended session.
    logouts: Vec<(String, u64)>,
}

impl World {
    fn new() -> World {
        let mut world = World::default();
        world.apply(0, CommandBody::RaiseFeatureLevel(CLOCK_LEVEL));
        world
    }

    fn wall(&self, node: usize) -> Timestamp {
        Timestamp((START + self.now).saturating_add_signed(self.nodes[node].error))
    }

    fn apply(&mut self, node: usize, body: CommandBody) -> (Command, Outcome) {
        let command = Command {
            proposed_at: self.wall(node),
            actor: "test".into(),
            body,
        };
        let outcome = self.state.apply(&command);
        (command, outcome)
    }

    fn pass(&mut self, time: u64) {
        let end = self.now + time;
        while self.now < end {
            let step = match self.state.running_clock() {
                Some(_) => 2 * SECOND,
                None => end - self.now,
            };
            self.now += step;
            self.awake += step;
            let agreed = agreed_time((0..3).map(|node| self.wall(node)).collect(), 3);
            for index in 0..3 {
                let node = &mut self.nodes[index];
                node.uptime += step;
                let uptime = Duration::from_millis(node.uptime);
                let tick = node.stopwatch.poll(&self.state, uptime, agreed);
                if let Some(tick) = tick.filter(|_| index == self.leader) {
                    // A proposal may be repeated.
                    self.apply(index, CommandBody::ChangeStatus(tick.changes()));
                    self.apply(index, CommandBody::ChangeStatus(tick.changes()));
                    self.nodes[index]
                        .stopwatch
                        .poll(&self.state, uptime, agreed);
                }
            }
        }
    }

    fn write(&mut self, node: usize) {
        let number = self.writes.len();
        let body = CommandBody::Transaction(Transaction {
            operations: vec![put("shop", &number.to_string())],
            idempotency: Some(IdempotencyKey {
                scoped_key: number.to_string(),
                request_sha256: [0; 32],
            }),
            ..Transaction::default()
        });
        let (command, outcome) = self.apply(node, body);
        self.writes.push((command, outcome, self.now, self.awake));
    }

    fn run(&mut self, event: Event) {
        match event {
            Event::Pass(time) => self.pass(time),
            Event::Suspend(time) => self.now += time,
            Event::Elect(node) => self.leader = node,
            Event::Restart(node) => self.nodes[node].stopwatch = Stopwatch::default(),
            Event::Skew(node, error) => {
                self.nodes.iter_mut().for_each(|node| node.error = 0);
                self.nodes[node].error = error;
            }
            Event::Write(node) => self.write(node),
            Event::Stage(node) => {
                let chunk = Chunk {
                    upload: UploadId([self.uploads.len() as u8; 16]),
                    sequence: 0,
                    operations: vec![put("large", "{}")],
                };
                if let (_, Outcome::Applied { .. }) =
                    self.apply(node, CommandBody::Stage(chunk.clone()))
                {
                    self.uploads.push((chunk, self.now, self.awake));
                }
            }
            Event::Logout(node) => {
                let user = format!("user{}", self.logouts.len());
                let status = self.state.status();
                let documents = Logout::changes(status, &policy(), Some(&user), self.wall(node));
                self.logouts.push((user, status.version()));
                let term = None;
                self.apply(
                    node,
                    CommandBody::ChangeStatus(StatusChanges { term, documents }),
                );
            }
        }
    }

    /// Checks that an entry is kept for ten minutes, and not much longer.
    fn check_entry(&self, is_kept: bool, written: u64, awake: u64) {
        assert!(
            is_kept || self.now - written >= 10 * MINUTE,
            "expired early"
        );
        assert!(!is_kept || self.awake - awake < 12 * MINUTE, "expired late");
    }

    fn check(&self) {
        for (command, outcome, written, awake) in &self.writes {
            self.check_entry(self.state.preview(command).0 == *outcome, *written, *awake);
        }
        for (chunk, written, awake) in &self.uploads {
            let body = CommandBody::Activate(Activation {
                upload: chunk.upload,
                chunk_count: 1,
                preconditions: Vec::new(),
                idempotency: None,
            });
            let (outcome, _) = self.state.preview(&Command {
                body,
                ..change(0, Vec::new())
            });
            self.check_entry(matches!(outcome, Outcome::Applied { .. }), *written, *awake);
        }
        let status = self.state.status();
        let has_ended =
            |user: &str, version| Logout::has_ended(status, &policy(), [user].into_iter(), version);
        for (user, version) in &self.logouts {
            assert!(has_ended(user, *version), "{user} is logged in again");
            assert!(!has_ended(user, status.version()), "{user} cannot log in");
        }
    }
}

fn policy() -> Name {
    Name::new("login").unwrap()
}

fn event() -> impl Strategy<Value = Event> {
    let node = || 0..3_usize;
    let error = prop::sample::select(vec![0, 3_600_000, 40 * DAY as i64, YEAR, -YEAR]);
    prop_oneof![
        4 => (0..5 * MINUTE).prop_map(Event::Pass),
        2 => (0..14 * DAY).prop_map(Event::Pass),
        1 => (0..DAY).prop_map(Event::Suspend),
        1 => node().prop_map(Event::Elect),
        1 => node().prop_map(Event::Restart),
        2 => (node(), error).prop_map(|(node, error)| Event::Skew(node, error)),
        4 => node().prop_map(Event::Write),
        2 => node().prop_map(Event::Stage),
        2 => node().prop_map(Event::Logout),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn entries_expire_on_time_and_logouts_last(events in prop::collection::vec(event(), 60)) {
        let mut world = World::new();
        for event in events {
            world.run(event);
            world.check();
        }
    }
}

#[test]
fn only_a_majority_shortens_the_wait_after_a_long_pause() {
    let remembers_after = |pause: fn(&mut World)| {
        let mut world = World::new();
        world.write(0);
        world.pass(30 * SECOND);
        pause(&mut world);
        world.pass(4 * SECOND);
        let (command, outcome, ..) = &world.writes[0];
        world.state.preview(command).0 == *outcome
    };
    assert!(!remembers_after(|world| world.now += DAY));
    assert!(remembers_after(|world| {
        world.nodes[0].uptime += DAY;
        world.nodes[0].error = DAY as i64;
    }));
}

#[test]
fn frequent_elections_do_not_stop_the_clock() {
    let mut world = World::new();
    world.write(0);
    for round in 0..200 {
        world.leader = round % 3;
        world.pass(4 * SECOND);
    }
    assert_eq!(world.state.running_clock(), None);
}

#[test]
fn outdated_logouts_become_one() {
    let mut world = World::new();
    (0..5).for_each(|_| world.run(Event::Logout(0)));
    world.pass(32 * DAY);
    world.run(Event::Logout(0));
    world.check();
    assert_eq!(world.state.status().under("transient/logout/").count(), 2);
}

#[test]
fn a_time_needs_a_majority_of_the_voters() {
    for (readings, voters, agreed) in [
        (&[50_000][..], 1, None),
        (&[50_000, 51_000], 2, Some(51_000)),
        (&[50_000, 90_000], 3, None),
        (&[90_000, 50_000, 50_100], 3, Some(50_100)),
        (&[10_000, 50_000, 90_000], 3, None),
        (&[50_000, 50_000, 90_000], 5, None),
    ] {
        let times = readings.iter().copied().map(Timestamp).collect();
        assert_eq!(
            agreed_time(times, voters),
            agreed.map(Timestamp),
            "{readings:?}"
        );
    }
}
