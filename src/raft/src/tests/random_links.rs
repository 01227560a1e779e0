//! Draws the properties of each link, and checks that the cluster writes if a majority can talk.

use fastrand::Rng;
use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use itertools::{Itertools as _, iproduct};

use super::network::{Link, link, set_link};
use super::*;

const SEEDS_VARIABLE: &str = "RAFTGATE_LINK_SEEDS";
/// The time within which a small write must succeed, without that of the queued bytes.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// The further time for new connections, measurements and elections, in round trips.
const ROUND_TRIPS_MAX: u32 = 30;
const STEPS: usize = 4;

#[test]
fn a_majority_that_can_exchange_data_writes() {
    run_seeds(24, false);
}

#[test]
fn a_majority_writes_with_round_trips_of_up_to_three_seconds() {
    run_seeds(16, true);
}

fn run_seeds(count: u64, is_distant: bool) {
    let fails = |&seed: &u64| {
        // Each thread has its own network.
        let thread =
            std::thread::Builder::new().name(format!("{SEEDS_VARIABLE}={seed}..{}", seed + 1));
        thread
            .spawn(move || run(seed, is_distant))
            .unwrap()
            .join()
            .is_err()
    };
    let failed = raftgate_testing::seeds(SEEDS_VARIABLE, count)
        .filter(fails)
        .collect_vec();
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(seed: u64, is_distant: bool) {
    fastrand::seed(seed);
    let mut random = Rng::with_seed(seed);
    let size = random.choice([1, 3, 3, 3, 5]).unwrap();
    let mut cluster = Cluster {
        snapshot_log_bytes: 1 << 20,
        ..Cluster::prepare(size)
    }
    .start_all()
    .await;
    let spare = cluster.add_learner(size + 1).await;
    let mut story = draw_links(&mut random, spare, is_distant);
    let for_distance = Duration::from_secs(3) * ROUND_TRIPS_MAX * u32::from(is_distant);
    let rates = iproduct!(1..=spare, 1..=spare).map(|(from, to)| link(from, to).bytes_per_second);
    let slowest = rates.min().unwrap();
    let mut drained_at = Instant::now();
    for step in 0..STEPS {
        sleep(Duration::from_millis(random.u64(..2_000))).await;
        let node = cluster.node(random.u64(1..=spare));
        let deadline = Instant::now() + Duration::from_secs(10);
        if random.u8(..3) == 0 {
            let id = random.u64(1..=spare);
            let changes = [
                MemberChange::Promote(spare),
                MemberChange::Promote(spare),
                MemberChange::Demote(id),
                MemberChange::Remove(id),
                MemberChange::Lead(id),
            ];
            let change = random.choice(changes).unwrap();
            let had_majority = !cluster.majorities(can_exchange_data).is_empty();
            let result = node.change_member(change, deadline).await;
            story += &format!("{change:?} at node {}: {result:?}\n", node.node_id());
            assert!(
                !had_majority || cluster.has_connected_majority(),
                "a change has lost the quorum\n{story}"
            );
        } else {
            let bytes = random.choice([3_000, 50_000, 400_000, 1_500_000]).unwrap();
            story += &format!("{bytes} bytes at node {}\n", node.node_id());
            // The bytes travel to the leader, and from there to the others.
            drained_at =
                drained_at.max(Instant::now()) + 2 * Duration::from_secs(bytes as u64) / slowest;
            let command = put(
                &[("large", spec(&"x".repeat(bytes)))],
                Some(&format!("large {step}")),
            );
            tokio::spawn(async move { node.propose(command, deadline).await });
            sleep(Duration::from_millis(random.u64(..2_000))).await;
        }
        let limit = OUTAGE_MAX + for_distance + 2 * (drained_at - Instant::now());
        let deadline = Instant::now() + limit;
        let writes = Vec::from_iter((1..=spare).map(|id| {
            let node = cluster.node(id);
            let key = format!("{step} at {id}");
            async move {
                node.propose(put(&[("small", spec(&key))], Some(&key)), deadline)
                    .await
            }
            .boxed()
            .shared()
        }));
        for majority in cluster.majorities(can_exchange_data) {
            let result =
                select_ok(majority.iter().map(|&id| writes[id as usize - 1].clone())).await;
            // A change with an unknown outcome may have taken effect in the meantime.
            if let Err(error) = result
                && cluster.majorities(can_exchange_data).contains(&majority)
            {
                let views = (1..=spare).map(|id| cluster.node(id).status()).map(|view| {
                    (
                        view.leader,
                        view.term,
                        view.applied_index,
                        view.last_log_index,
                    )
                });
                panic!(
                    "no write at {majority:?} within {limit:?}: {error}\n{story}leader, term, \
                     applied, last: {:?}",
                    views.collect_vec()
                );
            }
        }
    }
    cluster.stop().await;
}

/// Sets all links, and describes them. Faults gather at some machines, as they do in practice.
fn draw_links(random: &mut Rng, count: u64, is_distant: bool) -> String {
    let delay_max = random.choice([2, 20, 150]).unwrap();
    let delays = if is_distant {
        random.choice([1, 500, 1_500]).unwrap()..=1_500
    } else {
        1..=delay_max
    };
    let rate_min = random
        .choice([64_000, 250_000, 500_000, 10_000_000])
        .unwrap();
    let [stalling, closed] = [(); 2].map(|()| random.u64(1..=count + 2));
    let mut story = String::new();
    for (from, to) in iproduct!(1..=count, 1..=count).filter(|(from, to)| from != to) {
        let stalls = random.u8(..10) < if from == stalling { 9 } else { 1 };
        let link = Link {
            delay: Duration::from_millis(random.u64(delays.clone())),
            bytes_per_second: rate_min * random.choice([1, 1, 2, 10]).unwrap(),
            queue: Duration::from_millis(random.choice([1, 50, 400]).unwrap()),
            stalls_above: random.choice([500, 1_450, 9_000]).filter(|_| stalls),
            is_closed: to == closed,
            ..Link::default()
        };
        set_link(from, to, link);
        story += &format!("{from} to {to}: {link:?}\n");
    }
    story
}

fn can_exchange_data(nodes: &[NodeId]) -> bool {
    iproduct!(nodes, nodes)
        .map(|(from, to)| link(*from, *to))
        .all(|link| !link.is_closed && link.stalls_above.is_none())
}

impl Cluster {
    /// Returns the groups that pass `test`, and have a majority of each of the latest sets of voters.
    fn majorities(&self, test: impl Fn(&[NodeId]) -> bool) -> Vec<Vec<NodeId>> {
        let memberships = self
            .running
            .values()
            .map(|running| running.node.shared().core.tiers.membership());
        let latest = memberships
            .max_by_key(|membership| *membership.log_id())
            .unwrap();
        let is_majority = |group: &[NodeId]| {
            latest
                .get_joint_config()
                .iter()
                .all(|set| 2 * group.iter().filter(|id| set.contains(id)).count() > set.len())
        };
        latest
            .voter_ids()
            .powerset()
            .filter(|group| is_majority(group) && test(group))
            .collect()
    }

    fn has_connected_majority(&self) -> bool {
        let is_open = |group: &[NodeId]| {
            iproduct!(group, group).all(|(from, to)| !link(*from, *to).is_closed)
        };
        !self.majorities(is_open).is_empty()
    }
}
