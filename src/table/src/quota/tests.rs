//! Simulates nodes that share a quota.

use raftgate_model::spec::parse_policy;
use raftgate_model::usage::Entry;
use raftgate_model::{Command, CommandBody, State, StatusChanges};
use serde_json::json;

use super::*;
use crate::policy::Claims;

struct World {
    state: State,
    table: Snapshot,
    settings: Arc<QuotaSettings>,
    nodes: Vec<Meters>,
    now: Timestamp,
}

impl World {
    fn new(count: usize, limit: u64) -> World {
        let spec = json!({"quota": {"limit": limit, "per": "Day", "by": "claim:sub"}});
        let nodes = Vec::from_iter((0..count).map(|_| Meters::default()));
        nodes.iter().for_each(|node| node.set_cluster(count, false));
        World {
            state: State::default(),
            table: Snapshot::with_keyring(Arc::default()),
            settings: parse_policy(&spec).unwrap().spec.quota.unwrap(),
            nodes,
            now: Timestamp(1),
        }
    }

    fn admitted(&self, node: usize, name: &str, requests: usize) -> usize {
        let callers = [Caller {
            consumer: None,
            credential: "".into(),
            claims: Some(Claims(json!({"sub": name}).into())),
            groups: [].into(),
        }];
        let policy = Name::new("p").unwrap();
        let tickets = (0..requests).flat_map(|_| {
            self.nodes[node].admit(&self.table, &policy, &self.settings, &callers, self.now)
        });
        tickets.fold(0, |count, (ticket, _)| {
            self.nodes[node].charge(ticket, Amount(1, 0));
            count + 1
        })
    }

    fn apply(&mut self, body: CommandBody) {
        let old = self.state.clone();
        self.state.apply(&Command {
            proposed_at: self.now,
            actor: String::new(),
            body,
        });
        self.table = self.table.updated(&old, &self.state);
        self.nodes
            .iter()
            .for_each(|node| node.follow(old.status(), self.state.status()));
    }

    /// Logs the urgent reports, each twice.
    fn tick(&mut self) {
        self.now.0 += 100;
        for node in 0..self.nodes.len() {
            for report in self.nodes[node].take_reports(
                ReportId {
                    sender: node as u64,
                    sequence: self.now.0,
                },
                false,
            ) {
                (0..2).for_each(|_| self.apply(Entry::Report(report.clone()).command()));
            }
            self.nodes[node].sweep(self.state.status());
        }
    }
}

#[test]
fn a_flood_exceeds_the_quota_by_less_than_300_ms_of_traffic() {
    for count in [3, 30] {
        let mut world = World::new(count, 100_000);
        let mut admitted = 0;
        for tick in 0..150 {
            // One node becomes idle with an amount that it has not reported.
            admitted += (usize::from(tick > 5)..count)
                .map(|node| world.admitted(node, "a", 1200 / count))
                .sum::<usize>();
            world.tick();
        }
        assert!((100_000..102_400).contains(&admitted), "{admitted}");
        assert_eq!(
            Totals::read(world.state.status(), "p/a")
                .unwrap()
                .within("", "")
                .0,
            admitted as u64
        );
    }
}

#[test]
fn an_isolated_node_allows_its_share_of_each_period() {
    let mut world = World::new(3, 40);
    assert_eq!(world.admitted(0, "a", 10), 10);
    world.tick();
    world.nodes[1].set_cluster(3, true);
    assert_eq!(world.admitted(1, "a", 99), 10);
    world.now.0 = 86_400_000;
    assert_eq!(world.admitted(1, "a", 99), 14);
}

#[test]
fn only_new_callers_are_refused_if_there_are_too_many() {
    let mut world = World::new(2, 9);
    world.admitted(0, "old", 1);
    world.tick();
    world.apply(CommandBody::ChangeStatus(StatusChanges {
        term: None,
        documents: vec![Callers(CALLERS_MAX).put("other")],
    }));
    assert_eq!(
        ["old", "new"].map(|name| world.admitted(1, name, 1)),
        [1, 0]
    );
}

fn settings_with(fields: serde_json::Value) -> Arc<QuotaSettings> {
    parse_policy(&json!({"quota": fields}))
        .unwrap()
        .spec
        .quota
        .unwrap()
}

#[test]
fn amounts_in_different_units_are_not_added_and_older_ones_still_count() {
    let mut world = World::new(1, 10);
    let label = world.settings.calendar.period(world.now).label;
    let without_unit = Totals([(label.to_string(), Amount(2, 0))].into());
    world.apply(CommandBody::ChangeStatus(StatusChanges {
        term: None,
        documents: vec![without_unit.put("p/a")],
    }));
    let tokens = settings_with(
        json!({"limit": 100, "per": "Day", "by": "claim:sub", "cost": {"tokens": {}}}),
    );
    let requests = std::mem::replace(&mut world.settings, tokens);
    assert_eq!(world.admitted(0, "a", 50), 50);
    world.settings = requests;
    assert_eq!(world.admitted(0, "a", 3), 3);
    world.tick();
    assert_eq!(world.admitted(0, "a", 10), 5);
}

#[test]
fn more_calls_may_be_in_flight_while_the_rest_covers_their_reserves() {
    let [default, explicit] = [
        json!({"cost": {"tokens": {}}}),
        json!({"cost": {"tokens": {}}, "maxInFlight": 3}),
    ]
    .map(settings_with);
    let limits = [(&default, 1_000_000), (&default, 5), (&explicit, 1_000_000)]
        .map(|(settings, rest)| settings.in_flight_max(Some((1_000_000, rest))));
    assert_eq!(limits, [62, 16, 3].map(Some));
}
