//! Passes counts between nodes by hand, so that messages can be delayed.

use raftgate_base::limits::Rate;

use super::*;

const KEY: u64 = 7;
const BURST: u64 = 1000;
const LEARNER: NodeId = 3;

fn rate() -> Rate {
    Rate::new(BURST, Duration::from_secs(86_400), BURST)
}

/// The voters 1 and 2, and a learner.
struct Nodes([CountSharing; 3]);

impl Nodes {
    fn get(&self, id: NodeId) -> &CountSharing {
        &self.0[id as usize - 1]
    }

    fn attach_to(&self, voter: NodeId) {
        self.get(LEARNER)
            .connect(&[(voter, Relation::Voter)].into());
        let links = [(3 - voter, Relation::Equal), (LEARNER, Relation::Learner)];
        self.get(voter).connect(&links.into());
    }

    fn request(&self, id: NodeId, count: u64) {
        for _ in 0..count {
            assert!(self.get(id).limits.take(KEY, rate(), Instant::now()).passes);
        }
    }

    /// Returns the messages that node `id` sends in `seconds` from now.
    fn outbox(&self, id: NodeId, seconds: u64) -> Vec<(NodeId, pb::ShareCountsRequest)> {
        let node = self.get(id);
        node.messages(
            &node.limits.collect(false),
            Instant::now() + Duration::from_secs(seconds),
        )
    }

    fn deliver(&self, from: NodeId, messages: Vec<(NodeId, pb::ShareCountsRequest)>) {
        for (to, message) in messages {
            let process = self.get(to).take(from, &message).process;
            let mut links = self.get(from).links();
            links
                .get_mut(&to)
                .unwrap()
                .note_response(Some(process), Instant::now());
        }
    }

    fn exchange(&self, ids: &[NodeId], seconds: u64) {
        for &id in ids.iter().cycle().take(12) {
            self.deliver(id, self.outbox(id, seconds));
        }
    }

    fn used(&self) -> [u64; 3] {
        let later = Instant::now() + Duration::from_secs(10);
        [1, 2, 3].map(|id| BURST - self.get(id).limits.peek(KEY, rate(), later).left)
    }
}

#[test]
fn a_count_is_added_once_even_if_its_learner_switches_voters_while_it_is_in_flight() {
    let nodes = Nodes([(); 3].map(|()| CountSharing::new(Arc::default())));
    nodes.get(2).connect(&[(1, Relation::Equal)].into());
    nodes.attach_to(1);
    nodes.exchange(&[1, 2, 3], 5);
    nodes.request(LEARNER, 10);
    nodes.request(2, 1);
    nodes.exchange(&[1, 2, 3], 1);
    assert_eq!(nodes.used(), [11; 3]);

    nodes.request(LEARNER, 100);
    nodes.exchange(&[3], 1);
    let delayed = nodes.outbox(1, 1);
    nodes.attach_to(2);
    nodes.exchange(&[2, 3], 1);
    assert_eq!(nodes.used(), [111, 11, 111]);
    nodes.deliver(1, delayed);
    nodes.request(LEARNER, 5);
    nodes.exchange(&[3, 2, 1], 5);
    assert_eq!(nodes.used(), [116; 3]);
}

#[test]
fn sides_without_a_majority_of_voters_get_at_most_half_of_a_limit() {
    let heard = |(heard, all)| Heard { all, heard };
    for (members, voters, expected) in [
        ((2, 100), (2, 3), (100, 100)),
        ((98, 100), (1, 3), (98, 196)),
        ((1, 100), (0, 3), (1, 196)),
        ((1, 3), (1, 3), (1, 3)),
        ((2, 4), (2, 4), (2, 4)),
    ] {
        assert_eq!(share(heard(members), heard(voters)), heard(expected));
    }
}
